//! Holes, which are damaged ranges of unsynced records after a power failure, and offset gaps.

use ottla_storage::batch::AnyBatch;

use super::*;

#[test]
fn a_hole_with_too_few_offsets_for_its_markers_waits_for_an_operator() {
    let mut pair = Pair::new("delete");
    let size = keyed(0, [0]).len();

    // Two transactions are open before a hole of one offset, on both replicas.
    for node in 0..2 {
        for producer_id in 0..2 {
            pair.append_batch(node, &transactional(producer_id, producer_id));
        }
        pair.append(node, 2..5);
        pair.damage(node, 2 * size..3 * size);
    }

    pair.restart(0, 50 << 30);
    assert!(pair.log(0).was_unsynced(2));

    // The first round accepts the unsynced loss, and the later ones fail to drop it.
    pair.repair();
    for _ in 0..2 {
        pair.repair();
        assert_eq!(pair.lost(), [(2, 3)]);
        assert_eq!(pair.offsets(), [0, 1]);
    }

    // Offset 2 is now an abort marker.
    pair.nodes[0].partition(0).accept_loss(2..3);
    pair.repair();
    assert!(pair.log(0).damaged_ranges().is_empty());
    assert_eq!(pair.offsets(), [0, 1, 2, 3, 4]);
}

#[test]
fn a_follower_waits_for_its_leader_to_drop_a_hole_before_it_reports_the_loss() {
    let mut pair = Pair::new("delete");
    let size = keyed(0, [0]).len();
    for node in 0..2 {
        pair.append_batch(node, &transactional(0, 0));
        pair.append(node, 1..5);
        pair.damage(node, 2 * size..3 * size);
    }
    pair.restart(0, 50 << 30);
    assert!(pair.log(0).was_unsynced(2));

    // This leader never drops the hole.
    for lost in [vec![], vec![(2, 3)]] {
        pair.repair_as_follower();
        assert_eq!((pair.offsets(), pair.lost()), (vec![0, 1], lost));
        pair.nodes[0].clock.advance(SOURCE_WAIT_MS);
    }
}

#[test]
fn a_follower_leaves_a_hole_to_its_leader_after_the_transactional_producer_has_expired() {
    let mut pair = Pair::new("delete");
    let first = transactional(0, 0);
    let second = keyed(1, [1]);
    for node in 0..2 {
        pair.log(node).set_config(Arc::default());
        for batch in [&first, &second, &marker(2, 0, EndTxn::Commit)] {
            pair.append_batch(node, batch);
        }
        pair.damage(node, first.len()..first.len() + second.len());
    }
    pair.restart(0, 50 << 30);
    assert!(pair.log(0).was_unsynced(1));

    pair.log(0).expire_producers(i64::MAX);
    assert!(pair.log(0).active_producers().is_empty());
    pair.repair_as_follower();
    pair.repair_as_follower();
    assert_eq!(pair.log(0).damaged_ranges().len(), 1);
}

#[test]
fn an_offset_gap_after_a_segment_with_a_hole_is_repaired() {
    let mut pair = Pair::filled();
    let size = keyed(0, [0]).len();

    // An old copy of the first segment has a hole, lacks its last batch, and has no indexes.
    let path = pair.file(0, FileKind::Log, 0);
    let mut bytes = fs::read(&path).unwrap();
    bytes.truncate(4 * size);
    bytes[size..2 * size].fill(0);
    pair.log(0).flush().unwrap();
    fs::write(path, bytes).unwrap();
    for kind in [FileKind::OffsetIndex, FileKind::TimeIndex] {
        fs::remove_file(pair.file(0, kind, 0)).unwrap();
    }

    pair.restart(0, 50 << 30);
    assert_eq!(
        pair.log(0).suspected_gaps(),
        vec![Range { start: 4, end: 5 }]
    );

    // The first round repairs the hole, and the second one the gap.
    pair.repair();
    pair.repair();
    assert_eq!(pair.offsets(), Vec::from_iter(0..15));
}

const EMFILE: i32 = 24;

/// A disk on which the first replacement of a segment fails.
#[derive(Default)]
struct FirstSwapFails(AtomicBool);

