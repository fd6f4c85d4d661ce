//! Records of `__share_group_state`: snapshots of the state of a share partition, and updates since
//! the last snapshot.

use std::sync::Arc;

use ottla_base::schema::{Reader, Schema};
pub use ottla_base::share::StateBatch;
use ottla_base::{Uuid, record_schema};

use super::{Encoded, KEY_VERSION, RecordError, decode_value, encode, key_to_json, value_to_json};

const SNAPSHOT: i16 = 0;
const UPDATE: i16 = 1;

record_schema! {
    /// Key of a share partition: group, topic and partition.
    pub struct ShareStateKey: versions 0..=0 {
        group_id: Arc<str>;
        topic_id: Uuid;
        partition: i32;
    }

    pub struct ShareSnapshotValue: versions 0..=0, flexible 0.. {
        snapshot_epoch: i32;
        state_epoch: i32;
        leader_epoch: i32;
        start_offset: i64;
        delivery_complete_count: i32 = -1, tag 0;
        create_timestamp: i64;
        write_timestamp: i64;
        state_batches: Vec<StateBatch>;
    }

    pub struct ShareUpdateValue: versions 0..=0, flexible 0.. {
        snapshot_epoch: i32;
        leader_epoch: i32;
        /// -1 if unchanged.
        start_offset: i64;
        delivery_complete_count: i32 = -1, tag 0;
        state_batches: Vec<StateBatch>;
    }
}

/// A record of `__share_group_state`. Without a value, it is a tombstone.
#[derive(Clone, Debug, PartialEq)]
pub enum ShareStateRecord {
    Snapshot(ShareStateKey, Option<ShareSnapshotValue>),
    Update(ShareStateKey, Option<ShareUpdateValue>),
}

impl ShareStateRecord {
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Self, RecordError> {
        let mut key = Reader::new(key);
        let kind = key.i16()?;
        let mut key = || ShareStateKey::decode(&mut key, KEY_VERSION);
        match kind {
            SNAPSHOT => Ok(Self::Snapshot(key()?, decode_value(value)?)),
            UPDATE => Ok(Self::Update(key()?, decode_value(value)?)),
            unknown => Err(RecordError::UnknownType(unknown)),
        }
    }

    pub fn encode(&self) -> Result<Encoded, RecordError> {
        match self {
            Self::Snapshot(key, value) => {
                encode(SNAPSHOT, key, value.as_ref().map(|value| (value, 0)))
            }
            Self::Update(key, value) => encode(UPDATE, key, value.as_ref().map(|value| (value, 0))),
        }
    }

    /// Returns key and value as JSON. `value_version` is the version of the encoded value.
    pub fn to_json(&self, value_version: i16) -> (String, Option<String>) {
        match self {
            Self::Snapshot(key, value) => (
                key_to_json(SNAPSHOT, key),
                value
                    .as_ref()
                    .map(|value| value_to_json(value, value_version)),
            ),
            Self::Update(key, value) => (
                key_to_json(UPDATE, key),
                value
                    .as_ref()
                    .map(|value| value_to_json(value, value_version)),
            ),
        }
    }
}
