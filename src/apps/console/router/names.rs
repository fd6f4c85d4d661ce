//! Checks the resource names in the requests that the console relays to other brokers, and in their
//! responses (decision 24).
//!
//! Those brokers authorize only the principal of this node. The checks read the encoded messages,
//! so they also hold if a handler forgets a check or a filter.
//!
//! [`check_request`] refuses a request that names a resource on which the user lacks the
//! permission. [`filter_response`] removes such resources from a response. Both visit the fields of
//! the message, and look each one up in the [`Rule`]s of its API.
//!
//! `key` is the API key of a request. Fields are identified by their names in Kafka's message
//! definitions. A *row* is an element of an array in a response. A topic is *hidden* if the user
//! may not describe it.

use ottla_api::Ctx;
use ottla_api::authorizer::Operation::{self, Alter, Delete, Describe, Read, Write};
use ottla_api::authorizer::Resource::{self, Cluster, Group, Topic, TransactionalId};
use ottla_base::Uuid;
use ottla_wire::{WireError, schema};

use super::access::Permission;
use super::{api_key, described_groups};

const CONFIG_APIS: [i16; 3] = [
    api_key::DESCRIBE_CONFIGS,
    api_key::ALTER_CONFIGS,
    api_key::INCREMENTAL_ALTER_CONFIGS,
];
/// The values of `ResourceType` for the configs that do not belong to the cluster.
const TOPIC_CONFIG: u8 = 2;
const GROUP_CONFIG: u8 = 32;

/// A field with a resource name or a topic id, and the permission that each of its values needs.
type Rule = (&'static str, Operation, Resource);

/// Returns the rules for a request, or `None` for an unknown API. The config APIs and the APIs that
/// need a permission on the cluster are not listed, because [`check_request`] handles them itself.
fn request_rules(key: i16) -> Option<&'static [Rule]> {
    Some(match key {
        api_key::PRODUCE => &[
            ("TransactionalId", Write, TransactionalId),
            ("Name", Write, Topic),
            ("TopicId", Write, Topic),
        ],
        api_key::FETCH => &[("Topic", Read, Topic), ("TopicId", Read, Topic)],
        api_key::LIST_OFFSETS | api_key::METADATA => {
            &[("Name", Describe, Topic), ("TopicId", Describe, Topic)]
        }
        api_key::DELETE_RECORDS => &[("Name", Delete, Topic)],
        api_key::DESCRIBE_PRODUCERS => &[("Name", Read, Topic)],

        api_key::OFFSET_COMMIT => &[
            ("GroupId", Read, Group),
            ("Name", Read, Topic),
            ("TopicId", Read, Topic),
        ],
        api_key::OFFSET_FETCH => &[
            ("GroupId", Describe, Group),
            ("Name", Describe, Topic),
            ("TopicId", Describe, Topic),
        ],
        api_key::OFFSET_DELETE => &[("GroupId", Delete, Group), ("Name", Read, Topic)],
        api_key::DESCRIBE_SHARE_GROUP_OFFSETS => {
            &[("GroupId", Describe, Group), ("TopicName", Describe, Topic)]
        }
        api_key::ALTER_SHARE_GROUP_OFFSETS => {
            &[("GroupId", Read, Group), ("TopicName", Read, Topic)]
        }
        api_key::DELETE_SHARE_GROUP_OFFSETS => {
            &[("GroupId", Delete, Group), ("TopicName", Read, Topic)]
        }

        api_key::DESCRIBE_GROUPS => &[("Groups", Describe, Group)],
        api_key::CONSUMER_GROUP_DESCRIBE
        | api_key::SHARE_GROUP_DESCRIBE
        | api_key::STREAMS_GROUP_DESCRIBE => &[("GroupIds", Describe, Group)],
        api_key::DELETE_GROUPS => &[("GroupsNames", Delete, Group)],

        api_key::INIT_PRODUCER_ID => &[("TransactionalId", Write, TransactionalId)],
        api_key::DESCRIBE_TRANSACTIONS => &[("TransactionalIds", Describe, TransactionalId)],

        // These requests name no resources. Their responses are filtered instead.
        api_key::LIST_GROUPS | api_key::LIST_TRANSACTIONS => &[],
        _ => return None,
    })
}

