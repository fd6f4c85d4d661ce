//! Explains the decisions of the authorizer, and predicts the effect of changes to the ACLs.
//!
//! This module has no rules of its own. It runs the broker's authorizer, on all ACLs and on single
//! ones.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use ottla_client::acls::{Acl, CLUSTER, Operation, PatternType, ResourcePattern, ResourceType};
use ottla_config::AuthorizerSettings;
pub use ottla_security::acls::Decision;
use ottla_security::acls::{self as authorizer, Acls, Resource};

use super::acl_text::{ANY_HOST, label};

/// The operations that a client can request. `All` and `Any` only occur in ACLs and filters.
const OPERATIONS: [authorizer::Operation; 13] = {
    use authorizer::Operation as O;
    [
        O::Read,
        O::Write,
        O::Create,
        O::Delete,
        O::Alter,
        O::Describe,
        O::ClusterAction,
        O::DescribeConfigs,
        O::AlterConfigs,
        O::IdempotentWrite,
        O::CreateTokens,
        O::DescribeTokens,
        O::TwoPhaseCommit,
    ]
};

/// One operation of a client on one resource.
#[derive(Clone, Debug)]
pub struct Question {
    principal: String,
    host: IpAddr,
    operation: authorizer::Operation,
    resource: Resource,
    name: String,
}

impl Question {
    /// Without a `host`, only the ACLs for all hosts apply. The `name` of the cluster is ignored.
    pub fn new(
        principal: String,
        host: Option<IpAddr>,
        operation: Operation,
        resource_type: ResourceType,
        name: String,
    ) -> Result<Self, String> {
        // The enums of the client and of the authorizer both have Kafka's codes as their values.
        let resource = Resource::EVERY
            .into_iter()
            .find(|candidate| *candidate as i8 == resource_type as i8)
            .ok_or_else(|| format!("{} is not a resource type", label(resource_type.name())))?;
        let operation = OPERATIONS
            .into_iter()
            .find(|candidate| *candidate as i8 == operation as i8)
            .ok_or_else(|| format!("{} is not a single operation", label(operation.name())))?;

        let host = match host {
            Some(host) => host.to_canonical(),
            None => Ipv4Addr::UNSPECIFIED.into(),
        };
        let name = if resource == Resource::Cluster {
            CLUSTER.to_owned()
        } else {
            name
        };
        Ok(Self {
            principal,
            host,
            operation,
            resource,
            name,
        })
    }

    /// Like [`Self::new`], for a resource that stands for all resources of `pattern`. An ACL only
    /// applies to that resource if it covers the whole pattern.
    pub fn for_pattern(
        principal: String,
        host: Option<IpAddr>,
        operation: Operation,
        pattern: &ResourcePattern,
    ) -> Result<Self, String> {
        let name = match pattern.pattern_type {
            // The NUL character keeps a literal pattern or a longer prefix from matching.
            PatternType::Prefixed => format!("{}\0", pattern.name),
            _ => pattern.name.clone(),
        };
        Self::new(principal, host, operation, pattern.resource_type, name)
    }

    fn decide(&self, index: &Acls) -> Decision {
        let client = authorizer::Client {
            principal: &self.principal,
            host: self.host,
        };
        index.decide(client, self.operation, self.resource, &self.name)
    }
}

/// A decision of the authorizer with its reasons.
#[derive(Debug)]
pub struct Answer {
    pub decision: Decision,
    /// The ACLs that each cause the decision. For [`Decision::NotAllowed`], these are the ACLs of
    /// the resource that keep `allow.everyone.if.no.acl.found` from applying.
    pub acls: Vec<Acl>,
    /// The ACLs that would allow or deny the operation if the client had another address.
    pub other_hosts: Vec<Acl>,
}

/// The ACLs of a cluster with the settings of its authorizer. Building it takes time in proportion
/// to the number of ACLs.
pub struct Policy {
    settings: Arc<AuthorizerSettings>,
    acls: Vec<Acl>,
    index: Acls,
}

impl Policy {
    pub fn new(settings: AuthorizerSettings, acls: Vec<Acl>) -> Self {
        let settings = Arc::new(settings);
        let converted: Vec<_> = acls.iter().map(to_authorizer_acl).collect();
        let index = Acls::new(settings.clone(), &converted);
        Self {
            settings,
            acls,
            index,
        }
    }

    pub fn contains(&self, acl: &Acl) -> bool {
        self.acls.contains(acl)
    }

    /// Returns the policy after a change.
    pub fn changed(&self, created: &[Acl], deleted: &[Acl]) -> Self {
        let remaining = self.acls.iter().filter(|acl| !deleted.contains(acl));
        let acls = remaining.chain(created).cloned().collect();
        Self::new(AuthorizerSettings::clone(&self.settings), acls)
    }

    pub fn decide(&self, question: &Question) -> Decision {
        question.decide(&self.index)
    }

    /// Returns the decision with the ACLs that cause it. Finds them by running the authorizer on
    /// each ACL alone.
    pub fn explain(&self, question: &Question) -> Answer {
        let decision = self.decide(question);
        let without_acls = self.decide_with(question, &[]);

        let mut acls = Vec::new();
        let mut other_hosts = Vec::new();
        for acl in &self.acls {
            let converted = to_authorizer_acl(acl);
            let alone = self.decide_with(question, &[converted]);

            // An ACL is a cause if it alone leads to the same decision, and that decision differs
            // from the one without any ACLs.
            if alone == decision && alone != without_acls {
                acls.push(acl.clone());
            }
            if !is_by_acl(alone) && self.would_apply_to_any_host(question, converted) {
                other_hosts.push(acl.clone());
            }
        }

        Answer {
            decision,
            acls,
            other_hosts,
        }
    }

