//! Records of `__transaction_state`: a single type, with one key per transactional id.
//!
//! The fields follow Kafka's schema. `= x` declares a default, `versions` the versions that contain
//! a field, and `tag` a tagged field. A producer receives a new producer id when the epochs of its
//! id are exhausted. `previous_producer_id` and `next_producer_id` track that change; -1 is none.

use ottla_base::record_schema;
use ottla_base::schema::{Reader, Schema};

use super::{Encoded, KEY_VERSION, RecordError, decode_value, encode, key_to_json, value_to_json};

/// Type number at the start of the key.
const TRANSACTION: i16 = 0;

/// State of a transaction, with the numbers used in the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum State {
    Empty = 0,
    Ongoing = 1,
    PrepareCommit = 2,
    PrepareAbort = 3,
    CompleteCommit = 4,
    CompleteAbort = 5,
}

impl State {
    /// Returns Kafka's name for the state.
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }

    /// Parses the state in a record. Kafka never writes the numbers 6 (Dead) and 7
    /// (PrepareEpochFence). It only uses these states temporarily in memory.
    pub(crate) fn from_number(number: i8) -> Option<Self> {
        Some(match number {
            0 => Self::Empty,
            1 => Self::Ongoing,
            2 => Self::PrepareCommit,
            3 => Self::PrepareAbort,
            4 => Self::CompleteCommit,
            5 => Self::CompleteAbort,
            _ => return None,
        })
    }

    /// Returns whether the outcome is decided, but not all partitions have received their marker.
    pub fn is_prepared(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }

    /// Returns the Prepare state for the given outcome.
    pub(crate) fn prepared(committed: bool) -> Self {
        if committed {
            Self::PrepareCommit
        } else {
            Self::PrepareAbort
        }
    }
}

record_schema! {
    pub struct TransactionKey: versions 0..=0 {
        transactional_id: String;
    }

    /// Complete state of a transactional id. `transaction::state::Transaction` describes the
    /// fields.
    pub struct TransactionValue: versions 0..=1, flexible 1.. {
        producer_id: i64;
        previous_producer_id: i64 = -1, versions 1.., tag 0;
        next_producer_id: i64 = -1, versions 1.., tag 1;
        producer_epoch: i16;
        next_producer_epoch: i16 = -1, versions 1.., tag 3;
        transaction_timeout_ms: i32;
        /// Number of a [`State`].
        transaction_status: i8;
        /// Null if no transaction has been started yet.
        transaction_partitions: Option<Vec<TransactionPartitions>>;
        transaction_last_update_timestamp_ms: i64;
        transaction_start_timestamp_ms: i64;
        client_transaction_version: i16, versions 1.., tag 2;
    }

    pub struct TransactionPartitions {
        topic: String;
        partition_ids: Vec<i32>;
    }
}

impl TransactionValue {
    /// Returns the value as JSON with the name of the state instead of its number, as Kafka's tools
    /// print it.
    fn to_json_with_state_name(&self, version: i16) -> String {
        let number = self.transaction_status;
        let name = match State::from_number(number) {
            Some(state) => state.name().to_owned(),
            None => number.to_string(),
        };

        let with_number = format!(r#""transactionStatus":{number}"#);
        let with_name = format!(r#""transactionStatus":"{name}""#);
        value_to_json(self, version).replacen(&with_number, &with_name, 1)
    }
}

/// A record of `__transaction_state`. Without a value, it is a tombstone.
#[derive(Clone, Debug, PartialEq)]
pub struct TransactionRecord {
    pub key: TransactionKey,
    pub value: Option<TransactionValue>,
}

impl TransactionRecord {
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Self, RecordError> {
        let mut key = Reader::new(key);
        match key.i16()? {
            TRANSACTION => Ok(Self {
                key: TransactionKey::decode(&mut key, KEY_VERSION)?,
                value: decode_value(value)?,
            }),
            unknown => Err(RecordError::UnknownType(unknown)),
        }
    }

    /// Returns key and value as JSON. `value_version` is the version of the encoded value.
    pub fn to_json(&self, value_version: i16) -> (String, Option<String>) {
        let key = key_to_json(TRANSACTION, &self.key);
        let value = self
            .value
            .as_ref()
            .map(|value| value.to_json_with_state_name(value_version));
        (key, value)
    }

    /// Encodes the record. `version` is 0 or 1, depending on the feature `transaction.version`.
    pub fn encode(&self, version: i16) -> Result<Encoded, RecordError> {
        let value = self.value.as_ref().map(|value| (value, version));
        encode(TRANSACTION, &self.key, value)
    }
}
