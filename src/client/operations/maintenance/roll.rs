//! Rolling restart. The caller restarts the nodes; this module decides which ones are next, and
//! when they are back.
//!
//! ```text
//! Roll::plan -> while nodes are pending: Roll::begin_step -> restart, and Step::restarted -> Roll::end_step
//! ```
//!
//! The only state in the cluster is the maintenance directive of the current step. A new roll
//! begins with the nodes that have one.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::try_join_all;
use ottla_client::{Client, ClientError, Node};
use serde::Serialize;

use super::restart::Watch;
use super::view::View;
use super::{CHECK_INTERVAL, MaintenanceError, Terms, Waiting, end, finish, lock};

/// Maximum time to wait for an active controller before a roll.
const PLAN_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Debug)]
pub struct RollOptions {
    /// Empty for all brokers and voters.
    pub nodes: Vec<i32>,
    /// Restarts the brokers of a rack together, as far as that is safe.
    pub by_rack: bool,
    /// The maintenance of each step.
    pub terms: Terms,
}

/// A node to restart.
#[derive(Clone, Debug, Serialize)]
pub struct RollNode {
    pub id: i32,
    /// The advertised host of the broker, or else of the controller. Apache Kafka before 3.9 does
    /// not report the latter.
    pub host: Option<String>,
    pub rack: Option<String>,
    pub is_broker: bool,
    pub is_voter: bool,
}

pub struct Roll {
    options: RollOptions,
    /// The nodes that are not done, in the expected order.
    pub pending: Vec<RollNode>,
    /// Fenced brokers without replicas or a vote. They were probably removed, so they are restarted
    /// only if they are named.
    pub skipped: Vec<i32>,
    /// Nodes whose directive this roll may have written, and that had none before.
    locked: Vec<i32>,
}

/// Nodes that are in maintenance, and can be restarted together.
pub struct Step {
    pub nodes: Vec<RollNode>,
    watches: Vec<Watch>,
}

impl Roll {
    /// Changes nothing. Fails if one of the nodes could never be stopped.
    pub async fn plan(client: &Client, options: RollOptions) -> Result<Self, MaintenanceError> {
        let waiting = Waiting {
            limit: PLAN_TIMEOUT,
            report: &|_| {},
        };
        let view = waiting.until(CHECK_INTERVAL, || View::read(client)).await?;
        view.check_known(&options.nodes)?;
        let mut pending = all_nodes(&view, client.describe_nodes(true).await?);
        let mut skipped = Vec::new();
        if options.nodes.is_empty() {
            let is_unused =
                |id: &i32| !view.voters.all.contains(id) && !view.state.has_replicas_on(*id);
            skipped.extend(view.state.fenced.iter().copied().filter(is_unused));
            pending.retain(|node| !skipped.contains(&node.id));
        } else {
            pending.retain(|node| options.nodes.contains(&node.id));
        }
        sort(&mut pending, &view, options.by_rack);
        for node in &pending {
            if let Err(error @ MaintenanceError::Unavailable(_)) =
                view.check(&[node.id], options.terms.allows_unavailable)
            {
                return Err(error);
            }
        }
        Ok(Self {
            options,
            pending,
            skipped,
            locked: Vec::new(),
        })
    }

    /// Waits until the next nodes can be stopped, and begins their maintenance. At least one node
    /// must be pending.
    pub async fn begin_step(
        &mut self,
        client: &Client,
        waiting: Waiting<'_>,
    ) -> Result<Step, MaintenanceError> {
        let (mut wait, mut is_group_refused) = (waiting.start(), false);
        loop {
            match self.try_step(client, &mut is_group_refused).await {
                Ok(step) => return Ok(step),
                Err(error) => wait.pause(error, CHECK_INTERVAL).await?,
            }
        }
    }

    /// Waits until the restarted brokers are in all ISRs, ends the maintenance, and returns their
    /// leaders.
    pub async fn end_step(
        &mut self,
        client: &Client,
        step: Step,
        waiting: Waiting<'_>,
    ) -> Result<(), MaintenanceError> {
        let brokers = step
            .nodes
            .iter()
            .filter(|node| node.is_broker)
            .map(|node| node.id);
        let (nodes, brokers) = (step.ids(), brokers.collect::<Vec<_>>());
        finish(client, &nodes, &brokers, waiting).await?;
        self.locked.retain(|id| !nodes.contains(id));
        self.pending.retain(|node| !nodes.contains(&node.id));
        Ok(())
    }

    /// Ends the maintenance that this roll has begun. Call it after a failure, when no restart is
    /// in progress.
    pub async fn abandon(&self, client: &Client) -> Result<(), ClientError> {
        if self.locked.is_empty() {
            return Ok(());
        }
        end(client, &self.locked).await
    }

