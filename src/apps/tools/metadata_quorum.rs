//! `kafka-metadata-quorum`: describe the controller quorum, and add or remove controllers.

use std::path::Path;

use ottla_base::ids::{uuid_from_string, uuid_to_string};
use ottla_base::{ErrorCode, Uuid};
use ottla_client::quorum::{Endpoint, Quorum, QuorumReplica};
use ottla_client::time::now_ms;
use ottla_client::{Client, ClientError, join};
use ottla_config::{Address, ClientConfig};
use ottla_storage::StorageError;
use ottla_storage::dirs::MetaProperties;
use thiserror::Error;

use super::connect::{COMMAND_CONFIG, CONTROLLER, SERVER, block_on, connect, load};
use super::table::Table;
use super::{Options, Stop, bail};

const COMMANDS: &str = "\
describe                        Show the quorum.
--status                        Leader, voters and the highest lag.
--replication                   Offsets of all replicas.
--human-readable                With --replication: print durations instead of timestamps.
add-controller                  Add the controller whose configuration file --command-config names.
--dry-run                       Only show what would change.
remove-controller               Remove a controller.
--controller-id|-i <ID>         Node id of the controller.
--controller-directory-id|-d <ID>  Id of its metadata log directory, from describe --replication.
--unregister                    Also remove its registration. Stop the controller first, or it \
                       registers again.
--dry-run                       Only show what would change.";

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let (command, options) = Options::parse_command(
        "Manages the controller quorum.",
        COMMANDS,
        &[SERVER, CONTROLLER],
        arguments,
    )?;

    block_on(async {
        match command {
            "describe" => describe(&options).await,
            "add-controller" => add_controller(&options).await,
            _ => remove_controller(&options).await,
        }
    })
}

async fn describe(options: &Options) -> Result<(), Stop> {
    let wants_status = options.has("status");
    if wants_status == options.has("replication") {
        bail!("Specify either --status or --replication.");
    }
    let is_human_readable = options.has("human-readable");
    if is_human_readable && wants_status {
        bail!("--human-readable requires --replication.");
    }

    let client = connect(options).await?;
    let quorum = client.describe_quorum().await?;
    let Some(leader) = quorum.leader() else {
        bail!("The quorum has no leader at the moment.");
    };

    if wants_status {
        print_status(&client, &quorum, leader);
    } else {
        print_replication(&quorum, leader, is_human_readable);
    }
    Ok(())
}

/// Prints the summary of the quorum. The maximum lag is that of the voter with the shortest log.
fn print_status(client: &Client, quorum: &Quorum, leader: &QuorumReplica) {
    let slowest = quorum
        .voters
        .iter()
        .min_by_key(|voter| voter.log_end_offset)
        .unwrap_or(leader);
    let lag = leader.log_end_offset - slowest.log_end_offset;
    // If the leader itself has the shortest log, no voter lags. Otherwise the lag in time is the
    // difference between the times at which both were last caught up, or -1 if one is unknown.
    let lag_ms = match (leader.last_caught_up_ms, slowest.last_caught_up_ms) {
        _ if slowest.id == leader.id => 0,
        (Some(leader_ms), Some(slowest_ms)) => leader_ms - slowest_ms,
        _ => -1,
    };

    let cluster = client.cluster();
    let cluster_id = cluster.id.as_deref().unwrap_or("null");
    let voters = replicas_json(quorum, &quorum.voters);
    let observers = replicas_json(quorum, &quorum.observers);

    println!("ClusterId:              {cluster_id}");
    println!("LeaderId:               {}", quorum.leader);
    println!("LeaderEpoch:            {}", quorum.leader_epoch);
    println!("HighWatermark:          {}", quorum.high_watermark);
    println!("MaxFollowerLag:         {lag}");
    println!("MaxFollowerLagTimeMs:   {lag_ms}");
    println!("CurrentVoters:          {voters}");
    println!("CurrentObservers:       {observers}");
}

fn replicas_json(quorum: &Quorum, replicas: &[QuorumReplica]) -> String {
    let objects = replicas.iter().map(|replica| replica_json(quorum, replica));
    format!("[{}]", join(objects, ", "))
}

