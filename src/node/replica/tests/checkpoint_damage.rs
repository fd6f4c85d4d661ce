//! Damage to the files of a log directory that have no checksum, and to producer snapshots.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_base::ids::uuid_to_string;
use ottla_base::{ErrorCode, Uuid};
use ottla_metadata::records::PartitionChangeRecord;
use ottla_storage::batch::control::{EndTxn, end_txn_marker};
use ottla_storage::batch::{AnyBatch, BatchBuilder, BatchOptions, ValidBatch};
use ottla_storage::{AppendOrigin, Blocking, Log, LogDirs, ReadBound, ReadOptions, StorageError};

use crate::repair::Response;
use crate::test_node::{NODE_ID, TestNode, batch, partition};
use crate::{Acks, Partition, ReadRequest, ReplicaManager};

const ID: Uuid = Uuid::from_u128(0x1f2e_3d4c_5b6a_7988_97a6_b5c4_d3e2_f10f);
const OTHER_ID: Uuid = Uuid::from_u128(0x7777_7777_7777_7777_7777_7777_7777_7777);
const LOG_START: i64 = 3;
const LOG_END: i64 = 14;

/// Position in a batch of the lowest byte of its leader epoch.
const EPOCH_LOW_BYTE: usize = 15;

/// A stopped leader of the topic `t` and its files. The log has the epochs 5, 7 and 9, an aborted
/// and an open transaction, and deleted records.
struct Stopped {
    node: TestNode,
    dir: PathBuf,
    files: BTreeMap<PathBuf, Vec<u8>>,
}

impl Stopped {
    fn new(is_clean: bool) -> Self {
        let mut node = TestNode::new(1);
        node.create_topic("t", ID, vec![partition(&[NODE_ID, 2], &[NODE_ID])]);
        node.create_topic("u", OTHER_ID, vec![partition(&[2], &[2])]);

        let led = hosted(&node);
        let append =
            |batch, origin| assert!(led.append_blocking(batch, origin, Acks::All, 0).is_ok());
        for producer_id in 0..3 {
            let records = if producer_id == 2 { 1 } else { 2 };
            for _ in 0..2 {
                append(batch(records), AppendOrigin::Client);
            }
            if producer_id > 0 {
                append(transactional(producer_id), AppendOrigin::Raft);
            }
            if producer_id == 2 {
                let marker =
                    ValidBatch::trusted(&end_txn_marker(EndTxn::Abort, 1, 1, 0, 1_000_000));
                append(
                    marker.unwrap(),
                    AppendOrigin::TxnMarker {
                        transaction_version: 2,
                    },
                );
                append(batch(1), AppendOrigin::Client);
            }
            (0..2).for_each(|_| change(&mut node, NODE_ID, &[NODE_ID]));
        }

        led.delete_records_before(LOG_START).unwrap();
        let dirs = node.manager.log_dirs();
        dirs.checkpoint(&dirs.dirs()[0]).unwrap();
        if is_clean {
            dirs.close_cleanly(1).unwrap();
        }

        let dir = dirs.dirs()[0].path().to_owned();
        let files = files_in(&dir);
        Self { node, dir, files }
    }

    /// Restores all files, and gives one of them this content. `None` deletes it.
    fn damage(&self, name: &str, content: Option<&[u8]>) {
        for path in files_in(&self.dir).keys() {
            std::fs::remove_file(path).unwrap();
        }

        for (path, original) in &self.files {
            let bytes = if path.ends_with(name) {
                content
            } else {
                Some(&original[..])
            };
            if let Some(bytes) = bytes {
                std::fs::write(path, bytes).unwrap();
            }
        }
    }

    fn original(&self, name: &str) -> Vec<u8> {
        let file = self.files.iter().find(|(path, _)| path.ends_with(name));
        file.unwrap().1.clone()
    }

    fn start(&mut self) -> Arc<Partition> {
        self.node.restart(self.node.image.clone());
        hosted(&self.node)
    }

