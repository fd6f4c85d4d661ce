//! Changes SCRAM credentials. The requests contain keys that are derived from the salted password,
//! not the password.

use std::collections::BTreeMap;

use ottla_base::ErrorCode;

use super::{Controller, Outcome, Problem};
use crate::image::{Image, ScramMechanism};
use crate::records::{Record, RemoveUserScramCredentialRecord, UserScramCredentialRecord};

/// Range of iterations that Kafka allows.
const ITERATIONS_MIN: i32 = 4096;
const ITERATIONS_MAX: i32 = 16_384;

/// Change of one credential. `mechanism` is Kafka's numeric code, which may be unknown.
#[derive(Clone)]
pub enum ScramChange {
    Remove { user: String, mechanism: i8 },
    Set(UserScramCredentialRecord),
}

impl ScramChange {
    pub fn user(&self) -> &str {
        match self {
            Self::Remove { user, .. } => user,
            Self::Set(record) => &record.name,
        }
    }

    fn mechanism(&self) -> i8 {
        match self {
            Self::Remove { mechanism, .. } => *mechanism,
            Self::Set(record) => record.mechanism,
        }
    }
}

impl Controller {
    /// Changes the credential of each user or returns an error. A user may occur only once, even
    /// with different mechanisms. The first error found is returned.
    pub fn alter_scram_credentials(
        &self,
        image: &Image,
        changes: Vec<ScramChange>,
    ) -> Outcome<Vec<(String, Result<(), Problem>)>> {
        // The response has one result per user. A second change fails a user whose first one was
        // valid, and an earlier error stays.
        let mut by_user = BTreeMap::<String, Result<ScramChange, Problem>>::new();
        for change in changes {
            let user = change.user().to_owned();
            let checked = match by_user.remove(&user) {
                None => check(image, &change).map(|()| change),
                Some(Ok(_)) => Err(Problem::new(
                    ErrorCode::DuplicateResource,
                    "A user credential cannot be altered twice in the same request",
                )),
                Some(Err(problem)) => Err(problem),
            };
            by_user.insert(user, checked);
        }

        let mut records = Vec::new();
        let mut response = Vec::with_capacity(by_user.len());
        for (user, checked) in by_user {
            match checked.and_then(into_record) {
                Ok(record) => {
                    records.push(record);
                    response.push((user, Ok(())));
                }
                Err(problem) => response.push((user, Err(problem))),
            }
        }
        Outcome { records, response }
    }
}

fn check(image: &Image, change: &ScramChange) -> Result<(), Problem> {
    let refuse = |code, text: &str| Err(Problem::new(code, text));

    if !image.features.metadata_version().has_scram() {
        return refuse(
            ErrorCode::UnsupportedVersion,
            "The current metadata.version does not support SCRAM",
        );
    }
    if change.user().is_empty() {
        return refuse(
            ErrorCode::UnacceptableCredential,
            "Username must not be empty",
        );
    }
    let Some(mechanism) = ScramMechanism::from_code(change.mechanism()) else {
        return refuse(
            ErrorCode::UnsupportedSaslMechanism,
            "Unknown SCRAM mechanism",
        );
    };

    match change {
        ScramChange::Remove { user, .. } if image.scram.get(mechanism, user).is_none() => refuse(
            ErrorCode::ResourceNotFound,
            "Attempt to delete a user credential that does not exist",
        ),
        ScramChange::Set(record) if record.iterations < ITERATIONS_MIN => {
            refuse(ErrorCode::UnacceptableCredential, "Too few iterations")
        }
        ScramChange::Set(record) if record.iterations > ITERATIONS_MAX => {
            refuse(ErrorCode::UnacceptableCredential, "Too many iterations")
        }
        ScramChange::Remove { .. } | ScramChange::Set(_) => Ok(()),
    }
}

