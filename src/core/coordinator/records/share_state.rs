//! Records of `__share_group_state`: snapshots of the state of a share partition, and updates since
//! the last snapshot.
//!
//! A *share partition* is a topic partition as read by one share group (KIP-932). Its state is the
//! start offset and the delivery states of the records after it. `delivery_complete_count` is the
//! number of these records whose delivery is complete, or -1 if that is unknown.
//!
//! The snapshot epoch numbers the snapshots of a share partition. The state epoch and the leader
//! epoch fence writes from before a reset of the state and from previous partition leaders.

use std::sync::Arc;

use ottla_base::schema::{Reader, Schema};
pub use ottla_base::share::StateBatch;
use ottla_base::{Uuid, record_schema};

use super::{Encoded, KEY_VERSION, RecordError, decode_value, encode, key_to_json, value_to_json};

// Type numbers at the start of the key.
const SNAPSHOT: i16 = 0;
const UPDATE: i16 = 1;

/// Both types of values have a single version.
const VALUE_VERSION: i16 = 0;

record_schema! {
    /// Key of a share partition: group, topic and partition.
    pub struct ShareStateKey: versions 0..=0 {
        group_id: Arc<str>;
        topic_id: Uuid;
        partition: i32;
    }

    /// Complete state of a share partition.
    pub struct ShareSnapshotValue: versions 0..=0, flexible 0.. {
        snapshot_epoch: i32;
        state_epoch: i32;
        leader_epoch: i32;
        start_offset: i64;
        delivery_complete_count: i32 = -1, tag 0;
        /// Time of the first snapshot with this content.
        create_timestamp: i64;
        /// Differs from `create_timestamp` if the unchanged state was written again.
        write_timestamp: i64;
        state_batches: Vec<StateBatch>;
    }

    /// Change to the state in the snapshot with the same `snapshot_epoch`.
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
    pub fn key(&self) -> &ShareStateKey {
        match self {
            Self::Snapshot(key, _) | Self::Update(key, _) => key,
        }
    }

    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Self, RecordError> {
        let mut reader = Reader::new(key);
        match reader.i16()? {
            SNAPSHOT => {
                let key = ShareStateKey::decode(&mut reader, KEY_VERSION)?;
                Ok(Self::Snapshot(key, decode_value(value)?))
            }
            UPDATE => {
                let key = ShareStateKey::decode(&mut reader, KEY_VERSION)?;
                Ok(Self::Update(key, decode_value(value)?))
            }
            unknown => Err(RecordError::UnknownType(unknown)),
        }
    }

    pub fn encode(&self) -> Result<Encoded, RecordError> {
        match self {
            Self::Snapshot(key, value) => {
                let value = value.as_ref().map(|value| (value, VALUE_VERSION));
                encode(SNAPSHOT, key, value)
            }
            Self::Update(key, value) => {
                let value = value.as_ref().map(|value| (value, VALUE_VERSION));
                encode(UPDATE, key, value)
            }
        }
    }

    /// Returns key and value as JSON. `version` is the version of the encoded value.
    pub fn to_json(&self, version: i16) -> (String, Option<String>) {
        match self {
            Self::Snapshot(key, value) => {
                let value = value.as_ref().map(|value| value_to_json(value, version));
                (key_to_json(SNAPSHOT, key), value)
            }
            Self::Update(key, value) => {
                let value = value.as_ref().map(|value| value_to_json(value, version));
                (key_to_json(UPDATE, key), value)
            }
        }
    }
}
