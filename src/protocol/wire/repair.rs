//! DescribeRepairs and AlterRepairs, two requests that only Ottla has. They serve `ottla scrub`,
//! `ottla repair` and `ottla tier status` (`docs/developing/repair.md`). A broker announces them
//! with the tagged field `TAG` in its ApiVersions response, and their headers have no tagged
//! fields.
//!
//! DescribeRepairs has an empty body. The body of AlterRepairs is an [`Action`] as JSON. The
//! response to both is an error code of two bytes and a [`Status`] as JSON.
//!
//! - A *scrub* reads logs to find damaged batches and indexes. An operator can start one. A
//!   background *pass* is the periodic scrub of a whole log directory.
//! - A *repair* replaces a damaged range by the records of another replica. If no replica has them,
//!   an operator can *accept the loss*, which drops these offsets.
//! - The *quarantine* of a log directory keeps the files that the broker has replaced or truncated
//!   and that may still contain valid records.
//! - The *tier* is the remote storage of tiered topics (KIP-405).

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ottla_base::ErrorCode;
use serde::{Deserialize, Serialize};

use crate::peer_call::PeerResponseBody;
use crate::{Body, PeerRequest, WireError, activity};

pub const DESCRIBE_KEY: i16 = activity::KEY + 1;
pub const ALTER_KEY: i16 = activity::KEY + 2;
pub const VERSION: i16 = 0;
/// Tag of an empty field in the ApiVersions response, which announces both requests.
pub const TAG: i32 = DESCRIBE_KEY as i32;
/// Maximum number of entries in [`Status::damage`].
pub const DAMAGED_RANGES_MAX: usize = 10_000;
/// Maximum number of entries in [`Status::quarantine`].
pub const QUARANTINED_FILES_MAX: usize = 1000;
/// Maximum number of entries in [`Status::stalls`].
pub const STALLS_MAX: usize = 1000;

const ACTION_BYTES_MAX: usize = 1 << 20;
const STATUS_BYTES_MAX: usize = 8 << 20;

/// DescribeRepairs, which requests the [`Status`] of a broker.
pub struct DescribeRepairsRequest;

/// AlterRepairs, which starts a scrub or accepts a loss of records.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Starts a scrub of these topics, or of all if the list is empty. Cancels the previous one.
    Scrub { topics: Vec<String> },
    /// Drops the records of a range in the state [`DamageState::Lost`].
    AcceptLoss(Offsets),
}

/// A range of offsets in a partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Offsets {
    pub topic: String,
    pub partition: i32,
    pub first_offset: i64,
    pub last_offset: i64,
}

/// Damage, repairs, scrubs and tiered storage of one broker. The counters start at 0 with the
/// process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub damage: Vec<Damage>,
    /// Number of ranges beyond [`DAMAGED_RANGES_MAX`].
    pub omitted_damage: usize,
    /// The newest files in the quarantines of the log directories.
    pub quarantine: Vec<QuarantinedFile>,
    /// Number of files beyond [`QUARANTINED_FILES_MAX`].
    pub omitted_quarantine: usize,
    pub repaired_segments: u64,
    /// Number of offsets whose records were dropped because of damage.
    pub dropped_offsets: u64,

    /// Time since the end of the last background pass, or since the start of the first pass if none
    /// has ended. It is the maximum over the log directories. `None` if background passes are
    /// disabled.
    pub pass_age_ms: Option<i64>,
    /// Whether all log directories have had a complete pass.
    pub has_complete_pass: bool,
    /// Whether `pass_age_ms` exceeds twice the configured interval.
    pub is_pass_overdue: bool,
    /// The latest scrub that [`Action::Scrub`] has started.
    pub scrub: Option<Scrub>,

    pub remote_topics: Vec<RemoteTopic>,

    /// Log directories that reject writes, with the paths of DescribeLogDirs.
    pub full_dirs: Vec<String>,
    /// Log directories in which a write has not returned for several seconds.
    pub hanging_dirs: Vec<String>,
    /// Followers that do not catch up, at most [`STALLS_MAX`].
    pub stalls: Vec<Stall>,

    /// Number of replicas that the metadata assigns to the broker.
    pub replicas: usize,
    /// Number of replicas beyond which the controller refuses new partitions for the broker
    /// (`ottla.broker.max.replicas`). `None` if the broker has no limit.
    pub replicas_max: Option<usize>,
}

/// A follower that repeatedly fails to get past an offset. There are two possible causes:
///
/// - The batch at the offset has a later leader epoch than the partition, so the follower must not
///   append it.
/// - The leader sends batches and then reports that they diverge, so the follower truncates its log
///   to the same offset again and again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stall {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    /// The leader epoch of the batch if that is the cause, or `None` if truncation is the cause.
    pub later_epoch: Option<i32>,
}

