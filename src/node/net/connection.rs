//! A connection: one task that reads requests, starts them in order, and writes the responses in
//! order.
//!
//! Requests that may overlap are started while others are in flight; all others run alone. Pending
//! responses wait in `in_flight`. While responses wait for the socket, no further request is
//! started, so a client that does not read occupies a limited amount of memory. The duration of a
//! loop iteration is limited, so that other connections on the same thread are not delayed.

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
            Self::Evicted(reason) => *reason != Eviction::TooManyConnections,
            Self::Handshake(refused) => refused.is_violation(),
        }
    }
}

/// Serves a connection until it closes, and returns the reason.
pub async fn serve<T: Transport>(
    transport: T,
    info: Arc<ConnectionInfo>,
    service: Arc<dyn Service>,
    limits: Arc<NetLimits>,
    buffers: Arc<BufferPool>,
    (permit, claim): (&ConnectionPermit, LoginClaim),
    stop: watch::Receiver<bool>,
) -> Closed {
    let now = Instant::now();
    let unsent = Unsent::new(buffers.unsent.clone());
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
        admission: Admission::Reading,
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
        muted_until: None,
        is_muted_until_written: false,
        loading: None,
    };
    match connection.run(stop).await {
        Ok(never) => match never {},
        Err(closed) => {
            connection.transport.close();
            connection.finish_in_flight();
            closed
        }
    }
}

enum Never {}

type CloseReason = fn(Duration) -> Closed;

/// After this time, a connection with further pipelined requests lets the other tasks of its thread
/// run.
const ITERATION_MAX: Duration = Duration::from_millis(1);

/// Interval at which a slow connection checks whether its memory is needed.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

struct Connection<'a, T> {
    transport: T,
    info: Arc<ConnectionInfo>,
    permit: &'a ConnectionPermit,
    service: Arc<dyn Service>,
    limits: Arc<NetLimits>,
    inbound: Inbound,
    outbound: Outbound,
    unsent: Unsent,
    in_flight: InFlight,
    admission: Admission,
    /// The request in flight must not overlap with others.
    is_exclusive: bool,
    /// Set while the listener requires authentication, and the client has not completed it.
    login: Option<LoginClaim>,
    /// When a request was started or completed, or a part of a request or response was transferred.
    last_active: Instant,
    /// When the first byte of the current partial frame arrived.
    frame_started: Option<Instant>,
    /// When the socket stopped accepting data while responses were waiting.
    write_stalled: Option<Instant>,
    memory_checked: Instant,
    muted_until: Option<Instant>,
    /// No request starts until the socket has accepted all queued responses.
    is_muted_until_written: bool,
    /// Task that loads the next file range to send into the page cache.
    loading: Option<BlockingTask<io::Result<Option<Bytes>>>>,
}

