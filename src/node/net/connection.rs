//! A connection: one task that reads requests, starts them in order, and writes the responses in
//! order.
//!
//! ```text
//! socket -> Inbound -> Service::call -> InFlight -> Outbound -> socket
//!           (frames)                    (futures)   (encoded responses)
//! ```
//!
//! The task is an event loop. Each iteration handles one `Event`, such as a readable socket or a
//! completed response, and then starts the buffered requests. That second step is a *turn*.
//!
//! # Order of requests
//!
//! Apache Kafka handles one request of a connection at a time. Here, Produce and Fetch requests may
//! *overlap*: they start while earlier requests are still in flight. Any other request is *blocked*
//! until all earlier requests are complete. The service marks a request as *exclusive* if the
//! requests after it must wait too.
//!
//! # Backpressure
//!
//! The connection stops starting requests, and stops reading its socket, in these cases:
//!
//! - Too many requests are in flight, or too many response bytes wait for the socket. A client that
//!   does not read its responses therefore occupies a limited amount of memory.
//! - The connection is *muted*: a response has demanded a pause, for example to enforce a quota.
//!
//! # Memory
//!
//! Large requests take memory from `queued.max.request.bytes`, which all connections share. A
//! client is *slow* if it holds such memory while it takes long to send a request or reads no
//! responses. Its connection is closed only if other requests wait for that memory.
//!
//! Until its *login* (the SASL authentication) is complete, a connection uses a separate memory
//! limit and a lower limit for the size of a request.

use std::convert::Infallible;
use std::future::{poll_fn, ready};
use std::io;
use std::mem;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::StreamExt;
use ottla_tasks::{BlockingTask, spawn_blocking};
use ottla_wire::service::{ConnectionInfo, Service};
use ottla_wire::{MaybeReady, Next, Response};
use thiserror::Error;
use tokio::io::Interest;
use tokio::sync::watch;
use tokio::task::{unconstrained, yield_now};
use tokio::time::{Instant, Sleep, sleep_until, timeout};

use super::admission::ConnectionPermit;
use super::buffers::BufferPool;
use super::connection_eviction::Eviction;
use super::in_flight::InFlight;
use super::inbound::{FrameError, Inbound};
use super::limits::NetLimits;
use super::login_memory::LoginClaim;
use super::outbound::Outbound;
use super::request_memory::SHORT_REQUEST_BYTES;
use super::tls::handshake::HandshakeError;
use super::transport::Transport;
use super::unsent::Unsent;

