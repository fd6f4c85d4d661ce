//! Tests that a log directory whose disk hangs blocks only the partitions in it.
//!
//! The node has two log directories. In the second one, all or some kinds of disk operations hang,
//! while more producers than the node has threads write to it. Clients of the first directory must
//! not be affected. When the disk responds again, all pending requests are answered, and their
//! records are written once and in order.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::{
    DeleteTopicsRequest, DescribeLogDirsRequest, DescribeProducersRequest, FetchRequest,
    MetadataRequest, ProduceRequest,
};
use ottla_broker::Environment;
use ottla_storage::disk::{DiskOp, Faults};
use parking_lot::{Condvar, Mutex};
use test_client::Client;

use crate::cluster::until;
use crate::node::Node;
use crate::records::{Topic, batch, create_topic, fetch_request, produce_request, values};

const PRODUCERS: usize = 40;
const REQUESTS_EACH: usize = 5;
const TOPICS_EACH: usize = 3;
/// Maximum time of a request that does not wait for the frozen disk. A request that does wait takes
/// longer on any machine, because the disk thaws only after the response, and a fetch waits for 15
/// s.
const SOON: Duration = Duration::from_secs(10);
const VERSION: i16 = 12;

/// Fault injection that freezes a disk.
#[derive(Default)]
pub struct Freezer {
    frozen: Mutex<Option<(PathBuf, &'static [DiskOp])>>,
    hanging: Mutex<usize>,
    thaw: Condvar,
}

impl Freezer {
    pub fn freeze(&self, dir: &Path, ops: &'static [DiskOp]) {
        *self.frozen.lock() = Some((dir.to_path_buf(), ops));
    }

    /// Returns the number of operations blocked so far.
    pub fn hanging(&self) -> usize {
        *self.hanging.lock()
    }

    pub fn thaw(&self) {
        *self.frozen.lock() = None;
        self.thaw.notify_all();
    }
}

impl Faults for Freezer {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        let mut frozen = self.frozen.lock();
        let hangs = |frozen: &Option<(PathBuf, &[DiskOp])>| {
            let hit =
                |(dir, ops): &(PathBuf, &[DiskOp])| path.starts_with(dir) && ops.contains(&op);
            frozen.as_ref().is_some_and(hit)
        };

        if hangs(&frozen) {
            *self.hanging.lock() += 1;
        }
        while hangs(&frozen) {
            self.thaw.wait(&mut frozen);
        }
        Ok(())
    }
}

/// Releases the disk even if the test fails, because otherwise the node could not stop.
pub struct Thaw(pub Arc<Freezer>);

impl Drop for Thaw {
    fn drop(&mut self) {
        self.0.thaw();
    }
}

pub const ALL: &[DiskOp] = &[
    DiskOp::Create,
    DiskOp::Write,
    DiskOp::Truncate,
    DiskOp::Sync,
    DiskOp::Rename,
    DiskOp::Remove,
    DiskOp::SyncDir,
];

#[test]
fn a_disk_that_hangs_holds_up_no_other() {
    check(ALL, &[]);
}

#[test]
fn a_disk_on_which_no_file_can_be_made_holds_up_no_other() {
    // With this interval, the second batch adds the first index entry, which creates the index
    // file.
    check(&[DiskOp::Create], &[("log.index.interval.bytes", "0")]);
}

#[test]
fn a_disk_that_does_not_sync_holds_up_no_other() {
    check(
        &[DiskOp::Sync, DiskOp::SyncDir],
        &[("log.flush.interval.messages", "1")],
    );
}

#[test]
fn a_deletion_that_waits_for_a_disk_blocks_no_other_topic() {
    let folder = tempfile::tempdir().unwrap();
    let (node, freezer) = start(folder.path(), &[]);
    let _thaw = Thaw(freezer.clone());
    let topics = Topics::create(&node);
    let mut client = node.client();
    let mut admin = node.client();
    let deleted = &topics.frozen[0];

    freezer.freeze(
        &node.log_dirs()[1].join(format!("{}-0", deleted.name.as_str())),
        &[DiskOp::Write],
    );
    let _producer = Hanging::start(&node, 0, &topics.frozen);
    until("the append hangs", || freezer.hanging() > 0);

    admin.send(
        5,
        &DeleteTopicsRequest::default().with_topic_names(vec![deleted.name.clone()]),
    );
    until("the deletion has started", || {
        let response = client.call(VERSION, &fetch_request(deleted, VERSION, 1, 0));
        response.responses[0].partitions[0].error_code != 0
    });

    produce(&mut client, &topics.running[0], "second");
}

