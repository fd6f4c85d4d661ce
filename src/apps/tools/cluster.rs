//! `kafka-cluster`: the id of a cluster, its nodes and their API versions, and the removal of
//! registrations.

use ottla_base::ErrorCode;
use ottla_client::Client;
use ottla_client::settings::Endpoints;

use super::Stop;
use super::broker_api_versions::print_api_versions;
use super::connect::{block_on, connect};
use super::options::Options;
use super::table::Table;

const CONNECTION: &str = "\
--bootstrap-server|-b <HOST:PORT,...>      Brokers to connect to first. The others are found \
                       through them.
--bootstrap-controller|-C <HOST:PORT,...>  Controllers to connect to, instead of brokers.
--command-config|-c <FILE>                 Properties file with the settings of the client, such \
                       as its credentials.
--config <FILE>                            Deprecated name of --command-config.";

const COMMANDS: &str = "\
cluster-id                Print the id of the cluster.
unregister                Remove the registration of a broker.
--id|-i <ID>              The node to unregister.
unregister-controller     Remove the registration of a controller.
--id|-i <ID>              The node to unregister.
api-versions              List the API versions that each node supports.
list-endpoints            List the nodes of the cluster.
--include-fenced-brokers  Include brokers that the controller has fenced.";

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let (command, options) =
        Options::parse_command("Manages a cluster.", COMMANDS, &[CONNECTION], arguments)?;
    options.warn_deprecated();

    block_on(async {
        let client = connect(&options).await?;
        match command {
            "cluster-id" => print_id(&client),
            "unregister" => {
                let id = options.required_number("id")?;
                unregister_broker(&client, id).await?;
            }
            "unregister-controller" => {
                let id = options.required_number("id")?;
                unregister_controller(&client, id).await?;
            }
            "api-versions" => print_api_versions(&client).await,
            _ => list_endpoints(&client, options.has("include-fenced-brokers")).await?,
        }
        Ok(())
    })
}

fn print_id(client: &Client) {
    match &client.cluster().id {
        Some(id) => println!("Cluster ID: {id}"),
        None => println!("No cluster ID found. The Kafka version is probably too old."),
    }
}

/// Unregisters a broker. Unlike for a controller, a cluster without the API is not a failure.
async fn unregister_broker(client: &Client, id: i32) -> Result<(), Stop> {
    match client.unregister_broker(id).await {
        Ok(()) => println!("Broker {id} is no longer registered."),
        Err(error) if error.code() == Some(ErrorCode::UnsupportedVersion) => {
            println!("The target cluster does not support the broker unregistration API.");
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

async fn unregister_controller(client: &Client, id: i32) -> Result<(), Stop> {
    if let Err(error) = client.unregister_controller(id).await {
        if error.code() == Some(ErrorCode::UnsupportedVersion) {
            println!("The target cluster does not support the controller unregistration API.");
        }
        return Err(error.into());
    }

    println!("Controller {id} is no longer registered.");
    Ok(())
}

async fn list_endpoints(client: &Client, with_fenced: bool) -> Result<(), Stop> {
    let nodes = client.describe_nodes(with_fenced).await?;
    let is_controller = client.settings().endpoints == Endpoints::Controllers;
    let endpoint_type = if is_controller {
        "controller"
    } else {
        "broker"
    };

    // These two columns are as wide as their longest value, even if the heading is longer. The
    // fallback widths apply if there is no node, or if no node has a rack.
    let host_lengths = nodes.iter().map(|(node, _)| node.address.host.len());
    let host_width = host_lengths.max().unwrap_or(100);
    let racks = nodes.iter().filter_map(|(node, _)| node.rack.as_deref());
    let rack_width = racks.map(str::len).max().unwrap_or(10);

    let mut table = Table::new(&nodes);
    table.fixed("ID", 10, |(node, _)| node.id);
    table.fixed("HOST", host_width, |(node, _)| &node.address.host);
    table.fixed("PORT", 10, |(node, _)| node.address.port);
    table.fixed("RACK", rack_width, |(node, _)| {
        node.rack.as_deref().unwrap_or("null")
    });
    // Only brokers can be fenced.
    if !is_controller {
        let state = |is_fenced| if is_fenced { "fenced" } else { "unfenced" };
        table.fixed("STATE", 10, |(_, is_fenced)| state(*is_fenced));
    }
    table.fixed("ENDPOINT_TYPE", 15, |_| endpoint_type);

    println!("{table}");
    Ok(())
}