    /// Loads the log directory into a new replica manager, and returns the number of its logs.
    fn load(&self) -> Result<usize, StorageError> {
        let dirs = Arc::new(LogDirs::open(std::slice::from_ref(&self.dir), None).unwrap());
        let manager = ReplicaManager::new(
            (*self.node.manager.config()).clone(),
            dirs,
            self.node.clock.clone(),
        );
        manager.load(&self.node.image)?;
        Ok(manager.log_dirs().logs().len())
    }
}

fn hosted(node: &TestNode) -> Arc<Partition> {
    node.manager.by_name("t", 0).unwrap()
}

fn change(node: &mut TestNode, leader: i32, isr: &[i32]) {
    node.apply(&[ottla_metadata::Record::PartitionChange(
        PartitionChangeRecord {
            topic_id: ID,
            partition_id: 0,
            leader,
            isr: Some(isr.to_vec()),
            ..PartitionChangeRecord::default()
        },
    )]);
}

fn transactional(producer_id: i64) -> ValidBatch {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id,
        producer_epoch: 0,
        base_sequence: 0,
        transactional: true,
        ..BatchOptions::default()
    });
    builder.append(1_000_000, None, Some(b"txn"), &[]);
    ValidBatch::trusted(&builder.build()).unwrap()
}

fn files_in(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        if path.is_dir() {
            files.extend(files_in(&path));
        } else if !path.ends_with(".lock") {
            files.insert(path.clone(), std::fs::read(path).unwrap());
        }
    }
    files
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct StoredBatch {
    /// Position in the segment file.
    position: usize,
    last_offset: i64,
    epoch: i32,
}

/// Returns the batches from [`LOG_START`] on.
fn batches(log: &Log) -> Vec<StoredBatch> {
    let slice = log
        .read(&ReadOptions::new(LOG_START, 1 << 20, ReadBound::LogEnd))
        .unwrap()
        .slice
        .unwrap();
    let mut bytes = vec![0; slice.len];
    slice
        .file
        .read_exact_at(&mut bytes, slice.position)
        .unwrap();

    let mut at = 0;
    let mut batches = Vec::new();
    while let Ok(batch) = AnyBatch::parse(&bytes[at..]) {
        batches.push(StoredBatch {
            position: slice.position as usize + at,
            last_offset: batch.last_offset(),
            epoch: batch.leader_epoch(),
        });
        at += batch.size_bytes();
    }
    batches
}

/// Returns the responses to followers at the log end, by their last epoch. The latest is first,
/// because it needs no verification.
fn diverging_epochs(led: &Partition) -> Vec<Option<(i32, i64)>> {
    let respond = |last_fetched_epoch| {
        let request = ReadRequest::new(ReadOptions::new(LOG_END, 1, ReadBound::LogEnd));
        led.read(&ReadRequest {
            last_fetched_epoch,
            ..request
        })
        .unwrap()
        .diverging_epoch
    };
    (5..=9).rev().map(respond).collect()
}

/// Returns everything that clients and followers can observe from [`LOG_START`] on.
fn observed(led: &Partition) -> String {
    let log = led.log();
    let aborted = log.aborted_transactions(LOG_START, LOG_END).unwrap();
    let offsets = (log.last_stable_offset(), log.log_end_offset());
    format!(
        "{:?} {:?} {aborted:?} {offsets:?} {:?}",
        diverging_epochs(led),
        batches(&log),
        log.damaged_ranges()
    )
}

/// Returns damaged versions of a file: deleted, zeroed, truncated, shifted, and with flipped bits.
/// Text has all flips that yield a digit.
fn corruptions(original: &[u8]) -> Vec<Option<Vec<u8>>> {
    let size = original.len();
    let mut all = vec![
        vec![0; size],
        [&original[size / 2..], &original[size / 2..]].concat(),
    ];
    all.extend([0, 4, size / 2, size - 2, size - 1].map(|len| original[..len].to_vec()));

    for (at, bit) in (0..size.min(24)).flat_map(|at| (0..5).map(move |bit| (size - 1 - at, bit))) {
        let mut flipped = original.to_vec();
        flipped[at] ^= 1 << bit;
        if (bit == 0 && at % 4 == 0) || (size < 32 && flipped[at].is_ascii_digit()) {
            all.push(flipped);
        }
    }
    all.into_iter().map(Some).chain([None]).collect()
}