/// Reason for closing a connection.
#[derive(Debug, Error)]
pub enum Closed {
    #[error("closed by the client")]
    ByPeer,
    #[error("closed by the client in the middle of a request")]
    MidFrame,
    #[error("broker is shutting down")]
    Shutdown,
    #[error(
        "incomplete request after {0:?}, while others wait for memory (queued.max.request.bytes)"
    )]
    SlowFrame(Duration),
    #[error(
        "client read no responses for {0:?}, while others wait for memory \
         (queued.max.request.bytes)"
    )]
    SlowReader(Duration),
    #[error("idle for {0:?} (connections.max.idle.ms)")]
    Idle(Duration),
    #[error(transparent)]
    Evicted(#[from] Eviction),
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Closed {
    /// Returns whether the client violated the protocol or a limit, which operators should know.
    pub fn is_violation(&self) -> bool {
        match self {
            Self::ByPeer | Self::Shutdown | Self::Idle(_) | Self::Io(_) | Self::MidFrame => false,
            Self::SlowFrame(_) | Self::SlowReader(_) | Self::Refused(_) | Self::Frame(_) => true,
            // A client that is closed to make room for new connections has done nothing wrong.
            Self::Evicted(reason) => *reason != Eviction::TooManyConnections,
            Self::Handshake(refused) => refused.is_violation(),
        }
    }
}

/// The parts of the server that all connections use.
pub struct ServerContext {
    pub service: Arc<dyn Service>,
    pub limits: Arc<NetLimits>,
    pub buffers: Arc<BufferPool>,
    /// Becomes true when the server shuts down.
    pub stop: watch::Receiver<bool>,
}

/// Serves a connection until it closes, and returns the reason.
///
/// `claim` counts the memory of the connection until the client has authenticated.
pub async fn serve<T: Transport>(
    transport: T,
    info: Arc<ConnectionInfo>,
    permit: &ConnectionPermit,
    claim: LoginClaim,
    server: ServerContext,
) -> Closed {
    let ServerContext {
        service,
        limits,
        buffers,
        stop,
    } = server;
    let now = Instant::now();
    let unsent = Unsent::new(buffers.unsent.clone());

    // The service returns a frame size limit only if the client still has to authenticate.
    let (login, inbound) = match service.login_bytes_max(&info) {
        Some(bytes_max) => (Some(claim), Inbound::before_login(buffers, bytes_max)),
        None => {
            drop(claim);
            permit.record_login();
            (None, Inbound::new(buffers, limits.request_bytes_max))
        }
    };

    let mut connection = Connection {
        inbound,
        outbound: Outbound::default(),
        unsent,
        in_flight: InFlight::default(),
        intake: Intake::Reading,
        is_exclusive: false,
        transport,
        info,
        permit,
        service,
        limits,
        login,
        last_active: now,
        frame_started: None,
        write_stalled: None,
        memory_checked: now,
        mute: Mute::default(),
        loading: None,
    };

    let Err(closed) = connection.run(stop).await;

    connection.transport.close();
    connection.finish_in_flight();
    closed
}

/// Task that runs [`Transport::load`].
type LoadTask = BlockingTask<io::Result<Option<Bytes>>>;

/// Maximum duration of a turn. Afterwards, the other tasks of the thread may run.
const TURN_MAX: Duration = Duration::from_millis(1);

/// Interval at which a slow connection checks whether its memory is needed.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// State of a connection task. [`Self::run`] is its event loop.
struct Connection<'a, T> {
    transport: T,
    info: Arc<ConnectionInfo>,
    permit: &'a ConnectionPermit,
    service: Arc<dyn Service>,
    limits: Arc<NetLimits>,
    /// Set while the listener requires authentication, and the client has not completed it.
    login: Option<LoginClaim>,

    // A request passes through these stages in order.
    inbound: Inbound,
    intake: Intake,
    in_flight: InFlight,
    outbound: Outbound,

    /// The request that was started last is exclusive: the next request is blocked until nothing is
    /// in flight, even if it could otherwise overlap.
    is_exclusive: bool,
    mute: Mute,
    /// The share of `outbound` in the memory limit for unsent responses.
    unsent: Unsent,
    /// Task that loads the next file range to send into the page cache.
    loading: Option<LoadTask>,

    /// When a request was started or completed, or a part of a request or response was transferred.
    last_active: Instant,
    /// When the first byte of the current partial frame arrived.
    frame_started: Option<Instant>,
    /// When the socket stopped accepting data while responses were waiting.
    write_stalled: Option<Instant>,
    /// When the connection last checked whether other requests wait for its memory.
    memory_checked: Instant,
}

/// Source of the next request of a connection.
///
/// A turn begins by changing `Reading` to `Buffered`. It ends in `Reading` if the buffer has no
/// further request, in `Blocked` if the next request must wait, and in `Buffered` if a limit was
/// reached first. A response can change any state to `Closing`, which is final.
enum Intake {
    /// All complete frames have been started. The next one comes from the socket.
    Reading,
    /// Complete frames may remain in the buffer, because a limit was reached before all were
    /// started.
    Buffered,
    /// This request must wait until no other request is in flight.
    Blocked(Bytes),
    /// No further request starts. The connection closes with this reason after the pending
    /// responses are written.
    Closing(String),
}

/// Reason why a request must wait until nothing is in flight.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BlockReason {
    /// Requests of its kind never overlap.
    RunsAlone,
    /// It could overlap, but the request before it is exclusive.
    BehindExclusive,
}

/// A pause that responses have demanded. No request starts until both of its conditions have ended.
#[derive(Default)]
struct Mute {
    /// The socket must first accept all queued responses.
    awaits_write: bool,
    /// End of the throttle time.
    throttled_until: Option<Instant>,
}

