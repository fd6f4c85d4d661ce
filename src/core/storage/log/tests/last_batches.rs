//! Tests of damage near the end of the active segment after a crash, where no later batch confirms
//! an offset.

use super::damage::mutate;
use super::integrity::{batch_bytes, damaged_offsets, legacy_message};
use super::*;
use crate::batch::{BatchHeader, HEADER_BYTES};

/// Returns the damaged offsets and the log end offset after the recovery of a segment with these
/// bytes.
fn recover(bytes: &[u8]) -> (Vec<(i64, i64)>, i64) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(format!("{:020}.log", 0)), bytes).unwrap();
    let log = open(dir.path(), &Arc::default(), Checkpointed::NOTHING);
    (damaged_offsets(&log), log.log_end_offset())
}

/// Returns a batch with two records.
fn pair(offset: i64) -> Vec<u8> {
    replicated(offset, 0, &["0123456789", "b"])
}

/// Returns a batch with one record.
fn containing(offset: i64, value: &[u8]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(1, None, Some(value), &[]);
    let mut bytes = builder.build().to_vec();
    bytes[..8].copy_from_slice(&offset.to_be_bytes());
    bytes
}

#[test]
fn the_last_batch_survives_damage_in_any_byte_of_the_previous_one() {
    // Damage in the leader epoch is not detected.
    for byte in (0..12).chain(16..pair(2).len()) {
        for mask in [1, 2, 0x80] {
            let mut damaged = pair(2);
            damaged[byte] ^= mask;
            let bytes = [pair(0), damaged, pair(4)].concat();
            assert_eq!(
                recover(&bytes),
                (vec![(2, 4)], 6),
                "byte {byte}, mask {mask}"
            );
        }
    }
}

#[test]
fn a_damaged_length_in_a_compacted_log_does_not_hide_the_next_batches() {
    for bit in 0..32 {
        let mut damaged = pair(2);
        damaged[8 + bit / 8] ^= 1 << (bit % 8);
        let bytes = [pair(0), damaged, pair(10), pair(20), pair(22)].concat();
        assert_eq!(recover(&bytes), (vec![(2, 10)], 24), "bit {bit}");
    }
}

#[test]
fn a_torn_batch_after_earlier_damage_is_truncated() {
    for torn_bytes in 1..pair(8).len() {
        let bytes = [&pair(0), &[1; 100][..], &pair(6), &pair(8)[..torn_bytes]].concat();
        assert_eq!(recover(&bytes), (vec![(2, 6)], 8), "{torn_bytes} bytes");
    }
}

/// A copy of later batches has replaced the offsets 2 to 5. It ends with a part of a batch.
#[test]
fn a_misplaced_copy_hides_no_intact_batch() {
    let large = containing(8, &[0; 1000]);
    let intact = [pair(6), large.clone(), pair(9), pair(11)].concat();
    for start in [pair(0), [pair(0), vec![0; 10]].concat()] {
        for copy in [pair(6), [20, 22].map(pair).concat()] {
            for end in [&large[..10], &large[..HEADER_BYTES]] {
                let bytes = [&start, &copy, end, &intact].concat();
                assert_eq!(recover(&bytes), (vec![(2, 6)], 13));
            }
        }
    }

    assert_eq!(
        recover(&[0, 20, 22, 6, 8, 10].map(pair).concat()),
        (vec![(2, 6)], 12)
    );

    let at_start = [&pair(9), &pair(11)[..40], &intact].concat();
    assert_eq!(recover(&at_start), (vec![(0, 6)], 13));
}

/// A batch ends with a zero, and the next one starts with several. A misplaced copy can therefore
/// end inside a batch without changing it.
#[test]
fn a_misplaced_copy_hides_no_batch_that_it_overlaps() {
    for copy in [pair(3), pair(20)] {
        let overlapping = &copy[..copy.len() - 1];
        let bytes = [&pair(0), &[1; 100][..], overlapping, &pair(6), &pair(8)].concat();
        assert_eq!(recover(&bytes), (vec![(2, 6)], 10));
    }

    let intact = [pair(0), vec![1; 100], pair(6), pair(8)].concat();
    let bytes = [&intact, &pair(12)[1..], &[1; 100], &pair(20), &pair(22)].concat();
    assert_eq!(recover(&bytes), (vec![(2, 6), (10, 20)], 24));
}