/// Returns the rules for the rows of a response. Only responses that can list more resources than
/// their request has named need rules.
fn response_rules(key: i16) -> &'static [Rule] {
    match key {
        api_key::METADATA | api_key::OFFSET_FETCH => {
            &[("Name", Describe, Topic), ("TopicId", Describe, Topic)]
        }
        api_key::LIST_GROUPS => &[("GroupId", Describe, Group)],
        api_key::DESCRIBE_TRANSACTIONS => &[("Topic", Describe, Topic)],
        api_key::LIST_TRANSACTIONS => &[("TransactionalId", Describe, TransactionalId)],
        api_key::DESCRIBE_SHARE_GROUP_OFFSETS => &[("TopicName", Describe, Topic)],
        _ => &[],
    }
}

/// The ACLs of a user. A trait, so that the tests need no node.
pub(super) trait Acls {
    fn allows(&self, operation: Operation, resource: Resource, name: &str) -> bool;

    fn topic_name(&self, id: Uuid) -> Option<String>;
}

impl Acls for Ctx {
    fn allows(&self, operation: Operation, resource: Resource, name: &str) -> bool {
        Ctx::allows(self, operation, resource, name)
    }

    fn topic_name(&self, id: Uuid) -> Option<String> {
        self.image()
            .topics
            .by_id(id)
            .map(|topic| topic.name.to_string())
    }
}

/// Fails if a request names a resource on which the user lacks the permission. `needed` is the
/// permission that the API of the request needs.
///
/// The error names no resource, because the user may not be allowed to know that it exists.
pub(super) fn check_request(
    acls: &dyn Acls,
    needed: Permission,
    (key, version): (i16, i16),
    body: &[u8],
) -> Result<(), String> {
    let is_config_api = CONFIG_APIS.contains(&key);
    if needed.resource == Cluster && !is_config_api {
        // The permission on the cluster covers the whole request, and the transport has checked it.
        return Ok(());
    }

    let visited = if is_config_api {
        first_missing_for_configs(acls, needed.operation, (key, version), body)
    } else {
        let Some(rules) = request_rules(key) else {
            return Err(format!("the console cannot check the names in API {key}"));
        };
        first_missing(acls, rules, (key, version), body)
    };

    let missing = visited.map_err(|malformed| malformed.to_string())?;
    match missing {
        Some(permission) => Err(format!("the user lacks the permission {permission}")),
        None => Ok(()),
    }
}

/// Returns the first permission that the user lacks for the fields of a request.
fn first_missing(
    acls: &dyn Acls,
    rules: &[Rule],
    (key, version): (i16, i16),
    body: &[u8],
) -> Result<Option<Permission>, WireError> {
    let mut missing = None;
    schema::visit_request(key, version, body, &mut |field, value| {
        if missing.is_none() {
            missing = missing_permission(acls, rules, field, value);
        }
    })?;
    Ok(missing)
}

/// Like [`first_missing`] for a config request, which lists pairs of a type and a name. The type
/// comes first, and selects the rule for the name that follows it.
fn first_missing_for_configs(
    acls: &dyn Acls,
    operation: Operation,
    (key, version): (i16, i16),
    body: &[u8],
) -> Result<Option<Permission>, WireError> {
    let mut name_rule = None;
    let mut missing = None;
    schema::visit_request(key, version, body, &mut |field, value| {
        if field == "ResourceType" {
            name_rule = config_name_rule(value, operation);
        } else if missing.is_none() {
            missing = missing_permission(acls, name_rule.as_slice(), field, value);
        }
    })?;
    Ok(missing)
}

/// Returns the rule for the name of a config resource, given the encoded type of that resource.
/// The configs of a broker belong to the cluster, so they have no rule.
fn config_name_rule(resource_type: &[u8], operation: Operation) -> Option<Rule> {
    match resource_type {
        [TOPIC_CONFIG] => Some(("ResourceName", operation, Topic)),
        [GROUP_CONFIG] => Some(("ResourceName", operation, Group)),
        _ => None,
    }
}