/// Starts a node with two log directories in `folder`.
pub fn start(folder: &Path, settings: &[(&str, &str)]) -> (Node, Arc<Freezer>) {
    let freezer = Arc::new(Freezer::default());
    let dirs = ["a", "b"].map(|name| folder.join(name).to_string_lossy().into_owned());
    let mut node = Node::start_with(&[settings, &[("log.dirs", &dirs.join(","))]].concat());
    node.restart_in(Environment {
        faults: Some(freezer.clone()),
        ..Environment::default()
    });
    (node, freezer)
}

/// Runs the scenario of this module, in which the operations `ops` hang in the second directory.
fn check(ops: &'static [DiskOp], settings: &[(&str, &str)]) {
    let folder = tempfile::tempdir().unwrap();
    let (node, freezer) = start(folder.path(), settings);
    let _thaw = Thaw(freezer.clone());
    let topics = Topics::create(&node);

    freezer.freeze(&node.log_dirs()[1], ops);
    let producers: Vec<Hanging> = (0..PRODUCERS)
        .map(|number| Hanging::start(&node, number, &topics.frozen))
        .collect();

    let mut others = ask_for_everything(&node, &topics.frozen[0]);
    let slowest = notice_nothing(&node, &topics);
    assert!(freezer.hanging() > 0, "the disk was asked for nothing");
    println!("slowest answer beside a disk that hangs: {slowest:?}");

    freezer.thaw();
    let mut expected: HashMap<usize, Vec<Vec<String>>> = HashMap::new();
    for producer in producers {
        expected
            .entry(producer.topic)
            .or_default()
            .push(producer.finish());
    }
    for other in &mut others {
        other.receive_frame().expect("an answer");
    }

    // Each record is in the log once, and the records of each producer are in order.
    for (topic, lists) in expected {
        let found = records(&mut node.client(), &topics.frozen[topic]);
        assert_eq!(found.len(), lists.iter().map(Vec::len).sum::<usize>());
        for sent in lists {
            let kept: Vec<_> = found.iter().filter(|value| sent.contains(value)).collect();
            assert!(kept.iter().copied().eq(&sent), "{kept:?} of {sent:?}");
        }
    }
}

/// Topics by the state of the log directory that contains them.
struct Topics {
    running: Vec<Topic>,
    frozen: Vec<Topic>,
}

impl Topics {
    fn create(node: &Node) -> Self {
        let mut running = Vec::new();
        let mut frozen = Vec::new();
        let mut client = node.client();
        for number in 0.. {
            let name = format!("topic-{number}");
            let topic = create_topic(&mut client, &name);
            let lies_in = |dir: &PathBuf| dir.join(format!("{name}-0")).exists();
            match node.log_dirs().iter().position(lies_in) {
                Some(0) => running.push(topic),
                Some(_) => frozen.push(topic),
                None => panic!("{name} is nowhere"),
            }
            if running.len().min(frozen.len()) == TOPICS_EACH {
                break;
            }
        }

        // Write to each topic once, so that its files and leader epochs exist before the disk
        // hangs.
        for topic in running.iter().chain(&frozen) {
            timed(&mut client, |client| produce(client, topic, "first"));
        }
        Self { running, frozen }
    }
}

/// A producer whose requests wait for the frozen disk.
struct Hanging {
    client: Client,
    topic: usize,
    sent: Vec<String>,
    ids: Vec<i32>,
}

