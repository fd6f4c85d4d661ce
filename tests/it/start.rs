//! Tests for the start of a broker whose controller is slow to respond.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::thread;

use kafka_protocol::messages::{
    BrokerHeartbeatRequest, BrokerRegistrationRequest, MetadataRequest,
};
use kafka_protocol::protocol::Request;
use test_client::Client;
use tokio::sync::watch;

use crate::cluster::{controller_with, free_address, join_with, until};
use crate::node::Node;

/// The messages that a [`Proxy`] delays.
#[derive(Clone, Copy, PartialEq)]
enum Delayed {
    Heartbeats,
    RegistrationResponses,
}

/// A proxy in front of a controller. It delays some messages until the test releases them.
#[derive(Clone)]
struct Proxy {
    address: SocketAddr,
    delayed: Delayed,
    /// Whether such a message has arrived.
    is_delaying: Arc<watch::Sender<bool>>,
    is_released: Arc<watch::Sender<bool>>,
}

impl Proxy {
    /// Returns the proxy, and a controller that advertises it.
    fn with_controller(delayed: Delayed) -> (Self, Node) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Self {
            address: listener.local_addr().unwrap(),
            delayed,
            is_delaying: Arc::default(),
            is_released: Arc::default(),
        };

        let at = free_address();
        let shared = proxy.clone();
        let target = at.clone();
        thread::spawn(move || {
            for client in listener.incoming() {
                // The controller is not listening yet, or the client has closed the connection. In
                // both cases, the client will connect again.
                let Ok(client) = client else { continue };
                let Ok(server) = TcpStream::connect(&target) else {
                    continue;
                };

                let proxy = shared.clone();
                thread::spawn(move || proxy.forward(client, server));
            }
        });

        let advertised = format!("CONTROLLER://{}", proxy.address);
        let settings = [("advertised.listeners", advertised.as_str())];
        (proxy, controller_with(&at, "controller", &settings))
    }

    /// Forwards one request and its response at a time.
    fn forward(&self, mut client: TcpStream, mut server: TcpStream) -> io::Result<()> {
        loop {
            let request = read_frame(&mut client)?;
            let api_key = i16::from_be_bytes([request[4], request[5]]);
            if self.delayed == Delayed::Heartbeats && api_key == BrokerHeartbeatRequest::KEY {
                self.delay();
            }
            server.write_all(&request)?;

            let response = read_frame(&mut server)?;
            if self.delayed == Delayed::RegistrationResponses
                && api_key == BrokerRegistrationRequest::KEY
            {
                self.delay();
            }
            client.write_all(&response)?;
        }
    }

    fn delay(&self) {
        self.is_delaying.send_replace(true);
        wait_until_set(&self.is_released);
    }
}

/// Reads a message with its size.
fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut size = [0; 4];
    stream.read_exact(&mut size)?;
    let mut message = vec![0; u32::from_be_bytes(size) as usize];
    stream.read_exact(&mut message)?;
    Ok([&size[..], &message].concat())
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
    let (proxy, controller) = Proxy::with_controller(Delayed::Heartbeats);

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

    wait_until_set(&proxy.is_delaying);
    let refused = TcpStream::connect(address)
        .map(drop)
        .map_err(|error| error.kind());
    assert_eq!(
        refused,
        Err(ErrorKind::ConnectionRefused),
        "the broker is fenced"
    );

    proxy.is_released.send_replace(true);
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

/// The broker replicates as soon as the metadata log has its registration.
#[test]
fn a_broker_writes_checkpoints_without_the_response_to_its_registration() {
    let (proxy, _controller) = Proxy::with_controller(Delayed::RegistrationResponses);
    let dir = tempfile::tempdir().unwrap();

    let broker = thread::spawn({
        let controllers = proxy.address.to_string();
        let path = dir.path().display().to_string();
        move || {
            let interval = ("log.flush.start.offset.checkpoint.interval.ms", "10");
            join_with(&controllers, "2", &[("log.dirs", &path), interval]);
        }
    });

    let checkpoint = dir.path().join("log-start-offset-checkpoint");
    until("the checkpoint is written", || checkpoint.exists());
    proxy.is_released.send_replace(true);
    broker.join().unwrap();
}
