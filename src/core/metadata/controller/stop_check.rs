//! Decides whether nodes can be stopped without making partitions or the quorum unavailable
//! (decision 32).
//!
//! An operator announces a planned stop by putting a node into *maintenance*, with a cluster-wide
//! config. The controller runs this check before it accepts that config. Command-line tools run it
//! too, because Apache Kafka's controller stores the config without a check.
//!
//! The check also considers *impairments*: problems of a replica that the metadata does not show. A
//! *fault* is an impairment that makes reads or writes fail now, such as a full disk or a damaged
//! log. A *suspected* broker does not respond at all, and never counts as available.

use std::collections::BTreeSet;

use super::Impairment;

/// Maximum number of partitions that a message lists by name.
const NAMED_MAX: usize = 10;

/// The nodes to stop, and the nodes that cannot replace them.
#[derive(Clone, Debug, Default)]
pub struct StopCheck {
    pub stopping: Vec<i32>,
    /// Nodes in maintenance. They may stop at any time, and so do not count as available.
    pub in_maintenance: Vec<i32>,
    /// Brokers that are fenced or shutting down.
    pub fenced: Vec<i32>,
    /// Accepts the interruption of partitions, and of a quorum, that have too few members to
    /// survive any restart. Their other members must then be available.
    pub allows_unavailable: bool,
}

/// The parts of a partition that decide whether a replica can be stopped.
#[derive(Clone, Copy, Debug)]
pub struct PartitionState<'a> {
    pub topic: &'a str,
    pub index: i32,
    pub replicas: &'a [i32],
    /// Replicas that a reassignment is adding. They are also in `replicas`.
    pub adding: &'a [i32],
    pub isr: &'a [i32],
    /// Eligible leader replicas: outside the ISR, but with all committed records (KIP-966).
    pub elr: &'a [i32],
    /// `min.insync.replicas` of the topic.
    pub min_isr: usize,
}

/// Returns the impairment of a partition's replica on a broker.
pub type Impairments<'a> = &'a dyn Fn(&PartitionState<'_>, i32) -> Option<Impairment>;

/// The voters of the quorum.
#[derive(Clone, Debug, Default)]
pub struct Voters {
    pub all: Vec<i32>,
    /// The leader, and the voters that have just fetched up to its log end.
    pub caught_up: Vec<i32>,
}

/// Reason why the nodes cannot be stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// Whether only more replicas, more voters or [`StopCheck::allows_unavailable`] can remove it.
    pub is_permanent: bool,
    /// A clause in lower case that names the partitions.
    pub reason: String,
}

impl Obstacle {
    fn permanent(reason: String) -> Self {
        Self {
            is_permanent: true,
            reason,
        }
    }
}

/// Whether one partition, or the quorum, stays available without the stopping nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Safe,
    /// Too few of the other members are available at the moment.
    NotNow,
    /// There are too few members to spare one, even if all are available.
    Never,
}

