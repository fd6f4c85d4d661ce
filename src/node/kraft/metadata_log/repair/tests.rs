//! Tests with a metadata log of Apache Kafka 4.3.1: 88 records in two epochs, and a snapshot of the
//! first 49.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use campaign_size::campaign_size;
use ottla_config::Source;
use ottla_metadata::raft::ReplicaKey;
use ottla_replica::test_dirs;
use ottla_storage::batch::BatchHeader;
use ottla_storage::disk::{DiskOp, Faults};
use tempfile::TempDir;

use super::*;

const LOG: &str = "00000000000000000000.log";
const SNAPSHOT: &str = "00000000000000000049-0000000001.checkpoint";
const SNAPSHOT_END: i64 = 49;
const END: LogPosition = LogPosition {
    epoch: 2,
    end_offset: 88,
};
const THREE_VOTERS: &str = "1@localhost:9093,2@b:9093,3@c:9093";
const ONE_VOTER: &str = "1@localhost:9093";

fn golden(name: &str) -> Vec<u8> {
    let dir =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/golden/kafka-4.3.1-metadata");
    fs::read(dir.join(name)).unwrap()
}

/// Returns the batches of the log with their positions.
fn batches() -> Vec<(BatchHeader, Range<usize>)> {
    let log = golden(LOG);
    let mut position = 0;
    let mut batches = Vec::new();
    while let Ok(header) = BatchHeader::parse(&log[position..]) {
        batches.push((header, position..position + header.size_bytes()));
        position += header.size_bytes();
    }
    batches
}

fn state() -> QuorumState {
    QuorumState {
        leader_epoch: 5,
        voted_id: 2,
        ..QuorumState::unattached(Some(vec![1, 2, 3]))
    }
}

/// A stopped controller that has synced the whole log.
struct Controller {
    root: TempDir,
    config: BrokerConfig,
}

impl Controller {
    fn new(voters: &str) -> Self {
        let root = tempfile::tempdir().unwrap();
        let settings = [
            ("log.dirs".to_owned(), root.path().display().to_string()),
            ("controller.quorum.voters".to_owned(), voters.to_owned()),
        ];
        let source = Source {
            file: None,
            overrides: &settings,
            environment: &|_| None,
        };
        let config = BrokerConfig::load(&source).unwrap();
        let this = Self { root, config };

        let log = this.start().unwrap();
        log.write_quorum_state(&state()).unwrap();
        log.append_fetched(&golden(LOG), END.epoch, 0).unwrap();
        log.sync().unwrap();
        fs::write(this.path(SNAPSHOT), golden(SNAPSHOT)).unwrap();

        this
    }

    fn path(&self, name: &str) -> PathBuf {
        log_dir(&self.config).join(name)
    }

    /// Flips one bit of a file. A second call restores it.
    fn flip(&self, name: &str, position: usize) {
        let mut bytes = fs::read(self.path(name)).unwrap();
        bytes[position] ^= 1;
        fs::write(self.path(name), bytes).unwrap();
    }

    fn start(&self) -> Result<MetadataLog, MetadataLogError> {
        self.start_on(&test_dirs::open(self.root.path()))
    }

    fn start_on(&self, dirs: &LogDirs) -> Result<MetadataLog, MetadataLogError> {
        Ok(MetadataLog::open(open(&self.config, dirs, 0)?)?.0)
    }

    fn plan(&self) -> RepairPlan {
        RepairPlan::make(&self.config).unwrap().unwrap()
    }
}

#[test]
fn every_damaged_header_byte_is_found() {
    let controller = Controller::new(THREE_VOTERS);
    assert_eq!(controller.plan().scan.end(), END);

    for (header, positions) in batches() {
        // The base offset, length, leader epoch, magic and CRC are in the first 24 bytes.
        for position in positions.take(24).step_by(campaign_size(5, 1)) {
            // This lowers the epoch of the first batch, which keeps the epochs in order.
            if position == 15 {
                continue;
            }

            controller.flip(LOG, position);
            let plan = controller.plan();
            if header.next_offset() > SNAPSHOT_END {
                assert!(
                    plan.scan.end().end_offset <= header.base_offset,
                    "{position}"
                );
                assert!(plan.lost_end >= Some(END), "{position}");
                assert!(plan.lost_end.unwrap().epoch <= state().leader_epoch);
            } else {
                assert!(plan.scan.has_old_damage, "{position}");
                assert_eq!((plan.scan.end(), plan.lost_end), (END, None), "{position}");
            }

            controller.flip(LOG, position);
        }
    }
}