    async fn try_step(
        &mut self,
        client: &Client,
        is_group_refused: &mut bool,
    ) -> Result<Step, MaintenanceError> {
        let (view, terms) = (View::read(client).await?, self.options.terms);
        // The active controller may have changed.
        sort(&mut self.pending, &view, self.options.by_rack);
        let mut nodes: Vec<RollNode> = self.pending.iter().take(1).cloned().collect();
        let mut ids: Vec<i32> = nodes.iter().map(|node| node.id).collect();
        view.check(&ids, terms.allows_unavailable)?;
        let rack = nodes.first().and_then(|node| node.rack.clone());
        let is_grouped = self.options.by_rack && rack.is_some() && !*is_group_refused;
        let may_join =
            |node: &&RollNode| is_grouped && node.rack == rack && node.id != view.quorum.leader;
        for node in self.pending.iter().skip(1).filter(may_join) {
            if view
                .check(&[&ids[..], &[node.id]].concat(), terms.allows_unavailable)
                .is_ok()
            {
                ids.push(node.id);
                nodes.push(node.clone());
            }
        }
        let watches = try_join_all(ids.iter().map(|id| Watch::start(client, &view, *id))).await?;
        // Record the nodes first, because the controller may accept a request whose response is
        // lost.
        let count_before = self.locked.len();
        let is_new = |id: &&i32| !view.in_maintenance.contains(id) && !self.locked.contains(id);
        let new: Vec<i32> = ids.iter().filter(is_new).copied().collect();
        self.locked.extend(new);
        let locked = lock(client, &ids, terms, &view.expiries_ms).await;
        if let Err(MaintenanceError::Pending(_)) = locked {
            self.locked.truncate(count_before);
            // The controller also sees the topics that the user may not describe.
            *is_group_refused = true;
        }
        locked.map(|_| Step { nodes, watches })
    }
}

impl Step {
    pub fn ids(&self) -> Vec<i32> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// Waits until each node runs in a new process. Poll this during the restart, because the only
    /// sign of the restart of Apache Kafka is the interruption.
    pub async fn restarted(
        &mut self,
        client: &Client,
        waiting: Waiting<'_>,
    ) -> Result<(), MaintenanceError> {
        let restarts = self
            .watches
            .drain(..)
            .map(|watch| watch.restarted(client, waiting));
        try_join_all(restarts).await.map(drop)
    }
}

fn all_nodes(view: &View, brokers: Vec<(Node, bool)>) -> Vec<RollNode> {
    let is_dedicated = |id: &&i32| brokers.iter().all(|(broker, _)| broker.id != **id);
    let controllers = view.voters.all.iter().filter(is_dedicated).map(|id| {
        let endpoint = view
            .quorum
            .endpoints
            .get(id)
            .and_then(|endpoints| endpoints.first());
        RollNode {
            id: *id,
            host: endpoint.map(|endpoint| endpoint.address.host.clone()),
            rack: None,
            is_broker: false,
            is_voter: true,
        }
    });
    let controllers: Vec<RollNode> = controllers.collect();
    let brokers = brokers.into_iter().map(|(broker, _)| RollNode {
        id: broker.id,
        host: Some(broker.address.host),
        rack: broker.rack,
        is_broker: true,
        is_voter: view.voters.all.contains(&broker.id),
    });
    brokers.chain(controllers).collect()
}

/// Nodes that are in maintenance, are down, or have a failed, full or hanging log directory come
/// first, because the others cannot be stopped without them. The active controller is last, so that
/// the quorum elects a leader only once.
fn sort(nodes: &mut [RollNode], view: &View, by_rack: bool) {
    let partitions = view.state.topics.iter().flat_map(|topic| &topic.partitions);
    let offline: BTreeSet<&i32> = partitions
        .flat_map(|partition| &partition.offline)
        .collect();
    nodes.sort_by_cached_key(|node| {
        let id = &node.id;
        let status = view.state.repairs.get(id);
        let is_down = view.state.fenced.contains(id)
            || status.is_some_and(|status| {
                !status.full_dirs.is_empty() || !status.hanging_dirs.is_empty()
            })
            || offline.contains(id)
            || !node.is_broker && !view.voters.caught_up.contains(id);
        let is_present = !is_down && !view.in_maintenance.contains(id);
        let rack = node.rack.clone().filter(|_| by_rack);
        (
            !is_down,
            is_present,
            *id == view.quorum.leader,
            !node.is_broker,
            rack,
            node.is_voter,
            *id,
        )
    });
}
