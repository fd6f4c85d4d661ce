//! Clusters for the tests: small ones by hand, and random ones with a realistic distribution of
//! sizes.

use std::collections::BTreeMap;

use fastrand::Rng;
use ottla_base::Uuid;

use crate::{Broker, Cluster, Log, LogDir, Partition, Plan, Replica, Topic, Traffic};

pub const MIB: u64 = 1 << 20;
pub const GIB: u64 = 1 << 30;
pub const TIB: u64 = 1 << 40;

pub fn broker(rack: Option<&str>, dir_bytes: &[u64]) -> Broker {
    let dirs = dir_bytes.iter().enumerate().map(|(index, bytes)| LogDir {
        path: format!("/data/{index}"),
        total_bytes: *bytes,
        usable_bytes: *bytes,
        ..LogDir::default()
    });
    Broker {
        rack: rack.map(str::to_owned),
        is_ottla: true,
        dirs: dirs.collect(),
        configs: Some(BTreeMap::new()),
        ..Broker::default()
    }
}

pub fn partition(
    index: usize,
    brokers: &[i32],
    size_bytes: u64,
    written_bytes_per_s: u64,
) -> Partition {
    let replicas = brokers.iter().map(|broker| Replica {
        broker: *broker,
        is_in_sync: true,
        log: Some(Log { dir: 0, size_bytes }),
        ..Replica::default()
    });
    Partition {
        index: index as i32,
        replicas: replicas.collect(),
        leader: brokers.first().copied(),
        traffic: Some(Traffic {
            produced_bytes_per_s: written_bytes_per_s,
            consumed_bytes_per_s: written_bytes_per_s,
        }),
    }
}

impl Cluster {
    /// Returns brokers 1, 2, … with one log directory each. Each letter is the rack of one; `-`
    /// stands for none.
    pub(crate) fn with_racks(racks: &str, dir_bytes: u64) -> Self {
        let mut cluster = Self {
            supports_cordon: true,
            ..Self::default()
        };
        cluster.add_brokers(racks, dir_bytes);
        cluster
    }

    pub(crate) fn add_brokers(&mut self, racks: &str, dir_bytes: u64) {
        for rack in racks.chars().map(String::from) {
            let id = self.brokers.keys().last().map_or(1, |last| last + 1);
            self.brokers.insert(
                id,
                broker(
                    Some(rack.as_str()).filter(|rack| *rack != "-"),
                    &[dir_bytes],
                ),
            );
        }
    }

    pub(crate) fn add_topic(&mut self, partitions: Vec<Partition>) -> &mut Topic {
        let number = self.topics.last().map_or(100, |last| last.id.as_u128() + 1);
        let factor = partitions
            .first()
            .map_or(1, |partition| partition.replicas.len());
        self.topics.push(Topic {
            id: Uuid::from_u128(number),
            name: format!("t{}", number - 100),
            min_isr: factor.saturating_sub(1).max(1),
            partitions,
            ..Topic::default()
        });
        self.topics.last_mut().unwrap()
    }

    /// Adds a topic whose partitions have these replicas and the same size.
    pub(crate) fn add_assignment(&mut self, replicas: &[&[i32]], size_bytes: u64) -> &mut Topic {
        let partitions = replicas.iter().enumerate();
        self.add_topic(
            partitions
                .map(|(index, brokers)| partition(index, brokers, size_bytes, 0))
                .collect(),
        );
        self.update_space();
        self.topics.last_mut().unwrap()
    }

