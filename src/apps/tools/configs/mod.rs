//! `kafka-configs`: configs of topics, brokers, groups and client metrics, quotas, and SCRAM
//! credentials of users.

mod alter;
mod changes;
mod describe;
mod entities;

use changes::Changes;
pub use describe::subscriptions;
use entities::Entities;

use super::connect::{CONTROLLER, SERVER, block_on, connect};
use super::{Options, Stop};

const DESCRIPTION: &str = "Describes and changes the configs of topics, brokers, broker loggers, \
                           groups and client metrics, the quotas of users, clients and IP \
                           addresses, and the SCRAM credentials of users.";

const OPTIONS: &str = "\
--describe                    Print the configs that were changed.
--alter                       Change configs.
--all                         With --describe: print all configs, also those with default values.
--entity-type <TYPE>          topics, brokers, broker-loggers, users, clients, ips, groups or \
                       client-metrics; or both users and clients.
--entity-name <NAME>          Name of the topic, id of the broker, and so on.
--entity-default              All users, clients, brokers or ips without a value of their own.
--add-config <KEY=VALUE,...>  Configs to set. A value with commas is put in square brackets: \
                       k=[a,b].
--add-config-file <FILE>      Properties file with the configs to set.
--delete-config <KEY,...>     Configs to reset to their defaults.
--topic <NAME>                The topic.
--client <ID>                 The client id.
--client-defaults             All clients without a quota of their own.
--user <NAME>                 The user.
--user-defaults               All users without a quota of their own.
--broker <ID>                 The broker.
--broker-defaults             All brokers without a value of their own.
--broker-logger <ID>          The broker whose log levels are described or changed.
--ip <ADDRESS>                The IP address.
--ip-defaults                 All IP addresses without a quota of their own.
--group <ID>                  The group.
--client-metrics <NAME>       The subscription to client metrics.";

/// Options that can be given several times.
const REPEATABLE: [&str; 3] = ["entity-type", "entity-name", "delete-config"];

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse(DESCRIPTION, &[SERVER, CONTROLLER, OPTIONS], arguments)?;
    check_options(&options)?;

    let entities = Entities::new(&options)?;
    if options.has("describe") {
        entities.check_describe(options.has("entity-default"))?;
        return block_on(async {
            let client = connect(&options).await?;
            describe::describe(&client, &entities, options.has("all")).await
        });
    }

    entities.check_alter()?;
    let changes = Changes::new(&options)?;
    block_on(async {
        let client = connect(&options).await?;
        alter::alter(&client, &entities, &changes).await
    })
}

fn check_options(options: &Options) -> Result<(), Stop> {
    options.exactly_one(&["alter", "describe"])?;
    options.exclude("describe", &["add-config", "delete-config"])?;

    for (name, _) in options.given() {
        if !REPEATABLE.contains(&name) && options.values(name).count() > 1 {
            return Err(options.usage(format!("Option {name} can only be given once")));
        }
    }
    Ok(())
}