impl StopCheck {
    /// Checks whether the nodes can be stopped. Returns a permanent obstacle in preference to a
    /// temporary one.
    pub fn run<'a>(
        &self,
        partitions: impl Iterator<Item = PartitionState<'a>>,
        impairments: Impairments<'_>,
        voters: &Voters,
    ) -> Result<(), Obstacle> {
        let mut never = Vec::new();
        let mut not_now = Vec::new();
        for partition in partitions {
            match self.partition_verdict(&partition, impairments) {
                Verdict::Safe => {}
                Verdict::NotNow => not_now.push(partition),
                Verdict::Never => never.push(partition),
            }
        }
        let quorum = self.quorum_verdict(voters);

        if !never.is_empty() {
            let what = "would become unavailable, because the replication factor is not above \
                        min.insync.replicas";
            return Err(Obstacle::permanent(describe_partitions(&never, what)));
        }
        if quorum == Verdict::Never {
            let reason = "the quorum would lose its majority, because it has fewer than 3 voters";
            return Err(Obstacle::permanent(reason.to_owned()));
        }

        if !not_now.is_empty() {
            let what = "would have fewer in-sync replicas than min.insync.replicas";
            let faults = self.describe_faults(&not_now, impairments);
            return Err(self.temporary_obstacle(describe_partitions(&not_now, what) + &faults));
        }
        if quorum == Verdict::NotNow {
            return Err(self.temporary_obstacle(format!(
                "the quorum would lose its majority; of the voters {}, caught up: {}",
                join_ids(&voters.all),
                join_ids(&voters.caught_up)
            )));
        }
        Ok(())
    }

    /// Adds the other nodes in maintenance to `reason`, because a temporary obstacle may end with
    /// their maintenance.
    fn temporary_obstacle(&self, mut reason: String) -> Obstacle {
        let others: Vec<i32> = self
            .in_maintenance
            .iter()
            .copied()
            .filter(|id| !self.stopping.contains(id))
            .collect();
        if !others.is_empty() {
            reason += &format!("; already in maintenance: {}", join_ids(&others));
        }

        Obstacle {
            is_permanent: false,
            reason,
        }
    }

    /// Returns the number of in-sync replicas that keep serving the partition while the nodes are
    /// stopped.
    pub fn remaining(&self, partition: &PartitionState<'_>, impairments: Impairments<'_>) -> usize {
        partition
            .isr
            .iter()
            .filter(|id| self.stays(id) && !self.fenced.contains(id))
            .filter(|id| self.can_replace_stopping(partition, **id, impairments))
            .count()
    }

    /// Returns whether the replica on broker `id` is healthy enough to replace the stopping ones.
    fn can_replace_stopping(
        &self,
        partition: &PartitionState<'_>,
        id: i32,
        impairments: Impairments<'_>,
    ) -> bool {
        let fault = match impairments(partition, id) {
            Some(Impairment::Suspected) => return false,
            Some(impairment) if impairment.is_fault() => impairment,
            _ => return true,
        };

        // If all stopping replicas have the same fault, their stop makes nothing worse. This allows
        // a restart while all disks are full, or while all copies of a record are damaged.
        self.needed_stopping_replicas(partition)
            .all(|stopping| impairments(partition, stopping) == Some(fault))
    }

    /// Returns the stopping brokers that the partition may need. That includes a running member of
    /// the ELR: it can replace the leader, and may lose that status in a restart. A fenced broker
    /// is never needed, so that a restart can bring it back.
    fn needed_stopping_replicas(
        &self,
        partition: &PartitionState<'_>,
    ) -> impl Iterator<Item = i32> {
        let eligible = partition.isr.iter().chain(partition.elr).copied();
        eligible.filter(|id| self.stopping.contains(id) && !self.fenced.contains(id))
    }

    /// Names the faults of the other in-sync replicas, which the metadata does not show.
    fn describe_faults(
        &self,
        partitions: &[PartitionState<'_>],
        impairments: Impairments<'_>,
    ) -> String {
        let mut faults = BTreeSet::new();
        for partition in partitions {
            for id in partition.isr {
                if !self.stopping.contains(id)
                    && let Some(impairment) = impairments(partition, *id)
                    && impairment.is_fault()
                {
                    faults.insert((*id, impairment));
                }
            }
        }

        let clauses: Vec<String> = faults
            .into_iter()
            .map(|(id, fault)| format!("; broker {id} {fault}"))
            .collect();
        clauses.concat()
    }

    fn partition_verdict(
        &self,
        partition: &PartitionState<'_>,
        impairments: Impairments<'_>,
    ) -> Verdict {
        if self.needed_stopping_replicas(partition).next().is_none() {
            return Verdict::Safe;
        }

        let replica_count = partition.replicas.len();
        let remaining = self.remaining(partition, impairments);
        // As in Kafka, `min.insync.replicas` is capped at the number of replicas. One replica is
        // always needed, as the leader.
        let required = partition.min_isr.min(replica_count).max(1);
        // A replica that a reassignment is still adding is not a spare member yet.
        let members = replica_count.saturating_sub(partition.adding.len());
        self.verdict(remaining, required, members)
    }

    fn quorum_verdict(&self, voters: &Voters) -> Verdict {
        let stops_voter = voters.all.iter().any(|id| self.stopping.contains(id));
        if !stops_voter {
            return Verdict::Safe;
        }

        let remaining = voters.caught_up.iter().filter(|id| self.stays(id)).count();
        let majority = voters.all.len() / 2 + 1;
        self.verdict(remaining, majority, voters.all.len())
    }

    /// Judges a partition or a quorum that needs `required` of its `members`, of which `remaining`
    /// keep serving.
    fn verdict(&self, remaining: usize, required: usize, members: usize) -> Verdict {
        if remaining >= required {
            return Verdict::Safe;
        }
        let has_spare = required < members;
        if has_spare {
            return Verdict::NotNow;
        }

        // Without a spare member, any stop is an interruption. If the operator accepts that, the
        // members must still stop one at a time, so all but one must remain.
        if !self.allows_unavailable {
            Verdict::Never
        } else if remaining + 1 >= members {
            Verdict::Safe
        } else {
            Verdict::NotNow
        }
    }

    /// Returns whether the node is neither stopping nor in maintenance.
    fn stays(&self, id: &i32) -> bool {
        !self.stopping.contains(id) && !self.in_maintenance.contains(id)
    }
}

/// Returns a clause such as "2 partitions `what`: a-0, b-1".
fn describe_partitions(partitions: &[PartitionState<'_>], what: &str) -> String {
    let name = |partition: &PartitionState<'_>| format!("{}-{}", partition.topic, partition.index);
    let names: Vec<String> = partitions.iter().take(NAMED_MAX).map(name).collect();
    let names = names.join(", ");

    let count = partitions.len();
    match count {
        1 => format!("1 partition {what}: {names}"),
        ..=NAMED_MAX => format!("{count} partitions {what}: {names}"),
        _ => format!(
            "{count} partitions {what}: {names} and {} more",
            count - NAMED_MAX
        ),
    }
}

fn join_ids(ids: &[i32]) -> String {
    ids.iter().map(i32::to_string).collect::<Vec<_>>().join(",")
}
