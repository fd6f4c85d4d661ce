//! Settings of tiered storage (KIP-405).
//!
//! Ottla reads the settings of Aiven's `RemoteStorageManager` (prefix `rsm.config.`) and of Kafka's
//! topic-based metadata manager (prefix `rlmm.config.`). `ottla.tiered.url` replaces the keys that
//! select the plugin, the backend and the bucket.
//!
//! The plugin splits a segment into chunks, which it compresses and encrypts separately. It
//! encrypts a segment with a data key, and stores that key encrypted with an RSA key pair. Custom
//! metadata is data that the plugin adds to Kafka's record of a remote segment.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use crate::broker::BrokerConfig;
use crate::error::SettingError;
use crate::keys::{self, Topic};
use crate::settings::Settings;
use crate::value::split_list;

const PLUGIN: &str = "io.aiven.kafka.tieredstorage.RemoteStorageManager";
const BACKEND_PACKAGE: &str = "io.aiven.kafka.tieredstorage.storage.";
const DEFAULT_CREDENTIALS_PROVIDER: &str =
    "software.amazon.awssdk.auth.credentials.DefaultCredentialsProvider";

/// A read downloads whole chunks if they are compressed or encrypted.
const DEFAULT_CHUNK_BYTES: i64 = 1 << 20;
const CHUNK_BYTES_MAX: i64 = (1 << 30) - 1;

const UPLOAD_BYTES_PER_SECOND_MIN: i64 = 1 << 20;

/// Value of `local.retention.ms` and `local.retention.bytes` that refers to the total retention.
pub(crate) const SAME_AS_TOTAL_RETENTION: i64 = -2;

/// An entry in the configs of a CreateTopics request that sets the first leader epoch, for
/// `ottla tier restore`. It is not stored.
pub const INITIAL_LEADER_EPOCH: &str = "ottla.initial.leader.epoch";

/// The keys of the plugin, without their prefix. An entry that ends with a dot matches all keys
/// that start with it.
const PLUGIN_KEYS: &[&str] = &[
    "chunk.size",
    "compression.enabled",
    "compression.heuristic.enabled",
    "custom.metadata.fields.include",
    "encryption.enabled",
    "encryption.key.pair.id",
    "encryption.key.pairs",
    "encryption.key.pairs.",
    "fetch.",
    "key.prefix",
    "key.prefix.mask",
    "metrics.",
    "segment.format",
    "upload.rate.limit.bytes.per.second",
    "storage.backend.class",
    "storage.overwrite.enabled",
    "storage.root",
    "storage.aws.access.key.id",
    "storage.aws.certificate.check.enabled",
    "storage.aws.checksum.check.enabled",
    "storage.aws.credentials.file",
    "storage.aws.credentials.provider.class",
    "storage.aws.secret.access.key",
    "storage.aws.session.token",
    "storage.s3.api.call.attempt.timeout",
    "storage.s3.api.call.timeout",
    "storage.s3.bucket.name",
    "storage.s3.endpoint.url",
    "storage.s3.legacy.md5.plugin.enabled",
    "storage.s3.multipart.upload.part.size",
    "storage.s3.path.style.access.enabled",
    "storage.s3.region",
    "storage.s3.storage.class",
    "storage.gcs.bucket.name",
    "storage.gcs.credentials.default",
    "storage.gcs.credentials.json",
    "storage.gcs.credentials.path",
    "storage.gcs.endpoint.url",
    "storage.gcs.resumable.upload.chunk.size",
    "storage.azure.account.key",
    "storage.azure.account.name",
    "storage.azure.connection.string",
    "storage.azure.container.name",
    "storage.azure.endpoint.url",
    "storage.azure.sas.token",
    "storage.azure.upload.block.size",
];

/// Returns whether the plugin defines the key, which has no prefix.
pub(crate) fn is_plugin_key(key: &str) -> bool {
    PLUGIN_KEYS
        .iter()
        .any(|&defined| key == defined || (defined.ends_with('.') && key.starts_with(defined)))
}

