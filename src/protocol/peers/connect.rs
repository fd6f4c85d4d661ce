//! Opens the stream to another node: a TCP connection, with TLS if the listener uses it. The SASL
//! login follows in [`super::login`].
//!
//! The *stores* are this node's key store and trust store, which are reloaded when their files
//! change. The *fallback* is the TLS configuration from before such a reload. The caller passes it
//! for a second attempt if the other node has rejected the new files.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use ottla_config::Address;
use ottla_tasks::spawn_blocking;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use super::PeerError;
use super::security::{Security, Stores};

/// Timeout for connecting, and also for the TLS handshake.
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// Size of a read from a connection with TLS. Without a buffer, rustls needs at least one system
/// call for each record of 16 KiB.
const TLS_READ_BYTES: usize = 128 << 10;
/// Time after which the next address of a host name is tried while earlier attempts continue (RFC
/// 8305).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// Combines reading and writing, because a trait object can have only one of the two traits.
pub(super) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A TCP connection with or without TLS.
pub(super) type Stream = Box<dyn Duplex>;

/// Opens a stream. `previous` is the IP address of the last connection to `address`, and is
/// updated. If `fallback` is set, it is used instead of the current TLS configuration.
pub(super) async fn dial(
    address: &Address,
    previous: &mut Option<SocketAddr>,
    security: &Security,
    fallback: Option<Arc<ClientConfig>>,
) -> Result<Stream, PeerError> {
    let connect_error = |source| PeerError::Connect {
        address: address.clone(),
        source,
    };
    let connecting = connect_tcp(&address.host, address.port, *previous);
    let stream = with_timeout(connecting).await.map_err(connect_error)?;
    stream.set_nodelay(true).map_err(connect_error)?;
    *previous = stream.peer_addr().ok();

    let Some(stores) = &security.tls else {
        return Ok(Box::new(stream));
    };

    let handshake = tls_handshake(&address.host, stores.clone(), fallback, stream);
    with_timeout(handshake)
        .await
        .map_err(|source| PeerError::Tls {
            address: address.clone(),
            listener: security.listener.clone(),
            source,
        })
}

/// Resolves the host name and connects to one of its addresses (KIP-302). Names are not cached.
pub(super) async fn connect_tcp(
    host: &str,
    port: u16,
    previous: Option<SocketAddr>,
) -> io::Result<TcpStream> {
    let resolved = lookup_host((host, port))
        .await
        .map_err(reword_lookup_error)?;
    let addresses = attempt_order(resolved.collect(), previous);
    first_connected(addresses, TcpStream::connect).await
}

/// Replaces the standard library's text for a failed name lookup by a plainer one.
fn reword_lookup_error(error: io::Error) -> io::Error {
    let message = error.to_string();
    match message.strip_prefix("failed to lookup address information: ") {
        Some(cause) => io::Error::new(error.kind(), format!("host name not found ({cause})")),
        None => error,
    }
}

/// Orders the addresses so that those after `previous` come first, because the node at `previous`
/// may hang or be the wrong one. The address family that the resolver prefers stays first.
fn attempt_order(mut addresses: Vec<SocketAddr>, previous: Option<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);

    let previous_index = addresses
        .iter()
        .position(|address| Some(*address) == previous);
    if let Some(index) = previous_index {
        addresses.rotate_left(index + 1);
    }

    // The sort is stable, so the rotated order remains within each family.
    addresses.sort_by_key(|address| address.is_ipv4() != prefers_ipv4);
    addresses
}

/// Returns the first connection that succeeds. An address that does not respond must not use up the
/// timeout of the request, so the attempts overlap.
async fn first_connected<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut addresses = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure = io::Error::new(ErrorKind::NotFound, "the host name has no address");

    loop {
        // Each failure and each expired delay starts the attempt for one more address.
        if let Some(address) = addresses.next() {
            attempts.push(connect(address));
        }

        tokio::select! {
            attempt = attempts.next() => match attempt {
                Some(Ok(stream)) => return Ok(stream),
                // Keep a "connection refused" error: it is more informative than a later error
                // about an unsupported address family.
                Some(Err(_)) if failure.kind() == ErrorKind::ConnectionRefused => {}
                Some(Err(error)) => failure = error,
                None => return Err(failure),
            },
            () = sleep(NEXT_ADDRESS_DELAY), if addresses.len() > 0 => {}
        }
    }
}

/// Performs the client's TLS handshake with the current stores, or with `fallback` if it is set.
pub(super) async fn tls_handshake(
    host: &str,
    stores: Arc<Stores>,
    fallback: Option<Arc<ClientConfig>>,
    stream: TcpStream,
) -> io::Result<Stream> {
    let name = ServerName::try_from(host.to_owned())
        .map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))?;

    // `Stores::current` reads files.
    let config = spawn_blocking(move || fallback.unwrap_or_else(|| stores.current()))
        .await
        .map_err(io::Error::other)?;

    let stream = BufReader::with_capacity(TLS_READ_BYTES, stream);
    let encrypted = TlsConnector::from(config).connect(name, stream).await?;
    Ok(Box::new(encrypted))
}

async fn with_timeout<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(CONNECT_MAX, step)
        .await
        .unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(list: &str) -> Vec<SocketAddr> {
        list.split(' ')
            .map(|address| address.parse().unwrap())
            .collect()
    }

    /// Port 1 does not respond, port 2 refuses, port 3 is unreachable, and the others accept.
    async fn connect(address: SocketAddr) -> io::Result<u16> {
        match address.port() {
            1 => std::future::pending().await,
            2 => Err(ErrorKind::ConnectionRefused.into()),
            3 => Err(ErrorKind::NetworkUnreachable.into()),
            port => Ok(port),
        }
    }

    #[tokio::test]
    async fn all_addresses_of_a_name_are_tried() {
        let all = addresses("10.0.0.1:1 10.0.0.2:2 10.0.0.3:3 10.0.0.4:4 10.0.0.5:5");
        assert_eq!(
            with_timeout(first_connected(all, connect)).await.unwrap(),
            4
        );

        for failing in ["10.0.0.2:2 [::1]:3", "[::1]:3 10.0.0.2:2"] {
            let error = first_connected(addresses(failing), connect)
                .await
                .unwrap_err();
            assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
        }
    }

    #[test]
    fn the_next_connection_starts_with_the_next_address() {
        let resolved = addresses("10.0.0.1:1 10.0.0.2:1 [::1]:1");
        let order = |previous: &str| attempt_order(resolved.clone(), previous.parse().ok());

        assert_eq!(
            order("10.0.0.1:1"),
            addresses("10.0.0.2:1 10.0.0.1:1 [::1]:1")
        );
        for previous in ["none", "10.0.0.2:1", "10.0.0.9:1"] {
            assert_eq!(order(previous), resolved);
        }
    }
}
