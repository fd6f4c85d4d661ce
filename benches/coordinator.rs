//! Benchmark of the coordinator for consumer groups (KIP-848) of different sizes:
//! `cargo bench -p ottla-coordinator`. It only prints the results and does not check them. It is
//! not part of the coordinator, because that crate must not read the clock.

// The benchmark panics on unexpected results.
#![allow(clippy::expect_used, clippy::panic)]

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_base::Uuid;
use ottla_coordinator::command::{Command, ConsumerHeartbeat, Response};
use ottla_coordinator::modern_group::topics::{Topic, Topics};
use ottla_coordinator::{AfterCommit, GroupConfig, GroupShard, Machine, Now, Outcome, Token};

const TOPICS: usize = 10;
/// The member epoch with which a heartbeat joins a group.
const JOIN_EPOCH: i32 = 0;
/// Longer than the second that the coordinator leaves between two assignments of a group.
const ASSIGNMENT_WAIT_MS: i64 = 1_100;
/// Number of times that all members rejoin, to bring them to the same epoch.
const REJOIN_ROUNDS: usize = 4;

fn main() {
    measure_small_groups();
    measure_large_group("alike", |_| TOPICS);
    // Every second member omits one topic, so the subscriptions of the group differ.
    measure_large_group("mixed", |member| TOPICS - member % 2);
}

fn measure_small_groups() {
    const GROUPS: usize = 1_000;
    const MEMBERS: usize = 3;
    const PARTITIONS_PER_TOPIC: usize = 12;
    const HEARTBEAT_ROUNDS: usize = 10;

    let mut bench = Bench::new(PARTITIONS_PER_TOPIC);
    let join_time = bench.form_groups(GROUPS, MEMBERS, |_| TOPICS);
    let heartbeat_time = bench.time_heartbeats(MEMBERS, HEARTBEAT_ROUNDS);

    println!("1,000 groups of 3: a join {join_time:?}, a heartbeat {heartbeat_time:?}");
}

/// `topic_count` returns the number of topics to which a member subscribes.
fn measure_large_group(label: &str, topic_count: impl Fn(usize) -> usize) {
    const MEMBERS: usize = 1_000;
    const PARTITIONS_PER_TOPIC: usize = 100;
    const HEARTBEAT_ROUNDS: usize = 20;

    let mut bench = Bench::new(PARTITIONS_PER_TOPIC);
    let join_time = bench.form_groups(1, MEMBERS, topic_count);
    let heartbeat_time = bench.time_heartbeats(MEMBERS, HEARTBEAT_ROUNDS);

    // One more member joins two seconds later, when the coordinator may compute a new assignment.
    let started_at = Instant::now();
    bench.now.wall_ms += 2_000;
    let new_member = MEMBERS;
    bench.join(0, new_member, TOPICS);
    let assignment_time = started_at.elapsed();

    println!(
        "1 group of 1,000, {label}: a join {join_time:?}, one that assigns {assignment_time:?}, a \
         heartbeat {heartbeat_time:?}"
    );
}

/// A coordinator shard with a simulated clock. Groups and members are identified by their numbers.
struct Bench {
    shard: GroupShard,
    now: Now,
    /// Epoch of each group, recorded when the group is stable.
    epochs: Vec<i32>,
}

impl Bench {
    fn new(partitions_per_topic: usize) -> Self {
        let mut bench = Self {
            shard: GroupShard::new(Arc::new(GroupConfig::default())),
            now: Now {
                wall_ms: 1_000_000,
                uptime_ms: 0,
            },
            epochs: Vec::new(),
        };

        let topic = |number: usize| Topic {
            id: Uuid::from_u128(number as u128 + 1),
            name: format!("topic-{number}").into(),
            partition_racks: vec![Vec::new(); partitions_per_topic],
        };
        let topics = Topics::new(1, (0..TOPICS).map(topic));
        bench.execute(Command::SetTopics(Arc::new(topics)));
        bench
    }

    /// Lets the members of each group join one after another, and makes the group stable. Returns
    /// the average time of a member's first join.
    fn form_groups(
        &mut self,
        groups: usize,
        members: usize,
        topic_count: impl Fn(usize) -> usize,
    ) -> Duration {
        let mut total_join_time = Duration::ZERO;
        for group in 0..groups {
            for member in 0..members {
                let started_at = Instant::now();
                self.join(group, member, topic_count(member));
                total_join_time += started_at.elapsed();
            }

            // A member that rejoins reports that it owns no partitions, so the benchmark does not
            // have to track and acknowledge assignments.
            self.now.wall_ms += ASSIGNMENT_WAIT_MS;
            let mut epoch = 0;
            for _ in 0..REJOIN_ROUNDS {
                for member in 0..members {
                    epoch = self.join(group, member, topic_count(member));
                }
            }
            self.epochs.push(epoch);
        }
        average(total_join_time, groups * members)
    }

    /// Sends `rounds` heartbeats for each member of the stable groups, and returns the average time
    /// of one.
    fn time_heartbeats(&mut self, members: usize, rounds: usize) -> Duration {
        let epochs = self.epochs.clone();

        let started_at = Instant::now();
        for _ in 0..rounds {
            for (group, &epoch) in epochs.iter().enumerate() {
                for member in 0..members {
                    let new_epoch = self.send(heartbeat(group, member, epoch));
                    assert_eq!(new_epoch, epoch);
                }
            }
        }
        average(started_at.elapsed(), rounds * epochs.len() * members)
    }

    /// Joins a group with a subscription to the first `topic_count` topics. Returns the member
    /// epoch.
    fn join(&mut self, group: usize, member: usize, topic_count: usize) -> i32 {
        let topic_names = (0..topic_count).map(|number| format!("topic-{number}"));
        self.send(ConsumerHeartbeat {
            rebalance_timeout_ms: 60_000,
            topic_names: Some(topic_names.collect()),
            owned: Some(Default::default()),
            ..heartbeat(group, member, JOIN_EPOCH)
        })
    }

    /// Sends a heartbeat, and returns the member epoch in the response.
    fn send(&mut self, request: ConsumerHeartbeat) -> i32 {
        match self.execute(Command::ConsumerHeartbeat(request)) {
            Response::ConsumerHeartbeat(Ok(response)) => response.member_epoch,
            other => panic!("{other:?}"),
        }
    }

    /// Executes a command as if its records were committed at once, and returns the last response.
    fn execute(&mut self, command: Command) -> Response {
        let Outcome {
            mut responses,
            delayed_responses,
            then,
            ..
        } = self.shard.handle(command, Token(1), self.now);

        if let AfterCommit::Resume(resume) = then {
            responses.extend(self.shard.resume(resume, Ok(0), self.now).responses);
        }
        responses.extend(delayed_responses);

        let (_token, response) = responses.pop().expect("an answer");
        response
    }
}

/// Returns a heartbeat that changes nothing about the member.
fn heartbeat(group: usize, member: usize, epoch: i32) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        group_id: format!("group-{group}"),
        member_id: format!("member-{member}"),
        member_epoch: epoch,
        instance_id: None,
        rack_id: None,
        client_id: "client".to_owned(),
        client_host: "/127.0.0.1".to_owned(),
        rebalance_timeout_ms: -1,
        topic_names: None,
        topic_regex: None,
        server_assignor: None,
        owned: None,
        visible_topics: Default::default(),
    }
}

fn average(total: Duration, count: usize) -> Duration {
    total / u32::try_from(count).expect("few")
}
