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
        let is_configured = !config.get(keys::AUTHORIZER_CLASS_NAME).is_empty();
        is_configured.then(|| Self {
            super_users: super_users(config).map(str::to_owned).collect(),
            allows_without_acls: config
                .raw_value(ALLOW_EVERYONE)
                .is_some_and(|value| java_trim(value).eq_ignore_ascii_case("true")),
        })
    }
}

pub(super) fn super_users(config: &BrokerConfig) -> impl Iterator<Item = &str> {
    let users = config.raw_value(SUPER_USERS).unwrap_or_default();
    users
        .split(';')
        .map(java_trim)
        .filter(|user| !user.is_empty())
}
