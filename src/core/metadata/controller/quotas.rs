//! Changes client quotas.

use std::collections::BTreeMap;

use ottla_base::ErrorCode;

use super::{Controller, Outcome, Problem, limit_records};
use crate::image::{Image, QuotaEntity};
use crate::records::{ClientQuotaRecord, Record};

// The types of the parts of an entity.
const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
const IP: &str = "ip";

/// Largest fractional part with which a value still counts as an integer.
const FRACTION_MAX: f64 = 1e-6;

/// New quotas of an entity. `None` removes a quota.
#[derive(Clone, Debug, PartialEq)]
pub struct QuotaChange {
    pub entity: QuotaEntity,
    pub quotas: Vec<(String, Option<f64>)>,
}

/// The kind of an entity, which determines its valid quota keys.
#[derive(Clone, Copy)]
enum EntityKind {
    /// A user, a client id, or both.
    Client,
    Ip,
}

impl Controller {
    /// Changes the quotas of each entity or returns an error. `is_host` returns whether a host name
    /// can be resolved.
    ///
    /// As in Kafka, if an entity occurs twice, the first occurrence is applied and the response has
    /// the error of the last.
    pub fn alter_client_quotas(
        &self,
        image: &Image,
        changes: Vec<QuotaChange>,
        is_host: impl Fn(&str) -> bool,
        validate_only: bool,
    ) -> Outcome<Vec<(QuotaEntity, Result<(), Problem>)>> {
        let mut records = Vec::new();
        let mut results = BTreeMap::new();
        for QuotaChange { entity, quotas } in changes {
            let requested_count = quotas.len();
            let quotas: BTreeMap<String, Option<f64>> = quotas.into_iter().collect();
            let has_duplicate_key = quotas.len() < requested_count;

            // Kafka uses the message about a duplicate entity for a duplicate key too.
            let result = if has_duplicate_key || results.contains_key(&entity) {
                invalid(format!("Ignoring duplicate entity {:?}", entity.parts()))
            } else {
                changed_quotas(image, &entity, &quotas, &is_host)
            };
            match result {
                Ok(changed) => {
                    records.extend(changed);
                    results.insert(entity, Ok(()));
                }
                Err(problem) => {
                    results.insert(entity, Err(problem));
                }
            }
        }

        let mut outcome = limit_records(Outcome {
            records: records.into_iter().map(Record::from).collect(),
            response: results.into_iter().collect(),
        });
        if validate_only {
            outcome.records.clear();
        }
        outcome
    }
}

/// Validates the quotas of one entity, and returns records for those that differ from the image.
fn changed_quotas(
    image: &Image,
    entity: &QuotaEntity,
    quotas: &BTreeMap<String, Option<f64>>,
    is_host: impl Fn(&str) -> bool,
) -> Result<Vec<ClientQuotaRecord>, Problem> {
    let kind = check_entity(entity, is_host)?;
    let current = image.client_quotas.get(entity);

    let mut records = Vec::new();
    for (key, value) in quotas {
        if let Some(value) = value {
            check_quota(kind, key, *value)?;
        }

        let before = current.and_then(|current| current.get(key)).copied();
        if before != *value {
            records.push(entity.to_record(key, *value));
        }
    }
    Ok(records)
}

/// Validates the entity, and returns its kind.
fn check_entity(
    entity: &QuotaEntity,
    is_host: impl Fn(&str) -> bool,
) -> Result<EntityKind, Problem> {
    let parts = entity.parts();
    if parts.is_empty() {
        return invalid("Invalid empty client quota entity".to_owned());
    }
    for (part_type, name) in parts {
        if ![USER, CLIENT_ID, IP].contains(&part_type.as_str()) {
            return invalid(format!("Unhandled client quota entity type: {part_type}"));
        }
        if name.as_deref() == Some("") {
            return invalid(format!("Empty {part_type} not supported"));
        }
    }

    let Some((_, host)) = parts.iter().find(|(part_type, _)| part_type == IP) else {
        return Ok(EntityKind::Client);
    };
    if parts.len() > 1 {
        return invalid(
            "Invalid quota entity combination, IP entity should not be combined with User or \
             ClientId"
                .to_owned(),
        );
    }
    // The name `None` is the default for all addresses, so there is nothing to resolve.
    match host.as_deref() {
        Some(host) if !is_host(host) => {
            invalid(format!("{host} is not a valid IP or resolvable host."))
        }
        _ => Ok(EntityKind::Ip),
    }
}

/// Checks that the key is valid for the kind of the entity, and the value for the key.
fn check_quota(kind: EntityKind, key: &str, value: f64) -> Result<(), Problem> {
    // Only the quotas that must be integers have a maximum.
    let integer_max = match (kind, key) {
        (EntityKind::Ip, "connection_creation_rate") => Some(f64::from(i32::MAX)),
        (EntityKind::Client, "producer_byte_rate" | "consumer_byte_rate") => Some(i64::MAX as f64),
        (EntityKind::Client, "request_percentage" | "controller_mutation_rate") => None,
        _ => return invalid(format!("Invalid configuration key {key}")),
    };

    if !value.is_finite() {
        return invalid(format!("Quota {key} must be a finite number"));
    }
    if value <= 0.0 {
        return invalid(format!("Quota {key} must be greater than 0"));
    }

    if let Some(max) = integer_max {
        if value > max {
            return invalid(format!("Proposed value for {key} is too large."));
        }
        if (value % 1.0).abs() > FRACTION_MAX {
            return invalid(format!("{key} cannot be a fractional value."));
        }
    }
    Ok(())
}