/// Asserts that no corruption of a file changes what clients and followers observe. `stops` lists
/// whether the shutdown before it is clean.
fn check_corruptions(name: &str, stops: &[bool]) {
    for is_clean in stops {
        let mut stopped = Stopped::new(*is_clean);
        let expected = observed(&stopped.start());

        for content in corruptions(&stopped.original(name)) {
            stopped.damage(name, content.as_deref());
            let text = content.as_deref().map(String::from_utf8_lossy);
            let led = stopped.start();
            assert!(
                led.log().log_start_offset() <= LOG_START,
                "{text:?}, clean: {is_clean}"
            );
            assert_eq!(observed(&led), expected, "{text:?}, clean: {is_clean}");
        }
    }
}

#[test]
fn a_damaged_log_start_offset_deletes_nothing() {
    check_corruptions("log-start-offset-checkpoint", &[true, false]);
    let mut stopped = Stopped::new(false);
    assert_eq!(stopped.start().log().log_start_offset(), LOG_START);
}

#[test]
fn a_damaged_recovery_point_or_high_watermark_has_no_effect() {
    check_corruptions("recovery-point-offset-checkpoint", &[true, false]);
    check_corruptions("replication-offset-checkpoint", &[true, false]);
}

#[test]
fn a_damaged_leader_epoch_checkpoint_is_rebuilt() {
    check_corruptions("leader-epoch-checkpoint", &[true, false]);
}

#[test]
fn a_damaged_producer_snapshot_is_rebuilt() {
    check_corruptions(&format!("{LOG_END:020}.snapshot"), &[true]);
}

#[test]
fn a_follower_verifies_its_epochs_before_it_truncates() {
    let mut stopped = Stopped::new(true);
    change(&mut stopped.node, 2, &[2]);
    stopped.damage("leader-epoch-checkpoint", Some(b"0\n3\n5 3\n7 4\n9 5\n"));

    let follower = stopped.start();
    for _ in 0..2 {
        let position = follower.fetch_position(2).unwrap();
        follower
            .truncate_diverging(&position, (7, LOG_END))
            .unwrap();
    }
    assert_eq!(follower.log().log_end_offset(), 9);
}

#[test]
fn a_replica_verifies_its_epochs_before_the_controller_compares_them() {
    let mut stopped = Stopped::new(true);
    change(&mut stopped.node, -1, &[]);
    stopped.damage("leader-epoch-checkpoint", Some(b"0\n3\n5 3\n7 4\n9 5\n"));

    let entries = stopped.start().log().epoch_entries();
    assert_eq!(
        entries
            .last()
            .map(|entry| (entry.epoch, entry.start_offset)),
        Some((9, 9))
    );
}

#[test]
fn a_leader_corrects_the_epoch_of_one_of_its_last_batches() {
    for is_clean in [true, false] {
        let mut stopped = Stopped::new(is_clean);
        let original = batches(&stopped.start().log());
        let segment = format!("{:020}.log", 0);

        // The last batch gets the epoch of the leader. After a clean shutdown, the others are left
        // to the scrubber.
        let cases: &[(usize, i32)] = if is_clean {
            &[(1, 11)]
        } else {
            &[(1, 11), (2, 9)]
        };
        for &(from_end, epoch) in cases {
            let index = original.len() - from_end;
            let mut bytes = stopped.original(&segment);
            bytes[original[index].position + 13] ^= 1;
            stopped.damage(&segment, Some(&bytes));

            let log = stopped.start().log();
            let mut expected = original.clone();
            expected[index].epoch = epoch;
            assert_eq!(batches(&log), expected);
            assert_eq!(log.epoch_of(original[index].last_offset), Some(epoch));
        }
    }
}

