//! HTTP listeners and connections. The number of connections, the size of requests and their
//! duration are limited. A *site* is a set of endpoints, such as the metrics or the web console. A
//! *stream* is a response of the console that sends lines for any time.
//!
//! Each listening socket has a task that accepts connections, and each connection has a task that
//! serves it. That task ends early if the connection sends no request, or is *displaced*: closed to
//! make room for a new one at the connection limit.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::Request;
use futures::TryFutureExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use ottla_base::address::AddressRange;
use ottla_config::Address;
use ottla_security::tls::Identity;
use ottla_tasks::critical;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tower_service::Service;
use tracing::debug;

use super::caller::{Caller, Socket, network_of};
use super::connections::{Connection, Connections};
use super::policies::with_policies;
use super::write_timeout::WriteTimeout;

/// Limit for the connections of a site. Those that serve a request of a console user do not count,
/// because the console limits these by their memory.
const CONNECTIONS_MAX: usize = 64;
/// Maximum size of the request line and headers. An authenticating proxy can add a token and
/// cookies of 10 KB each.
const REQUEST_BYTES_MAX: usize = 32 << 10;
/// Maximum time from the start of a connection to the end of its first request's headers.
const FIRST_HEADERS_WAIT_MAX: Duration = Duration::from_secs(2);
/// Maximum time from one request to the end of the next request's headers.
const HEADERS_WAIT_MAX: Duration = Duration::from_secs(30);
/// Maximum duration of a connection without a stream. It is then shut down gracefully, and closed a
/// short time later, so that a client that does not read cannot occupy a connection forever.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(300);
/// Time for the last response after the graceful shutdown.
const LAST_RESPONSE_MAX: Duration = Duration::from_secs(10);
/// Maximum time for sending a response, or one line of a stream. The metrics of a large node can
/// take up several megabytes.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(30);
/// Pause after a failed accept, so that a lack of file descriptors causes no busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const LISTEN_BACKLOG: u32 = 128;

/// The endpoints of an HTTP listener.
#[derive(Clone, Default)]
pub struct Site {
    /// Each request has a [`Client`] as an extension.
    pub router: Router,
    /// The peers whose `X-Forwarded-` headers count.
    pub trusted_proxies: Arc<[AddressRange]>,
    pub tls: Option<Tls>,
}

/// TLS settings of a [`Site`].
#[derive(Clone)]
pub enum Tls {
    Fixed(Arc<ServerConfig>),
    /// The key store of a Kafka listener, which can change between connections.
    Listener {
        identity: Arc<dyn Fn() -> Option<Arc<Identity>> + Send + Sync>,
        /// Whether a client certificate determines the principal.
        is_certificate_login: bool,
    },
}

/// The origin of a request.
#[derive(Clone)]
pub struct Client {
    pub caller: Caller,
    pub connection: Arc<Connection>,
    /// The address of this node to which the client has connected.
    pub local: SocketAddr,
}

/// Serves the listeners of one site, which share a connection limit. Returns the bound addresses,
/// and the listeners that have failed.
pub async fn listen(
    listeners: &[Address],
    site: &Site,
    tasks: &mut JoinSet<()>,
) -> (Vec<SocketAddr>, Vec<(Address, io::Error)>) {
    let connections = Arc::new(Connections::new(CONNECTIONS_MAX));
    let mut addresses = Vec::new();
    let mut failures = Vec::new();

    for listener in listeners {
        let sockets = match bind(listener).await {
            Ok(sockets) => sockets,
            Err(error) => {
                failures.push((listener.clone(), error));
                continue;
            }
        };

        for (address, socket) in sockets {
            addresses.push(address);
            let acceptor = accept(socket, site.clone(), connections.clone());
            tasks.spawn(critical("HTTP acceptor", acceptor));
        }
    }

    (addresses, failures)
}

