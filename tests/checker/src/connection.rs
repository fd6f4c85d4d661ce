//! Connection with one request in flight, as a producer or group member uses it. Nothing is retried
//! here, because the caller must know which requests were sent and answered.

use anyhow::{Context, Result, bail};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Size of the length prefix of every request and response.
pub const LENGTH_BYTES: usize = 4;

pub struct Connection {
    stream: TcpStream,
    client_id: StrBytes,
    correlation_id: i32,
    buffer: BytesMut,
}

impl Connection {
    /// Opens a connection. If this fails, nothing was sent.
    pub async fn open(address: &str, client_id: &str) -> Result<Self> {
        let stream = TcpStream::connect(address).await.context("connect")?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream,
            client_id: StrBytes::from_string(client_id.to_owned()),
            correlation_id: 0,
            buffer: BytesMut::new(),
        })
    }

    /// Sends a request and waits for its response. If this fails, the request may still have been
    /// executed, and the connection must not be used again.
    pub async fn call<Q: Request>(&mut self, version: i16, request: &Q) -> Result<Q::Response> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let frame = self::request(version, self.correlation_id, &self.client_id, request)?;
        self.stream.write_all(&frame).await?;

        let mut response = self.receive().await?;
        let header = ResponseHeader::decode(&mut response, Q::Response::header_version(version))?;
        if header.correlation_id != self.correlation_id {
            bail!(
                "an answer to request {} came for {}",
                header.correlation_id,
                self.correlation_id
            );
        }

        Q::Response::decode(&mut response, version)
    }

    /// Reads the next response and returns it without its length prefix.
    async fn receive(&mut self) -> Result<Bytes> {
        loop {
            if let Some(mut prefix) = self.buffer.get(..LENGTH_BYTES) {
                let end = LENGTH_BYTES + prefix.get_u32() as usize;
                if self.buffer.len() >= end {
                    let mut frame = self.buffer.split_to(end);
                    frame.advance(LENGTH_BYTES);
                    return Ok(frame.freeze());
                }
            }

            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                bail!("the broker closed the connection");
            }
        }
    }
}

/// Returns the encoded request with its length prefix.
pub fn request<Q: Request>(
    version: i16,
    correlation_id: i32,
    client_id: &StrBytes,
    request: &Q,
) -> Result<BytesMut> {
    let header = RequestHeader::default()
        .with_request_api_key(Q::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation_id)
        .with_client_id(Some(client_id.clone()));

    // The length is filled in when the request has been encoded.
    let mut frame = BytesMut::with_capacity(512);
    frame.put_u32(0);
    header.encode(&mut frame, Q::header_version(version))?;
    request.encode(&mut frame, version)?;

    let length = u32::try_from(frame.len() - LENGTH_BYTES)?;
    frame[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(frame)
}
