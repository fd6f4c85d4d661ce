//! `ottla cluster make-dynamic`, `add-controller` and `remove-controller`: changes of the voters
//! (KIP-853).

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use ottla_base::ErrorCode;
use ottla_client::features::FeatureChange;
use ottla_client::quorum::{Endpoint, Quorum};
use ottla_client::{Client, ClientError};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::CommandError;
use super::confirm::Confirm;
use super::output::Output;
use crate::times::wait_time;

const KRAFT_VERSION: &str = "kraft.version";
/// Maximum lag of a voter that counts as caught up: the default of
/// `controller.quorum.fetch.timeout.ms`.
const LAG_MAX_MS: i64 = 2000;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args)]
pub struct RemoveController {
    /// Id of the controller.
    #[arg(value_name = "ID", required_unless_present = "from_id")]
    id: Option<i32>,
    /// Select all voters with this id or a higher one. Succeeds if there is none.
    #[arg(long, value_name = "ID", conflicts_with = "id")]
    from_id: Option<i32>,
    #[command(flatten)]
    confirm: Confirm,
}

impl RemoveController {
    pub async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        let quorum = client.describe_quorum().await?;
        let is_selected =
            |id: i32| self.id == Some(id) || self.from_id.is_some_and(|first| id >= first);
        let (mut removed, kept): (Vec<_>, Vec<_>) = quorum
            .voters
            .iter()
            .partition(|voter| is_selected(voter.id));
        if let Some(id) = self.id.filter(|_| removed.is_empty()) {
            return Err(CommandError::Failed(format!("node {id} is not a voter")));
        }
        // Remove lagging voters first, so that each step can be committed, and the leader last, so
        // that there is only one election.
        removed.sort_by_key(|voter| (voter.id == quorum.leader, voter.last_caught_up_ms));
        let latest_ms = quorum.leader().and_then(|leader| leader.last_caught_up_ms);
        let is_current = |caught_up_ms: Option<i64>| {
            caught_up_ms
                .zip(latest_ms)
                .is_some_and(|(ms, latest)| latest - ms < LAG_MAX_MS)
        };
        let current = kept
            .iter()
            .filter(|voter| is_current(voter.last_caught_up_ms))
            .count();
        if !removed.is_empty() && current * 2 <= kept.len() {
            return Err(CommandError::Failed(format!(
                "the quorum would lose its majority: {current} of the {} remaining voters are \
                 caught up",
                kept.len()
            )));
        }
        let ids: Vec<i32> = removed.iter().map(|voter| voter.id).collect();
        let lines: Vec<String> = ids
            .iter()
            .map(|id| format!("remove controller {id} from the voters"))
            .collect();
        if !ids.is_empty() && !self.confirm.ask(client, output, &ids, &lines)? {
            return Ok(());
        }
        for voter in removed {
            match client.remove_voter(voter.id, voter.directory).await {
                // Either a retry has followed the removal, or the directory id is outdated. The
                // check below detects the latter.
                Err(error) if error.code() == Some(ErrorCode::VoterNotFound) => {}
                result => result?,
            }
        }
        let voters = voter_ids(&client.describe_quorum().await?);
        if let Some(id) = voters.iter().find(|id| is_selected(**id)) {
            return Err(CommandError::Failed(format!(
                "controller {id} has joined the voters again"
            )));
        }
        print_voters(output, &voters)
    }
}

#[derive(Args)]
pub struct AddController {
    /// Id of the controller. Succeeds if it is already a voter.
    #[arg(value_name = "ID")]
    id: i32,
    /// Advertised address of its controller listener.
    #[arg(value_name = "LISTENER://HOST:PORT", value_parser = endpoint)]
    endpoint: Endpoint,
    /// How long to wait until the controller runs and has caught up.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = wait_time)]
    wait: Duration,
}

impl AddController {
    pub async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        let deadline = Instant::now() + self.wait;
        loop {
            match self.try_add(client).await {
                Ok(voters) => return print_voters(output, &voters),
                Err(error) if error.is_denied() || Instant::now() >= deadline => return Err(error),
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Returns the new voters.
    async fn try_add(&self, client: &Client) -> Result<Vec<i32>, CommandError> {
        let quorum = client.describe_quorum().await?;
        let mut voters = voter_ids(&quorum);
        if !voters.contains(&self.id) {
            // The leader also lists the previous directory of the node for a while.
            let observers = quorum
                .observers
                .iter()
                .filter(|observer| observer.id == self.id);
            let missing = || {
                CommandError::Failed(format!("node {} does not fetch the metadata log", self.id))
            };
            let observer = observers
                .max_by_key(|observer| observer.last_fetch_ms)
                .ok_or_else(missing)?;
            client
                .add_voter(
                    self.id,
                    observer.directory,
                    std::slice::from_ref(&self.endpoint),
                )
                .await?;
            voters.push(self.id);
        }
        Ok(voters)
    }
}

fn endpoint(text: &str) -> Result<Endpoint, &'static str> {
    let parsed = text.split_once("://").and_then(|(listener, address)| {
        Some(Endpoint {
            listener: listener.to_uppercase(),
            address: address.parse().ok()?,
        })
    });
    parsed.ok_or("expected an address such as CONTROLLER://node-4:9093")
}

fn voter_ids(quorum: &Quorum) -> Vec<i32> {
    quorum.voters.iter().map(|voter| voter.id).collect()
}

fn print_voters(output: Output, voters: &[i32]) -> Result<(), CommandError> {
    output.print(&json!({ "voters": voters }), || {
        println!("voters: {}", super::output::ids(voters))
    })
}

pub async fn make_dynamic(client: &Client, output: Output) -> Result<(), CommandError> {
    let features = client.features(None).await?;
    if features
        .finalized
        .get(KRAFT_VERSION)
        .is_none_or(|level| *level == 0)
    {
        let levels = BTreeMap::from([(KRAFT_VERSION.to_owned(), 1)]);
        for result in client
            .update_features(&levels, FeatureChange::Upgrade, false)
            .await?
            .into_values()
        {
            result.map_err(ClientError::from)?;
        }
    }
    output.print(&json!({ KRAFT_VERSION: 1 }), || {
        println!("the quorum is dynamic ({KRAFT_VERSION} 1)")
    })
}
