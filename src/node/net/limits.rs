//! Limits for a single connection. [`super::admission`] limits the number of connections.

use std::time::Duration;

use super::admission::Admission;

/// Limits of each connection: Kafka's settings where they exist, and memory limits that Kafka does
/// not have.
#[derive(Clone, Debug)]
pub struct NetLimits {
    /// `socket.request.max.bytes`
    pub request_bytes_max: usize,
    /// Connection limits at startup.
    pub admission: Admission,

    /// `queued.max.request.bytes`: memory for the requests of all connections; `None` for no limit.
    pub all_request_bytes_max: Option<usize>,
    /// Maximum size of the unsent responses in memory, for all connections together.
    pub all_unsent_bytes_max: usize,
    /// Memory for all unauthenticated connections of a listener.
    pub all_login_bytes_max: usize,

    /// `connections.max.idle.ms`
    pub idle_max: Duration,
    /// While requests wait for memory, close connections that hold some and have been this slow: in
    /// sending one request, or without accepting a byte of a response.
    pub slow_client_max: Duration,

    /// Maximum number of requests in flight.
    pub in_flight_max: usize,
    /// Start no further request while those in flight exceed this total size, because they may
    /// retain their buffers.
    pub in_flight_bytes_max: usize,
    /// Start no further request while more response bytes than this wait for the socket.
    pub backlog_bytes_max: usize,

    /// How long a shutdown waits for requests in flight.
    pub drain_max: Duration,

    /// `socket.send.buffer.bytes` and `socket.receive.buffer.bytes`; `None` for the system's
    /// default.
    pub send_buffer_bytes: Option<usize>,
    pub receive_buffer_bytes: Option<usize>,
    /// Send buffer for clients on the same machine if none is configured. Without network latency,
    /// a large buffer has no benefit, but the kernel would let it grow to megabytes per consumer.
    pub local_send_buffer_bytes: Option<usize>,

    /// `socket.listen.backlog.size`
    pub listen_backlog: i32,
    /// Whether a listener on 0.0.0.0 or without a host also accepts IPv6 connections, as in Java.
    pub is_dual_stack: bool,
}

impl Default for NetLimits {
    fn default() -> Self {
        Self {
            request_bytes_max: 104_857_600,
            all_request_bytes_max: None,
            all_unsent_bytes_max: usize::MAX,
            all_login_bytes_max: 256 << 20,
            admission: Admission::default(),
            idle_max: Duration::from_secs(600),
            slow_client_max: Duration::from_secs(30),
            in_flight_max: 256,
            in_flight_bytes_max: 32 << 20,
            backlog_bytes_max: 1 << 20,
            drain_max: Duration::from_secs(2),
            send_buffer_bytes: None,
            receive_buffer_bytes: None,
            local_send_buffer_bytes: Some(256 << 10),
            listen_backlog: 1024,
            is_dual_stack: true,
        }
    }
}
