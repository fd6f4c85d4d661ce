//! Checks of idempotent producers and of transactions.
//!
//! Each decision of a broker is compared with the [`history`] of its own log. The checks therefore
//! hold for any client, however wrong its requests are, and for leaders and coordinators that do
//! not know yet that they are deposed.
//!
//! - `sequences` checks the producer state of the partitions, and `stability` what they report
//!   about transactions.
//! - `transactions` checks the coordinators' logs and the markers, and `coordinators` the
//!   coordinators' responses.

mod coordinators;
mod history;
mod sequences;
mod stability;
mod transactions;

use std::collections::BTreeSet;

use anyhow::Result;
use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, DescribeProducersRequest, ListOffsetsRequest};
use ottla_base::ids::{TRANSACTION_STATE_TOPIC, TopicIdPartition};
use ottla_wire::repair::{self, Action};
use ottla_wire::{RequestBody, TopicKey, WireError};

use self::coordinators::Coordinators;
use self::history::History;
use self::sequences::Sequences;
pub use self::sequences::has_broken_sequence;
use self::stability::Stability;
use self::transactions::Transactions;
use super::tolerances::{
    DAMAGED_REPLICA_IS_NOT_CHECKED, PRODUCER_STATE_AFTER_ACCEPTED_LOSS,
    UNSYNCED_RECORDS_IN_BLACKOUT,
};
use super::{has_damage, may_lack_committed_records};
use crate::kernel::{Changes, VolumeId};
use crate::observer::{Check, Exchange, Log, LogChange, Request, World};

pub fn checks() -> Vec<Box<dyn Check>> {
    vec![Box::new(Producers::default())]
}

#[derive(Default)]
struct Producers {
    history: History,
    sequences: Sequences,
    stability: Stability,
    transactions: Transactions,
    coordinators: Coordinators,
    /// The partitions in which an operator may have dropped records, which the history still
    /// contains. The request counts from its arrival, because it takes effect before its response.
    lossy: BTreeSet<TopicIdPartition>,
}

impl Producers {
    /// Returns the result of a check of one node, unless the logs on which the check depends may
    /// differ from the history.
    fn judge(&self, world: &World<'_>, node: i32, result: Result<()>, scope: &Scope) -> Result<()> {
        let is_relevant = |log: &Log| log.partition_id().is_none_or(|id| scope.has(world, id));
        let is_lossy = || self.lossy.iter().any(|id| scope.has(world, *id));

        let passes = result.is_ok()
            || DAMAGED_REPLICA_IS_NOT_CHECKED.excuses(has_damage(world, node, is_relevant))
            || UNSYNCED_RECORDS_IN_BLACKOUT.excuses(may_lack_committed_records(world, node))
            || PRODUCER_STATE_AFTER_ACCEPTED_LOSS.excuses(is_lossy());
        if passes { Ok(()) } else { result }
    }

    fn check_response(&mut self, world: &World<'_>, exchange: &Exchange) -> Result<()> {
        let history = &self.history;
        match ApiKey::try_from(exchange.request.header.api_key) {
            Ok(ApiKey::Produce) => self.sequences.check_produce(world, history, exchange),
            Ok(ApiKey::DescribeProducers) => self.sequences.check_state(world, history, exchange),
            Ok(ApiKey::Fetch) => self.stability.check_fetch(world, history, exchange),
            Ok(ApiKey::ListOffsets) => stability::check_list_offsets(world, history, exchange),
            _ => self
                .coordinators
                .check_response(world, history, &self.transactions, exchange),
        }
    }
}

impl Check for Producers {
    fn request_sent(&mut self, world: &World<'_>, request: &Request) -> Result<()> {
        match request.sender.node {
            Some(node) if request.is(ApiKey::WriteTxnMarkers) => {
                let result = self
                    .transactions
                    .check_marker_request(world, &self.history, request);
                let scope = Scope {
                    partitions: Vec::new(),
                    has_coordinators: true,
                };
                self.judge(world, node, result, &scope)
            }
            _ => Ok(()),
        }
    }

    fn request_received(&mut self, world: &World<'_>, request: &Request) -> Result<()> {
        if request.header.api_key == repair::ALTER_KEY
            && let AlterRepairs(Some(Action::AcceptLoss(range))) = request.decode()?
            && let Some(topic) = world.metadata.image().topics.by_name(&range.topic)
        {
            self.lossy.insert(TopicIdPartition {
                topic_id: topic.id,
                partition: range.partition,
            });
        }

        self.sequences.record_request(request)?;
        self.coordinators.record_request(world, request)
    }

