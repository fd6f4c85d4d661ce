//! Quotas of users, clients and IP addresses.

use ottla_client::join;
use ottla_client::quotas::{QuotaEntity, QuotaEntityKind};

/// Names the clients to which a quota applies, as in `user alice, all other clients`.
pub fn describe(entity: &QuotaEntity) -> String {
    let parts = entity.iter().map(|(kind, name)| {
        let (singular, plural) = match kind {
            QuotaEntityKind::User => ("user", "users"),
            QuotaEntityKind::ClientId => ("client", "clients"),
            QuotaEntityKind::Ip => ("IP address", "IP addresses"),
        };
        match name {
            Some(name) => format!("{singular} {name}"),
            None => format!("all other {plural}"),
        }
    });
    join(parts, ", ")
}
