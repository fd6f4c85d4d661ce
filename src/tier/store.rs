//! The objects of remote segments. All errors name the key.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{
    Attribute, Attributes, ObjectStore, ObjectStoreExt as _, PutMultipartOptions, PutOptions, WriteMultipart,
};
use ottla_base::ids::{random_id, uuid_to_string};
use ottla_base::{TopicIdPartition, TopicPartition};
use ottla_config::tiered::{Backend, PluginSettings, TieredSettings};
use ottla_config::{BrokerConfig, SettingError, keys};
use rsa::pkcs8::{DecodePrivateKey as _, DecodePublicKey as _};
use rsa::{PrivateKey, PublicKey};

use crate::error::{Result, TierError};
use crate::format::encryption::KeyRing;
use crate::format::records::ObjectName;
use crate::segments::RemoteSegment;
use crate::{backend, blocking};

pub const LOG: &str = "log";
pub const INDEXES: &str = "indexes";
pub const MANIFEST: &str = "rsm-manifest";

/// Size of the parts of an upload. Smaller objects take one request.
pub const PART_BYTES: usize = 8 << 20;
pub const PARTS_IN_FLIGHT: usize = 2;
/// The chunk sizes take up to 10 MiB before they are compressed.
const MANIFEST_BYTES_MAX: u64 = 16 << 20;
const MESSAGE_CHARS_MAX: usize = 600;

/// The object store of a broker, with its settings and keys.
pub struct RemoteStore {
    objects: Arc<dyn ObjectStore>,
    attributes: Attributes,
    pub(crate) settings: TieredSettings,
    pub(crate) keys: KeyRing,
}

impl ObjectName {
    pub fn key(&self, suffix: &str) -> String {
        format!("{}{}.{suffix}", self.prefix, self.path)
    }
}

impl RemoteStore {
    /// Returns `None` if tiered storage is disabled. Sends no request, so that a broker also starts during an outage. Blocks.
    pub fn open(config: &BrokerConfig) -> Result<Option<Self>, SettingError> {
        let Some(settings) = TieredSettings::of(config)? else {
            return Ok(None);
        };
        let plugin = PluginSettings::of_storage(config);
        let invalid = |key: &str, why: String| match config.raw_value(keys::OTTLA_TIERED_URL.name()) {
            Some(_) => config.locate(SettingError::new(keys::OTTLA_TIERED_URL.name(), why)),
            None => plugin.error(key, why),
        };
        path(&format!("{}x", settings.key_prefix))
            .map_err(|error| invalid("key.prefix", error.to_string()))?;
        let objects = backend::open(&settings.backend, &plugin)?
            .map_err(|why| invalid("storage.backend.class", why))?;
        let class = plugin
            .get("storage.s3.storage.class")
            .filter(|_| matches!(settings.backend, Backend::S3 { .. }));
        let attributes = class.map(|class| (Attribute::StorageClass, class.to_owned()));
        Ok(Some(Self {
            objects,
            attributes: attributes.into_iter().collect(),
            keys: key_ring(&settings, &plugin)?,
            settings,
        }))
    }

    /// Writes, reads and deletes a small object.
    pub async fn check_access(&self) -> Result<()> {
        let key = format!(
            "{}ottla-check-{}",
            self.settings.key_prefix,
            uuid_to_string(random_id())
        );
        self.put(&key, key.clone().into()).await?;
        let read = self.get_range(&key, 0..key.len() as u64).await;
        self.delete(&key).await.and(read.map(drop))
    }

    /// Fails if the directory of a file system is missing. A write would create it again, and a deletion would find nothing.
    pub(crate) async fn check_root(&self) -> Result<()> {
        let Backend::FileSystem { root, .. } = &self.settings.backend else {
            return Ok(());
        };
        let root = root.clone();
        blocking(move || {
            let unavailable =
                |error| TierError::local(format!("{} is not available: {error}", root.display()));
            root.metadata().map(drop).map_err(unavailable)
        })
        .await
    }

    pub(crate) fn name(
        &self,
        id: TopicIdPartition,
        name: &TopicPartition,
        segment: &RemoteSegment,
    ) -> ObjectName {
        let (topic_id, segment_id) = (uuid_to_string(id.topic_id), uuid_to_string(segment.id));
        let default = ObjectName {
            prefix: self.settings.key_prefix.clone(),
            path: format!(
                "{}-{topic_id}/{}/{:020}-{segment_id}",
                name.topic, name.partition, segment.offsets.start
            ),
        };
        let (mut named, custom) = (default.clone(), segment.custom_metadata.as_deref());
        // The custom metadata is not trusted to name the objects of another partition or segment.
        match custom.map(|custom| named.apply(custom)) {
            Some(Ok(())) if named.path == default.path => named,
            _ => default,
        }
    }

    pub(crate) async fn manifest(&self, key: &str) -> Result<Bytes> {
        let found = self.objects.get(&path(key)?).await.map_err(failed(key))?;
        if found.meta.size > MANIFEST_BYTES_MAX {
            return Err(TierError::damaged(key)("it is too large"));
        }
        found.bytes().await.map_err(failed(key))
    }

