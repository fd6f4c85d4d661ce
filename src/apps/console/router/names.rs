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
use super::described_groups;

const LIST_GROUPS: i16 = 16;
const LIST_TRANSACTIONS: i16 = 66;
/// DescribeConfigs, AlterConfigs and IncrementalAlterConfigs.
const CONFIG_APIS: [i16; 3] = [32, 33, 44];
/// The types of config resources that do not belong to the cluster, by their `ResourceType` code.
const CONFIG_TYPES: [(u8, Resource); 2] = [(2, Topic), (32, Group)];

/// A field with a resource name or a topic id, and the permission that each of its values needs.
type Rule = (&'static str, Operation, Resource);

/// Returns the rules for a request, or `None` if this table does not know its API. The table omits
/// the APIs that need a permission on the cluster, because `check_request` needs no rules for them.
fn request_rules(key: i16) -> Option<&'static [Rule]> {
    Some(match key {
        // Produce
        0 => &[
            ("TransactionalId", Write, TransactionalId),
            ("Name", Write, Topic),
            ("TopicId", Write, Topic),
        ],
        // Fetch
        1 => &[("Topic", Read, Topic), ("TopicId", Read, Topic)],
        // ListOffsets, Metadata
        2 | 3 => &[("Name", Describe, Topic), ("TopicId", Describe, Topic)],
        // OffsetCommit
        8 => &[
            ("GroupId", Read, Group),
            ("Name", Read, Topic),
            ("TopicId", Read, Topic),
        ],
        // OffsetFetch
        9 => &[
            ("GroupId", Describe, Group),
            ("Name", Describe, Topic),
            ("TopicId", Describe, Topic),
        ],
        // DescribeGroups
        15 => &[("Groups", Describe, Group)],
        LIST_GROUPS | LIST_TRANSACTIONS => &[],
        // DeleteRecords
        21 => &[("Name", Delete, Topic)],
        // InitProducerId
        22 => &[("TransactionalId", Write, TransactionalId)],
        // DeleteGroups
        42 => &[("GroupsNames", Delete, Group)],
        // OffsetDelete
        47 => &[("GroupId", Delete, Group), ("Name", Read, Topic)],
        // DescribeProducers
        61 => &[("Name", Read, Topic)],
        // DescribeTransactions
        65 => &[("TransactionalIds", Describe, TransactionalId)],
        // ConsumerGroupDescribe, ShareGroupDescribe, StreamsGroupDescribe
        69 | 77 | 89 => &[("GroupIds", Describe, Group)],
        // DescribeShareGroupOffsets
        90 => &[("GroupId", Describe, Group), ("TopicName", Describe, Topic)],
        // AlterShareGroupOffsets
        91 => &[("GroupId", Read, Group), ("TopicName", Read, Topic)],
        // DeleteShareGroupOffsets
        92 => &[("GroupId", Delete, Group), ("TopicName", Read, Topic)],
        _ => return None,
    })
}

/// Returns the rule for the rows of a response that lists resources which its request has not
/// named.
fn response_rules(key: i16) -> &'static [Rule] {
    match key {
        // Metadata, OffsetFetch
        3 | 9 => &[("Name", Describe, Topic), ("TopicId", Describe, Topic)],
        LIST_GROUPS => &[("GroupId", Describe, Group)],
        // DescribeTransactions
        65 => &[("Topic", Describe, Topic)],
        LIST_TRANSACTIONS => &[("TransactionalId", Describe, TransactionalId)],
        // DescribeShareGroupOffsets
        90 => &[("TopicName", Describe, Topic)],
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

/// Fails if a request names a resource on which the user lacks the permission. `declared` is the
/// permission that the API of the request needs.
///
/// The error names no resource, because the user may not be allowed to know that it exists.
pub(super) fn check_request(
    acls: &dyn Acls,
    declared: Permission,
    (key, version): (i16, i16),
    body: &[u8],
) -> Result<(), String> {
    let mut denied = None;
    let visited = if CONFIG_APIS.contains(&key) {
        // A config request lists pairs of a type and a name, and the type comes first. Each type
        // therefore selects the rule for the name that follows it. The configs of a broker belong
        // to the cluster, so they get no rule.
        let mut name_rule = None;
        schema::visit_request(key, version, body, &mut |field, value| {
            if field == "ResourceType" {
                name_rule = config_name_rule(value, declared.operation);
            }
            denied =
                denied.or_else(|| missing_permission(acls, name_rule.as_slice(), field, value));
        })
    } else if declared.resource == Cluster {
        // The transport has already checked the permission on the cluster.
        Ok(())
    } else {
        let rules = request_rules(key)
            .ok_or_else(|| format!("the console cannot check the names in API {key}"))?;
        schema::visit_request(key, version, body, &mut |field, value| {
            denied = denied.or_else(|| missing_permission(acls, rules, field, value));
        })
    };
    visited.map_err(|error| error.to_string())?;

    match denied {
        Some(permission) => Err(format!("the user lacks the permission {permission}")),
        None => Ok(()),
    }
}

/// Returns the rule for the name of a config resource, given the encoded type of that resource.
fn config_name_rule(resource_type: &[u8], operation: Operation) -> Option<Rule> {
    let &(_, resource) = CONFIG_TYPES
        .iter()
        .find(|(code, _)| resource_type == [*code])?;
    Some(("ResourceName", operation, resource))
}

/// Returns a response without the rows that the broker would have omitted for the user, or `None`
/// if it needs no filter. `declared` has the permissions of the route.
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

    let is_exempt = match key {
        // Describe on the cluster allows listing all groups.
        LIST_GROUPS => acls.allows(Describe, Cluster, ottla_security::acls::CLUSTER),
        // The route that aborts hanging transactions declares Alter on the cluster. It treats a
        // transaction that no coordinator lists as hanging. With a filtered list, it would abort a
        // healthy transaction whose id is hidden from the user. With the complete list, it tries
        // to describe that transaction, and `check_request` refuses the request.
        LIST_TRANSACTIONS => declared.contains(&Permission::new(Alter, Cluster)),
        _ => false,
    };
    if is_exempt {
        return Ok(None);
    }

    let mut keep =
        |field: &'static str, value: &[u8]| missing_permission(acls, rules, field, value).is_none();
    schema::retain_rows(key, version, body, &mut keep).map(Some)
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
            let declared = Permission::new(operation, resource);

            for version in row.versions.clone() {
                let body = sample::sample(schema::message(row.key).unwrap(), version, false).body;
                let check = |acls| check_request(&acls, declared, (row.key, version), &body);
                assert_eq!(check(Except(None)), Ok(()), "{} {version}", row.name);

                let is_listing = [LIST_GROUPS, LIST_TRANSACTIONS].contains(&row.key);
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

        let declared = Permission::new(operation, resource);
        assert!(check_request(&Except(None), declared, (11, 0), &body).is_err());
    }

    #[test]
    fn the_configs_of_a_topic_need_a_permission_on_it() {
        let declared = Permission::new(Operation::DescribeConfigs, Cluster);

        for (resource_type, is_allowed) in [(2, false), (4, true)] {
            // One resource with the name `1`, all its keys, and no synonyms.
            let body = [0, 0, 0, 1, resource_type, 0, 1, b'1', 255, 255, 255, 255, 0];
            assert_eq!(
                check_request(&Except(Some(Topic)), declared, (32, 1), &body).is_ok(),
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
