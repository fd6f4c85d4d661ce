//! Collects inconsistencies between indexes and logs, and between consecutive offsets. They are
//! printed after all files.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

/// The problems of one kind, by file. Each consists of the two offsets or timestamps that conflict.
type Pairs = BTreeMap<PathBuf, Vec<(i64, i64)>>;

#[derive(Default)]
pub(super) struct Problems {
    index_mismatches: Pairs,
    time_mismatches: Pairs,
    times_out_of_order: Pairs,
    offsets_not_found: Pairs,
    non_consecutive: Pairs,
}

impl Problems {
    /// Records that the index entry for `index_offset` points to a batch with a different last
    /// offset.
    pub fn index_mismatch(&mut self, file: &Path, index_offset: i64, log_offset: i64) {
        add(&mut self.index_mismatches, file, (index_offset, log_offset));
    }

    /// Records that the timestamp of a time index entry is not the largest one in its batch.
    pub fn time_mismatch(&mut self, file: &Path, index_time: i64, log_time: i64) {
        add(&mut self.time_mismatches, file, (index_time, log_time));
    }

    /// Records that the timestamp of a time index entry is not above that of the previous entry.
    pub fn time_out_of_order(&mut self, file: &Path, index_time: i64, previous: i64) {
        add(&mut self.times_out_of_order, file, (index_time, previous));
    }

    /// Records that no batch ends at the offset of a time index entry. `log_offset` is the last
    /// offset of the next batch, or −1 if there is none.
    pub fn offset_not_found(&mut self, file: &Path, index_offset: i64, log_offset: i64) {
        add(
            &mut self.offsets_not_found,
            file,
            (index_offset, log_offset),
        );
    }

    /// Records that the offsets of two adjacent records do not differ by 1.
    pub fn non_consecutive(&mut self, file: &Path, first: i64, second: i64) {
        add(&mut self.non_consecutive, file, (first, second));
    }
}

fn add(pairs: &mut Pairs, file: &Path, pair: (i64, i64)) {
    let path = std::path::absolute(file).unwrap_or_else(|_| file.to_path_buf());
    pairs.entry(path).or_default().push(pair);
}

/// Prints the problems of one kind. As in Kafka's tool, the problems of each file are listed in
/// reverse order.
fn section(
    f: &mut fmt::Formatter<'_>,
    pairs: &Pairs,
    title: &str,
    line: fn(i64, i64) -> String,
) -> fmt::Result {
    for (path, pairs) in pairs {
        writeln!(f, "{title}{}", path.display())?;
        for (first, second) in pairs.iter().rev() {
            writeln!(f, "{}", line(*first, *second))?;
        }
    }
    Ok(())
}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        section(
            f,
            &self.index_mismatches,
            "Mismatches in :",
            |index, log| format!("  Index offset: {index}, log offset: {log}"),
        )?;

        section(
            f,
            &self.time_mismatches,
            "Found timestamp mismatch in :",
            |index, log| format!("  Index timestamp: {index}, log timestamp: {log}"),
        )?;

        section(
            f,
            &self.times_out_of_order,
            "Found out of order timestamp in :",
            |index, previous| {
                format!("  Index timestamp: {index}, Previously indexed timestamp: {previous}")
            },
        )?;

        section(
            f,
            &self.offsets_not_found,
            "The following indexed offsets are not found in :",
            |offset, found| format!("Indexed offset: {offset}, found log offset: {found}"),
        )?;

        section(
            f,
            &self.non_consecutive,
            "Non-consecutive offsets in ",
            |first, second| format!("  {first} is followed by {second}"),
        )
    }
}