#[test]
fn a_batch_with_a_zeroed_offset_does_not_become_the_first_one() {
    let controller = Controller::new(THREE_VOTERS);
    let mut bytes = golden(LOG);
    bytes[..batches()[5].1.start + 8].fill(0);
    fs::write(controller.path(LOG), bytes).unwrap();
    fs::remove_file(controller.path(SNAPSHOT)).unwrap();

    assert_eq!(controller.plan().scan.end().end_offset, 0);
}

#[test]
fn a_batch_may_overtake_the_leader_change_of_its_epoch() {
    let controller = Controller::new(THREE_VOTERS);
    let batches = batches();
    for epoch in [1, 2] {
        let index = batches
            .iter()
            .position(|(header, _)| header.leader_epoch == epoch)
            .unwrap();
        let (change, first) = &batches[index];
        let (next, second) = &batches[index + 1];

        // Exchanges the two batches, and adjusts their base offsets.
        let mut bytes = golden(LOG);
        let moved_offset = change.base_offset + i64::from(next.record_count);
        bytes[first.start..][..8].copy_from_slice(&moved_offset.to_be_bytes());
        bytes[second.start..][..8].copy_from_slice(&change.base_offset.to_be_bytes());
        bytes[first.start..second.end].rotate_left(first.len());
        fs::write(controller.path(LOG), bytes).unwrap();

        let plan = controller.plan();
        assert_eq!(
            (plan.scan.end(), plan.lost_end, plan.scan.has_old_damage),
            (END, None, false)
        );
    }
}

#[test]
fn damage_that_the_snapshot_covers_is_removed_without_loss() {
    let controller = Controller::new(ONE_VOTER);
    controller.flip(LOG, 70);

    let log = controller.start().unwrap();
    assert_eq!(log.log().log_start_offset(), SNAPSHOT_END);
    assert_eq!(
        (log.log().log_end_offset(), log.lost_end()),
        (END.end_offset, None)
    );

    let rest = fs::read(controller.path("00000000000000000049.log")).unwrap();
    assert!(golden(LOG).ends_with(&rest) && !controller.path(LOG).exists());
}

#[test]
fn no_damage_remains_after_a_start() {
    let original = golden(LOG);
    for at in (0..original.len()).step_by(campaign_size(997, 97)) {
        for kind in 0..5 {
            let controller = Controller::new(THREE_VOTERS);
            let mut bytes = original.clone();
            let end = original.len().min(at + 512);
            // A flipped bit, a zeroed sector, a truncation, and a sector that is overwritten with
            // the start or the end of the file.
            match kind {
                0 => bytes[at] ^= 1,
                1 => bytes[at..end].fill(0),
                2 => bytes.truncate(at),
                3 => bytes.copy_within(..end - at, at),
                _ => bytes.copy_within(original.len() - (end - at).., at),
            }
            fs::write(controller.path(LOG), bytes).unwrap();

            let log = controller.start().unwrap();
            assert_eq!(**log.log().damaged_ranges(), [], "damage {kind} at {at}");
            assert!(
                !controller.path("damaged-segments").exists(),
                "damage {kind} at {at}"
            );
        }
    }
}

/// A disk that fails after this number of operations.
struct FailsAfter(AtomicUsize);

impl Faults for FailsAfter {
    fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
        self.0
            .try_update(Ordering::SeqCst, Ordering::SeqCst, |left| {
                left.checked_sub(1)
            })
            .map(drop)
            .map_err(|_| io::Error::other("injected"))
    }
}

