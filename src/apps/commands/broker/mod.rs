//! `ottla broker`: takes nodes out of service.

mod decommission;
pub mod maintenance;

use clap::Subcommand;
use ottla_client::Client;

use super::CommandError;
use super::connection::Verbs;
use super::output::Output;

pub const EXAMPLES: &str = "\
Examples:
  ottla broker decommission 4
  ottla broker decommission 4 --log-dir /data/2
  ottla broker maintenance begin 4 && systemctl restart ottla      on node 4
  ottla broker maintenance end 4 --wait

'ottla cluster brokers' lists the brokers, and 'ottla cluster roll' restarts all nodes.";

#[derive(Subcommand)]
pub enum Verb {
    /// Move all replicas off brokers or out of a log directory, to remove them for good.
    #[command(visible_aliases = ["drain", "remove"])]
    Decommission(decommission::Decommission),
    /// Prepare a node for a restart: check that it can be stopped, and move its leaders away.
    #[command(subcommand, after_help = maintenance::HELP)]
    Maintenance(maintenance::Verb),
}

impl Verbs for Verb {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        match self {
            Self::Decommission(decommission) => decommission.run(client, output).await,
            Self::Maintenance(verb) => verb.run(client, output).await,
        }
    }
}
