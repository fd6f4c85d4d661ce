//! Records of the metadata log: all types of Apache Kafka 4.4, and their framing.
//!
//! The value of a record is `uvarint frame version (1), uvarint type, uvarint record version,
//! body`; its key is null. Trailing bytes, other frame versions and unknown types are rejected, as
//! in Kafka: a node that skipped a record would have wrong metadata.

pub mod brokers;
pub mod security;
pub mod settings;
pub mod topics;
pub mod transactions;

use bytes::Bytes;
use ottla_base::schema::{Reader, Schema, SchemaError, Writer};
use ottla_config::shown_broker_value;

pub use brokers::*;
pub use security::*;
pub use settings::*;
pub use topics::*;
pub use transactions::*;

use crate::features::MetadataVersion;
use crate::image::ConfigKind;

const FRAME_VERSION: u32 = 1;

/// Error while decoding or encoding a metadata record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("unknown frame version {0}")]
    UnknownFrame(u32),
    #[error("unknown metadata record type {0}")]
    UnknownType(u32),
    #[error("metadata record of type {kind}: {source}")]
    Body {
        kind: &'static str,
        source: SchemaError,
    },
    #[error("metadata record frame: {0}")]
    Frame(#[from] SchemaError),
}

/// Defines [`Record`] and its dispatch from a list of type codes, variants and record bodies.
macro_rules! records {
    ($($code:literal $variant:ident($body:ident),)*) => {
        /// A record of the metadata log.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Record { $($variant($body),)* }

        impl Record {
            /// Returns Kafka's code for the record type.
            pub fn type_code(&self) -> u32 {
                match self { $(Self::$variant(_) => $code,)* }
            }

            /// Returns Kafka's name for the record type.
            pub fn name(&self) -> &'static str {
                match self { $(Self::$variant(_) => <$body as Schema>::NAME,)* }
            }

            fn decode_body(
                code: u32,
                version: i16,
                reader: &mut Reader<'_>,
            ) -> Result<Self, RecordError> {
                match code {
                    $($code => decode_whole::<$body>(reader, version).map(Self::$variant),)*
                    _ => Err(RecordError::UnknownType(code)),
                }
            }

            fn body_to_json(&self, version: i16) -> String {
                match self {
                    $(Self::$variant(body) => ottla_base::schema::json::to_json(body, version),)*
                }
            }

            fn encode_body(&self, writer: &mut Writer, version: i16) -> Result<(), RecordError> {
                match self {
                    $(Self::$variant(body) => {
                        body.encode(writer, version).map_err(body_error::<$body>)
                    })*
                }
            }
        }

        $(impl From<$body> for Record {
            fn from(body: $body) -> Self {
                Self::$variant(body)
            }
        })*
    };
}

records! {
    0 RegisterBroker(RegisterBrokerRecord),
    1 UnregisterBroker(UnregisterBrokerRecord),
    2 Topic(TopicRecord),
    3 Partition(PartitionRecord),
    4 Config(ConfigRecord),
    5 PartitionChange(PartitionChangeRecord),
    7 FenceBroker(FenceBrokerRecord),
    8 UnfenceBroker(UnfenceBrokerRecord),
    9 RemoveTopic(RemoveTopicRecord),
    10 DelegationToken(DelegationTokenRecord),
    11 UserScramCredential(UserScramCredentialRecord),
    12 FeatureLevel(FeatureLevelRecord),
    14 ClientQuota(ClientQuotaRecord),
    15 ProducerIds(ProducerIdsRecord),
    17 BrokerRegistrationChange(BrokerRegistrationChangeRecord),
    18 AccessControlEntry(AccessControlEntryRecord),
    19 RemoveAccessControlEntry(RemoveAccessControlEntryRecord),
    20 NoOp(NoOpRecord),
    21 ZkMigrationState(ZkMigrationStateRecord),
    22 RemoveUserScramCredential(RemoveUserScramCredentialRecord),
    23 BeginTransaction(BeginTransactionRecord),
    24 EndTransaction(EndTransactionRecord),
    25 AbortTransaction(AbortTransactionRecord),
    26 RemoveDelegationToken(RemoveDelegationTokenRecord),
    27 RegisterController(RegisterControllerRecord),
    28 ClearElr(ClearElrRecord),
    29 UnregisterController(UnregisterControllerRecord),
}

