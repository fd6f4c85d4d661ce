//! Authorizer settings: `authorizer.class.name` and the two keys of Kafka's StandardAuthorizer,
//! which Kafka's broker configuration does not define.

use std::collections::BTreeSet;

use super::broker::BrokerConfig;
use super::keys;
use super::settings::Settings;
use super::value::java_trim;

pub(super) const SUPER_USERS: &str = "super.users";
pub(super) const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";

/// Principal of unauthenticated connections.
pub const ANONYMOUS: &str = "User:ANONYMOUS";

/// Authorizer settings from `server.properties`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthorizerSettings {
    /// Principals that are allowed all operations, with their type, for example `User:admin`.
    pub super_users: BTreeSet<String>,
    /// Allow all operations on resources that have no ACL (`allow.everyone.if.no.acl.found`).
    pub allows_without_acls: bool,
}

impl AuthorizerSettings {
    /// Returns `None` if no authorizer is configured. All operations are allowed then.
    pub fn of(config: &BrokerConfig) -> Option<Self> {
        if config.get(keys::AUTHORIZER_CLASS_NAME).is_empty() {
            return None;
        }

        let allow_everyone = config.raw_value(ALLOW_EVERYONE).unwrap_or_default();
        Some(Self {
            super_users: super_users(config).map(str::to_owned).collect(),
            allows_without_acls: java_trim(allow_everyone).eq_ignore_ascii_case("true"),
        })
    }
}

/// Splits `super.users`. The separator is a semicolon, because distinguished names contain commas.
pub(super) fn super_users(config: &BrokerConfig) -> impl Iterator<Item = &str> {
    let users = config.raw_value(SUPER_USERS).unwrap_or_default();
    users
        .split(';')
        .map(java_trim)
        .filter(|user| !user.is_empty())
}
