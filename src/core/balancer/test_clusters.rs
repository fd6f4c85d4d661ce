//! Clusters for the tests: small ones by hand, and random ones with a realistic distribution of
//! sizes.

use std::collections::BTreeMap;

use fastrand::Rng;
use ottla_base::Uuid;

use crate::{Broker, Cluster, Log, LogDir, Partition, Plan, Replica, Topic, Traffic};

pub const MIB: u64 = 1 << 20;
pub const GIB: u64 = 1 << 30;
pub const TIB: u64 = 1 << 40;

/// Returns an Ottla broker with empty log directories of these sizes.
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

/// Returns a partition whose replicas are in sync. The first of `brokers` leads it.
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
            let rack = (rack != "-").then_some(rack.as_str());
            self.brokers.insert(id, broker(rack, &[dir_bytes]));
        }
    }

    /// Adds the next of the topics `t0`, `t1`, …. Its `min.insync.replicas` tolerates the loss of
    /// one replica, if it has several.
    pub(crate) fn add_topic(&mut self, partitions: Vec<Partition>) -> &mut Topic {
        // The ids start at 100, and a name has the distance from that first id.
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
        let partitions = replicas
            .iter()
            .enumerate()
            .map(|(index, brokers)| partition(index, brokers, size_bytes, 0))
            .collect();

        self.add_topic(partitions);
        self.update_space();
        self.topics.last_mut().unwrap()
    }

    /// Adds topics of 1 to 48 partitions with one replica in each rack, log-normal write rates and
    /// 1 to 30 days of retention. Resizes the log directories, so that they are 40 % full on
    /// average. `sigma` is the standard deviation of the logarithm of a topic's write rate.
    pub(crate) fn add_workload(&mut self, random: &mut Rng, partitions: usize, sigma: f64) {
        let mut racks: BTreeMap<_, Vec<i32>> = BTreeMap::new();
        for (id, broker) in &self.brokers {
            racks.entry(broker.rack.clone()).or_default().push(*id);
        }
        let racks: Vec<Vec<i32>> = racks.into_values().collect();

        let mut remaining = partitions;
        let mut total_bytes = 0;
        while remaining > 0 {
            let count = random.usize(1..=48).min(remaining);
            remaining -= count;

            let topic = random_partitions(random, &racks, count, sigma);
            for partition in &topic {
                total_bytes += partition.size_bytes() * partition.replicas.len() as u64;
            }
            self.add_topic(topic);
        }

        // 5 / 2 of the average load of a broker makes its directory 40 % full.
        let dir_bytes = total_bytes / self.brokers.len() as u64 * 5 / 2;
        for broker in self.brokers.values_mut() {
            broker.dirs[0].total_bytes = dir_bytes;
        }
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
        for broker in self.brokers.values_mut() {
            for dir in &mut broker.dirs {
                dir.usable_bytes = dir.total_bytes;
            }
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
        self.partitions()
            .filter(|partition| partition.brokers().contains(&broker))
            .map(Partition::size_bytes)
            .sum()
    }

    /// Completes all moves of a plan at once.
    pub(crate) fn apply(&mut self, plan: &Plan) {
        let mut topics: BTreeMap<String, &mut Topic> = self
            .topics
            .iter_mut()
            .map(|topic| (topic.name.clone(), topic))
            .collect();

        for change in &plan.moves {
            let topic = topics.get_mut(&change.topic).unwrap();
            let moved = &mut topic.partitions[change.partition as usize];
            assert_eq!(moved.brokers(), change.from);

            let mut replicas = partition(0, &change.to, moved.size_bytes(), 0).replicas;
            for replica in &mut replicas {
                let id = replica.broker;
                if let Some(existing) = moved.replicas.iter().find(|old| old.broker == id) {
                    *replica = existing.clone();
                }
                if let Some((_, path)) = change.dirs.iter().find(|(broker, _)| *broker == id) {
                    let dirs = &self.brokers[&id].dirs;
                    let dir = dirs.iter().position(|dir| dir.path == *path).unwrap();
                    replica.log.as_mut().unwrap().dir = dir;
                }
            }

            moved.replicas = replicas;
            moved.leader = change.to.first().copied();
        }

        self.update_space();
    }
}

/// Returns the partitions of one topic of [`Cluster::add_workload`]. `racks` has the brokers of
/// each rack.
fn random_partitions(
    random: &mut Rng,
    racks: &[Vec<i32>],
    count: usize,
    sigma: f64,
) -> Vec<Partition> {
    // The median partition receives 50 kB/s.
    let bytes_per_s = 50_000.0 * (sigma * standard_normal(random)).exp();
    let retention_s = 86_400 * random.u64(1..=30);
    let readers = random.u64(0..=3);

    // Like Apache Kafka's placement: each topic starts at a random rack, and at a random
    // broker in each rack.
    let first_rack = random.usize(..racks.len());
    let starts: Vec<usize> = racks
        .iter()
        .map(|rack| random.usize(..rack.len()))
        .collect();

    let mut partitions = Vec::new();
    for index in 0..count {
        let mut brokers: Vec<i32> = racks
            .iter()
            .zip(&starts)
            .map(|(rack, start)| rack[(start + index) % rack.len()])
            .collect();
        // The leader's rack advances with each partition, and by one more after every third.
        // Otherwise, with three racks of three brokers, one broker per rack would lead all of the
        // topic's partitions.
        brokers.rotate_left((first_rack + index + index / 3) % racks.len());

        // The partitions of a topic deviate from its rate by up to 20 %.
        let written = (bytes_per_s * (0.8 + 0.4 * random.f64())) as u64;
        let mut partition = partition(index, &brokers, written * retention_s, written);
        if let Some(traffic) = &mut partition.traffic {
            traffic.consumed_bytes_per_s *= readers;
        }
        partitions.push(partition);
    }

    partitions
}

/// Samples the standard normal distribution with the Box-Muller transform.
fn standard_normal(random: &mut Rng) -> f64 {
    // `f64` may return 0 but not 1, so the subtraction keeps the logarithm finite.
    let radius = (-2.0 * (1.0 - random.f64()).ln()).sqrt();
    let angle = std::f64::consts::TAU * random.f64();
    radius * angle.cos()
}

/// Runs a test for each seed, and fails with all seeds that have failed. `SEEDS=5000` runs more
/// than the default, and `SEEDS=97..98` a single one.
pub fn for_each_seed<T>(default: u64, test: fn(u64) -> T) -> Vec<T> {
    let variable = std::env::var("SEEDS").unwrap_or_default();
    let (from, to) = variable.split_once("..").unwrap_or(("0", &variable));
    let seeds = from.parse().unwrap_or(0)..to.parse().unwrap_or(default);

    let mut results = Vec::new();
    let mut failed = Vec::new();
    for seed in seeds {
        match std::panic::catch_unwind(|| test(seed)) {
            Ok(result) => results.push(result),
            Err(_) => failed.push(seed),
        }
    }

    assert!(failed.is_empty(), "with the seeds {failed:?}");
    results
}