impl Record {
    /// Decodes the value of a log record.
    pub fn decode(value: &[u8]) -> Result<Self, RecordError> {
        Self::decode_versioned(value).map(|(record, _)| record)
    }

    /// Converts the value of a log record to JSON, in the format of Kafka's tools. Unlike them, it
    /// omits secrets.
    pub fn value_to_json(value: &[u8]) -> Result<String, RecordError> {
        let (record, version) = Self::decode_versioned(value)?;
        let kind = upper_snake_case(record.name());
        let data = record.without_secrets().body_to_json(version);
        Ok(format!(
            "{{\"type\":\"{kind}\",\"version\":{version},\"data\":{data}}}"
        ))
    }

    /// Hides the secrets in broker configs and SCRAM credentials.
    ///
    /// The record of a delegation token has no secret: its HMAC is derived from
    /// `delegation.token.secret.key`.
    fn without_secrets(self) -> Self {
        match self {
            Self::Config(mut config) if config.resource_type == ConfigKind::Broker.code() => {
                config.value = config
                    .value
                    .as_deref()
                    .map(|value| shown_broker_value(&config.name, value));
                Self::Config(config)
            }
            Self::UserScramCredential(credential) => {
                Self::UserScramCredential(UserScramCredentialRecord {
                    salt: Bytes::new(),
                    stored_key: Bytes::new(),
                    server_key: Bytes::new(),
                    ..credential
                })
            }
            other => other,
        }
    }

    fn decode_versioned(value: &[u8]) -> Result<(Self, i16), RecordError> {
        let mut reader = Reader::new(value);
        let frame = reader.uvarint()?;
        if frame != FRAME_VERSION {
            return Err(RecordError::UnknownFrame(frame));
        }

        let code = reader.uvarint()?;
        // A version beyond `i16` becomes one that no record supports, so decoding the body rejects
        // it.
        let version = i16::try_from(reader.uvarint()?).unwrap_or(i16::MAX);
        let record = Self::decode_body(code, version, &mut reader)?;
        Ok((record, version))
    }

    /// Encodes the value for the log, in a version that all nodes with this metadata version can
    /// read.
    pub fn encode(&self, metadata_version: MetadataVersion) -> Result<Bytes, RecordError> {
        let version = self.version_for(metadata_version);

        let mut writer = Writer::new();
        writer.uvarint(FRAME_VERSION);
        writer.uvarint(self.type_code());
        writer.uvarint(version.unsigned_abs().into());

        self.encode_body(&mut writer, version)?;
        Ok(writer.into_bytes())
    }

    /// Returns the version in which this record is written.
    fn version_for(&self, metadata_version: MetadataVersion) -> i16 {
        match self {
            Self::RegisterBroker(_) => metadata_version.register_broker_version(),
            Self::BrokerRegistrationChange(change) => change.lowest_version(),
            Self::Partition(_) | Self::PartitionChange(_) => metadata_version.partition_version(),
            // All other record types have only one version.
            _ => 0,
        }
    }
}

/// Decodes the body of a record, which must be followed by no further bytes.
fn decode_whole<T: Schema>(reader: &mut Reader<'_>, version: i16) -> Result<T, RecordError> {
    let body = T::decode(reader, version).map_err(body_error::<T>)?;
    reader.expect_end().map_err(body_error::<T>)?;
    Ok(body)
}

fn body_error<T: Schema>(source: SchemaError) -> RecordError {
    RecordError::Body {
        kind: T::NAME,
        source,
    }
}

/// Converts a name to the form in Kafka's metadata JSON, for example `TopicRecord` to
/// `TOPIC_RECORD`.
fn upper_snake_case(name: &str) -> String {
    let mut converted = String::new();
    for (index, letter) in name.chars().enumerate() {
        if letter.is_ascii_uppercase() && index > 0 {
            converted.push('_');
        }
        converted.push(letter.to_ascii_uppercase());
    }
    converted
}

#[cfg(test)]
mod tests;
