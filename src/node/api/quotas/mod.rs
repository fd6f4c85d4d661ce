//! Client quotas. One file per API; [`limits`] converts the quotas of the metadata image for
//! [`ottla_quota`].

pub mod alter_client_quotas;
pub mod describe_client_quotas;

use ottla_metadata::image::{ClientQuotas, QuotaEntity};
use ottla_quota::{AllLimits, Entity, Limits};

/// Returns the quotas of users and client ids. Quotas of IP addresses are enforced by the
/// listeners.
pub fn limits(quotas: &ClientQuotas) -> AllLimits {
    let mut all = AllLimits::default();
    for (entity, values) in quotas.iter() {
        let Some(entity) = client_entity(entity) else {
            continue;
        };
        for (key, limit) in values {
            if let Some(limits) = limits_for_key(&mut all, key) {
                limits.set(entity, *limit);
            }
        }
    }
    all
}

/// Converts an entity that consists of a user, a client id, or both; `None` for an IP address. A
/// part without a name is the default entity of its type.
fn client_entity(entity: &QuotaEntity) -> Option<Entity<'_>> {
    match entity.parts() {
        [(kind, user)] if kind == "user" => Some(Entity::User(user.as_deref())),
        [(kind, client_id)] if kind == "client-id" => Some(Entity::ClientId(client_id.as_deref())),
        // The parts of an entity are sorted by type, so the client id always comes before the user.
        [(first, client_id), (second, user)] if first == "client-id" && second == "user" => {
            Some(Entity::Both {
                user: user.as_deref(),
                client_id: client_id.as_deref(),
            })
        }
        _ => None,
    }
}

fn limits_for_key<'a>(all: &'a mut AllLimits, key: &str) -> Option<&'a mut Limits> {
    match key {
        "producer_byte_rate" => Some(&mut all.produced_bytes),
        "consumer_byte_rate" => Some(&mut all.fetched_bytes),
        "request_percentage" => Some(&mut all.request_time),
        "controller_mutation_rate" => Some(&mut all.partition_changes),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use ottla_metadata::{Delta, Image};

    use super::*;

    #[test]
    fn records_become_limits() {
        let mut image = Image::empty();
        let mut set = |parts: &[(&str, Option<&str>)], key: &str, value: f64| {
            let parts = parts
                .iter()
                .map(|(kind, name)| ((*kind).to_owned(), name.map(str::to_owned)));
            let record = QuotaEntity::new(parts.collect()).to_record(key, Some(value));
            let offset = image.offset + 1;
            image
                .apply(&record.into(), offset, &mut Delta::default())
                .unwrap();
        };

        set(
            &[("user", Some("u")), ("client-id", None)],
            "producer_byte_rate",
            1.0,
        );
        set(&[("user", None)], "consumer_byte_rate", 2.0);
        set(&[("client-id", Some("c"))], "request_percentage", 3.0);
        set(&[("client-id", None)], "controller_mutation_rate", 4.0);
        set(&[("ip", None)], "connection_creation_rate", 5.0);

        let all = limits(&image.client_quotas);
        let found = |limits: &Limits| limits.find("u", "c").map(|found| found.limit);
        assert_eq!(found(&all.produced_bytes), Some(1.0));
        assert_eq!(found(&all.fetched_bytes), Some(2.0));
        assert_eq!(found(&all.request_time), Some(3.0));
        assert_eq!(found(&all.partition_changes), Some(4.0));
        assert_eq!(all.produced_bytes.find("v", "c"), None);
    }
}
