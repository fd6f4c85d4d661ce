//! Assembles the bytes of each connection into requests and responses.
//!
//! A message is parsed when its sender has written the last byte. TCP delivers the same bytes in
//! the same order, so the number of bytes that the receiver has read shows when it has arrived.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::{Buf as _, Bytes, BytesMut};
use kafka_protocol::messages::ApiKey;
use ottla_wire::RequestBody;
use ottla_wire::header::{RequestHeader, ResponseHeader};
use ottla_wire::peer_call::PeerResponseBody;
use tracing::trace;

use super::fetches::{FetchSessions, FetchedPartition};
use super::produces::{self, ProducedPartition};
use super::{Metadata, node_at};
use crate::kernel::{Endpoints, Kernel, ProcessId};
use crate::node::{BROKER_PORT, CLIENT_PORT, CONTROLLER_PORT};

const LENGTH_BYTES: usize = 4;

/// The process at one end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// `None` for a client.
    pub node: Option<i32>,
    pub process: ProcessId,
}

/// A request of a client or a node.
pub struct Request {
    /// Numbers all requests of a run in the order of sending.
    pub id: u64,
    /// The sender's end of the connection. Its remote port shows the listener.
    pub connection: Endpoints,
    pub sender: Peer,
    /// The id of the node to which the request is addressed.
    pub receiver: i32,
    pub sent_at: Duration,

    pub header: RequestHeader,
    body: Bytes,
    received_at: OnceLock<Duration>,
}

/// A request with its response.
pub struct Exchange {
    pub request: Arc<Request>,
    /// The process that has responded.
    pub server: ProcessId,
    /// The time at which the node had read the request.
    pub received_at: Duration,
    /// The time at which the node had written the response.
    pub responded_at: Duration,

    /// The partitions in the response to a Fetch request. Empty for other APIs.
    pub fetched: Vec<FetchedPartition>,
    /// The same for a Produce request.
    pub produced: Vec<ProducedPartition>,
    body: Bytes,
}

impl Request {
    pub fn is(&self, api: ApiKey) -> bool {
        self.header.api_key == api as i16
    }

    /// Decodes the body. Fails if it is not a `T`.
    pub fn decode<T: RequestBody>(&self) -> Result<T> {
        let api_version = self.header.api_version;
        T::decode_body(api_version, &mut self.body.clone())
            .with_context(|| format!("{self} is malformed"))
    }
}

impl Exchange {
    /// Decodes the body of the response. Fails if it is not a `T`.
    pub fn decode<T: PeerResponseBody>(&self) -> Result<T> {
        let api_version = self.request.header.api_version;
        T::decode_response(api_version, &mut self.body.clone())
            .with_context(|| format!("the response to {} is malformed", self.request))
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match ApiKey::try_from(self.header.api_key) {
            Ok(api) => write!(f, "{api:?} request {}", self.id)?,
            Err(()) => write!(f, "request {} of API {}", self.id, self.header.api_key)?,
        }
        match self.sender.node {
            Some(node) => write!(f, " from node {node}")?,
            None => write!(f, " from a client")?,
        }
        write!(f, " to node {} at {:.4?}", self.receiver, self.sent_at)
    }
}

#[derive(Clone)]
pub(super) enum Message {
    Request(Arc<Request>),
    Response(Arc<Exchange>),
}

/// One direction of a connection.
#[derive(Default)]
struct Stream {
    /// The sent bytes of an incomplete message.
    partial: BytesMut,
    /// The messages that the receiver has not read completely, each with its size.
    in_transit: VecDeque<(usize, Message)>,
    /// The bytes that the receiver has read since the end of the last complete message.
    read_bytes: usize,
}

impl Stream {
    /// Returns the next complete message, without its length prefix.
    fn take_frame(&mut self) -> Option<Bytes> {
        let len = u32::from_be_bytes(*self.partial.first_chunk()?) as usize;
        if self.partial.len() < LENGTH_BYTES + len {
            return None;
        }

        self.partial.advance(LENGTH_BYTES);
        Some(self.partial.split_to(len).freeze())
    }
}

/// The traffic of all connections.
#[derive(Default)]
pub(super) struct Wire {
    /// The streams by the sender's end of the connection.
    streams: BTreeMap<Endpoints, Stream>,
    /// The requests without a response, by the client's end of the connection.
    outstanding: BTreeMap<Endpoints, VecDeque<Arc<Request>>>,
    fetch_sessions: FetchSessions,
    last_request_id: u64,
}