    /// Returns whether an ACL for specific hosts would decide the question if it were for all
    /// hosts.
    fn would_apply_to_any_host(&self, question: &Question, acl: authorizer::Acl<'_>) -> bool {
        if acl.host == ANY_HOST {
            return false;
        }
        let for_all_hosts = authorizer::Acl {
            host: ANY_HOST,
            ..acl
        };
        is_by_acl(self.decide_with(question, &[for_all_hosts]))
    }

    /// Returns the decision that the authorizer would make if the cluster had only these ACLs.
    fn decide_with(&self, question: &Question, acls: &[authorizer::Acl<'_>]) -> Decision {
        question.decide(&Acls::new(self.settings.clone(), acls))
    }

    /// Returns whether `allow.everyone.if.no.acl.found` opens the resources of this pattern to all
    /// users.
    pub fn is_open(&self, pattern: &ResourcePattern) -> bool {
        let question = Question::for_pattern(String::new(), None, Operation::Describe, pattern);
        question.is_ok_and(|question| self.decide(&question) == Decision::AllowedWithoutAcl)
    }
}

/// Returns whether a matching ACL has caused the decision.
fn is_by_acl(decision: Decision) -> bool {
    matches!(decision, Decision::AllowedByAcl | Decision::DeniedByAcl)
}

fn to_authorizer_acl(Acl { resource, entry }: &Acl) -> authorizer::Acl<'_> {
    authorizer::Acl {
        resource_type: resource.resource_type as i8,
        resource_name: &resource.name,
        pattern_type: resource.pattern_type as i8,
        principal: &entry.principal,
        host: &entry.host,
        operation: entry.operation as i8,
        permission_type: entry.permission as i8,
    }
}

#[cfg(test)]
mod tests {
    use ottla_client::acls::{AclEntry, Permission};

    use super::*;
    use crate::access::acl_text::{parse_resource, principal};

    /// Parses `PERMISSION USER OPERATION RESOURCE HOST`.
    fn acl(text: &str) -> Acl {
        let words: Vec<&str> = text.split(' ').collect();
        Acl {
            resource: parse_resource(words[3]).unwrap(),
            entry: AclEntry {
                principal: principal(words[1]),
                host: words[4].to_owned(),
                operation: Operation::parse(words[2]).unwrap(),
                permission: Permission::parse(words[0]).unwrap(),
            },
        }
    }

    fn policy(allows_without_acls: bool, acls: &[Acl]) -> Policy {
        let super_users = [principal("root")].into();
        Policy::new(
            AuthorizerSettings {
                super_users,
                allows_without_acls,
            },
            acls.to_vec(),
        )
    }

    #[test]
    fn the_deciding_acls_are_named() {
        let acls = [
            "allow alice read topic:ord* *",
            "deny * read topic:orders 10.0.0.0/8",
            "allow bob write topic:orders 10.0.0.7",
            "allow alice read group:orders *",
        ]
        .map(acl);

        let explain = |is_open, user, host: &str, operation, topic: &str| {
            let question = Question::new(
                principal(user),
                host.parse().ok(),
                operation,
                ResourceType::Topic,
                topic.into(),
            );
            let answer = policy(is_open, &acls).explain(&question.unwrap());

            let positions = |found: &[Acl]| {
                (0..acls.len())
                    .filter(|n| found.contains(&acls[*n]))
                    .collect::<Vec<_>>()
            };
            format!(
                "{:?} {:?} {:?}",
                answer.decision,
                positions(&answer.acls),
                positions(&answer.other_hosts)
            )
        };

        let read = Operation::Read;
        let write = Operation::Write;
        for (found, expected) in [
            (
                explain(false, "alice", "", read, "orders"),
                "AllowedByAcl [0] [1]",
            ),
            (
                explain(false, "alice", "", Operation::Describe, "orders"),
                "AllowedByAcl [0] []",
            ),
            (
                explain(false, "alice", "::ffff:10.1.1.1", read, "orders"),
                "DeniedByAcl [1] []",
            ),
            (
                explain(false, "bob", "10.0.0.8", write, "orders"),
                "NotAllowed [] [2]",
            ),
            (
                explain(false, "root", "10.1.1.1", read, "orders"),
                "SuperUser [] []",
            ),
            (
                explain(true, "carol", "", write, "ordinals"),
                "NotAllowed [0] []",
            ),
            (
                explain(true, "carol", "", write, "other"),
                "AllowedWithoutAcl [] []",
            ),
        ] {
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn a_pattern_is_open_until_an_acl_covers_all_of_it() {
        let acls = [
            acl("allow alice read topic:a *"),
            acl("allow alice read topic:b* *"),
        ];
        let patterns = [
            "topic:a",
            "topic:a*",
            "topic:bc",
            "topic:bc*",
            "topic:*",
            "cluster",
        ];
        let open =
            |policy: &Policy| patterns.map(|text| policy.is_open(&parse_resource(text).unwrap()));

        let before = policy(true, &acls);
        assert_eq!(open(&before), [false, true, false, false, true, true]);

        let after = before.changed(&[acl("deny bob alter cluster *")], &acls[1..]);
        assert_eq!(open(&after), [false, true, true, true, true, false]);

        assert_eq!(open(&policy(false, &[])), [false; 6]);
    }
}
