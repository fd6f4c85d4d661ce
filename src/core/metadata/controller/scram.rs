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

/// Converts a checked change to its record. Fails for a credential without a key.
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
        let harness = TestController::started();
        let mut image = harness.image();
        let mut alter = |changes: Vec<ScramChange>| {
            let outcome = harness.controller.alter_scram_credentials(&image, changes);
            for record in &outcome.records {
                let offset = image.offset + 1;
                image
                    .apply(record, offset, &mut crate::Delta::default())
                    .unwrap();
            }

            let code =
                |result: Result<(), Problem>| result.map_or_else(|p| p.code, |()| ErrorCode::None);
            let results = outcome
                .response
                .into_iter()
                .map(|(user, result)| (user, code(result)));
            (outcome.records.len(), results.collect::<Vec<_>>())
        };

        let entry = |user: &str, code| (user.to_owned(), code);
        let changes = vec![
            remove("missing", 1),
            set("alice", 1, 4096),
            ScramChange::Set(UserScramCredentialRecord {
                name: "empty".to_owned(),
                mechanism: 1,
                iterations: 4096,
                ..UserScramCredentialRecord::default()
            }),
            set("few", 1, 4095),
            set("many", 2, 16_385),
            set("other", 3, 4096),
            set("", 1, 4096),
            set("twice", 1, 4096),
            set("twice", 2, 4096),
            set("missing", 1, 4096),
        ];

        let expected = [
            entry("", ErrorCode::UnacceptableCredential),
            entry("alice", ErrorCode::None),
            entry("empty", ErrorCode::UnacceptableCredential),
            entry("few", ErrorCode::UnacceptableCredential),
            entry("many", ErrorCode::UnacceptableCredential),
            entry("missing", ErrorCode::ResourceNotFound),
            entry("other", ErrorCode::UnsupportedSaslMechanism),
            entry("twice", ErrorCode::DuplicateResource),
        ];

        assert_eq!(alter(changes), (1, expected.to_vec()));
        assert_eq!(alter(vec![remove("alice", 2)]).0, 0);
        assert_eq!(alter(vec![remove("alice", 1), set("alice", 2, 4096)]).0, 0);
        assert_eq!(
            alter(vec![remove("alice", 1)]),
            (1, vec![entry("alice", ErrorCode::None)])
        );
    }
}
