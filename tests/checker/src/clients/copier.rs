//! Copies one input partition to the output partitions, exactly once: the records and the group's
//! offset are in the same transaction.
//!
//! The copier aborts some transactions and gives up on some requests. Its earlier incarnations are
//! fenced, but sometimes keep sending.
//!
//! An incarnation of the producer lasts from one InitProducerId request to the next. A fenced one
//! is called a zombie. Every request is recorded in a history, which is checked after the run. A
//! copy has a new unique value, and the history names the input value as its source. Partitions are
//! numbered across topics: the inputs come first, and the outputs start at `INPUTS`.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use tokio::time::{Instant, sleep};

use crate::history::{Isolation, Outcome, Partition, TxnId, Value};

use super::offsets::Offsets;
use super::producer::{Producer, TxnProtocol};
use super::reader::Reader;
use super::records::Fetched;
use super::shared::{INPUTS, Shared};

const RECORDS_PER_TXN_MAX: usize = 6;

/// The copies that a transaction writes to one output partition.
#[derive(Default)]
struct Batch {
    values: Vec<Value>,
    /// The input value of each copy.
    sources: Vec<Value>,
}

/// How a transaction has ended for its copier.
enum TxnEnd {
    Committed,
    Aborted,
    /// The transaction may still be open, so only a new incarnation can continue.
    Abandoned,
}

/// A consume-transform-produce worker with its own transactional id.
pub struct Copier {
    shared: Shared,
    input: Partition,
    producer: Producer,
    reader: Reader,
    offsets: Offsets,
    /// The previous incarnation, which is fenced.
    zombie: Option<Producer>,
    /// Position in the output partition that this copier reads.
    output_position: i64,
}

impl Copier {
    pub fn new(shared: &Shared, input: Partition) -> Self {
        // The copiers alternate between the protocols before and since KIP-890, so that a run tests
        // both.
        let protocol = if input.is_multiple_of(2) && !shared.has_old_transactions() {
            TxnProtocol::Since890
        } else {
            TxnProtocol::Before890
        };
        let transactional_id = shared.prefixed(&format!("copier-{input}"));

        Self {
            shared: shared.clone(),
            input,
            producer: Producer::new(shared, Some(transactional_id), protocol),
            reader: Reader::new(shared),
            offsets: Offsets::new(shared),
            zombie: None,
            output_position: 0,
        }
    }

    /// Copies records until the run is over, as a series of incarnations.
    pub async fn copy(mut self) -> Result<()> {
        while !self.shared.poll_stop() {
            let Some(position) = self.start_incarnation().await else {
                continue;
            };
            self.run_zombie().await?;
            self.run_incarnation(position).await?;
        }

        // Ends the open transaction and reads the final committed offset.
        while self.start_incarnation().await.is_none() {
            if Instant::now() >= self.shared.final_deadline() {
                bail!(
                    "no coordinator serves the copier of {} any more",
                    self.input
                );
            }
            sleep(self.shared.pause()).await;
        }
        Ok(())
    }

    /// Starts a new incarnation and returns the offset at which it continues.
    async fn start_incarnation(&mut self) -> Option<i64> {
        let previous = self.producer.zombie();
        if self.producer.init().await != Outcome::Ok {
            return None;
        }
        self.zombie = previous.is_initialized().then_some(previous);

        let offset = self.offsets.await_stable(self.input).await?;
        // The offset is -1 if the group has not committed one.
        Some(offset.max(0))
    }

    /// Lets the fenced previous incarnation try to write and to commit.
    async fn run_zombie(&mut self) -> Result<()> {
        let Some(mut zombie) = self.zombie.take() else {
            return Ok(());
        };

        let txn = self.shared.number();
        let value = self.shared.number();
        let random_partition = self.shared.random_output();
        // For a partition of its last transaction, the zombie skips AddPartitionsToTxn. The batch
        // then reaches the leader, which must reject it.
        let partition = zombie.first_txn_partition().unwrap_or(random_partition);

        zombie
            .send(Some(txn), partition, vec![value], vec![])
            .await?;
        let commit = true;
        zombie.end(txn, commit).await;
        Ok(())
    }

