//! Splits the records of one operation into batches that the log accepts.

use ottla_metadata::{MetadataVersion, Record, RecordError};

use crate::metadata_log::batches::BATCH_BYTES_MAX;

/// Maximum number of records per batch, as in Kafka.
const RECORDS_PER_BATCH_MAX: usize = 10_000;
/// Upper limit of a record's overhead in a batch besides its value: length, attributes, deltas and
/// counts.
const RECORD_OVERHEAD_BYTES: usize = 32;

/// Splits the records into batches. If there is more than one, they must be written as a metadata
/// transaction. Fails if a record cannot be encoded, before anything is appended.
pub(super) fn split_into_batches(
    records: &[Record],
    version: MetadataVersion,
) -> Result<Vec<&[Record]>, RecordError> {
    let mut batches = Vec::new();
    // The current batch consists of the first `count` records of `rest`.
    let mut rest = records;
    let mut count = 0;
    let mut size_bytes = 0;

    for record in records {
        let record_bytes = record.encode(version)?.len() + RECORD_OVERHEAD_BYTES;
        // Batches are filled to half of the largest size that Kafka accepts. Only a single large
        // record can exceed that.
        let is_full =
            count == RECORDS_PER_BATCH_MAX || size_bytes + record_bytes > BATCH_BYTES_MAX / 2;
        if is_full && let Some((batch, remaining)) = rest.split_at_checked(count) {
            batches.push(batch);
            rest = remaining;
            count = 0;
            size_bytes = 0;
        }

        count += 1;
        size_bytes += record_bytes;
    }

    if !rest.is_empty() {
        batches.push(rest);
    }
    Ok(batches)
}

#[cfg(test)]
mod tests {
    use ottla_metadata::records::{ConfigRecord, NoOpRecord};

    use super::*;

    fn config(value_bytes: usize) -> Record {
        ConfigRecord {
            value: Some("x".repeat(value_bytes)),
            ..ConfigRecord::default()
        }
        .into()
    }

    fn lengths(records: &[Record]) -> Vec<usize> {
        let batches = split_into_batches(records, MetadataVersion::LATEST).unwrap();
        assert_eq!(batches.concat(), records);
        batches.iter().map(|batch| batch.len()).collect()
    }

    #[test]
    fn batches_are_limited_by_records_and_by_bytes() {
        assert_eq!(lengths(&[]), Vec::<usize>::new());

        let no_ops = |count| vec![Record::from(NoOpRecord {}); count];
        assert_eq!(lengths(&no_ops(1)), vec![1]);
        assert_eq!(lengths(&no_ops(10_000)), vec![10_000]);
        assert_eq!(lengths(&no_ops(20_001)), vec![10_000, 10_000, 1]);

        let large = vec![config(30_000); 300];
        let cut = lengths(&large);
        assert!(
            cut.len() > 1 && cut.iter().all(|count| count * 30_000 < BATCH_BYTES_MAX),
            "{cut:?}"
        );
    }

    #[test]
    fn oversized_values_are_rejected() {
        assert!(split_into_batches(&[config(32_767)], MetadataVersion::LATEST).is_ok());
        assert!(split_into_batches(&[config(32_768)], MetadataVersion::LATEST).is_err());
    }
}
