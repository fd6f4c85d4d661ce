//! Requests to the balancer that Apache Kafka's controller may have stored (decision 30).
//!
//! Ottla's *balancer* moves replicas between brokers, for example to empty one. Requests to it are
//! stored as cluster configs, called *directives*. Apache Kafka's controller accepts these configs
//! from principals without Alter on the cluster, and a config does not name its author. When an
//! Ottla controller takes over from Apache Kafka, it cannot tell which requests were authorized. It
//! therefore marks them as unconfirmed, and they wait until an operator confirms them.

use ottla_base::ids::is_ottla_incarnation;
use ottla_config::balancer::{Directive, PREFIX, needs_confirmation};
use ottla_config::{Settings as _, keys};

use super::configs::directive_record;
use super::{Controller, Outcome, maintenance};
use crate::image::{ConfigResource, Image};

impl Controller {
    /// Sets [`Directive::Unconfirmed`] and ends any maintenance, if one of the `predecessors` may
    /// be Apache Kafka. Call it when the controller becomes active, before it registers itself.
    ///
    /// `predecessors` are the ids of all nodes that can have been the previous active controller.
    pub fn hold_unchecked_requests(&self, image: &Image, predecessors: &[i32]) -> Outcome<()> {
        // Without an authorizer, every principal may send these requests anyway.
        let has_authorizer = !self.config.get(keys::AUTHORIZER_CLASS_NAME).is_empty();
        if !has_authorizer || !predecessors.iter().any(|id| may_be_kafka(image, *id)) {
            return Outcome::nothing(());
        }

        // A maintenance directive announces the stop of a node, and makes the controller itself
        // move the leaders off it. The mark stops only the balancer, so these directives are
        // deleted.
        let mut records: Vec<_> = maintenance::nodes(image)
            .map(|id| directive_record(&Directive::Maintenance(id), None))
            .collect();

        let has_requests = image
            .configs
            .with_prefix(&ConfigResource::cluster_default(), PREFIX)
            .any(|(name, _)| needs_confirmation(name));
        if has_requests && !image.configs.has_directive(&Directive::Unconfirmed) {
            let value = Some(Directive::VALUE.to_owned());
            records.push(directive_record(&Directive::Unconfirmed, value));
        }

        Outcome::new(records, ())
    }
}

/// Returns whether this node may have been the active controller while it ran Apache Kafka.
fn may_be_kafka(image: &Image, controller_id: i32) -> bool {
    match image.controllers.get(&controller_id) {
        // Ottla's controllers register with a version 8 UUID, and Apache Kafka's with version 4.
        Some(controller) => !is_ottla_incarnation(controller.incarnation_id),
        // A controller registers as soon as it is active, so this node has never been active. If
        // the metadata version has no registrations, nothing is known, and it may have been.
        None => !image
            .features
            .metadata_version()
            .has_controller_registration(),
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::Uuid;
    use ottla_base::ids::ottla_incarnation;
    use ottla_config::{BrokerConfig, Source};

    use super::*;
    use crate::controller::configs::config_record;
    use crate::controller::tests::TestController;
    use crate::records::RegisterControllerRecord;

    /// Returns the keys after the activation. Controller 7 has never started, 8 is Apache Kafka,
    /// and 9 is Ottla.
    fn keys_after(authorizer: &str, predecessors: &[i32], names: &[&str]) -> Vec<String> {
        let mut harness = TestController::started();
        let defaults = ConfigResource::cluster_default();
        let source = Source {
            file: None,
            overrides: &[("authorizer.class.name".into(), authorizer.into())],
            environment: &|_| None,
        };
        harness.controller = Controller::new(BrokerConfig::load(&source).unwrap().into(), 42);

        for (controller_id, incarnation_id) in [(8, Uuid::new_v4()), (9, ottla_incarnation())] {
            let registration = RegisterControllerRecord {
                controller_id,
                incarnation_id,
                ..Default::default()
            };
            harness.write(vec![registration.into()]);
        }
        let set = |name| config_record(&defaults, format!("{PREFIX}{name}"), Some("1".to_owned()));
        harness.write(names.iter().map(set).collect());

        let outcome = harness
            .controller
            .hold_unchecked_requests(&harness.image(), predecessors);
        harness.done(outcome);

        let image = harness.image();
        let configs = image.configs.with_prefix(&defaults, PREFIX);
        configs
            .map(|(name, _)| name[PREFIX.len()..].to_owned())
            .collect()
    }

    #[test]
    fn requests_are_held_after_apache_kafka_in_a_cluster_with_an_authorizer() {
        const CLASS: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        let stored = ["drain.1", "maintenance.1"];

        assert_eq!(
            keys_after(CLASS, &[8, 9], &stored),
            ["drain.1", "unconfirmed"]
        );
        assert_eq!(keys_after(CLASS, &[8], &["auto"]), ["auto", "unconfirmed"]);
        assert_eq!(keys_after(CLASS, &[8, 9], &["paused"]), ["paused"]);
        assert_eq!(
            keys_after(CLASS, &[8], &["cooldown.ms"]),
            ["cooldown.ms", "unconfirmed"]
        );
        assert_eq!(keys_after(CLASS, &[7, 9], &stored), stored);
        assert_eq!(keys_after("", &[8, 9], &stored), stored);
    }
}
