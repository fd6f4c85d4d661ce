//! Tests of `ottla scrub` and `ottla repair`.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use ottla_base::{Clock as _, SystemClock};
use ottla_storage::batch::control::{EndTxn, end_txn_marker};
use ottla_storage::batch::{BatchBuilder, BatchOptions};
use ottla_testing::Cluster;
use serde_json::{Value, json};
use test_client::Client;

use super::{Commands, SETTINGS, start, wait_until};
use crate::cluster::create_with;
use crate::node::Node;

/// Size of a batch with one record of one byte.
pub const BATCH_BYTES: u64 = 69;
const READ_UNCOMMITTED: &str = "consume t --exit -X isolation.level=read_uncommitted";
const SEGMENT: &str = "t-0/00000000000000000000.log";

impl Commands {
    /// Returns the exit code and the JSON output.
    pub fn json(&self, arguments: &str) -> (i32, Value) {
        let (code, out, error) = self.spawn(&format!("{arguments} -o json")).finish();
        let value =
            serde_json::from_str(&out).unwrap_or_else(|_| panic!("{arguments}: {out} {error}"));
        (code.unwrap(), value)
    }

    fn produce_batches(&self) {
        for value in ["a", "b", "c", "d"] {
            self.ok(&format!("produce t {value}"));
        }
    }

    fn wait_for_state(&self, state: &str) {
        wait_until(|| self.spawn("repair").finish().1.contains(state));
    }
}

/// Starts four brokers. The first three have the topic `t` with four batches.
pub fn replicated(settings: &[(&str, &str)]) -> (Cluster, Commands) {
    let cluster = Cluster::start_with(4, settings).unwrap();
    let ottla = Commands(cluster.address(4).unwrap());
    create_with(&mut Client::connect(ottla.0), "t", &[1, 2, 3], 1);
    wait_until(|| ottla.succeeds("consume t -e"));
    ottla.produce_batches();
    (cluster, ottla)
}

pub fn segment(cluster: &Cluster, broker: i32) -> PathBuf {
    cluster.data_dir().join(format!("node-{broker}/{SEGMENT}"))
}

fn flip_bit(path: &Path, position: u64) {
    let file = fs::File::options()
        .read(true)
        .write(true)
        .open(path)
        .unwrap();

    let mut byte = [0];
    file.read_exact_at(&mut byte, position).unwrap();
    file.write_all_at(&[byte[0] ^ 1], position).unwrap();
}

/// Returns an entry of a report for one offset of `t-0`, with the fields of `more`.
fn row(offset: i64, more: Value) -> Value {
    let mut row =
        json!({"topic": "t", "partition": 0, "first_offset": offset, "last_offset": offset});
    row.as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    row
}

#[test]
fn a_scrub_finds_damage_and_the_brokers_repair_it() {
    let (cluster, ottla) = replicated(&[]);
    assert!(ottla.ok("scrub t").contains("3 replicas on 3 brokers"));
    assert!(ottla.ok("scrub t --compare").contains("no difference"));

    let original = fs::read(segment(&cluster, 1)).unwrap();
    // Damage the record of the second batch on broker 2, and the leader epoch of the third batch on
    // broker 3.
    flip_bit(&segment(&cluster, 2), 2 * BATCH_BYTES - 2);
    flip_bit(&segment(&cluster, 3), 2 * BATCH_BYTES + 15);
    assert!(ottla.ok("scrub --broker 1").contains("no damage"));

    let (code, report) = ottla.json("scrub");
    let findings = [
        row(1, json!({"broker": 2, "kind": "damaged_batch"})),
        row(2, json!({"broker": 3, "kind": "leader_epoch"})),
    ];
    assert_eq!((code, &report["findings"]), (1, &json!(findings)));

    wait_until(|| ottla.json("cluster health").1["repaired_segments"] == 2);
    for broker in [2, 3] {
        assert_eq!(fs::read(segment(&cluster, broker)).unwrap(), original);
    }
    assert!(ottla.ok("scrub").contains("no damage"));
    let health = ottla.ok("cluster health");
    assert!(health.contains("The least recent scrub"));
}

#[test]
fn a_cluster_is_scrubbed_in_the_background() {
    let (cluster, _ottla) = replicated(&[
        ("log.initial.task.delay.ms", "0"),
        ("ottla.scrub.interval.ms", "100"),
    ]);

    let original = fs::read(segment(&cluster, 1)).unwrap();
    flip_bit(&segment(&cluster, 1), 2 * BATCH_BYTES - 2);
    wait_until(|| fs::read(segment(&cluster, 1)).is_ok_and(|bytes| bytes == original));
}

