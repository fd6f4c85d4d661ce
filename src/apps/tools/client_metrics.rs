//! `kafka-client-metrics`: subscriptions to the metrics that clients send to brokers (KIP-714).

use ottla_base::ids::{random_id, uuid_to_string};
use ottla_client::Client;
use ottla_client::configs::{ConfigEntry, ConfigResource, ResourceKind};
use ottla_client::terminal;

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

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse(
        "Manages subscriptions to the metrics of clients.",
        &[SERVER, OPTIONS],
        arguments,
    )?;
    options.exactly_one(&["alter", "delete", "describe", "list"])?;
    options.required(BOOTSTRAP_SERVER)?;
    for action in ["delete", "describe", "list"] {
        options.exclude(action, &["generate-name", "interval", "match", "metrics"])?;
    }
    options.exclude("list", &["name"])?;
    if options.has("alter") && options.has("name") == options.has("generate-name") {
        bail!("One of --name or --generate-name must be specified with --alter.");
    }
    if options
        .value("interval")
        .is_some_and(|interval| !interval.is_empty())
    {
        options.number::<i32>("interval")?;
    }
    if options.has("delete") {
        options.required("name")?;
    }
    block_on(async {
        let client = connect(&options).await?;
        let result = execute(&client, &options).await;
        result.map_err(|stop| stop.on_stdout("Error while executing client metrics command : "))
    })
}

async fn execute(client: &Client, options: &Options) -> Result<(), Stop> {
    let name = options.value("name");
    if options.has("list") {
        println!(
            "{}",
            ottla_client::join(
                subscriptions(client).await?.iter().map(terminal::name),
                "\n"
            )
        );
        return Ok(());
    }
    if options.has("describe") {
        return describe(client, name).await;
    }
    let name = name.map_or_else(|| uuid_to_string(random_id()), str::to_owned);
    let resource = ConfigResource::new(ResourceKind::ClientMetrics, name);
    let changes = if options.has("alter") {
        let keys = [
            ("interval.ms", "interval"),
            ("metrics", "metrics"),
            ("match", "match"),
        ];
        let given = keys.into_iter().filter_map(|(key, option)| {
            let items = options.values(option).flat_map(|value| value.split(','));
            let items: Vec<&str> = items.filter(|item| !item.is_empty()).collect();
            // An empty value resets the config.
            let value = Some(items.join(",")).filter(|value| !value.is_empty());
            options.has(option).then(|| (key.to_owned(), value))
        });
        given.collect()
    } else {
        let configs = client.describe_configs(&resource).await?;
        configs
            .into_iter()
            .map(|config| (config.name, None))
            .collect::<Vec<_>>()
    };
    client.alter_configs(&resource, &changes, false).await?;
    let is_altered = options.has("alter");
    let done = if is_altered { "Altered" } else { "Deleted" };
    println!("{done} client metrics config for {}.", resource.name);
    Ok(())
}

async fn describe(client: &Client, name: Option<&str>) -> Result<(), Stop> {
    let mut names = subscriptions(client).await?;
    if let Some(name) = name {
        names.retain(|known| known == name);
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
