//! The rules for all responses of brokers, and those for Fetch, ListOffsets and
//! OffsetForLeaderEpoch.
//!
//! A broker computes a response at any time between the arrival of the request and the moment when
//! it writes the response. A lower bound must therefore have been observed before the arrival, and
//! an upper bound holds for the state at the response.

use anyhow::{Context as _, Result};
use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
use kafka_protocol::messages::{
    ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse, TopicName,
};
use ottla_base::ErrorCode;
use ottla_base::ids::TopicIdPartition;
use ottla_wire::TopicKey;
use ottla_wire::messages::FetchRequest;

use super::Replication;
use super::brokers::Brokers;
use super::commits::Claim;
use super::history::{History, batch_before};
use crate::checks::recovery::PROBE_TOPIC;
use crate::guarantees::require;
use crate::observer::{Exchange, FetchedPartition, World};

pub const NO_EPOCH: i32 = -1;
/// The replica ids of consumers, and of tools that may query any replica.
const CONSUMER: i32 = -1;
const DEBUGGING: i32 = -2;
/// The special timestamps of ListOffsets.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// The first version of Fetch with which consumers may read from followers.
const FOLLOWER_FETCH_FROM: i16 = 11;

/// The part of a response that concerns one partition.
pub struct Response<'a, 'w> {
    pub world: &'a World<'w>,
    pub brokers: &'a Brokers,
    pub exchange: &'a Exchange,
    pub history: &'a mut History,
    /// The node that has responded.
    pub node: i32,
}

impl Replication {
    pub(super) fn response_for<'a, 'w>(
        &'a mut self,
        world: &'a World<'w>,
        exchange: &'a Exchange,
        id: Option<TopicIdPartition>,
    ) -> Option<Response<'a, 'w>> {
        Some(Response {
            world,
            brokers: &self.brokers,
            exchange,
            history: self.partitions.get_mut(&id?)?,
            node: exchange.request.receiver,
        })
    }

    pub(super) fn check_fetch(&mut self, world: &World<'_>, exchange: &Exchange) -> Result<()> {
        for fetched in &exchange.fetched {
            if let Some(mut response) = self.response_for(world, exchange, Some(fetched.id)) {
                response.check_fetched(fetched)?;
            }
        }

        let request: FetchRequest = exchange.request.decode()?;
        let follower = request.is_from_follower().then_some(request.replica_id);
        let sessions = &mut self.sessions;
        for (id, requested) in sessions.check(world, &self.partitions, exchange, request)? {
            if let Some((follower, history)) = follower.zip(self.partitions.get_mut(&id)) {
                history.follower_fetched(world, exchange, follower, requested);
            }
        }
        Ok(())
    }

