//! Tests that the memory, CPU time, response and log output of a request are bounded by its size
//! and by the data that the client may read. The requests are generated from the schemas, for every
//! array of every API.
//!
//! This is a program of its own, because it measures the whole process.

// This whole crate is test code, so helper functions may panic too.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod formatted;
mod node;
mod requests;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use campaign_size::campaign_size;
use kafka_protocol::messages::{
    ApiKey, CreateTopicsResponse, FetchResponse, InitProducerIdResponse, ProduceResponse,
};
use kafka_protocol::protocol::Decodable;
use ottla_api::table::{Row, Scope, rows};
use ottla_base::ErrorCode;
use ottla_wire::schema::{error_codes, message};

use node::{Cost, Node};
use requests::{Elements, LONG_BYTES, Long, PARTITIONS, Request, Shape};

/// Number of elements in the array.
const ELEMENTS: usize = 400;
/// Background tasks add to the measurements, so a request fails the test only if it exceeds a limit
/// in all attempts.
const ATTEMPTS: u32 = 5;

#[test]
fn no_array_multiplies_a_string_or_stored_data() {
    let _alone = run_alone();
    let node = Node::start();
    let topic_id = create_topic(&node, PARTITIONS);
    store_large_values(&node);

    let mut faults = Vec::new();
    let allowed = check_all(&node, topic_id);
    faults.extend(allowed.iter().map(|fault| format!("allowed: {fault}")));

    deny_everything(&node);
    let denied = check_all(&node, topic_id);
    faults.extend(denied.iter().map(|fault| format!("denied: {fault}")));

    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Each partition needs a record with the group id, but the broker must not hold all of them in
/// memory.
#[test]
fn the_partitions_of_a_share_group_share_its_id() {
    const COUNT: usize = 200;
    let _alone = run_alone();
    let node = Node::start();
    create_topic(&node, COUNT);
    let alter = request("AlterShareGroupOffsets", 0).with_array(&["Topics", "Partitions"], COUNT);
    succeed(&node, &request("FindCoordinator", 3));

    succeed(&node, &alter);

    let alter = alter.with_text("GroupId", &"g".repeat(LONG_BYTES));
    let (response, cost) = node.measure("PLAINTEXT", &alter).unwrap();
    assert!(error_codes(alter.message.key, 0, &response).is_empty());
    // One copy for each partition exceeds this limit. The records in flight contain only 1 MiB of
    // group ids.
    assert!(cost.peak_bytes < COUNT * LONG_BYTES, "{cost:?}");
}

/// Otherwise the broker would keep the names, and return all of them for each small incremental
/// request.
#[test]
fn fetch_sessions_keep_no_long_names() {
    let _alone = run_alone();
    let node = Node::start();
    let fetch =
        |request: Request| FetchResponse::decode(&mut &node.call(&request)[..], 12).unwrap();
    let long = request("Fetch", 12).with_text("Topic", &"t".repeat(LONG_BYTES));

    let full = fetch(long.clone());
    assert_eq!((full.session_id, full.responses.len()), (0, 1));

    let session_id = fetch(request("Fetch", 12)).session_id;
    assert_ne!(session_id, 0);
    let incremental = long.with_number("SessionId", session_id.into());
    let incremental = incremental.with_number("SessionEpoch", 1);
    assert_eq!(
        fetch(incremental).error_code,
        ErrorCode::FetchSessionIdNotFound.code()
    );
}

#[test]
fn fetch_sessions_keep_few_inaccessible_partitions() {
    let _alone = run_alone();
    let node = Node::start();
    deny_everything(&node);
    let fetch =
        |request: &Request| FetchResponse::decode(&mut &node.call(request)[..], 12).unwrap();

    for replica_id in [-1, 2] {
        let few = request("Fetch", 12).with_number("ReplicaId", replica_id);
        let many = few.clone().with_array(&["Topics", "Partitions"], ELEMENTS);
        assert_eq!(fetch(&many).session_id, 0);

        let session_id = fetch(&few).session_id.into();
        let continued = |request: Request, epoch| {
            fetch(
                &request
                    .with_number("SessionId", session_id)
                    .with_number("SessionEpoch", epoch),
            )
            .error_code
        };
        assert_eq!(continued(many, 1), 0);
        assert_eq!(continued(few, 2), ErrorCode::FetchSessionIdNotFound.code());
    }
}

/// A compressed batch of a few hundred bytes can have thousands of invalid records.
#[test]
fn the_errors_of_records_are_limited_for_the_whole_request() {
    const COUNT: usize = 5;
    let _alone = run_alone();
    let node = Node::start();
    create_topic(&node, COUNT);
    succeed(&node, &set_topic_config("cleanup.policy", "compact"));

    let mut produce = request("Produce", 9).with_array(&["TopicData", "PartitionData"], COUNT);
    produce.records = 6000;
    let response = ProduceResponse::decode(&mut &node.call(&produce)[..], 9).unwrap();

    let partitions = response.responses[0].partition_responses.iter();
    let errors = Vec::from_iter(partitions.map(|partition| partition.record_errors.len()));
    assert_eq!(errors, [6000, 4000, 1, 1, 1]);
}

/// These strings are accepted, and then repeated for stored data that the generated requests do not
/// reach.
#[test]
fn long_strings_count_towards_the_limits_of_changes() {
    let _alone = run_alone();
    let node = Node::start();
    create_topic(&node, 200);
    let long = "0".repeat(LONG_BYTES) + "1";

    let assert_fails = |request: &Request, error: ErrorCode| {
        let errors = error_codes(request.message.key, request.version, &node.call(request));
        assert_eq!(
            errors.first(),
            Some(&error.code()),
            "{}",
            request.message.name
        );
    };

    let broker_config = set_topic_config("unknown", "1").with_number("ResourceType", 4);
    assert_fails(
        &broker_config.with_text("ResourceName", &long),
        ErrorCode::InvalidRequest,
    );

    let create = request("CreateAcls", 3).with_array(&["Creations"], 1);
    let create = create
        .with_text("ResourceName", "a")
        .with_text("Principal", "User:a");
    succeed(&node, &create.with_text("Host", &long));
    let mut delete = request("DeleteAcls", 3).with_array(&["Filters"], 2000);
    delete.nulls = vec!["ResourceNameFilter", "PrincipalFilter", "HostFilter"];
    assert_fails(&delete, ErrorCode::PolicyViolation);

    succeed(&node, &request("FindCoordinator", 3));
    let join = request("StreamsGroupHeartbeat", 0);
    succeed(&node, &join);

    let join = join
        .with_text("GroupId", "other")
        .with_text("SubtopologyId", &long);
    assert_fails(&join, ErrorCode::StreamsInvalidTopology);
}

/// Like Apache Kafka, the broker logs each transactional id that it leaves out. Other clients have
/// chosen these ids.
#[test]
fn denials_of_stored_resources_are_logged_with_short_names() {
    const COUNT: usize = 20;
    const TOPIC_NAME_BYTES_MAX: usize = 249;
    let _alone = run_alone();
    let node = Node::start();
    succeed(
        &node,
        &request("FindCoordinator", 3).with_number("KeyType", 1),
    );

    for number in 0..COUNT {
        let id = number.to_string() + &"t".repeat(LONG_BYTES);
        succeed(
            &node,
            &request("InitProducerId", 2).with_text("TransactionalId", &id),
        );
    }
    deny_everything(&node);

    let (_, cost) = node
        .measure("PLAINTEXT", &request("ListTransactions", 0))
        .unwrap();
    let line_bytes = cost.log_bytes / COUNT;
    assert!(
        (TOPIC_NAME_BYTES_MAX..2000).contains(&line_bytes),
        "{cost:?}"
    );
}

fn run_alone() -> MutexGuard<'static, ()> {
    static RUNNING: Mutex<()> = Mutex::new(());
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a description of each request that exceeds a limit.
fn check_all(node: &Node, topic_id: u128) -> Vec<String> {
    let mut faults = Vec::new();
    for row in rows().iter().filter(|row| row.handler.is_some()) {
        for request in requests_of(row).into_iter().step_by(campaign_size(7, 1)) {
            let request = Request {
                topic_id,
                ..request
            };
            for &listener in listeners(row) {
                // Collecting into an `Option` stops at the first attempt without an error.
                let attempts = (0..ATTEMPTS).map(|attempt| {
                    thread::sleep(Duration::from_millis(200) * attempt * attempt);
                    check(node, listener, &request).err()
                });
                let Some(errors) = attempts.collect::<Option<Vec<_>>>() else {
                    continue;
                };

                let array = request.array.join(".");
                let name = format!(
                    "{} v{} {array} {:?}",
                    row.name, request.version, request.elements
                );
                faults.push(format!("{name} on {listener}: {}", errors[0]));
            }
        }
    }
    faults
}

fn listeners(row: &Row) -> &'static [&'static str] {
    match row.scope {
        Scope::Broker => &["PLAINTEXT"],
        Scope::Controller => &["CONTROLLER"],
        Scope::Both | Scope::Gone => &["PLAINTEXT", "CONTROLLER"],
    }
}

