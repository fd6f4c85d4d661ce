//! Raises and lowers finalized feature levels. A request is applied completely or not at all.

use std::ops::RangeInclusive;

use ottla_base::ErrorCode;
use ottla_config::{Settings as _, keys};

use super::configs::{MIN_ISR, config_record};
use super::{Controller, Outcome, Problem};
use crate::features::{self, ELR_VERSION, KRAFT_VERSION, METADATA_VERSION, MetadataVersion};
use crate::image::{ConfigKind, ConfigResource, Image};
use crate::records::{ClearElrRecord, FeatureLevelRecord, Record};

/// Direction in which an update may change the level of a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeType {
    Upgrade,
    /// Allows a downgrade only if no metadata is lost.
    SafeDowngrade,
    UnsafeDowngrade,
}

/// One feature of an UpdateFeatures request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeatureUpdate {
    pub name: String,
    pub level: i16,
    pub upgrade_type: UpgradeType,
}

impl Controller {
    /// Checks the updates against all registered nodes and writes them. Returns the requested
    /// `kraft.version` if it differs from the current one, because the quorum has to raise it.
    pub fn update_features(
        &self,
        image: &Image,
        updates: &[FeatureUpdate],
        validate_only: bool,
    ) -> Result<Outcome<Option<i16>>, Problem> {
        for update in updates {
            self.check_update(image, updates, update)
                .map_err(failed_for_all)?;
        }

        let changes = updates
            .iter()
            .filter(|update| update.level != image.features.level(&update.name));
        let mut records = Vec::new();
        let mut kraft_version = None;
        for update in changes {
            // `kraft.version` is stored in a control record, which the quorum writes.
            if update.name == KRAFT_VERSION {
                kraft_version = Some(update.level);
                continue;
            }

            records.push(Record::from(FeatureLevelRecord {
                name: update.name.clone(),
                feature_level: update.level,
            }));
            // Eligible leader replicas (ELR, KIP-966) must have all committed records. Establish
            // that in the batch that enables the feature.
            if update.name == ELR_VERSION && update.level > 0 {
                records.extend(self.min_isr_for_elr(image));
                records.extend(clear_outdated_elrs(image));
            }
        }

        if validate_only {
            records.clear();
        }
        Ok(Outcome::new(records, kraft_version))
    }

    /// Checks one of the `updates` of a request.
    fn check_update(
        &self,
        image: &Image,
        updates: &[FeatureUpdate],
        update: &FeatureUpdate,
    ) -> Result<(), Problem> {
        check_nodes(image, self.config.node_id, update)?;
        check_transition(image, update)?;
        self.check_voters(image, update)?;
        check_elr(image, updates, update)
    }

    /// Returns the records that give all nodes the same `min.insync.replicas`: the value of the
    /// cluster is written to the log, and the values of single brokers are removed. A leader with a
    /// lower value than the controller would commit records that the eligible replicas do not have.
    pub(super) fn min_isr_for_elr(&self, image: &Image) -> Vec<Record> {
        let cluster = ConfigResource::cluster_default();

        let brokers = image.configs.iter().filter(|(resource, configs)| {
            resource.kind == ConfigKind::Broker
                && **resource != cluster
                && configs.contains_key(MIN_ISR)
        });
        let mut records: Vec<Record> = brokers
            .map(|(broker, _)| config_record(broker, MIN_ISR.into(), None))
            .collect();

        if image.configs.value(&cluster, MIN_ISR).is_none() {
            let value = self.config.get(keys::MIN_INSYNC_REPLICAS).to_string();
            records.push(config_record(&cluster, MIN_ISR.into(), Some(value)));
        }
        records
    }

    /// Checks that the features of all static voters are known. A voter that has never registered
    /// may run an older release.
    fn check_voters(&self, image: &Image, update: &FeatureUpdate) -> Result<(), Problem> {
        // The image has voters only if they are stored in the log. Static voters come from
        // `controller.quorum.voters`. With an old metadata version, no controller registers, so a
        // missing registration means nothing.
        let has_static_voters = image.voters.is_empty();
        let version = image.features.metadata_version();
        if !has_static_voters || !version.has_controller_registration() {
            return Ok(());
        }

        for id in self.config.voters.iter().map(|voter| voter.id) {
            if id != self.config.node_id && !image.controllers.contains_key(&id) {
                let why =
                    format!("controller {id} has not registered, and may not support this feature");
                return Err(invalid_update(update, &why));
            }
        }
        Ok(())
    }
}

