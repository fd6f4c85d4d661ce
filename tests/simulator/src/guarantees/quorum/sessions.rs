//! The sessions of brokers, which their heartbeats renew.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use kafka_protocol::messages::{ApiKey, BrokerHeartbeatResponse};
use ottla_wire::messages::broker_heartbeat::BrokerHeartbeatRequest;

use crate::guarantees::require;
use crate::injector::quorum_leader;
use crate::observer::{Check, Commit, Exchange, Request, World};

/// The controller rounds the readings of two clocks to milliseconds.
const CLOCK_PRECISION: Duration = Duration::from_millis(5);

/// A broker epoch identifies a session, because it is the offset of the registration.
#[derive(Default)]
pub struct Sessions {
    /// The arrival of the last heartbeat that the latest quorum leader has accepted.
    renewed_at: BTreeMap<i64, Duration>,
    /// The sessions whose brokers have requested their end.
    ending: BTreeSet<i64>,
}

impl Check for Sessions {
    fn request_sent(&mut self, _: &World<'_>, request: &Request) -> Result<()> {
        if request.is(ApiKey::BrokerHeartbeat) {
            let heartbeat: BrokerHeartbeatRequest = request.decode()?;
            if heartbeat.want_shut_down || heartbeat.want_fence {
                self.ending.insert(heartbeat.broker_epoch);
            }
        }
        Ok(())
    }

    fn response_sent(&mut self, world: &World<'_>, exchange: &Exchange) -> Result<()> {
        let request = &exchange.request;
        if !request.is(ApiKey::BrokerHeartbeat) {
            return Ok(());
        }
        let heartbeat: BrokerHeartbeatRequest = request.decode()?;
        let response: BrokerHeartbeatResponse = exchange.decode()?;
        if response.error_code != 0 {
            return Ok(());
        }

        let epoch = heartbeat.broker_epoch;
        require!(
            BROKER_CATCHES_UP_FIRST,
            !response.is_caught_up || heartbeat.current_metadata_offset >= epoch,
            "{request} counts as caught up at offset {} in broker epoch {epoch}",
            heartbeat.current_metadata_offset
        );

        if !response.is_fenced && quorum_leader(world) == Some(request.receiver) {
            self.renewed_at.insert(epoch, exchange.received_at);
        }
        Ok(())
    }

    fn metadata_committed(&mut self, world: &World<'_>, commit: &Commit) -> Result<()> {
        let plan = world.plan;
        for before in commit.before.brokers.values().filter(|it| !it.fenced) {
            let after = commit.after.brokers.get(&before.id);

            // The heartbeats of a combined node to its own controller are invisible.
            if after.is_some_and(|after| after.fenced)
                && !self.ending.contains(&before.epoch)
                && (plan.has_dedicated_controllers || before.id > plan.voters as i32)
                && plan.setting("ottla.broker.early.fencing.enable").is_some()
                && let Some(&renewed_at) = self.renewed_at.get(&before.epoch)
            {
                require!(
                    BROKER_SESSION_LASTS,
                    world.now + CLOCK_PRECISION >= renewed_at + plan.session_timeout(),
                    "broker {} is fenced or replaced after a heartbeat at {renewed_at:.4?}",
                    before.id
                );
            }
        }
        Ok(())
    }
}
