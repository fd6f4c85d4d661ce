//! Checks the resource names in the requests that the console relays to other brokers, and in their
//! responses (decision 24).
//!
//! Those brokers authorize only the principal of this node. The checks read the encoded messages,
//! so they also hold if a handler forgets a check or a filter.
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

/// Returns the rules for a request, or `None` if this table does not know its API. The table omits
/// the APIs that need a permission on the cluster, because `check_request` needs no rules for them.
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

/// Returns the rule for the rows of a response that lists resources which its request has not
/// named.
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

/// Returns the permission that the user lacks for the value of a field.
fn missing_permission(
    acls: &dyn Acls,
    rules: &[Rule],
    field: &str,
    value: &[u8],
) -> Option<Permission> {
    let &(_, operation, resource) = rules.iter().find(|(name, ..)| *name == field)?;
    let allows = |name: &str| acls.allows(operation, resource, name);

    let is_allowed = if field == "TopicId"
        && let Ok(id) = Uuid::from_slice(value)
    {
        // The nil id refers to no topic. An unknown id is denied.
        id.is_nil() || acls.topic_name(id).is_some_and(|name| allows(&name))
    } else if value.is_empty() && resource != Group {
        // The value is null. Only a group can have an empty name.
        true
    } else {
        str::from_utf8(value).is_ok_and(allows)
    };

    if is_allowed {
        None
    } else {
        Some(Permission::new(operation, resource))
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
    let missing = if CONFIG_APIS.contains(&key) {
        first_missing_for_configs(acls, needed.operation, (key, version), body)
    } else if needed.resource == Cluster {
        // The transport has already checked the permission on the cluster.
        return Ok(());
    } else if let Some(rules) = request_rules(key) {
        first_missing(acls, rules, (key, version), body)
    } else {
        return Err(format!("the console cannot check the names in API {key}"));
    };

    match missing {
        Ok(None) => Ok(()),
        Ok(Some(permission)) => Err(format!("the user lacks the permission {permission}")),
        Err(malformed) => Err(malformed.to_string()),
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

    if gets_all_rows(acls, declared, key) {
        return Ok(None);
    }

    let mut keep =
        |field: &'static str, value: &[u8]| missing_permission(acls, rules, field, value).is_none();
    schema::retain_rows(key, version, body, &mut keep).map(Some)
}

/// Returns whether a response is exempt from its [`response_rules`].
fn gets_all_rows(acls: &dyn Acls, declared: &[Permission], key: i16) -> bool {
    match key {
        // Describe on the cluster allows listing all groups.
        api_key::LIST_GROUPS => acls.allows(Describe, Cluster, ottla_security::acls::CLUSTER),
        // The route that aborts hanging transactions declares Alter on the cluster. It treats a
        // transaction that no coordinator lists as hanging. With a filtered list, it would abort a
        // healthy transaction whose id is hidden from the user. With the complete list, it tries
        // to describe that transaction, and `check_request` refuses the request.
        api_key::LIST_TRANSACTIONS => declared.contains(&Permission::new(Alter, Cluster)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use ottla_api::table;
    use ottla_wire::schema::sample;

    use super::*;

    /// Allows everything, or nothing on one type of resource.
    struct Except(Option<Resource>);

    impl Acls for Except {
        fn allows(&self, _: Operation, resource: Resource, _: &str) -> bool {
            self.0 != Some(resource)
        }

        fn topic_name(&self, _: Uuid) -> Option<String> {
            Some("t".to_owned())
        }
    }

    #[test]
    fn each_version_of_each_request_is_refused_for_each_of_its_resources() {
        for row in table::rows() {
            let Some((rules, (operation, resource))) = request_rules(row.key).zip(row.needs) else {
                continue;
            };
            let needed = Permission::new(operation, resource);

            for version in row.versions.clone() {
                let body = sample::sample(schema::message(row.key).unwrap(), version, false).body;
                let check = |acls| check_request(&acls, needed, (row.key, version), &body);
                assert_eq!(check(Except(None)), Ok(()), "{} {version}", row.name);

                let is_listing =
                    [api_key::LIST_GROUPS, api_key::LIST_TRANSACTIONS].contains(&row.key);
                let named = rules
                    .iter()
                    .map(|rule| rule.2)
                    .chain((!is_listing).then_some(resource));
                for resource in named {
                    assert!(
                        check(Except(Some(resource))).is_err(),
                        "{} {version}: {resource:?}",
                        row.name
                    );
                }
            }
        }
    }

    #[test]
    fn an_api_without_rules_is_not_relayed() {
        let (operation, resource) = table::row(11).unwrap().needs.unwrap();
        let body = sample::sample(schema::message(11).unwrap(), 0, false).body;

        let needed = Permission::new(operation, resource);
        assert!(check_request(&Except(None), needed, (11, 0), &body).is_err());
    }

    #[test]
    fn the_configs_of_a_topic_need_a_permission_on_it() {
        let needed = Permission::new(Operation::DescribeConfigs, Cluster);

        for (resource_type, is_allowed) in [(2, false), (4, true)] {
            // One resource with the name `1`, all its keys, and no synonyms.
            let body = [0, 0, 0, 1, resource_type, 0, 1, b'1', 255, 255, 255, 255, 0];
            assert_eq!(
                check_request(&Except(Some(Topic)), needed, (32, 1), &body).is_ok(),
                is_allowed
            );
        }
    }

    #[test]
    fn each_version_of_each_listing_loses_its_hidden_rows() {
        struct Nothing;
        impl Acls for Nothing {
            fn allows(&self, _: Operation, _: Resource, _: &str) -> bool {
                false
            }

            fn topic_name(&self, _: Uuid) -> Option<String> {
                None
            }
        }

        for row in table::rows()
            .iter()
            .filter(|row| !response_rules(row.key).is_empty())
        {
            for version in row.versions.clone() {
                let body =
                    sample::sample(schema::response_message(row.key).unwrap(), version, false).body;
                let filter = |acls: &dyn Acls| {
                    filter_response(acls, &[], (row.key, version), &body).unwrap()
                };

                assert!(
                    filter(&Except(None)).is_none_or(|kept| kept == body),
                    "{} {version}",
                    row.name
                );

                let filtered = filter(&Nothing).unwrap();
                assert!(filtered.len() < body.len(), "{} {version}", row.name);
                assert_eq!(schema::check_response(row.key, version, &filtered), Ok(0));
            }
        }
    }

    #[test]
    fn each_version_of_each_group_with_a_hidden_topic_becomes_an_error() {
        for row in [69, 77, 89].map(|key| table::row(key).unwrap()) {
            for version in row.versions.clone() {
                let body =
                    sample::sample(schema::response_message(row.key).unwrap(), version, false).body;
                let [visible, hidden] = [None, Some(Topic)].map(|resource| {
                    let filtered =
                        filter_response(&Except(resource), &[], (row.key, version), &body);
                    filtered.unwrap().unwrap()
                });

                // The error code of the first group follows the throttle time and the number of
                // groups.
                assert_eq!(
                    (visible.len(), &visible[5..7]),
                    (body.len(), &body[5..7]),
                    "{} {version}",
                    row.name
                );
                assert!(
                    hidden.len() < body.len() && hidden[5..7] == [0, 29],
                    "{} {version}",
                    row.name
                );
                assert_eq!(schema::check_response(row.key, version, &hidden), Ok(0));
            }
        }
    }
}