    /// Copies the latest record of an output partition, so that the open transaction depends on
    /// another one.
    ///
    /// Returns `Outcome::Ok` too if there is nothing to copy, because the transaction can then
    /// continue.
    async fn copy_output(&mut self, txn: TxnId) -> Result<Outcome> {
        let output = INPUTS + self.input;
        let polled = self
            .reader
            .poll(output, Isolation::Committed, self.output_position)
            .await?;
        let Some(fetched) = polled else {
            return Ok(Outcome::Ok);
        };
        self.output_position = fetched.next_offset;

        let Some((_, source)) = fetched.records.last() else {
            return Ok(Outcome::Ok);
        };
        self.producer
            .send(Some(txn), output, vec![self.shared.number()], vec![*source])
            .await
    }

    /// Copies the input from `position` on, until the incarnation abandons a transaction, ends at
    /// random, or the run is over.
    async fn run_incarnation(&mut self, mut position: i64) -> Result<()> {
        while !self.shared.poll_stop() && !self.shared.one_in(60) {
            let Fetched {
                records,
                next_offset,
            } = self.read_input(position).await?;

            if records.is_empty() {
                position = next_offset;
            } else {
                match self.run_transaction(records, next_offset).await? {
                    TxnEnd::Committed => position = next_offset,
                    // The next transaction copies the same records again.
                    TxnEnd::Aborted => {}
                    TxnEnd::Abandoned => break,
                }
            }
            sleep(self.shared.pause()).await;
        }
        Ok(())
    }

    /// Reads the records for one transaction. There are none if the poll fails.
    async fn read_input(&mut self, position: i64) -> Result<Fetched> {
        let polled = self
            .reader
            .poll(self.input, Isolation::Committed, position)
            .await?;
        let mut fetched = polled.unwrap_or(Fetched {
            records: Vec::new(),
            next_offset: position,
        });

        // If there are too many records, the next transaction starts at the first one that is left
        // out.
        if let Some(&(offset, _)) = fetched.records.get(RECORDS_PER_TXN_MAX) {
            fetched.next_offset = offset;
            fetched.records.truncate(RECORDS_PER_TXN_MAX);
        }
        Ok(fetched)
    }

    /// Writes copies of the records and commits `next_offset` for the input, in one transaction.
    async fn run_transaction(
        &mut self,
        records: Vec<(i64, Value)>,
        next_offset: i64,
    ) -> Result<TxnEnd> {
        let txn = self.shared.number();
        for (partition, batch) in self.distribute(records) {
            let outcome = self
                .producer
                .send(Some(txn), partition, batch.values, batch.sources)
                .await?;
            if outcome != Outcome::Ok {
                return Ok(TxnEnd::Abandoned);
            }
        }

        if self.shared.one_in(4) {
            let outcome = self.copy_output(txn).await?;
            if outcome != Outcome::Ok {
                return Ok(TxnEnd::Abandoned);
            }
        }

        let outcome = self
            .producer
            .commit_offset(txn, self.input, next_offset)
            .await;
        if outcome != Outcome::Ok {
            return Ok(TxnEnd::Abandoned);
        }

        // Leave the transaction open, so that the next incarnation has to abort it.
        if self.shared.one_in(30) {
            return Ok(TxnEnd::Abandoned);
        }

        let commit = !self.shared.one_in(5);
        Ok(match self.producer.end(txn, commit).await {
            Outcome::Ok if commit => TxnEnd::Committed,
            Outcome::Ok => TxnEnd::Aborted,
            Outcome::Failed | Outcome::Unknown => TxnEnd::Abandoned,
        })
    }

    /// Creates a copy of each record, for a random output partition.
    fn distribute(&self, records: Vec<(i64, Value)>) -> BTreeMap<Partition, Batch> {
        let mut batches: BTreeMap<Partition, Batch> = BTreeMap::new();
        for (_, source) in records {
            let batch = batches.entry(self.shared.random_output()).or_default();
            batch.values.push(self.shared.number());
            batch.sources.push(source);
        }
        batches
    }
}