#[test]
fn a_lowered_offset_does_not_hide_the_batches_after_an_offset_gap() {
    // The batch with offset 6 should have offset 14. The batches before it could be a misplaced
    // copy.
    assert_eq!(
        recover(&[0, 8, 10, 12, 6, 16, 18].map(pair).concat()),
        (vec![(2, 8), (14, 16)], 20)
    );
}

#[test]
fn a_batch_with_a_zeroed_offset_is_damaged() {
    for (zeroed_bytes, damage_end) in [(6, 300), (7, 302), (8, 302)] {
        let mut bytes: Vec<u8> = (0..310).step_by(2).flat_map(pair).collect();
        bytes[..150 * pair(0).len() + zeroed_bytes].fill(0);
        assert_eq!(recover(&bytes), (vec![(0, damage_end)], 310));
    }
}

#[test]
fn a_last_batch_with_a_raised_offset_is_truncated() {
    for offset in [2 + (1 << 8), 2 + (1 << 56)] {
        assert_eq!(recover(&[0, offset].map(pair).concat()), (vec![], 2));
    }
}

#[test]
fn the_search_ignores_large_batches_after_many_false_headers() {
    let large = containing(3, &vec![0; 3 << 20]);
    for (false_headers, range) in [(8, (2, 3)), (9, (2, 4))] {
        let damaged = with_damaged_header(2, &large[..HEADER_BYTES].repeat(false_headers));
        let bytes = [pair(0), damaged, large.clone(), pair(4), pair(6)].concat();
        assert_eq!(recover(&bytes), (vec![range], 8));
    }
}

#[test]
fn headers_with_random_offsets_do_not_hide_large_batches() {
    let large = containing(3, &vec![0; 3 << 20]);
    let random_offset = 0x3a7f_19c4_5be2_d608_i64.to_be_bytes();
    let header = [&random_offset, &large[8..HEADER_BYTES]].concat();
    let bytes = [pair(0), with_damaged_header(2, &header.repeat(100)), large].concat();
    assert_eq!(recover(&bytes), (vec![(2, 3)], 4));
}

/// Returns a batch with one record, whose header has a wrong record count.
fn with_damaged_header(offset: i64, value: &[u8]) -> Vec<u8> {
    let mut bytes = containing(offset, value);
    bytes[HEADER_BYTES - 1] ^= 2;
    bytes
}

#[test]
fn a_part_of_a_segment_in_a_damaged_batch_does_not_hide_the_next_batches() {
    let part = [
        &pair(100),
        &pair(102),
        &containing(104, &[0; 1000])[..HEADER_BYTES],
    ]
    .concat();
    let bytes = [pair(0), with_damaged_header(2, &part), pair(3), pair(5)].concat();
    assert_eq!(recover(&bytes), (vec![(2, 3)], 7));
}

#[test]
fn batches_in_a_damaged_batch_do_not_replace_the_start_of_the_segment() {
    let damaged = with_damaged_header(2, &containing(0, &[0; 1000]));
    assert_eq!(
        recover(&[pair(0), damaged, pair(3), pair(5)].concat()),
        (vec![(2, 3)], 7)
    );
}

#[test]
fn a_lowered_offset_does_not_hide_the_batches_after_damage() {
    let mut damaged = pair(2);
    damaged[70] ^= 1;

    // The second batch with offset 4 should have offset 8.
    let bytes = [
        pair(0),
        damaged,
        pair(4),
        pair(6),
        pair(4),
        pair(10),
        pair(12),
    ]
    .concat();
    assert_eq!(recover(&bytes), (vec![(2, 4), (8, 10)], 14));
}

#[test]
fn batches_in_a_torn_tail_do_not_hide_the_batches_after_damage() {
    let mut torn = containing(8, &[pair(4), pair(6), pair(8)].concat());
    torn.truncate(torn.len() - 2);

    for preallocated in [&[][..], &[1; 4096]] {
        let bytes = [
            &pair(0)[..],
            &[0; 100],
            &pair(4),
            &pair(6),
            &torn,
            preallocated,
        ]
        .concat();
        assert_eq!(recover(&bytes), (vec![(2, 4)], 8));
    }
}

#[test]
fn batches_in_a_large_record_do_not_hide_the_batches_after_an_offset_gap() {
    let large = containing(12, &[pair(10), pair(12), vec![0; 1 << 20]].concat());
    assert_eq!(
        recover(&[pair(0), pair(10), large, pair(13)].concat()),
        (vec![], 15)
    );
}

