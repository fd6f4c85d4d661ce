//! ACLs, SCRAM credentials and delegation tokens. Anything that is not understood is an error,
//! because it could deny access.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, anyhow, ensure};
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

/// The first code of an enumeration in the Kafka protocol, and the names from that code on.
type Codes = (i8, &'static [&'static str]);

const RESOURCES: Codes = (
    2,
    &[
        "Topic",
        "Group",
        "Cluster",
        "TransactionalId",
        "DelegationToken",
        "User",
    ],
);
const OPERATIONS: Codes = (
    2,
    &[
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
);
const PERMISSIONS: Codes = (2, &["Deny", "Allow"]);
const PATTERNS: Codes = (3, &["literal", "prefixed"]);
const MECHANISMS: Codes = (1, &["SCRAM-SHA-256", "SCRAM-SHA-512"]);

/// Java does not require the padding.
const JAVA_BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

fn code((first, names): Codes, name: &str) -> Result<i8> {
    let found = (first..)
        .zip(names)
        .find(|(_, known)| known.eq_ignore_ascii_case(&name.replace('_', "")));
    Ok(found
        .with_context(|| format!("{name} is not one of {}", names.join(", ")))?
        .0)
}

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

/// Releases before 1.0.1 did not escape the backslashes in a principal. The supported releases
/// ignore all ACLs of such a znode, so importing them would change the permissions.
fn parse_acls(znode: &Znode) -> Result<AclsZnode> {
    parse_deletable(znode).map_err(|error| {
        let escaped = String::from_utf8_lossy(&znode.data).replace('\\', "\\\\");
        match serde_json::from_str::<AclsZnode>(&escaped) {
            Ok(_) => anyhow!(
                "an old release has written a backslash without an escape. Apache Kafka 2.4 and \
                 later ignore all ACLs in this znode, and kafka-acls.sh cannot remove them. With \
                 zookeeper-shell.sh, delete the znode, or apply its ACLs by setting it to \
                 {escaped}"
            ),
            Err(_) => error,
        }
    })
}

impl Conversion<'_> {
    pub(super) fn literal_acls(&mut self, path: &str, znode: &Znode) -> Result<()> {
        self.acls(&format!("literal/{path}"), znode)
    }

    pub(super) fn acls(&mut self, path: &str, znode: &Znode) -> Result<()> {
        // The name of a group or a transactional id may contain slashes.
        let [pattern, resource, name] = Vec::from_iter(path.splitn(3, '/'))[..] else {
            return Ok(());
        };
        for (index, acl) in parse_acls(znode)?.acls.into_iter().enumerate() {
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
                id: self.derive_id(&format!("{index} {path}"), znode),
                resource_type: code(RESOURCES, resource)?,
                resource_name: name.to_owned(),
                pattern_type: code(PATTERNS, pattern)?,
                operation: code(OPERATIONS, &acl.operation)?,
                permission_type: code(PERMISSIONS, &acl.permission_type)?,
                principal: acl.principal,
                host: acl.host,
            })?;
        }
        Ok(())
    }

    pub(super) fn scram(&mut self, name: String, mechanism: &str, credential: &str) -> Result<()> {
        let bytes = |prefix| anyhow::Ok(JAVA_BASE64.decode(field(credential, prefix)?)?.into());
        self.add(UserScramCredentialRecord {
            name,
            mechanism: code(MECHANISMS, mechanism)?,
            salt: bytes("salt=")?,
            stored_key: bytes("stored_key=")?,
            server_key: bytes("server_key=")?,
            iterations: field(credential, "iterations=")?.parse()?,
        })
    }

    pub(super) fn token(&mut self, _: &str, znode: &Znode) -> Result<()> {
        let token: TokenZnode = parse(znode)?;
        self.add(DelegationTokenRecord {
            owner: url_decode(&token.owner),
            requester: url_decode(token.token_requester.as_ref().unwrap_or(&token.owner)),
            renewers: token.renewers.iter().map(|name| url_decode(name)).collect(),
            issue_timestamp: token.issue_timestamp,
            max_timestamp: token.max_timestamp,
            expiration_timestamp: token.expiry_timestamp,
            token_id: token.token_id,
        })
    }
}