fn invalid<T>(why: String) -> Result<T, Problem> {
    Err(Problem::new(ErrorCode::InvalidRequest, why))
}

#[cfg(test)]
mod tests {
    use super::super::tests::TestController;
    use super::*;
    use crate::Delta;

    fn entity(parts: &[(&str, Option<&str>)]) -> QuotaEntity {
        let parts = parts
            .iter()
            .map(|(kind, name)| ((*kind).to_owned(), name.map(str::to_owned)));
        QuotaEntity::new(parts.collect())
    }

    fn set(entity: &QuotaEntity, quotas: &[(&str, Option<f64>)]) -> QuotaChange {
        QuotaChange {
            entity: entity.clone(),
            quotas: quotas
                .iter()
                .map(|(key, value)| ((*key).to_owned(), *value))
                .collect(),
        }
    }

    /// Applies the changes. Returns the number of records, and the error messages in the order of
    /// the entities.
    fn alter(
        harness: &TestController,
        image: &mut Image,
        changes: Vec<QuotaChange>,
    ) -> (usize, Vec<String>) {
        let is_host = |name: &str| name != "nowhere";
        let outcome = harness
            .controller
            .alter_client_quotas(image, changes, is_host, false);
        for record in &outcome.records {
            let offset = image.offset + 1;
            image.apply(record, offset, &mut Delta::default()).unwrap();
        }

        let refused = outcome
            .response
            .into_iter()
            .filter_map(|(_, result)| result.err());
        (
            outcome.records.len(),
            refused.map(|problem| problem.message).collect(),
        )
    }

    #[test]
    fn quotas_are_set_changed_and_removed() {
        let harness = TestController::started();
        let mut image = harness.image();
        let alice = entity(&[("user", Some("alice")), ("client-id", None)]);

        let quotas = [
            ("producer_byte_rate", Some(1024.0)),
            ("request_percentage", Some(0.5)),
        ];
        assert_eq!(
            alter(&harness, &mut image, vec![set(&alice, &quotas)]),
            (2, vec![])
        );

        // Values that are already set produce no records.
        let again = [
            quotas[0],
            ("consumer_byte_rate", None),
            ("no_such_key", None),
        ];
        assert_eq!(
            alter(&harness, &mut image, vec![set(&alice, &again)]),
            (0, vec![])
        );

        let removed = [("producer_byte_rate", None), ("request_percentage", None)];
        assert_eq!(
            alter(&harness, &mut image, vec![set(&alice, &removed)]),
            (2, vec![])
        );
        assert!(image.client_quotas.get(&alice).is_none());
    }

    #[test]
    fn invalid_requests_are_rejected() {
        let harness = TestController::started();
        let mut image = harness.image();
        let user = entity(&[("user", Some("u"))]);
        let ip = |name| entity(&[("ip", name)]);
        let rate = [("connection_creation_rate", Some(5.0))];

        for (change, why) in [
            (
                set(&entity(&[]), &rate),
                "Invalid empty client quota entity",
            ),
            (
                set(&entity(&[("group", None)]), &rate),
                "Unhandled client quota entity type: group",
            ),
            (
                set(&entity(&[("user", Some(""))]), &rate),
                "Empty user not supported",
            ),
            (
                set(&entity(&[("ip", None), ("user", None)]), &rate),
                "Invalid quota entity combination",
            ),
            (
                set(&ip(Some("nowhere")), &rate),
                "nowhere is not a valid IP",
            ),
            (
                set(&ip(None), &[("producer_byte_rate", Some(1.0))]),
                "Invalid configuration key",
            ),
            (
                set(&ip(None), &[("connection_creation_rate", Some(3e9))]),
                "too large",
            ),
            (
                set(&user, &rate),
                "Invalid configuration key connection_creation_rate",
            ),
            (
                set(&user, &[("producer_byte_rate", Some(0.0))]),
                "must be greater than 0",
            ),
            (
                set(&user, &[("consumer_byte_rate", Some(1.5))]),
                "cannot be a fractional value",
            ),
            (
                set(
                    &user,
                    &[("request_percentage", None), ("request_percentage", None)],
                ),
                "duplicate entity",
            ),
        ] {
            let (records, refused) = alter(&harness, &mut image, vec![change]);
            assert!(
                records == 0 && refused.len() == 1 && refused[0].contains(why),
                "{refused:?}, not {why}"
            );
        }

        assert_eq!(
            alter(
                &harness,
                &mut image,
                vec![set(&ip(Some("10.0.0.1")), &rate)]
            ),
            (1, vec![])
        );
    }

    #[test]
    fn the_first_of_duplicate_entities_applies() {
        let harness = TestController::started();
        let mut image = harness.image();
        let user = entity(&[("user", None)]);
        let changes = [1.0, 2.0].map(|rate| set(&user, &[("request_percentage", Some(rate))]));

        let (records, refused) = alter(&harness, &mut image, changes.to_vec());
        assert_eq!((records, refused.len()), (1, 1));

        let quotas = image.client_quotas.get(&user).unwrap();
        assert_eq!(quotas.get("request_percentage"), Some(&1.0));
    }

    #[test]
    fn quotas_must_be_finite() {
        let harness = TestController::started();
        for value in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            let change = set(
                &entity(&[("user", None)]),
                &[("request_percentage", Some(value))],
            );
            let refusal = "Quota request_percentage must be a finite number".to_owned();
            assert_eq!(
                alter(&harness, &mut harness.image(), vec![change]),
                (0, vec![refusal])
            );
        }
    }
}
