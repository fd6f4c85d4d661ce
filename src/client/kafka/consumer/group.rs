//! Consumer that is a member of a group, or reads all partitions of its topics.
//!
//! [`GroupConsumer`] applies the assignment changes of a [`Membership`] to a [`Consumer`], and
//! commits the offsets. Auto-commits run inside the calls that return records.
//!
//! Without a group, the membership assigns all partitions of the subscription, and nothing is
//! committed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_config::{ClientConfig, StartError};
use tokio::sync::watch;
use tokio::time::Instant;

use super::membership::Change;
use super::{ConsumedRecord, Consumer, ConsumerSettings, GroupSettings, Membership, Subscription};
use crate::groups::NO_LEADER_EPOCH;
use crate::{ApiError, Client, ClientError, CommittedOffsets, OffsetAndEpoch, Position};

/// A record, or a change of the assignment.
#[derive(Debug)]
pub enum ConsumerEvent {
    Record(ConsumedRecord),
    Assigned(BTreeSet<TopicPartition>),
    /// The partitions were reassigned to other members, or this member was removed from the group.
    Revoked(BTreeSet<TopicPartition>),
}

/// Reads the partitions of a subscription that are assigned to it.
pub struct GroupConsumer {
    consumer: Consumer,
    membership: Membership,

    /// `auto.commit.interval.ms`, or `None` without `enable.auto.commit` or without a group.
    auto_commit: Option<Duration>,
    /// Time of the next auto-commit.
    commit_at: Instant,
    /// Last known committed offsets of the assigned partitions.
    committed: CommittedOffsets,
    /// Timeout of a commit, including its retries.
    api_timeout: Duration,
}

impl GroupConsumer {
    /// Creates a consumer. If `group` is `None`, it reads all partitions, starting at
    /// `auto.offset.reset`.
    pub fn new(
        client: Arc<Client>,
        settings: ConsumerSettings,
        config: &ClientConfig,
        group: Option<&str>,
        subscription: Subscription,
    ) -> Result<Self, ClientError> {
        let number = |key, default: u64| config.number(key, default).map_err(StartError::from);
        let is_auto_commit_enabled = config
            .flag("enable.auto.commit", true)
            .map_err(StartError::from)?;
        let interval = Duration::from_millis(number("auto.commit.interval.ms", 5_000)?);

        let membership = match group {
            Some(id) => {
                let group_settings = GroupSettings::new(id, config)?;
                Membership::join(client.clone(), group_settings, subscription)
            }
            None => {
                let age = Duration::from_millis(number("metadata.max.age.ms", 300_000)?);
                Membership::standalone(client.clone(), age, subscription)
            }
        };

        let is_auto_commit = is_auto_commit_enabled && membership.is_in_group();
        Ok(Self {
            api_timeout: client.settings().api_timeout,
            consumer: Consumer::new(client, settings),
            auto_commit: is_auto_commit.then_some(interval),
            membership,
            commit_at: Instant::now() + interval,
            committed: CommittedOffsets::new(),
        })
    }

    /// Returns the next record, or a change of the assignment. This method is cancel safe.
    pub async fn next(&mut self) -> Result<ConsumerEvent, ClientError> {
        // Without end offsets and stop offsets, `next_until` has no reason to return `None`. The
        // loop only removes the `Option`.
        loop {
            if let Some(event) = self.next_until(&BTreeMap::new()).await? {
                return Ok(event);
            }
        }
    }

    /// Like [`Self::next`], but returns `None` once the positions have reached the offsets in
    /// `ends`. An empty `ends` sets no limit.
    pub async fn next_until(
        &mut self,
        ends: &BTreeMap<TopicPartition, i64>,
    ) -> Result<Option<ConsumerEvent>, ClientError> {
        self.commit_if_due().await;
        if let Some(record) = self.next_ready()? {
            return Ok(Some(ConsumerEvent::Record(record)));
        }

        // The branches are polled in order, so an assignment change takes precedence over records.
        // The timer keeps the auto-commits going while no records arrive.
        loop {
            let commit_at = self.commit_at;
            let change = tokio::select! {
                biased;
                change = self.membership.change() => change?,
                record = self.consumer.next_until(ends) => {
                    return Ok(record?.map(ConsumerEvent::Record));
                }
                () = tokio::time::sleep_until(commit_at), if self.auto_commit.is_some() => {
                    self.commit_if_due().await;
                    continue;
                }
            };
            return self.apply(change).map(Some);
        }
    }

    /// Returns the next record if it has already been fetched. Returns `None` while an assignment
    /// change is pending, so that the caller handles the change first: other members wait for the
    /// revoked partitions, and a slow caller could take hours to process the fetched records.
    pub fn next_ready(&mut self) -> Result<Option<ConsumedRecord>, ClientError> {
        if self.membership.has_change() {
            return Ok(None);
        }
        self.consumer.next_ready()
    }