impl Mute {
    /// Begins or extends the pause. If several requests in flight are throttled, the longest delay
    /// applies.
    fn extend(&mut self, throttle_ms: u64) {
        self.awaits_write = true;
        if throttle_ms > 0 {
            // `None` orders before `Some`, so `max` keeps the later end, and ignores a delay that
            // overflows.
            let until = Instant::now().checked_add(Duration::from_millis(throttle_ms));
            self.throttled_until = self.throttled_until.max(until);
        }
    }

    fn is_active(&self) -> bool {
        self.awaits_write
            || self
                .throttled_until
                .is_some_and(|until| Instant::now() < until)
    }

    fn clear_expired_throttle(&mut self, now: Instant) {
        if self.throttled_until.is_some_and(|until| now >= until) {
            self.throttled_until = None;
        }
    }
}

/// Result of starting the buffered requests once.
#[derive(Default)]
struct Turn {
    /// A request was started or blocked.
    has_taken_request: bool,
    /// Responses are queued. They are written after the turn, so that one system call sends all.
    has_unwritten_responses: bool,
}

/// A wait for the client during which the connection holds request memory.
struct ClientDelay {
    since: Instant,
    kind: DelayKind,
}

enum DelayKind {
    /// The client has sent only a part of a large request.
    SendingRequest,
    /// The client does not read its responses.
    ReadingResponses,
}

/// Events that resume the connection task.
enum Event {
    Readable,
    /// A buffered request can start without a read from the socket.
    NextTurn,
    Writable,
    /// The file range that delayed the next write is loaded.
    Loaded(io::Result<Option<Bytes>>),
    /// The oldest request in flight has completed.
    Response(Response),
    /// A timeout or the throttle time may have expired.
    Deadline,
    Evicted(Eviction),
    Stop,
}

