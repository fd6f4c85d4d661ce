//! Looks up the keys of new records, so that a preview can name the partitions to which they are written.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_api::authorizer::{Operation, Resource};
use ottla_client::join;
use ottla_client_operations::records::{KeyEvidence, KeyLocations};
use ottla_quota::Measured;

use super::produce::find_target;
use super::scan_options;
use crate::api::topics::cleanup_policies;
use crate::error::Error;
use crate::router::Call;

/// Size of the newest records that a lookup reads. Without compaction, a sample of the keys is enough.
const COMPACTED_BYTES_MAX: usize = 32 << 20;
const SAMPLE_BYTES_MAX: usize = 1 << 20;
const TIME_MAX: Duration = Duration::from_secs(5);

pub fn is_compacted(call: &Call, topic: &str) -> bool {
    cleanup_policies(call, topic)
        .iter()
        .any(|policy| policy == "compact")
}

/// Reads nothing unless the user may read the topic, because the result reveals whether a key exists.
pub async fn locate(call: &Call, topic: &str, keys: Vec<Bytes>) -> Result<KeyLocations, Error> {
    let reads = !keys.is_empty()
        && call.state.settings.shows_records
        && call.allows(Operation::Read, Resource::Topic, topic)
        && call.wait_for_quota(Measured::FetchedBytes).await.is_ok();
    let (keys, bytes_max) = if is_compacted(call, topic) {
        (keys, COMPACTED_BYTES_MAX)
    } else {
        // Only the partitioner counts. In a busy topic, the locations of a key change before the user confirms.
        (Vec::new(), SAMPLE_BYTES_MAX)
    };
    let mut locations = KeyLocations::new(find_target(call, topic)?.partitions.len(), keys);
    if !reads {
        return Ok(locations);
    }

    let (client, options, topic) = (
        Arc::new(call.client().await?),
        scan_options(call, true),
        topic.to_owned(),
    );
    call.scan(async move {
        locations.read(client, &topic, options, bytes_max, TIME_MAX).await;
        Ok(locations)
    })
    .await
}

/// Returns `partition 1` or `partitions 1, 4`.
pub fn describe_partitions(partitions: &[i32]) -> String {
    let ending = if partitions.len() == 1 { "" } else { "s" };
    format!("partition{ending} {}", join(partitions, ", "))
}

/// Returns the warnings for a tombstone that is written to these partitions of a compacted topic.
pub fn tombstone_effects(locations: &KeyLocations, key: &[u8], partitions: &[i32]) -> Vec<String> {
    let (evidence, place) = (locations.evidence(key), describe_partitions(partitions));
    if evidence == KeyEvidence::Absent {
        return vec!["The topic has no value with this key, so the tombstone deletes nothing.".to_owned()];
    }
    let mut effects = vec![format!(
        "Compaction will delete the earlier records with this key in {place}. Until then, they remain readable."
    )];
    let mut missed = locations.tombstone_partitions(key);
    missed.retain(|index| !partitions.contains(index));
    if evidence != KeyEvidence::Unknown && !missed.is_empty() {
        effects.push(format!(
            "The key may remain in {}. Clear the Partition field to delete it there.",
            describe_partitions(&missed)
        ));
    }
    match evidence {
        KeyEvidence::Found if locations.is_complete() => {}
        KeyEvidence::Found => effects.push("Not all records were searched. Other partitions may have the key too.".to_owned()),
        _ => effects.push("The key was not found, but not all records were searched. To be sure, search for its record and use \"Delete this key\".".to_owned()),
    }
    effects
}
