//! Server: binds the listeners, accepts connections, and closes them at shutdown.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_activity::{Cause, RefusedClient};
use ottla_base::per_core::cores;
use ottla_base::platform;
use ottla_config::Listener;
use ottla_security::tls::Identity;
use ottla_tasks::critical;
use ottla_wire::service::{ConnectionInfo, Service};
use socket2::{Domain, SockRef, Socket};
use thiserror::Error;
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, error, warn};

use super::admission::{AdmissionError, ConnectionCounts, ConnectionLimiter, ConnectionPermit};
use super::buffers::BufferPool;
use super::connection::{self, Closed, ServerContext};
use super::disconnect_log::DisconnectLog;
use super::inbound::FrameError;
use super::limits::NetLimits;
use super::login_memory::{LoginClaim, LoginMemory};
use super::tls::handshake::ListenerTls;
use super::transport::{Plain, Transport};

/// Pause of the accept loop after an error such as "too many open files".
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// All listeners of a node.
///
/// Binding and serving are two steps: if a port is already in use, the startup fails early, and no
/// client is served before the node is ready. A bound port refuses connections until it is served,
/// as in Apache Kafka. If the kernel accepted them, clients would wait for a node that is still
/// recovering its logs or waiting for its previous broker session to end, and would not try the
/// other nodes.
pub struct Server {
    bound: Vec<Bound>,
    limits: Arc<NetLimits>,
    counts: ConnectionCounts,
    buffers: Arc<BufferPool>,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

/// Error: the node cannot bind a listener or accept connections on it.
#[derive(Debug, Error)]
#[error("cannot listen on {}://{}:{}: {source}", listener.name, listener.host, listener.port)]
pub struct ListenError {
    pub listener: Arc<Listener>,
    pub source: io::Error,
}

/// A bound port that refuses connections until [`Server::serve`] is called.
struct Bound {
    listener: Arc<Listener>,
    socket: Socket,
}

impl Server {
    pub fn new(limits: NetLimits) -> Self {
        Self {
            bound: Vec::new(),
            counts: ConnectionCounts::new(&limits.admission),
            buffers: Arc::new(BufferPool::new(&limits)),
            limits: Arc::new(limits),
            stop: watch::Sender::new(false),
            tasks: JoinSet::new(),
        }
    }

    /// Binds all addresses of the listener's host and returns them. The ports refuse connections
    /// until [`Self::serve`] is called.
    pub async fn bind(&mut self, listener: Arc<Listener>) -> Result<Vec<SocketAddr>, ListenError> {
        let bound = self.bind_all(&listener).await;
        bound.map_err(|source| ListenError { listener, source })
    }

    async fn bind_all(&mut self, listener: &Arc<Listener>) -> io::Result<Vec<SocketAddr>> {
        let resolved = resolve(&listener.host, listener.port, self.limits.is_dual_stack).await?;

        let mut addresses: Vec<SocketAddr> = Vec::new();
        for mut address in resolved {
            // With port 0, the system selects a free port for the first address. The listener's
            // other addresses use the same port.
            if address.port() == 0
                && let Some(first) = addresses.first()
            {
                address.set_port(first.port());
            }

            let socket = match bind_one(address, &self.limits) {
                Ok(socket) => socket,
                // Machines without IPv6 use only the IPv4 addresses of "localhost" or of an empty
                // host.
                Err(error) if is_address_unavailable(&error) && address.is_ipv6() => {
                    debug!(%address, %error, "failed to bind");
                    continue;
                }
                Err(error) => return Err(error),
            };

            addresses.extend(socket.local_addr()?.as_socket());
            self.bound.push(Bound {
                listener: listener.clone(),
                socket,
            });
        }

        if addresses.is_empty() {
            return Err(io::Error::new(
                io::ErrorKind::AddrNotAvailable,
                "failed to bind any address of the host",
            ));
        }
        Ok(addresses)
    }