/// Returns a response without the rows that the broker would have omitted for the user, or `None`
/// if it needs no filter. `declared` has the permissions that the route has declared.
pub(super) fn filter_response(
    acls: &dyn Acls,
    declared: &[Permission],
    (key, version): (i16, i16),
    body: &[u8],
) -> Result<Option<Vec<u8>>, WireError> {
    let rules = response_rules(key);
    if rules.is_empty() {
        // The response has no rows to remove, but it may describe a group with a hidden topic.
        let may_describe = |topic: &str| acls.allows(Describe, Topic, topic);
        return described_groups::filter(&may_describe, (key, version), body);
    }

    if is_exempt_from_filter(acls, declared, key) {
        return Ok(None);
    }

    let mut keep =
        |field: &'static str, value: &[u8]| missing_permission(acls, rules, field, value).is_none();
    schema::retain_rows(key, version, body, &mut keep).map(Some)
}

/// Returns whether a response is exempt from its [`response_rules`].
fn is_exempt_from_filter(acls: &dyn Acls, declared: &[Permission], key: i16) -> bool {
    match key {
        // Describe on the cluster allows listing all groups.
        api_key::LIST_GROUPS => acls.allows(Describe, Cluster, ottla_security::acls::CLUSTER),
        api_key::LIST_TRANSACTIONS => may_abort_transactions(declared),
        _ => false,
    }
}

/// Returns whether the route can abort hanging transactions, which needs Alter on the cluster.
///
/// Such a route must get the complete list of transactions. It considers a transaction hanging if
/// no coordinator lists it, so a filter would make a healthy transaction look hanging. The user
/// still cannot inspect a hidden transaction, because [`check_request`] refuses to describe it.
fn may_abort_transactions(declared: &[Permission]) -> bool {
    declared.contains(&Permission::new(Alter, Cluster))
}

/// Returns the permission that the user lacks for the value of a field, if any. A field without a
/// rule names no resource, and so needs no permission.
fn missing_permission(
    acls: &dyn Acls,
    rules: &[Rule],
    field: &str,
    value: &[u8],
) -> Option<Permission> {
    let &(_, operation, resource) = rules.iter().find(|(name, ..)| *name == field)?;
    let permission = Permission::new(operation, resource);

    if allows_value(acls, permission, field, value) {
        None
    } else {
        Some(permission)
    }
}

/// Returns whether the user has a permission on the resource whose name or topic id is `value`.
fn allows_value(acls: &dyn Acls, permission: Permission, field: &str, value: &[u8]) -> bool {
    let allows = |name: &str| acls.allows(permission.operation, permission.resource, name);

    if field == "TopicId"
        && let Ok(id) = Uuid::from_slice(value)
    {
        // The nil id refers to no topic. An unknown id is denied.
        return id.is_nil() || acls.topic_name(id).is_some_and(|name| allows(&name));
    }

    // A null string arrives as an empty value, and refers to no resource. Groups are the exception,
    // because the empty string is a valid group id.
    let is_null = value.is_empty() && permission.resource != Group;
    is_null || str::from_utf8(value).is_ok_and(allows)
}

#[cfg(test)]
mod tests {
    use ottla_api::table;
    use ottla_base::ErrorCode;
    use ottla_wire::schema::sample;

    use super::*;

    const JOIN_GROUP: i16 = 11;
    const BROKER_CONFIG: u8 = 4;

    /// The ACLs of a test user.
    #[derive(Clone, Copy)]
    enum Allow {
        All,
        AllExcept(Resource),
        Nothing,
    }

    impl Acls for Allow {
        fn allows(&self, _: Operation, resource: Resource, _: &str) -> bool {
            match self {
                Self::All => true,
                Self::AllExcept(denied) => resource != *denied,
                Self::Nothing => false,
            }
        }

        fn topic_name(&self, _: Uuid) -> Option<String> {
            match self {
                Self::All | Self::AllExcept(_) => Some("t".to_owned()),
                Self::Nothing => None,
            }
        }
    }

    /// Reads the error code of the first group in a response. It follows the throttle time of four
    /// bytes and the number of groups, which takes one byte here.
    fn first_error_code(response: &[u8]) -> i16 {
        i16::from_be_bytes([response[5], response[6]])
    }

