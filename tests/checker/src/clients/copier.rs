//! Copies one input partition to the output partitions, exactly once: the records and the group's
//! offset are in the same transaction.
//!
//! The copier aborts some transactions and gives up on some requests. Its earlier incarnations are
//! fenced, but sometimes keep sending.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use tokio::time::{Instant, sleep};

use crate::history::{Isolation, Outcome, Partition, TxnId, Value};

use super::offsets::Offsets;
use super::producer::{Producer, TxnProtocol};
use super::reader::Reader;
use super::shared::{INPUTS, OUTPUTS, Shared};

const RECORDS: usize = 6;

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
        let protocol = if input.is_multiple_of(2) && !shared.has_old_transactions() {
            TxnProtocol::Since890
        } else {
            TxnProtocol::Before890
        };
        let transactional_id = shared.text(&format!("copier-{input}"));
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

    pub async fn copy(mut self) -> Result<()> {
        while !self.shared.is_over() {
            let Some(mut position) = self.begin().await else {
                continue;
            };
            self.run_zombie().await?;
            while !self.shared.is_over() && self.shared.below(60) > 0 {
                let Some(next) = self.transaction(position).await? else {
                    break;
                };
                position = next;
                sleep(self.shared.pause()).await;
            }
        }
        // Ends the open transaction and reads the final committed offset.
        while self.begin().await.is_none() {
            if Instant::now() >= self.shared.last_response_by() {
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
    async fn begin(&mut self) -> Option<i64> {
        let before = self.producer.zombie();
        if self.producer.init().await != Outcome::Ok {
            return None;
        }
        self.zombie = Some(before).filter(Producer::is_initialized);
        let offset = self.offsets.committed(self.input).await?;
        Some(offset.max(0))
    }

    /// Lets the fenced previous incarnation try to write and to commit.
    async fn run_zombie(&mut self) -> Result<()> {
        let Some(mut zombie) = self.zombie.take() else {
            return Ok(());
        };
        let txn = self.shared.number();
        let value = self.shared.number();
        let any = INPUTS + u32::try_from(self.shared.below(u64::from(OUTPUTS)))?;
        let partition = zombie.last_partition().unwrap_or(any);
        zombie
            .send(Some(txn), partition, vec![value], vec![])
            .await?;
        zombie.end(txn, true).await;
        Ok(())
    }

    /// Copies the latest record of an output partition, so that the open transaction depends on
    /// another one.
    async fn copy_output(&mut self, txn: TxnId) -> Result<Outcome> {
        let output = INPUTS + self.input;
        let polled = self
            .reader
            .poll(output, Isolation::Committed, self.output_position)
            .await?;
        let Some((records, next)) = polled else {
            return Ok(Outcome::Ok);
        };
        self.output_position = next;
        let Some((_, source)) = records.last() else {
            return Ok(Outcome::Ok);
        };
        self.producer
            .send(Some(txn), output, vec![self.shared.number()], vec![*source])
            .await
    }

    /// Copies some records in one transaction and returns the next position, or `None` if only a
    /// new incarnation can continue.
    async fn transaction(&mut self, position: i64) -> Result<Option<i64>> {
        let polled = self
            .reader
            .poll(self.input, Isolation::Committed, position)
            .await?;
        let Some((mut records, mut next)) = polled else {
            return Ok(Some(position));
        };
        if let Some((offset, _)) = records.get(RECORDS) {
            next = *offset;
            records.truncate(RECORDS);
        }
        if records.is_empty() {
            return Ok(Some(next));
        }
        let txn = self.shared.number();
        let mut batches: BTreeMap<Partition, (Vec<Value>, Vec<Value>)> = BTreeMap::new();
        for (_, source) in records {
            let to = INPUTS + u32::try_from(self.shared.below(u64::from(OUTPUTS)))?;
            let (values, sources) = batches.entry(to).or_default();
            values.push(self.shared.number());
            sources.push(source);
        }
        for (to, (values, sources)) in batches {
            if self.producer.send(Some(txn), to, values, sources).await? != Outcome::Ok {
                return Ok(None);
            }
        }
        if self.shared.below(4) == 0 && self.copy_output(txn).await? != Outcome::Ok {
            return Ok(None);
        }
        if self.producer.commit_offset(txn, self.input, next).await != Outcome::Ok {
            return Ok(None);
        }
        // Leave the transaction open, so that the next incarnation has to abort it.
        if self.shared.below(30) == 0 {
            return Ok(None);
        }
        let commit = self.shared.below(5) > 0;
        let ended = self.producer.end(txn, commit).await == Outcome::Ok;
        Ok(ended.then_some(if commit { next } else { position }))
    }
}