/// Source of the next request of a connection.
enum Admission {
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

/// Events that resume the connection task.
enum Event {
    Readable,
    NextTurn,
    Writable,
    Loaded(io::Result<Option<Bytes>>),
    Response(Response),
    Deadline,
    Evicted(Eviction),
    Stop,
}

impl<T: Transport> Connection<'_, T> {
    async fn run(&mut self, stop: watch::Receiver<bool>) -> Result<Never, Closed> {
        let mut alarm = pin!(sleep_until(self.deadline()));
        let mut stopping = pin!(shutdown(stop));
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

    /// The futures that are awaited in every iteration are reused, because registering a new one
    /// costs more than polling it.
    async fn next_event(
        &mut self,
        mut alarm: Pin<&mut Sleep>,
        stopping: Pin<&mut impl Future>,
    ) -> Event {
        let may_read = self.may_read();
        // Deadlines usually move later with each request. If the timer fires early, nothing is due
        // and it is set again.
        let deadline = self.deadline();
        if deadline < alarm.deadline() {
            alarm.as_mut().reset(deadline);
        }
        let has_in_flight = !self.in_flight.is_empty();
        let may_respond = self.outbound.bytes() < self.limits.backlog_bytes_max;
        let is_buffered = matches!(self.admission, Admission::Buffered);
        tokio::select! {
            biased;
            Some(response) = poll_fn(|context| self.in_flight.poll_response(may_respond, context)), if has_in_flight => Event::Response(response),
            loaded = loaded(&mut self.loading), if self.loading.is_some() => Event::Loaded(loaded),
            () = writable(&self.transport), if self.may_write() => Event::Writable,
            () = yield_now(), if is_buffered && self.may_start() => Event::NextTurn,
            // Wait for memory only if a request could be started; otherwise this branch would
            // always be ready and the loop would spin.
            () = self.inbound.memory(), if self.inbound.lacks_memory() && self.may_start() => Event::NextTurn,
            _ = self.transport.socket().ready(Interest::READABLE), if may_read => Event::Readable,
            _ = stopping => Event::Stop,
            reason = self.permit.activity.eviction() => Event::Evicted(reason),
            () = alarm => Event::Deadline,
        }
    }

    /// Returns whether another request may be started now.
    fn may_start(&self) -> bool {
        !matches!(self.admission, Admission::Closing(_))
            && !self.is_muted_until_written
            && self.muted_until.is_none_or(|until| Instant::now() >= until)
            && self.in_flight.len() < self.limits.in_flight_max
            && self.in_flight.request_bytes() < self.limits.in_flight_bytes_max
            && self.outbound.bytes() < self.limits.backlog_bytes_max
            && !self.unsent.must_drain()
    }

    fn may_read(&self) -> bool {
        matches!(self.admission, Admission::Reading)
            && !self.inbound.lacks_memory()
            && self.may_start()
    }

    fn read(&mut self) -> Result<(), Closed> {
        let bytes_max = self.inbound.read_bytes_max();
        match self.transport.read(self.inbound.read_buffer(), bytes_max) {
            Ok(0) if self.inbound.has_partial_frame() => Err(Closed::MidFrame),
            Ok(0) => Err(Closed::ByPeer),
            Ok(_) => {
                // A read that completes a request is recorded when the request starts.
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

    /// Starts the complete frames, as far as the limits allow, and writes responses that are ready.
    fn start_requests(&mut self) -> Result<(), Closed> {
        let mut has_responses = false;
        let mut started = 0;
        // Most iterations start a single request, so the clock is only read from the second one on.
        let mut second_at = None;
        if matches!(self.admission, Admission::Reading) {
            self.admission = Admission::Buffered;
        }
        while self.may_start() {
            let has_next_frame = started > 0 && self.inbound.has_partial_frame();
            if has_next_frame
                && second_at.get_or_insert_with(Instant::now).elapsed() >= ITERATION_MAX
            {
                break;
            }
            let Some(frame) = self.next_request()? else {
                self.admission = Admission::Reading;
                break;
            };
            started += 1;
            if !self.in_flight.is_empty() {
                let may_overlap = self.service.may_overlap(&frame);
                if self.is_exclusive || !may_overlap {
                    // A queued Fetch must not complete the waiting Fetch before it early.
                    // Otherwise, a client that pipelines fetches would poll without delay.
                    self.info.next_request.set_waiting(!may_overlap);
                    self.admission = Admission::Blocked(frame);
                    break;
                }
            }
            self.info.next_request.set_waiting(false);
            let frame_bytes = frame.len();
            match self.service.call(&self.info, frame) {
                MaybeReady::Now(response) if self.in_flight.is_empty() => {
                    self.queue_response(response)?;
                    // Other responses are collected, so that one system call writes them.
                    has_responses = !self.is_muted_until_written;
                    if self.is_muted_until_written {
                        self.write()?;
                    }
                }
                MaybeReady::Now(response) => {
                    self.is_exclusive = matches!(response.then, Next::Mute(_));
                    self.in_flight.push_ready(response);
                }
                MaybeReady::Later {
                    future,
                    is_exclusive,
                } => {
                    self.is_exclusive = is_exclusive;
                    self.in_flight.push(future, frame_bytes);
                }
            }
        }
        if started > 0 {
            self.record_login();
            self.last_active = Instant::now();
            self.permit.activity.record_request(self.last_active);
        }
        self.update_frame_deadline();
        if has_responses { self.write() } else { Ok(()) }
    }

    /// Lifts the limits for unauthenticated clients once the client has authenticated.
    fn record_login(&mut self) {
        if self.login.is_some() && self.service.login_bytes_max(&self.info).is_none() {
            self.login = None;
            self.permit.record_login();
            self.inbound.record_login(self.limits.request_bytes_max);
        }
    }

    fn count_login_memory(&mut self) {
        if let Some(claim) = &self.login {
            let buffer_bytes = self.inbound.shrink();
            claim.set_buffered(
                buffer_bytes + self.held_request_bytes() + self.outbound.memory_bytes(),
            );
        }
    }

    /// Size of the complete requests that have no response yet.
    fn held_request_bytes(&self) -> usize {
        match &self.admission {
            Admission::Blocked(frame) => self.in_flight.request_bytes() + frame.len(),
            _ => self.in_flight.request_bytes(),
        }
    }

    /// Takes the blocked request or the next complete frame. Requires [`Self::may_start`].
    fn next_request(&mut self) -> Result<Option<Bytes>, Closed> {
        if let Admission::Blocked(frame) = mem::replace(&mut self.admission, Admission::Buffered) {
            return Ok(Some(frame));
        }
        let frame = match self.inbound.next_frame() {
            // The previous frame may have completed the authentication, which raises the size
            // limit.
            Err(FrameError::TooLarge { .. }) if self.login.is_some() => {
                self.record_login();
                self.inbound.next_frame()?
            }
            frame => frame?,
        };
        if frame.is_some() {
            self.frame_started = None;
        }
        Ok(frame)
    }

    fn update_frame_deadline(&mut self) {
        if !self.inbound.has_partial_frame() {
            self.frame_started = None;
            self.inbound.release_when_empty();
        } else if self.may_read() {
            if self.frame_started.is_none() {
                self.last_active = Instant::now();
                self.frame_started = Some(self.last_active);
            }
        } else {
            // The rest of the frame may already be in the socket. The client is not slow while the
            // connection does not read.
            self.frame_started = None;
        }
    }

    fn queue_response(&mut self, response: Response) -> Result<(), Closed> {
        if let Some(body) = response.body {
            self.outbound.push(body)?;
        }
        match response.then {
            Next::Continue => {}
            Next::Mute(throttle_ms) => self.mute(throttle_ms),
            Next::Close(reason) => self.admission = Admission::Closing(reason),
        }
        Ok(())
    }

    /// Starts no request until the responses are written and the throttle time has passed. If
    /// several requests in flight are throttled, the longest delay applies.
    fn mute(&mut self, throttle_ms: u64) {
        self.is_muted_until_written = true;
        if throttle_ms > 0 {
            let until = Instant::now().checked_add(Duration::from_millis(throttle_ms));
            self.muted_until = self.muted_until.max(until);
        }
    }

    /// Returns whether all responses so far have been passed to the socket.
    fn is_written(&self) -> bool {
        self.outbound.is_empty() && self.transport.is_flushed()
    }

    fn may_write(&self) -> bool {
        !self.is_written() && self.loading.is_none()
    }

    fn write(&mut self) -> Result<(), Closed> {
        if self.loading.is_some() {
            return Ok(());
        }
        let written = self.transport.write(&mut self.outbound)?;
        if let Some(piece) = self.outbound.missing_pages().cloned() {
            self.loading = Some(spawn_blocking(move || T::load(&piece)));
        }
        if written > 0 && self.write_stalled.is_some() {
            self.last_active = Instant::now();
        }
        if self.is_written() {
            self.is_muted_until_written = false;
        }
        if self.is_written() || self.loading.is_some() {
            self.write_stalled = None;
        } else if written > 0 || self.write_stalled.is_none() {
            self.write_stalled = Some(Instant::now());
        }
        if !self.outbound.is_empty() || self.unsent.is_counted() {
            let (unsent, in_memory) = (self.outbound.bytes(), self.outbound.memory_bytes());
            self.unsent
                .update(written, unsent, in_memory, &self.permit.activity);
        }
        Ok(())
    }

    fn write_loaded(&mut self, bytes: Option<Bytes>) -> Result<(), Closed> {
        self.loading = None;
        self.outbound.loaded(bytes);
        self.write()
    }

    fn close_if_done(&mut self) -> Result<(), Closed> {
        match &self.admission {
            Admission::Closing(reason) if self.is_written() => Err(Closed::Refused(reason.clone())),
            _ => Ok(()),
        }
    }

    /// Returns the next time at which a timeout may expire.
    fn deadline(&self) -> Instant {
        let idle = self.last_active + self.limits.idle_max;
        let slow = self.slowness().map(|(since, _)| {
            (since + self.limits.slow_client_max).max(self.memory_checked + MEMORY_CHECK_INTERVAL)
        });
        [slow, self.muted_until]
            .into_iter()
            .flatten()
            .fold(idle, Instant::min)
    }

    /// Returns since when the client has kept request memory in use, and the reason to close its
    /// connection for that.
    fn slowness(&self) -> Option<(Instant, CloseReason)> {
        match (self.frame_started, self.write_stalled) {
            (Some(since), _) if self.inbound.has_claim() => Some((since, Closed::SlowFrame)),
            (_, Some(since))
                if self.inbound.has_claim() || self.held_request_bytes() > SHORT_REQUEST_BYTES =>
            {
                Some((since, Closed::SlowReader))
            }
            _ => None,
        }
    }

    fn check_deadlines(&mut self) -> Result<(), Closed> {
        let now = Instant::now();
        if self.muted_until.is_some_and(|until| now >= until) {
            self.muted_until = None;
        }

        self.memory_checked = now;
        if let Some((since, reason)) = self.slowness()
            && now >= since + self.limits.slow_client_max
            && self.inbound.is_memory_needed()
        {
            return Err(reason(self.limits.slow_client_max));
        }

        if now >= self.last_active + self.limits.idle_max {
            // Waiting requests keep the connection open only while its socket is read, which
            // detects a disconnect.
            let is_waiting = !self.in_flight.is_empty() && self.may_read();
            if !is_waiting {
                return Err(Closed::Idle(self.limits.idle_max));
            }
            self.last_active = now;
        }
        Ok(())
    }

    /// Shutdown: starts no further requests and waits a limited time for those in flight.
    async fn drain(&mut self) -> Closed {
        let drain_max = self.limits.drain_max;
        let rest = async {
            while !(self.in_flight.is_empty() && self.is_written()) {
                tokio::select! {
                    Some(response) = self.in_flight.next(), if !self.in_flight.is_empty() => self.queue_response(response)?,
                    loaded = loaded(&mut self.loading), if self.loading.is_some() => self.write_loaded(loaded?)?,
                    () = writable(&self.transport), if self.may_write() => {}
                }
                self.write()?;
            }
            Ok::<(), Closed>(())
        };
        match timeout(drain_max, rest).await {
            Ok(Err(closed)) => closed,
            Ok(Ok(())) | Err(_) => Closed::Shutdown,
        }
    }

    /// The client may have sent a last request before it disconnected, such as LeaveGroup. Requests
    /// in flight are completed, within a time limit, although their responses are discarded.
    fn finish_in_flight(self) {
        let Self {
            in_flight, limits, ..
        } = self;
        if !in_flight.is_empty() {
            tokio::spawn(timeout(limits.drain_max, in_flight.for_each(|_| ready(()))));
        }
    }
}

/// Waits for the shutdown of the server. Each poll of the channel takes a lock that all connections
/// share, so it is only polled to register the task, and after a change. The future must stay in
/// one task.
async fn shutdown(mut stop: watch::Receiver<bool>) {
    let (changes, mut is_registered) = (stop.clone(), false);
    let mut stopping = pin!(unconstrained(stop.wait_for(|stopping| *stopping)));
    poll_fn(|context| {
        if mem::replace(&mut is_registered, true) && matches!(changes.has_changed(), Ok(false)) {
            return Poll::Pending;
        }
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
async fn loaded(
    loading: &mut Option<BlockingTask<io::Result<Option<Bytes>>>>,
) -> io::Result<Option<Bytes>> {
    match loading {
        Some(handle) => handle
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error))),
        None => Ok(None),
    }
}