    /// Returns exactly these bytes.
    pub(crate) async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let bytes = self
            .objects
            .get_range(&path(key)?, range.clone())
            .await
            .map_err(failed(key))?;
        if bytes.len() as u64 != range.end - range.start {
            return Err(TierError::damaged(key)(format!(
                "it ends before byte {}",
                range.end
            )));
        }
        Ok(bytes)
    }

    pub(crate) async fn size_bytes(&self, key: &str) -> Result<u64> {
        Ok(self.objects.head(&path(key)?).await.map_err(failed(key))?.size)
    }

    pub(crate) async fn put(&self, key: &str, bytes: Bytes) -> Result<()> {
        let options = PutOptions::from(self.attributes.clone());
        let written = self.objects.put_opts(&path(key)?, bytes.into(), options).await;
        written.map(drop).map_err(failed(key))
    }

    pub(crate) async fn start_upload(&self, key: &str) -> Result<Upload> {
        let options = PutMultipartOptions::from(self.attributes.clone());
        let upload = self
            .objects
            .put_multipart_opts(&path(key)?, options)
            .await
            .map_err(failed(key))?;
        Ok(Upload {
            key: key.to_owned(),
            parts: Some(WriteMultipart::new_with_chunk_size(upload, PART_BYTES)),
        })
    }

    /// Succeeds also if the object does not exist.
    pub(crate) async fn delete(&self, key: &str) -> Result<()> {
        match self.objects.delete(&path(key)?).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            deleted => deleted.map_err(failed(key)),
        }
    }
}

/// A multipart upload. It is aborted if it is dropped, because the store would keep its parts.
pub struct Upload {
    key: String,
    parts: Option<WriteMultipart>,
}

impl Upload {
    pub async fn write(&mut self, bytes: Bytes) -> Result<()> {
        if let Some(parts) = &mut self.parts {
            parts
                .wait_for_capacity(PARTS_IN_FLIGHT)
                .await
                .map_err(failed(&self.key))?;
            parts.put(bytes);
        }
        Ok(())
    }

    pub async fn finish(mut self) -> Result<()> {
        match self.parts.take() {
            Some(parts) => parts.finish().await.map(drop).map_err(failed(&self.key)),
            None => Ok(()),
        }
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let (Some(parts), Ok(runtime)) = (self.parts.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(parts.abort());
        }
    }
}

/// Fails for a key that the client would change, such as one with a leading slash.
fn path(key: &str) -> Result<Path> {
    let path = Path::parse(key).ok().filter(|path| path.as_ref() == key);
    path.ok_or_else(|| {
        TierError::local(format!(
            "{key} is not a valid object key: it must not contain empty or relative path segments"
        ))
    })
}

fn failed(key: &str) -> impl Fn(object_store::Error) -> TierError {
    move |error| match error {
        object_store::Error::NotFound { .. } => TierError::NotFound { key: key.to_owned() },
        error => TierError::Store {
            key: key.to_owned(),
            why: summary(&error.to_string()),
        },
    }
}

/// Returns one line without the queries of URLs, which can contain a signature.
fn summary(message: &str) -> String {
    let words = message.split_whitespace().map(|word| match word.split_once('?') {
        Some((url, _)) if url.contains("://") => url,
        _ => word,
    });
    words
        .collect::<Vec<_>>()
        .join(" ")
        .chars()
        .take(MESSAGE_CHARS_MAX)
        .collect()
}

/// Reads the key pairs. Checks that the one for new segments decrypts its own data keys, because the segments would be lost otherwise.
fn key_ring(settings: &TieredSettings, plugin: &PluginSettings<'_>) -> Result<KeyRing, SettingError> {
    let mut ring = KeyRing::default();
    for pair in &settings.key_pairs {
        let read = |(key, path): &(String, std::path::PathBuf)| {
            std::fs::read_to_string(path)
                .map_err(|error| plugin.error(key, format!("cannot read {}: {error}", path.display())))
        };
        let public = PublicKey::from_public_key_pem(read(&pair.public)?.trim());
        let public = public.map_err(|error| {
            plugin.error(
                &pair.public.0,
                format!("is not an RSA PUBLIC KEY in PEM: {error}"),
            )
        })?;
        let private = PrivateKey::from_pkcs8_pem(read(&pair.private)?.trim());
        let private = private.map_err(|error| {
            plugin.error(
                &pair.private.0,
                format!("is not an RSA PRIVATE KEY in PEM: {error}"),
            )
        })?;
        ring.0.insert(pair.id.clone(), (public, private));
    }
    if let Some(id) = &settings.encryption_key_id {
        let round_trip = ring.generate(id).and_then(|wrapped| ring.open(&wrapped));
        round_trip.map_err(|why| plugin.error("encryption.key.pair.id", why))?;
    }
    Ok(ring)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_no_signatures() {
        assert_eq!(
            summary("PUT https://host/key?sig=secret failed:\n why?"),
            "PUT https://host/key failed: why?"
        );
    }
}
