//! Dumps `.log` files and metadata snapshots: their batches and, if requested, the records.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use ottla_base::Uuid;
use ottla_base::ids::uuid_to_string;
use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;
use ottla_storage::batch::control::{ControlRecord, EndTxn, LeaderChange, Voter, VoterEndpoint};
use ottla_storage::batch::{self, AnyBatch, BatchHeader, Codec, Record, TimestampType};
use ottla_storage::batch_iter::{BatchIter, PositionedBatch};

use super::Dump;
use super::decoders::quoted;

impl Dump<'_> {
    /// Prints the batches of a file, up to the first invalid one or to `--max-bytes`.
    pub(super) fn log(&mut self, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        let file_bytes = file.metadata()?.len();
        let end = file_bytes.min(self.options.max_bytes);

        let mut batches = BatchIter::headers(&file, 0, end);
        let mut previous_offset = None;
        while let Some(Ok(positioned)) = batches.next_header() {
            let mut bytes = vec![0; positioned.batch.size_bytes()];
            file.read_exact_at(&mut bytes, positioned.position)?;

            self.batch_line(&positioned, &bytes)?;
            if self.prints_records() {
                previous_offset = self.records(path, &positioned.batch, &bytes, previous_offset)?;
            }
        }

        // A batch that `--max-bytes` has cut off is not invalid.
        let is_whole_file = end == file_bytes;
        if is_whole_file && batches.position() < file_bytes {
            let invalid_bytes = file_bytes - batches.position();
            let name = ottla_storage::names::file_name(path);
            writeln!(
                self.out,
                "Found {invalid_bytes} invalid bytes at the end of {name}"
            )?;
        }
        Ok(())
    }

    /// Prints the header of a batch, and whether its checksum is valid.
    fn batch_line(&mut self, positioned: &PositionedBatch, bytes: &[u8]) -> io::Result<()> {
        let batch = &positioned.batch;
        match batch {
            AnyBatch::Current(header) => write!(self.out, "{}", batch_fields(header))?,
            AnyBatch::Legacy(_) => write!(self.out, "offset: {}", batch.last_offset())?,
        }

        let position = positioned.position;
        let timestamp_type = timestamp_type_name(batch);
        let max_timestamp = batch.max_timestamp();
        let size = batch.size_bytes();
        let (magic, codec, crc) = match batch {
            AnyBatch::Current(header) => (header.magic, header.codec(), header.crc),
            AnyBatch::Legacy(header) => (header.magic, header.codec(), header.crc),
        };
        writeln!(
            self.out,
            " position: {position} {timestamp_type}: {max_timestamp} size: {size} magic: {magic} \
 compresscodec: {} crc: {crc} isvalid: {}",
            codec.map_or("unknown", codec_name),
            batch.crc_is_valid(bytes)
        )
    }

    /// Prints the records of a batch and returns the offset of the last one. `previous_offset` is
    /// that of the preceding record in the file, if any. A gap between two offsets is reported at
    /// the end of the run.
    fn records(
        &mut self,
        path: &Path,
        batch: &AnyBatch,
        bytes: &[u8],
        mut previous_offset: Option<i64>,
    ) -> io::Result<Option<i64>> {
        let records =
            batch::records(bytes, DECOMPRESSED_BATCH_BYTES_MAX).map_err(io::Error::other)?;

        for record in records {
            let record = record.map_err(io::Error::other)?;
            if let Some(previous) = previous_offset
                && record.offset.checked_sub(1) != Some(previous)
            {
                self.problems.non_consecutive(path, previous, record.offset);
            }

            previous_offset = Some(record.offset);
            self.record(batch, &record)?;
        }

        Ok(previous_offset)
    }

    /// Prints the line of a record: its metadata, its key and its value, as far as the options
    /// select them.
    fn record(&mut self, batch: &AnyBatch, record: &Record) -> io::Result<()> {
        let is_control = matches!(batch, AnyBatch::Current(header) if header.is_control());

        // The first part that is printed starts with a bar, and the others with a space.
        let mut prefix = "| ";

        if !self.options.skip_record_metadata {
            write!(self.out, "{prefix}{}", record_fields(batch, record))?;
            if is_control {
                write!(self.out, "{}", control_fields(record))?;
            }
            prefix = " ";
        }

        if self.prints_contents() && !is_control {
            let (key, value) = self.contents(record);
            if let Some(key) = key {
                write!(self.out, "{prefix}key: {key}")?;
                prefix = " ";
            }
            if let Some(value) = value {
                write!(self.out, "{prefix}payload: {value}")?;
            }
        }

        writeln!(self.out)
    }
}

fn batch_fields(header: &BatchHeader) -> String {
    let horizon = match header.delete_horizon_ms() {
        Some(horizon_ms) => format!("OptionalLong[{horizon_ms}]"),
        None => "OptionalLong.empty".to_owned(),
    };
    format!(
        "baseOffset: {} lastOffset: {} count: {} baseSequence: {} lastSequence: {} producerId: {} \
         producerEpoch: {} partitionLeaderEpoch: {} isTransactional: {} isControl: {} \
         deleteHorizonMs: {horizon}",
        header.base_offset,
        header.last_offset(),
        header.record_count,
        header.base_sequence,
        header.last_sequence(),
        header.producer_id,
        header.producer_epoch,
        header.leader_epoch,
        header.is_transactional(),
        header.is_control(),
    )
}