    /// Accepts connections on the bound listeners that `which` selects. The others can be served
    /// later. `identity` returns the keys of a TLS listener by name.
    ///
    /// # Errors
    /// Fails if another process has started to listen on the port since [`Self::bind`].
    pub fn serve(
        &mut self,
        service: &Arc<dyn Service>,
        which: impl Fn(&Listener) -> bool,
        identity: impl Fn(&str) -> Option<Arc<ArcSwap<Identity>>>,
    ) -> Result<(), ListenError> {
        // Limits how many TLS handshakes compute their signature at the same time.
        let signers = Arc::new(Semaphore::new(cores()));
        let (selected, others): (Vec<_>, Vec<_>) = self
            .bound
            .drain(..)
            .partition(|bound| which(&bound.listener));
        self.bound = others;

        for Bound { listener, socket } in selected {
            let listener_tls = identity(&listener.name).map(|identity| {
                Arc::new(ListenerTls {
                    identity,
                    signers: signers.clone(),
                    buffers: self.buffers.clone(),
                    // A client that stalls in its handshake has the same time limit as an idle one.
                    step_max: self.limits.idle_max,
                })
            });
            if listener.protocol.has_tls() && listener_tls.is_none() {
                error!(listener = %listener.name, "listener disabled: no TLS key");
                continue;
            }

            let socket = match listen(socket, self.limits.listen_backlog) {
                Ok(socket) => socket,
                Err(source) => return Err(ListenError { listener, source }),
            };

            let acceptor = Acceptor {
                limiter: self.counts.of(&listener).clone(),
                listener,
                tls: listener_tls,
                logins: Arc::new(LoginMemory::new(self.limits.all_login_bytes_max)),
                disconnect_log: Arc::default(),
                limits: self.limits.clone(),
                buffers: self.buffers.clone(),
                service: service.clone(),
                stop: self.stop.subscribe(),
            };
            self.tasks.spawn(critical("acceptor", acceptor.run(socket)));
        }
        Ok(())
    }

    /// Returns the connection counts, through which the limits can be changed.
    pub fn admission(&self) -> ConnectionCounts {
        self.counts.clone()
    }

    /// Number of open connections.
    pub fn connections(&self) -> usize {
        self.counts.open()
    }

