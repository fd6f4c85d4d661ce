//! Tests of TLS connections with rustls clients: complete responses from memory and files, and
//! rejected clients.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use ottla_base::FileSlice;
use ottla_base::platform::evict;
use ottla_config::tls::{ClientAuth, StoreLocation, TlsSettings, TlsVersion};
use ottla_config::{Listener, SecurityProtocol};
use ottla_security::tls::Identity;
use ottla_wire::service::{ConnectionInfo, Service};
use ottla_wire::{Body, MaybeReady, Response};
use rustls::pki_types::ServerName;
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion,
};
use tokio::runtime::Runtime;

use crate::{NetLimits, Server};

const FILE_BYTES: usize = 3 << 20;

/// Responds to "file" with a file between two words, and echoes any other request.
struct Echo(FileSlice);

impl Service for Echo {
    fn may_overlap(&self, _frame: &[u8]) -> bool {
        true
    }

    fn call(&self, _connection: &Arc<ConnectionInfo>, frame: Bytes) -> MaybeReady<Response> {
        if &frame[..] != b"file" {
            return MaybeReady::Now(Body::from(frame).into());
        }

        let mut body = Body::from(Bytes::from_static(b"head"));
        body.push_file(self.0.clone());
        body.push_bytes(Bytes::from_static(b"tail"));
        MaybeReady::Now(body.into())
    }
}

/// A server with one TLS listener, and the settings of a client that trusts it.
struct Node {
    _runtime: Runtime,
    _server: Server,
    address: SocketAddr,
    client: ClientConfig,
    /// Content of the file that [`Echo`] serves.
    content: Vec<u8>,
}

type Stream = StreamOwned<ClientConnection, TcpStream>;

impl Node {
    fn start(version: &'static SupportedProtocolVersion) -> Self {
        Self::with_limits(version, NetLimits::default())
    }

    fn with_limits(version: &'static SupportedProtocolVersion, limits: NetLimits) -> Self {
        let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let settings = TlsSettings {
            keystore: StoreLocation::Text {
                certificates: certified.cert.pem(),
                key: certified.signing_key.serialize_pem(),
            },
            key_password: None,
            revocation_lists: None,
            truststore: None,
            client_auth: ClientAuth::None,
            versions: vec![TlsVersion::Tls12, TlsVersion::Tls13],
            cipher_suites: Vec::new(),
            principal_rules: "DEFAULT".to_owned(),
            allows_dn_changes: false,
            allows_san_changes: false,
        };
        let identity = Identity::load(&settings, &|path| std::fs::read(path));
        let identity = Arc::new(ArcSwap::from_pointee(identity.unwrap()));

        let mut roots = RootCertStore::empty();
        roots.add(certified.cert.der().clone()).unwrap();
        let provider = Arc::new(ottla_security::tls::cryptography());
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[version])
            .unwrap();

        let (content, file) = cold_file();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let listener = Listener {
            name: "SSL".into(),
            protocol: SecurityProtocol::Ssl,
            host: "127.0.0.1".into(),
            port: 0,
            advertised: None,
            is_controller: false,
        };
        let (server, address) = runtime.block_on(async {
            let mut server = Server::new(limits);
            let address = server.bind(Arc::new(listener)).await.unwrap()[0];
            let service: Arc<dyn Service> = Arc::new(Echo(file));
            server
                .serve(&service, |_| true, |_| Some(identity.clone()))
                .unwrap();
            (server, address)
        });

        Self {
            _runtime: runtime,
            _server: server,
            address,
            client: client.with_root_certificates(roots).with_no_client_auth(),
            content,
        }
    }

    /// Opens a TCP connection without starting a handshake.
    fn plain(&self) -> TcpStream {
        let stream = TcpStream::connect(self.address).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(20)))
            .unwrap();
        stream
    }

    fn connect(&self) -> Stream {
        let name = ServerName::try_from("localhost").unwrap();
        let session = ClientConnection::new(Arc::new(self.client.clone()), name).unwrap();
        StreamOwned::new(session, self.plain())
    }
}

