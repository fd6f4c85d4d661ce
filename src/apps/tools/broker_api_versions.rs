//! `kafka-broker-api-versions`: the APIs of each broker with their versions.

use std::collections::BTreeMap;

use kafka_protocol::messages::api_versions_response::ApiVersion;
use ottla_client::Client;
use ottla_wire::schema;

use super::connect::{BOOTSTRAP_SERVER, SERVER, block_on, connect};
use super::{Options, Stop};

/// Highest API key of Apache Kafka 4.4.
const KEY_MAX: i16 = 94;
/// Keys of the APIs that only controllers serve. No broker has them, so they are not listed as
/// unsupported.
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
        let host = &node.address.host;
        let port = node.address.port;
        let id = node.id;
        let rack = node.rack.as_deref().unwrap_or("null");
        // The nodes come from a Metadata response, which has no fenced brokers.
        print!("{host}:{port} (id: {id} rack: {rack} isFenced: false) -> ");

        match client.api_versions(Some(id)).await {
            Ok(response) => {
                let lines = describe_apis(&response.api_keys);
                println!("(\n\t{}\n)", lines.join(",\n\t"));
            }
            Err(error) => println!("ERROR: {error}"),
        }
    }
}

/// Describes all APIs in the order of their keys. APIs that the broker lacks are listed as
/// unsupported.
fn describe_apis(apis: &[ApiVersion]) -> Vec<String> {
    let mut lines = BTreeMap::new();
    for key in (0..=KEY_MAX).filter(|key| !CONTROLLER_APIS.contains(key)) {
        if let Some(message) = schema::message(key) {
            lines.insert(key, format!("{}({key}): UNSUPPORTED", message.name));
        }
    }

    for api in apis {
        lines.insert(api.api_key, describe_api(api));
    }
    lines.into_values().collect()
}

/// Formats the version range of an API, and the highest version that this tool also supports.
fn describe_api(api: &ApiVersion) -> String {
    let key = api.api_key;
    let min = api.min_version;
    let max = api.max_version;
    let versions = if min == max {
        min.to_string()
    } else {
        format!("{min} to {max}")
    };

    // This tool supports the versions from `message.first` to `message.last`. The usable version is
    // the highest one that is in both ranges.
    let (name, usable) = match schema::message(key) {
        Some(message) if message.last < min => {
            (message.name, " [unusable: node too new]".to_owned())
        }
        Some(message) if max < message.first => {
            (message.name, " [unusable: node too old]".to_owned())
        }
        Some(message) => (
            message.name,
            format!(" [usable: {}]", message.last.min(max)),
        ),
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
            describe_api(&api.with_min_version(min).with_max_version(max))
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
