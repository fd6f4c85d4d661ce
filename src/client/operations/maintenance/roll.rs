//! Rolling restart. The caller restarts the nodes; this module decides which ones are next, and
//! when they are back.
//!
//! ```text
//! Roll::plan
//! while nodes are pending:
//!     Roll::begin_step
//!     restart the nodes while polling Step::restarted
//!     Roll::end_step
//! ```
//!
//! A *step* restarts one node, or several of one rack. It first puts them into *maintenance* by
//! writing a *directive* for each, a cluster-wide broker config that announces that the node may
//! stop. The directive acts as a lock: other nodes can only enter maintenance if the cluster stays
//! available without all of them.
//!
//! These directives are the only state in the cluster. After an interruption, a new roll begins
//! with the nodes that have one.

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

/// The nodes that a rolling restart covers, and how it groups them.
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

/// A rolling restart in progress.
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

/// Reason why an attempt to begin a step has failed.
enum StepFailure {
    /// The check of this client has passed, but the controller has refused the directives.
    Refused(MaintenanceError),
    Other(MaintenanceError),
}

impl From<MaintenanceError> for StepFailure {
    fn from(error: MaintenanceError) -> Self {
        Self::Other(error)
    }
}

impl Roll {
    /// Selects and orders the nodes, without changing the cluster. Fails if one of them could never
    /// be stopped.
    pub async fn plan(client: &Client, options: RollOptions) -> Result<Self, MaintenanceError> {
        let waiting = Waiting {
            limit: PLAN_TIMEOUT,
            report: &|_| {},
        };
        let view = waiting.until(CHECK_INTERVAL, || View::read(client)).await?;
        view.check_known(&options.nodes)?;

        let with_fenced = true;
        let brokers = client.describe_nodes(with_fenced).await?;
        let mut pending = all_nodes(&view, brokers);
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

        // A temporary obstacle is no reason to fail, because each step waits until its nodes can be
        // stopped.
        for node in &pending {
            let result = view.check(&[node.id], options.terms.allows_unavailable);
            if let Err(error @ MaintenanceError::Unavailable(_)) = result {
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
        let mut wait = waiting.start();
        let mut may_group = self.options.by_rack;

        loop {
            let error = match self.try_step(client, may_group).await {
                Ok(step) => return Ok(step),
                // The controller also sees the topics that the user may not describe. It would
                // refuse the same nodes again, so further attempts take a single node.
                Err(StepFailure::Refused(error)) => {
                    may_group = false;
                    error
                }
                Err(StepFailure::Other(error)) => error,
            };
            wait.pause(error, CHECK_INTERVAL).await?;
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
        let nodes = step.ids();
        let brokers: Vec<i32> = step
            .nodes
            .iter()
            .filter(|node| node.is_broker)
            .map(|node| node.id)
            .collect();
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

    /// Begins the maintenance of the next nodes if they can be stopped now.
    async fn try_step(&mut self, client: &Client, may_group: bool) -> Result<Step, StepFailure> {
        let view = View::read(client).await?;

        // The active controller may have changed.
        sort(&mut self.pending, &view, self.options.by_rack);
        let nodes = self.next_nodes(&view, may_group)?;
        let ids = ids_of(&nodes);

        let watches = try_join_all(ids.iter().map(|id| Watch::start(client, &view, *id))).await?;

        self.lock_nodes(client, &view, &ids).await?;
        Ok(Step { nodes, watches })
    }

    /// Writes the directives of the nodes, and remembers the new ones for [`Self::abandon`].
    async fn lock_nodes(
        &mut self,
        client: &Client,
        view: &View,
        ids: &[i32],
    ) -> Result<(), StepFailure> {
        // Record the nodes before the request. If the controller accepts it but the response is
        // lost, `abandon` must still delete their directives.
        let count_before = self.locked.len();
        let is_new = |id: &i32| !view.in_maintenance.contains(id) && !self.locked.contains(id);
        let new_ids: Vec<i32> = ids.iter().copied().filter(is_new).collect();
        self.locked.extend(new_ids);

        match lock(client, ids, self.options.terms, &view.expiries_ms).await {
            Ok(_) => Ok(()),
            // `lock` reports a refusal as `Pending`. The controller has then written no directive,
            // so the new nodes are removed from the list again.
            Err(error @ MaintenanceError::Pending(_)) => {
                self.locked.truncate(count_before);
                Err(StepFailure::Refused(error))
            }
            Err(error) => Err(StepFailure::Other(error)),
        }
    }

    /// Returns the first pending node and, with `may_group`, the nodes of its rack that can be
    /// stopped together with it. Fails if the first node cannot be stopped.
    fn next_nodes(&self, view: &View, may_group: bool) -> Result<Vec<RollNode>, MaintenanceError> {
        let allows_unavailable = self.options.terms.allows_unavailable;

        let mut nodes: Vec<RollNode> = self.pending.iter().take(1).cloned().collect();
        view.check(&ids_of(&nodes), allows_unavailable)?;

        let rack = self.pending.first().and_then(|node| node.rack.as_ref());
        if !may_group || rack.is_none() {
            return Ok(nodes);
        }

        for node in self.pending.iter().skip(1) {
            // The active controller joins no group, because it must be last.
            if node.rack.as_ref() != rack || node.id == view.quorum.leader {
                continue;
            }

            let mut ids_with_node = ids_of(&nodes);
            ids_with_node.push(node.id);
            if view.check(&ids_with_node, allows_unavailable).is_ok() {
                nodes.push(node.clone());
            }
        }
        Ok(nodes)
    }
}

impl Step {
    pub fn ids(&self) -> Vec<i32> {
        ids_of(&self.nodes)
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
        try_join_all(restarts).await?;
        Ok(())
    }
}

fn ids_of(nodes: &[RollNode]) -> Vec<i32> {
    nodes.iter().map(|node| node.id).collect()
}

/// Returns the registered brokers, followed by the dedicated controllers.
fn all_nodes(view: &View, brokers: Vec<(Node, bool)>) -> Vec<RollNode> {
    let mut nodes: Vec<RollNode> = brokers
        .into_iter()
        .map(|(broker, _)| RollNode {
            id: broker.id,
            host: Some(broker.address.host),
            rack: broker.rack,
            is_broker: true,
            is_voter: view.voters.all.contains(&broker.id),
        })
        .collect();

    for &id in &view.voters.all {
        let is_broker = nodes.iter().any(|node| node.is_broker && node.id == id);
        if is_broker {
            continue;
        }

        let endpoints = view.quorum.endpoints.get(&id);
        let endpoint = endpoints.and_then(|endpoints| endpoints.first());
        nodes.push(RollNode {
            id,
            host: endpoint.map(|endpoint| endpoint.address.host.clone()),
            rack: None,
            is_broker: false,
            is_voter: true,
        });
    }

    nodes
}

/// The condition of a node, in the order of the restarts.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    /// The node is down, or has a failed, full or hanging log directory.
    Unhealthy,
    InMaintenance,
    InService,
}

/// Sort key of a node. The fields are compared in this order, and `false` comes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RestartOrder {
    condition: Condition,
    is_active_controller: bool,
    is_dedicated_controller: bool,
    rack: Option<String>,
    is_voter: bool,
    id: i32,
}

/// Sorts the nodes into the order of their restarts.
///
/// Nodes that are in maintenance, are down, or have a failed, full or hanging log directory come
/// first, because the others cannot be stopped without them. The active controller is last, so that
/// the quorum elects a leader only once.
fn sort(nodes: &mut [RollNode], view: &View, by_rack: bool) {
    let with_offline_replicas: BTreeSet<&i32> = view
        .state
        .partitions()
        .flat_map(|partition| &partition.offline)
        .collect();

    nodes.sort_by_cached_key(|node| {
        let id = node.id;
        let is_dedicated_controller = !node.is_broker;

        let is_down = view.state.fenced.contains(&id)
            || (is_dedicated_controller && !view.voters.caught_up.contains(&id));
        let reports_disk_fault =
            view.state.repairs.get(&id).is_some_and(|status| {
                !status.full_dirs.is_empty() || !status.hanging_dirs.is_empty()
            });
        let condition = if is_down || reports_disk_fault || with_offline_replicas.contains(&id) {
            Condition::Unhealthy
        } else if view.in_maintenance.contains(&id) {
            Condition::InMaintenance
        } else {
            Condition::InService
        };

        RestartOrder {
            condition,
            is_active_controller: id == view.quorum.leader,
            is_dedicated_controller,
            rack: if by_rack { node.rack.clone() } else { None },
            is_voter: node.is_voter,
            id,
        }
    });
}