#[test]
fn the_loss_is_remembered_until_the_records_are_back_wherever_the_repair_stops() {
    let (damaged, positions) = batches().into_iter().rev().nth(3).unwrap();
    for operations in 0.. {
        let controller = Controller::new(THREE_VOTERS);
        controller.flip(LOG, 70);
        controller.flip(LOG, positions.end - 1);
        // Apache Kafka does not write this file.
        fs::remove_file(controller.path(SYNCED)).unwrap();

        let faults = Arc::new(FailsAfter(AtomicUsize::new(usize::MAX)));
        let dirs = test_dirs::open_on(&[controller.root.path()], |path| {
            Disk::with_faults(path, faults.clone())
        });
        faults.0.store(operations, Ordering::SeqCst);
        let is_complete = controller.start_on(&dirs).is_ok();
        drop(dirs);

        controller.start().unwrap().sync().unwrap();
        let log = controller.start().unwrap();
        assert_eq!(log.log().log_end_offset(), damaged.base_offset);
        assert_eq!(log.lost_end(), Some(END), "after {operations} operations");

        if is_complete {
            log.append_fetched(&golden(LOG)[positions.start..], END.epoch, 0)
                .unwrap();
            log.complete_repair(false).unwrap();
            drop(log);
            assert_eq!(controller.start().unwrap().lost_end(), None);
            return;
        }
    }
}

#[test]
fn an_unreadable_lost_offset_does_not_end_the_repair() {
    let controller = Controller::new(THREE_VOTERS);
    controller.flip(LOG, golden(LOG).len() - 1);
    let log = controller.start().unwrap();
    controller.flip(LOST, 0);
    assert!(log.lost_end() >= Some(END));
}

#[test]
fn only_unsynced_records_count_as_a_torn_tail() {
    let (last, positions) = batches().pop().unwrap();
    let len = positions.end - 1;
    for is_synced in [true, false] {
        let controller = Controller::new(THREE_VOTERS);
        fs::write(controller.path(LOG), &golden(LOG)[..len]).unwrap();
        if !is_synced {
            let end_offset = last.base_offset;
            positions::overwrite(
                &log_dir(&controller.config),
                SYNCED,
                LogPosition { end_offset, ..END },
            )
            .unwrap();
        }

        let log = controller.start().unwrap();
        assert_eq!(log.log().log_end_offset(), last.base_offset);
        assert_eq!(log.lost_end(), is_synced.then_some(END));
    }
}

#[test]
fn a_copy_of_a_running_controller_has_lost_nothing() {
    let (last, positions) = batches().pop().unwrap();
    let copied_end = LogPosition {
        end_offset: last.base_offset,
        ..END
    };
    for (voters, committed) in [(ONE_VOTER, END), (THREE_VOTERS, copied_end)] {
        let controller = Controller::new(voters);
        positions::overwrite(&log_dir(&controller.config), COMMITTED, committed).unwrap();
        fs::write(controller.path(LOG), &golden(LOG)[..positions.start]).unwrap();

        let log = controller.start().unwrap();

        assert_eq!(
            (log.log().log_end_offset(), log.lost_end()),
            (last.base_offset, None)
        );
    }
}

#[test]
fn a_voter_that_lacks_a_committed_batch_has_lost_records() {
    let (_, positions) = batches().pop().unwrap();
    let controller = Controller::new(THREE_VOTERS);
    positions::overwrite(&log_dir(&controller.config), COMMITTED, END).unwrap();
    fs::write(controller.path(LOG), &golden(LOG)[..positions.start]).unwrap();

    assert_eq!(controller.start().unwrap().lost_end(), Some(END));
}

#[test]
fn an_early_end_of_the_log_is_known_until_the_repair_is_complete() {
    let (_, last) = batches().pop().unwrap();
    for len in [last.start, last.start + 5, last.end - 1] {
        let controller = Controller::new(THREE_VOTERS);
        positions::overwrite(&log_dir(&controller.config), COMMITTED, END).unwrap();
        fs::write(controller.path(LOG), &golden(LOG)[..len]).unwrap();

        controller.start().unwrap();
        let log = controller.start().unwrap();
        assert_eq!(
            (log.may_give_up_lost(), log.lost_end()),
            (true, Some(END)),
            "{len}"
        );
        assert!(!log.is_restored());

        log.complete_repair(false).unwrap();
        assert_eq!(
            (log.may_give_up_lost(), log.lost_end()),
            (false, None),
            "{len}"
        );
    }

    let controller = Controller::new(THREE_VOTERS);
    controller.flip(LOG, last.end - 1);
    for _ in 0..2 {
        assert!(!controller.start().unwrap().may_give_up_lost());
    }
}

