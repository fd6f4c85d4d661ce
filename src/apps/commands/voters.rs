//! `ottla cluster make-dynamic`, `add-controller` and `remove-controller`: changes of the voters
//! (KIP-853).
//!
//! Voters can be added and removed only in a *dynamic* quorum, which stores them in the metadata
//! log (`kraft.version` 1). A *static* quorum takes them from `controller.quorum.voters`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use ottla_base::ErrorCode;
use ottla_client::features::FeatureChange;
use ottla_client::quorum::{Endpoint, Quorum, QuorumReplica};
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
        let removed = self.plan_removals(&quorum)?;

        let ids: Vec<i32> = removed.iter().map(|voter| voter.id).collect();
        let lines: Vec<String> = ids
            .iter()
            .map(|id| format!("remove controller {id} from the voters"))
            .collect();
        if !ids.is_empty() && !self.confirm.ask(client, output, &ids, &lines)? {
            return Ok(());
        }

        for voter in removed {
            remove_voter(client, voter).await?;
        }

        let updated = client.describe_quorum().await?;
        let voters = voter_ids(&updated);
        if let Some(id) = voters.iter().find(|id| self.is_selected(**id)) {
            return Err(CommandError::Failed(format!(
                "controller {id} has joined the voters again"
            )));
        }
        print_voters(output, &voters)
    }

    /// Returns the selected voters in the order of their removal. Fails if the others would have no
    /// majority.
    fn plan_removals<'a>(
        &self,
        quorum: &'a Quorum,
    ) -> Result<Vec<&'a QuorumReplica>, CommandError> {
        let (mut removed, remaining): (Vec<_>, Vec<_>) = quorum
            .voters
            .iter()
            .partition(|voter| self.is_selected(voter.id));
        if removed.is_empty() {
            return match self.id {
                Some(id) => Err(CommandError::Failed(format!("node {id} is not a voter"))),
                // `--from-id` may select no voter.
                None => Ok(removed),
            };
        }
        check_majority(quorum, &remaining)?;

        // Remove lagging voters first, so that each step can be committed, and the leader last, so
        // that there is only one election.
        removed.sort_by_key(|voter| (voter.id == quorum.leader, voter.last_caught_up_ms));
        Ok(removed)
    }

    fn is_selected(&self, id: i32) -> bool {
        self.id == Some(id) || self.from_id.is_some_and(|first| id >= first)
    }
}

async fn remove_voter(client: &Client, voter: &QuorumReplica) -> Result<(), CommandError> {
    match client.remove_voter(voter.id, voter.directory).await {
        // This error has two causes. If the first attempt succeeded and the client retried it, the
        // voter is gone as intended. If the node is now a voter with another directory id, it was
        // not removed, which the caller's final check reports.
        Err(error) if error.code() == Some(ErrorCode::VoterNotFound) => Ok(()),
        result => Ok(result?),
    }
}

/// Fails unless a majority of the `remaining` voters has caught up with the leader.
fn check_majority(quorum: &Quorum, remaining: &[&QuorumReplica]) -> Result<(), CommandError> {
    // The leader is always caught up, so its timestamp is the current time on the clock that
    // measured the other voters. A voter without a timestamp counts as lagging.
    let leader_ms = quorum.leader().and_then(|leader| leader.last_caught_up_ms);
    let is_caught_up = |voter: &QuorumReplica| match (leader_ms, voter.last_caught_up_ms) {
        (Some(leader_ms), Some(voter_ms)) => leader_ms - voter_ms < LAG_MAX_MS,
        _ => false,
    };

    let caught_up = remaining.iter().filter(|voter| is_caught_up(voter)).count();
    if caught_up * 2 <= remaining.len() {
        return Err(CommandError::Failed(format!(
            "the quorum would lose its majority: {caught_up} of the {} remaining voters are \
             caught up",
            remaining.len()
        )));
    }
    Ok(())
}

#[derive(Args)]
pub struct AddController {
    /// Id of the controller. Succeeds if it is already a voter.
    #[arg(value_name = "ID")]
    id: i32,
    /// Advertised address of its controller listener.
    #[arg(value_name = "LISTENER://HOST:PORT", value_parser = parse_endpoint)]
    endpoint: Endpoint,
    /// How long to wait until the controller runs and has caught up.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = wait_time)]
    wait: Duration,
}

impl AddController {
    /// Retries until the controller is a voter, or the time of `--wait` is over.
    pub async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        let deadline = Instant::now() + self.wait;
        loop {
            match self.try_add(client).await {
                Ok(voters) => return print_voters(output, &voters),
                Err(error) if error.is_denied() || Instant::now() >= deadline => return Err(error),
                // The controller may still be starting or catching up, so all other errors are
                // retried.
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Adds the controller unless it is already a voter. Returns the ids of all voters.
    async fn try_add(&self, client: &Client) -> Result<Vec<i32>, CommandError> {
        let quorum = client.describe_quorum().await?;
        let mut voters = voter_ids(&quorum);
        if voters.contains(&self.id) {
            return Ok(voters);
        }

        // A node whose metadata directory was replaced is listed twice for a while, with its old
        // and its new directory id. The entry with the latest fetch is the current one.
        let observer = quorum
            .observers
            .iter()
            .filter(|observer| observer.id == self.id)
            .max_by_key(|observer| observer.last_fetch_ms);
        let Some(observer) = observer else {
            let message = format!("node {} does not fetch the metadata log", self.id);
            return Err(CommandError::Failed(message));
        };

        let endpoints = std::slice::from_ref(&self.endpoint);
        client
            .add_voter(self.id, observer.directory, endpoints)
            .await?;
        voters.push(self.id);
        Ok(voters)
    }
}

fn parse_endpoint(text: &str) -> Result<Endpoint, &'static str> {
    let expected = "expected an address such as CONTROLLER://node-4:9093";
    let (listener, address) = text.split_once("://").ok_or(expected)?;

    Ok(Endpoint {
        listener: listener.to_uppercase(),
        address: address.parse().map_err(|_| expected)?,
    })
}

fn voter_ids(quorum: &Quorum) -> Vec<i32> {
    quorum.voters.iter().map(|voter| voter.id).collect()
}

fn print_voters(output: Output, voters: &[i32]) -> Result<(), CommandError> {
    output.print(&json!({ "voters": voters }), || {
        println!("voters: {}", super::output::ids(voters))
    })
}

/// Upgrades `kraft.version` to 1, unless the quorum is already dynamic.
pub async fn make_dynamic(client: &Client, output: Output) -> Result<(), CommandError> {
    let features = client.features(None).await?;
    let is_static = features
        .finalized
        .get(KRAFT_VERSION)
        .is_none_or(|level| *level == 0);

    if is_static {
        let levels = BTreeMap::from([(KRAFT_VERSION.to_owned(), 1)]);
        let validate_only = false;
        let results = client
            .update_features(&levels, FeatureChange::Upgrade, validate_only)
            .await?;
        for result in results.into_values() {
            result.map_err(ClientError::from)?;
        }
    }

    output.print(&json!({ KRAFT_VERSION: 1 }), || {
        println!("the quorum is dynamic ({KRAFT_VERSION} 1)")
    })
}