/// Formats a replica as a JSON object. An unknown directory id or empty endpoints are left out.
fn replica_json(quorum: &Quorum, replica: &QuorumReplica) -> String {
    let mut fields = vec![format!("\"id\": {}", replica.id)];
    if !replica.directory.is_nil() {
        let directory = uuid_to_string(replica.directory);
        fields.push(format!("\"directoryId\": \"{directory}\""));
    }
    if let Some(endpoints) = quorum.endpoints.get(&replica.id)
        && !endpoints.is_empty()
    {
        let quoted = endpoints.iter().map(|endpoint| format!("\"{endpoint}\""));
        fields.push(format!("\"endpoints\": [{}]", join(quoted, ", ")));
    }

    format!("{{{}}}", fields.join(", "))
}

fn print_replication(quorum: &Quorum, leader: &QuorumReplica, is_human_readable: bool) {
    let now = now_ms();
    // The timestamps come from the leader's clock, which may be ahead of the local one, so an age
    // is clamped to 0. An unknown time is printed as -1.
    let time = |time: Option<i64>| match time {
        Some(time) if is_human_readable => format!("{} ms ago", (now - time).max(0)),
        time => time.unwrap_or(-1).to_string(),
    };

    let followers = quorum.voters.iter().filter(|voter| voter.id != leader.id);
    let mut rows = vec![(leader, "Leader")];
    rows.extend(followers.map(|replica| (replica, "Follower")));
    rows.extend(quorum.observers.iter().map(|replica| (replica, "Observer")));

    let mut table = Table::new(&rows);
    table.tabbed("NodeId", |(replica, _)| replica.id);
    table.tabbed("DirectoryId", |(replica, _)| {
        uuid_to_string(replica.directory)
    });
    table.tabbed("LogEndOffset", |(replica, _)| replica.log_end_offset);
    table.tabbed("Lag", |(replica, _)| {
        leader.log_end_offset - replica.log_end_offset
    });
    table.tabbed("LastFetchTimestamp", |(replica, _)| {
        time(replica.last_fetch_ms)
    });
    table.tabbed("LastCaughtUpTimestamp", |(replica, _)| {
        time(replica.last_caught_up_ms)
    });
    table.tabbed("Status", |(_, status)| status);

    println!("{table}");
}

/// Adds a voter. `--command-config` is the configuration file of that controller, and also has the
/// settings of the client.
async fn add_controller(options: &Options) -> Result<(), Stop> {
    let Some(file) = options.value(COMMAND_CONFIG) else {
        bail!("Specify the configuration file of the new controller with --command-config.");
    };
    let config = load(Some(file), Vec::new(), &[])?;
    let controller = Controller::read(&config).map_err(|problem| {
        Stop::failed(format!("{file} does not configure a controller: {problem}"))
    })?;

    let verb = if options.has("dry-run") {
        "DRY RUN of adding"
    } else {
        let client = connect(options).await?;
        client
            .add_voter(controller.id, controller.directory, &controller.endpoints)
            .await?;
        "Added"
    };

    println!(
        "{verb} controller {} with directory id {} and endpoints: {}",
        controller.id,
        uuid_to_string(controller.directory),
        join(&controller.endpoints, ", ")
    );
    Ok(())
}

/// Identity and endpoints of a controller, read from its configuration file and its metadata log
/// directory.
struct Controller {
    id: i32,
    directory: Uuid,
    endpoints: Vec<Endpoint>,
}

/// Why a configuration file does not describe a controller.
#[derive(Debug, Error)]
enum ControllerConfigError {
    #[error("{0} is missing")]
    MissingKey(&'static str),
    #[error("node.id is not a valid id")]
    InvalidNodeId,
    #[error("process.roles has no controller")]
    MissingRole,
    #[error("listener {0} is missing")]
    MissingListener(String),
    #[error("{0} is not formatted")]
    NotFormatted(String),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Controller {
    fn read(config: &ClientConfig) -> Result<Self, ControllerConfigError> {
        let node_id = required(config, "node.id")?;
        if !required(config, "process.roles")?.contains("controller") {
            return Err(ControllerConfigError::MissingRole);
        }

        let directory = read_directory_id(config)?;
        let listener_names = required(config, "controller.listener.names")?;
        let id = match node_id.trim().parse() {
            Ok(id) if id >= 0 => id,
            _ => return Err(ControllerConfigError::InvalidNodeId),
        };
        let endpoints = find_endpoints(config, listener_names)?;

        Ok(Self {
            id,
            directory,
            endpoints,
        })
    }
}

fn required<'a>(
    config: &'a ClientConfig,
    key: &'static str,
) -> Result<&'a str, ControllerConfigError> {
    config
        .get(key)
        .ok_or(ControllerConfigError::MissingKey(key))
}

