//! Access control entries as stored in the metadata. The `security` crate evaluates them.

use std::collections::HashSet;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use ottla_base::Uuid;

use crate::records::AccessControlEntryRecord;

/// All ACLs of a cluster.
pub type Acls = OrdMap<Uuid, Arc<Acl>>;

/// Returns the principals whose ACLs differ. Parts shared by both images are skipped.
pub fn changed_principals<'a>(before: &'a Acls, after: &'a Acls) -> HashSet<&'a str> {
    let mut principals = HashSet::new();
    for change in before.diff(after) {
        let (old, new) = match change {
            DiffItem::Add(_, new) => (None, Some(new)),
            DiffItem::Update { old, new } => (Some(old.1), Some(new.1)),
            DiffItem::Remove(_, old) => (Some(old), None),
        };
        principals.extend(old.into_iter().chain(new).map(|acl| &*acl.principal));
    }
    principals
}

/// One ACL. The numbers are Kafka's codes for resource type, pattern type, operation and
/// permission.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Acl {
    pub resource_type: i8,
    pub resource_name: String,
    pub pattern_type: i8,
    pub principal: String,
    pub host: String,
    pub operation: i8,
    pub permission_type: i8,
}

impl Acl {
    pub fn to_record(&self, id: Uuid) -> AccessControlEntryRecord {
        AccessControlEntryRecord {
            id,
            resource_type: self.resource_type,
            resource_name: self.resource_name.clone(),
            pattern_type: self.pattern_type,
            principal: self.principal.clone(),
            host: self.host.clone(),
            operation: self.operation,
            permission_type: self.permission_type,
        }
    }
}

impl From<&AccessControlEntryRecord> for Acl {
    fn from(record: &AccessControlEntryRecord) -> Self {
        Self {
            resource_type: record.resource_type,
            resource_name: record.resource_name.clone(),
            pattern_type: record.pattern_type,
            principal: record.principal.clone(),
            host: record.host.clone(),
            operation: record.operation,
            permission_type: record.permission_type,
        }
    }
}

/// Code of ANY, for all types, operations and permissions.
const ANY: i8 = 1;
/// Pattern type MATCH: all patterns that match a resource name.
const MATCH: i8 = 2;
/// Pattern type of an ACL for one resource name.
const LITERAL: i8 = 3;
/// Pattern type of an ACL for all resource names with a prefix.
const PREFIXED: i8 = 4;
/// Resource name of a literal ACL that applies to all resources.
const WILDCARD: &str = "*";

/// Filter for ACLs. A missing name, principal or host matches all. The codes are defined by
/// [`Acl`], plus ANY.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclFilter {
    pub resource_type: i8,
    pub resource_name: Option<String>,
    pub pattern_type: i8,
    pub principal: Option<String>,
    pub host: Option<String>,
    pub operation: i8,
    pub permission_type: i8,
}

impl AclFilter {
    /// Returns the codes of resource type, pattern type, operation and permission.
    pub fn codes(&self) -> [i8; 4] {
        [
            self.resource_type,
            self.pattern_type,
            self.operation,
            self.permission_type,
        ]
    }

    /// Returns the name that a matching ACL must have, if there is only one.
    pub fn exact_name(&self) -> Option<&str> {
        // MATCH also selects the wildcard and the prefixes of the name.
        if self.pattern_type == MATCH {
            return None;
        }
        self.resource_name.as_deref()
    }

    pub fn matches(&self, acl: &Acl) -> bool {
        matches_code(self.resource_type, acl.resource_type)
            && matches_code(self.operation, acl.operation)
            && matches_code(self.permission_type, acl.permission_type)
            && matches_text(self.principal.as_deref(), &acl.principal)
            && matches_text(self.host.as_deref(), &acl.host)
            && self.matches_pattern(acl)
    }

    /// Compares the pattern type and the resource name.
    fn matches_pattern(&self, acl: &Acl) -> bool {
        let name = self.resource_name.as_deref();
        match (self.pattern_type, acl.pattern_type) {
            (MATCH, LITERAL) => {
                matches_text(name, &acl.resource_name) || acl.resource_name == WILDCARD
            }
            (MATCH, PREFIXED) => name.is_none_or(|name| name.starts_with(&acl.resource_name)),
            _ => {
                matches_code(self.pattern_type, acl.pattern_type)
                    && matches_text(name, &acl.resource_name)
            }
        }
    }
}

fn matches_code(filter: i8, code: i8) -> bool {
    filter == ANY || filter == code
}

fn matches_text(filter: Option<&str>, text: &str) -> bool {
    filter.is_none_or(|filter| filter == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_by_name_and_pattern() {
        let acl = |name: &str, pattern_type| Acl {
            resource_type: 2,
            resource_name: name.to_owned(),
            pattern_type,
            principal: "User:a".to_owned(),
            host: "*".to_owned(),
            operation: 3,
            permission_type: 3,
        };
        let acls = [
            acl("orders", LITERAL),
            acl("orders", PREFIXED),
            acl("ord", PREFIXED),
            acl("ord", LITERAL),
            acl("*", LITERAL),
        ];
        let found = |name: Option<&str>, pattern_type| {
            let filter = AclFilter {
                resource_type: ANY,
                resource_name: name.map(str::to_owned),
                pattern_type,
                principal: None,
                host: None,
                operation: ANY,
                permission_type: 3,
            };
            acls.iter()
                .map(|acl| filter.matches(acl))
                .collect::<Vec<bool>>()
        };

        assert_eq!(found(None, ANY), [true; 5]);
        assert_eq!(found(None, MATCH), [true; 5]);
        assert_eq!(
            found(Some("orders"), MATCH),
            [true, true, true, false, true]
        );
        assert_eq!(
            found(Some("orders"), ANY),
            [true, true, false, false, false]
        );
        assert_eq!(
            found(Some("ord"), LITERAL),
            [false, false, false, true, false]
        );
        assert_eq!(found(None, PREFIXED), [false, true, true, false, false]);
        assert_eq!(found(Some("*"), MATCH), [false, false, false, false, true]);
    }
}