/// Returns the records that clear stale ELRs when the feature is enabled again. While it was
/// disabled, a leader with a lower `min.insync.replicas` may have committed records that the
/// members of an old ELR lack.
///
/// A ClearElrRecord applies to a whole topic. A topic is therefore skipped if one of its partitions
/// has an empty ISR, and so needs its ELR to elect a leader.
fn clear_outdated_elrs(image: &Image) -> impl Iterator<Item = Record> {
    let outdated = image.topics.iter().filter(|topic| {
        let partitions = || topic.partitions.values();
        partitions().all(|partition| !partition.isr.is_empty())
            && partitions().any(|partition| !partition.elr.is_empty())
    });

    outdated.map(|topic| {
        let topic_name = topic.name.to_string();
        ClearElrRecord { topic_name }.into()
    })
}

fn invalid_update(update: &FeatureUpdate, why: &str) -> Problem {
    let FeatureUpdate { name, level, .. } = update;
    let message = format!("Invalid update version {level} for feature {name}. {why}");
    Problem::new(ErrorCode::InvalidUpdateVersion, message)
}

/// The error for a request that fails as a whole because one update failed.
pub fn failed_for_all(problem: Problem) -> Problem {
    let why = "The update failed for all features since the following feature had an error:";
    Problem::new(problem.code, format!("{why} {}", problem.message))
}

/// Checks that this controller and all registered nodes support the requested level.
fn check_nodes(image: &Image, controller_id: i32, update: &FeatureUpdate) -> Result<(), Problem> {
    if update.level < 0 {
        return Err(invalid_update(
            update,
            "A feature version cannot be less than 0.",
        ));
    }

    let name = &update.name;
    // A node supports only level 0, that is "disabled", of a feature that it does not know.
    let local_range = features::find(name).map_or(0..=0, |feature| feature.min..=feature.max);
    check_range(
        &format!("Local controller {controller_id}"),
        &local_range,
        update,
    )?;

    for broker in image.brokers.values() {
        let node_name = format!("Broker {}", broker.id);
        check_range(&node_name, &broker.feature_range(name), update)?;
    }

    for controller in image.controllers.values() {
        // This controller was checked above, with the levels of the running build.
        if controller.id != controller_id {
            let node_name = format!("Controller {}", controller.id);
            check_range(&node_name, &controller.feature_range(name), update)?;
        }
    }
    Ok(())
}

/// Checks that the feature can go from its current level to the requested one.
fn check_transition(image: &Image, update: &FeatureUpdate) -> Result<(), Problem> {
    let FeatureUpdate { name, level, .. } = update;
    let current = image.features.level(name);
    let refuse = |why: &str| Err(invalid_update(update, why));

    let is_upgrade = update.upgrade_type == UpgradeType::Upgrade;
    if is_upgrade && *level < current {
        return refuse(
            "Can't downgrade the version of this feature without setting the upgrade type to \
             either safe or unsafe downgrade.",
        );
    }
    if !is_upgrade && *level > current {
        return refuse("Can't downgrade to a newer version.");
    }

    if name == METADATA_VERSION {
        return check_metadata_version(image, update);
    }
    if name == KRAFT_VERSION && *level < current {
        return refuse("Can't downgrade the version of this feature.");
    }

    // An unknown feature passes the checks of the nodes at level 0.
    if features::find(name).is_none() {
        return refuse(&format!("Feature {name} not found."));
    }
    Ok(())
}

/// Checks that `metadata.version` supports ELR: older versions have no record fields for eligible
/// leader replicas.
fn check_elr(
    image: &Image,
    updates: &[FeatureUpdate],
    update: &FeatureUpdate,
) -> Result<(), Problem> {
    // The same request may also change `metadata.version`.
    let version = match updates.iter().find(|other| other.name == METADATA_VERSION) {
        Some(requested) => MetadataVersion(requested.level),
        None => image.features.metadata_version(),
    };
    let enables_elr = update.name == ELR_VERSION && update.level != 0;
    if !enables_elr || version.has_elr() {
        return Ok(());
    }

    let message = format!(
        "{ELR_VERSION} could not be set to {} because it depends on {METADATA_VERSION} level {}",
        update.level,
        MetadataVersion::ELR.0
    );
    Err(Problem::new(ErrorCode::InvalidUpdateVersion, message))
}

/// Checks that the requested level is in the range that a node supports.
fn check_range(
    node_name: &str,
    range: &RangeInclusive<i16>,
    update: &FeatureUpdate,
) -> Result<(), Problem> {
    if range.contains(&update.level) {
        return Ok(());
    }

    let why = match range.end() {
        0 => format!("{node_name} does not support this feature."),
        max => format!("{node_name} only supports versions {}-{max}", range.start()),
    };
    Err(invalid_update(update, &why))
}

