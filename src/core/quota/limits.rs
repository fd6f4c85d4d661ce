//! Selects the quota of a client. The most specific one applies, in Kafka's order:
//!
//! ```text
//! the user and the client id          the default user and the client id       the client id
//! the user and the default client id  the default user and client id           the default client id
//! the user                            the default user
//! ```
//!
//! The order is column by column, each from top to bottom. Quotas that include a client id are
//! measured separately for each client id or pair of user and client id. Quotas of a user are
//! measured for all clients of the user together.

use std::collections::HashMap;

/// Entity of a quota. `None` means the default for users or client ids without their own quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entity<'a> {
    User(Option<&'a str>),
    ClientId(Option<&'a str>),
    Both {
        user: Option<&'a str>,
        client_id: Option<&'a str>,
    },
}

/// All quotas of one type.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Limits {
    users: HashMap<String, OfUser>,
    other_users: OfUser,
    client_ids: OfClientIds,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct OfUser {
    own: Option<f64>,
    client_ids: OfClientIds,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct OfClientIds {
    named: HashMap<String, f64>,
    others: Option<f64>,
}

/// The quota that applies, and the entity for which it is measured.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ApplicableQuota<'a> {
    pub limit: f64,
    pub user: Option<&'a str>,
    pub client_id: Option<&'a str>,
}

impl Limits {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn set(&mut self, entity: Entity<'_>, limit: f64) {
        match entity {
            Entity::User(user) => self.user(user).own = Some(limit),
            Entity::ClientId(client_id) => self.client_ids.set(client_id, limit),
            Entity::Both { user, client_id } => self.user(user).client_ids.set(client_id, limit),
        }
    }

    fn user(&mut self, user: Option<&str>) -> &mut OfUser {
        match user {
            Some(user) => self.users.entry(user.to_owned()).or_default(),
            None => &mut self.other_users,
        }
    }

    pub fn find<'a>(&self, user: &'a str, client_id: &'a str) -> Option<ApplicableQuota<'a>> {
        for of_user in self.users.get(user).into_iter().chain([&self.other_users]) {
            if let Some(limit) = of_user.client_ids.find(client_id) {
                return Some(ApplicableQuota {
                    limit,
                    user: Some(user),
                    client_id: Some(client_id),
                });
            }
            if let Some(limit) = of_user.own {
                return Some(ApplicableQuota {
                    limit,
                    user: Some(user),
                    client_id: None,
                });
            }
        }
        let limit = self.client_ids.find(client_id)?;
        Some(ApplicableQuota {
            limit,
            user: None,
            client_id: Some(client_id),
        })
    }
}

impl OfClientIds {
    fn set(&mut self, client_id: Option<&str>, limit: f64) {
        match client_id {
            Some(client_id) => _ = self.named.insert(client_id.to_owned(), limit),
            None => self.others = Some(limit),
        }
    }

    /// Clients without a client id have no client id quota, not even the default.
    fn find(&self, client_id: &str) -> Option<f64> {
        let named = || self.named.get(client_id).copied();
        (!client_id.is_empty())
            .then(|| named().or(self.others))
            .flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn both<'a>(user: Option<&'a str>, client_id: Option<&'a str>) -> Entity<'a> {
        Entity::Both { user, client_id }
    }

    #[test]
    fn the_most_specific_quota_applies() {
        let (user, id) = (Some("u"), Some("c"));
        let in_order = [
            (both(user, id), (user, id)),
            (both(user, None), (user, id)),
            (Entity::User(user), (user, None)),
            (both(None, id), (user, id)),
            (both(None, None), (user, id)),
            (Entity::User(None), (user, None)),
            (Entity::ClientId(id), (None, id)),
            (Entity::ClientId(None), (None, id)),
        ];
        let mut limits = Limits::default();
        assert!(limits.is_empty() && limits.find("u", "c").is_none());
        for (rank, (entity, measured_for)) in in_order.into_iter().enumerate().rev() {
            limits.set(entity, rank as f64);
            let found = limits.find("u", "c").unwrap();
            assert_eq!(found.limit, rank as f64, "{entity:?}");
            assert_eq!((found.user, found.client_id), measured_for, "{entity:?}");
        }
        assert_eq!(limits.find("u", "d").unwrap().limit, 1.0);
        assert_eq!(limits.find("v", "c").unwrap().limit, 3.0);
        assert_eq!(limits.find("u", "").unwrap().limit, 2.0);
        assert_eq!(limits.find("v", "").unwrap().limit, 5.0);
    }

    #[test]
    fn others_are_free() {
        let mut limits = Limits::default();
        limits.set(both(Some("u"), Some("c")), 1.0);
        limits.set(Entity::ClientId(None), 2.0);
        assert_eq!(limits.find("u", "d").unwrap().limit, 2.0);
        assert_eq!(limits.find("u", ""), None);
    }
}