/// State of a tiered topic on one broker. [`Self::totals`] combines the states of several brokers.
///
/// The counts and sizes cover the partitions that the broker leads. The sizes are those of the
/// segment files, before they are compressed for remote storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RemoteTopic {
    pub topic: String,
    pub partitions: u64,
    pub local_bytes: u64,
    pub remote_bytes: u64,
    pub remote_segments: u64,
    pub copy_lag_bytes: u64,
    /// Why the copies, the deletions or the reads of a partition fail repeatedly.
    pub error: Option<String>,
    /// Whether the topic has `max.message.bytes=0`, as it does during a restore.
    pub is_closed: bool,
    /// Delayed work on any replica, including followers. A broker reports one entry for each kind
    /// of work.
    pub waits: Vec<RemoteWait>,
}

impl RemoteTopic {
    /// Adds up the states that several brokers have reported. Returns one entry for each topic,
    /// sorted by name.
    pub fn totals(parts: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut topics = BTreeMap::<String, Self>::new();
        for part in parts {
            let total = topics.entry(part.topic.clone()).or_default();
            total.add(part);
        }
        topics.into_values().collect()
    }

    /// Adds the figures of the same topic on another broker. The first error is kept.
    fn add(&mut self, part: Self) {
        *self = Self {
            topic: part.topic,
            partitions: self.partitions.saturating_add(part.partitions),
            local_bytes: self.local_bytes.saturating_add(part.local_bytes),
            remote_bytes: self.remote_bytes.saturating_add(part.remote_bytes),
            remote_segments: self.remote_segments.saturating_add(part.remote_segments),
            copy_lag_bytes: self.copy_lag_bytes.saturating_add(part.copy_lag_bytes),
            error: self.error.take().or(part.error),
            is_closed: self.is_closed || part.is_closed,
            waits: self.waits.drain(..).chain(part.waits).collect(),
        };
    }
}

/// Work that has waited for remote storage or for an open transaction for more than a few seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RemoteWait {
    /// The kind of work: `copy`, `deletion`, `read`, `follower` or `transaction`.
    pub kind: String,
    /// Number of affected partitions on the broker.
    pub partitions: u64,
    /// Describes the longest of their waits: its partition, broker, duration and cause.
    pub message: String,
}

/// A damaged range of a replica, and the state of its repair.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    #[serde(flatten)]
    pub offsets: Offsets,
    pub state: DamageState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DamageState {
    Repairing,
    /// A replica that may have the records is unreachable, or the broker cannot write the segment.
    Waiting,
    /// No replica has an intact copy.
    Lost,
}

/// A segment file that the broker has taken from a log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QuarantinedFile {
    pub topic: String,
    pub partition: i32,
    /// Path on the broker.
    pub path: String,
    /// `repair`, `recovery`, `overlap`, `reconciliation` or `truncation`.
    pub reason: String,
    pub size_bytes: u64,
    pub age_ms: i64,
}

/// Progress and findings of a scrub.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Scrub {
    pub id: i64,
    pub is_complete: bool,
    pub replicas: u64,
    pub read_bytes: u64,
    pub findings: Vec<Finding>,
    /// Number of findings beyond the limit of the list, or in topics that the client may not
    /// describe.
    pub omitted_findings: u64,
    pub offline_log_dirs: Vec<String>,
}

/// Damage that a scrub has found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    #[serde(flatten)]
    pub offsets: Offsets,
    /// For example `damaged_batch` or `time_index`.
    pub kind: String,
}

/// The response to both requests.
pub struct StatusResponse {
    pub error_code: i16,
    /// Empty after an error.
    pub status: Status,
}

impl PeerRequest for DescribeRepairsRequest {
    const KEY: i16 = DESCRIBE_KEY;
    const VERSION_MAX: i16 = VERSION;
    type Response = StatusResponse;

    fn write_body(&self, _version: i16, _frame: &mut BytesMut) -> Result<(), WireError> {
        Ok(())
    }
}

impl PeerRequest for Action {
    const KEY: i16 = ALTER_KEY;
    const VERSION_MAX: i16 = VERSION;
    type Response = StatusResponse;

    fn write_body(&self, _version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        serde_json::to_writer(frame.writer(), self).map_err(WireError::unencodable)
    }
}

impl PeerResponseBody for StatusResponse {
    const CHECKS_LENGTHS: bool = true;

    fn decode_response(_version: i16, body: &mut Bytes) -> Result<Self, WireError> {
        let error_code = body.try_get_i16().map_err(|_| WireError::Truncated)?;
        if body.len() > STATUS_BYTES_MAX {
            let reason = format!("status of {} bytes", body.len());
            return Err(WireError::Malformed(reason));
        }

        let status = serde_json::from_slice(body).map_err(WireError::malformed)?;
        Ok(Self { error_code, status })
    }
}

/// Decodes the body of AlterRepairs. Returns `None` if it is invalid or too large.
pub fn decode_action(body: &[u8]) -> Option<Action> {
    if body.len() > ACTION_BYTES_MAX {
        return None;
    }
    serde_json::from_slice(body).ok()
}

/// Encodes the body of a response.
pub fn encode_response(error: ErrorCode, status: &Status) -> Result<Body, WireError> {
    let mut body = error.code().to_be_bytes().to_vec();
    serde_json::to_writer(&mut body, status).map_err(WireError::unencodable)?;
    Ok(Body::from(Bytes::from(body)))
}