#[test]
fn a_batch_with_the_epoch_of_its_successor_is_fetched_from_another_replica() {
    let mut stopped = Stopped::new(true);
    let original = batches(&stopped.start().log());
    let target = *original.iter().rfind(|batch| batch.epoch == 7).unwrap();

    let segment = format!("{:020}.log", 0);
    let intact = stopped.original(&segment);
    let mut bytes = stopped.original(&segment);
    bytes[target.position + EPOCH_LOW_BYTE] = 9;
    stopped.damage(&segment, Some(&bytes));

    let led = stopped.start();
    diverging_epochs(&led);

    let state = ottla_metadata::image::Partition::from(&partition(&[NODE_ID, 2], &[NODE_ID, 2]));
    led.repair_round(&state, &mut |_, _| Response::Records {
        records: intact[target.position..].to_vec().into(),
        high_watermark: LOG_END,
    });
    assert_eq!(batches(&led.log()), original);
    assert_eq!(led.log().epoch_of(target.last_offset), Some(7));
}

/// Returns the number of bytes that a follower gets from `offset` on.
fn fetched_bytes(led: &Partition, offset: i64) -> usize {
    let request = ReadRequest::new(ReadOptions::new(offset, 4000, ReadBound::LogEnd));
    led.read(&request).unwrap().slice.unwrap().len
}

#[test]
fn a_leader_corrects_a_wrong_epoch_before_a_follower_gets_the_batch() {
    let mut stopped = Stopped::new(true);
    let original = batches(&stopped.start().log());
    let index = original.iter().position(|batch| batch.epoch == 9).unwrap() + 1;
    let target = original[index];
    let segment = format!("{:020}.log", 0);

    for epoch in [1, 10, 99] {
        let mut bytes = stopped.original(&segment);
        bytes[target.position + EPOCH_LOW_BYTE] = epoch;
        stopped.damage(&segment, Some(&bytes));
        let led = stopped.start();

        assert_eq!(
            fetched_bytes(&led, target.last_offset),
            bytes.len() - target.position
        );
        assert_eq!(batches(&led.log()), original, "{epoch}");
    }
}

/// Asserts that a follower can fetch from each batch on without a truncation, and that no batch
/// changes.
fn assert_copied_unchanged(led: &Partition) {
    let original = batches(&led.log());
    for batch in original.iter().rev() {
        let last_offset = batch.last_offset;
        assert!(fetched_bytes(led, last_offset) > 0);

        let next_fetch = ReadRequest {
            last_fetched_epoch: batch.epoch,
            ..ReadRequest::new(ReadOptions::new(last_offset + 1, 4000, ReadBound::LogEnd))
        };
        assert_eq!(
            led.read(&next_fetch).unwrap().diverging_epoch,
            None,
            "{last_offset}"
        );
    }
    assert_eq!(batches(&led.log()), original);
}

#[test]
fn a_follower_gets_the_batches_before_an_epoch_reset_unchanged() {
    for is_idle in [true, false] {
        let mut node = TestNode::new(1);
        node.create_topic("t", ID, vec![partition(&[NODE_ID, 2], &[NODE_ID])]);
        let led = hosted(&node);
        let log = led.log();

        let append = |epoch| {
            log.assign_epoch(epoch, log.log_end_offset());
            log.append_as_leader(batch(1), epoch, AppendOrigin::Client, 0)
                .unwrap();
        };
        for epoch in [0, 0, 0, 0, 0, 51, 51] {
            append(epoch);
        }
        log.verify_epochs(i32::MIN, Blocking::Allowed).unwrap();

        // The epochs start again above 0, so the cache keeps its first entry.
        log.start_leader_epoch(2).unwrap();
        if !is_idle {
            append(2);
        }
        log.raise_high_watermark(log.log_end_offset());

        // A rebuild would write the checkpoint again.
        let checkpoint = log.path().join("leader-epoch-checkpoint");
        std::fs::write(&checkpoint, "").unwrap();
        assert_copied_unchanged(&led);
        assert!(std::fs::read(&checkpoint).unwrap().is_empty());
    }
}

#[test]
fn the_verification_changes_no_batch_that_may_precede_an_epoch_reset() {
    let mut stopped = Stopped::new(true);
    let original = batches(&stopped.start().log());
    let segment = format!("{:020}.log", 0);

    // The last two batches before epoch 9 get these epochs.
    for (epochs, first_cached_epoch) in [([7, 51], 5), ([9, 51], 9), ([51, 51], 9)] {
        let mut bytes = stopped.original(&segment);
        let last_two = original.iter().filter(|old| old.epoch == 7).skip(1);
        for (old, epoch) in last_two.zip(epochs) {
            bytes[old.position + EPOCH_LOW_BYTE] = epoch;
        }
        stopped.damage(&segment, Some(&bytes));
        let led = stopped.start();

        assert_copied_unchanged(&led);
        assert_eq!(led.log().epoch_entries()[0].epoch, first_cached_epoch);
    }
}