    /// Adds topics of 1 to 48 partitions with one replica in each rack, log-normal write rates and
    /// 1 to 30 days of retention. Resizes the log directories, so that they are 40 % full on
    /// average.
    pub(crate) fn add_workload(&mut self, random: &mut Rng, partitions: usize, sigma: f64) {
        let mut racks: BTreeMap<_, Vec<i32>> = BTreeMap::new();
        for (id, broker) in &self.brokers {
            racks.entry(broker.rack.clone()).or_default().push(*id);
        }
        let racks: Vec<Vec<i32>> = racks.into_values().collect();
        let (mut left, mut total_bytes) = (partitions, 0);
        while left > 0 {
            let count = random.usize(1..=48).min(left);
            left -= count;
            let normal = (-2.0 * (1.0 - random.f64()).ln()).sqrt()
                * (std::f64::consts::TAU * random.f64()).cos();
            let rate = 50_000.0 * (sigma * normal).exp();
            let (retention_s, readers) = (86_400 * random.u64(1..=30), random.u64(0..=3));
            // Like Apache Kafka's placement: each topic starts at a random rack, and at a random
            // broker in each rack.
            let (first_rack, starts) = (
                random.usize(..racks.len()),
                racks.iter().map(|rack| random.usize(..rack.len())),
            );
            let starts: Vec<usize> = starts.collect();
            let topic = (0..count).map(|index| {
                let racks = racks.iter().zip(&starts);
                let mut brokers: Vec<i32> = racks
                    .map(|(rack, start)| rack[(start + index) % rack.len()])
                    .collect();
                brokers.rotate_left((first_rack + index + index / 3) % starts.len());
                let written = (rate * (0.8 + 0.4 * random.f64())) as u64;
                total_bytes += written * retention_s * brokers.len() as u64;
                let mut partition = partition(index, &brokers, written * retention_s, written);
                partition
                    .traffic
                    .iter_mut()
                    .for_each(|traffic| traffic.consumed_bytes_per_s *= readers);
                partition
            });
            self.add_topic(topic.collect());
        }
        let dir_bytes = total_bytes / self.brokers.len() as u64 * 5 / 2;
        self.brokers
            .values_mut()
            .for_each(|broker| broker.dirs[0].total_bytes = dir_bytes);
        self.update_space();
    }

    pub(crate) fn partitions(&self) -> impl Iterator<Item = &Partition> + Clone {
        self.topics.iter().flat_map(|topic| &topic.partitions)
    }

    pub(crate) fn partitions_mut(&mut self) -> impl Iterator<Item = &mut Partition> {
        self.topics
            .iter_mut()
            .flat_map(|topic| &mut topic.partitions)
    }

    /// Sets the usable bytes of all log directories from the sizes of their logs.
    pub(crate) fn update_space(&mut self) {
        for dir in self
            .brokers
            .values_mut()
            .flat_map(|broker| &mut broker.dirs)
        {
            dir.usable_bytes = dir.total_bytes;
        }
        let partitions = self.topics.iter().flat_map(|topic| &topic.partitions);
        for replica in partitions.flat_map(|partition| &partition.replicas) {
            for log in [replica.log, replica.future_log].into_iter().flatten() {
                if let Some(broker) = self.brokers.get_mut(&replica.broker) {
                    let dir = &mut broker.dirs[log.dir];
                    dir.usable_bytes = dir.usable_bytes.saturating_sub(log.size_bytes);
                }
            }
        }
    }

    /// Returns the total size of the replicas on a broker.
    pub(crate) fn bytes_on(&self, broker: i32) -> u64 {
        let partitions = self
            .partitions()
            .filter(|partition| partition.brokers().contains(&broker));
        partitions.map(Partition::size_bytes).sum()
    }

    /// Completes all moves of a plan at once.
    pub(crate) fn apply(&mut self, plan: &Plan) {
        let topics = self
            .topics
            .iter_mut()
            .map(|topic| (topic.name.clone(), topic));
        let mut topics: BTreeMap<String, &mut Topic> = topics.collect();
        for change in &plan.moves {
            let moved =
                &mut topics.get_mut(&change.topic).unwrap().partitions[change.partition as usize];
            assert_eq!(moved.brokers(), change.from);
            let mut replicas = partition(0, &change.to, moved.size_bytes(), 0).replicas;
            for replica in &mut replicas {
                let old = moved
                    .replicas
                    .iter()
                    .find(|old| old.broker == replica.broker);
                *replica = old.unwrap_or(replica).clone();
                if let Some((_, path)) = change.dirs.iter().find(|dir| dir.0 == replica.broker) {
                    let mut dirs = self.brokers[&replica.broker].dirs.iter();
                    replica.log.as_mut().unwrap().dir =
                        dirs.position(|dir| dir.path == *path).unwrap();
                }
            }
            (moved.replicas, moved.leader) = (replicas, change.to.first().copied());
        }
        self.update_space();
    }
}

/// Runs a test for each seed, and fails with all seeds that have failed. `SEEDS=5000` runs more
/// than the default, and `SEEDS=97..98` a single one.
pub fn for_each_seed<T>(default: u64, test: fn(u64) -> T) -> Vec<T> {
    let set = std::env::var("SEEDS").unwrap_or_default();
    let (from, to) = set.split_once("..").unwrap_or(("0", &set));
    let (mut results, mut failed) = (Vec::new(), Vec::new());
    for seed in from.parse().unwrap_or(0)..to.parse().unwrap_or(default) {
        match std::panic::catch_unwind(|| test(seed)) {
            Ok(result) => results.push(result),
            Err(_) => failed.push(seed),
        }
    }
    assert!(failed.is_empty(), "with the seeds {failed:?}");
    results
}
