//! A compacted topic with updates and deletions. In the end, each key has its last committed value
//! on each replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc;

use anyhow::{Result, ensure};
use ottla_client::producer::Record;
use ottla_client::{NewTopic, Producer, ProducerSettings};

use super::{create, decode, encode, new_topic, run_sessions};
use crate::checks::replicas::read_topic;
use crate::cluster::{Cluster, any, client_config, connect, one_in, wait_up_to};
use crate::report;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Idempotent,
    /// Before version 2 of the protocol, a delayed request can affect the next transaction of the
    /// same epoch (KIP-890).
    Transactional {
        has_v2: bool,
    },
}

/// A key with its value, or `None` for a tombstone.
type Write = (u64, Option<u64>);

#[derive(Default)]
struct Table {
    /// Has all keys that were sent.
    committed: BTreeMap<u64, Option<u64>>,
    /// Writes without a definite response. They may take effect at any time.
    uncertain: BTreeSet<Write>,
    last_value: u64,
}

pub async fn run(cluster: &Cluster, name: &str, mode: Mode) -> Result<()> {
    create(&NewTopic {
        partitions: Some(1),
        ..new_topic(cluster, name)
    })
    .await;
    let mut table = Table::default();
    run_sessions(
        name,
        || cluster.has_load.get(),
        async || table.write(cluster, name, mode).await,
    )
    .await;
    for replica in read_topic(name).await {
        let values = replica.latest_values();
        for (key, expected) in &table.committed {
            let found = decode(values.get(key.to_string().as_bytes()));
            ensure!(
                found == *expected || table.uncertain.contains(&(*key, found)),
                "key {key} of {name} on broker {} has {found:?} instead of {expected:?}",
                replica.broker
            );
        }
    }
    report::count("verified records", table.committed.len());
    Ok(())
}

impl Table {
    /// The keys in use move on, so that later writes do not hide a wrong value.
    fn next_write(&mut self) -> Write {
        self.last_value += 1;
        let newest = self.last_value / 4;
        let key = if one_in(8) {
            fastrand::u64(..=newest)
        } else {
            newest + fastrand::u64(..10)
        };
        self.committed.entry(key).or_default();
        (key, (!one_in(4)).then_some(self.last_value))
    }

    async fn write(&mut self, cluster: &Cluster, name: &str, mode: Mode) -> Result<()> {
        let mut config = client_config(&[
            ("compression.type", any(["none", "none", "lz4"])?),
            ("transaction.timeout.ms", "20000"),
        ])?;
        if mode != Mode::Idempotent {
            config.set("transactional.id", name);
        }
        let (sender, failures) = mpsc::channel();
        let producer = Producer::open(
            connect().await?,
            ProducerSettings::new(&config)?,
            move |batch| {
                let _ = batch.result.map_err(|_| sender.send(()));
            },
        )
        .await?;
        let writer = producer.topic(name).await?;
        while cluster.has_load.get() && !one_in(50) {
            let writes: Vec<_> = (0..fastrand::u8(1..5)).map(|_| self.next_write()).collect();
            if mode != Mode::Idempotent {
                producer.begin()?;
            }
            for (key, value) in &writes {
                let (key, value) = (key.to_string(), value.map(encode));
                writer
                    .send(
                        Record {
                            key: Some(key.as_bytes()),
                            value: value.as_deref(),
                            ..Record::default()
                        },
                        (),
                    )
                    .await;
            }
            producer.flush().await;
            cluster.pace().await;
            if mode == Mode::Idempotent {
                self.record(writes, failures.try_recv().is_err())?;
            } else if one_in(100) {
                // The timeout or the next producer aborts the transaction.
                wait_up_to(60).await;
                break;
            } else if one_in(4) {
                producer.abort().await?;
            } else {
                self.record(writes, producer.commit().await.is_ok())?;
            }
            if mode == (Mode::Transactional { has_v2: false }) {
                break;
            }
        }
        Ok(())
    }

    fn record(&mut self, writes: Vec<Write>, is_committed: bool) -> Result<()> {
        tracing::debug!(is_committed, "wrote {writes:?}");
        if is_committed {
            self.committed.extend(writes)
        } else {
            self.uncertain.extend(writes)
        }
        ensure!(is_committed, "a write failed");
        Ok(())
    }
}