/// Rejects a downgrade of `metadata.version` that would lose metadata.
fn check_metadata_version(image: &Image, update: &FeatureUpdate) -> Result<(), Problem> {
    let current = image.features.metadata_version();
    let target = MetadataVersion(update.level);
    if target >= current || !current.downgrade_loses_metadata(target) {
        return Ok(());
    }

    let why = match update.upgrade_type {
        UpgradeType::UnsafeDowngrade => {
            "Unsafe metadata downgrade is not supported in this version."
        }
        _ => {
            "Refusing to perform the requested downgrade because it might delete metadata \
             information."
        }
    };
    let message = format!(
        "Unsupported metadata.version downgrade from {} to {}. {why}",
        current.0, target.0
    );
    Err(Problem::new(ErrorCode::InvalidUpdateVersion, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::tests::{config, image_of};
    use crate::records::{PartitionRecord, TopicRecord};

    #[test]
    fn eligible_leaders_need_a_version_that_can_name_them() {
        let image = image_of(&[], &[(METADATA_VERSION, 22)]);
        let controller = Controller::new(config(), 1);
        let update = |name: &str, level| FeatureUpdate {
            name: name.into(),
            level,
            upgrade_type: UpgradeType::Upgrade,
        };
        let ask = |updates: &[FeatureUpdate]| {
            let outcome = controller.update_features(&image, updates, false);
            outcome.map(|_| ()).map_err(|problem| problem.code)
        };

        let elr = update(ELR_VERSION, 1);
        assert_eq!(
            ask(std::slice::from_ref(&elr)),
            Err(ErrorCode::InvalidUpdateVersion)
        );
        assert_eq!(ask(&[elr, update(METADATA_VERSION, 23)]), Ok(()));
    }

    #[test]
    fn enabling_elr_removes_the_min_isr_of_single_brokers() {
        let of_broker = |value| config_record(&ConfigResource::broker(1), MIN_ISR.into(), value);
        let image = image_of(&[], &[(METADATA_VERSION, 23)]);
        let mut draft = crate::controller::Draft::new(&image);
        draft.push(of_broker(Some("1".into()))).unwrap();

        let update = FeatureUpdate {
            name: ELR_VERSION.into(),
            level: 1,
            upgrade_type: UpgradeType::Upgrade,
        };
        let outcome = Controller::new(config(), 1).update_features(&draft.image, &[update], false);
        assert!(outcome.unwrap().records.contains(&of_broker(None)));
    }

    #[test]
    fn enabling_elr_again_clears_the_elrs_of_topics_with_a_leader() {
        let image = image_of(&[], &[(METADATA_VERSION, 23)]);
        let mut draft = crate::controller::Draft::new(&image);
        for (id, name, last_isr) in [(7, "online", vec![1]), (8, "offline", vec![])] {
            let name = name.to_owned();
            let topic_id = ottla_base::Uuid::from_u128(id);
            draft.push(TopicRecord { name, topic_id }).unwrap();
            for (partition_id, isr) in [(0, vec![1]), (1, last_isr)] {
                let partition = PartitionRecord {
                    topic_id,
                    partition_id,
                    replicas: vec![1, 2],
                    isr,
                    eligible_leader_replicas: Some(vec![2]),
                    ..PartitionRecord::default()
                };
                draft.push(partition).unwrap();
            }
        }

        let update = FeatureUpdate {
            name: ELR_VERSION.into(),
            level: 1,
            upgrade_type: UpgradeType::Upgrade,
        };
        let outcome = Controller::new(config(), 1).update_features(&draft.image, &[update], false);
        for record in outcome.unwrap().records {
            draft.push(record).unwrap();
        }

        let elr_of = |topic| draft.image.partition(topic, 1).unwrap().elr.clone();
        assert_eq!((elr_of("online"), elr_of("offline")), (vec![], vec![2]));
    }

    #[test]
    fn unknown_features_are_refused_at_level_0_too() {
        let update = FeatureUpdate {
            name: "nonsense".into(),
            level: 0,
            upgrade_type: UpgradeType::SafeDowngrade,
        };
        let outcome =
            Controller::new(config(), 1).update_features(&image_of(&[], &[]), &[update], false);

        let problem = outcome.map(|_| ()).expect_err("refused");
        assert!(
            problem.message.ends_with("Feature nonsense not found."),
            "{}",
            problem.message
        );
    }
}
