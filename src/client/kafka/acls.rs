//! Access control lists (ACLs): operations that users may or may not perform on resources.

use std::fmt;

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{
    CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest, DescribeClusterRequest,
};
use serde::{Deserialize, Serialize};

use crate::{Client, ClientError, check, text};

/// Name of the only resource of type [`ResourceType::Cluster`].
pub const CLUSTER: &str = "kafka-cluster";

/// Declares an enum with the codes of the protocol and the names that Kafka prints.
macro_rules! named_codes {
    ($(#[$doc:meta])* $type:ident {
        $($(#[$variant_doc:meta])* $variant:ident = $code:literal, $name:literal;)*
    }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
        #[serde(rename_all = "snake_case")]
        #[repr(i8)]
        pub enum $type {
            /// A code that this client does not know, such as one from a later version of Kafka.
            Unknown = 0,
            $($(#[$variant_doc])* $variant = $code,)*
        }

        impl $type {
            pub fn from_code(code: i8) -> Self {
                match code {
                    $($code => Self::$variant,)*
                    _ => Self::Unknown,
                }
            }

            pub fn name(self) -> &'static str {
                match self {
                    Self::Unknown => "UNKNOWN",
                    $(Self::$variant => $name,)*
                }
            }

            /// Parses a name without underscores, such as `AlterConfigs`. Case is ignored.
            pub fn parse(text: &str) -> Option<Self> {
                [$(Self::$variant),*]
                    .into_iter()
                    .find(|value| value.name().replace('_', "").eq_ignore_ascii_case(text))
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

named_codes! {
    ResourceType {
        Any = 1, "ANY";
        Topic = 2, "TOPIC";
        Group = 3, "GROUP";
        Cluster = 4, "CLUSTER";
        TransactionalId = 5, "TRANSACTIONAL_ID";
        DelegationToken = 6, "DELEGATION_TOKEN";
        User = 7, "USER";
    }
}

named_codes! {
    /// How a pattern selects resources by name.
    PatternType {
        /// In filters: patterns of any type with this name.
        Any = 1, "ANY";
        /// In filters: all patterns that match the resource with this name.
        Match = 2, "MATCH";
        Literal = 3, "LITERAL";
        Prefixed = 4, "PREFIXED";
    }
}

named_codes! {
    Operation {
        Any = 1, "ANY";
        All = 2, "ALL";
        Read = 3, "READ";
        Write = 4, "WRITE";
        Create = 5, "CREATE";
        Delete = 6, "DELETE";
        Alter = 7, "ALTER";
        Describe = 8, "DESCRIBE";
        ClusterAction = 9, "CLUSTER_ACTION";
        DescribeConfigs = 10, "DESCRIBE_CONFIGS";
        AlterConfigs = 11, "ALTER_CONFIGS";
        IdempotentWrite = 12, "IDEMPOTENT_WRITE";
        CreateTokens = 13, "CREATE_TOKENS";
        DescribeTokens = 14, "DESCRIBE_TOKENS";
        TwoPhaseCommit = 15, "TWO_PHASE_COMMIT";
    }
}

named_codes! {
    Permission {
        Any = 1, "ANY";
        Deny = 2, "DENY";
        Allow = 3, "ALLOW";
    }
}

impl ResourceType {
    /// Operations that can be allowed or denied on resources of this type, in addition to
    /// [`Operation::All`].
    pub fn operations(self) -> &'static [Operation] {
        use Operation::{
            Alter, AlterConfigs, ClusterAction, Create, CreateTokens, Delete, Describe,
            DescribeConfigs, DescribeTokens, IdempotentWrite, Read, TwoPhaseCommit, Write,
        };

        match self {
            Self::Topic => &[
                Read,
                Write,
                Create,
                Delete,
                Alter,
                Describe,
                DescribeConfigs,
                AlterConfigs,
            ],
            Self::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::Cluster => &[
                Create,
                Alter,
                Describe,
                ClusterAction,
                DescribeConfigs,
                AlterConfigs,
                IdempotentWrite,
            ],
            Self::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            Self::DelegationToken => &[Describe],
            Self::User => &[CreateTokens, DescribeTokens],
            Self::Unknown | Self::Any => &[],
        }
    }

    /// Operations that a producer performs on resources of this type.
    pub fn producer_operations(self) -> &'static [Operation] {
        match self {
            Self::Topic => &[Operation::Write, Operation::Describe, Operation::Create],
            Self::TransactionalId => &[Operation::Write, Operation::Describe],
            Self::Cluster => &[Operation::IdempotentWrite],
            _ => &[],
        }
    }

    /// Operations that a consumer performs on resources of this type.
    pub fn consumer_operations(self) -> &'static [Operation] {
        match self {
            Self::Topic => &[Operation::Read, Operation::Describe],
            Self::Group => &[Operation::Read],
            _ => &[],
        }
    }
}

/// Resources of one type, selected by name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ResourcePattern {
    pub resource_type: ResourceType,
    pub name: String,
    pub pattern_type: PatternType,
}

/// Rule that allows or denies an operation for a principal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct AclEntry {
    /// `User:NAME`; `User:*` stands for all users.
    pub principal: String,
    /// Address from which the client connects; `*` matches all hosts.
    pub host: String,
    pub operation: Operation,
    pub permission: Permission,
}

/// An entry together with the resources that it applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Acl {
    pub resource: ResourcePattern,
    #[serde(flatten)]
    pub entry: AclEntry,
}

/// Selects ACLs. `None` and `Any` match all values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclFilter {
    pub resource_type: ResourceType,
    pub name: Option<String>,
    pub pattern_type: PatternType,
    pub principal: Option<String>,
    pub host: Option<String>,
    pub operation: Operation,
    pub permission: Permission,
}

