//! HTTP server of the console. The number of connections, the size of requests and their duration are limited.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use axum::response::{IntoResponse, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use ottla_config::{Address, ConsoleSettings, SecurityProtocol};
use ottla_tasks::critical;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tracing::{debug, warn};

use super::Sources;
use super::api::remove_expired_subscriptions;
use super::caller::{Socket, network_of};
use super::connections::{Connection, Connections};
use super::probes::NodeStatus;
use super::router::{Routes, Scope};
use super::write_timeout::WriteTimeout;

/// Limit for the connections of a site that the budget does not cover.
const CONNECTIONS_MAX: usize = 64;
/// Maximum size of the request line and headers. An authenticating proxy can add a token and cookies of 10 KB each.
const REQUEST_BYTES_MAX: usize = 32 << 10;
/// Maximum time from the start of a connection to the end of its first request's headers.
const FIRST_HEADERS_WAIT_MAX: Duration = Duration::from_secs(2);
/// Maximum time from one request to the end of the next request's headers.
const HEADERS_WAIT_MAX: Duration = Duration::from_secs(30);
/// Maximum duration of a connection without a stream. It is then shut down gracefully, and closed a short time later, so
/// that a client that does not read cannot occupy a connection forever.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(300);
const LAST_RESPONSE_MAX: Duration = Duration::from_secs(10);
/// Maximum time for sending a response, or one line of a stream. The metrics of a large node can take up several megabytes.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(30);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The running console.
pub struct Console {
    addresses: Vec<SocketAddr>,
    /// Dropping the set aborts the tasks.
    tasks: JoinSet<()>,
}

impl Console {
    /// Starts the server on the configured addresses. An address that is not available is logged and does not prevent
    /// the start.
    pub async fn open(settings: &ConsoleSettings, sources: Sources) -> Self {
        let mut console = Self {
            addresses: Vec::new(),
            tasks: JoinSet::new(),
        };
        if settings.listeners.is_empty() && settings.metrics_listeners.is_empty() {
            return console;
        }
        if sources.node.config.is_broker {
            let removal = remove_expired_subscriptions(sources.node.clone(), sources.service.clone());
            console.tasks.spawn(removal);
        }
        let Some(routes) = Routes::new(settings, sources).map(Arc::new) else {
            warn!("web console disabled: the operating system provides no random numbers");
            return console;
        };
        let site = Site::Routes(Scope::Console, routes.clone());
        let (addresses, failures) = listen(&settings.listeners, &site, &mut console.tasks).await;
        for (listener, error) in failures {
            warn!(%listener, %error, "web console disabled: cannot listen on an address of ottla.console.listeners");
        }
        let site = Site::Routes(Scope::Metrics, routes);
        for (listener, error) in listen(&settings.metrics_listeners, &site, &mut console.tasks)
            .await
            .1
        {
            warn!(%listener, %error, "cannot listen on an address of ottla.metrics.listeners");
        }
        Self { addresses, ..console }
    }

    /// Returns the addresses on which the console listens.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Stops immediately, without waiting for responses in progress.
    pub async fn close(mut self) {
        self.tasks.shutdown().await;
    }
}

/// The endpoints of an HTTP listener.
#[derive(Clone)]
pub(crate) enum Site {
    Routes(Scope, Arc<Routes>),
    Probes(NodeStatus),
    Agent(NodeStatus, Arc<ServerConfig>),
}

/// Serves the listeners of one site, which share a connection limit. Returns the bound addresses, and the listeners that have failed.
pub(crate) async fn listen(
    listeners: &[Address],
    site: &Site,
    tasks: &mut JoinSet<()>,
) -> (Vec<SocketAddr>, Vec<(Address, io::Error)>) {
    let connections = Arc::new(Connections::new(CONNECTIONS_MAX));
    let (mut addresses, mut failures) = (Vec::new(), Vec::new());
    for listener in listeners {
        match bind(listener).await {
            Ok(sockets) => {
                for (address, socket) in sockets {
                    addresses.push(address);
                    tasks.spawn(critical(
                        "console acceptor",
                        accept(socket, site.clone(), connections.clone()),
                    ));
                }
            }
            Err(error) => failures.push((listener.clone(), error)),
        }
    }
    (addresses, failures)
}

/// Binds all addresses of the host. For "localhost" and for an empty host, there may be an IPv4 and an IPv6 address.
async fn bind(listener: &Address) -> io::Result<Vec<(SocketAddr, TcpListener)>> {
    let mut bound: Vec<(SocketAddr, TcpListener)> = Vec::new();
    let mut addresses: Vec<SocketAddr> = match (listener.host.as_str(), listener.port) {
        ("", port) => vec![
            (Ipv4Addr::UNSPECIFIED, port).into(),
            (Ipv6Addr::UNSPECIFIED, port).into(),
        ],
        address => lookup_host(address).await?.collect(),
    };
    addresses.sort_by_key(SocketAddr::is_ipv6);
    addresses.dedup();
    let mut refused = None;
    for mut address in addresses {
        if let Some((first, _)) = bound.first() {
            address.set_port(first.port());
        }
        match bind_one(address, !bound.is_empty()) {
            Ok(socket) => bound.push((socket.local_addr()?, socket)),
            // Without IPv6, the IPv4 address is sufficient.
            Err(error) if address.is_ipv6() && !bound.is_empty() => {
                debug!(%address, %error, "failed to bind")
            }
            Err(error) => refused = Some(error),
        }
    }
    match (bound.is_empty(), refused) {
        (false, None) => Ok(bound),
        (_, Some(error)) => Err(error),
        (true, None) => Err(io::ErrorKind::AddrNotAvailable.into()),
    }
}

