//! Decides whether nodes can be stopped without making partitions or the quorum unavailable
//! (decision 32).
//!
//! The controller runs this check before it accepts a maintenance directive. Commands run it too,
//! because Apache Kafka's controller accepts every directive.

use std::collections::BTreeSet;

use super::Impairment;

/// Maximum number of partitions that a message lists by name.
const NAMED_MAX: usize = 10;

/// The nodes to stop, and the nodes that cannot replace them.
#[derive(Clone, Debug, Default)]
pub struct StopCheck {
    pub stopping: Vec<i32>,
    /// These nodes may stop at any time.
    pub in_maintenance: Vec<i32>,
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
    pub adding: &'a [i32],
    pub isr: &'a [i32],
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Safe,
    NotNow,
    Never,
}

impl StopCheck {
    /// Returns a permanent obstacle in preference to a temporary one.
    pub fn run<'a>(
        &self,
        partitions: impl Iterator<Item = PartitionState<'a>>,
        impairments: Impairments<'_>,
        voters: &Voters,
    ) -> Result<(), Obstacle> {
        let (mut never, mut not_now) = (Vec::new(), Vec::new());
        for partition in partitions {
            match self.of_partition(&partition, impairments) {
                Verdict::Safe => {}
                Verdict::NotNow => not_now.push(partition),
                Verdict::Never => never.push(partition),
            }
        }
        let quorum = self.of_quorum(voters);
        let is_permanent = !never.is_empty() || quorum == Verdict::Never;
        let mut reason = if !never.is_empty() {
            listed(
                &never,
                "would become unavailable, because the replication factor is not above \
                 min.insync.replicas",
            )
        } else if quorum == Verdict::Never {
            "the quorum would lose its majority, because it has fewer than 3 voters".to_owned()
        } else if !not_now.is_empty() {
            let what = "would have fewer in-sync replicas than min.insync.replicas";
            listed(&not_now, what) + &self.faults(&not_now, impairments)
        } else if quorum == Verdict::NotNow {
            format!(
                "the quorum would lose its majority; of the voters {}, caught up: {}",
                ids(&voters.all),
                ids(&voters.caught_up)
            )
        } else {
            return Ok(());
        };
        let others = self
            .in_maintenance
            .iter()
            .filter(|id| !self.stopping.contains(id));
        let others: Vec<i32> = others.copied().collect();
        if !is_permanent && !others.is_empty() {
            reason += &format!("; already in maintenance: {}", ids(&others));
        }
        Err(Obstacle {
            is_permanent,
            reason,
        })
    }

    /// Returns the number of in-sync replicas that keep serving the partition while the nodes are
    /// stopped.
    ///
    /// A replica with a fault counts only if the stopping replicas have the same one. Otherwise no
    /// broker could be restarted while all disks are full, or while all copies of a record are
    /// damaged.
    pub fn remaining(&self, partition: &PartitionState<'_>, impairments: Impairments<'_>) -> usize {
        let can_serve = |id: i32| match impairments(partition, id).filter(|one| one.is_fault()) {
            None => true,
            Some(Impairment::Suspected) => false,
            fault => self
                .lost(partition)
                .all(|lost| impairments(partition, lost) == fault),
        };
        let staying = partition.isr.iter().filter(|id| self.stays(id));
        staying
            .filter(|id| !self.fenced.contains(id) && can_serve(**id))
            .count()
    }

    /// Returns the stopping brokers that the partition may need. That includes a running member of
    /// the ELR: it can replace the leader, and may lose that status in a restart. A fenced broker
    /// is never needed, so that a restart can bring it back.
    fn lost(&self, partition: &PartitionState<'_>) -> impl Iterator<Item = i32> {
        let eligible = partition.isr.iter().chain(partition.elr).copied();
        eligible.filter(|id| self.stopping.contains(id) && !self.fenced.contains(id))
    }

    /// Names the faults of the other in-sync replicas, which the metadata does not show.
    fn faults(&self, partitions: &[PartitionState<'_>], impairments: Impairments<'_>) -> String {
        let mut faults = BTreeSet::new();
        for partition in partitions {
            let others = partition
                .isr
                .iter()
                .filter(|id| !self.stopping.contains(id));
            faults.extend(others.filter_map(|id| Some((*id, impairments(partition, *id)?))));
        }
        let faults = faults.into_iter().filter(|(_, fault)| fault.is_fault());
        let clauses: Vec<String> = faults
            .map(|(id, fault)| format!("; broker {id} {fault}"))
            .collect();
        clauses.concat()
    }

    fn of_partition(
        &self,
        partition: &PartitionState<'_>,
        impairments: Impairments<'_>,
    ) -> Verdict {
        if self.lost(partition).next().is_none() {
            return Verdict::Safe;
        }
        self.verdict(
            self.remaining(partition, impairments),
            partition.min_isr.min(partition.replicas.len()).max(1),
            partition
                .replicas
                .len()
                .saturating_sub(partition.adding.len()),
        )
    }

    fn of_quorum(&self, voters: &Voters) -> Verdict {
        if !voters.all.iter().any(|id| self.stopping.contains(id)) {
            return Verdict::Safe;
        }
        let remaining = voters.caught_up.iter().filter(|id| self.stays(id)).count();
        self.verdict(remaining, voters.all.len() / 2 + 1, voters.all.len())
    }

    fn verdict(&self, remaining: usize, required: usize, members: usize) -> Verdict {
        let has_no_spare = required >= members;
        if remaining >= required {
            Verdict::Safe
        } else if has_no_spare && !self.allows_unavailable {
            Verdict::Never
        } else if has_no_spare && remaining + 1 >= members {
            Verdict::Safe
        } else {
            Verdict::NotNow
        }
    }

    fn stays(&self, id: &i32) -> bool {
        !self.stopping.contains(id) && !self.in_maintenance.contains(id)
    }
}

fn listed(partitions: &[PartitionState<'_>], what: &str) -> String {
    let name = |partition: &PartitionState<'_>| format!("{}-{}", partition.topic, partition.index);
    let names: Vec<String> = partitions.iter().take(NAMED_MAX).map(name).collect();
    let (count, names) = (partitions.len(), names.join(", "));
    match count {
        1 => format!("1 partition {what}: {names}"),
        ..=NAMED_MAX => format!("{count} partitions {what}: {names}"),
        _ => format!(
            "{count} partitions {what}: {names} and {} more",
            count - NAMED_MAX
        ),
    }
}

fn ids(ids: &[i32]) -> String {
    ids.iter().map(i32::to_string).collect::<Vec<_>>().join(",")
}