/// Returns the requests for all arrays of the latest version, and of each version whose successor
/// lacks an array or a string. Such a successor usually has topic ids instead of names.
fn requests_of(row: &Row) -> Vec<Request> {
    let message = message(row.key).unwrap();
    let mut requests = Vec::new();
    for version in row.versions.clone() {
        let shape = Shape::of(message, version);
        if version < *row.versions.end() && shape.is_part_of(&Shape::of(message, version + 1)) {
            continue;
        }

        for array in &shape.arrays {
            requests.extend(
                [Elements::Distinct, Elements::Repeated].map(|elements| Request {
                    elements,
                    // The state of each existing partition is stored with the group id. Another
                    // test covers that.
                    first_partition: if row.name.contains("Share") {
                        PARTITIONS - 1
                    } else {
                        0
                    },
                    ..Request::new(message, version).with_array(array, ELEMENTS)
                }),
            );
        }
    }
    requests
}

/// Checks a request with short strings against fixed limits, and its variants with long strings
/// against its cost.
fn check(node: &Node, listener: &str, request: &Request) -> Result<(), String> {
    let measure = |long| {
        let request = Request {
            long,
            ..request.clone()
        };
        let measured = node.measure(listener, &request);
        measured.map_err(|error| format!("no response with long {long:?}: {error}"))
    };

    let (_, short) = measure(Long::Nothing)?;
    if !is_proportional(request, &short) {
        return Err(format!("{short:?}"));
    }

    for variant in [Long::Ids, Long::Everything] {
        let (_, long) = measure(variant)?;
        if !handles_strings_once(&short, &long) {
            return Err(format!("long {variant:?}: {long:?}, short: {short:?}"));
        }
    }
    Ok(())
}

