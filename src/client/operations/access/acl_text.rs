//! The notation of `ottla acl` for users, hosts, resources and operations.

use std::net::IpAddr;

use ottla_base::address::{AddressRange, java_text};
use ottla_client::acls::{
    Acl, CLUSTER, Operation, PatternType, Permission, ResourcePattern, ResourceType,
};
use ottla_client::join;

/// The principal that matches all users.
pub const EVERYONE: &str = "User:*";
/// The host that matches all addresses.
pub const ANY_HOST: &str = "*";

/// Returns a principal without the type `User`, unless [`principal`] could not restore it.
pub fn user_name(principal: &str) -> &str {
    match principal.strip_prefix("User:") {
        Some(name) if !name.contains(':') => name,
        _ => principal,
    }
}

/// Converts a user name to a principal by adding `User:`, unless it already has a principal type.
pub fn principal(user: &str) -> String {
    match user.split_once(':') {
        Some((kind, name)) if kind.eq_ignore_ascii_case("user") => format!("User:{name}"),
        Some(_) => user.to_owned(),
        None => format!("User:{user}"),
    }
}

/// Parses the host of a new ACL. Brokers store any text, but only match addresses in Java's
/// notation, ranges and `*`.
pub fn parse_host(text: &str) -> Result<String, String> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(java_text(address.to_canonical()));
    }
    if text == ANY_HOST {
        return Ok(text.to_owned());
    }
    if text.contains('/') {
        text.parse::<AddressRange>()
            .map_err(|error| error.to_string())?;
        return Ok(text.to_owned());
    }

    let range = wildcard_range(text).unwrap_or_else(|| "10.1.0.0/16".to_owned());
    Err(format!(
        "host names and wildcards match no client; use an IP address, or a range such as {range}"
    ))
}

/// Converts a pattern such as `10.1.*` to CIDR notation.
fn wildcard_range(text: &str) -> Option<String> {
    let mut octets: Vec<u8> = text
        .trim_end_matches(".*")
        .split('.')
        .map(|octet| octet.parse().ok())
        .collect::<Option<_>>()?;
    if octets.len() >= 4 {
        return None;
    }

    let prefix_bits = octets.len() * 8;
    octets.resize(4, 0);
    Some(format!("{}/{prefix_bits}", join(octets, ".")))
}

/// Parses a resource such as `topic:orders`. A name that ends with `*` is a prefix.
pub fn parse_resource(text: &str) -> Result<ResourcePattern, String> {
    let (kind, name) = text.split_once([':', '/']).unwrap_or((text, ""));
    let resource_type = match kind {
        "topic" => ResourceType::Topic,
        "group" => ResourceType::Group,
        "cluster" => ResourceType::Cluster,
        "transactional-id" | "txn" => ResourceType::TransactionalId,
        "token" | "delegation-token" => ResourceType::DelegationToken,
        "user-principal" => ResourceType::User,
        _ => {
            return Err(
                "expected a resource such as topic:orders, group:billing or cluster".to_owned(),
            );
        }
    };

    let (name, pattern_type) = match name.strip_suffix('*') {
        _ if resource_type == ResourceType::Cluster => (CLUSTER.to_owned(), PatternType::Literal),
        Some(prefix) if !prefix.is_empty() => (prefix.to_owned(), PatternType::Prefixed),
        // A lone `*` is Kafka's wildcard, which is a literal pattern.
        _ => (name.to_owned(), PatternType::Literal),
    };
    if name.is_empty() {
        return Err(format!("expected {kind}:NAME, or {kind}:* for all"));
    }

    let name = if resource_type == ResourceType::User {
        principal(&name)
    } else {
        name
    };
    Ok(ResourcePattern {
        resource_type,
        name,
        pattern_type,
    })
}

/// Parses comma-separated operations. The roles `produce` and `consume` expand to the operations
/// that such clients need.
pub fn parse_operations(names: &str, resource: ResourceType) -> Result<Vec<Operation>, String> {
    let mut operations = Vec::new();
    for name in names.split(',') {
        let normalized = name.trim().replace(['-', '_'], "");
        let role_operations = match normalized.as_str() {
            "produce" => resource.producer_operations(),
            "consume" => resource.consumer_operations(),
            _ => &[],
        };
        if !role_operations.is_empty() {
            operations.extend(role_operations);
            continue;
        }

        match Operation::parse(&normalized) {
            Some(operation) if applies_to(operation, resource) => operations.push(operation),
            _ => return Err(invalid_operation_message(name, resource)),
        }
    }
    Ok(operations)
}