/// Binds all addresses of the host. For "localhost" and for an empty host, there may be an IPv4 and
/// an IPv6 address.
async fn bind(listener: &Address) -> io::Result<Vec<(SocketAddr, TcpListener)>> {
    let mut bound: Vec<(SocketAddr, TcpListener)> = Vec::new();
    let mut refused = None;

    for mut address in resolve(listener).await? {
        // With port 0, the other sockets use the port that the first one has received.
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

    if let Some(error) = refused {
        return Err(error);
    }
    if bound.is_empty() {
        return Err(io::ErrorKind::AddrNotAvailable.into());
    }

    Ok(bound)
}

/// Returns the addresses of a listener, with those of IPv4 first.
async fn resolve(listener: &Address) -> io::Result<Vec<SocketAddr>> {
    let mut addresses: Vec<SocketAddr> = match (listener.host.as_str(), listener.port) {
        ("", port) => vec![
            (Ipv4Addr::UNSPECIFIED, port).into(),
            (Ipv6Addr::UNSPECIFIED, port).into(),
        ],
        address => lookup_host(address).await?.collect(),
    };

    addresses.sort_by_key(SocketAddr::is_ipv6);
    addresses.dedup();
    Ok(addresses)
}

/// With `is_ipv6_only`, an IPv6 socket accepts no IPv4 connections, so an IPv4 socket can have the
/// same port.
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
    socket.listen(LISTEN_BACKLOG)
}

/// Accepts connections, and starts a task for each one. Never returns.
async fn accept(listener: TcpListener, site: Site, connections: Arc<Connections>) {
    let is_loopback_listener = listener
        .local_addr()
        .is_ok_and(|bound| bound.ip().is_loopback());
    let mut tasks = JoinSet::new();

    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                // Only this connection is unusable, so it is dropped.
                let Ok(local) = stream.local_addr() else {
                    continue;
                };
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
                debug!(%error, "failed to accept an HTTP connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }

        // The set keeps finished tasks until they are joined.
        while tasks.try_join_next().is_some() {}
    }
}

/// Serves a connection until it ends, is displaced, or is too slow to send its first request.
async fn serve(stream: TcpStream, socket: Socket, site: Site, connection: Arc<Connection>) {
    let peer = socket.peer;

    tokio::select! {
        served = serve_socket(stream, socket, &site, &connection) => {
            if let Err(error) = served {
                debug!(%peer, %error, "HTTP connection closed");
            }
        }
        () = connection.displaced() => {
            debug!(%peer, "HTTP connection closed in favour of a new one");
        }
        () = connection.idle_for(FIRST_HEADERS_WAIT_MAX) => {
            debug!(
                %peer,
                limit = ?FIRST_HEADERS_WAIT_MAX,
                "HTTP connection closed: no request received"
            );
        }
    }
}

/// Performs the TLS handshake if the site has TLS, and then serves HTTP.
async fn serve_socket(
    stream: TcpStream,
    mut socket: Socket,
    site: &Site,
    connection: &Arc<Connection>,
) -> io::Result<()> {
    // Without this, a line of a stream could wait for the acknowledgement of the previous one.
    stream.set_nodelay(true)?;
    let stream = WriteTimeout::new(stream, RESPONSE_TIME_MAX);

    // `login_identity` is set if it must map the client certificate to a principal.
    let (config, login_identity) = match &site.tls {
        None => return serve_http(stream, &socket, site, connection).await,
        Some(Tls::Fixed(config)) => (config.clone(), None),
        Some(Tls::Listener {
            identity,
            is_certificate_login,
        }) => {
            let identity = identity().ok_or(io::ErrorKind::NotFound)?;
            let config = identity.server().clone();
            (config, is_certificate_login.then_some(identity))
        }
    };

    let stream = TlsAcceptor::from(config).accept(stream).await?;
    socket.has_tls = true;

    let (_, session) = stream.get_ref();
    if let Some(identity) = login_identity
        && let Some([certificate, ..]) = session.peer_certificates()
    {
        let user = identity.user(certificate).map_err(io::Error::other)?;
        socket.certified = Some(format!("User:{user}"));
    }

    serve_http(stream, &socket, site, connection).await
}

/// Passes the requests of a connection to the router, for up to [`CONNECTION_TIME_MAX`].
async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    socket: &Socket,
    site: &Site,
    connection: &Arc<Connection>,
) -> io::Result<()> {
    let service = service_fn(move |mut request: Request<Incoming>| {
        let caller = Caller::of(socket, request.headers(), &site.trusted_proxies);
        connection.record_request(caller.network());
        request.extensions_mut().insert(Client {
            caller,
            connection: connection.clone(),
            local: socket.local,
        });

        site.router.clone().call(request).map_ok(with_policies)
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
        // A stream may last for any time.
        Err(_) if connection.is_streaming() => served.await.map_err(io::Error::other),
        Err(_) => Ok(()),
    }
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
