//! Decides whether the stored requests come from principals that may make them (decision 30).
//!
//! A request needs Alter on the cluster, but Apache Kafka's controller stores any broker config for AlterConfigs.

use ottla_base::ErrorCode;
use ottla_client::acls::{AclEntry, AclFilter, CLUSTER, Operation, PatternType, Permission, ResourceType};
use ottla_client::{Client, ClientError};

use crate::maintenance::is_enforced;

const ALL_USERS: &str = "User:*";

/// A principal that can store requests without Alter on the cluster.
pub(super) struct UncheckedWriter {
    principal: String,
    /// False if the client lacks the permission to find out whether the controller checks requests.
    pub is_certain: bool,
}

impl UncheckedWriter {
    pub async fn find(client: &Client) -> Result<Option<Self>, ClientError> {
        let filter = AclFilter {
            resource_type: ResourceType::Cluster,
            name: Some(CLUSTER.to_owned()),
            pattern_type: PatternType::Match,
            principal: None,
            host: None,
            operation: Operation::Any,
            permission: Permission::Any,
        };
        let acls = match client.describe_acls(&filter).await {
            Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => return Ok(None),
            acls => acls?,
        };
        let entries: Vec<AclEntry> = acls.into_iter().map(|acl| acl.entry).collect();
        let Some(principal) = without_alter(&entries).map(str::to_owned) else {
            return Ok(None);
        };
        let is_certain = match is_enforced(client).await {
            Ok(true) => return Ok(None),
            Ok(false) => true,
            Err(error) if error.is_denied() => false,
            Err(error) => return Err(error),
        };
        Ok(Some(Self {
            principal,
            is_certain,
        }))
    }

    /// Returns a clause without a final period.
    pub fn describe(&self) -> String {
        let principal = &self.principal;
        format!(
            "{principal} has AlterConfigs but not Alter on the cluster, and Apache Kafka's controller would store its requests"
        )
    }
}

/// Returns a principal for which the ACLs of the cluster may allow AlterConfigs but not Alter.
fn without_alter(entries: &[AclEntry]) -> Option<&str> {
    let select = |permission, operations: [Operation; 2]| {
        (entries.iter())
            .filter(move |entry| entry.permission == permission && operations.contains(&entry.operation))
    };
    let has_principal =
        |wide: &AclEntry, of: &AclEntry| [ALL_USERS, &of.principal].contains(&&*wide.principal);
    let has_host = |wide: &AclEntry, of: &AclEntry| ["*", &of.host].contains(&&*wide.host);
    select(Permission::Allow, [Operation::AlterConfigs, Operation::All]).find_map(|writer| {
        let mut allowed = select(Permission::Allow, [Operation::Alter, Operation::All]);
        if !allowed.any(|entry| has_principal(entry, writer) && has_host(entry, writer)) {
            return Some(writer.principal.as_str());
        }
        // A denial of all operations includes AlterConfigs.
        let mut denied = select(Permission::Deny, [Operation::Alter; 2]);
        let denial = denied.find(|entry| has_principal(entry, writer) || has_principal(writer, entry))?;
        Some(denial.principal.as_str())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_principal_with_alter_configs_needs_alter() {
        for (acls, expected) in [
            ("allow a * Alter", None),
            ("allow a * AlterConfigs, allow b * Alter", Some("User:a")),
            ("allow a h AlterConfigs, allow * * Alter", None),
            ("allow a * AlterConfigs, allow a h Alter", Some("User:a")),
            ("allow * * AlterConfigs, allow a * All", Some("User:*")),
            ("allow * * All, deny a * Alter", Some("User:a")),
            ("allow a * All, deny b * Alter, deny a h All", None),
        ] {
            let entries = acls.split(", ").map(|acl| {
                let words: Vec<&str> = acl.split(' ').collect();
                AclEntry {
                    permission: Permission::parse(words[0]).unwrap(),
                    principal: format!("User:{}", words[1]),
                    host: words[2].to_owned(),
                    operation: Operation::parse(words[3]).unwrap(),
                }
            });
            assert_eq!(without_alter(&entries.collect::<Vec<_>>()), expected, "{acls}");
        }
    }
}
