//! Selects the quota of a client. The most specific one applies, in Kafka's order:
//!
//! 1. the user and the client id
//! 2. the user and the default client id
//! 3. the user
//! 4. the default user and the client id
//! 5. the default user and the default client id
//! 6. the default user
//! 7. the client id
//! 8. the default client id
//!
//! Quotas that include a client id are measured separately for each client id or pair of user and
//! client id. Quotas of a user are measured for all clients of the user together.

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
    users: HashMap<String, UserLimits>,
    default_user: UserLimits,
    /// Quotas that do not depend on the user.
    client_ids: ClientIdLimits,
}

/// The quotas of one user, or of the default user.
#[derive(Clone, Debug, Default, PartialEq)]
struct UserLimits {
    /// The quota that the user's clients share, unless `client_ids` has one for them.
    shared: Option<f64>,
    client_ids: ClientIdLimits,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct ClientIdLimits {
    named: HashMap<String, f64>,
    default: Option<f64>,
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

    /// Adds or replaces the quota of an entity.
    pub fn set(&mut self, entity: Entity<'_>, limit: f64) {
        match entity {
            Entity::User(user) => self.user_mut(user).shared = Some(limit),
            Entity::ClientId(client_id) => self.client_ids.set(client_id, limit),
            Entity::Both { user, client_id } => {
                self.user_mut(user).client_ids.set(client_id, limit)
            }
        }
    }

    fn user_mut(&mut self, user: Option<&str>) -> &mut UserLimits {
        match user {
            Some(user) => self.users.entry(user.to_owned()).or_default(),
            None => &mut self.default_user,
        }
    }

    /// Returns the most specific quota of a client, or `None` if it has none.
    pub fn find<'a>(&self, user: &'a str, client_id: &'a str) -> Option<ApplicableQuota<'a>> {
        let named_user = self.users.get(user);
        for limits in named_user.into_iter().chain([&self.default_user]) {
            if let Some(limit) = limits.client_ids.find(client_id) {
                return Some(ApplicableQuota {
                    limit,
                    user: Some(user),
                    client_id: Some(client_id),
                });
            }
            if let Some(limit) = limits.shared {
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

impl ClientIdLimits {
    fn set(&mut self, client_id: Option<&str>, limit: f64) {
        if let Some(client_id) = client_id {
            self.named.insert(client_id.to_owned(), limit);
        } else {
            self.default = Some(limit);
        }
    }

    fn find(&self, client_id: &str) -> Option<f64> {
        // Clients without a client id have no client id quota, not even the default.
        if client_id.is_empty() {
            return None;
        }

        self.named.get(client_id).copied().or(self.default)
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
        let user = Some("u");
        let id = Some("c");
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

        // Each quota is more specific than those that were set before it.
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
