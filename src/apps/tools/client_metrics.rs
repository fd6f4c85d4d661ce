//! `kafka-client-metrics`: subscriptions to the metrics that clients send to brokers (KIP-714).
//!
//! A subscription is a named config resource that says which clients send which metrics, and how
//! often. It exists as long as one of its configs is set.

use ottla_base::ids::{random_id, uuid_to_string};
use ottla_client::configs::{ConfigEntry, ConfigResource, ResourceKind};
use ottla_client::{Client, join, terminal};

use super::configs::subscriptions;
use super::connect::{BOOTSTRAP_SERVER, SERVER, block_on, connect};
use super::{Options, Stop, bail};

const OPTIONS: &str = "\
--alter                    Create or change a subscription.
--delete                   Delete a subscription.
--describe                 Print the configs of one or all subscriptions.
--list                     Print the names of all subscriptions.
--name <NAME>              Name of the subscription.
--generate-name            Use a random name.
--interval <MS>            Time between two reports of a client, in milliseconds. Empty for the \
                       default.
--match <KEY=PATTERN,...>  Clients that the subscription applies to, by client_id, \
                       client_instance_id, client_software_name, client_software_version, \
                       client_source_address or client_source_port.
--metrics <PREFIX,...>     Prefixes of the names of the metrics.";

/// Each config of a subscription, and the option that sets it.
const CONFIG_OPTIONS: [(&str, &str); 3] = [
    ("interval.ms", "interval"),
    ("metrics", "metrics"),
    ("match", "match"),
];

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse(
        "Manages subscriptions to the metrics of clients.",
        &[SERVER, OPTIONS],
        arguments,
    )?;
    check_options(&options)?;

    block_on(async {
        let client = connect(&options).await?;
        let result = execute(&client, &options).await;
        result.map_err(|stop| stop.on_stdout("Error while executing client metrics command : "))
    })
}

fn check_options(options: &Options) -> Result<(), Stop> {
    options.exactly_one(&["alter", "delete", "describe", "list"])?;
    options.required(BOOTSTRAP_SERVER)?;
    for action in ["delete", "describe", "list"] {
        options.exclude(action, &["generate-name", "interval", "match", "metrics"])?;
    }
    options.exclude("list", &["name"])?;

    if options.has("alter") && options.has("name") == options.has("generate-name") {
        bail!("One of --name or --generate-name must be specified with --alter.");
    }
    // An empty interval is valid: it resets the config.
    let interval = options.value("interval").unwrap_or_default();
    if !interval.is_empty() {
        options.number::<i32>("interval")?;
    }
    if options.has("delete") {
        options.required("name")?;
    }
    Ok(())
}

async fn execute(client: &Client, options: &Options) -> Result<(), Stop> {
    let name = options.value("name");
    if options.has("list") {
        let names = subscriptions(client).await?;
        println!("{}", join(names.iter().map(terminal::name), "\n"));
        return Ok(());
    }
    if options.has("describe") {
        return describe(client, name).await;
    }

    // Only `--alter --generate-name` gets here without a name.
    let name = name.map_or_else(|| uuid_to_string(random_id()), str::to_owned);
    let resource = ConfigResource::new(ResourceKind::ClientMetrics, name);
    if options.has("alter") {
        alter(client, &resource, options).await
    } else {
        delete(client, &resource).await
    }
}

async fn alter(client: &Client, resource: &ConfigResource, options: &Options) -> Result<(), Stop> {
    let mut changes = Vec::new();
    for (key, option) in CONFIG_OPTIONS {
        if !options.has(option) {
            continue;
        }

        let items: Vec<&str> = options
            .values(option)
            .flat_map(|value| value.split(','))
            .filter(|item| !item.is_empty())
            .collect();
        // An empty value resets the config.
        let value = if items.is_empty() {
            None
        } else {
            Some(items.join(","))
        };
        changes.push((key.to_owned(), value));
    }

    client.alter_configs(resource, &changes, false).await?;
    println!("Altered client metrics config for {}.", resource.name);
    Ok(())
}

/// Deletes a subscription by resetting all of its configs.
async fn delete(client: &Client, resource: &ConfigResource) -> Result<(), Stop> {
    let configs = client.describe_configs(resource).await?;
    let changes: Vec<_> = configs
        .into_iter()
        .map(|config| (config.name, None))
        .collect();

    client.alter_configs(resource, &changes, false).await?;
    println!("Deleted client metrics config for {}.", resource.name);
    Ok(())
}

/// Prints the configs of the subscription `name`, or of all subscriptions.
async fn describe(client: &Client, name: Option<&str>) -> Result<(), Stop> {
    let mut names = subscriptions(client).await?;
    if let Some(name) = name {
        names.retain(|existing| existing == name);
        if names.is_empty() {
            println!(
                "The client metric resource {name} doesn't exist and doesn't have dynamic config."
            );
        }
    }

    for name in names {
        let resource = ConfigResource::new(ResourceKind::ClientMetrics, name);
        println!("Client metrics configs for {} are:", resource.name);

        let mut configs = client.describe_configs(&resource).await?;
        configs.sort_by(|a, b| a.name.cmp(&b.name));
        for ConfigEntry { name, value, .. } in configs {
            println!("  {name}={}", value.as_deref().unwrap_or("null"));
        }
    }
    Ok(())
}
