//! AlterPartition: the leader proposes a new ISR. This is the only way an ISR grows, and the usual
//! way it shrinks.

use ottla_base::{ErrorCode, Uuid};

use super::brokers::check_epoch;
use super::{Controller, Draft, Outcome, Problem, Rules};
use crate::image::topics::RECOVERING;
use crate::image::{Image, Partition};

/// A member of the ISR that the leader proposes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IsrMember {
    pub broker_id: i32,
    /// Broker epoch of the replica; -1 if the leader does not know it.
    pub broker_epoch: i64,
}

/// One partition of an AlterPartition request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlterPartition {
    pub topic_id: Uuid,
    pub partition_id: i32,
    pub leader_epoch: i32,
    pub isr: Vec<IsrMember>,
    pub leader_recovery: i8,
    pub partition_epoch: i32,
}

/// The partition state after the change, or the error.
pub type AlterPartitionResult = Result<Partition, ErrorCode>;

impl Controller {
    /// Applies the ISR changes of a leader. Each partition succeeds or fails independently, but a
    /// stale broker epoch fails the whole request.
    pub fn alter_partition(
        &self,
        image: &Image,
        broker_id: i32,
        broker_epoch: i64,
        changes: &[AlterPartition],
    ) -> Result<Outcome<Vec<AlterPartitionResult>>, Problem> {
        check_epoch(image, broker_id, broker_epoch)?;

        let rules = self.rules(image);
        let mut draft = Draft::new(image);
        let response = changes
            .iter()
            .map(|change| self.alter_one(&mut draft, &rules, broker_id, change))
            .collect();
        Ok(draft.into_outcome(response))
    }

    /// Validates the change of one partition, and adds its record to `draft`. The draft has a copy
    /// of the image with the earlier changes of the request applied.
    fn alter_one(
        &self,
        draft: &mut Draft,
        rules: &Rules,
        broker_id: i32,
        request: &AlterPartition,
    ) -> AlterPartitionResult {
        let image = &draft.image;
        let topic = image
            .topics
            .by_id(request.topic_id)
            .ok_or(ErrorCode::UnknownTopicId)?;
        let partition = topic
            .partitions
            .get(&request.partition_id)
            .ok_or(ErrorCode::UnknownTopicOrPartition)?;

        check_epochs(partition, broker_id, request)?;
        check_isr(image, partition, request)?;

        // Do not add a suspected broker to the ISR, that is one that has refused a connection since
        // its last heartbeat. The leader may have received its last fetch just before it exited.
        let is_new_and_suspected = |member: &IsrMember| {
            self.is_suspected(member.broker_id) && !partition.isr.contains(&member.broker_id)
        };
        if request.isr.iter().any(is_new_and_suspected) {
            return Err(ErrorCode::IneligibleReplica);
        }

        let rules = rules.for_topic(image, topic);
        let mut change = rules.change(image, topic, request.partition_id, partition);
        change.isr = request.isr.iter().map(|member| member.broker_id).collect();
        change.leader_recovery = request.leader_recovery;
        // Without a record, the partition already has the requested state.
        let Some(record) = change.build() else {
            return Ok(partition.as_ref().clone());
        };

        let mut after = partition.as_ref().clone();
        after.change(&record);
        debug_assert!(
            after.isr.iter().all(|id| after.replicas.contains(id)),
            "the ISR must contain only replicas"
        );
        debug_assert!(
            after.leader != broker_id || after.isr.contains(&broker_id),
            "a leader that stays must be in the ISR"
        );
        draft.push(record).map_err(|problem| problem.code)?;

        // The change may complete a reassignment that moves the leadership to another broker. The
        // record is still written, but the old leader gets an error.
        if after.leader != broker_id {
            return Err(ErrorCode::NewLeaderElected);
        }
        Ok(after)
    }
}

/// Checks that the request comes from the current leader and is based on the current state.
fn check_epochs(
    partition: &Partition,
    broker_id: i32,
    request: &AlterPartition,
) -> Result<(), ErrorCode> {
    // A higher epoch than this controller's means that another controller has become active.
    let is_ahead = request.leader_epoch > partition.leader_epoch
        || request.partition_epoch > partition.partition_epoch;
    if is_ahead {
        return Err(ErrorCode::NotController);
    }

    if request.leader_epoch < partition.leader_epoch {
        return Err(ErrorCode::FencedLeaderEpoch);
    }
    if broker_id != partition.leader {
        return Err(ErrorCode::InvalidRequest);
    }
    if request.partition_epoch < partition.partition_epoch {
        return Err(ErrorCode::InvalidUpdateVersion);
    }
    Ok(())
}

/// Checks the proposed ISR and leader recovery state.
fn check_isr(
    image: &Image,
    partition: &Partition,
    request: &AlterPartition,
) -> Result<(), ErrorCode> {
    let mut ids: Vec<i32> = request.isr.iter().map(|member| member.broker_id).collect();
    ids.sort_unstable();
    let has_duplicate = ids.windows(2).any(|pair| pair.first() == pair.last());
    let has_non_replica = ids.iter().any(|id| !partition.replicas.contains(id));
    if has_duplicate || has_non_replica || !ids.contains(&partition.leader) {
        return Err(ErrorCode::InvalidRequest);
    }

    // A recovering leader is the only member of the ISR, and only an unclean election starts a
    // recovery (KIP-704).
    if request.leader_recovery == RECOVERING && ids.len() > 1 {
        return Err(ErrorCode::InvalidRequest);
    }
    if request.leader_recovery == RECOVERING && partition.leader_recovery != RECOVERING {
        return Err(ErrorCode::InvalidRequest);
    }

    // With another broker epoch, the replica has restarted since its fetch, and may have lost
    // records (KIP-903).
    let is_eligible = |member: &IsrMember| {
        image
            .active_broker(member.broker_id)
            .is_some_and(|broker| member.broker_epoch == -1 || member.broker_epoch == broker.epoch)
    };
    if !request.isr.iter().all(is_eligible) {
        return Err(ErrorCode::IneligibleReplica);
    }
    Ok(())
}