#[test]
fn the_last_batch_survives_the_loss_of_several_batches() {
    let mut bench = Bench::new(LogConfig::default());
    for timestamp in 0..5 {
        bench.append(timestamp, &["0123456789", "b"]);
    }

    mutate(&bench, 0, |bytes| {
        let size = batch_bytes(bytes);
        bytes[size + 70..4 * size].fill(0);
    });

    bench.restart_after_kill();
    assert_eq!(bench.append(5, &["x"]).first_offset, 10);

    for restart in [Bench::restart_after_kill, Bench::restart_cleanly] {
        restart(&mut bench);
        assert_eq!(damaged_offsets(&bench.log), [(2, 8)]);
        assert_eq!(read_from(&bench.log, 8, 300, ReadBound::LogEnd).len(), 3);
    }
}

#[test]
fn the_last_batch_survives_between_damaged_records_and_a_torn_or_preallocated_tail() {
    let mut damaged = pair(2);
    damaged[70] ^= 1;
    for tail in [&pair(6)[..70], &[0; 4096]] {
        let bytes = [&pair(0), &damaged, &pair(4), tail].concat();
        assert_eq!(recover(&bytes), (vec![(2, 4)], 6));
    }
}

#[test]
fn stale_batches_after_damage_are_truncated() {
    for offset in [0, 1000] {
        assert_eq!(
            recover(&[pair(0), vec![0; 100], pair(offset)].concat()),
            (vec![], 2)
        );
    }
}

#[test]
fn batches_in_the_records_of_a_torn_batch_are_ignored() {
    for offset in [2, 3, 10] {
        let outer = containing(2, &[pair(offset), pair(offset + 2)].concat());
        // The last byte is the number of record headers, so the inner batches end before it.
        for lost_bytes in [1, 2, 1 + pair(0).len()] {
            let bytes = [&pair(0), &outer[..outer.len() - lost_bytes]].concat();
            assert_eq!(recover(&bytes), (vec![], 2));
        }
    }
}

#[test]
fn batches_in_the_records_of_a_damaged_batch_are_ignored() {
    // The bytes of the offset, the length, the checksum and the record.
    for (byte, mask) in [(6, 1), (8, 1), (10, 1), (11, 0x80), (18, 1), (63, 1)] {
        let mut outer = containing(2, &[pair(3), pair(5)].concat());
        outer[byte] ^= mask;
        let bytes = [pair(0), outer, pair(3)].concat();
        assert_eq!(recover(&bytes), (vec![(2, 3)], 5), "byte {byte}");
    }
}

#[test]
fn a_checksum_that_matches_inside_a_record_does_not_end_a_torn_batch() {
    let mut outer = containing(2, &pair(3));
    outer.pop();

    let mut header = BatchHeader::parse(&outer).unwrap();
    header.crc = header.compute_crc(&outer[HEADER_BYTES..outer.len() - pair(3).len()]);
    outer[..HEADER_BYTES].copy_from_slice(&header.encode());

    assert_eq!(recover(&[pair(0), outer].concat()), (vec![], 2));
}

#[test]
fn the_lowest_offset_does_not_overflow() {
    let dir = tempfile::tempdir().unwrap();
    let bytes = [pair(100), pair(i64::MIN)].concat();
    std::fs::write(dir.path().join(format!("{:020}.log", 100)), bytes).unwrap();
    let log = open(dir.path(), &Arc::default(), Checkpointed::NOTHING);
    assert_eq!(log.log_end_offset(), 102);
}

/// Returns a message set of magic 0, compressed with gzip.
pub(super) fn legacy_set(offsets: std::ops::Range<i64>) -> Vec<u8> {
    gzip_set(
        offsets.end - 1,
        &offsets.flat_map(legacy_message).collect::<Vec<u8>>(),
    )
}

#[test]
fn legacy_messages_survive_damage_in_an_earlier_one() {
    let mut damaged = legacy_message(1);
    damaged[20] ^= 1;

    for (later, end) in [
        (legacy_message(2), 3),
        ([2, 3].map(legacy_message).concat(), 4),
        (legacy_set(2..5), 5),
    ] {
        let bytes = [legacy_message(0), damaged.clone(), later].concat();
        assert_eq!(recover(&bytes), (vec![(1, 2)], end));
    }
}

#[test]
fn a_compressed_legacy_message_set_can_be_the_last_batch() {
    let mut last = legacy_set(3..6);
    assert_eq!(
        recover(&[legacy_set(0..3), last.clone()].concat()),
        (vec![], 6)
    );

    last[6] ^= 1;
    assert_eq!(recover(&[legacy_set(0..3), last].concat()), (vec![], 3));
}
