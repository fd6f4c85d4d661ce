//! Bootstrap records: the feature levels and SCRAM users that the first active controller writes to
//! an empty metadata log.
//!
//! `kafka-storage format` writes the bootstrap records to `bootstrap.checkpoint` up to Apache Kafka
//! 4.3, and to the snapshot with end offset 0 since 4.4 (KIP-1170). They are not cluster metadata
//! until a controller has appended them to the log.
//!
//! Early builds of Ottla loaded the records of the snapshot with end offset 0 as metadata and never
//! appended them to the log. Such a log has no feature levels at its start, and Java brokers cannot
//! join the cluster. Only for these logs, the records are still loaded as metadata, and the next
//! leader appends the missing ones.

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::path::Path;

use ottla_metadata::Record;
use ottla_metadata::features;
use ottla_metadata::records::FeatureLevelRecord;
use ottla_storage::ReadBound;

use super::batches::Entry;
use super::snapshot_file::{self, Snapshot, SnapshotError, SnapshotId};
use super::store::{MetadataLog, MetadataLogError, batches};

/// The snapshot that formatting writes.
const FIRST_SNAPSHOT: SnapshotId = SnapshotId {
    end_offset: 0,
    epoch: 0,
};

/// Feature or SCRAM user that a bootstrap record sets. A log record for the same feature or user
/// replaces the bootstrap record.
#[derive(PartialEq, Eq, Hash)]
enum Subject {
    Feature(String),
    /// User name and mechanism.
    ScramUser(String, i8),
}

impl Subject {
    fn of(record: &Record) -> Option<Self> {
        match record {
            Record::FeatureLevel(record) => Some(Self::Feature(record.name.clone())),
            Record::UserScramCredential(record) => {
                Some(Self::ScramUser(record.name.clone(), record.mechanism))
            }
            Record::RemoveUserScramCredential(record) => {
                Some(Self::ScramUser(record.name.clone(), record.mechanism))
            }
            _ => None,
        }
    }
}

impl MetadataLog {
    /// Returns the bootstrap records for an empty log, from the first snapshot if it has any,
    /// otherwise from `bootstrap_file`.
    pub fn bootstrap_records(&self, bootstrap_file: &Path) -> Result<Vec<Record>, SnapshotError> {
        let records = self.first_snapshot()?.records;
        if records.is_empty() {
            Ok(snapshot_file::read(bootstrap_file)?.records)
        } else {
            Ok(records)
        }
    }

    /// Returns the bootstrap records that a non-empty log lacks. Empty unless the log starts
    /// without feature levels.
    pub fn missing_bootstrap_records(&self) -> Result<Vec<Record>, MetadataLogError> {
        let mut records = self.retry(|| self.first_snapshot())?.records;
        if records.is_empty() || !self.begins_without_levels()? {
            return Ok(Vec::new());
        }

        let missing = self.subjects_not_in_log(&records)?;
        records
            .retain(|record| Subject::of(record).is_some_and(|subject| missing.contains(&subject)));
        Ok(records)
    }

    /// Returns the subjects of `records` for which the log has no record.
    fn subjects_not_in_log(
        &self,
        records: &[Record],
    ) -> Result<HashSet<Subject>, MetadataLogError> {
        let mut unseen: HashSet<Subject> = records.iter().filter_map(Subject::of).collect();
        self.for_each_record(|record| {
            if let Some(subject) = Subject::of(record) {
                unseen.remove(&subject);
            }
            if unseen.is_empty() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        Ok(unseen)
    }

    /// Returns whether the log has records, and the first of them is not a feature level.
    pub(super) fn begins_without_levels(&self) -> Result<bool, MetadataLogError> {
        // If the start of the log has been deleted, the snapshot that replaces it has the feature
        // levels.
        if self.log().log_start_offset() > 0 {
            return Ok(false);
        }

        let mut lacks_levels = false;
        self.for_each_record(|record| match record {
            // These can precede the feature levels in a correct log, because the bootstrap records
            // may be written as a transaction, which may be aborted and repeated.
            Record::NoOp(_) | Record::BeginTransaction(_) | Record::AbortTransaction(_) => {
                ControlFlow::Continue(())
            }
            Record::FeatureLevel(_) => ControlFlow::Break(()),
            _ => {
                lacks_levels = true;
                ControlFlow::Break(())
            }
        })?;
        Ok(lacks_levels)
    }

    /// Refuses bootstrap records with levels that this build does not support, before anything is
    /// written to the log.
    pub(super) fn check_levels(dir: &Path, records: &[Record]) -> Result<(), MetadataLogError> {
        let is_supported = |level: &FeatureLevelRecord| match features::find(&level.name) {
            Some(feature) => (feature.min..=feature.max).contains(&level.feature_level),
            None => false,
        };

        for record in records {
            if let Record::FeatureLevel(level) = record
                && !is_supported(level)
            {
                return Err(MetadataLogError::FormattedForNewerRelease {
                    dir: dir.parent().unwrap_or(dir).to_owned(),
                    feature: level.name.clone(),
                    level: level.feature_level,
                });
            }
        }
        Ok(())
    }

    /// Reads the snapshot that formatting has written. Returns an empty one if it does not exist.
    fn first_snapshot(&self) -> Result<Snapshot, SnapshotError> {
        let path = self.dir().join(FIRST_SNAPSHOT.file_name());
        if path.exists() {
            snapshot_file::read(&path)
        } else {
            Ok(Snapshot::default())
        }
    }

    /// Calls `visit` for each metadata record from the log start, including uncommitted ones, until
    /// it breaks.
    fn for_each_record(
        &self,
        mut visit: impl FnMut(&Record) -> ControlFlow<()>,
    ) -> Result<(), MetadataLogError> {
        let mut offset = self.log().log_start_offset();
        while offset < self.log().log_end_offset() {
            let from = offset;
            let bytes = self.read_bytes(offset, ReadBound::LogEnd)?;
            for batch in batches(&bytes) {
                let (header, entries) = batch?;
                for entry in &entries {
                    if let Entry::Record(record) = entry
                        && visit(record).is_break()
                    {
                        return Ok(());
                    }
                }
                offset = header.next_offset();
            }

            // The read returned no complete batch, and repeating it would loop forever.
            if offset <= from {
                return Err(MetadataLogError::Stuck { from });
            }
        }
        Ok(())
    }
}