/// Reads the id of the metadata log directory, which defaults to the first of `log.dirs`.
fn read_directory_id(config: &ClientConfig) -> Result<Uuid, ControllerConfigError> {
    let directory = match config.get("metadata.log.dir") {
        Some(directory) => directory,
        None => required(config, "log.dirs")?
            .split(',')
            .next()
            .unwrap_or_default(),
    };
    let directory = directory.trim();

    match MetaProperties::read(Path::new(directory))? {
        Some(properties) => Ok(properties.directory_id),
        None => Err(ControllerConfigError::NotFormatted(directory.to_owned())),
    }
}

/// Returns the endpoint of each listener in the comma-separated list `names`.
fn find_endpoints(
    config: &ClientConfig,
    names: &str,
) -> Result<Vec<Endpoint>, ControllerConfigError> {
    // Advertised listeners come first, so that they replace those with the same name.
    let listeners: Vec<Endpoint> = ["advertised.listeners", "listeners"]
        .into_iter()
        .filter_map(|key| config.get(key))
        .flat_map(|listeners| listeners.split(',').filter_map(parse_endpoint))
        .collect();

    let mut endpoints = Vec::new();
    for name in names.split(',').map(str::trim) {
        let endpoint = listeners
            .iter()
            .find(|endpoint| endpoint.listener.eq_ignore_ascii_case(name))
            .ok_or_else(|| ControllerConfigError::MissingListener(name.to_owned()))?;
        endpoints.push(endpoint.clone());
    }
    Ok(endpoints)
}

/// Parses an entry of `listeners`. As in Kafka's tool, an empty host defaults to localhost.
fn parse_endpoint(entry: &str) -> Option<Endpoint> {
    let (name, address) = entry.trim().split_once("://")?;
    let (host, port) = address.rsplit_once(':')?;
    // An IPv6 address is written in brackets.
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let host = if host.is_empty() { "localhost" } else { host };

    Some(Endpoint {
        listener: name.to_uppercase(),
        address: Address {
            host: host.to_owned(),
            port: port.parse().ok()?,
        },
    })
}

/// Removes a voter, and with `--unregister` also its registration.
async fn remove_controller(options: &Options) -> Result<(), Stop> {
    let id: i32 = options.required_number("controller-id")?;
    if id < 0 {
        bail!("Invalid negative --controller-id: {id}");
    }
    let directory = options.required("controller-directory-id")?;
    let Some(directory) = uuid_from_string(directory) else {
        bail!("{directory} is not a valid --controller-directory-id.");
    };

    let unregisters = options.has("unregister");
    let controller = format!("KRaft controller {id}");
    let voter = format!(
        "{controller} with directory id {}",
        uuid_to_string(directory)
    );

    if options.has("dry-run") {
        println!("DRY RUN of removing {voter}");
        if unregisters {
            println!("DRY RUN of unregistering {controller}");
        }
        return Ok(());
    }

    let still_registered = |error: ClientError| {
        Stop::Failed(format!(
            "{error}\nController {id} was not unregistered. To do only that, run: kafka-cluster \
             unregister-controller --id {id}"
        ))
    };

    let client = connect(options).await?;
    if let Err(error) = client.remove_voter(id, directory).await {
        return Err(match error.code() {
            // The controller is not a voter, or the quorum is static. Repeating this command would
            // fail again, so the message names the command that only unregisters.
            Some(ErrorCode::VoterNotFound | ErrorCode::UnsupportedVersion) if unregisters => {
                still_registered(error)
            }
            _ => error.into(),
        });
    }
    println!("Removed {voter}");

    if unregisters {
        client
            .unregister_controller(id)
            .await
            .map_err(still_registered)?;
        println!("Unregistered {controller}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::parse_endpoint;

    #[test]
    fn listeners_are_parsed() {
        let text = |entry| parse_endpoint(entry).map(|endpoint| endpoint.to_string());
        assert_eq!(
            text("CONTROLLER://:9093").as_deref(),
            Some("CONTROLLER://localhost:9093")
        );
        assert_eq!(text(" a://[::1]:1 ").as_deref(), Some("A://[::1]:1"));
        assert_eq!(text("a:1"), None);
    }
}
