//! `ottla ready`: checks that a broker serves clients, for scripts and containers that wait for
//! one.
//!
//! The check sends an ApiVersions request, which needs no authentication. Any valid response means
//! that the broker is ready, because it opens its ports only after the controller has unfenced it.
//! If the configuration has `ottla.probe.listeners`, the check uses the stricter probe `/ready`
//! instead.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use ottla_config::ContainerSettings;
use ottla_offline::config;

use super::EXIT_INVALID_ARGUMENTS;
use super::container::Container;

const HELP: &str = "\
This is the health check of one node, for scripts and containers. It needs no credentials, and \
does not use the profiles
and variables that select a cluster for other commands, such as 'ottla cluster health'.";

/// Exit code of all commands if no broker can be reached.
const EXIT_UNREACHABLE: u8 = 3;

#[derive(clap::Args)]
#[command(after_help = HELP)]
pub struct Ready {
    /// Address of a broker listener without TLS.
    #[arg(
        short = 'b',
        long,
        visible_alias = "brokers",
        value_name = "HOST:PORT",
        default_value = "localhost:9092"
    )]
    bootstrap_server: String,
    /// Read the listener address from this configuration file. The listener may use TLS.
    #[arg(long, value_name = "FILE", conflicts_with = "bootstrap_server")]
    config: Option<PathBuf>,
    /// Read the address from the environment variables of this container, like `serve --container`.
    #[arg(long, conflicts_with_all = ["bootstrap_server", "config"])]
    container: bool,
}

/// Timeout for connecting, and for reading the response.
const WAIT_MAX: Duration = Duration::from_secs(5);
const PROBE_RESPONSE_BYTES_MAX: u64 = 4096;
/// Encoded request: size, ApiVersions key, version 0, correlation id 1, null client id.
const REQUEST: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0xff, 0xff];

pub fn run(arguments: &Ready) -> ExitCode {
    let endpoint = match select_endpoint(arguments) {
        Ok(endpoint) => endpoint,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::from(EXIT_INVALID_ARGUMENTS);
        }
    };

    let Err(error) = check(&endpoint) else {
        return ExitCode::SUCCESS;
    };
    match endpoint.protocol {
        Protocol::Probe => eprintln!("the node at {} is not ready: {error}", endpoint.server),
        _ => eprintln!("no broker responds at {}: {error}", endpoint.server),
    }
    ExitCode::from(EXIT_UNREACHABLE)
}

/// The address to check, and how to check it.
struct Endpoint {
    server: String,
    protocol: Protocol,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    /// A listener without TLS, which must answer an ApiVersions request.
    Kafka,
    /// A listener with TLS; see [`check_tls`].
    Tls,
    /// The HTTP probe `/ready`.
    Probe,
}

fn select_endpoint(arguments: &Ready) -> Result<Endpoint> {
    if let Some(file) = &arguments.config {
        return select_listener(Some(file), &ContainerSettings::default());
    }
    if arguments.container {
        let container = Container::of_process();
        return select_listener(container.file.as_deref(), &container.settings);
    }

    Ok(Endpoint {
        server: ottla_commands::with_default_port(&arguments.bootstrap_server),
        protocol: Protocol::Kafka,
    })
}

/// Selects the listener to check, preferably one for clients and without TLS.
fn select_listener(file: Option<&Path>, settings: &ContainerSettings) -> Result<Endpoint> {
    let config = config::load_with(file, &[], settings)?;
    if let Some(probe) = config.probe_listeners().first() {
        return Ok(Endpoint {
            server: format!("{}:{}", config::local_host(&probe.host), probe.port),
            protocol: Protocol::Probe,
        });
    }

    let listener = config
        .listeners
        .all
        .iter()
        .min_by_key(|listener| (listener.is_controller, listener.protocol.has_tls()))
        .context("the node has no listeners")?;
    let protocol = if listener.protocol.has_tls() {
        Protocol::Tls
    } else {
        Protocol::Kafka
    };

    Ok(Endpoint {
        server: format!("{}:{}", config::local_host(&listener.host), listener.port),
        protocol,
    })
}

