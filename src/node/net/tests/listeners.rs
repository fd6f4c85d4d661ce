//! Tests for when listeners accept connections and when they refuse them.

use std::io::ErrorKind;
use std::sync::Arc;

use ottla_config::{Listener, SecurityProtocol};
use ottla_wire::service::Service;
use tokio::net::TcpStream;

use super::{Words, receive, send};
use crate::{NetLimits, Server};

/// Returns a plaintext listener on the loopback interface. Port 0 selects a free port.
pub(super) fn listener(port: u16) -> Arc<Listener> {
    Arc::new(Listener {
        name: "PLAINTEXT".into(),
        protocol: SecurityProtocol::Plaintext,
        host: "127.0.0.1".into(),
        port,
        advertised: None,
        is_controller: false,
    })
}

/// Listeners refuse connections until the node is ready. Otherwise clients would wait for this node
/// instead of trying another one.
#[tokio::test]
async fn a_bound_port_refuses_connections_until_it_is_served() {
    let service: Arc<dyn Service> = Arc::new(Words::default());
    let mut server = Server::new(NetLimits::default());
    let address = server.bind(listener(0)).await.unwrap()[0];

    let refused = TcpStream::connect(address).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);

    server.serve(&service, |_| true, |_| None).unwrap();
    let mut stream = TcpStream::connect(address).await.unwrap();
    send(&mut stream, &[b"word"]).await;
    assert_eq!(receive(&mut stream).await, b"word");
}

#[tokio::test]
async fn an_unusable_bound_port_is_an_error() {
    let service: Arc<dyn Service> = Arc::new(Words::default());
    let mut first = Server::new(NetLimits::default());
    let mut second = Server::new(NetLimits::default());

    // No other process can use a port that the system has chosen, even before it is served.
    let chosen = first.bind(listener(0)).await.unwrap()[0];
    assert!(second.bind(listener(chosen.port())).await.is_err());
    drop(first);

    // Two servers can bind an explicit port, but only one can listen on it.
    let mut first = Server::new(NetLimits::default());
    let address = first.bind(listener(chosen.port())).await.unwrap()[0];
    second.bind(listener(address.port())).await.unwrap();
    first.serve(&service, |_| true, |_| None).unwrap();
    let error = second
        .serve(&service, |_| true, |_| None)
        .unwrap_err()
        .to_string();
    let expected = format!("cannot listen on PLAINTEXT://{address}: ");
    assert!(error.starts_with(&expected), "{error}");

    // Once the first server accepts connections, binding its port fails immediately.
    assert!(second.bind(listener(address.port())).await.is_err());
}