    pub(super) fn check_list_offsets(
        &mut self,
        world: &World<'_>,
        exchange: &Exchange,
    ) -> Result<()> {
        let request: ListOffsetsRequest = exchange.request.decode()?;
        let results: ListOffsetsResponse = exchange.decode()?;

        for topic in &results.topics {
            for result in &topic.partitions {
                let topics = request.topics.iter();
                let requested = topics
                    .filter(|requested| requested.name == topic.name)
                    .flat_map(|requested| &requested.partitions)
                    .find(|requested| requested.partition_index == result.partition_index);

                let id = named_partition_id(world, &topic.name, result.partition_index);
                let Some((mut response, requested)) =
                    self.response_for(world, exchange, id).zip(requested)
                else {
                    continue;
                };

                let needs_leader = request.replica_id.0 != DEBUGGING;
                let epoch = requested.current_leader_epoch;
                let led_epoch = response.check_epoch(epoch, needs_leader, result.error_code)?;
                if result.error_code == 0 {
                    response.check_listed(&request, requested, result.offset, led_epoch)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn check_epoch_offsets(
        &mut self,
        world: &World<'_>,
        exchange: &Exchange,
    ) -> Result<()> {
        let request: OffsetForLeaderEpochRequest = exchange.request.decode()?;
        let results: OffsetForLeaderEpochResponse = exchange.decode()?;

        // The response has the order of the request.
        for (topic, results) in request.topics.iter().zip(&results.topics) {
            for (requested, result) in topic.partitions.iter().zip(&results.partitions) {
                let id = named_partition_id(world, &topic.topic, requested.partition);
                let Some(mut response) = self.response_for(world, exchange, id) else {
                    continue;
                };

                let needs_leader = true;
                let epoch = requested.current_leader_epoch;
                let led_epoch = response.check_epoch(epoch, needs_leader, result.error_code)?;

                // The result depends on the log start offset, which the response lacks. It is
                // always 0 in the probe topic.
                let found = (result.leader_epoch, result.end_offset);
                if &*response.history.topic == PROBE_TOPIC
                    && let Some(expected) = response.epoch_end(requested.leader_epoch, led_epoch)
                {
                    require!(
                        EPOCH_ENDS_ARE_EXACT,
                        found == expected,
                        "{} ends epoch {} with {found:?} instead of {expected:?}",
                        response.describe(),
                        requested.leader_epoch
                    );
                }
            }
        }
        Ok(())
    }
}

pub fn partition_id(
    world: &World<'_>,
    topic: &TopicKey,
    partition: i32,
) -> Option<TopicIdPartition> {
    Some(TopicIdPartition {
        topic_id: world.metadata.topic_id(topic)?,
        partition,
    })
}

fn named_partition_id(world: &World<'_>, name: &TopicName, index: i32) -> Option<TopicIdPartition> {
    partition_id(world, &TopicKey::Name(name.0.clone()), index)
}

impl Response<'_, '_> {
    pub fn describe(&self) -> String {
        let request = &self.exchange.request;
        format!("the response for {} to {request}", self.history)
    }

    /// Checks the outcome of a request that has the leader epoch `epoch`, or none. If it has
    /// succeeded at a leader, returns the epoch of that leader, unless several are possible.
    pub fn check_epoch(
        &mut self,
        epoch: i32,
        needs_leader: bool,
        code: i16,
    ) -> Result<Option<i32>> {
        let Exchange {
            server,
            received_at,
            ..
        } = *self.exchange;
        let states = self.history.states_of(self.brokers, server, received_at);
        let partitions = || states.iter().map(|state| &state.partition);
        let known_epoch = states[0].partition.leader_epoch;
        let latest_epoch = self.history.latest().leader_epoch;

        let mut serving = partitions().filter(|partition| {
            let has_role = partition.leader == self.node || !needs_leader;
            let has_epoch = epoch <= NO_EPOCH || epoch == partition.leader_epoch;
            has_role && has_epoch && partition.replicas.contains(&self.node)
        });
        let first = serving.next();

        let is_justified = match ErrorCode::from_code(code) {
            Some(ErrorCode::None) => first.is_some(),
            Some(ErrorCode::FencedLeaderEpoch) => epoch < latest_epoch,
            // A leader also responds like this to a broker that it does not know as a replica, and
            // a new replica does so before it has a role.
            Some(ErrorCode::UnknownLeaderEpoch) => {
                epoch >= known_epoch || partitions().any(|it| !it.isr.contains(&self.node))
            }
            _ => true,
        };
        require!(
            LEADER_EPOCHS_FENCE_REQUESTS,
            is_justified,
            "{} with the leader epoch {epoch} has the error code {code}, but the broker has an \
             epoch from {known_epoch} to {latest_epoch}",
            self.describe()
        );

        let Some(first) = first.filter(|_| code == 0) else {
            return Ok(None);
        };
        let first_epoch = first.leader_epoch;
        let is_certain =
            first.leader == self.node && serving.all(|it| it.leader_epoch == first_epoch);

        self.history
            .record_known_epoch(server, first_epoch, self.world.now);
        Ok(is_certain.then_some(first_epoch))
    }

    /// Commits the records before an offset that the high watermark of the broker has reached.
    pub fn commit(&mut self, high_watermark: i64, led_epoch: Option<i32>) -> Result<()> {
        let claim = Claim {
            node: self.node,
            high_watermark,
            since: self.exchange.received_at,
        };
        self.history
            .commit(self.world, self.brokers, claim)
            .with_context(|| format!("{} commits offset {high_watermark}", self.describe()))?;

        let history = &mut *self.history;
        history.high_watermark_max = history.high_watermark_max.max(high_watermark);
        if let Some(epoch) = led_epoch {
            let reported = history.high_watermarks.entry(epoch).or_default();
            reported.raise(self.world.now, high_watermark);
        }
        Ok(())
    }

    fn check_fetched(&mut self, fetched: &FetchedPartition) -> Result<()> {
        let FetchedPartition {
            requested,
            response,
            ..
        } = fetched;
        let is_follower = fetched.replica_id >= 0;
        let version = self.exchange.request.header.api_version;

        let needs_leader = is_follower || version < FOLLOWER_FETCH_FROM;
        let epoch = requested.current_leader_epoch;
        let led_epoch = self.check_epoch(epoch, needs_leader, response.error_code)?;
        if let Some(start) = fetched.log_start_shown_to_repair() {
            self.record_log_start(start);
        }
        if response.error_code != 0 {
            return Ok(());
        }

        let high_watermark = response.high_watermark;
        if let Some(epoch) = led_epoch {
            let since = self.exchange.received_at;
            let reported = self.history.high_watermark_before(epoch, since);
            require!(
                HIGH_WATERMARK_IS_MONOTONIC,
                high_watermark >= reported,
                "{} has the high watermark {high_watermark} after {reported} in epoch {epoch}",
                self.describe()
            );
        }
        self.record_log_start(response.log_start_offset);
        self.commit(high_watermark, led_epoch)?;
        self.check_divergence(fetched, led_epoch)?;

        if is_follower && response.diverging_epoch.epoch < 0 {
            self.history
                .follower_fetched(self.world, self.exchange, fetched.replica_id, requested);
        }
        if fetched.replica_id == CONSUMER {
            self.check_consumed(fetched)?;
        }
        Ok(())
    }

    fn record_log_start(&mut self, offset: i64) {
        self.history.log_start_max = self.history.log_start_max.max(offset);
    }

    /// Checks that a consumer receives only committed batches.
    fn check_consumed(&self, fetched: &FetchedPartition) -> Result<()> {
        let high_watermark = fetched.response.high_watermark;
        let has_files_intact = self.history.served_log(self.world, self.node).is_some();

        for batch in fetched.batches.iter().filter(|_| has_files_intact) {
            let header = &batch.header;
            let is_comparable = header.leader_epoch >= self.history.first_valid_epoch;
            require!(
                CONSUMERS_READ_COMMITTED_RECORDS,
                header.base_offset < high_watermark
                    && !(is_comparable && self.history.is_divergent(header)),
                "{} has {batch} with the high watermark {high_watermark}",
                self.describe()
            );
        }
        Ok(())
    }

    /// Checks that a leader reports a diverging epoch exactly if the reader's log has diverged.
    fn check_divergence(&self, fetched: &FetchedPartition, led_epoch: Option<i32>) -> Result<()> {
        let last_epoch = fetched.requested.last_fetched_epoch;
        let offset = fetched.requested.fetch_offset;
        let Some((epoch, end)) = self.epoch_end(last_epoch, led_epoch) else {
            return Ok(());
        };
        // A leader forgets the epochs before its log start offset.
        if end <= fetched.response.log_start_offset {
            return Ok(());
        }

        let diverging = &fetched.response.diverging_epoch;
        let found = (diverging.epoch >= 0).then_some((diverging.epoch, diverging.end_offset));
        let expected = (epoch < last_epoch || end < offset).then_some((epoch, end));
        require!(
            EPOCH_ENDS_ARE_EXACT,
            found == expected,
            "{} at offset {offset} after epoch {last_epoch} has the diverging epoch {found:?} \
             instead of {expected:?}",
            self.describe()
        );
        Ok(())
    }

    /// Returns the largest epoch up to `epoch` in the log of a leader, with its end offset. Returns
    /// `None` unless that epoch has ended, and the local batches show where.
    fn epoch_end(&self, epoch: i32, led_epoch: Option<i32>) -> Option<(i32, i64)> {
        let history = &*self.history;
        let is_unchanged = !history.is_truncated_since(self.node, self.exchange.received_at)
            && history.latest().leader_epoch == led_epoch?;
        let has_all_epochs = !history.is_compacted && history.dropped.is_empty();
        if !(0..led_epoch?).contains(&epoch) || !is_unchanged || !has_all_epochs {
            return None;
        }

        let log = history.served_log(self.world, self.node)?;
        let first_later = log.segments.iter().find_map(|segment| {
            let batches = &segment.batches;
            batches.get(batches.partition_point(|batch| batch.header.leader_epoch <= epoch))
        });
        let end = first_later.map_or(log.end_offset(), |batch| batch.header.base_offset);
        let last = &batch_before(log, end)?.header;
        let is_damaged = history.may_be_damaged(self.node, last.leader_epoch, last.base_offset);
        (!is_damaged).then_some((last.leader_epoch, end))
    }

    fn check_listed(
        &mut self,
        request: &ListOffsetsRequest,
        requested: &ListOffsetsPartition,
        offset: i64,
        led_epoch: Option<i32>,
    ) -> Result<()> {
        let is_consumer = request.replica_id.0 == CONSUMER;
        match requested.timestamp {
            EARLIEST => self.record_log_start(offset),
            LATEST if is_consumer => {
                let is_high_watermark = request.isolation_level == 0;
                if let Some(epoch) = led_epoch.filter(|_| is_high_watermark) {
                    self.check_latest_offset(offset, epoch)?;
                }
                self.commit(offset, led_epoch)?;
            }
            // A lookup by timestamp finds only committed records.
            0.. if is_consumer && offset >= 0 => self.commit(offset + 1, led_epoch)?,
            _ => {}
        }
        Ok(())
    }

    /// Checks that the leader of `epoch` does not fall behind itself or its predecessors.
    fn check_latest_offset(&self, offset: i64, epoch: i32) -> Result<()> {
        let history = &*self.history;
        let epochs = history.first_valid_epoch.min(epoch)..=epoch;
        let timelines = history.high_watermarks.range(epochs);
        let reported = timelines.map(|(_, it)| it.before(self.exchange.received_at));
        let reported = reported.max().unwrap_or(0);

        require!(
            LATEST_OFFSET_IS_MONOTONIC,
            offset >= reported,
            "{} has the offset {offset} in epoch {epoch}, after the high watermark {reported}",
            self.describe()
        );
        Ok(())
    }
}