/// The object store that holds the remote segments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Backend {
    S3 {
        bucket: String,
    },
    Gcs {
        bucket: String,
    },
    Azure {
        container: String,
    },
    /// A directory. It is created if `ottla.tiered.url` names it, but not if `storage.root` does.
    FileSystem {
        root: PathBuf,
        creates_root: bool,
    },
}

/// The PEM files of an RSA key pair that encrypts data keys.
#[derive(Clone, Debug)]
pub struct KeyPairFiles {
    pub id: String,
    /// Name and value of the setting.
    pub public: (String, PathBuf),
    pub private: (String, PathBuf),
}

/// The optional fields of the custom metadata of a segment. The values are their tags.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CustomField {
    RemoteSize = 0,
    ObjectPrefix = 1,
    ObjectKey = 2,
}

/// Settings with which `__remote_log_metadata` is created.
#[derive(Clone, Copy, Debug)]
pub struct MetadataTopicSettings {
    pub partitions: i32,
    pub replication_factor: i16,
    pub min_insync_replicas: i64,
    pub retention_ms: i64,
}

/// The validated settings of tiered storage on a broker.
#[derive(Clone, Debug)]
pub struct TieredSettings {
    pub backend: Backend,
    /// The start of all object keys. No separator is added to it.
    pub key_prefix: String,

    pub chunk_bytes: u32,
    pub compresses: bool,
    /// Whether segments are compressed only if their first batch is not.
    pub uses_compression_heuristic: bool,

    /// The key pair for new segments. The other ones are only used for reading.
    pub encryption_key_id: Option<String>,
    pub key_pairs: Vec<KeyPairFiles>,

    pub custom_fields: Vec<CustomField>,
    /// `i64::MAX` if uploads are not limited.
    pub upload_bytes_per_second: i64,
    pub metadata_topic: MetadataTopicSettings,
}

/// Formats the bucket and the key prefix as a URL.
impl fmt::Display for TieredSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.backend {
            Backend::S3 { bucket } => write!(f, "s3://{bucket}"),
            Backend::Gcs { bucket } => write!(f, "gs://{bucket}"),
            Backend::Azure { container } => write!(f, "az://{container}"),
            Backend::FileSystem { root, .. } => write!(f, "file://{}", root.display()),
        }?;
        write!(f, "/{}", self.key_prefix)
    }
}

/// The settings below the prefix of a plugin.
pub struct PluginSettings<'a> {
    config: &'a BrokerConfig,
    prefix: String,
}

impl<'a> PluginSettings<'a> {
    /// Returns the settings of the remote storage manager.
    pub fn of_storage(config: &'a BrokerConfig) -> Self {
        let prefix = config.get(keys::REMOTE_LOG_STORAGE_MANAGER_IMPL_PREFIX);
        Self { config, prefix }
    }

    /// Returns the settings of the metadata manager, below `remote.log.metadata.`.
    pub fn of_metadata(config: &'a BrokerConfig) -> Self {
        let prefix =
            config.get(keys::REMOTE_LOG_METADATA_MANAGER_IMPL_PREFIX) + "remote.log.metadata.";
        Self { config, prefix }
    }

    /// Returns the trimmed value, or `None` if it is missing or blank.
    pub fn get(&self, key: &str) -> Option<&'a str> {
        let value = self.config.raw_value(&format!("{}{key}", self.prefix));
        value.map(str::trim).filter(|value| !value.is_empty())
    }

    /// Returns an error with the full name and the location of the setting.
    pub fn error(&self, key: &str, why: impl ToString) -> SettingError {
        self.config
            .locate(SettingError::new(format!("{}{key}", self.prefix), why))
    }

    /// Returns a value that is `true` or `false`, or `None` if it is not set.
    pub fn flag(&self, key: &str) -> Result<Option<bool>, SettingError> {
        let Some(text) = self.get(key) else {
            return Ok(None);
        };

        match text.to_ascii_lowercase().parse() {
            Ok(flag) => Ok(Some(flag)),
            Err(_) => Err(self.error(key, "must be true or false")),
        }
    }

    /// Returns a number in the given range, or `None` if it is not set.
    pub fn number(
        &self,
        key: &str,
        range: RangeInclusive<i64>,
    ) -> Result<Option<i64>, SettingError> {
        let Some(text) = self.get(key) else {
            return Ok(None);
        };

        match text.parse() {
            Ok(number) if range.contains(&number) => Ok(Some(number)),
            _ => {
                let why = format!("must be a number from {} to {}", range.start(), range.end());
                Err(self.error(key, why))
            }
        }
    }

    fn required(&self, key: &str) -> Result<&'a str, SettingError> {
        self.get(key)
            .ok_or_else(|| self.error(key, "is required for tiered storage"))
    }

    fn list(&self, key: &str) -> Vec<String> {
        split_list(self.get(key).unwrap_or_default())
    }
}