    fn response_sent(&mut self, world: &World<'_>, exchange: &Exchange) -> Result<()> {
        self.history.record_log_starts(exchange);
        self.sequences.record_clock(world, exchange.server);
        let result = self.check_response(world, exchange);
        if result.is_ok() {
            return Ok(());
        }

        let scope = Scope::of(world, exchange)?;
        self.judge(world, exchange.request.receiver, result, &scope)
    }

    fn log_changed(&mut self, world: &World<'_>, change: &LogChange) -> Result<()> {
        let log = &*change.log;
        let Some(partition) = log.partition_id().filter(|_| !log.is_metadata()) else {
            return Ok(());
        };

        self.history.record_losses(world);
        for (id, batch) in self.history.record(world, change) {
            let history = &self.history;
            let entry = &history[id];
            self.stability.record_append(entry);

            // Both checks also record the batch, so the second one runs even if the first fails.
            let sequences = self
                .sequences
                .check_append(world, history, log, entry, batch);
            let transactions = self.transactions.check_append(
                world,
                history,
                &self.coordinators,
                log,
                entry,
                batch,
            );

            let scope = |has_coordinators| Scope {
                partitions: vec![partition],
                has_coordinators,
            };
            let is_transactional = entry.header.is_transactional();
            self.judge(world, log.node, sequences, &scope(is_transactional))?;
            self.judge(world, log.node, transactions, &scope(true))?;
        }
        Ok(())
    }

    fn volume_changed(&mut self, world: &World<'_>, id: VolumeId, changes: &Changes) -> Result<()> {
        if changes.is_remounted {
            self.history.record_remount(world, id);
        }
        Ok(())
    }

    fn tick(&mut self, world: &World<'_>) -> Result<()> {
        self.history.record_losses(world);
        self.sequences.forget_closed_connections(world);
        for process in 0..world.kernel.processes.len() {
            self.sequences.record_clock(world, process);
        }
        Ok(())
    }
}

/// The partitions on whose logs a check depends.
struct Scope {
    partitions: Vec<TopicIdPartition>,
    /// Whether it also depends on `__transaction_state`.
    has_coordinators: bool,
}

impl Scope {
    /// Returns the scope of the checks of a response.
    fn of(world: &World<'_>, exchange: &Exchange) -> Result<Self> {
        let mut partitions = Vec::new();
        let mut has_coordinators = false;

        match ApiKey::try_from(exchange.request.header.api_key) {
            Ok(ApiKey::Produce) => {
                for sent in &exchange.produced {
                    partitions.extend(sent.id);
                    has_coordinators |= sent.batch.header.is_transactional();
                }
            }
            Ok(ApiKey::Fetch) => partitions.extend(exchange.fetched.iter().map(|it| it.id)),
            Ok(ApiKey::ListOffsets) => {
                for topic in exchange.request.decode::<ListOffsetsRequest>()?.topics {
                    for lookup in &topic.partitions {
                        let index = lookup.partition_index;
                        partitions.extend(partition_by_name(world, &topic.name, index));
                    }
                }
            }
            Ok(ApiKey::DescribeProducers) => {
                let request: DescribeProducersRequest = exchange.request.decode()?;
                for topic in request.topics {
                    for &index in &topic.partition_indexes {
                        partitions.extend(partition_by_name(world, &topic.name, index));
                    }
                }
            }
            _ => has_coordinators = true,
        }

        Ok(Self {
            partitions,
            has_coordinators,
        })
    }

    fn has(&self, world: &World<'_>, id: TopicIdPartition) -> bool {
        let topic = world.metadata.topic_name(id.topic_id);
        self.partitions.contains(&id)
            || (self.has_coordinators && topic == Some(TRANSACTION_STATE_TOPIC))
    }
}

/// The body of an AlterRepairs request.
struct AlterRepairs(Option<Action>);

impl RequestBody for AlterRepairs {
    fn decode_body(_version: i16, body: &mut Bytes) -> Result<Self, WireError> {
        Ok(Self(repair::decode_action(body)))
    }
}

/// Returns the id of a partition, unless several topics have had its name.
fn partition_by_name(world: &World<'_>, topic: &str, partition: i32) -> Option<TopicIdPartition> {
    let key = TopicKey::Name(ottla_client::text(topic));
    Some(TopicIdPartition {
        topic_id: world.metadata.topic_id(&key)?,
        partition,
    })
}