impl<T: Transport> Connection<'_, T> {
    /// Handles one event after the other, until the connection must close.
    async fn run(&mut self, stop: watch::Receiver<bool>) -> Result<Infallible, Closed> {
        let mut alarm = pin!(sleep_until(self.deadline()));
        let mut stopping = pin!(wait_for_shutdown(stop));

        loop {
            match self.next_event(alarm.as_mut(), stopping.as_mut()).await {
                Event::Readable => self.read()?,
                Event::NextTurn => {}
                Event::Writable => self.write()?,
                Event::Loaded(loaded) => self.write_loaded(loaded?)?,
                Event::Response(response) => {
                    self.last_active = Instant::now();
                    self.queue_response(response)?;
                    self.record_login();
                    self.write()?;
                }
                Event::Deadline => {
                    self.check_deadlines()?;
                    alarm.as_mut().reset(self.deadline());
                }
                Event::Evicted(reason) => return Err(reason.into()),
                Event::Stop => return Err(self.drain().await),
            }

            self.start_requests()?;
            self.close_if_done()?;
            self.count_login_memory();
        }
    }

    /// Waits for the next event. If several are ready, responses come before new requests.
    ///
    /// The futures that are awaited in every iteration are reused, because registering a new one
    /// costs more than polling it.
    async fn next_event(
        &mut self,
        mut alarm: Pin<&mut Sleep>,
        stopping: Pin<&mut impl Future>,
    ) -> Event {
        let may_read = self.may_read();

        // Each request moves the idle deadline later. To save a timer update per request, the timer
        // is only moved to an earlier time. If it then fires too early, `check_deadlines` finds
        // nothing due, and `run` sets it again.
        let deadline = self.deadline();
        if deadline < alarm.deadline() {
            alarm.as_mut().reset(deadline);
        }

        let has_in_flight = !self.in_flight.is_empty();
        let may_respond = self.outbound.bytes() < self.limits.backlog_bytes_max;
        let is_loading = self.loading.is_some();
        let may_write = self.may_write();
        let may_start_buffered = matches!(self.intake, Intake::Buffered) && self.may_start();
        // Waiting for memory is only useful if a request could then start. Otherwise the branch
        // would be ready in every iteration, and the loop would spin.
        let awaits_memory = self.inbound.lacks_memory() && self.may_start();

        tokio::select! {
            biased;

            Some(response) = poll_fn(|context| self.in_flight.poll_response(may_respond, context)),
                if has_in_flight => Event::Response(response),
            loaded = join_load(&mut self.loading), if is_loading => Event::Loaded(loaded),
            () = writable(&self.transport), if may_write => Event::Writable,

            () = yield_now(), if may_start_buffered => Event::NextTurn,
            () = self.inbound.memory_available(), if awaits_memory => Event::NextTurn,
            _ = self.transport.socket().ready(Interest::READABLE), if may_read => Event::Readable,

            _ = stopping => Event::Stop,
            reason = self.permit.activity.eviction() => Event::Evicted(reason),
            () = alarm => Event::Deadline,
        }
    }

    /// Returns whether another request may be started now.
    fn may_start(&self) -> bool {
        !matches!(self.intake, Intake::Closing(_))
            && !self.mute.is_active()
            && self.in_flight.len() < self.limits.in_flight_max
            && self.in_flight.request_bytes() < self.limits.in_flight_bytes_max
            && self.outbound.bytes() < self.limits.backlog_bytes_max
            && !self.unsent.must_drain()
    }

    /// The socket is read only while a new request could start, so TCP flow control slows down a
    /// client that sends too much.
    fn may_read(&self) -> bool {
        matches!(self.intake, Intake::Reading) && !self.inbound.lacks_memory() && self.may_start()
    }

    fn read(&mut self) -> Result<(), Closed> {
        let bytes_max = self.inbound.read_bytes_max();
        match self.transport.read(self.inbound.read_buffer(), bytes_max) {
            Ok(0) if self.inbound.has_buffered_bytes() => Err(Closed::MidFrame),
            Ok(0) => Err(Closed::ByPeer),
            Ok(_) => {
                // A client that is still sending a large request is not idle. For a request that
                // arrives in one read, `start_requests` updates the time.
                if self.frame_started.is_some() {
                    self.last_active = Instant::now();
                }
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.inbound.release_when_empty();
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Runs a turn: starts the buffered requests, and writes the responses that are ready.
    fn start_requests(&mut self) -> Result<(), Closed> {
        // The last event may have been a read, so the buffer may contain complete frames. The
        // intake returns to `Reading` when none is found.
        if matches!(self.intake, Intake::Reading) {
            self.intake = Intake::Buffered;
        }

        let turn = self.start_buffered_requests()?;

        if turn.has_taken_request {
            self.record_login();
            self.last_active = Instant::now();
            self.permit.activity.record_request(self.last_active);
        }
        self.update_frame_started();
        self.inbound.release_when_empty();

        if turn.has_unwritten_responses {
            self.write()?;
        }
        Ok(())
    }

    /// Starts requests until none is left, one is blocked, or a limit is reached.
    fn start_buffered_requests(&mut self) -> Result<Turn, Closed> {
        let mut turn = Turn::default();
        // Most turns have a single request and need no time limit. To save reading the clock, the
        // time counts from the end of the first request, and only if more bytes follow it.
        let mut timed_since = None;

        while self.may_start() {
            let Some(frame) = self.take_request()? else {
                break;
            };
            turn.has_taken_request = true;

            if let Some(reason) = self.block_reason(&frame) {
                self.block(frame, reason);
                break;
            }

            if let Some(response) = self.start_request(frame) {
                self.queue_response(response)?;

                // A muted connection writes at once, because its next request waits for that.
                let must_write_now = self.mute.awaits_write;
                if must_write_now {
                    self.write()?;
                }
                turn.has_unwritten_responses = !must_write_now;
            }

            // A client that pipelines many requests must not occupy the thread. Its remaining
            // requests stay buffered until `Event::NextTurn`.
            if self.inbound.has_buffered_bytes() {
                let since = timed_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= TURN_MAX {
                    break;
                }
            }
        }
        Ok(turn)
    }

    /// Takes the blocked request or the next complete frame. Leaves the intake in `Buffered`, or in
    /// `Reading` if there is no request. Requires [`Self::may_start`].
    fn take_request(&mut self) -> Result<Option<Bytes>, Closed> {
        let previous = mem::replace(&mut self.intake, Intake::Buffered);
        if let Intake::Blocked(frame) = previous {
            return Ok(Some(frame));
        }

        let Some(frame) = self.next_frame()? else {
            self.intake = Intake::Reading;
            return Ok(None);
        };
        self.frame_started = None;
        Ok(Some(frame))
    }

    /// Takes the next complete frame from the read buffer.
    fn next_frame(&mut self) -> Result<Option<Bytes>, FrameError> {
        let frame = self.inbound.next_frame();

        // The previous request of this turn may have completed the login, while the lower size
        // limit is still in place. The frame is then checked again with the regular limit.
        let is_too_large = matches!(frame, Err(FrameError::TooLarge { .. }));
        if is_too_large && self.login.is_some() {
            self.record_login();
            return self.inbound.next_frame();
        }
        frame
    }

    /// Returns why this request cannot start yet, or `None` if it can.
    fn block_reason(&self, frame: &Bytes) -> Option<BlockReason> {
        if self.in_flight.is_empty() {
            None
        } else if !self.service.may_overlap(frame) {
            Some(BlockReason::RunsAlone)
        } else if self.is_exclusive {
            Some(BlockReason::BehindExclusive)
        } else {
            None
        }
    }

    /// Keeps a request until those in flight are complete.
    fn block(&mut self, frame: Bytes, reason: BlockReason) {
        // A Fetch that waits for records returns early if `next_request` reports a waiting request.
        // A blocked Produce or Fetch is not reported. Otherwise, each pipelined Fetch would end the
        // wait of the previous Fetch, and the client would poll without delay.
        let ends_long_poll = reason == BlockReason::RunsAlone;
        self.info.next_request.set_waiting(ends_long_poll);

        self.intake = Intake::Blocked(frame);
    }

    /// Passes a request to the service. Returns the response if it is ready and no earlier one is
    /// pending. Otherwise, the request joins those in flight.
    fn start_request(&mut self, frame: Bytes) -> Option<Response> {
        self.info.next_request.set_waiting(false);
        let frame_bytes = frame.len();

        match self.service.call(&self.info, frame) {
            MaybeReady::Now(response) if self.in_flight.is_empty() => Some(response),
            MaybeReady::Now(response) => {
                // This response must wait behind earlier responses, and a mute takes effect only
                // when it reaches `queue_response`. Marking the request as exclusive keeps the
                // client from starting more requests in the meantime.
                self.is_exclusive = matches!(response.then, Next::Mute(_));
                self.in_flight.push_ready(response);
                None
            }
            MaybeReady::Later {
                future,
                is_exclusive,
            } => {
                self.is_exclusive = is_exclusive;
                self.in_flight.push(future, frame_bytes);
                None
            }
        }
    }

    /// Lifts the limits for unauthenticated clients once the client has authenticated.
    fn record_login(&mut self) {
        if self.login.is_some() && self.service.login_bytes_max(&self.info).is_none() {
            self.login = None;
            self.permit.record_login();
            self.inbound.record_login(self.limits.request_bytes_max);
        }
    }

    /// Updates the memory that an unauthenticated client occupies. This may close other
    /// unauthenticated connections, or this one.
    fn count_login_memory(&mut self) {
        let Some(claim) = &self.login else { return };

        let buffer_bytes = self.inbound.shrink();
        let request_bytes = self.held_request_bytes();
        let response_bytes = self.outbound.memory_bytes();
        claim.set_buffered(buffer_bytes + request_bytes + response_bytes);
    }

    /// Size of the complete requests that have no response yet.
    fn held_request_bytes(&self) -> usize {
        match &self.intake {
            Intake::Blocked(frame) => self.in_flight.request_bytes() + frame.len(),
            _ => self.in_flight.request_bytes(),
        }
    }

    /// Starts or stops measuring how long the client takes to send its next request.
    fn update_frame_started(&mut self) {
        // The time does not count while the connection does not read, because the rest of the
        // request may already be in the socket.
        let awaits_rest_of_frame = self.inbound.has_buffered_bytes() && self.may_read();

        if !awaits_rest_of_frame {
            self.frame_started = None;
        } else if self.frame_started.is_none() {
            self.last_active = Instant::now();
            self.frame_started = Some(self.last_active);
        }
    }

    /// Appends a response to the outbound queue, and mutes or closes the connection if the response
    /// demands it.
    fn queue_response(&mut self, response: Response) -> Result<(), Closed> {
        if let Some(body) = response.body {
            self.outbound.push(body)?;
        }

        match response.then {
            Next::Continue => {}
            Next::Mute(throttle_ms) => self.mute.extend(throttle_ms),
            Next::Close(reason) => self.intake = Intake::Closing(reason),
        }
        Ok(())
    }

    /// Returns whether all responses so far have been passed to the socket.
    fn is_written(&self) -> bool {
        self.outbound.is_empty() && self.transport.is_flushed()
    }

    fn may_write(&self) -> bool {
        !self.is_written() && self.loading.is_none()
    }

    /// Writes as much as the socket accepts. If the next file range is not in the page cache,
    /// starts to load it.
    fn write(&mut self) -> Result<(), Closed> {
        // The next bytes are still being read from the disk; `write_loaded` continues.
        if self.loading.is_some() {
            return Ok(());
        }

        let written_bytes = self.transport.write(&mut self.outbound)?;
        if let Some(piece) = self.outbound.range_to_load().cloned() {
            self.loading = Some(spawn_blocking(move || T::load(&piece)));
        }

        if self.is_written() {
            self.mute.awaits_write = false;
        }
        self.update_write_stall(written_bytes);
        self.count_unsent_bytes(written_bytes);
        Ok(())
    }

    /// Reports the responses that remain after a write to the memory limit of all connections.
    fn count_unsent_bytes(&mut self, written_bytes: usize) {
        // An empty queue must be reported only to release bytes that were counted before.
        if self.outbound.is_empty() && !self.unsent.is_counted() {
            return;
        }

        let unsent_bytes = self.outbound.bytes();
        let memory_bytes = self.outbound.memory_bytes();
        self.unsent.update(
            written_bytes,
            unsent_bytes,
            memory_bytes,
            &self.permit.activity,
        );
    }

    /// Measures how long the client has accepted no part of its waiting responses.
    fn update_write_stall(&mut self, written_bytes: usize) {
        let was_stalled = self.write_stalled.is_some();
        let has_progressed = written_bytes > 0;

        // A client that slowly reads a large response is not idle.
        if was_stalled && has_progressed {
            self.last_active = Instant::now();
        }

        // A wait for the disk is not the client's fault.
        if self.is_written() || self.loading.is_some() {
            self.write_stalled = None;
        } else if has_progressed || !was_stalled {
            self.write_stalled = Some(Instant::now());
        }
    }

    /// Continues to write after a file range was loaded.
    fn write_loaded(&mut self, bytes: Option<Bytes>) -> Result<(), Closed> {
        self.loading = None;
        self.outbound.finish_load(bytes);
        self.write()
    }

    /// Ends a connection that the service wants to close, once its last response is written.
    fn close_if_done(&mut self) -> Result<(), Closed> {
        match &self.intake {
            Intake::Closing(reason) if self.is_written() => Err(Closed::Refused(reason.clone())),
            _ => Ok(()),
        }
    }

    /// Returns the next time at which a timeout may expire.
    fn deadline(&self) -> Instant {
        let mut deadline = self.last_active + self.limits.idle_max;

        // A slow client stays connected while its memory is not needed. It is first checked when
        // its time limit expires, and then again at intervals.
        if let Some(delay) = self.client_delay() {
            let too_slow_at = delay.since + self.limits.slow_client_max;
            let next_check_at = self.memory_checked + MEMORY_CHECK_INTERVAL;
            let check_at = too_slow_at.max(next_check_at);
            deadline = deadline.min(check_at);
        }

        if let Some(throttled_until) = self.mute.throttled_until {
            deadline = deadline.min(throttled_until);
        }
        deadline
    }

    /// Returns the current wait for the client, if the connection holds request memory meanwhile.
    fn client_delay(&self) -> Option<ClientDelay> {
        if let Some(since) = self.frame_started
            && self.inbound.has_claim()
        {
            return Some(ClientDelay {
                since,
                kind: DelayKind::SendingRequest,
            });
        }

        let since = self.write_stalled?;
        // Short requests do not count towards the request memory, so closing their connection would
        // free none.
        let holds_memory =
            self.inbound.has_claim() || self.held_request_bytes() > SHORT_REQUEST_BYTES;
        holds_memory.then_some(ClientDelay {
            since,
            kind: DelayKind::ReadingResponses,
        })
    }

    /// Ends an expired throttle time, and closes the connection if it is too slow or idle.
    fn check_deadlines(&mut self) -> Result<(), Closed> {
        let now = Instant::now();
        self.mute.clear_expired_throttle(now);
        self.close_if_slow(now)?;
        self.close_if_idle(now)
    }

    /// Fails if the client has held request memory for too long, and other requests wait for it.
    fn close_if_slow(&mut self, now: Instant) -> Result<(), Closed> {
        self.memory_checked = now;
        let Some(delay) = self.client_delay() else {
            return Ok(());
        };

        let limit = self.limits.slow_client_max;
        if now < delay.since + limit || !self.inbound.is_memory_needed() {
            return Ok(());
        }

        match delay.kind {
            DelayKind::SendingRequest => Err(Closed::SlowFrame(limit)),
            DelayKind::ReadingResponses => Err(Closed::SlowReader(limit)),
        }
    }

    /// Fails if the connection has been idle for `connections.max.idle.ms`.
    fn close_if_idle(&mut self, now: Instant) -> Result<(), Closed> {
        if now < self.last_active + self.limits.idle_max {
            return Ok(());
        }

        // A client that waits for a response, such as to a long poll, is not idle. This exception
        // requires that the socket is being read, because only a read detects that the client has
        // disconnected.
        let awaits_response = !self.in_flight.is_empty() && self.may_read();
        if awaits_response {
            self.last_active = now;
            return Ok(());
        }
        Err(Closed::Idle(self.limits.idle_max))
    }

    /// Shutdown: starts no further requests and waits a limited time for those in flight.
    async fn drain(&mut self) -> Closed {
        let drain_max = self.limits.drain_max;
        let write_remaining = async {
            while !self.in_flight.is_empty() || !self.is_written() {
                tokio::select! {
                    Some(response) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                        self.queue_response(response)?;
                    }
                    loaded = join_load(&mut self.loading), if self.loading.is_some() => {
                        self.write_loaded(loaded?)?;
                    }
                    () = writable(&self.transport), if self.may_write() => {}
                }
                self.write()?;
            }
            Ok::<(), Closed>(())
        };

        match timeout(drain_max, write_remaining).await {
            Ok(Err(closed)) => closed,
            Ok(Ok(())) | Err(_) => Closed::Shutdown,
        }
    }

    /// Completes the requests in flight within a time limit, and discards their responses. The
    /// client may have sent a last request before it disconnected, such as LeaveGroup.
    fn finish_in_flight(self) {
        let Self {
            in_flight, limits, ..
        } = self;
        if !in_flight.is_empty() {
            let discard_responses = in_flight.for_each(|_| ready(()));
            tokio::spawn(timeout(limits.drain_max, discard_responses));
        }
    }
}

/// Waits for the shutdown of the server.
///
/// The event loop polls this future very often, and each poll of the `watch` channel takes a lock
/// that all connections share. The channel is therefore polled once, which registers the waker of
/// the task, and then only after its value has changed.
///
/// The waker is not updated in between, so the future must not move to another task.
async fn wait_for_shutdown(mut stop: watch::Receiver<bool>) {
    let changes = stop.clone();
    let mut is_registered = false;
    // Without `unconstrained`, a task that has used up its cooperative budget would get `Pending`
    // without being registered in the channel.
    let mut stopping = pin!(unconstrained(stop.wait_for(|stopping| *stopping)));

    poll_fn(|context| {
        // `has_changed` takes no lock. It fails if the server was dropped, which ends the wait too.
        if is_registered && matches!(changes.has_changed(), Ok(false)) {
            return Poll::Pending;
        }

        is_registered = true;
        stopping.as_mut().poll(context).map(drop)
    })
    .await;
}

/// Waits until the socket accepts more data, after yielding to other tasks if the transport needs
/// that. Errors are reported by the next write.
async fn writable<T: Transport>(transport: &T) {
    if T::TAKES_TURNS {
        yield_now().await;
    }
    let _ = transport.socket().ready(Interest::WRITABLE).await;
}

/// Waits for the thread that loads a file range.
async fn join_load(loading: &mut Option<LoadTask>) -> io::Result<Option<Bytes>> {
    match loading {
        Some(task) => task.await.map_err(io::Error::other)?,
        None => Ok(None),
    }
}