impl Default for AclFilter {
    fn default() -> Self {
        Self {
            resource_type: ResourceType::Any,
            name: None,
            pattern_type: PatternType::Any,
            principal: None,
            host: None,
            operation: Operation::Any,
            permission: Permission::Any,
        }
    }
}

impl AclFilter {
    /// Selects all ACLs of a resource.
    pub fn of_resource(resource: &ResourcePattern) -> Self {
        Self {
            resource_type: resource.resource_type,
            name: Some(resource.name.clone()),
            pattern_type: resource.pattern_type,
            ..Self::default()
        }
    }

    /// Restricts the filter to this entry.
    pub fn with_entry(self, entry: &AclEntry) -> Self {
        Self {
            principal: Some(entry.principal.clone()),
            host: Some(entry.host.clone()),
            operation: entry.operation,
            permission: entry.permission,
            ..self
        }
    }
}

// The `Display` output matches `toString()` of Kafka's Java classes, which Kafka's tools print.

impl fmt::Display for ResourcePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "ResourcePattern(resourceType={}, name={}, patternType={})",
            self.resource_type, self.name, self.pattern_type
        )
    }
}

impl fmt::Display for AclEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "(principal={}, host={}, operation={}, permissionType={})",
            self.principal, self.host, self.operation, self.permission
        )
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "(pattern={}, entry={})", self.resource, self.entry)
    }
}

/// Builds a message from an [`AclFilter`]. DescribeAcls and DeleteAcls have the same filter fields.
macro_rules! filter_message {
    ($message:ty, $filter:expr) => {
        <$message>::default()
            .with_resource_type_filter($filter.resource_type as i8)
            .with_resource_name_filter($filter.name.as_ref().map(text))
            .with_pattern_type_filter($filter.pattern_type as i8)
            .with_principal_filter($filter.principal.as_ref().map(text))
            .with_host_filter($filter.host.as_ref().map(text))
            .with_operation($filter.operation as i8)
            .with_permission_type($filter.permission as i8)
    };
}

impl Client {
    /// Returns whether the principal has all of these permissions on the cluster. The broker logs
    /// no denial for this request. The result is false without Describe on the cluster (KIP-430).
    pub async fn may_on_cluster(&self, operations: &[Operation]) -> Result<bool, ClientError> {
        let request =
            DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
        let response = self.retry(|| self.any(&request)).await?;
        check(response.error_code, response.error_message.as_ref())?;

        // The bit field has one bit for each operation code.
        let allowed_bits = response.cluster_authorized_operations;
        let is_allowed = |operation: &Operation| allowed_bits & (1 << *operation as i8) != 0;
        Ok(operations.iter().all(is_allowed))
    }

    /// Returns the ACLs that match the filter, ordered by resource.
    pub async fn describe_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>, ClientError> {
        let request = filter_message!(DescribeAclsRequest, filter);
        let response = self
            .retry(|| async {
                let response = self.any(&request).await?;
                check(response.error_code, response.error_message.as_ref())?;
                Ok(response)
            })
            .await?;

        let mut acls = Vec::new();
        for resource in response.resources {
            let pattern = ResourcePattern {
                resource_type: ResourceType::from_code(resource.resource_type),
                name: resource.resource_name.to_string(),
                pattern_type: PatternType::from_code(resource.pattern_type),
            };
            acls.extend(resource.acls.iter().map(|acl| Acl {
                resource: pattern.clone(),
                entry: AclEntry {
                    principal: acl.principal.to_string(),
                    host: acl.host.to_string(),
                    operation: Operation::from_code(acl.operation),
                    permission: Permission::from_code(acl.permission_type),
                },
            }));
        }

        acls.sort();
        Ok(acls)
    }

    /// Creates ACLs. An ACL that already exists is not an error.
    pub async fn create_acls(&self, acls: &[Acl]) -> Result<(), ClientError> {
        let creations = acls.iter().map(|Acl { resource, entry }| {
            AclCreation::default()
                .with_resource_type(resource.resource_type as i8)
                .with_resource_name(text(&resource.name))
                .with_resource_pattern_type(resource.pattern_type as i8)
                .with_principal(text(&entry.principal))
                .with_host(text(&entry.host))
                .with_operation(entry.operation as i8)
                .with_permission_type(entry.permission as i8)
        });
        let request = CreateAclsRequest::default().with_creations(creations.collect());

        self.retry(|| async {
            for result in self.controller(&request).await?.results {
                check(result.error_code, result.error_message.as_ref())?;
            }
            Ok(())
        })
        .await
    }

    /// Removes the ACLs that match one of the filters.
    pub async fn delete_acls(&self, filters: &[AclFilter]) -> Result<(), ClientError> {
        let filters = filters
            .iter()
            .map(|filter| filter_message!(DeleteAclsFilter, filter));
        let request = DeleteAclsRequest::default().with_filters(filters.collect());

        self.retry(|| async {
            for result in self.controller(&request).await?.filter_results {
                check(result.error_code, result.error_message.as_ref())?;
                for acl in result.matching_acls {
                    check(acl.error_code, acl.error_message.as_ref())?;
                }
            }
            Ok(())
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_parsed_in_any_case() {
        assert_eq!(
            Operation::parse("AlterConfigs"),
            Some(Operation::AlterConfigs)
        );
        assert_eq!(Operation::parse("READ"), Some(Operation::Read));
        assert_eq!(PatternType::parse("prefixed"), Some(PatternType::Prefixed));
        assert_eq!(Operation::parse("unknown"), None);
    }
}
