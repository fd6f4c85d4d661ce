//! Tests that every version of every API with a handler gets a response that is valid for that
//! version: handlers build responses for the newest version, which must not contain fields that an
//! older one cannot encode.

#[path = "tests/request_bounds/formatted.rs"]
mod formatted;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use ottla_api::table::{self, Row, Scope, rows};
use ottla_wire::header::is_flexible;
use ottla_wire::schema::every::decode_response;
use ottla_wire::schema::sample::sample;
use ottla_wire::schema::{check_response, message};

use self::formatted::config;
use super::*;

const FETCH: i16 = 1;
const API_VERSIONS: i16 = 18;
const CREATE_TOPICS: i16 = 19;

#[test]
fn every_version_of_every_api_gets_a_response() {
    let folder = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let broker = runtime
        .block_on(Broker::open(config(folder.path(), &[])))
        .unwrap();
    let address = address(&broker, "PLAINTEXT");
    let mut peer = connect(address);

    // Create the topic "abc", which the sample requests contain, so that some of the responses
    // contain data.
    let topic = b"\0\0\0\x01\0\x03abc\0\0\0\x01\0\x01\0\0\0\0\0\0\0\0\0\0\x27\x10\0";
    assert_eq!(
        exchange(&mut peer, CREATE_TOPICS, 2, topic)
            .unwrap()
            .last_chunk(),
        Some(&[0, 0, 0xff, 0xff])
    );

    let controller = self::address(&broker, "CONTROLLER");
    let (for_brokers, for_controllers): (Vec<&Row>, Vec<&Row>) = rows()
        .iter()
        .filter(|row| row.scope != Scope::Gone)
        .partition(|row| row.scope != Scope::Controller);
    let (responded, mut without_response) = submit_all(address, &for_brokers);

    let fetch = table::row(FETCH).unwrap();
    let (by_controller, others) =
        submit_all(controller, &[&for_controllers[..], &[fetch]].concat());
    without_response.extend(others);

    runtime.block_on(broker.close());
    assert!(without_response.is_empty(), "{without_response:#?}");
    assert!(
        responded > 100 && by_controller > 40,
        "{responded} and {by_controller} were answered"
    );
}

/// Sends the sample requests of these APIs. Returns the number of samples with a response, and the
/// samples without one.
fn submit_all(address: SocketAddr, rows: &[&Row]) -> (usize, Vec<String>) {
    let mut peer = connect(address);
    let mut responded = 0;
    let mut without_response = Vec::new();
    for row in rows {
        for (version, nulls) in samples(row) {
            let body = sample(message(row.key).unwrap(), version, nulls).body;
            let Some(body) = exchange(&mut peer, row.key, version, &body) else {
                without_response.push(format!("{} {version}, nulls: {nulls}", row.name));
                peer = connect(address);
                continue;
            };
            responded += 1;

            let left = check_response(row.key, version, &body);
            assert_eq!(left, Ok(0), "{} {version}: {body:x?}", row.name);
            let read = decode_response(row.key, version, &body);
            assert!(
                !matches!(read, Some(Err(_))),
                "{} {version}: {read:?} {body:x?}",
                row.name
            );
        }
    }
    (responded, without_response)
}

/// APIs whose responses to the samples do not show authorization errors: either the response omits
/// unauthorized resources, or the sample is rejected because it contains duplicates.
/// `compat/comparisons/protocol/test_acls.py` tests these APIs with better requests.
const SILENT: &[&str] = &[
    "ListGroups",
    "ListTransactions",
    "DescribeCluster",
    "CreateTopics",
    "DeleteTopics",
    "CreatePartitions",
    "DescribeConfigs",
    "AlterConfigs",
    "IncrementalAlterConfigs",
    // These APIs require an authenticated client; see `tests/it/tokens.rs`.
    "CreateDelegationToken",
    "DescribeDelegationToken",
];

/// Detects handlers that omit authorization.
#[test]
fn without_acls_every_api_is_denied() {
    let folder = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let authorizer = [(
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    )];
    let broker = runtime
        .block_on(Broker::open(config(folder.path(), &authorizer)))
        .unwrap();

    // Error codes TOPIC_, GROUP_, CLUSTER_ and TRANSACTIONAL_ID_AUTHORIZATION_FAILED.
    let is_refusal = |bytes: &[u8]| matches!(bytes, [0, 29 | 30 | 31 | 53]);
    let mut client = connect(address(&broker, "PLAINTEXT"));
    let mut node = connect(address(&broker, "CONTROLLER"));

    let mut is_refused = |row: &Row, version| {
        let body = sample(message(row.key).unwrap(), version, false).body;
        let peer = match row.scope {
            Scope::Controller => &mut node,
            _ => &mut client,
        };
        let response = exchange(peer, row.key, version, &body);
        response.unwrap().windows(2).any(is_refusal)
    };

    let served = rows().iter().filter(|row| row.scope != Scope::Gone);
    let guarded = served.filter(|row| row.needs.is_some() && !SILENT.contains(&row.name));
    let open: Vec<&str> = guarded
        .filter(|row| {
            let mut versions = row.supported_versions().into_iter().flatten().peekable();
            versions.peek().is_some() && !versions.any(|version| is_refused(row, version))
        })
        .map(|row| row.name)
        .collect();

    runtime.block_on(broker.close());
    assert!(open.is_empty(), "{open:?} ask for no rights");
}

fn address(broker: &Broker, listener: &str) -> SocketAddr {
    let mut bound = broker.bound().into_iter();
    bound.find(|(name, _)| name == listener).unwrap().1
}

fn connect(address: SocketAddr) -> TcpStream {
    let peer = TcpStream::connect(address).unwrap();
    peer.set_read_timeout(Some(Duration::from_secs(20)))
        .unwrap();
    peer
}

fn samples(row: &Row) -> impl Iterator<Item = (i16, bool)> {
    let versions = row.supported_versions().into_iter().flatten();
    versions.flat_map(|version| [(version, false), (version, true)])
}

/// Returns the body of the response, or `None` if the connection was closed instead.
fn exchange(peer: &mut TcpStream, key: i16, version: i16, body: &[u8]) -> Option<Vec<u8>> {
    const CORRELATION_ID: [u8; 4] = [1, 2, 3, 4];
    let key_bytes = key.to_be_bytes();
    let version_bytes = version.to_be_bytes();
    let header = [
        &key_bytes[..],
        &version_bytes,
        &CORRELATION_ID,
        &[0xff, 0xff],
    ]
    .concat();

    let tags: &[u8] = if is_flexible(key, version) { &[0] } else { &[] };
    let size = u32::try_from(header.len() + tags.len() + body.len()).unwrap();
    peer.write_all(&[&size.to_be_bytes()[..], &header, tags, body].concat())
        .unwrap();

    let mut size = [0; 4];
    peer.read_exact(&mut size).ok()?;
    let mut frame = vec![0; u32::from_be_bytes(size) as usize];
    peer.read_exact(&mut frame).ok()?;
    assert_eq!(frame[..4], CORRELATION_ID);

    // The response header of ApiVersions has no tagged fields, even in flexible versions.
    let header_bytes = if key != API_VERSIONS && is_flexible(key, version) {
        5
    } else {
        4
    };
    Some(frame[header_bytes..].to_vec())
}