fn is_proportional(request: &Request, cost: &Cost) -> bool {
    // These responses contain settings, which the client may read.
    let (fixed_bytes, element_bytes) = match request.message.name {
        "CreateTopics" => (50_000, 3000),
        "DescribeConfigs" => (2 << 20, 250),
        _ => (50_000, 250),
    };
    let response_bytes_max = fixed_bytes + ELEMENTS * element_bytes;
    let log_lines_max = match request.elements {
        // Like Apache Kafka, DeleteTopics logs the denials of both Describe and Delete.
        Elements::Distinct if request.message.key == ApiKey::DeleteTopics as i16 => {
            2 * ELEMENTS + 20
        }
        Elements::Distinct => ELEMENTS + 20,
        Elements::Repeated => 20,
    };

    cost.response_bytes <= response_bytes_max
        && cost.peak_bytes <= 20 * response_bytes_max
        && cost.log_bytes <= log_lines_max * 400
}

/// Handlers may copy a long string several times, but not for each element.
fn handles_strings_once(short: &Cost, long: &Cost) -> bool {
    // A long name can make the broker reject each element, with a message.
    let added_bytes = long.request_bytes - short.request_bytes;
    let message_bytes = ELEMENTS * 400;
    // In a debug build, it takes over 100 ms to hash a long string for each element. Comparisons
    // are too fast to be detected.
    let hashing = Duration::from_millis(60);

    long.allocated_bytes <= 2 * short.allocated_bytes + 40 * added_bytes + 10 * message_bytes
        && long.response_bytes <= short.response_bytes + 3 * added_bytes + message_bytes
        && long.log_bytes <= short.log_bytes + 5 * added_bytes + message_bytes
        && long.cpu <= 3 * short.cpu + hashing
}

