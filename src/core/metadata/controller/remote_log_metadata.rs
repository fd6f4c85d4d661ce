//! Refuses the changes of `__remote_log_metadata` that would make remote segments unreadable
//! (decision 43).
//!
//! With tiered storage (KIP-405), this internal topic records which segments are in the remote
//! store. A broker cannot find a segment whose record is deleted, or is in another partition than
//! expected.

use std::collections::BTreeMap;

use ottla_base::ErrorCode;
use ottla_base::ids::REMOTE_LOG_METADATA_TOPIC as TOPIC;
use ottla_config::keys;

use super::Problem;
use crate::image::{ConfigKind, ConfigResource, Image};

const ENABLE: &str = keys::topic::REMOTE_STORAGE_ENABLE.name();
const POLICY: &str = keys::topic::CLEANUP_POLICY.name();
const RETENTION_MS: &str = keys::topic::RETENTION_MS.name();
const RETENTION_BYTES: &str = keys::topic::RETENTION_BYTES.name();

/// Refuses new partitions, because their number determines which of them has the metadata of a
/// segment.
pub(super) fn check_new_partitions(topic: &str) -> Result<(), Problem> {
    if topic != TOPIC {
        return Ok(());
    }

    let message = format!(
        "Partitions cannot be added to {TOPIC}, because the brokers would no longer find the \
         metadata of the remote segments."
    );
    Err(Problem::new(ErrorCode::InvalidPartitions, message))
}

/// Refuses the deletion while any topic uses tiered storage.
pub(super) fn check_deletion(image: &Image, topic: &str) -> Result<(), Problem> {
    if topic != TOPIC {
        return Ok(());
    }

    let has_tiered_topic = image
        .configs
        .of_kind(ConfigKind::Topic)
        .any(|(name, configs)| {
            name != TOPIC && configs.get(ENABLE).is_some_and(|value| is_true(value))
        });
    if !has_tiered_topic {
        return Ok(());
    }

    // The message names no topic, because the client may not be allowed to describe it.
    let message = format!(
        "{TOPIC} cannot be deleted while topics have {ENABLE}=true, because their remote \
         records would be lost. After deleting these topics, wait until 'ottla tier check' \
         lists no objects that are not yet deleted, or they stay in the store."
    );
    Err(Problem::new(ErrorCode::PolicyViolation, message))
}

/// Refuses compaction and a lower retention. These settings cannot be removed either, because the
/// defaults of the brokers would apply.
pub(super) fn check_configs(
    resource: &ConfigResource,
    before: &BTreeMap<&str, &str>,
    after: &BTreeMap<&str, &str>,
) -> Result<(), Problem> {
    if resource.kind != ConfigKind::Topic || resource.name != TOPIC {
        return Ok(());
    }

    for key in [RETENTION_MS, RETENTION_BYTES, POLICY] {
        if may_delete_records(key, before.get(key).copied(), after.get(key).copied()) {
            let message = format!(
                "This change of {key} could delete records of {TOPIC}, without which the remote \
                 records of tiered topics cannot be read."
            );
            return Err(Problem::new(ErrorCode::InvalidConfig, message));
        }
    }
    Ok(())
}

/// Returns whether this change of the cleanup policy or of a retention limit can delete records.
fn may_delete_records(key: &str, old: Option<&str>, new: Option<&str>) -> bool {
    if old == new {
        return false;
    }

    // Without a value, the default of the brokers applies, which may be lower. A previous default
    // is unknown here, so it counts as unlimited, and any new limit as a reduction.
    match new {
        None => true,
        Some(policy) if key == POLICY => policy.contains("compact"),
        Some(limit) => retention_limit(limit) < old.map_or(u64::MAX, retention_limit),
    }
}

/// Parses a retention limit. A negative value means that there is none: it does not parse as `u64`,
/// and becomes `u64::MAX`.
fn retention_limit(value: &str) -> u64 {
    value.trim().parse().unwrap_or(u64::MAX)
}

fn is_true(value: &str) -> bool {
    value.trim().eq_ignore_ascii_case("true")
}

#[cfg(test)]
mod tests {
    use ottla_base::Uuid;

    use super::*;
    use crate::controller::configs::config_record;
    use crate::controller::tests::TestController;
    use crate::controller::{AlterOptions, CreatePartitions, CreateTopic, unlimited};

    const CONFIGS: [(&str, &str); 2] = [(POLICY, "delete"), ("retention.ms", "1000")];

    /// Returns a controller with the metadata topic and the topic `t`, and the id of the former.
    fn with_topics() -> (TestController, Uuid) {
        let mut harness = TestController::started();
        let topics = [TOPIC, "t"].map(|name| CreateTopic {
            name: name.to_owned(),
            partitions: 1,
            replication_factor: 1,
            configs: CONFIGS
                .map(|(key, value)| (key.to_owned(), Some(value.to_owned())))
                .into(),
            ..CreateTopic::default()
        });

        let image = harness.image();
        let outcome = harness
            .controller
            .create_topics(&image, &topics, false, &mut unlimited);
        let id = harness.done(outcome).remove(0).1.unwrap().id;
        (harness, id)
    }

    #[test]
    fn partitions_cannot_be_added() {
        let (mut harness, _) = with_topics();
        let requests = [TOPIC, "t"].map(|topic| CreatePartitions {
            topic: topic.to_owned(),
            count: 2,
            assignments: None,
        });

        let image = harness.image();
        let outcome =
            harness
                .controller
                .create_partitions(&image, &requests, false, &mut unlimited);

        let codes: Vec<_> = outcome
            .response
            .into_iter()
            .map(|(_, result)| result.map_err(|problem| problem.code))
            .collect();
        assert_eq!(codes, [Err(ErrorCode::InvalidPartitions), Ok(())]);
    }

    #[test]
    fn the_topic_can_be_deleted_only_without_tiered_topics() {
        let (mut harness, id) = with_topics();
        for (is_tiered, expected) in [(true, Err(ErrorCode::PolicyViolation)), (false, Ok(()))] {
            let resource = ConfigResource::topic("t");
            harness.write(vec![config_record(
                &resource,
                ENABLE.to_owned(),
                Some(is_tiered.to_string()),
            )]);

            let mut outcome =
                harness
                    .controller
                    .delete_topics(&harness.image(), &[id], &mut unlimited);
            assert_eq!(
                outcome.response.remove(0).1.map_err(|problem| problem.code),
                expected
            );
        }
    }

    #[test]
    fn settings_that_delete_records_are_refused() {
        let (mut harness, _) = with_topics();
        for (key, value, is_accepted) in [
            ("retention.ms", Some("999"), false),
            ("retention.ms", None, false),
            ("retention.bytes", Some("1000000"), false),
            (POLICY, Some("delete,compact"), false),
            (POLICY, None, false),
            ("retention.ms", Some("1001"), true),
            ("retention.ms", Some("-1"), true),
            ("retention.bytes", Some("-1"), true),
            ("flush.messages", Some("5"), true),
        ] {
            let kept = CONFIGS.into_iter().filter(|(other, _)| *other != key);
            let values = kept.chain(value.map(|value| (key, value)));
            let values: BTreeMap<_, _> = values
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect();
            let resources =
                [TOPIC, "t"].map(|topic| (ConfigResource::topic(topic), values.clone()));

            let image = harness.image();
            let outcome =
                harness
                    .controller
                    .alter_configs(&image, &resources, &AlterOptions::default());

            let accepted: Vec<_> = outcome
                .response
                .iter()
                .map(|(_, result)| result.is_ok())
                .collect();
            assert_eq!(accepted, [is_accepted, true], "{key}={value:?}");
        }
    }
}