impl Wire {
    /// Adds bytes that the calling process has written. Returns the messages that they complete.
    pub fn sent(
        &mut self,
        kernel: &Kernel,
        metadata: &Metadata,
        end: Endpoints,
        bytes: &[u8],
    ) -> Result<Vec<Message>> {
        self.stream(end).partial.extend_from_slice(bytes);
        let is_server = [CLIENT_PORT, CONTROLLER_PORT, BROKER_PORT].contains(&end.local.port());

        let mut messages = Vec::new();
        while let Some(frame) = self.stream(end).take_frame() {
            let size_bytes = LENGTH_BYTES + frame.len();
            let message = if is_server {
                Message::Response(self.parse_response(kernel, metadata, end.reversed(), frame)?)
            } else {
                Message::Request(self.parse_request(kernel, end, frame)?)
            };

            let in_transit = &mut self.stream(end).in_transit;
            in_transit.push_back((size_bytes, message.clone()));
            messages.push(message);
        }
        Ok(messages)
    }

    /// Counts bytes that the calling process has read. Returns the messages that they complete.
    pub fn received(&mut self, kernel: &Kernel, end: Endpoints, len: usize) -> Vec<Message> {
        let stream = self.stream(end.reversed());
        stream.read_bytes += len;

        let mut messages = Vec::new();
        while let Some((size_bytes, message)) = stream
            .in_transit
            .pop_front_if(|(size_bytes, _)| *size_bytes <= stream.read_bytes)
        {
            stream.read_bytes -= size_bytes;
            if let Message::Request(request) = &message {
                request.received_at.get_or_init(|| kernel.now);
            }
            messages.push(message);
        }
        messages
    }

    /// Drops the state of the connections that no longer exist at either end.
    pub fn forget_closed_connections(&mut self, kernel: &Kernel) {
        let exists = |end: &Endpoints| {
            kernel.network.contains(*end) || kernel.network.contains(end.reversed())
        };
        self.streams.retain(|end, _| exists(end));
        self.outstanding.retain(|end, _| exists(end));
    }

    fn stream(&mut self, sender: Endpoints) -> &mut Stream {
        self.streams.entry(sender).or_default()
    }

    fn parse_request(
        &mut self,
        kernel: &Kernel,
        connection: Endpoints,
        mut frame: Bytes,
    ) -> Result<Arc<Request>> {
        self.last_request_id += 1;
        let header = RequestHeader::read(&mut frame).context("a request header is malformed")?;

        let request = Arc::new(Request {
            id: self.last_request_id,
            connection,
            sender: Peer {
                node: node_at(*connection.local.ip()),
                process: kernel.caller_id(),
            },
            receiver: node_at(*connection.remote.ip()).context("a client has a listener")?,
            sent_at: kernel.now,
            header,
            body: frame,
            received_at: OnceLock::new(),
        });
        trace!("{request}");

        let outstanding = self.outstanding.entry(connection).or_default();
        outstanding.push_back(request.clone());
        Ok(request)
    }

    fn parse_response(
        &mut self,
        kernel: &Kernel,
        metadata: &Metadata,
        connection: Endpoints,
        mut frame: Bytes,
    ) -> Result<Arc<Exchange>> {
        let correlation_id = frame.first_chunk().copied().map(i32::from_be_bytes);

        // A request with `acks=0` has no response, so earlier requests may be skipped.
        let outstanding = self.outstanding.entry(connection).or_default();
        let request = std::iter::from_fn(|| outstanding.pop_front())
            .find(|request| Some(request.header.correlation_id) == correlation_id)
            .with_context(|| format!("a response on {connection:?} is out of order"))?;

        let header = &request.header;
        ResponseHeader::read(header.api_key, header.api_version, &mut frame)?;
        trace!("response to {request}");

        let mut exchange = Exchange {
            server: kernel.caller_id(),
            received_at: *request.received_at.get().unwrap_or(&request.sent_at),
            responded_at: kernel.now,
            request,
            fetched: Vec::new(),
            produced: Vec::new(),
            body: frame,
        };
        if exchange.request.is(ApiKey::Fetch) {
            exchange.fetched = self.fetch_sessions.resolve(metadata, &exchange)?;
        } else if exchange.request.is(ApiKey::Produce) {
            exchange.produced = produces::resolve(metadata, &exchange)?;
        }
        Ok(Arc::new(exchange))
    }
}
