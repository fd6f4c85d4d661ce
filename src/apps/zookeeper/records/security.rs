//! Converts ACLs, SCRAM credentials and delegation tokens from znodes to metadata records.
//!
//! An entry that cannot be converted is an error instead of being skipped. It could be an ACL that
//! denies access, and without it the imported cluster would allow more than the old one.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine as _, alphabet};
use ottla_metadata::records::{
    AccessControlEntryRecord, DelegationTokenRecord, UserScramCredentialRecord,
};
use ottla_peers::zookeeper::Znode;
use serde::Deserialize;

use super::{Conversion, url_decode};
use crate::passwords::field;
use crate::znodes::{parse, parse_deletable};

/// An enumeration of the Kafka protocol: the names of consecutive codes.
struct Codes {
    /// Code of the first name. The lower codes are not valid in a stored entry: they mean
    /// `UNKNOWN`, or the filters `ANY` and `MATCH`.
    first: i8,
    names: &'static [&'static str],
}

impl Codes {
    /// Returns the code of `name`, regardless of its case and its underscores.
    fn code_of(&self, name: &str) -> Result<i8> {
        let normalized = name.replace('_', "");
        let (code, _) = (self.first..)
            .zip(self.names)
            .find(|(_, candidate)| candidate.eq_ignore_ascii_case(&normalized))
            .with_context(|| format!("{name} is not one of {}", self.names.join(", ")))?;
        Ok(code)
    }
}

const RESOURCES: Codes = Codes {
    first: 2,
    names: &[
        "Topic",
        "Group",
        "Cluster",
        "TransactionalId",
        "DelegationToken",
        "User",
    ],
};
const OPERATIONS: Codes = Codes {
    first: 2,
    names: &[
        "All",
        "Read",
        "Write",
        "Create",
        "Delete",
        "Alter",
        "Describe",
        "ClusterAction",
        "DescribeConfigs",
        "AlterConfigs",
        "IdempotentWrite",
        "CreateTokens",
        "DescribeTokens",
    ],
};
const PERMISSIONS: Codes = Codes {
    first: 2,
    names: &["Deny", "Allow"],
};
const PATTERNS: Codes = Codes {
    first: 3,
    names: &["literal", "prefixed"],
};
const MECHANISMS: Codes = Codes {
    first: 1,
    names: &["SCRAM-SHA-256", "SCRAM-SHA-512"],
};

/// Java does not require the padding.
const JAVA_BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

#[derive(Deserialize)]
struct AclsZnode {
    acls: BTreeSet<Acl>,
}

#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "camelCase")]
struct Acl {
    principal: String,
    permission_type: String,
    operation: String,
    host: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct TokenZnode {
    token_id: String,
    owner: String,
    /// Since release 3.3.
    token_requester: Option<String>,
    renewers: Vec<String>,
    issue_timestamp: i64,
    max_timestamp: i64,
    expiry_timestamp: i64,
}

/// Parses the ACLs of a resource.
///
/// Releases before 1.0.1 did not escape the backslashes in a principal. The supported releases
/// ignore all ACLs of such a znode, so importing them would change the permissions. The error then
/// contains the corrected JSON.
fn parse_acls(znode: &Znode) -> Result<AclsZnode> {
    let error = match parse_deletable(znode) {
        Ok(acls) => return Ok(acls),
        Err(error) => error,
    };

    let escaped = String::from_utf8_lossy(&znode.data).replace('\\', "\\\\");
    if serde_json::from_str::<AclsZnode>(&escaped).is_ok() {
        bail!(
            "an old release has written a backslash without an escape. Apache Kafka 2.4 and \
             later ignore all ACLs in this znode, and kafka-acls.sh cannot remove them. With \
             zookeeper-shell.sh, delete the znode, or apply its ACLs by setting it to \
             {escaped}"
        );
    }
    Err(error)
}

impl Conversion<'_> {
    /// Converts a znode below `/kafka-acl`, whose `path` is `RESOURCE_TYPE/NAME`.
    pub(super) fn add_literal_acls(&mut self, path: &str, znode: &Znode) -> Result<()> {
        self.add_acls(&format!("literal/{path}"), znode)
    }

    /// Converts a znode below `/kafka-acl-extended`, whose `path` is
    /// `PATTERN_TYPE/RESOURCE_TYPE/NAME`.
    pub(super) fn add_acls(&mut self, path: &str, znode: &Znode) -> Result<()> {
        // The name of a group or a transactional id may contain slashes.
        let parts: Vec<_> = path.splitn(3, '/').collect();
        // A shorter path is a parent of the znodes with ACLs.
        let [pattern, resource, name] = parts[..] else {
            return Ok(());
        };

        let AclsZnode { acls } = parse_acls(znode)?;
        for (index, acl) in acls.into_iter().enumerate() {
            ensure!(
                acl.principal.contains(':'),
                "the principal {} has no type",
                acl.principal
            );
            ensure!(
                !acl.host.contains('/'),
                "the host {} matches no client now, but would be an address range. Remove this ACL",
                acl.host
            );

            self.add(AccessControlEntryRecord {
                // ZooKeeper has no ids for ACLs. The set is sorted, so each run derives the same id
                // from the index.
                id: self.derive_id(&format!("{index} {path}"), znode),
                resource_type: RESOURCES.code_of(resource)?,
                resource_name: name.to_owned(),
                pattern_type: PATTERNS.code_of(pattern)?,
                operation: OPERATIONS.code_of(&acl.operation)?,
                permission_type: PERMISSIONS.code_of(&acl.permission_type)?,
                principal: acl.principal,
                host: acl.host,
            })?;
        }

        Ok(())
    }

    /// Converts a credential of the user `name`, which has the form
    /// `salt=...,stored_key=...,server_key=...,iterations=...`.
    pub(super) fn add_scram_credential(
        &mut self,
        name: String,
        mechanism: &str,
        credential: &str,
    ) -> Result<()> {
        let bytes = |prefix| {
            let decoded = JAVA_BASE64.decode(field(credential, prefix)?)?;
            anyhow::Ok(decoded.into())
        };

        self.add(UserScramCredentialRecord {
            name,
            mechanism: MECHANISMS.code_of(mechanism)?,
            salt: bytes("salt=")?,
            stored_key: bytes("stored_key=")?,
            server_key: bytes("server_key=")?,
            iterations: field(credential, "iterations=")?.parse()?,
        })
    }

    pub(super) fn add_token(&mut self, _path: &str, znode: &Znode) -> Result<()> {
        let token: TokenZnode = parse(znode)?;
        // Before release 3.3, only the owner could request a token.
        let requester = token.token_requester.as_ref().unwrap_or(&token.owner);

        self.add(DelegationTokenRecord {
            owner: url_decode(&token.owner),
            requester: url_decode(requester),
            renewers: token.renewers.iter().map(|name| url_decode(name)).collect(),
            issue_timestamp: token.issue_timestamp,
            max_timestamp: token.max_timestamp,
            expiration_timestamp: token.expiry_timestamp,
            token_id: token.token_id,
        })
    }
}