impl TieredSettings {
    /// Returns `None` if tiered storage is disabled, or if the node is not a broker.
    pub fn of(config: &BrokerConfig) -> Result<Option<Self>, SettingError> {
        if !config.is_broker || !config.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE) {
            return Ok(None);
        }

        let storage = PluginSettings::of_storage(config);
        check_supported(config, &storage)?;

        let (backend, url_prefix) = match config.get(keys::OTTLA_TIERED_URL) {
            Some(url) => backend_of_url(&url, &storage)?,
            None => (backend_of_plugin(&storage)?, String::new()),
        };
        let key_prefix = url_prefix + storage.get("key.prefix").unwrap_or_default();

        let key_pairs: Vec<_> = storage
            .list("encryption.key.pairs")
            .into_iter()
            .map(|id| key_pair(id, &storage))
            .collect::<Result<_, _>>()?;
        let chunk_bytes = storage.number("chunk.size", 1..=CHUNK_BYTES_MAX)?;
        let upload_rate = storage.number(
            "upload.rate.limit.bytes.per.second",
            UPLOAD_BYTES_PER_SECOND_MIN..=i64::MAX,
        )?;
        let compresses = storage.flag("compression.enabled")?;
        let uses_compression_heuristic = storage.flag("compression.heuristic.enabled")?;

        Ok(Some(Self {
            backend,
            key_prefix,
            chunk_bytes: chunk_bytes.unwrap_or(DEFAULT_CHUNK_BYTES) as u32,
            compresses: compresses.unwrap_or(false),
            uses_compression_heuristic: uses_compression_heuristic.unwrap_or(false),
            encryption_key_id: encryption_key_id(&storage, &key_pairs)?,
            key_pairs,
            custom_fields: custom_fields(&storage)?,
            upload_bytes_per_second: upload_rate.unwrap_or(i64::MAX),
            metadata_topic: metadata_topic(config)?,
        }))
    }
}

/// Rejects plugins and formats whose remote segments Ottla would not find.
fn check_supported(
    config: &BrokerConfig,
    storage: &PluginSettings<'_>,
) -> Result<(), SettingError> {
    let other_class = |key: &'static str, class: &str, supported: &str| {
        let why = format!(
            "Ottla cannot read the data of the class {class}, only that of {supported}. Keep this \
             node on Apache Kafka while it has replicas of tiered topics"
        );
        Err(SettingError::new(key, why))
    };

    let storage_key = keys::REMOTE_LOG_STORAGE_MANAGER_CLASS_NAME;
    match config.get(storage_key) {
        Some(class) if class != PLUGIN => return other_class(storage_key.name(), &class, PLUGIN),
        None if config.get(keys::OTTLA_TIERED_URL).is_none() => {
            let why =
                "is required for tiered storage, for example s3://bucket/prefix or file:///path";
            return Err(SettingError::new(keys::OTTLA_TIERED_URL.name(), why));
        }
        _ => {}
    }

    // The default is Kafka's topic-based metadata manager.
    let metadata_key = keys::REMOTE_LOG_METADATA_MANAGER_CLASS_NAME;
    let class = config.get(metadata_key);
    if let Some(default) = metadata_key.def.default.value()
        && class != default
    {
        return other_class(metadata_key.name(), &class, default);
    }

    for (key, supported) in [
        ("segment.format", "kafka"),
        (
            "storage.aws.credentials.provider.class",
            DEFAULT_CREDENTIALS_PROVIDER,
        ),
    ] {
        if let Some(value) = storage.get(key)
            && !value.eq_ignore_ascii_case(supported)
        {
            return Err(storage.error(key, format!("Ottla supports only {supported}")));
        }
    }

    Ok(())
}

