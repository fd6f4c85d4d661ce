//! Tests of concurrent readers and a writer: readers take no lock, but must get complete batches in
//! offset order and only up to their `ReadBound`.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

/// Reads repeatedly from the start until stopped, and returns the number of complete passes.
fn read_on(log: &Log, stop: &AtomicBool, bound: ReadBound) -> u32 {
    let mut rounds = 0;
    while !stop.load(Ordering::Relaxed) || rounds == 0 {
        let mut next = log.log_start_offset();
        loop {
            let read = match log.read(&ReadOptions::new(next, 700, bound)) {
                Ok(read) => read,
                // Retention removed the segment before the read.
                Err(ReadError::OffsetOutOfRange { log_start, .. }) if log_start > next => break,
                Err(error) => panic!("{error}"),
            };
            assert!(read.last_stable_offset <= read.high_watermark);
            let Some(slice) = read.slice else { break };

            let bytes = bytes_of(&slice);
            for (offset, value) in records_in(&bytes) {
                if offset >= next {
                    assert_eq!(value.parse(), Ok(offset), "a record at another's offset");
                    assert_eq!(offset, next, "a record was left out");
                    next = offset + 1;
                }
            }
            assert!(bound == ReadBound::LogEnd || next <= log.high_watermark());
        }

        let _ = log
            .offset_for_timestamp(next / 2, Blocking::Allowed)
            .unwrap();
        rounds += 1;
    }
    rounds
}

#[test]
fn readers_and_a_writer_do_not_disturb_each_other() {
    let bench = Bench::new(LogConfig {
        segment_bytes: 3000,
        retention_bytes: 20_000,
        ..small()
    });
    let log = &bench.log;
    let stop = &AtomicBool::new(false);

    let rounds = std::thread::scope(|scope| {
        let bounds = [
            ReadBound::HighWatermark,
            ReadBound::LogEnd,
            ReadBound::LastStable,
        ];
        let readers = bounds.map(|bound| scope.spawn(move || read_on(log, stop, bound)));

        // The value of each record is its offset.
        for i in 0..6000i64 {
            let end = log.log_end_offset();
            let values = [end.to_string(), (end + 1).to_string()];
            let batch = batch_of(i, &[&values[0], &values[1]]);
            produce(log, batch, 0).unwrap();

            if i % 3 == 0 {
                log.raise_high_watermark(log.log_end_offset());
            }
            match i % 500 {
                100 => drop(log.apply_retention(i).unwrap()),
                200 => log.release(),
                400 => log.close_unused_files().unwrap(),
                300 => log.flush().unwrap(),
                _ => {}
            }
        }

        stop.store(true, Ordering::Relaxed);
        readers
            .into_iter()
            .map(|reader| reader.join().unwrap())
            .sum::<u32>()
    });

    assert!(rounds >= 3);
    assert!(log.log_start_offset() > 0);
}

#[test]
fn flushes_that_wait_share_one_sync() {
    let bench = Bench::new(small());
    let log = &bench.log;
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for i in 0..50 {
                    let info = produce(log, batch_of(i, &["x"]), 0).unwrap();
                    log.flush().unwrap();
                    assert!(log.recovery_point() > info.last_offset);
                }
            });
        }
    });

    assert_eq!((log.log_end_offset(), log.recovery_point()), (200, 200));
}

#[test]
fn the_last_stable_offset_is_never_inside_an_open_transaction() {
    let bench = Bench::new(LogConfig::default());
    let stop = AtomicBool::new(false);

    // Each transaction has a record at an even offset, and then its marker.
    let observe = || {
        while !stop.load(Ordering::Relaxed) {
            let stable = bench.log.last_stable_offset();
            assert!(
                stable % 2 == 0 || stable < bench.log.high_watermark(),
                "{stable}"
            );
        }
    };
    let write = || {
        for epoch in 0..3000 {
            transactions::data(&bench, 1, epoch, 0, &["x"], true).unwrap();
            transactions::end(&bench, 1, epoch + 1, crate::batch::control::EndTxn::Abort);
        }
    };

    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(observe);
        }
        let written = scope.spawn(write).join();
        stop.store(true, Ordering::Relaxed);
        written.unwrap();
    });
}