/// Creates a file with incompressible content that is not in the page cache, if the file system
/// allows evicting it.
fn cold_file() -> (Vec<u8>, FileSlice) {
    let content: Vec<u8> = (0..FILE_BYTES)
        .map(|at| (at ^ (at >> 8) ^ (at >> 16)) as u8)
        .collect();

    // The temporary directory may be in memory, and the source tree may be read-only.
    let on_disk = tempfile::tempfile_in(env!("CARGO_MANIFEST_DIR"));
    let mut file = on_disk.or_else(|_| tempfile::tempfile()).unwrap();
    file.write_all(&content).unwrap();
    evict(&file).unwrap();

    let slice = FileSlice {
        file: Arc::new(file),
        position: 5,
        len: FILE_BYTES - 5,
    };
    (content, slice)
}

fn send(stream: &mut impl Write, word: &[u8]) {
    let size = u32::try_from(word.len()).unwrap().to_be_bytes();
    stream.write_all(&[&size, word].concat()).unwrap();
}

fn receive(stream: &mut impl Read) -> Vec<u8> {
    let mut size = [0; 4];
    stream.read_exact(&mut size).unwrap();
    let mut frame = vec![0; u32::from_be_bytes(size) as usize];
    stream.read_exact(&mut frame).unwrap();
    frame
}

#[test]
fn responses_arrive_whole_and_in_order() {
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        let node = Node::start(version);
        let mut stream = node.connect();
        let long = vec![b'x'; 1_000_000];
        for word in [&b"word"[..], b"file", b"", &long, b"file", b"last"] {
            send(&mut stream, word);
        }

        let file = [b"head", &node.content[5..], b"tail"].concat();
        for expected in [&b"word"[..], &file, b"", &long, &file, b"last"] {
            assert!(
                receive(&mut stream) == expected,
                "an answer of {} bytes",
                expected.len()
            );
        }

        // In a resumed session, the first request arrives with the end of the handshake.
        for _ in 0..3 {
            let mut again = node.connect();
            send(&mut again, b"again");
            assert_eq!(receive(&mut again), b"again");
        }
    }
}

#[test]
fn connections_without_a_handshake_are_closed() {
    let limits = NetLimits {
        idle_max: Duration::from_secs(3),
        ..NetLimits::default()
    };
    let node = Node::with_limits(&rustls::version::TLS13, limits);

    // Four clients that never complete a handshake.
    let mut frame = node.plain();
    send(&mut frame, b"a request without TLS");
    let mut silent = node.plain();
    let mut slow = node.plain();
    slow.write_all(&[0x16, 3, 1, 0, 200, 1]).unwrap();
    let mut garbage = node.plain();
    garbage.write_all(&[0x16; 300]).unwrap();

    let mut stream = node.connect();
    send(&mut stream, b"word");
    assert_eq!(receive(&mut stream), b"word");

    for (peer, what) in [
        (&mut frame, "frame"),
        (&mut silent, "silent"),
        (&mut slow, "slow"),
        (&mut garbage, "garbage"),
    ] {
        let mut rest = Vec::new();
        let end = peer.read_to_end(&mut rest);
        let is_still_open = end.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock);
        // The server sends at most a TLS alert, which has 7 bytes.
        assert!(rest.len() <= 7 && !is_still_open, "{what}");
    }
}

#[test]
fn large_incomplete_handshakes_count_towards_the_login_memory() {
    let limits = NetLimits {
        all_login_bytes_max: 60_000,
        ..NetLimits::default()
    };
    let node = Node::with_limits(&rustls::version::TLS13, limits);

    // Two records with the first half of a ClientHello of 65,000 bytes.
    let header = [0x16, 3, 1, 0x40, 0];
    let hello = [
        &header[..],
        &[1, 0, 0xfd, 0xe8],
        &[0; 16_380],
        &header,
        &[0; 16_384],
    ]
    .concat();
    let (closed, is_closed) = std::sync::mpsc::channel();
    for _ in 0..2 {
        let mut stream = node.plain();
        stream.write_all(&hello).unwrap();
        let closed = closed.clone();
        std::thread::spawn(move || {
            closed.send(stream.read(&mut [0]).map_err(|error| error.kind()))
        });
    }

    // An invalid handshake would get an alert.
    let first = is_closed.recv().unwrap();
    assert!(
        matches!(first, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)),
        "{first:?}"
    );

    let mut stream = node.connect();
    send(&mut stream, b"word");
    assert_eq!(receive(&mut stream), b"word");
}
