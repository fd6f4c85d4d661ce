//! Replication and truncation of messages of magic 0 and 1.

use super::integrity::legacy_message;
use super::last_batches::legacy_set;
use super::*;

/// Returns the offsets 0 to 99: single messages of 26 bytes, alternating with compressed sets of
/// nine.
fn messages() -> Vec<Vec<u8>> {
    let tens = (0..100).step_by(10);
    tens.flat_map(|first| [legacy_message(first), legacy_set(first + 1..first + 10)])
        .collect()
}

fn follower() -> Bench {
    let bench = Bench::new(LogConfig {
        segment_bytes: 300,
        index_interval_bytes: 50,
        ..LogConfig::default()
    });
    bench
        .log
        .append_as_follower(&messages().concat(), 3, 0)
        .unwrap();
    bench
}

fn stored(bench: &Bench) -> Vec<u8> {
    let segments = bench.log.segments();
    let files = segments.iter().map(|segment| segment.log().path());
    files
        .flat_map(|path| std::fs::read(path).unwrap())
        .collect()
}

/// Checks that a read of each offset starts with the message that contains it.
fn assert_readable(bench: &Bench) {
    assert_eq!(stored(bench), messages().concat());
    assert_eq!(
        (bench.log.log_end_offset(), bench.log.latest_epoch()),
        (100, None)
    );

    for offset in 0..100 {
        let read = bench
            .log
            .read(&ReadOptions::new(offset, 1, ReadBound::LogEnd));
        // The header of a compressed set has the offset of its last message.
        let last = if offset % 10 == 0 {
            offset
        } else {
            offset / 10 * 10 + 9
        };
        assert_eq!(read.unwrap().first_offset, last, "offset {offset}");
    }
}

#[test]
fn a_follower_stores_the_messages_unchanged() {
    let mut bench = follower();
    assert!(bench.log.segments().len() > 3);
    assert_readable(&bench);

    bench.restart_after_kill();
    assert_readable(&bench);

    bench.restart_cleanly();
    assert_readable(&bench);
    assert!(bench.log.damaged_ranges().is_empty());
}

#[test]
fn a_segment_starts_at_the_first_offset_of_its_first_set() {
    let bench = Bench::new(LogConfig {
        segment_bytes: 1,
        ..LogConfig::default()
    });
    bench
        .log
        .append_as_follower(&messages()[..4].concat(), 0, 0)
        .unwrap();

    let bases: Vec<i64> = bench
        .log
        .segments()
        .iter()
        .map(|segment| segment.base_offset())
        .collect();
    assert_eq!(bases, [0, 1, 10, 11]);
}

#[test]
fn a_partial_message_at_the_end_of_a_response_is_ignored() {
    let bytes = [0, 1].map(legacy_message).concat();
    for length in 0..=bytes.len() {
        let bench = Bench::new(LogConfig::default());
        bench
            .log
            .append_as_follower(&bytes[..length], 0, 0)
            .unwrap();
        assert_eq!(bench.log.log_end_offset(), length as i64 / 26);
    }
}

#[test]
fn damaged_and_repeated_messages_are_rejected() {
    let bench = follower();
    let mut damaged = legacy_message(100);
    damaged[20] ^= 1;

    let append = |bytes: &[u8]| bench.log.append_as_follower(bytes, 3, 0).unwrap_err();
    assert!(matches!(
        append(&damaged),
        AppendError::Malformed(batch::BatchError::BadCrc)
    ));
    assert!(matches!(
        append(&legacy_set(91..100)),
        AppendError::NotAtLogEnd { .. }
    ));
}

#[test]
fn truncation_removes_a_whole_set() {
    for offset in [41, 45, 49] {
        let mut bench = follower();

        bench.log.truncate_to(offset).unwrap();
        assert_eq!(bench.log.log_end_offset(), 41);

        bench.restart_after_kill();
        bench
            .log
            .append_as_follower(&messages()[9..].concat(), 3, 0)
            .unwrap();
        assert_readable(&bench);
    }
}

#[test]
fn an_empty_log_does_not_start_inside_a_set() {
    let bench = Bench::new(LogConfig::default());
    bench.log.truncate_fully_and_start_at(5).unwrap();

    let error = bench
        .log
        .append_as_follower(&legacy_set(1..10), 0, 0)
        .unwrap_err();
    assert!(matches!(
        error,
        AppendError::NotAtLogEnd {
            found: 1,
            log_end: 5
        }
    ));
}

#[test]
fn offsets_may_have_a_gap_that_no_index_can_span() {
    let mut bench = Bench::new(LogConfig::default());
    let far = 1 << 40;
    let bytes = [
        legacy_message(0),
        legacy_set(far..far + 5),
        legacy_message(far + 5),
    ]
    .concat();

    bench.log.append_as_follower(&bytes, 0, 0).unwrap();
    bench.restart_cleanly();

    let read = bench.log.read(&ReadOptions::new(far, 1, ReadBound::LogEnd));
    assert_eq!(
        (read.unwrap().first_offset, bench.log.segments().len()),
        (far + 4, 2)
    );
}