#[test]
fn a_controller_remains_restored_when_its_loss_is_accepted() {
    let (_, last) = batches().pop().unwrap();
    let controller = Controller::new(THREE_VOTERS);
    controller.flip(LOG, last.end - 1);
    controller.start().unwrap();
    crate::metadata_log::restore::prepare(&controller.config).unwrap();

    manual::accept_loss(&controller.config).unwrap();

    let log = controller.start().unwrap();
    assert_eq!((log.is_restored(), log.lost_end()), (true, None));
}

#[test]
fn the_only_voter_truncates_at_a_hole_after_its_last_committed_change() {
    let (damaged, hole) = batches().into_iter().rev().nth(3).unwrap();
    let before_hole = LogPosition {
        end_offset: damaged.base_offset,
        ..END
    };
    // A power failure can leave each of the files outdated or empty.
    for (committed, synced) in [
        (Some(before_hole), Some(END)),
        (None, Some(before_hole)),
        (None, None),
    ] {
        let controller = Controller::new(ONE_VOTER);
        for (name, position) in [(COMMITTED, committed), (SYNCED, synced)] {
            fs::write(controller.path(name), "").unwrap();
            if let Some(position) = position {
                positions::overwrite(&log_dir(&controller.config), name, position).unwrap();
            }
        }
        let mut bytes = golden(LOG);
        bytes[hole.clone()].fill(0);
        fs::write(controller.path(LOG), &bytes).unwrap();

        let log = controller.start().unwrap();

        assert_eq!(
            (log.log().log_end_offset(), log.lost_end()),
            (damaged.base_offset, None)
        );
        assert_eq!(
            fs::read(controller.path(&format!("{LOG}.damaged"))).unwrap(),
            bytes[hole.start..]
        );
    }
}

#[test]
fn the_only_voter_keeps_the_records_after_damage_in_a_log_of_apache_kafka() {
    let controller = Controller::new(ONE_VOTER);
    for name in [SYNCED, "quorum-state.copy"] {
        fs::remove_file(controller.path(name)).unwrap();
    }
    let (_, positions) = batches().into_iter().rev().nth(3).unwrap();
    controller.flip(LOG, positions.end - 1);

    let refusal = controller.start().err().unwrap().to_string();
    assert!(refusal.contains("--accept-loss"));
}

#[test]
fn a_truncation_by_the_leader_is_no_loss() {
    let controller = Controller::new(THREE_VOTERS);
    let log = controller.start().unwrap();

    log.truncate_diverging(1, SNAPSHOT_END, 0).unwrap();
    drop(log);
    assert_eq!(controller.start().unwrap().lost_end(), None);
}

#[test]
fn a_damaged_snapshot_is_replaced_by_the_log_or_fetched_again() {
    for has_whole_log in [true, false] {
        let controller = Controller::new(THREE_VOTERS);
        if !has_whole_log {
            controller.flip(LOG, 70);
            controller.start().unwrap();
        }

        controller.flip(SNAPSHOT, 300);
        let log = controller.start().unwrap();
        let expected = if has_whole_log {
            (END.end_offset, None)
        } else {
            (0, Some(END))
        };
        assert_eq!((log.log().log_end_offset(), log.lost_end()), expected);
    }
}

#[test]
fn files_without_a_checksum_are_rebuilt() {
    let controller = Controller::new(ONE_VOTER);
    fs::write(
        controller.path("leader-epoch-checkpoint"),
        "0\n2\n1 0\n7 60\n",
    )
    .unwrap();
    controller.flip("partition.metadata", 3);

    let log = controller.start().unwrap();
    assert_eq!(log.log().latest_epoch(), Some(END.epoch));
    assert_eq!(read_topic_id(log.dir()).unwrap(), Some(METADATA_TOPIC_ID));
}