impl Faults for FirstSwapFails {
    fn before(&self, op: DiskOp, path: &std::path::Path) -> std::io::Result<()> {
        let is_swap = op == DiskOp::Rename && path.to_string_lossy().ends_with(".log.cleaned");
        if is_swap && !self.0.swap(true, Ordering::Relaxed) {
            return Err(std::io::Error::from_raw_os_error(EMFILE));
        }
        Ok(())
    }
}

#[test]
fn a_transaction_whose_marker_was_in_a_hole_is_aborted_after_a_failed_swap() {
    let mut pair = Pair::new("delete");
    let records = transactional(0, 7);
    let abort = marker(1, 7, EndTxn::Abort);
    for node in 0..2 {
        pair.log(node).set_config(Arc::default());
        for batch in [&records, &abort, &keyed(2, [2])] {
            pair.append_batch(node, batch);
        }
        pair.damage(node, records.len()..records.len() + abort.len());
    }
    fs::remove_file(pair.file(0, FileKind::TxnIndex, 0)).unwrap();

    let image = pair.nodes[0].image.clone();
    let faults = Arc::new(FirstSwapFails::default());
    pair.nodes[0].restart_on(image, |path| Disk::with_faults(path, faults.clone()));
    pair.log(0).raise_high_watermark(i64::MAX);

    // The first round accepts the loss, and the second one fails to drop it.
    for damaged_ranges in [1, 1, 0] {
        pair.repair();
        assert_eq!(pair.log(0).damaged_ranges().len(), damaged_ranges);
    }

    let aborted = AbortedRange {
        producer_id: 7,
        first_offset: 0,
    };
    assert_eq!(pair.log(0).aborted_transactions(0, 3).unwrap(), [aborted]);
}

#[test]
fn a_follower_with_tiered_storage_does_not_upload_the_gap_of_its_leader() {
    let pair = Pair::new("delete");
    let follower = pair.nodes[0].partition(0);
    pair.append(0, 0..5);
    pair.log(0).set_config(Arc::new(LogConfig {
        remote: Some(ottla_storage::RemoteConfig {
            local_retention_ms: -1,
            local_retention_bytes: -1,
            is_copy_disabled: false,
            copy_lag_ms: 0,
            copy_lag_bytes: 0,
        }),
        ..LogConfig::clone(&pair.log(0).config())
    }));

    let data = crate::LeaderData {
        high_watermark: 11,
        log_start_offset: 0,
        records: keyed(10, [10]),
    };
    let position = follower.fetch_position(9).unwrap();
    follower.append_fetched(&position, &data, 0).unwrap();
    assert!(follower.verify_for_copy(0..10).is_err());
}

#[test]
fn a_former_leader_leaves_a_hole_to_the_next_one() {
    let mut pair = Pair::new("delete");
    let first = transactional(0, 0);
    let second = keyed(1, [1]);
    for node in 0..2 {
        pair.append_batch(node, &first);
        pair.append(node, 1..4);
        pair.damage(node, first.len()..first.len() + second.len());
    }
    pair.restart(0, 50 << 30);

    // The first round as the leader only accepts the loss.
    pair.repair();
    pair.repair_as_follower();
    assert_eq!(pair.log(0).damaged_ranges().len(), 1);

    pair.repair();
    pair.repair();
    assert!(pair.log(0).damaged_ranges().is_empty());
}

#[test]
fn an_offset_gap_stays_suspected_while_a_replica_may_have_its_records() {
    let pair = Pair::new("compact");
    pair.append(0, (0..5).chain(10..15));
    pair.append(1, 0..15);
    pair.log(0).suspect_offset_gap(5..10);

    // Broker 2 has copied the gap from broker 0.
    let state = image::Partition::from(&partition(&[0, 1, 2], &[0, 2]));
    let partition = pair.nodes[0].partition(0);
    partition.repair_round(&state, &mut |broker_id, offset| match broker_id {
        1 => Response::Unavailable,
        _ => pair.response_of_source(offset.max(10)),
    });
    assert_eq!(pair.log(0).suspected_gaps().len(), 1);

    pair.repair();
    assert_eq!(pair.offsets(), Vec::from_iter(0..15));
}

