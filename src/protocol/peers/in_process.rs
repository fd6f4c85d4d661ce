//! Requests to this node without a socket, which the web console sends. They pass through the same
//! request handlers ([`Service`]) as those of a connection, so ACLs, quotas and the forwarding to
//! the controller apply.
//!
//! A connection that exceeds a quota is *muted*: it starts no request during the throttle time.
//! `InProcess` imitates this by delaying its next call.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest};
use kafka_protocol::protocol::StrBytes;
use ottla_config::Address;
use ottla_tasks::spawn_blocking;
use ottla_wire::header::{RequestHeader, ResponseHeader};
use ottla_wire::service::{ConnectionInfo, Service};
use ottla_wire::{Body, Chunk, Next, NodeApiVersions, PRIVATE_APIS, WireError, peer_call};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

use super::{Memory, PeerError, UntypedRequest};

/// The equivalent of one connection to this node. Unlike on a connection, only Produce requests
/// wait for each other.
pub struct InProcess {
    service: Arc<dyn Service>,
    connection: Arc<ConnectionInfo>,
    client_id: &'static str,
    versions: OnceCell<NodeApiVersions>,
    /// End of the throttle time of the last response.
    muted_until: Mutex<Instant>,
    /// Lets only one Produce request run at a time (decision 3). A producer snapshot keeps only the
    /// last batch of each producer. If two batches were appended without a response, a broker that
    /// has loaded the snapshot would reject the retry of the first one.
    produce_turn: Semaphore,
    memory: Memory,
}

impl InProcess {
    /// `connection` has the principal and the address of the client. Its listener must not require
    /// SASL.
    pub fn new(
        service: Arc<dyn Service>,
        connection: Arc<ConnectionInfo>,
        client_id: &'static str,
    ) -> Self {
        Self {
            service,
            connection,
            client_id,
            versions: OnceCell::new(),
            muted_until: Mutex::new(Instant::now()),
            produce_turn: Semaphore::new(1),
            memory: Memory::default(),
        }
    }

    /// Reserves each large response in `memory` before it is copied. If that fails, the request
    /// fails.
    pub fn limited_by(mut self, memory: Memory) -> Self {
        self.memory = memory;
        self
    }

    /// Returns the version and the body of the response. `address` names this node in errors.
    /// `limit` starts after the throttle time of earlier requests.
    pub async fn call(
        &self,
        address: &Address,
        request: UntypedRequest<'_>,
        limit: Duration,
    ) -> Result<(i16, Bytes), PeerError> {
        let muted_until = *self.muted_until.lock();
        if muted_until > Instant::now() {
            sleep_until(muted_until).await;
        }

        let versions = self
            .versions
            .get_or_try_init(|| self.request_versions(address))
            .await?;
        let version = request.version(versions, address)?;

        let body = timeout(limit, self.exchange(address, version, request))
            .await
            .map_err(|_| PeerError::TimedOut {
                address: address.clone(),
            })??;
        Ok((version, body))
    }

    /// Requests the API versions, which for forwarded requests depend on the active controller. The
    /// response does not list the private APIs, which are Ottla's additions to the protocol. They
    /// are added here, because every Ottla broker has them.
    async fn request_versions(&self, address: &Address) -> Result<NodeApiVersions, PeerError> {
        const VERSION: i16 = 0;

        let request = ApiVersionsRequest::default();
        let untyped = UntypedRequest::new(VERSION, &request);
        let body = self.exchange(address, VERSION, untyped).await?;
        let response = peer_call::read_response::<ApiVersionsRequest>(VERSION, body)
            .map_err(|source| wire_error(address, source))?;

        let mut apis = response.api_keys;
        apis.extend(PRIVATE_APIS.map(|(_, key, version)| {
            ApiVersion::default()
                .with_api_key(key)
                .with_max_version(version)
        }));
        Ok(NodeApiVersions::new(apis))
    }