#[test]
fn no_damage_to_the_quorum_state_allows_a_second_vote() {
    let controller = Controller::new(THREE_VOTERS);

    for name in ["quorum-state", "quorum-state.copy"] {
        for position in 0..fs::read(controller.path(name)).unwrap().len() {
            controller.flip(name, position);
            let restored = controller.plan().quorum_state.unwrap().unwrap();
            let abstains = restored.voted_id == ReplicaKey::ABSTENTION.id && restored.leader_id < 0;
            assert!(
                restored == state() || abstains && restored.leader_epoch >= state().leader_epoch
            );
            controller.flip(name, position);
        }
    }

    fs::write(controller.path("quorum-state"), "").unwrap();
    assert_eq!(
        QuorumState::read(controller.start().unwrap().dir()).unwrap(),
        Some(state())
    );
}

#[test]
fn a_quorum_state_without_a_current_copy_needs_the_epoch_of_the_quorum() {
    let controller = Controller::new(THREE_VOTERS);
    // Apache Kafka has appended the records of epoch 2.
    let outdated = QuorumState::abstaining(1, None);
    controller
        .start()
        .unwrap()
        .write_quorum_state(&outdated)
        .unwrap();
    fs::write(controller.path("quorum-state"), "").unwrap();

    let refusal = controller.start().err().unwrap().to_string();
    assert!(refusal.contains("--leader-epoch EPOCH"), "{refusal}");
    for epoch in [-1, 1, i32::MAX - 1000, i32::MAX] {
        assert!(
            manual::set_leader_epoch(&controller.config, epoch).is_err(),
            "{epoch}"
        );
    }

    manual::set_leader_epoch(&controller.config, 7).unwrap();
    let restored = QuorumState::read(controller.start().unwrap().dir()).unwrap();
    assert_eq!(
        restored,
        Some(QuorumState::abstaining(7, Some(vec![1, 2, 3])))
    );
}

#[test]
fn the_epoch_of_the_quorum_is_at_least_that_of_the_damaged_records() {
    let controller = Controller::new(THREE_VOTERS);
    for name in ["quorum-state", "quorum-state.copy", LOG] {
        fs::write(controller.path(name), "").unwrap();
    }

    assert!(manual::set_leader_epoch(&controller.config, END.epoch - 1).is_err());
    manual::set_leader_epoch(&controller.config, END.epoch).unwrap();
}

#[test]
fn the_only_voter_gives_up_records_only_on_request() {
    let controller = Controller::new(ONE_VOTER);
    let (_, positions) = batches().into_iter().rev().nth(3).unwrap();
    controller.flip(LOG, positions.end - 1);
    let damaged = fs::read(controller.path(LOG)).unwrap();

    let refusal = controller.start().err().unwrap().to_string();
    assert!(refusal.contains(&format!("{LOG} is damaged")) && refusal.contains("--accept-loss"));
    let refusal = manual::fetch_from_quorum(&controller.config).unwrap_err();
    assert!(refusal.to_string().contains("the only voter"), "{refusal}");
    assert_eq!(fs::read(controller.path(LOG)).unwrap(), damaged);

    manual::accept_loss(&controller.config).unwrap();
    let log = controller.start().unwrap();
    assert_eq!(
        (log.log().log_end_offset(), log.lost_end()),
        (END.end_offset, None)
    );
    assert_eq!(
        fs::read(controller.path(&format!("{LOG}.damaged"))).unwrap(),
        damaged
    );
}

#[test]
fn the_operator_can_declare_other_voters() {
    let mut controller = Controller::new(ONE_VOTER);
    controller.config.bootstrap_controllers =
        vec![("localhost".to_owned(), 9093), ("b".to_owned(), 9093)];

    assert!(manual::fetch_from_quorum(&controller.config).is_err());

    controller.flip(LOG, golden(LOG).len() - 1);
    manual::fetch_from_quorum(&controller.config).unwrap();
    assert_eq!(controller.start().unwrap().lost_end(), Some(END));
}