/// Converts a checked change to its record. Fails for a credential without a key. This is checked
/// last, so a user that occurs twice gets the error for the duplicate instead.
fn into_record(change: ScramChange) -> Result<Record, Problem> {
    match change {
        ScramChange::Remove {
            user: name,
            mechanism,
        } => Ok(RemoveUserScramCredentialRecord { name, mechanism }.into()),
        ScramChange::Set(record) if record.stored_key.is_empty() => Err(Problem::new(
            ErrorCode::UnacceptableCredential,
            "Salted password must not be empty",
        )),
        ScramChange::Set(record) => Ok(record.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::TestController;
    use super::*;

    const SHA_256: i8 = 1;
    const SHA_512: i8 = 2;
    const UNKNOWN_MECHANISM: i8 = 3;

    fn set(user: &str, mechanism: i8, iterations: i32) -> ScramChange {
        ScramChange::Set(UserScramCredentialRecord {
            name: user.to_owned(),
            mechanism,
            iterations,
            stored_key: vec![1].into(),
            ..UserScramCredentialRecord::default()
        })
    }

    fn remove(user: &str, mechanism: i8) -> ScramChange {
        ScramChange::Remove {
            user: user.to_owned(),
            mechanism,
        }
    }

    #[test]
    fn every_user_gets_one_result() {
        let without_key = ScramChange::Set(UserScramCredentialRecord {
            name: "empty".to_owned(),
            mechanism: SHA_256,
            iterations: 4096,
            ..UserScramCredentialRecord::default()
        });
        let changes = vec![
            remove("missing", SHA_256),
            set("alice", SHA_256, 4096),
            without_key,
            set("few", SHA_256, 4095),
            set("many", SHA_512, 16_385),
            set("other", UNKNOWN_MECHANISM, 4096),
            set("", SHA_256, 4096),
            set("twice", SHA_256, 4096),
            set("twice", SHA_512, 4096),
            set("missing", SHA_256, 4096),
        ];

        let harness = TestController::started();
        let outcome = harness
            .controller
            .alter_scram_credentials(&harness.image(), changes);

        // The results are sorted by user. Only the credential of `alice` is valid.
        let expected = [
            ("", ErrorCode::UnacceptableCredential),
            ("alice", ErrorCode::None),
            ("empty", ErrorCode::UnacceptableCredential),
            ("few", ErrorCode::UnacceptableCredential),
            ("many", ErrorCode::UnacceptableCredential),
            ("missing", ErrorCode::ResourceNotFound),
            ("other", ErrorCode::UnsupportedSaslMechanism),
            ("twice", ErrorCode::DuplicateResource),
        ];
        assert_eq!(error_codes(&outcome.response), expected);
        assert_eq!(outcome.records.len(), 1);
    }

    #[test]
    fn a_removal_needs_an_existing_credential_and_no_other_change_of_the_user() {
        let harness = TestController::started();
        let controller = &harness.controller;
        let mut image = harness.image();
        let created = controller.alter_scram_credentials(&image, vec![set("alice", SHA_256, 4096)]);
        let offset = image.offset + 1;
        image
            .apply(&created.records[0], offset, &mut crate::Delta::default())
            .unwrap();
        let alter = |changes| controller.alter_scram_credentials(&image, changes);

        let other_mechanism = alter(vec![remove("alice", SHA_512)]);
        assert!(other_mechanism.records.is_empty());

        let two_changes = alter(vec![remove("alice", SHA_256), set("alice", SHA_512, 4096)]);
        assert!(two_changes.records.is_empty());

        let removed = alter(vec![remove("alice", SHA_256)]);
        assert_eq!(error_codes(&removed.response), [("alice", ErrorCode::None)]);
        assert_eq!(removed.records.len(), 1);
    }

    fn error_codes(results: &[(String, Result<(), Problem>)]) -> Vec<(&str, ErrorCode)> {
        results
            .iter()
            .map(|(user, result)| match result {
                Ok(()) => (user.as_str(), ErrorCode::None),
                Err(problem) => (user.as_str(), problem.code),
            })
            .collect()
    }
}