fn record_fields(batch: &AnyBatch, record: &Record) -> String {
    let mut line = format!(
        "offset: {} {}: {} keySize: {} valueSize: {}",
        record.offset,
        timestamp_type_name(batch),
        record.timestamp,
        nullable_size(record.key.as_ref()),
        nullable_size(record.value.as_ref())
    );

    // The message formats before magic 2 have neither sequences nor headers.
    if let AnyBatch::Current(header) = batch {
        let keys: Vec<_> = record
            .headers
            .iter()
            .map(|(key, _)| String::from_utf8_lossy(&key).into_owned())
            .collect();
        line.push_str(&format!(
            " sequence: {} headerKeys: [{}]",
            sequence_of(header, record.offset),
            keys.join(",")
        ));
    }

    line
}

/// Returns the size of a key or a value, or −1 if it is null.
fn nullable_size(bytes: Option<&Bytes>) -> i64 {
    match bytes {
        Some(bytes) => i64::try_from(bytes.len()).unwrap_or(i64::MAX),
        None => -1,
    }
}

/// Returns the sequence of a record: the base sequence plus its index, with wraparound after 31
/// bits. Returns -1 for a batch without sequences, whose producer is not idempotent.
fn sequence_of(header: &BatchHeader, offset: i64) -> i64 {
    if header.base_sequence < 0 {
        return -1;
    }
    (i64::from(header.base_sequence) + offset - header.base_offset) & i64::from(i32::MAX)
}

/// Describes a control record: a transaction marker, or a record of the KRaft protocol as JSON.
fn control_fields(record: &Record) -> String {
    let key = record.key.as_deref().unwrap_or_default();
    let value = record.value.as_deref().unwrap_or_default();

    match ControlRecord::parse(key, value) {
        Ok(ControlRecord::EndTxn {
            kind,
            coordinator_epoch,
        }) => {
            let kind = match kind {
                EndTxn::Abort => "ABORT",
                EndTxn::Commit => "COMMIT",
            };
            format!(" endTxnMarker: {kind} coordinatorEpoch: {coordinator_epoch}")
        }
        Ok(ControlRecord::LeaderChange(change)) => {
            format!(" LeaderChange: {}", leader_change(&change))
        }
        Ok(ControlRecord::SnapshotHeader {
            last_contained_log_timestamp,
        }) => format!(
            " SnapshotHeader \
             {{\"version\":0,\"lastContainedLogTimestamp\":{last_contained_log_timestamp}}}"
        ),
        Ok(ControlRecord::SnapshotFooter) => " SnapshotFooter {\"version\":0}".to_owned(),
        Ok(ControlRecord::KRaftVersion(version)) => {
            format!(" KRaftVersion {{\"version\":0,\"kRaftVersion\":{version}}}")
        }
        Ok(ControlRecord::KRaftVoters(voters)) => format!(" KRaftVoters {}", kraft_voters(&voters)),
        Ok(ControlRecord::Unknown(kind)) => format!(" controlType: UNKNOWN({kind})"),
        Err(error) => format!(" controlType: unreadable ({error})"),
    }
}

fn leader_change(change: &LeaderChange) -> String {
    // Version 1 of the record added the directory ids (KIP-853).
    let voter = |&(id, directory_id): &(i32, Uuid)| match change.version {
        0 => format!("{{\"voterId\":{id}}}"),
        _ => format!(
            "{{\"voterId\":{id},\"voterDirectoryId\":\"{}\"}}",
            uuid_to_string(directory_id)
        ),
    };
    let voters: Vec<_> = change.voters.iter().map(voter).collect();
    let granting_voters: Vec<_> = change.granting_voters.iter().map(voter).collect();

    format!(
        "{{\"version\":{},\"leaderId\":{},\"voters\":[{}],\"grantingVoters\":[{}]}}",
        change.version,
        change.leader_id,
        voters.join(","),
        granting_voters.join(",")
    )
}

fn kraft_voters(voters: &[Voter]) -> String {
    let voters: Vec<_> = voters.iter().map(kraft_voter).collect();
    format!("{{\"version\":0,\"voters\":[{}]}}", voters.join(","))
}

fn kraft_voter(voter: &Voter) -> String {
    let endpoints: Vec<_> = voter.endpoints.iter().map(voter_endpoint).collect();
    format!(
        "{{\"voterId\":{},\"voterDirectoryId\":\"{}\",\"endpoints\":[{}],\
         \"kRaftVersionFeature\":{{\"minSupportedVersion\":{},\"maxSupportedVersion\":{}}}}}",
        voter.id,
        uuid_to_string(voter.directory_id),
        endpoints.join(","),
        voter.kraft_version_min,
        voter.kraft_version_max
    )
}

fn voter_endpoint(endpoint: &VoterEndpoint) -> String {
    format!(
        "{{\"name\":{},\"host\":{},\"port\":{}}}",
        quoted(&endpoint.name),
        quoted(&endpoint.host),
        endpoint.port
    )
}

fn timestamp_type_name(batch: &AnyBatch) -> &'static str {
    let timestamp_type = match batch {
        AnyBatch::Current(header) => header.timestamp_type(),
        // Messages of magic 0 have no timestamp.
        AnyBatch::Legacy(header) if header.magic == 0 => return "NoTimestampType",
        AnyBatch::Legacy(header) => header.timestamp_type(),
    };

    match timestamp_type {
        TimestampType::CreateTime => "CreateTime",
        TimestampType::LogAppendTime => "LogAppendTime",
    }
}

fn codec_name(codec: Codec) -> &'static str {
    match codec {
        Codec::None => "none",
        other => other.name(),
    }
}