#[test]
fn an_epoch_reset_is_no_damage_after_the_loss_of_the_checkpoint() {
    let mut stopped = Stopped::new(true);
    let mut expected = batches(&stopped.start().log());
    let segment = format!("{:020}.log", 0);
    let mut bytes = stopped.original(&segment);

    for batch in expected.iter_mut().rev().take(2) {
        bytes[batch.position + EPOCH_LOW_BYTE] = 6;
        batch.epoch = 6;
    }
    stopped.damage(&segment, Some(&bytes));
    std::fs::remove_file(stopped.dir.join("t-0/leader-epoch-checkpoint")).unwrap();

    let log = stopped.start().log();

    assert_eq!(batches(&log), expected);
    for batch in expected {
        let offset = batch.last_offset;
        assert!(!log.has_wrong_epoch(offset, batch.epoch), "{offset}");
    }
}

#[test]
fn the_batches_before_the_cached_epochs_decide_about_a_divergence() {
    let mut stopped = Stopped::new(true);
    let led = stopped.start();
    diverging_epochs(&led);
    // As after an epoch reset at the log end.
    led.log().assign_epoch(0, LOG_END);

    let respond = |last_fetched_epoch| {
        let request = ReadRequest {
            last_fetched_epoch,
            ..ReadRequest::new(ReadOptions::new(LOG_END, 1, ReadBound::LogEnd))
        };
        led.read(&request).unwrap().diverging_epoch
    };
    assert_eq!(respond(9), None);
    assert_eq!(respond(7), Some((6, LOG_END)));
    assert_eq!(respond(0), Some((0, LOG_END - 1)));
}

#[test]
fn a_diverged_replica_does_not_repair_a_batch_whose_epoch_is_unknown() {
    let mut stopped = Stopped::new(false);
    let original = batches(&stopped.start().log());

    let at = original
        .iter()
        .find(|batch| batch.epoch == 9)
        .unwrap()
        .position;
    let segment = format!("{:020}.log", 0);
    let [intact, mut diverged, mut damaged] = [(); 3].map(|()| stopped.original(&segment));
    diverged[at + EPOCH_LOW_BYTE] = 7;
    damaged[at + 70] ^= 1;
    stopped.damage(&segment, Some(&damaged));

    std::fs::write(
        stopped.dir.join("t-0/leader-epoch-checkpoint"),
        "0\n2\n5 3\n7 4\n",
    )
    .unwrap();

    let led = stopped.start();
    let state = ottla_metadata::image::Partition::from(&partition(&[NODE_ID, 2, 3], &[NODE_ID, 2]));
    led.repair_round(&state, &mut |id, _| {
        let source = if id == 2 { &intact } else { &diverged };
        Response::Records {
            records: source[at..].to_vec().into(),
            high_watermark: LOG_END,
        }
    });
    assert_eq!(batches(&led.log()), original);
}

