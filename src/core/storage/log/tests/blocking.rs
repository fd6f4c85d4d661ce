//! Tests of look-ups that must not block.

use ottla_base::platform::evict;

use super::transactions::{data, end};
use super::*;
use crate::StorageError;
use crate::batch::Codec;
use crate::batch::control::EndTxn;
use crate::segment::Segment;

type Close = fn(&Segment);
type LookUp = fn(&Log, Blocking) -> Result<String, StorageError>;

const FILES: [(&str, Close); 4] = [
    ("log", |segment| segment.log().close()),
    ("offset index", |segment| segment.offset_index().release()),
    ("time index", |segment| segment.time_index().release()),
    ("transaction index", |segment| {
        segment.txn_index().file().close()
    }),
];

/// Look-ups, and the files that they need.
const LOOKUPS: [(LookUp, &[&str]); 4] = [
    (
        |log, blocking| read(log, ReadBound::LogEnd, blocking),
        &["log", "offset index"],
    ),
    (
        |log, blocking| read(log, ReadBound::LastStable, blocking),
        &["log", "offset index", "transaction index"],
    ),
    (
        |log, blocking| Ok(format!("{:?}", log.offset_for_timestamp(1010, blocking)?)),
        &["log", "offset index", "time index"],
    ),
    (
        |log, blocking| Ok(format!("{:?}", log.max_timestamp_offset(blocking)?)),
        &["log", "offset index", "time index"],
    ),
];

fn read(log: &Log, bound: ReadBound, blocking: Blocking) -> Result<String, StorageError> {
    let options = ReadOptions {
        blocking,
        ..ReadOptions::new(10, 250, bound)
    };
    match log.read(&options) {
        Ok(read) => {
            let slice = read.slice.map(|slice| (slice.position, slice.len));
            Ok(format!(
                "{} {slice:?} {:?}",
                read.first_offset, read.aborted
            ))
        }
        Err(ReadError::Storage(error)) => Err(error),
        Err(error) => panic!("{error}"),
    }
}

/// Returns a log with several segments and an aborted transaction. The latest timestamp is in the
/// middle.
fn several_segments() -> Bench {
    let bench = Bench::new(small());
    data(&bench, 1, 0, 0, &["a0"], true).unwrap();
    for n in 1..20 {
        bench.append(1000 + n, &["0123456789"]);
    }
    end(&bench, 1, 1, EndTxn::Abort);
    for _ in 0..20 {
        bench.append(1000, &["0123456789"]);
    }
    bench
}

#[test]
fn lookups_without_blocking_fail_until_the_files_are_open() {
    let mut bench = several_segments();
    for (look_up, needed) in LOOKUPS {
        let expected = look_up(&bench.log, Blocking::Allowed).unwrap();
        let assert_would_block = |log: &Log, missing: &str| {
            let found = look_up(log, Blocking::Forbidden);
            assert!(
                matches!(found, Err(StorageError::WouldBlock)),
                "{missing}: {found:?}"
            );
            assert_eq!(look_up(log, Blocking::Allowed).unwrap(), expected);
        };

        for (name, close) in FILES {
            for segment in bench.log.segments().iter() {
                close(segment);
            }
            if needed.contains(&name) {
                assert_would_block(&bench.log, name);
            }
            assert_eq!(look_up(&bench.log, Blocking::Forbidden).unwrap(), expected);
        }

        bench.restart_cleanly();
        assert_would_block(&bench.log, "all");
        assert_eq!(look_up(&bench.log, Blocking::Forbidden).unwrap(), expected);
    }
}

#[test]
fn lookups_without_blocking_fail_if_data_is_not_in_the_page_cache() {
    let bench = several_segments();
    for (look_up, _) in LOOKUPS {
        let expected = look_up(&bench.log, Blocking::Allowed).unwrap();
        for segment in bench.log.segments().iter() {
            let file = segment.open_log().unwrap();
            evict(&file).unwrap();
        }

        match look_up(&bench.log, Blocking::Forbidden) {
            Err(StorageError::WouldBlock) => {}
            // The file system does not evict data on request.
            found => assert_eq!(found.unwrap(), expected),
        }
        assert_eq!(look_up(&bench.log, Blocking::Allowed).unwrap(), expected);
    }
}

#[test]
fn batches_are_only_decompressed_if_blocking_is_allowed() {
    let bench = Bench::new(small());
    let options = BatchOptions {
        codec: Codec::Lz4,
        ..BatchOptions::default()
    };
    let batch = built(options, 5, &["a", "b"]);
    produce(&bench.log, batch, 0).unwrap();

    let find = |blocking| bench.log.offset_for_timestamp(5, blocking);
    assert!(matches!(
        find(Blocking::Forbidden),
        Err(StorageError::WouldBlock)
    ));
    assert_eq!(find(Blocking::Allowed).unwrap().unwrap().offset, 0);
}
