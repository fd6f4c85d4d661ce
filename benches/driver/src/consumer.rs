//! A member of a consumer group (KIP-848). It sends only ConsumerGroupHeartbeat; the broker assigns
//! partitions.

use std::time::Duration;

use anyhow::{Result, bail};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::Uuid;

use crate::board::MemberState;
use crate::connection::Connection;
use crate::errors;
use crate::member::MemberConfig;

const CONSUMER_GROUP_HEARTBEAT_VERSION: i16 = 1;
const REBALANCE_TIMEOUT_MS: i32 = 300_000;
/// Rebalance timeout of a heartbeat that does not change it.
const REBALANCE_TIMEOUT_UNCHANGED: i32 = -1;
/// Used if the broker has not returned a valid interval.
const DEFAULT_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// Member epochs with which a heartbeat joins or leaves the group.
const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;

pub struct ConsumerMember {
    pub member_id: StrBytes,
    pub epoch: i32,
    pub owned: Vec<TopicPartitions>,
    pub heartbeat_interval: Duration,
}

impl ConsumerMember {
    pub fn new(config: &MemberConfig) -> Self {
        // Since KIP-1082, clients generate their own member ids. This id is derived from the
        // numbers of the group and the member, so it is the same in every run.
        // The highest bit keeps the id of the first member from being the nil UUID.
        let group_bits = u128::from(config.group_number) << 64;
        let id = Uuid::from_u128((1 << 127) | group_bits | config.member_index as u128);

        Self {
            member_id: StrBytes::from_string(id.to_string()),
            epoch: JOIN_EPOCH,
            owned: Vec::new(),
            heartbeat_interval: DEFAULT_HEARTBEAT_INTERVAL,
        }
    }

    /// Joins the group, and retries while the coordinator is not ready.
    pub async fn join(
        &mut self,
        connection: &mut Connection,
        config: &MemberConfig,
    ) -> Result<MemberState> {
        self.epoch = JOIN_EPOCH;
        self.owned.clear();
        let request = self
            .request(config)
            .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_MS)
            .with_subscribed_topic_names(Some(vec![TopicName(config.topic.clone())]))
            .with_topic_partitions(Some(Vec::new()));

        loop {
            let response = connection
                .call(CONSUMER_GROUP_HEARTBEAT_VERSION, &request)
                .await?;
            match response.error_code {
                errors::COORDINATOR_LOAD_IN_PROGRESS
                | errors::COORDINATOR_NOT_AVAILABLE
                | errors::NOT_COORDINATOR => {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                _ => return self.reconcile(response, connection, config).await,
            }
        }
    }

    /// Sends a heartbeat, and further ones to acknowledge a new assignment.
    pub async fn heartbeat(
        &mut self,
        connection: &mut Connection,
        config: &MemberConfig,
    ) -> Result<MemberState> {
        let request = self
            .request(config)
            .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_UNCHANGED);
        let response = connection
            .call(CONSUMER_GROUP_HEARTBEAT_VERSION, &request)
            .await?;

        match response.error_code {
            errors::FENCED_MEMBER_EPOCH | errors::UNKNOWN_MEMBER_ID => {
                // The coordinator has fenced or removed the member, which must rejoin with epoch 0.
                Box::pin(self.join(connection, config)).await
            }
            _ => self.reconcile(response, connection, config).await,
        }
    }

    pub async fn leave(
        &mut self,
        connection: &mut Connection,
        config: &MemberConfig,
    ) -> Result<()> {
        self.epoch = LEAVE_EPOCH;
        let request = self.request(config);

        let response = connection
            .call(CONSUMER_GROUP_HEARTBEAT_VERSION, &request)
            .await?;
        match response.error_code {
            errors::NONE => Ok(()),
            error => bail!("ConsumerGroupHeartbeat: error {error}"),
        }
    }

    /// Applies a heartbeat response, and acknowledges each new assignment until a response contains
    /// none.
    async fn reconcile(
        &mut self,
        mut response: ConsumerGroupHeartbeatResponse,
        connection: &mut Connection,
        config: &MemberConfig,
    ) -> Result<MemberState> {
        loop {
            if response.error_code != errors::NONE {
                let message = response.error_message.unwrap_or_default();
                bail!(
                    "a member of a consumer group received error {}: {}",
                    response.error_code,
                    message.as_str()
                );
            }

            self.epoch = response.member_epoch;
            self.heartbeat_interval = match u64::try_from(response.heartbeat_interval_ms) {
                Ok(interval_ms) => Duration::from_millis(interval_ms),
                Err(_) => DEFAULT_HEARTBEAT_INTERVAL,
            };

            let Some(assignment) = response.assignment else {
                break;
            };
            self.owned = assignment
                .topic_partitions
                .into_iter()
                .map(|topic| {
                    TopicPartitions::default()
                        .with_topic_id(topic.topic_id)
                        .with_partitions(topic.partitions)
                })
                .collect();

            // Send only changed fields, because the response to a full request always contains the
            // full assignment.
            let request = self
                .request(config)
                .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_UNCHANGED)
                .with_topic_partitions(Some(self.owned.clone()));
            response = connection
                .call(CONSUMER_GROUP_HEARTBEAT_VERSION, &request)
                .await?;
        }

        Ok(MemberState {
            epoch: self.epoch,
            partitions: self.owned.iter().map(|topic| topic.partitions.len()).sum(),
        })
    }

    /// Returns a heartbeat that changes neither the subscription nor the owned partitions.
    fn request(&self, config: &MemberConfig) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(config.group.clone())
            .with_member_id(self.member_id.clone())
            .with_member_epoch(self.epoch)
            .with_subscribed_topic_names(None)
            .with_topic_partitions(None)
    }
}