/// With `is_ipv6_only`, an IPv6 socket accepts no IPv4 connections, so an IPv4 socket can have the same port.
fn bind_one(address: SocketAddr, is_ipv6_only: bool) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    if is_ipv6_only && address.is_ipv6() {
        socket2::SockRef::from(&socket).set_only_v6(true)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(128)
}

async fn accept(listener: TcpListener, site: Site, connections: Arc<Connections>) {
    let is_loopback_listener = listener.local_addr().is_ok_and(|bound| bound.ip().is_loopback());
    let mut tasks = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                let Ok(local) = stream.local_addr() else { continue };
                let socket = Socket {
                    peer,
                    local,
                    is_loopback_listener,
                    has_tls: false,
                    certified: None,
                };
                let connection = Arc::new(connections.admit(network_of(peer.ip())).await);
                tasks.spawn(serve(stream, socket, site.clone(), connection));
            }
            Err(error) => {
                debug!(%error, "web console failed to accept a connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
        while tasks.try_join_next().is_some() {}
    }
}

async fn serve(stream: TcpStream, socket: Socket, site: Site, connection: Arc<Connection>) {
    let peer = socket.peer;
    tokio::select! {
        served = serve_socket(stream, socket, &site, &connection) => {
            if let Err(error) = served {
                debug!(%peer, %error, "web console connection closed");
            }
        }
        () = connection.displaced() => debug!(%peer, "console connection closed in favour of a new one"),
        () = connection.idle_for(FIRST_HEADERS_WAIT_MAX) => {
            debug!(%peer, limit = ?FIRST_HEADERS_WAIT_MAX, "console connection closed: no request received");
        }
    }
}

/// Performs the TLS handshake if the console has TLS, and then serves HTTP.
async fn serve_socket(
    stream: TcpStream,
    mut socket: Socket,
    site: &Site,
    connection: &Arc<Connection>,
) -> io::Result<()> {
    // Without this, a line of a stream could wait for the acknowledgement of the previous one.
    stream.set_nodelay(true)?;
    let stream = WriteTimeout::new(stream, RESPONSE_TIME_MAX);
    if let Site::Agent(_, tls) = site {
        let stream = TlsAcceptor::from(tls.clone()).accept(stream).await?;
        return serve_http(stream, &socket, site, connection).await;
    }
    let Site::Routes(Scope::Console, routes) = site else {
        return serve_http(stream, &socket, site, connection).await;
    };
    let Some(listener) = &routes.state.settings.tls_listener else {
        return serve_http(stream, &socket, site, connection).await;
    };
    // Each connection loads the identity, because the listener replaces it when its key store changes.
    let identity = routes.state.node.tls.identity(&listener.name);
    let identity = identity.ok_or(io::ErrorKind::NotFound)?.load_full();
    let stream = TlsAcceptor::from(identity.server().clone())
        .accept(stream)
        .await?;
    socket.has_tls = true;
    // As for Kafka clients, a certificate does not determine the principal on a SASL_SSL listener.
    if listener.protocol == SecurityProtocol::Ssl
        && let Some([certificate, ..]) = stream.get_ref().1.peer_certificates()
    {
        let user = identity.user(certificate).map_err(io::Error::other)?;
        socket.certified = Some(format!("User:{user}"));
    }
    serve_http(stream, &socket, site, connection).await
}

async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    socket: &Socket,
    site: &Site,
    connection: &Arc<Connection>,
) -> io::Result<()> {
    let service = service_fn(move |request: Request<Incoming>| async move {
        Ok::<_, std::convert::Infallible>(respond(request, socket, site, connection).await)
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(HEADERS_WAIT_MAX)
        .max_buf_size(REQUEST_BYTES_MAX);
    let mut served = std::pin::pin!(http.serve_connection(TokioIo::new(stream), service));
    if let Ok(result) = timeout(CONNECTION_TIME_MAX, served.as_mut()).await {
        return result.map_err(io::Error::other);
    }
    served.as_mut().graceful_shutdown();
    match timeout(LAST_RESPONSE_MAX, served.as_mut()).await {
        Ok(result) => result.map_err(io::Error::other),
        Err(_) if connection.is_streaming() => served.await.map_err(io::Error::other),
        Err(_) => Ok(()),
    }
}

async fn respond(
    request: Request<Incoming>,
    socket: &Socket,
    site: &Site,
    connection: &Arc<Connection>,
) -> Response {
    let (status, text) = match site {
        Site::Routes(scope, routes) => {
            return routes
                .respond(request.map(Body::new), *scope, socket, connection)
                .await;
        }
        Site::Probes(status) => status.probe(request.uri().path()),
        Site::Agent(status, _) => status.broker_state(request.uri().path()),
    };
    connection.record_request(network_of(socket.peer.ip()));
    (status, text).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_empty_host_stands_for_all_address_families_of_the_machine() {
        let has_ipv6 = std::net::TcpListener::bind("[::]:0").is_ok();
        let bound = bind(&":0".parse().unwrap()).await.unwrap();
        assert_eq!(bound.iter().any(|(address, _)| address.is_ipv6()), has_ipv6);
    }
}