/// Succeeds if the check passes at one of the IP addresses of the host.
fn check(endpoint: &Endpoint) -> io::Result<()> {
    let mut last_error = io::Error::from(io::ErrorKind::AddrNotAvailable);

    for address in endpoint.server.to_socket_addrs()? {
        let stream = TcpStream::connect_timeout(&address, WAIT_MAX);
        let result = stream.and_then(|stream| match endpoint.protocol {
            Protocol::Kafka => check_api_versions(stream),
            Protocol::Tls => check_tls(stream),
            Protocol::Probe => check_probe(stream, "/ready"),
        });
        match result {
            Ok(()) => return Ok(()),
            Err(error) => last_error = error,
        }
    }

    Err(last_error)
}

/// Checks a listener with TLS without a handshake: shuts down the write side, and waits for the
/// node to close the connection.
fn check_tls(mut stream: TcpStream) -> io::Result<()> {
    stream.set_read_timeout(Some(WAIT_MAX))?;
    stream.shutdown(Shutdown::Write)?;

    // The end of the stream, a reset and a TLS alert all show that the node has accepted the
    // connection. A node that hangs causes a timeout instead.
    match stream.read(&mut [0]) {
        Err(error) if error.kind() != io::ErrorKind::ConnectionReset => Err(error),
        _ => Ok(()),
    }
}

/// Fails with the reason unless the probe at `path` passes.
pub fn get(server: &str, path: &str) -> io::Result<()> {
    check_probe(TcpStream::connect(server)?, path)
}

fn check_probe(mut stream: TcpStream, path: &str) -> io::Result<()> {
    stream.set_read_timeout(Some(WAIT_MAX))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;

    let mut response = String::new();
    stream
        .take(PROBE_RESPONSE_BYTES_MAX)
        .read_to_string(&mut response)?;

    // The status line is `HTTP/1.0 200 OK`. After a failure, the body names the reason.
    if response.split(' ').nth(1) == Some("200") {
        return Ok(());
    }
    let reason = response.lines().last().unwrap_or("no response");
    Err(io::Error::other(reason))
}

fn check_api_versions(mut stream: TcpStream) -> io::Result<()> {
    stream.set_read_timeout(Some(WAIT_MAX))?;
    stream.write_all(&REQUEST)?;

    // Read only the start of the response: size, correlation id and error code.
    let mut response = [0; 10];
    stream.read_exact(&mut response)?;

    match response {
        // Any size, the correlation id 1 of the request, and the error code NONE.
        [_, _, _, _, 0, 0, 0, 1, 0, 0] => Ok(()),
        _ => Err(io::Error::other("not a Kafka broker")),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn server(response: &'static [u8]) -> Endpoint {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();

        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("a client");
            let mut request = [0; REQUEST.len()];
            stream.read_exact(&mut request).expect("a request");
            stream.write_all(response).expect("sent");
        });

        Endpoint {
            server: address,
            protocol: Protocol::Kafka,
        }
    }

    #[test]
    fn only_kafka_responses_are_accepted() {
        assert!(check(&server(&[0, 0, 0, 6, 0, 0, 0, 1, 0, 0, 7])).is_ok());
        assert!(check(&server(b"HTTP/1.1 400 Bad Request\r\n")).is_err());
        assert!(check(&server(b"")).is_err());
    }

    #[test]
    fn tls_listeners_are_ready_if_they_close_the_connection() {
        let served = TcpListener::bind("127.0.0.1:0").expect("a port");
        let endpoint = Endpoint {
            server: served.local_addr().expect("an address").to_string(),
            protocol: Protocol::Tls,
        };

        std::thread::spawn(move || {
            let (mut stream, _) = served.accept().expect("a client");
            assert_eq!(stream.read(&mut [0]).expect("its end"), 0);
        });

        assert!(check(&endpoint).is_ok());
    }

    #[test]
    fn the_listener_of_a_container_is_selected() {
        let own = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        let variables = [
            ("KAFKA_PROCESS_ROLES", "broker,controller"),
            ("KAFKA_NODE_ID", "1"),
            ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
            ("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@broker:9093"),
            ("KAFKA_LISTENERS", "CONTROLLER://:9093,PLAINTEXT://:19092"),
        ];

        let container = Container::of(variables.into_iter().map(own), &|_| false);
        let endpoint = select_listener(None, &container.settings);
        let endpoint = endpoint.expect("an endpoint");
        assert_eq!(
            (endpoint.server.as_str(), endpoint.protocol),
            ("localhost:19092", Protocol::Kafka)
        );

        let lone = select_listener(None, &ContainerSettings::default()).expect("an endpoint");
        assert_eq!(lone.server, "localhost:9092");
    }
}