#[test]
fn a_stopped_replica_does_not_keep_a_compacted_gap_suspected() {
    let pair = Pair::new("compact");
    pair.append(0, (0..5).chain([10, 12]));
    pair.log(0).suspect_offset_gap(5..10);

    pair.repair_with(|_| Response::Unavailable);
    assert!(pair.log(0).suspected_gaps().is_empty());
}

#[test]
fn a_dropped_hole_has_no_later_epoch_than_the_batches_after_it() {
    // The source has offset 4 or 5. The latter is in the next segment.
    for (lost, last_in_epoch) in [(3..4, 4), (3..5, 5)] {
        let pair = Pair::new("delete");
        let size = in_epoch(0, 0).len();
        for node in 0..2 {
            let log = pair.log(node);
            log.set_config(Arc::new(LogConfig {
                segment_bytes: 5 * size as i32,
                ..LogConfig::clone(&log.config())
            }));

            // After a recovery, the later epoch starts with the hole of broker 0.
            let later_epoch_start = [3, last_in_epoch + 1][node];
            for offset in 0..8 {
                let batch = in_epoch(offset, i32::from(offset >= later_epoch_start));
                log.append_as_follower(&batch, 1, 0).unwrap();
            }
            log.raise_high_watermark(i64::MAX);
        }

        pair.damage(1, 3 * size..lost.end * size);
        pair.damage(0, 3 * size..5 * size);
        let path = pair.file(0, FileKind::Log, 5);
        let mut bytes = fs::read(&path).unwrap();
        bytes[..size].fill(0);
        fs::write(path, bytes).unwrap();
        pair.log(0).rescan(5).unwrap();

        pair.nodes[0].partition(0).accept_loss(3..lost.end as i64);
        pair.repair();
        assert!(pair.log(0).damaged_ranges().is_empty());

        let epoch_at = |offset| {
            let bytes = read(
                &pair.log(0),
                &ReadOptions::new(offset, 1, ReadBound::LogEnd),
            );
            AnyBatch::parse(&bytes.unwrap()).unwrap().leader_epoch()
        };
        assert_eq!([3, last_in_epoch, 6].map(epoch_at), [0, 0, 1]);
        assert_eq!(pair.log(0).epoch_of(last_in_epoch), Some(0));
    }
}

#[test]
fn a_gap_stays_suspected_while_the_repair_of_a_later_one_waits() {
    let pair = Pair::new("delete");
    pair.append(0, (0..20).filter(|offset| ![2, 13].contains(offset)));
    pair.append(1, 0..20);
    for gap in [13..14, 2..3] {
        pair.log(0).suspect_offset_gap(gap);
    }

    // The source confirms the later gap, and then stops responding.
    let mut is_first = true;
    pair.repair_with(|response| {
        if std::mem::take(&mut is_first) {
            response
        } else {
            Response::Unavailable
        }
    });
    assert_eq!(pair.nodes[0].partition(0).filled_gaps(), 0);

    pair.repair();
    pair.repair();
    assert_eq!(pair.offsets(), Vec::from_iter(0..20));
    assert_eq!(pair.nodes[0].partition(0).filled_gaps(), 2);
}

#[test]
fn removed_segments_of_a_compacted_log_wait_for_an_in_sync_replica() {
    let pair = Pair::new("compact");
    pair.append(0, (0..5).chain(10..15));
    pair.append(1, 0..15);
    pair.log(0).set_lacks_compacted_segments(true);

    let replica = pair.nodes[0].partition(0);
    let only_member = image::Partition::from(&partition(&[0, 1], &[0]));
    replica.repair_round(&only_member, &mut |_, _| Response::Unavailable);
    assert!(replica.needs_repair());
    assert_eq!(replica.damage()[0].offsets, 0..15);

    pair.repair();
    assert_eq!(pair.offsets(), Vec::from_iter(0..15));
    assert_eq!((replica.needs_repair(), replica.filled_gaps()), (false, 1));
}
