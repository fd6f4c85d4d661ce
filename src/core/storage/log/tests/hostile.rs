//! Tests with corrupted files: flipped bits, truncated, extended and missing files. Opening the log
//! must succeed or return an error, all batches that are read must have valid checksums, and
//! nothing may panic.

use std::os::unix::fs::FileExt;

use campaign_size::campaign_size;
use proptest::prelude::*;
use proptest::sample::Index;

use super::*;
use crate::batch::AnyBatch;

#[derive(Clone, Debug)]
enum Mutation {
    Flip { at: Index, bit: u8 },
    Overwrite { at: Index, bytes: Vec<u8> },
    Cut { at: Index },
    Append { bytes: Vec<u8> },
    Empty,
    Remove,
}

fn mutation() -> impl Strategy<Value = Mutation> {
    let bytes = || proptest::collection::vec(any::<u8>(), 1..40);
    prop_oneof![
        4 => (any::<Index>(), 0u8..8).prop_map(|(at, bit)| Mutation::Flip { at, bit }),
        2 => (any::<Index>(), bytes()).prop_map(|(at, bytes)| Mutation::Overwrite { at, bytes }),
        2 => any::<Index>().prop_map(|at| Mutation::Cut { at }),
        1 => bytes().prop_map(|bytes| Mutation::Append { bytes }),
        1 => Just(Mutation::Empty),
        1 => Just(Mutation::Remove),
    ]
}

fn mutate(path: &Path, mutation: &Mutation) {
    let Ok(mut bytes) = std::fs::read(path) else {
        return;
    };

    match mutation {
        Mutation::Remove => return std::fs::remove_file(path).unwrap(),
        Mutation::Empty => bytes.clear(),
        Mutation::Append { bytes: more } => bytes.extend(more),
        _ if bytes.is_empty() => return,
        Mutation::Flip { at, bit } => {
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
        }
        Mutation::Overwrite { at, bytes: new } => {
            let at = at.index(bytes.len());
            for (to, from) in bytes[at..].iter_mut().zip(new) {
                *to = *from;
            }
        }
        Mutation::Cut { at } => bytes.truncate(at.index(bytes.len())),
    }

    std::fs::write(path, bytes).unwrap();
}

/// Reads all records, skipping damaged ranges, and calls all other look-up methods.
fn exercise(log: &Log) {
    let mut next = log.log_start_offset();
    while next < log.log_end_offset() {
        match log.read(&ReadOptions::new(next, 1 << 20, ReadBound::LogEnd)) {
            Ok(read) => match read.slice {
                Some(slice) => next = last_offset_of(&slice).max(next) + 1,
                None => break,
            },
            Err(ReadError::Corrupt { next_offset, .. }) => {
                assert!(next_offset > next);
                next = next_offset;
            }
            Err(_) => break,
        }
    }

    let _ = log.offset_for_timestamp(1_795_266_205_000, Blocking::Allowed);
    let _ = log.max_timestamp_offset(Blocking::Allowed);
    let _ = log.aborted_transactions(0, i64::MAX);
    let _ = log.active_producers();
    let _ = log.end_offset_for_epoch(0);
}

/// Checks the checksums of the complete batches in `slice`. Returns their last offset, or -1 if
/// there are none.
fn last_offset_of(slice: &ottla_base::FileSlice) -> i64 {
    let mut bytes = vec![0; slice.len];
    let _ = slice.file.read_exact_at(&mut bytes, slice.position);

    let mut rest = &bytes[..];
    let mut last = -1;
    while let Ok(batch) = AnyBatch::parse(rest)
        && let Some((whole, behind)) = rest.split_at_checked(batch.size_bytes())
    {
        assert!(batch.crc_is_valid(whole), "damage was served");
        last = batch.last_offset();
        rest = behind;
    }
    last
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(campaign_size(50, 150)))]

    #[test]
    fn no_file_can_do_worse_than_an_error(
        mutations in proptest::collection::vec((any::<Index>(), mutation()), 1..6),
        clean_shutdown: bool,
    ) {
        let dir = golden::copy(|_| true);
        let names = files(dir.path(), "");
        for (which, mutation) in &mutations {
            mutate(&names[which.index(names.len())], mutation);
        }

        let known = Checkpointed { clean_shutdown, high_watermark: 202, ..Checkpointed::NOTHING };
        if let Ok(log) = try_open(Disk::new(dir.path()), &Arc::new(golden::config()), known) {
            exercise(&log);

            let batch = batch_of(0, &["goes on"]);
            if let Ok(info) = produce(&log, batch, 1) {
                log.raise_high_watermark(info.last_offset + 1);
                let options = ReadOptions::new(info.first_offset, 1 << 20, ReadBound::LogEnd);
                let read = log.read(&options).unwrap();
                prop_assert_eq!(read.first_offset, info.first_offset);
            }

            let _ = log.apply_retention(i64::MAX / 2);
            log.close().unwrap();
        }
    }
}
