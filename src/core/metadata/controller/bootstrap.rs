//! Bootstrap records of an empty log, and the registrations of controllers.

use ottla_base::ErrorCode;

use super::{Controller, Draft, Outcome, Problem};
use crate::image::Image;
use crate::records::{
    BeginTransactionRecord, EndTransactionRecord, Record, RegisterControllerRecord,
    UnregisterControllerRecord,
};

impl Controller {
    /// Returns the first records of a cluster, from `bootstrap.checkpoint`. They form a metadata
    /// transaction, so that a controller that fails midway does not leave a partly initialized
    /// cluster.
    pub fn bootstrap(&self, image: &Image, bootstrap: Vec<Record>) -> Result<Outcome<()>, Problem> {
        let mut draft = Draft::new(image);
        draft.extend(bootstrap)?;
        // Eligible leader replicas (ELR) are safe only if all nodes use the same
        // `min.insync.replicas`, so store a cluster-wide value in the log.
        if draft.image.features.is_elr_enabled() {
            let records = self.min_isr_for_elr(&draft.image);
            draft.extend(records)?;
        }

        let mut records = draft.records;
        if draft.image.features.metadata_version().has_transactions() {
            let name = Some("Bootstrap records".to_owned());
            records.insert(0, Record::from(BeginTransactionRecord { name }));
            records.push(EndTransactionRecord {}.into());
        }
        Ok(Outcome::new(records, ()))
    }

    /// Registers this controller, unless the log already contains the same registration, or the
    /// metadata version has no record for it.
    pub fn register_controller(
        &self,
        image: &Image,
        registration: RegisterControllerRecord,
    ) -> Outcome<()> {
        let version = image.features.metadata_version();
        if !version.has_controller_registration() || image.has_registration(&registration) {
            return Outcome::nothing(());
        }
        Outcome::new(vec![registration.into()], ())
    }

    /// Removes the registration of another controller (KIP-1312). The voter set is not affected,
    /// and a controller that is still running registers again.
    pub fn unregister_controller(
        &self,
        image: &Image,
        controller_id: i32,
    ) -> Result<Outcome<()>, Problem> {
        if controller_id == self.config.node_id {
            let message = "Controller cannot unregister itself while it is active.";
            return Err(Problem::new(ErrorCode::InvalidRequest, message));
        }
        let version = image.features.metadata_version();
        if !version.has_controller_unregistration() {
            let message = "Unregistering a controller requires metadata.version 4.4-IV2.";
            return Err(Problem::new(ErrorCode::UnsupportedVersion, message));
        }
        if !image.controllers.contains_key(&controller_id) {
            let message = format!("Controller ID {controller_id} is not currently registered.");
            return Err(Problem::new(ErrorCode::ControllerIdNotRegistered, message));
        }

        let record = UnregisterControllerRecord { controller_id };
        Ok(Outcome::new(vec![record.into()], ()))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::TestController;
    use super::*;
    use crate::records::FeatureLevelRecord;

    #[test]
    fn only_other_registered_controllers_can_be_unregistered() {
        let mut harness = TestController::started();
        let unregister = |harness: &TestController, id| {
            let outcome = harness
                .controller
                .unregister_controller(&harness.image(), id);
            outcome
                .map(|outcome| outcome.records)
                .map_err(|problem| problem.code)
        };
        let registration = |controller_id| {
            Record::from(RegisterControllerRecord {
                controller_id,
                ..Default::default()
            })
        };

        harness.write(vec![registration(8), registration(9)]);
        assert_eq!(unregister(&harness, 9), Err(ErrorCode::InvalidRequest));

        harness.write(unregister(&harness, 8).unwrap());
        assert_eq!(
            Vec::from_iter(harness.image().controllers.keys().copied()),
            [9]
        );
        assert_eq!(
            unregister(&harness, 8),
            Err(ErrorCode::ControllerIdNotRegistered)
        );

        let older = FeatureLevelRecord {
            name: "metadata.version".into(),
            feature_level: 32,
        };
        harness.write(vec![older.into(), registration(8)]);
        assert_eq!(unregister(&harness, 8), Err(ErrorCode::UnsupportedVersion));
    }
}
