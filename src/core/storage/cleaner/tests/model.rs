//! Random operations on a compacted log, compared with a model.

use super::*;
use campaign_size::campaign_size;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Step {
    Put {
        key: u8,
        is_tombstone: bool,
        codec: u8,
    },
    Transaction {
        producer: u8,
        keys: Vec<u8>,
        commits: bool,
    },
    Begin {
        producer: u8,
        key: u8,
    },
    Clean {
        later_ms: u16,
    },
    Reopen {
        clean_shutdown: bool,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let producer = 0u8..3;
    prop_oneof![
        12 => (0u8..8, proptest::bool::weighted(0.2), 0u8..5)
            .prop_map(|(key, is_tombstone, codec)| Step::Put { key, is_tombstone, codec }),
        4 => (producer.clone(), proptest::collection::vec(0u8..8, 1..6), any::<bool>())
            .prop_map(|(producer, keys, commits)| Step::Transaction { producer, keys, commits }),
        1 => (producer, 0u8..8).prop_map(|(producer, key)| Step::Begin { producer, key }),
        3 => (0u16..3000).prop_map(|later_ms| Step::Clean { later_ms }),
        1 => any::<bool>().prop_map(|clean_shutdown| Step::Reopen { clean_shutdown }),
    ]
}

/// State of a producer, and the records of its open transaction.
#[derive(Default)]
struct Producer {
    epoch: i16,
    sequence: i32,
    /// Key, offset and value of each record.
    pending: Vec<(String, i64, Option<String>)>,
    is_open: bool,
}

/// A log, and the values that it must contain.
struct Model {
    bench: Bench,
    /// The last committed value of each key.
    table: Latest,
    producers: [Producer; 3],
    now_ms: i64,
    /// Number of values generated so far.
    count: usize,
}

impl Model {
    fn value(&mut self) -> String {
        self.count += 1;
        format!("value {}", self.count)
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Put {
                key,
                is_tombstone,
                codec,
            } => {
                let value = (!is_tombstone).then(|| self.value());
                let codec = batch::Codec::from_attributes(codec.into()).unwrap();
                let key = format!("k{key}");
                let filler = self.count.to_string();
                let options = BatchOptions {
                    codec,
                    ..BatchOptions::default()
                };
                let records = [
                    (key.as_str(), value.as_deref()),
                    ("filler", Some(filler.as_str())),
                ];
                let info = self.bench.write(options, &records).unwrap();

                self.table.insert(
                    "filler".to_owned(),
                    (info.last_offset, Some(filler.clone())),
                );
                self.table.insert(key, (info.first_offset, value));
            }
            Step::Transaction {
                producer,
                keys,
                commits,
            } => {
                for key in keys {
                    self.send(producer.into(), key);
                }
                self.end(producer.into(), commits);
            }
            Step::Begin { producer, key } => self.send(producer.into(), key),
            Step::Clean { later_ms } => {
                self.now_ms += i64::from(later_ms);
                self.bench.clean(self.now_ms);
            }
            Step::Reopen { clean_shutdown } => self.bench.reopen(clean_shutdown),
        }
    }

    /// Appends a record to the transaction of the producer at `index`.
    fn send(&mut self, index: usize, key: u8) {
        let key = format!("k{key}");
        let value = self.value();
        let producer = &mut self.producers[index];
        let options = transactional(index as i64 + 40, producer.epoch, producer.sequence);
        let info = self.bench.write(options, &[(&key, Some(&value))]).unwrap();

        producer.sequence += 1;
        producer.is_open = true;
        producer.pending.push((key, info.first_offset, Some(value)));
    }

    /// Commits or aborts the transaction of the producer at `index`.
    fn end(&mut self, index: usize, commits: bool) {
        let producer = &mut self.producers[index];
        producer.epoch += 1;
        producer.sequence = 0;
        producer.is_open = false;

        let kind = if commits {
            EndTxn::Commit
        } else {
            EndTxn::Abort
        };
        self.bench.end(kind, index as i64 + 40, producer.epoch);

        // The record with the highest offset wins, regardless of the order of the commits.
        for (key, offset, value) in producer.pending.drain(..) {
            let is_newer = self
                .table
                .get(&key)
                .is_none_or(|(known, _)| *known < offset);
            if commits && is_newer {
                self.table.insert(key, (offset, value));
            }
        }
    }

    /// Compares the log with the model, unless a transaction is open.
    fn check(&self) {
        let stable = self.bench.log.last_stable_offset();
        if self.producers.iter().any(|p| p.is_open) {
            return;
        }

        assert_eq!(stable, self.bench.log.log_end_offset());
        let mut expected = self.table.clone();
        expected.retain(|_, (_, value)| value.is_some());
        assert_eq!(alive(&self.bench.log), expected);

        for batch in batches(&self.bench.log).windows(2) {
            assert!(batch[0].0.last_offset() < batch[1].0.base_offset);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(campaign_size(8, 32)))]

    #[test]
    fn compaction_keeps_the_last_values(steps in proptest::collection::vec(step(), 1..120)) {
        let mut world = Model {
            bench: Bench::new(compacted()),
            table: Latest::new(),
            producers: Default::default(),
            now_ms: 1000,
            count: 0,
        };

        for step in steps {
            world.apply(step);
            world.check();
        }

        for producer in 0..3 {
            if world.producers[producer].is_open {
                world.end(producer, true);
            }
        }
        world.check();

        for clean_shutdown in [false, true] {
            world.bench.roll();
            world.table.insert("filler".to_owned(), latest(&world.bench.log)["filler"].clone());
            world.now_ms += 5000;
            world.bench.clean(world.now_ms);
            world.check();
            world.bench.reopen(clean_shutdown);
            world.check();
        }
    }
}