    /// Stops accepting, waits a limited time for requests in flight, and closes all connections.
    pub async fn shutdown(mut self) {
        self.stop.send_replace(true);

        // Each connection drains for up to `drain_max`. Twice that leaves it time to close by
        // itself; dropping `tasks` aborts the rest.
        let all_closed = async { while self.tasks.join_next().await.is_some() {} };
        if timeout(self.limits.drain_max * 2, all_closed)
            .await
            .is_err()
        {
            warn!("connections did not close in time; aborting them");
        }
    }
}

/// Accepts the connections of one bound socket. Each connection task has a clone.
#[derive(Clone)]
struct Acceptor {
    listener: Arc<Listener>,
    /// TLS settings of the listener, if it has TLS.
    tls: Option<Arc<ListenerTls>>,
    logins: Arc<LoginMemory>,
    disconnect_log: Arc<DisconnectLog>,
    limits: Arc<NetLimits>,
    limiter: Arc<ConnectionLimiter>,
    buffers: Arc<BufferPool>,
    service: Arc<dyn Service>,
    stop: watch::Receiver<bool>,
}

/// Maximum number of refused connections that a listener keeps open until their delay has passed.
/// Each occupies a file descriptor and counts towards no other limit, so any further connection is
/// closed immediately.
const DELAYED_CLOSES_MAX: usize = 64;

impl Acceptor {
    /// Accepts connections until the shutdown, and then waits for them to close.
    async fn run(self, socket: TcpListener) {
        let mut connections = JoinSet::new();
        let mut delayed_closes = JoinSet::new();
        let mut stop = self.stop.clone();

        loop {
            let accepted = tokio::select! {
                () = stopped(&mut stop) => break,
                Some(ended) = connections.join_next(), if !connections.is_empty() => {
                    if let Err(error) = ended {
                        error!(listener = %self.listener.name, %error, "connection task panicked");
                    }
                    continue;
                }
                accepted = socket.accept() => accepted,
            };

            let (stream, peer) = match accepted {
                Ok(connection) => connection,
                Err(error) => {
                    warn!(listener = %self.listener.name, %error, "failed to accept connection");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };

            // While the admission waits, further connections stay in the listen backlog.
            let admitted = tokio::select! {
                () = stopped(&mut stop) => break,
                admitted = self.limiter.admit(&self.listener, peer.ip()) => admitted,
            };
            match admitted {
                Ok(permit) => self.spawn(stream, peer, permit, &mut connections),
                Err(refusal) => self.refuse(stream, peer, refusal, &mut delayed_closes),
            }
        }

        // Close the port first, so that new clients are refused while the connections drain.
        drop(socket);
        drop(delayed_closes);
        while connections.join_next().await.is_some() {}
    }

    /// Reports and closes a connection that exceeds a limit of its address.
    fn refuse(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        refusal: AdmissionError,
        delayed_closes: &mut JoinSet<()>,
    ) {
        match refusal {
            AdmissionError::TooMany(limit) => {
                let reason = limit.clone();
                self.report(peer, Cause::ConnectionLimit { reason });
                self.log_closed(peer, &Closed::Refused(limit));
            }
            AdmissionError::TooOften(wait) => {
                let reason = "the address exceeds its connection_creation_rate quota".to_owned();
                self.report(peer, Cause::ConnectionLimit { reason });

                // Finished tasks count in `len` until they are joined.
                while delayed_closes.try_join_next().is_some() {}
                if delayed_closes.len() < DELAYED_CLOSES_MAX {
                    delayed_closes.spawn(async move {
                        sleep(wait).await;
                        drop(stream);
                    });
                }
            }
        }
    }

    /// Reports a connection that was refused before it had a principal.
    fn report(&self, peer: SocketAddr, cause: Cause) {
        let client = RefusedClient {
            host: peer.ip().to_canonical(),
            listener: self.listener.name.clone(),
            principal: None,
            client_id: None,
        };
        self.service.refused(client, cause);
    }

    fn log_closed(&self, peer: SocketAddr, closed: &Closed) {
        self.disconnect_log.log(&self.listener.name, peer, closed);
    }

    /// Starts the task of an admitted connection.
    fn spawn(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        permit: ConnectionPermit,
        connections: &mut JoinSet<()>,
    ) {
        // This can fail if the client has already disconnected. Returning closes the socket and
        // releases the permit.
        let Ok(local) = configure_socket(&stream, peer, &self.limits) else {
            return;
        };
        let info = ConnectionInfo::new(self.listener.clone(), local, peer);
        let acceptor = self.clone();

        // Each transport has its own future, so that a plain connection allocates no TLS state.
        match self.tls.clone() {
            None => connections.spawn(async move {
                let claim = acceptor.logins.claim(&permit.activity);
                let closed = acceptor.serve(Plain(stream), info, &permit, claim).await;
                acceptor.log_closed(peer, &closed);
                drop(permit);
            }),
            Some(listener_tls) => connections.spawn(async move {
                let closed = acceptor
                    .serve_tls(&listener_tls, stream, info, &permit)
                    .await;
                acceptor.log_closed(peer, &closed);
                drop(permit);
            }),
        };
    }

    /// Performs the TLS handshake, and then serves the connection until it closes.
    async fn serve_tls(
        &self,
        listener_tls: &ListenerTls,
        stream: TcpStream,
        info: ConnectionInfo,
        permit: &ConnectionPermit,
    ) -> Closed {
        let mut claim = self.logins.claim(&permit.activity);
        let mut stop = self.stop.clone();

        let opened = tokio::select! {
            opened = listener_tls.open(stream, self.listener.protocol, &mut claim) => opened,
            () = stopped(&mut stop) => return Closed::Shutdown,
            reason = permit.activity.eviction() => return reason.into(),
        };

        match opened {
            // The client has authenticated with a certificate.
            Ok((tls, Some(principal))) => {
                self.serve(tls, info.certified(&principal), permit, claim)
                    .await
            }
            Ok((tls, None)) => self.serve(tls, info, permit, claim).await,
            Err(error) => {
                if error.is_violation() {
                    self.limiter.record_failed_handshake(&self.listener.name);
                    let reason = error.to_string();
                    self.report(info.peer_addr, Cause::Tls { reason });
                }
                Closed::Handshake(error)
            }
        }
    }

    /// Serves a connection until it closes. Reports the client if it sent an oversized request, or
    /// used TLS on a listener without TLS.
    async fn serve<T: Transport>(
        &self,
        transport: T,
        info: ConnectionInfo,
        permit: &ConnectionPermit,
        claim: LoginClaim,
    ) -> Closed {
        let info = Arc::new(info);
        let server = ServerContext {
            service: self.service.clone(),
            limits: self.limits.clone(),
            buffers: self.buffers.clone(),
            stop: self.stop.clone(),
        };
        let closed = connection::serve(transport, info.clone(), permit, claim, server).await;

        let cause = match &closed {
            Closed::Frame(FrameError::TooLarge { max, .. }) => {
                Cause::RequestTooLarge { bytes_max: *max }
            }
            Closed::Frame(error @ FrameError::Tls) => Cause::Tls {
                reason: error.to_string(),
            },
            _ => return closed,
        };
        self.service.refused(info.refused_client(), cause);
        closed
    }
}

/// Waits until the node shuts down.
async fn stopped(stop: &mut watch::Receiver<bool>) {
    // An error means that the server was dropped, which is treated as a shutdown.
    let _ = stop.wait_for(|stopping| *stopping).await;
}

/// Sets the options of an accepted socket and returns its local address.
fn configure_socket(
    stream: &TcpStream,
    peer: SocketAddr,
    limits: &NetLimits,
) -> io::Result<SocketAddr> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    socket.set_keepalive(true)?;