    /// Passes a request to the service, and returns the body of its response. Failures that would
    /// close a connection are reported as a disconnect.
    async fn exchange(
        &self,
        address: &Address,
        version: i16,
        request: UntypedRequest<'_>,
    ) -> Result<Bytes, PeerError> {
        let disconnected = |why: String| PeerError::Disconnected {
            address: address.clone(),
            why: format!(": {why}"),
        };
        let frame = self
            .frame(version, request)
            .map_err(|source| wire_error(address, source))?;

        let _turn = if request.key() == ApiKey::Produce as i16 {
            self.produce_turn.acquire().await.ok()
        } else {
            None
        };
        let response = self.service.call(&self.connection, frame).ready().await;

        // A throttle time delays the next call. Without one, a muted connection only waits for its
        // socket, which does not exist here.
        if let Next::Mute(throttle_ms) = response.then
            && throttle_ms > 0
        {
            *self.muted_until.lock() = Instant::now() + Duration::from_millis(throttle_ms);
        }
        let body = match (response.body, response.then) {
            (Some(body), _) => body,
            (None, Next::Close(reason)) => return Err(disconnected(reason)),
            (None, _) => return Err(disconnected("the request has no response".to_owned())),
        };

        let mut bytes = self
            .load_within_limit(body)
            .await
            .map_err(|error| disconnected(error.to_string()))?;

        ResponseHeader::read(request.key(), version, &mut bytes)
            .map_err(|source| wire_error(address, source))?;
        Ok(bytes)
    }

    /// Copies a response into a buffer that counts towards the memory limit.
    async fn load_within_limit(&self, body: Body) -> io::Result<Bytes> {
        let reservation = self
            .memory
            .reserve_response(body.len())
            .map_err(io::Error::other)?;
        let bytes = load(body).await?;
        Ok(reservation.attach(bytes))
    }

    /// Encodes the header and the body. The service expects no size field.
    fn frame(&self, version: i16, request: UntypedRequest<'_>) -> Result<Bytes, WireError> {
        let header = RequestHeader {
            api_key: request.key(),
            api_version: version,
            // The service returns the response directly, so no id is needed to match it.
            correlation_id: 0,
            client_id: Some(StrBytes::from_static_str(self.client_id)),
        };

        let mut frame = BytesMut::new();
        header.write(&mut frame);
        request.write_body(version, &mut frame)?;
        Ok(frame.freeze())
    }
}

fn wire_error(address: &Address, source: WireError) -> PeerError {
    let address = address.clone();
    PeerError::Wire { address, source }
}

/// Copies a response into one buffer. Ranges of segment files are read on a thread that may block.
async fn load(body: Body) -> io::Result<Bytes> {
    if body.chunks().iter().all(|chunk| chunk.memory().is_some()) {
        concatenate(&body)
    } else {
        spawn_blocking(move || concatenate(&body))
            .await
            .map_err(io::Error::other)?
    }
}

fn concatenate(body: &Body) -> io::Result<Bytes> {
    let mut bytes = Vec::with_capacity(body.len());
    bytes.extend_from_slice(body.header());

    for chunk in body.chunks() {
        match chunk {
            Chunk::Bytes(memory) | Chunk::New(memory, _) => bytes.extend_from_slice(memory),
            Chunk::File(range) => {
                let start = bytes.len();
                bytes.resize(start + range.len, 0);
                range
                    .file
                    .read_exact_at(&mut bytes[start..], range.position)?;
            }
        }
    }

    Ok(bytes.into())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use ottla_base::FileSlice;

    use super::*;

    #[tokio::test]
    async fn file_ranges_are_read_between_the_other_chunks() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"0123456789").unwrap();
        let file = Arc::new(file);
        let body = |position| {
            let mut body = Body::from(Bytes::from_static(b"<"));
            body.push_file(FileSlice {
                file: file.clone(),
                position,
                len: 3,
            });
            body.push_bytes(Bytes::from_static(b">"));
            body
        };

        assert_eq!(load(body(2)).await.unwrap(), "<234>");
        assert!(load(body(8)).await.is_err(), "the file has been truncated");
    }
}