/// Returns the backend and the key prefix.
fn backend_of_url(
    url: &str,
    storage: &PluginSettings<'_>,
) -> Result<(Backend, String), SettingError> {
    let invalid = |why: &str| SettingError::new(keys::OTTLA_TIERED_URL.name(), why);

    if storage.get("storage.backend.class").is_some() {
        let why = "cannot be combined with ottla.tiered.url";
        return Err(storage.error("storage.backend.class", why));
    }

    let malformed = || {
        invalid(
            "must be s3://bucket/prefix, gs://bucket/prefix, az://container/prefix or file:///path",
        )
    };

    // `file:///path` has no host. Its whole path is the root, so it has no key prefix.
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    if scheme == "file" {
        let backend = directory_backend(rest).ok_or_else(malformed)?;
        return Ok((backend, String::new()));
    }

    // Credentials or a query would become part of the bucket name or of each object key, and these
    // appear in messages.
    let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.contains(['@', ':']) || rest.contains('?') {
        return Err(invalid(
            "must be a URL without credentials or a query. Put them into the rsm.config.storage \
             settings",
        ));
    }

    let backend = bucket_backend(scheme, bucket).ok_or_else(malformed)?;
    let key_prefix = match path.trim_end_matches('/') {
        "" => String::new(),
        path => format!("{path}/"),
    };
    Ok((backend, key_prefix))
}

/// Returns `None` unless the path is absolute and names a directory below `/`.
fn directory_backend(path: &str) -> Option<Backend> {
    if !path.starts_with('/') || path.trim_matches('/').is_empty() {
        return None;
    }

    Some(Backend::FileSystem {
        root: PathBuf::from(path),
        creates_root: true,
    })
}

/// Returns `None` if the URL scheme is unknown or the name of the bucket is empty.
fn bucket_backend(scheme: &str, bucket: &str) -> Option<Backend> {
    if bucket.is_empty() {
        return None;
    }

    let bucket = bucket.to_owned();
    match scheme {
        "s3" => Some(Backend::S3 { bucket }),
        "gs" => Some(Backend::Gcs { bucket }),
        "az" => Some(Backend::Azure { container: bucket }),
        _ => None,
    }
}

/// Returns the backend that the settings of Aiven's plugin select.
fn backend_of_plugin(storage: &PluginSettings<'_>) -> Result<Backend, SettingError> {
    const KEY: &str = "storage.backend.class";

    let required = |key| storage.required(key).map(str::to_owned);
    Ok(match storage.required(KEY)?.strip_prefix(BACKEND_PACKAGE) {
        Some("s3.S3Storage") => Backend::S3 {
            bucket: required("storage.s3.bucket.name")?,
        },
        Some("gcs.GcsStorage") => Backend::Gcs {
            bucket: required("storage.gcs.bucket.name")?,
        },
        Some("azure.AzureBlobStorage") => Backend::Azure {
            container: required("storage.azure.container.name")?,
        },
        Some("filesystem.FileSystemStorage") => Backend::FileSystem {
            root: required("storage.root")?.into(),
            creates_root: false,
        },
        _ => {
            return Err(storage.error(
                KEY,
                "Ottla supports only S3Storage, GcsStorage, AzureBlobStorage and FileSystemStorage",
            ));
        }
    })
}

fn key_pair(id: String, storage: &PluginSettings<'_>) -> Result<KeyPairFiles, SettingError> {
    let file = |kind| -> Result<_, SettingError> {
        let key = format!("encryption.key.pairs.{id}.{kind}.key.file");
        let path = PathBuf::from(storage.required(&key)?);
        Ok((key, path))
    };

    let public = file("public")?;
    let private = file("private")?;
    Ok(KeyPairFiles {
        id,
        public,
        private,
    })
}