    let local = stream.local_addr()?;
    // Without network latency, a large send buffer has no benefit, but the kernel would let it grow
    // to megabytes. Local clients therefore get a fixed size unless one is configured.
    let is_same_machine = peer.ip().to_canonical() == local.ip().to_canonical();
    let send_buffer_bytes = match limits.send_buffer_bytes {
        None if is_same_machine => limits.local_send_buffer_bytes,
        configured => configured,
    };
    if let Some(bytes) = send_buffer_bytes {
        socket.set_send_buffer_size(bytes)?;
    }

    Ok(local)
}

/// Returns the addresses that a listener binds.
///
/// An empty host means all addresses, as in `PLAINTEXT://:9092`. So do `[::]` and `0.0.0.0`,
/// because Java's sockets accept both address families on them. Without `is_dual_stack`, an empty
/// host and `0.0.0.0` mean IPv4 only.
async fn resolve(host: &str, port: u16, is_dual_stack: bool) -> io::Result<Vec<SocketAddr>> {
    let ipv4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
    let ipv6 = SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
    match host {
        "" | "0.0.0.0" if !is_dual_stack => return Ok(vec![ipv4]),
        "" | "::" => return Ok(vec![ipv6, ipv4]),
        "0.0.0.0" => return Ok(vec![ipv4, ipv6]),
        _ => {}
    }

    let mut addresses: Vec<SocketAddr> = lookup_host((host, port)).await?.collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);
    addresses.dedup();
    Ok(addresses)
}

/// Binds a socket that does not listen yet.
fn bind_one(address: SocketAddr, limits: &NetLimits) -> io::Result<Socket> {
    let socket = platform::tcp_socket(Domain::for_address(address))?;

    // A fixed port needs SO_REUSEADDR after a restart, while old connections are in TIME_WAIT. Port
    // 0 must not have it: the system could then give the same free port to two processes that have
    // bound it but not yet called `listen`.
    socket.set_reuse_address(address.port() != 0)?;

    // IPv4 has a socket of its own on the same port.
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }

    if let Some(bytes) = limits.receive_buffer_bytes {
        // The buffer size must be set before `listen`: accepted sockets inherit it, and the TCP
        // window scale is negotiated in the handshake.
        socket.set_recv_buffer_size(bytes)?;
    }

    socket.bind(&address.into())?;
    Ok(socket)
}

fn listen(socket: Socket, backlog: i32) -> io::Result<TcpListener> {
    socket.listen(backlog)?;
    TcpListener::from_std(socket.into())
}

/// Returns whether a bind failed because the machine lacks the address or its address family.
fn is_address_unavailable(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::AddrNotAvailable | io::ErrorKind::Unsupported
    ) || error.raw_os_error() == Some(nix::libc::EAFNOSUPPORT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_ipv6_wildcard_includes_ipv4() {
        let addresses = resolve("::", 9092, true).await.unwrap();
        assert_eq!(
            addresses,
            ["[::]:9092", "0.0.0.0:9092"].map(|text| text.parse().unwrap())
        );
    }

    #[tokio::test]
    async fn the_ipv4_wildcard_includes_ipv6_unless_that_is_disabled() {
        let both: [SocketAddr; 2] = ["0.0.0.0:9092", "[::]:9092"].map(|text| text.parse().unwrap());
        assert_eq!(resolve("0.0.0.0", 9092, true).await.unwrap(), both);
        for host in ["0.0.0.0", ""] {
            assert_eq!(resolve(host, 9092, false).await.unwrap(), both[..1]);
        }
    }
}