#[test]
fn a_comparison_finds_an_inherited_gap_and_a_scrub_fills_it() {
    let (cluster, ottla) = replicated(&[]);

    let mut bytes = fs::read(segment(&cluster, 2)).unwrap();
    cluster.kill(2).unwrap();
    bytes.drain(BATCH_BYTES as usize..2 * BATCH_BYTES as usize);
    fs::write(segment(&cluster, 2), bytes).unwrap();

    ottla.fails("scrub t --compare", 1, "t-0 on broker 2 from offset 0");
    ottla.fails("scrub t", 1, "failed to check broker 2");

    cluster.restart(2).unwrap();
    let missing = json!([row(1, json!({"kind": "missing", "brokers": [2]}))]);
    wait_until(|| ottla.json("scrub t --compare").1["differences"] == missing);

    let gap = json!([row(1, json!({"kind": "offset_gap", "broker": 2}))]);
    assert_eq!(ottla.json("scrub t").1["findings"], gap);
    wait_until(|| ottla.succeeds("scrub t --compare"));
}

#[test]
fn a_comparison_reports_a_replica_that_has_not_caught_up() {
    let (cluster, ottla) = replicated(&[]);

    // The new follower stops at the lost record.
    (1..=3).for_each(|broker| flip_bit(&segment(&cluster, broker), 2 * BATCH_BYTES - 2));
    ottla.fails("scrub t", 1, "3 problems");

    let path = cluster.data_dir().join("plan.json");
    let plan = json!({
        "version": 1,
        "partitions": [{"topic": "t", "partition": 0, "replicas": [1, 2, 3, 4]}],
    });
    fs::write(&path, plan.to_string()).unwrap();
    ottla.ok(&format!("reassign apply {} --yes", path.display()));

    wait_until(|| {
        let (_, _, error) = ottla.spawn("scrub t --compare").finish();
        error.contains("the replica is not in sync")
    });
}

#[test]
fn a_comparison_skips_deleted_records() {
    let (_cluster, ottla) = replicated(&[]);
    ottla.ok("topic trim t --before 2 -y");
    assert!(ottla.ok("scrub t --compare").contains("no difference"));
}

#[test]
fn a_loss_is_only_accepted_if_all_replicas_are_damaged() {
    let (cluster, ottla) = replicated(&[]);
    cluster.kill(3).unwrap();
    // Unsynced records would be dropped without an operator.
    let checkpoint = cluster
        .data_dir()
        .join("node-3/recovery-point-offset-checkpoint");
    fs::write(checkpoint, "0\n1\nt 0 3\n").unwrap();
    (1..=3).for_each(|broker| flip_bit(&segment(&cluster, broker), 2 * BATCH_BYTES - 2));

    ottla.fails("scrub t --broker 1,2", 1, "2 problems");
    ottla.wait_for_state("waiting");
    ottla.fails("repair t --accept-loss --yes", 1, "not lost yet");

    cluster.restart(3).unwrap();
    ottla.wait_for_state("lost");
    let output = ottla.ok("repair t --accept-loss --yes");
    assert!(output.contains("Other replicas follow"), "{output}");
    wait_until(|| ottla.succeeds("scrub t") && ottla.succeeds("scrub t --compare"));
    assert_eq!(ottla.ok("consume t --exit"), "a\nc\nd\n");
}

#[test]
fn a_segment_from_a_backup_repairs_all_replicas() {
    let (cluster, ottla) = replicated(&[]);
    let backup = fs::read(segment(&cluster, 2)).unwrap();
    (1..=3).for_each(|broker| flip_bit(&segment(&cluster, broker), 2 * BATCH_BYTES - 2));
    ottla.fails("scrub t", 1, "3 problems");
    ottla.wait_for_state("lost");

    cluster.kill(2).unwrap();
    fs::write(segment(&cluster, 2), backup).unwrap();
    cluster.restart(2).unwrap();
    wait_until(|| ottla.succeeds("scrub t") && ottla.succeeds("scrub t --compare"));
    assert_eq!(ottla.ok("consume t --exit"), "a\nb\nc\nd\n");
}

#[test]
fn a_single_broker_continues_after_an_accepted_loss() {
    let (node, ottla) = start();
    ottla.create("");
    ottla.produce_batches();
    let output = ottla.ok("repair t --accept-loss");
    assert!(output.contains("No records are lost"));

    flip_bit(&node.data().join(SEGMENT), 2 * BATCH_BYTES - 2);
    ottla.fails("scrub", 1, "1 problem");
    ottla.wait_for_state("lost");
    let lost = json!([row(1, json!({"broker": 1, "state": "lost"}))]);
    assert_eq!(ottla.json("repair").1["damage"], lost);
    ottla.fails("consume t --exit", 1, "damaged at offset 1");

    ottla.fails("repair --accept-loss", 2, "TOPIC");
    ottla.fails("repair t -p 1 --accept-loss", 2, "no partition 1");
    ottla.fails("repair t --accept-loss", 2, "--yes");

    assert_eq!(
        ottla.json("repair t --accept-loss --dry-run"),
        (0, lost.clone())
    );
    assert_eq!(ottla.json("repair t --accept-loss --yes"), (0, lost));
    assert_eq!(ottla.ok("consume t --exit"), "a\nc\nd\n");
    assert!(ottla.ok("scrub").contains("no damage"));
    // A single broker has no background passes by default.
    assert_eq!(ottla.json("cluster health").1["scrub_age_ms"], Value::Null);
}