    #[test]
    fn each_version_of_each_request_is_refused_for_each_of_its_resources() {
        for api in table::rows() {
            let (Some(rules), Some((operation, resource))) = (request_rules(api.key), api.needs)
            else {
                continue;
            };
            let needed = Permission::new(operation, resource);

            let mut named: Vec<Resource> = rules.iter().map(|&(_, _, resource)| resource).collect();
            let is_listing = [api_key::LIST_GROUPS, api_key::LIST_TRANSACTIONS].contains(&api.key);
            if !is_listing {
                named.push(needed.resource);
            }

            for version in api.versions.clone() {
                let case = format!("{} {version}", api.name);
                let body = sample::sample(schema::message(api.key).unwrap(), version, false).body;
                let check = |acls: Allow| check_request(&acls, needed, (api.key, version), &body);

                assert_eq!(check(Allow::All), Ok(()), "{case}");
                for &denied in &named {
                    assert!(
                        check(Allow::AllExcept(denied)).is_err(),
                        "{case}: {denied:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn an_api_without_rules_is_not_relayed() {
        let (operation, resource) = table::row(JOIN_GROUP).unwrap().needs.unwrap();
        let body = sample::sample(schema::message(JOIN_GROUP).unwrap(), 0, false).body;

        let needed = Permission::new(operation, resource);
        assert!(check_request(&Allow::All, needed, (JOIN_GROUP, 0), &body).is_err());
    }

    #[test]
    fn the_configs_of_a_topic_need_a_permission_on_it() {
        let needed = Permission::new(Operation::DescribeConfigs, Cluster);
        let acls = Allow::AllExcept(Topic);

        for (resource_type, is_allowed) in [(TOPIC_CONFIG, false), (BROKER_CONFIG, true)] {
            // One resource with the name `1`, all its keys, and no synonyms.
            let body = [0, 0, 0, 1, resource_type, 0, 1, b'1', 255, 255, 255, 255, 0];
            let checked = check_request(&acls, needed, (api_key::DESCRIBE_CONFIGS, 1), &body);
            assert_eq!(checked.is_ok(), is_allowed);
        }
    }

    #[test]
    fn each_version_of_each_listing_loses_its_hidden_rows() {
        for api in table::rows() {
            if response_rules(api.key).is_empty() {
                continue;
            }

            for version in api.versions.clone() {
                let case = format!("{} {version}", api.name);
                let message = schema::response_message(api.key).unwrap();
                let body = sample::sample(message, version, false).body;
                let filter =
                    |acls: Allow| filter_response(&acls, &[], (api.key, version), &body).unwrap();

                assert!(filter(Allow::All).is_none_or(|kept| kept == body), "{case}");

                let filtered = filter(Allow::Nothing).unwrap();
                assert!(filtered.len() < body.len(), "{case}");
                assert_eq!(schema::check_response(api.key, version, &filtered), Ok(0));
            }
        }
    }

    #[test]
    fn each_version_of_each_group_with_a_hidden_topic_becomes_an_error() {
        for key in [
            api_key::CONSUMER_GROUP_DESCRIBE,
            api_key::SHARE_GROUP_DESCRIBE,
            api_key::STREAMS_GROUP_DESCRIBE,
        ] {
            let api = table::row(key).unwrap();

            for version in api.versions.clone() {
                let case = format!("{} {version}", api.name);
                let message = schema::response_message(key).unwrap();
                let body = sample::sample(message, version, false).body;
                let filter =
                    |acls: Allow| filter_response(&acls, &[], (key, version), &body).unwrap();

                let visible = filter(Allow::All).unwrap();
                assert_eq!(visible.len(), body.len(), "{case}");
                assert_eq!(
                    first_error_code(&visible),
                    first_error_code(&body),
                    "{case}"
                );

                let hidden = filter(Allow::AllExcept(Topic)).unwrap();
                let denial = ErrorCode::TopicAuthorizationFailed.code();
                assert!(hidden.len() < body.len(), "{case}");
                assert_eq!(first_error_code(&hidden), denial, "{case}");
                assert_eq!(schema::check_response(key, version, &hidden), Ok(0));
            }
        }
    }
}