fn request(name: &str, version: i16) -> Request {
    let row = rows().iter().find(|row| row.name == name).unwrap();
    Request::new(message(row.key).unwrap(), version)
}

/// Repeats a request until it succeeds, because coordinators first have to load their partitions.
fn succeed(node: &Node, request: &Request) -> Vec<u8> {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let response = node.call(request);
        let errors = error_codes(request.message.key, request.version, &response);
        if errors.is_empty() {
            return response;
        }
        assert!(
            Instant::now() < deadline,
            "{}: {errors:?}",
            request.message.name
        );
        thread::sleep(Duration::from_millis(10));
    }
}

/// Returns the topic id.
fn create_topic(node: &Node, partitions: usize) -> u128 {
    let create = request("CreateTopics", 7)
        .with_number("NumPartitions", partitions as i128)
        .with_number("validateOnly", 0);
    let response = CreateTopicsResponse::decode(&mut &succeed(node, &create)[..], 7).unwrap();

    succeed(
        node,
        &request("ListOffsets", 9).with_array(&["Topics", "Partitions"], partitions),
    );
    response.topics[0].topic_id.as_u128()
}

fn set_topic_config(key: &str, value: &str) -> Request {
    request("IncrementalAlterConfigs", 1)
        .with_array(&["Resources", "Configs"], 1)
        .with_number("ValidateOnly", 0)
        .with_text("Name", key)
        .with_text("Value", value)
}

/// Stores data for the names in the generated requests, so that a description of each is large.
fn store_large_values(node: &Node) {
    let replicas = Vec::from_iter((0..2000).map(|partition| format!("{partition}:1")));
    let key = "leader.replication.throttled.replicas";
    succeed(node, &set_topic_config(key, &replicas.join(",")));

    succeed(node, &request("FindCoordinator", 3));
    let commit = request("OffsetCommit", 9).with_text("CommittedMetadata", &"m".repeat(4000));
    succeed(node, &commit.with_array(&["Topics", "Partitions"], 4));
    let alter = request("AlterShareGroupOffsets", 0);
    succeed(
        node,
        &alter.with_array(&["Topics", "Partitions"], PARTITIONS),
    );
    succeed(
        node,
        &request("ConsumerGroupHeartbeat", 1).with_text("RackId", &"r".repeat(4000)),
    );

    succeed(
        node,
        &request("FindCoordinator", 3).with_number("KeyType", 1),
    );
    let response = succeed(node, &request("InitProducerId", 2));
    let producer = InitProducerIdResponse::decode(&mut &response[..], 2).unwrap();
    let add = request("AddPartitionsToTxn", 3)
        .with_number("V3AndBelowProducerId", producer.producer_id.0.into())
        .with_number("V3AndBelowProducerEpoch", producer.producer_epoch.into());
    succeed(
        node,
        &add.with_array(&["V3AndBelowTopics", "Partitions"], PARTITIONS),
    );
}

fn deny_everything(node: &Node) {
    const ALL: i128 = 2;
    const DENY: i128 = 2;
    const TOPIC_GROUP_TRANSACTIONAL_ID_AND_CLUSTER: [(i128, &str); 4] =
        [(2, "*"), (3, "*"), (5, "*"), (4, "kafka-cluster")];

    for (resource_type, name) in TOPIC_GROUP_TRANSACTIONAL_ID_AND_CLUSTER {
        let deny = request("CreateAcls", 3)
            .with_array(&["Creations"], 1)
            .with_number("ResourceType", resource_type)
            .with_number("Operation", ALL)
            .with_number("PermissionType", DENY)
            .with_text("ResourceName", name)
            .with_text("Principal", "User:*")
            .with_text("Host", "*");
        succeed(node, &deny);
    }

    let metadata = request("Metadata", 9);
    assert!(!error_codes(metadata.message.key, 9, &node.call(&metadata)).is_empty());
}
