//! Changes of the balancer's state that need no plan.
//!
//! That state consists of *directives*, which are dynamic broker configs. A *driver* reads them and
//! acts on them in *rounds*. The *built-in driver* runs in one of Ottla's brokers.
//!
//! A *drain* moves all replicas off a broker or a log directory. The driver *cordons* their log
//! directories (`cordoned.log.dirs`), so that they receive no new replicas.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_client::{Client, ClientError, join};
use ottla_config::balancer::{Automation, Directive, PREFIX};
use ottla_tasks::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::execute::{alter_defaults, delete, execute, set};
use super::{Cluster, Goal, Observation, planner_failed};

/// Moves that have not been cancelled after this time continue.
const CANCELLATION_WAIT_MAX: Duration = Duration::from_secs(20);
const CANCELLATION_INTERVAL: Duration = Duration::from_millis(250);

/// Pauses or resumes the balancer. While it is paused, no move starts. Running moves continue.
pub async fn set_paused(client: &Client, is_paused: bool) -> Result<(), ClientError> {
    let change = if is_paused {
        set(Directive::Paused, Directive::VALUE)
    } else {
        delete(Directive::Paused)
    };
    alter_defaults(client, &[change]).await
}

/// Lets the built-in driver execute the requests that Apache Kafka's controller may have stored.
/// They wait for this confirmation because that controller does not check for Alter on the cluster.
pub async fn confirm(client: &Client) -> Result<(), ClientError> {
    alter_defaults(client, &[delete(Directive::Unconfirmed)]).await
}

/// Replaces the kinds of work that start without a command.
pub async fn set_automation(
    client: &Client,
    kinds: &BTreeSet<Automation>,
) -> Result<(), ClientError> {
    let name = format!("{PREFIX}auto");
    let change = if kinds.is_empty() {
        delete(name)
    } else {
        set(name, &join(kinds.iter().map(|kind| kind.name()), ","))
    };
    alter_defaults(client, &[change]).await
}

/// Deletes the directives of drains, and cancels the moves off their brokers as far as that is
/// safe. A driver then removes the cordons. Replicas that have already moved do not return.
pub async fn cancel_drain(
    client: &Client,
    cluster: &Cluster,
    goals: &[Goal],
) -> Result<(), ClientError> {
    let mut directives = BTreeSet::new();
    let mut brokers = Vec::new();
    for goal in goals {
        directives.extend(goal.directive(cluster));
        if let Goal::Drain(id) = goal {
            directives.insert(Directive::RelaxRacks(*id));
            brokers.push(*id);
        }
    }

    let deletions: Vec<_> = directives.iter().map(delete).collect();
    alter_defaults(client, &deletions).await?;
    if brokers.is_empty() {
        return Ok(());
    }

    cancel_moves_of_drains(client, goals, &brokers).await
}

/// Cancels the moves off `brokers`, after the directives of their drains have been deleted.
///
/// One cancellation is not enough, because a round that began before the deletion may still start
/// moves. The built-in driver removes the cordons in a later round, so this function repeats the
/// cancellation until they are gone, or `CANCELLATION_WAIT_MAX` is over.
async fn cancel_moves_of_drains(
    client: &Client,
    goals: &[Goal],
    brokers: &[i32],
) -> Result<(), ClientError> {
    let deadline = Instant::now() + CANCELLATION_WAIT_MAX;
    while Instant::now() < deadline {
        let observation = Observation::read(client).await?;
        let cluster = observation.cluster.clone();
        let brokers = brokers.to_vec();
        let cancellation =
            spawn_blocking(move || ottla_balancer::cancel_moves_off(&cluster, &brokers))
                .await
                .map_err(planner_failed)?;

        let has_cordon = goals
            .iter()
            .any(|goal| goal.has_cordon(&observation.cluster));
        // Without a built-in driver, waiting would not remove the cordons.
        let is_cleanup_pending = has_cordon && observation.driver().is_some();
        if cancellation.is_empty() && !is_cleanup_pending {
            break;
        }

        if !cancellation.is_empty() {
            execute(&observation, &[cancellation]).await?;
        }
        sleep(CANCELLATION_INTERVAL).await;
    }
    Ok(())
}

/// Deletes all cluster-wide settings and directives of the balancer. The balancer must have been
/// stopped: the directives record which throttles it has set, so no driver would remove those
/// afterwards.
pub async fn purge(client: &Client, observation: &Observation) -> Result<(), ClientError> {
    let deletions: Vec<_> = observation.own_configs().map(delete).collect();
    alter_defaults(client, &deletions).await
}
