//! Bounded cache of the parsed schemas of a registry, which threads can share.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::RwLock;

use crate::input::Invalid;
use crate::registry::{Registry, RegistryError, RegistryUnavailable, SchemaId};
use crate::{Schema, parse_in_background};

/// Limits of the cache. It is cleared when it reaches either one.
const SCHEMAS_MAX: usize = 1000;
const BYTES_MAX: usize = 256 << 20;
/// Maximum number of cached failures. They have their own limit, so that binary data with random
/// ids evicts no schemas.
const FAILURES_MAX: usize = 10_000;
/// Time for which a failure is cached. A missing schema or reference can be registered later.
const FAILURE_LIFETIME: Duration = Duration::from_secs(60);
/// Maximum length of the reason of a failure in characters. The reason can quote the schema.
const REASON_LENGTH_MAX: usize = 1000;

/// Result of a lookup. The cases without a schema are called *failures*.
#[derive(Clone)]
pub(crate) enum Lookup {
    Found(Arc<Schema>),
    /// The registry does not have the id.
    Unknown,
    /// The registry has the schema, but it cannot be used.
    Invalid(Invalid),
}

/// Caches the results of lookups by schema id, including those that found no usable schema.
#[derive(Default)]
pub(crate) struct SchemaCache {
    entries: RwLock<Entries>,
    /// Held while a schema is loaded. Concurrent requests thus parse it only once, and share one
    /// timeout.
    loading: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Entries {
    schemas: HashMap<SchemaId, Arc<Schema>>,
    /// Estimated memory of `schemas`.
    size_bytes: usize,
    /// Missing and invalid schemas, with the time of the lookup.
    failures: HashMap<SchemaId, (Instant, Lookup)>,
}

impl SchemaCache {
    /// Returns `None` if the schema has to be loaded. Does not wait for a load that is in progress.
    pub fn get(&self, id: &SchemaId) -> Option<Lookup> {
        let entries = self.entries.read();
        if let Some(schema) = entries.schemas.get(id) {
            return Some(Lookup::Found(schema.clone()));
        }

        let (lookup_time, failure) = entries.failures.get(id)?;
        if lookup_time.elapsed() >= FAILURE_LIFETIME {
            return None;
        }
        Some(failure.clone())
    }

    /// Returns a schema from the cache, or else from the registry.
    pub async fn load(
        &self,
        registry: &Registry,
        id: &SchemaId,
    ) -> Result<Lookup, RegistryUnavailable> {
        if let Some(lookup) = self.get(id) {
            return Ok(lookup);
        }

        // Another request may load the schema while this one waits for the lock.
        let _loading = self.loading.lock().await;
        if let Some(lookup) = self.get(id) {
            return Ok(lookup);
        }

        let (lookup, text_bytes) = match read(registry, id).await {
            Ok((schema, text_bytes)) => (Lookup::Found(Arc::new(schema)), text_bytes),
            Err(RegistryError::NotFound(_)) => (Lookup::Unknown, 0),
            // An outage says nothing about the schema, so it is not cached.
            Err(RegistryError::Unavailable(error)) => return Err(error),
            Err(error) => {
                let reason = error.to_string().chars().take(REASON_LENGTH_MAX).collect();
                (Lookup::Invalid(Invalid(reason)), 0)
            }
        };

        self.insert(id.clone(), lookup.clone(), text_bytes);
        Ok(lookup)
    }

    /// Adds the result of a lookup. The size of the schema text is added to the memory estimate to
    /// account for long names.
    pub fn insert(&self, id: SchemaId, lookup: Lookup, text_bytes: usize) {
        let mut entries = self.entries.write();
        match lookup {
            Lookup::Found(schema) => entries.insert_schema(id, schema, text_bytes),
            failure => entries.insert_failure(id, failure),
        }
    }
}

impl Entries {
    fn insert_schema(&mut self, id: SchemaId, schema: Arc<Schema>, text_bytes: usize) {
        let size_bytes = text_bytes + schema.memory_bytes();
        if self.schemas.len() >= SCHEMAS_MAX || self.size_bytes + size_bytes > BYTES_MAX {
            self.schemas.clear();
            self.size_bytes = 0;
        }

        self.size_bytes += size_bytes;
        self.schemas.insert(id, schema);
    }

    fn insert_failure(&mut self, id: SchemaId, failure: Lookup) {
        if self.failures.len() >= FAILURES_MAX {
            self.failures.clear();
        }
        self.failures.insert(id, (Instant::now(), failure));
    }
}

/// Reads and parses a schema. Also returns the size of its text.
async fn read(registry: &Registry, id: &SchemaId) -> Result<(Schema, usize), RegistryError> {
    let stored = registry.schema(id).await?;
    let schema_text = registry.with_references(id, stored).await?;
    let reference_bytes: usize = schema_text.references.iter().map(String::len).sum();
    let text_bytes = schema_text.text.len() + reference_bytes;

    let parsed = parse_in_background(move || Schema::parse(&schema_text)).await;
    let schema = parsed.map_err(|reason| Invalid(format!("schema {id}: {reason}")))?;
    Ok((schema, text_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::avro::AvroSchema;

    #[test]
    fn the_cache_counts_the_memory_of_parsed_schemas() {
        let symbols: Vec<String> = (0..9000).map(|number| format!("S{number}")).collect();
        let mut json = serde_json::json!({"type": "enum", "name": "E", "symbols": symbols});
        for level in 0..30 {
            let fields = serde_json::json!([{"name": "f", "type": json}]);
            let name = format!("R{level}");
            json = serde_json::json!({"type": "record", "name": name, "fields": fields});
        }
        let text = json.to_string();
        let schema = Arc::new(Schema::Avro(AvroSchema::parse(&text, &[]).expect("valid")));

        let cache = SchemaCache::default();
        for id in 0..100 {
            cache.insert(
                SchemaId::Number(id),
                Lookup::Found(schema.clone()),
                text.len(),
            );
            assert!(cache.entries.read().schemas.len() < 10);
        }
    }

    #[test]
    fn missing_ids_expire_and_evict_no_schemas() {
        let cache = SchemaCache::default();
        cache.insert(
            SchemaId::Number(0),
            Lookup::Found(Arc::new(Schema::Json)),
            0,
        );
        for id in 1..=25_000 {
            cache.insert(SchemaId::Number(id), Lookup::Unknown, 0);
        }

        assert!(cache.entries.read().failures.len() <= FAILURES_MAX);
        assert!(matches!(
            cache.get(&SchemaId::Number(0)),
            Some(Lookup::Found(_))
        ));

        let expired = (Instant::now() - FAILURE_LIFETIME, Lookup::Unknown);
        cache
            .entries
            .write()
            .failures
            .insert(SchemaId::Number(1), expired);
        assert!(cache.get(&SchemaId::Number(1)).is_none());
    }
}