    /// Returns a receiver that holds a partition whose leader does not respond, or `None` while all
    /// leaders respond.
    pub fn outage(&self) -> watch::Receiver<Option<TopicPartition>> {
        self.consumer.outage()
    }

    /// Returns the offsets after the last records that the caller has read.
    pub fn positions(&self) -> CommittedOffsets {
        self.consumer.positions()
    }

    /// Moves the position in an assigned partition, for example back to a record that the caller
    /// could not process.
    pub fn seek(&mut self, partition: TopicPartition, offset: i64) {
        self.consumer
            .assign(partition, Position::Offset(offset), None);
    }

    /// Waits until the group is stable and has assigned no partitions to this member.
    pub fn unassigned(&self) -> impl Future<Output = ()> + use<> {
        self.membership.unassigned()
    }

    /// Applies a change of the assignment, and returns the event that reports it to the caller.
    fn apply(&mut self, change: Change) -> Result<ConsumerEvent, ClientError> {
        match change {
            Change::Assigned(partitions) => {
                for (partition, committed) in &partitions {
                    self.assign(partition, *committed)?;
                }
                Ok(ConsumerEvent::Assigned(partitions.into_keys().collect()))
            }
            Change::Revoked {
                partitions,
                release,
            } => {
                // Without auto-commit, the partitions are released without a final commit.
                let mut offsets = CommittedOffsets::new();
                if self.auto_commit.is_some() {
                    offsets = self.uncommitted();
                    offsets.retain(|partition, _| partitions.contains(partition));
                }

                // The membership's background task waits for these offsets, and commits them before
                // it gives up the partitions. Sending only fails if that task has ended.
                let _ = release.send(offsets);
                Ok(self.forget(partitions))
            }
            // The member was removed from the group, so the coordinator would reject a commit.
            Change::Lost(partitions) => Ok(self.forget(partitions)),
        }
    }

    /// Starts reading a partition at its committed offset, or else at `auto.offset.reset`.
    fn assign(
        &mut self,
        partition: &TopicPartition,
        committed: Option<i64>,
    ) -> Result<(), ApiError> {
        let reset = self.consumer.settings().reset;
        let Some(position) = committed.map(Position::Offset).or(reset) else {
            let why = "there is no committed offset, and auto.offset.reset is none";
            return Err(ApiError::new(ErrorCode::OffsetOutOfRange, Some(why)));
        };

        self.consumer.assign(partition.clone(), position, None);
        if let Some(offset) = committed {
            self.committed.insert(
                partition.clone(),
                OffsetAndEpoch::new(offset, NO_LEADER_EPOCH),
            );
        }
        Ok(())
    }

    /// Stops reading partitions that are no longer assigned.
    fn forget(&mut self, partitions: BTreeSet<TopicPartition>) -> ConsumerEvent {
        for partition in &partitions {
            self.consumer.unassign(partition);
            self.committed.remove(partition);
        }
        ConsumerEvent::Revoked(partitions)
    }

    /// Returns the positions that have changed since the last commit.
    fn uncommitted(&self) -> CommittedOffsets {
        let mut offsets = self.consumer.positions();
        offsets.retain(|partition, consumed| {
            let committed = self.committed.get(partition);
            committed.is_none_or(|committed| committed.offset != consumed.offset)
        });
        offsets
    }

    async fn commit_if_due(&mut self) {
        let Some(interval) = self.auto_commit else {
            return;
        };
        if Instant::now() < self.commit_at {
            return;
        }

        // An auto-commit is not retried, because the caller is waiting for records. If it fails,
        // for example during a rebalance, the next commit includes these offsets.
        if let Err(error) = self.commit_within(Duration::ZERO, self.uncommitted()).await {
            tracing::debug!(%error, "failed to commit offsets");
        }
        self.commit_at = Instant::now() + interval;
    }

    /// Commits the offsets after the last processed records.
    pub async fn commit(&mut self, offsets: CommittedOffsets) -> Result<(), ClientError> {
        self.commit_within(self.api_timeout, offsets).await
    }

    /// Commits offsets. Retries after retriable errors for at most `limit`.
    async fn commit_within(
        &mut self,
        limit: Duration,
        offsets: CommittedOffsets,
    ) -> Result<(), ClientError> {
        self.membership.commit(&offsets, limit).await?;
        self.committed.extend(offsets);
        Ok(())
    }

    /// Commits the positions if `enable.auto.commit` is set. Then leaves the group, even if the
    /// commit failed.
    pub async fn close(mut self) -> Result<(), ClientError> {
        let result = match self.auto_commit {
            Some(_) => self.commit(self.uncommitted()).await,
            None => Ok(()),
        };

        self.leave().await;
        result
    }

    /// Leaves the group without committing offsets. For callers that have not processed all
    /// returned records.
    pub async fn leave(self) {
        self.membership.leave().await;
    }
}