/// Returns the id of the key pair for new segments, or `None` if encryption is disabled.
fn encryption_key_id(
    storage: &PluginSettings<'_>,
    pairs: &[KeyPairFiles],
) -> Result<Option<String>, SettingError> {
    const KEY: &str = "encryption.key.pair.id";

    if storage.flag("encryption.enabled")? != Some(true) {
        return Ok(None);
    }

    let id = storage.required(KEY)?;
    // An encrypted data key is stored as `id:key`, and split at the first colon.
    if id.contains(':') || pairs.iter().all(|pair| pair.id != id) {
        let why = "must be one of encryption.key.pairs, and must not contain a colon";
        return Err(storage.error(KEY, why));
    }

    Ok(Some(id.to_owned()))
}

/// Returns the selected fields in the order of their tags, without duplicates.
fn custom_fields(storage: &PluginSettings<'_>) -> Result<Vec<CustomField>, SettingError> {
    const KEY: &str = "custom.metadata.fields.include";

    let mut fields = BTreeSet::new();
    for name in storage.list(KEY) {
        let field = match name.as_str() {
            "REMOTE_SIZE" => CustomField::RemoteSize,
            "OBJECT_PREFIX" => CustomField::ObjectPrefix,
            "OBJECT_KEY" => CustomField::ObjectKey,
            _ => {
                let why = "must be a list of REMOTE_SIZE, OBJECT_PREFIX and OBJECT_KEY";
                return Err(storage.error(KEY, why));
            }
        };
        fields.insert(field);
    }

    Ok(fields.into_iter().collect())
}

fn metadata_topic(config: &BrokerConfig) -> Result<MetadataTopicSettings, SettingError> {
    // The defaults of Kafka's topic-based metadata manager.
    const DEFAULT_PARTITIONS: i64 = 50;
    const DEFAULT_REPLICATION_FACTOR: i16 = 3;
    const DEFAULT_MIN_ISR: i16 = 2;

    const PARTITIONS_MAX: i64 = 100_000;
    const UNLIMITED: i64 = -1;

    let metadata = PluginSettings::of_metadata(config);
    let replication_factor =
        metadata.number("topic.replication.factor", 1..=i64::from(i16::MAX))?;
    let partitions = metadata.number("topic.num.partitions", 1..=PARTITIONS_MAX)?;
    let min_isr = metadata.number("topic.min.isr", 1..=i64::from(i32::MAX))?;
    let retention_ms = metadata.number("topic.retention.ms", UNLIMITED..=i64::MAX)?;

    let replication_factor = match replication_factor {
        Some(factor) => factor as i16,
        // A cluster that is set up with only the URL may have fewer than three brokers.
        None if config.get(keys::OTTLA_TIERED_URL).is_some() => {
            config.get(keys::OFFSETS_TOPIC_REPLICATION_FACTOR)
        }
        None => DEFAULT_REPLICATION_FACTOR,
    };

    Ok(MetadataTopicSettings {
        partitions: partitions.unwrap_or(DEFAULT_PARTITIONS) as i32,
        replication_factor,
        // The default must not exceed the replication factor, which can be 1.
        min_insync_replicas: min_isr.unwrap_or(replication_factor.min(DEFAULT_MIN_ISR).into()),
        retention_ms: retention_ms.unwrap_or(UNLIMITED),
    })
}

/// The limits of a tiered topic, either in milliseconds or in bytes. References to other settings
/// are resolved, and −1 means no limit.
#[derive(Clone, Copy, Debug)]
pub struct TierLimits {
    pub retention: i64,
    /// How much of the log the broker keeps on its own disks.
    pub local_retention: i64,
    /// How far the copy to remote storage is delayed (KIP-1241).
    pub copy_lag: i64,
}

impl TierLimits {
    pub fn of_time(topic: &impl Settings<Topic>) -> Self {
        Self::resolve(
            topic.get(keys::topic::RETENTION_MS),
            topic.get(keys::topic::LOCAL_RETENTION_MS),
            topic.get(keys::topic::REMOTE_COPY_LAG_MS),
        )
    }