#[test]
fn scrubs_and_losses_require_permissions() {
    let (node, ottla) = start();
    ottla.create("");
    ottla.produce_batches();
    flip_bit(&node.data().join(SEGMENT), 2 * BATCH_BYTES - 2);
    ottla.fails("scrub", 1, "1 problem");
    ottla.wait_for_state("lost");

    ottla.ok("acl allow ANONYMOUS alter cluster");
    ottla.ok("acl allow ANONYMOUS describe topic:t");
    wait_until(|| !ottla.succeeds("consume t --exit --from 2"));
    ottla.fails("repair t --accept-loss --yes", 1, "delete on topic:t");

    ottla.ok("acl deny ANONYMOUS describe topic:t");
    wait_until(|| ottla.json("repair").1["damage"] == json!([]));
    let (code, report) = ottla.json("scrub");
    assert_eq!(
        (code, &report["findings"], &report["omitted_findings"]),
        (1, &json!([]), &json!(1))
    );

    ottla.ok("acl deny ANONYMOUS alter cluster");
    wait_until(|| ottla.spawn("scrub").finish().2.contains("alter on cluster"));
    ottla.ok("repair");
}

/// Writes an aborted value of the key `k` after a committed one, without a transaction index. Then
/// starts a new segment.
fn lose_transaction_index() -> (Node, Commands) {
    let mut node = Node::start_with(&[&SETTINGS[..], &[("log.cleaner.backoff.ms", "20")]].concat());
    let ottla = Commands(node.address());
    ottla.create("");
    ottla.ok("produce t -k k committed");

    node.restart_after(|data| {
        let options = BatchOptions {
            base_offset: 1,
            leader_epoch: 0,
            producer_id: 7,
            producer_epoch: 0,
            base_sequence: 0,
            transactional: true,
            ..BatchOptions::default()
        };
        let mut aborted = BatchBuilder::new(options);
        aborted.append(SystemClock.now_ms(), Some(b"k"), Some(b"aborted"), &[]);

        let mut marker = end_txn_marker(EndTxn::Abort, 7, 0, 0, SystemClock.now_ms()).to_vec();
        // Set the base offset and the leader epoch, which the checksum does not cover.
        marker[..8].copy_from_slice(&2_i64.to_be_bytes());
        marker[12..16].fill(0);

        let bytes = [
            fs::read(data.join(SEGMENT)).unwrap(),
            aborted.build().to_vec(),
            marker,
        ];
        fs::write(data.join(SEGMENT), bytes.concat()).unwrap();
        fs::write(
            data.join("recovery-point-offset-checkpoint"),
            "0\n1\nt 0 3\n",
        )
        .unwrap();
    });

    let ottla = Commands(node.address());
    ottla.ok("topic alter t -c segment.ms=1");
    wait_until(|| {
        ottla.succeeds("produce t -k other later") && segments(&node.data().join("t-0")).len() > 1
    });
    ottla.ok("topic alter t -c segment.ms=1d");

    let all = ottla.ok(READ_UNCOMMITTED);
    assert!(all.starts_with("committed\naborted\n"), "{all}");
    let index = node.data().join(SEGMENT).with_extension("txnindex");
    assert!(!index.exists());
    (node, ottla)
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|end| end == "log"))
        .collect()
}

#[test]
fn a_missing_transaction_index_does_not_expose_aborted_records() {
    let (node, ottla) = lose_transaction_index();

    let committed = ottla.ok("consume t --exit");
    assert!(committed.starts_with("committed\nlater\n"));

    let index = node.data().join(SEGMENT).with_extension("txnindex");
    assert!(index.exists());
    assert!(ottla.ok("scrub").contains("no damage"));
}

#[test]
fn compaction_does_not_use_a_missing_transaction_index() {
    // In a compacted topic, the key lookup of `ottla produce` would restore the index.
    let (node, ottla) = lose_transaction_index();
    ottla.ok("topic alter t -c cleanup.policy=compact -c min.cleanable.dirty.ratio=0 --yes");

    let checkpoint = node.data().join("cleaner-offset-checkpoint");
    wait_until(|| fs::read_to_string(&checkpoint).is_ok_and(|text| text.contains("t 0 ")));
    assert!(ottla.ok(READ_UNCOMMITTED).starts_with("committed\nlater\n"));
}
