//! Tests for the start of a broker: it opens its port only after the controller has unfenced it.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::thread;

use kafka_protocol::messages::{BrokerHeartbeatRequest, MetadataRequest};
use kafka_protocol::protocol::Request;
use test_client::Client;
use tokio::sync::watch;

use crate::cluster::{controller_with, free_address, join_with, until};

/// A proxy in front of a controller. It delays BrokerHeartbeat requests until the test releases
/// them.
struct Proxy {
    address: SocketAddr,
    /// Whether a heartbeat has arrived.
    has_heartbeat: Arc<watch::Sender<bool>>,
    forwards_heartbeats: Arc<watch::Sender<bool>>,
}

impl Proxy {
    fn start(controller: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Self {
            address: listener.local_addr().unwrap(),
            has_heartbeat: Arc::default(),
            forwards_heartbeats: Arc::default(),
        };

        let has_heartbeat = proxy.has_heartbeat.clone();
        let forwards = proxy.forwards_heartbeats.clone();
        thread::spawn(move || {
            for client in listener.incoming() {
                // The controller is not listening yet, or the client has closed the connection. In
                // both cases, the client will connect again.
                let Ok(client) = client else { continue };
                let Ok(server) = TcpStream::connect(&controller) else {
                    continue;
                };

                let from_server = server.try_clone().unwrap();
                let to_client = client.try_clone().unwrap();
                thread::spawn(move || copy_responses(from_server, to_client));

                let has_heartbeat = has_heartbeat.clone();
                let forwards = forwards.clone();
                thread::spawn(move || forward(client, server, &has_heartbeat, &forwards));
            }
        });
        proxy
    }
}

fn copy_responses(mut server: TcpStream, mut client: TcpStream) {
    let _ = io::copy(&mut server, &mut client);
    let _ = client.shutdown(std::net::Shutdown::Both);
}

/// Copies requests to the controller. A heartbeat waits until `forwards_heartbeats` is set.
fn forward(
    mut client: TcpStream,
    mut server: TcpStream,
    has_heartbeat: &watch::Sender<bool>,
    forwards_heartbeats: &watch::Sender<bool>,
) -> io::Result<()> {
    loop {
        let mut size = [0; 4];
        client.read_exact(&mut size)?;
        let mut frame = vec![0; u32::from_be_bytes(size) as usize];
        client.read_exact(&mut frame)?;

        if frame[..2] == BrokerHeartbeatRequest::KEY.to_be_bytes() {
            has_heartbeat.send_replace(true);
            wait_until_set(forwards_heartbeats);
        }
        server.write_all(&[&size[..], &frame].concat())?;
    }
}

fn wait_until_set(flag: &watch::Sender<bool>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let mut flag = flag.subscribe();
    runtime.block_on(flag.wait_for(|is_set| *is_set)).unwrap();
}

#[test]
fn a_broker_opens_its_port_once_it_is_unfenced() {
    let at = free_address();
    let proxy = Proxy::start(at.clone());
    let advertised = format!("CONTROLLER://{}", proxy.address);
    let controller = controller_with(&at, "controller", &[("advertised.listeners", &advertised)]);

    let address: SocketAddr = free_address().parse().unwrap();
    let (close, closed) = mpsc::channel::<()>();
    let broker = thread::spawn({
        let controllers = proxy.address.to_string();
        let listeners = format!("PLAINTEXT://{address}");
        move || {
            let _node = join_with(&controllers, "2", &[("listeners", &listeners)]);
            let _ = closed.recv();
        }
    });

    wait_until_set(&proxy.has_heartbeat);
    let refused = TcpStream::connect(address)
        .map(drop)
        .map_err(|error| error.kind());
    assert_eq!(
        refused,
        Err(ErrorKind::ConnectionRefused),
        "the broker is fenced"
    );

    proxy.forwards_heartbeats.send_replace(true);
    until("the port is open", || TcpStream::connect(address).is_ok());
    let brokers = Client::connect(address)
        .call(12, &MetadataRequest::default())
        .brokers;
    let brokers: Vec<i32> = brokers.iter().map(|broker| broker.node_id.0).collect();
    assert_eq!(brokers, [2]);

    drop(close);
    broker.join().unwrap();
    drop(controller);
}