    pub fn of_size(topic: &impl Settings<Topic>) -> Self {
        Self::resolve(
            topic.get(keys::topic::RETENTION_BYTES),
            topic.get(keys::topic::LOCAL_RETENTION_BYTES),
            topic.get(keys::topic::REMOTE_COPY_LAG_BYTES),
        )
    }

    /// Replaces the special values. Any negative retention means no limit, and becomes -1. A local
    /// retention of -2 means the total retention. A copy lag of -1 means the local retention.
    fn resolve(retention: i64, local: i64, lag: i64) -> Self {
        let retention = retention.max(-1);
        let local_retention = if local == SAME_AS_TOTAL_RETENTION {
            retention
        } else {
            local
        };
        let copy_lag = if lag < 0 { local_retention } else { lag };

        Self {
            retention,
            local_retention,
            copy_lag,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_config;

    fn settings(values: &[(&str, &str)]) -> Result<TieredSettings, String> {
        let config = test_config::load(&[], values, None).map_err(|error| format!("{error:?}"))?;
        Ok(TieredSettings::of(&config).unwrap().unwrap())
    }

    #[test]
    fn a_url_is_sufficient() {
        let of_url = |url| {
            settings(&[("ottla.tiered.url", url)]).map(|found| (found.backend, found.key_prefix))
        };
        let bucket = || "b".to_owned();

        assert_eq!(
            of_url("s3://b/x/y/"),
            Ok((Backend::S3 { bucket: bucket() }, "x/y/".into()))
        );
        assert_eq!(
            of_url("gs://b"),
            Ok((Backend::Gcs { bucket: bucket() }, String::new()))
        );

        assert_eq!(
            of_url("file:///tmp/x").unwrap().0,
            Backend::FileSystem {
                root: "/tmp/x".into(),
                creates_root: true
            }
        );

        for url in [
            "b",
            "s3://",
            "file://tmp/x",
            "file:///",
            "ftp://b",
            "s3://user:hush@b",
            "s3://user:hu/sh@b",
            "az://b/x?sig=hush",
        ] {
            assert!(
                of_url(url)
                    .unwrap_err()
                    .contains("ottla.tiered.url: must be"),
                "{url}"
            );
        }
    }

    #[test]
    fn misspelled_settings_of_the_plugin_cause_a_warning() {
        for (key, is_known) in [
            ("rsm.config.encryption.enable", false),
            ("rsm.config.storage.s3.endpoint", false),
            ("rsm.config.storage.s3.region", true),
            ("rsm.config.fetch.chunk.cache.size", true),
        ] {
            let config =
                test_config::load(&[], &[("ottla.tiered.url", "s3://b"), (key, "x")], None)
                    .unwrap();
            let warns = config.notices().iter().any(|warning| warning.contains(key));
            assert_eq!(warns, !is_known, "{key}");
        }
    }

    #[test]
    fn settings_with_a_custom_prefix_cause_no_warning() {
        let key = "own.storage.s3.region";
        let settings = [
            ("remote.log.storage.manager.impl.prefix", "own."),
            (key, "x"),
        ];
        let config = test_config::load(&[], &settings, None).unwrap();
        assert!(!config.notices().iter().any(|warning| warning.contains(key)));
    }

    #[test]
    fn unsupported_settings_are_refused() {
        for (key, value) in [
            (
                "remote.log.storage.manager.class.name",
                "com.example.Manager",
            ),
            (
                "remote.log.metadata.manager.class.name",
                "com.example.Manager",
            ),
            ("rsm.config.segment.format", "iceberg"),
            (
                "rsm.config.storage.aws.credentials.provider.class",
                "com.example.Provider",
            ),
            ("rsm.config.storage.backend.class", "com.example.Storage"),
            ("rsm.config.chunk.size", "0"),
            ("rsm.config.compression.enabled", "yes"),
            ("rsm.config.custom.metadata.fields.include", "SIZE"),
            ("rlmm.config.remote.log.metadata.topic.num.partitions", "0"),
        ] {
            let error = settings(&[("ottla.tiered.url", "s3://b"), (key, value)]).unwrap_err();
            assert!(error.contains(&format!("--override: {key}: ")), "{error}");
        }
    }
}
