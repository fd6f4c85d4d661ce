//! `kafka-broker-api-versions`: the APIs of each broker with their versions.

use std::collections::BTreeMap;

use kafka_protocol::messages::api_versions_response::ApiVersion;
use ottla_client::Client;
use ottla_wire::schema;

use super::connect::{BOOTSTRAP_SERVER, SERVER, block_on, connect};
use super::{Options, Stop};

/// Highest API key of Apache Kafka 4.4.
const KEY_MAX: i16 = 94;
/// APIs that only controllers serve.
const CONTROLLER_APIS: &[i16] = &[52, 53, 54, 56, 58, 59, 62, 63, 67, 70, 73, 82];
/// APIs between ZooKeeper-based brokers, which Apache Kafka 4 has removed.
const REMOVED_APIS: &[(i16, &str)] = &[
    (4, "LeaderAndIsr"),
    (5, "StopReplica"),
    (6, "UpdateMetadata"),
    (7, "ControlledShutdown"),
];

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse(
        "Lists the API versions that each broker supports. Deprecated: use kafka-cluster \
         api-versions.",
        &[SERVER],
        arguments,
    )?;
    options.required(BOOTSTRAP_SERVER)?;
    block_on(async {
        print_api_versions(&connect(&options).await?).await;
        Ok(())
    })
}

/// Prints the APIs of each node, or the error of its ApiVersions request.
pub async fn print_api_versions(client: &Client) {
    for node in client.cluster().nodes.values() {
        let (host, port, id) = (&node.address.host, node.address.port, node.id);
        let rack = node.rack.as_deref().unwrap_or("null");
        print!("{host}:{port} (id: {id} rack: {rack} isFenced: false) -> ");
        match client.api_versions(Some(id)).await {
            Ok(response) => println!("(\n\t{}\n)", lines(&response.api_keys).join(",\n\t")),
            Err(error) => println!("ERROR: {error}"),
        }
    }
}

/// Describes all APIs in the order of their keys. APIs that the broker lacks are listed as
/// unsupported.
fn lines(apis: &[ApiVersion]) -> Vec<String> {
    let known = (0..=KEY_MAX).filter(|key| !CONTROLLER_APIS.contains(key));
    let known = known.filter_map(|key| {
        Some((
            key,
            format!("{}({key}): UNSUPPORTED", schema::message(key)?.name),
        ))
    });
    let mut lines: BTreeMap<i16, String> = known.collect();
    lines.extend(apis.iter().map(|api| (api.api_key, line(api))));
    lines.into_values().collect()
}

fn line(api: &ApiVersion) -> String {
    let (key, min, max) = (api.api_key, api.min_version, api.max_version);
    let versions = if min == max {
        min.to_string()
    } else {
        format!("{min} to {max}")
    };
    let (name, usable) = match schema::message(key) {
        Some(own) if own.last < min => (own.name, " [unusable: node too new]".to_owned()),
        Some(own) if max < own.first => (own.name, " [unusable: node too old]".to_owned()),
        Some(own) => (own.name, format!(" [usable: {}]", own.last.min(max))),
        None => match REMOVED_APIS.iter().find(|(removed, _)| *removed == key) {
            Some((_, name)) => (*name, " [unusable: node too new]".to_owned()),
            None => ("UNKNOWN", String::new()),
        },
    };
    format!("{name}({key}): {versions}{usable}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_with_those_of_the_tool() {
        let text = |key, min, max| {
            let api = ApiVersion::default().with_api_key(key);
            line(&api.with_min_version(min).with_max_version(max))
        };
        assert_eq!(text(17, 0, 1), "SaslHandshake(17): 0 to 1 [usable: 1]");
        assert_eq!(text(47, 0, 0), "OffsetDelete(47): 0 [usable: 0]");
        assert_eq!(
            text(47, 7, 8),
            "OffsetDelete(47): 7 to 8 [unusable: node too new]"
        );
        assert_eq!(
            text(4, 0, 7),
            "LeaderAndIsr(4): 0 to 7 [unusable: node too new]"
        );
        assert_eq!(text(999, 0, 1), "UNKNOWN(999): 0 to 1");
    }
}