#[test]
fn a_lagging_follower_keeps_its_copy_of_a_batch_whose_epoch_is_unknown() {
    for has_header in [true, false] {
        let mut stopped = Stopped::new(true);
        let original = batches(&stopped.start().log());
        let target = *original.iter().rfind(|batch| batch.epoch == 7).unwrap();
        let at = target.position;
        let last_offset = target.last_offset;
        let end = original
            .iter()
            .find(|batch| batch.epoch == 9)
            .unwrap()
            .position;

        let segment = format!("{:020}.log", 0);
        let intact = stopped.original(&segment);
        let mut damaged = stopped.original(&segment);
        let damage_start = if has_header { end - 5 } else { at };
        damaged[damage_start..end].fill(0xff);
        stopped.damage(&segment, Some(&damaged));
        std::fs::write(stopped.dir.join("t-0/leader-epoch-checkpoint"), [0; 20]).unwrap();

        let led = stopped.start();
        let fetch = || {
            let request = ReadRequest {
                last_fetched_epoch: 7,
                ..ReadRequest::new(ReadOptions::new(last_offset + 1, 1, ReadBound::LogEnd))
            };
            let read = led.read(&request).map_err(|error| error.code());
            read.map(|read| read.diverging_epoch)
        };

        let state = ottla_metadata::image::Partition::from(&partition(&[NODE_ID, 2], &[NODE_ID]));
        let repair = || {
            led.repair_round(&state, &mut |_, _| Response::Records {
                records: intact[at..end].to_vec().into(),
                high_watermark: last_offset + 1,
            });
        };

        assert_eq!(fetch(), Err(ErrorCode::CorruptMessage));
        repair();
        assert_eq!(
            (fetch(), led.lost_offsets()),
            (Err(ErrorCode::CorruptMessage), 1)
        );

        led.accept_loss(last_offset..last_offset + 1);
        repair();
        assert_eq!(fetch(), Ok(Some((7, last_offset))));
    }
}

#[test]
fn a_damaged_batch_keeps_its_leader_epoch() {
    let mut stopped = Stopped::new(true);
    let led = stopped.start();
    let expected = led.log().epoch_entries();

    let segment = format!("{:020}.log", 0);
    let first_of_epoch = batches(&led.log())
        .into_iter()
        .find(|batch| batch.epoch == 9)
        .unwrap();
    let at = first_of_epoch.position;
    let mut bytes = stopped.original(&segment);
    bytes[at + EPOCH_LOW_BYTE] = 0;
    bytes[at + 70] ^= 1;
    stopped.damage(&segment, Some(&bytes));

    let log = stopped.start().log();
    log.verify_epochs(5, Blocking::Allowed).unwrap();
    assert_eq!(log.epoch_entries(), expected);
}

#[test]
fn a_topic_id_is_restored_if_half_of_it_is_left() {
    let mut stopped = Stopped::new(false);
    let original = stopped.original("partition.metadata");
    let flipped = [9, 30].map(|at| [&original[..at], b"1", &original[at + 1..]].concat());

    for content in [&flipped[0], &flipped[1], &original[..35]] {
        stopped.damage("partition.metadata", Some(content));
        assert_eq!(stopped.start().log().log_end_offset(), LOG_END);
        assert_eq!(
            std::fs::read(stopped.dir.join("t-0/partition.metadata")).unwrap(),
            original
        );
    }
}

#[test]
fn a_lost_topic_id_does_not_make_the_last_leader_a_stray() {
    let text = |id| format!("version: 0\ntopic_id: {}", uuid_to_string(id)).into_bytes();
    let mut stopped = Stopped::new(true);

    for content in [None, Some(&[][..]), Some(&[0; 43]), Some(&text(OTHER_ID))] {
        stopped.damage("partition.metadata", content);
        let error = stopped.load().unwrap_err().to_string();

        // The error contains the command that restores the file.
        let command = error.split_once("run: ").unwrap().1;
        let status = std::process::Command::new("sh")
            .args(["-c", command])
            .status();
        assert!(status.unwrap().success());
        assert_eq!(stopped.load().unwrap(), 1);
    }

    stopped.damage("partition.metadata", Some(&text(Uuid::from_bytes([8; 16]))));
    assert_eq!(
        stopped.load().unwrap(),
        0,
        "the directory of a deleted topic"
    );

    stopped = Stopped::new(false);
    stopped.damage("partition.metadata", Some(&[]));
    assert_eq!(stopped.load().unwrap(), 0, "a log that was never synced");

    stopped = Stopped::new(true);
    change(&mut stopped.node, 2, &[2]);
    stopped.damage("partition.metadata", None);
    assert_eq!(
        stopped.load().unwrap(),
        0,
        "a replica that can be fetched again"
    );
}

#[test]
fn an_empty_directory_of_the_last_leader_does_not_prevent_the_start() {
    let stopped = Stopped::new(true);
    for path in files_in(&stopped.dir.join("t-0")).keys() {
        std::fs::remove_file(path).unwrap();
    }

    assert_eq!(stopped.load().unwrap(), 0);
}