impl Hanging {
    fn start(node: &Node, number: usize, topics: &[Topic]) -> Self {
        let mut client = node.client();
        let topic = number % topics.len();
        let sent: Vec<_> = (0..REQUESTS_EACH)
            .map(|i| format!("{number}-{i}"))
            .collect();
        let ids = sent
            .iter()
            .map(|value| {
                let request = produce_request(&topics[topic], VERSION, -1, batch(&[value]));
                client.send(VERSION, &request)
            })
            .collect();

        Self {
            client,
            topic,
            sent,
            ids,
        }
    }

    /// Receives all responses, which must be in request order, and returns the written values.
    fn finish(mut self) -> Vec<String> {
        let mut last_offset = -1;
        for id in self.ids {
            let response = self.client.receive::<ProduceRequest>(VERSION, id);
            let partition = &response.responses[0].partition_responses[0];
            assert_eq!(partition.error_code, 0, "{:?}", partition.error_message);
            assert!(partition.base_offset > last_offset);
            last_offset = partition.base_offset;
        }
        self.sent
    }
}

/// Sends other types of requests that may wait for the disk, each on its own connection.
fn ask_for_everything(node: &Node, topic: &Topic) -> Vec<Client> {
    let mut clients: Vec<_> = (0..8).map(|_| node.client()).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        match number % 2 {
            0 => client.send(1, &DescribeLogDirsRequest::default().with_topics(None)),
            _ => {
                let topic = TopicRequest::default()
                    .with_name(topic.name.clone())
                    .with_partition_indexes(vec![0]);
                client.send(
                    0,
                    &DescribeProducersRequest::default().with_topics(vec![topic]),
                )
            }
        };
    }
    clients
}

/// Produces to and fetches from topics on the working disk, and returns the longest time of any
/// request.
fn notice_nothing(node: &Node, topics: &Topics) -> Duration {
    let mut slowest = Duration::ZERO;
    let mut client = node.client();
    let mut consumer = node.client();
    for round in 0..20 {
        let topic = &topics.running[round % TOPICS_EACH];
        let offset = 1 + (round / TOPICS_EACH) as i64;
        let value = format!("{round}");

        let waiting = consumer.send(VERSION, &fetch_request(topic, VERSION, offset, 15_000));
        let produced = timed(&mut client, |client| produce(client, topic, &value));
        let heard = timed(&mut consumer, |consumer| {
            let response = consumer.receive::<FetchRequest>(VERSION, waiting);
            assert_eq!(
                values(&response.responses[0].partitions[0]),
                [value.as_str()]
            );
        });

        let asked = timed(&mut client, |client| {
            client.call(9, &MetadataRequest::default().with_topics(None));
        });

        // On a new connection, send a fetch for the working disk, then a produce request for the
        // frozen one. The fetch must still be answered in time.
        let connected = timed(&mut node.client(), |client| {
            let first = client.send(VERSION, &fetch_request(topic, VERSION, offset, 0));
            client.send(
                VERSION,
                &produce_request(&topics.frozen[0], VERSION, 0, batch(&["x"])),
            );
            client.receive::<FetchRequest>(VERSION, first);
        });

        for took in [produced, heard, asked, connected] {
            slowest = slowest.max(took);
        }
    }
    slowest
}

fn produce(client: &mut Client, topic: &Topic, value: &str) {
    let response = client.call(
        VERSION,
        &produce_request(topic, VERSION, -1, batch(&[value])),
    );
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
}

/// Returns how long `act` takes, and asserts that this is less than [`SOON`].
fn timed(client: &mut Client, act: impl FnOnce(&mut Client)) -> Duration {
    let started_at = Instant::now();
    act(client);
    let took = started_at.elapsed();
    assert!(took < SOON, "{took:?}");
    took
}

/// Returns the values that producers have written to a topic.
fn records(client: &mut Client, topic: &Topic) -> Vec<String> {
    let mut found = Vec::new();
    let mut offset = 0;
    loop {
        let response = client.call(VERSION, &fetch_request(topic, VERSION, offset, 0));
        let partition = &response.responses[0].partitions[0];
        let read = values(partition);
        if read.is_empty() {
            found.retain(|value| value != "first" && value != "x");
            return found;
        }

        offset += read.len() as i64;
        found.extend(read);
    }
}