fn applies_to(operation: Operation, resource: ResourceType) -> bool {
    operation == Operation::All || resource.operations().contains(&operation)
}

fn invalid_operation_message(name: &str, resource: ResourceType) -> String {
    let labels = resource
        .operations()
        .iter()
        .map(|operation| label(operation.name()));
    let possible = join(labels, ", ");
    let resource = label(resource.name());
    format!("{name} is not an operation on a {resource}; possible are all, {possible}")
}

/// Converts a Kafka name such as `ALTER_CONFIGS` to its command-line form, `alter-configs`.
pub fn label(name: &str) -> String {
    name.to_lowercase().replace('_', "-")
}

/// Formats a resource for [`parse_resource`].
pub fn resource_text(resource: &ResourcePattern) -> String {
    let kind = match resource.resource_type {
        ResourceType::Cluster => return "cluster".to_owned(),
        ResourceType::User => "user-principal".to_owned(),
        ResourceType::DelegationToken => "token".to_owned(),
        other => label(other.name()),
    };

    let is_prefix = resource.pattern_type == PatternType::Prefixed;
    let suffix = if is_prefix { "*" } else { "" };
    format!("{kind}:{}{suffix}", resource.name)
}

/// Describes an ACL in words, such as `alice may read topic:orders`. Control characters are not
/// escaped.
pub fn describe(Acl { resource, entry }: &Acl) -> String {
    let user = match entry.principal.as_str() {
        EVERYONE => "everyone",
        principal => user_name(principal),
    };
    let verb = match entry.permission {
        Permission::Deny => "may not",
        _ => "may",
    };
    let operation = match entry.operation {
        Operation::All => "do everything with".to_owned(),
        operation => label(operation.name()),
    };
    let from = match entry.host.as_str() {
        ANY_HOST => String::new(),
        host => format!(" from {host}"),
    };

    format!(
        "{user} {verb} {operation} {}{from}",
        resource_text(resource)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_have_a_type_and_a_name_or_prefix() {
        let text = |text| {
            parse_resource(text)
                .map(|resource| resource.to_string())
                .ok()
        };
        let pattern = |kind, name, pattern| {
            Some(format!(
                "ResourcePattern(resourceType={kind}, name={name}, patternType={pattern})"
            ))
        };

        assert_eq!(text("topic:orders"), pattern("TOPIC", "orders", "LITERAL"));
        assert_eq!(
            text("topic:orders-*"),
            pattern("TOPIC", "orders-", "PREFIXED")
        );
        assert_eq!(text("group/a:b"), pattern("GROUP", "a:b", "LITERAL"));
        assert_eq!(text("topic:*"), pattern("TOPIC", "*", "LITERAL"));
        assert_eq!(
            text("cluster"),
            pattern("CLUSTER", "kafka-cluster", "LITERAL")
        );
        assert_eq!(text("topic"), None);
        assert_eq!(text("alice"), None);
    }

    #[test]
    fn hosts_that_match_no_client_are_refused() {
        for host in ["*", "10.0.0.7", "10.1.0.0/16"] {
            assert_eq!(parse_host(host).as_deref(), Ok(host));
        }
        assert_eq!(parse_host("::1").as_deref(), Ok("0:0:0:0:0:0:0:1"));

        for (host, part) in [
            ("192.168.7.*", "192.168.7.0/24"),
            ("app-1", "IP address"),
            ("10.0.0.0/33", "0 to 32"),
        ] {
            assert!(
                parse_host(host).is_err_and(|error| error.contains(part)),
                "{host}"
            );
        }
    }

    #[test]
    fn roles_stand_for_the_operations_that_clients_need() {
        let parse = |name, resource| parse_operations(name, resource).ok();
        assert_eq!(
            parse("consume", ResourceType::Group),
            Some(vec![Operation::Read])
        );
        assert_eq!(
            parse("alter-configs", ResourceType::Topic),
            Some(vec![Operation::AlterConfigs])
        );
        assert_eq!(parse("write", ResourceType::Group), None);
    }
}
