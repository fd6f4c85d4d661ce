//! Steps with consumer groups: consume and commit, resume, rebalance, describe, and the parts
//! before and after a broker restart.

use std::collections::BTreeSet;
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::Message;

use crate::check::{Outcome, WAIT, equal, wait_until};
use crate::cluster::{RECORD_COUNT, next_message};
use crate::scenario::{PARTITIONS, Scenario};

// Suffixes of the names of topics and groups. Each is shared by a pair of steps.
const RESUME_TOPIC: &str = "group";
const RESUME_GROUP: &str = "g";
const REBALANCE_TOPIC: &str = "rebalance";
const REBALANCE_GROUP: &str = "rg";
const RESTART_TOPIC: &str = "restart";
const RESTART_GROUP: &str = "restart-g";

/// Number of records that the step `group` reads. The step `resume` reads the others.
const READ_BEFORE_RESUME: usize = 80;
const READ_BEFORE_RESTART: usize = 120;
const PRODUCED_AFTER_RESTART: usize = 100;

impl Scenario {
    /// Reads a part of a topic as a member of a group, and commits.
    pub fn consume_first_part(&mut self) -> Outcome<()> {
        let topic = self.create_filled_topic(RESUME_TOPIC, "none")?;
        let group = self.name(RESUME_GROUP);
        self.first_values = self.consume_and_commit(&topic, &group, READ_BEFORE_RESUME)?;
        Ok(())
    }

    /// Checks that a new member reads exactly the records that `consume_first_part` has left.
    pub fn resume(&mut self) -> Outcome<()> {
        let topic = self.name(RESUME_TOPIC);
        let group = self.name(RESUME_GROUP);
        let rest = self.consume_and_commit(&topic, &group, RECORD_COUNT - READ_BEFORE_RESUME)?;

        let mut received = self.first_values.clone();
        received.extend(rest);
        received.sort();

        let sent = self.cluster.records(0, RECORD_COUNT, PARTITIONS);
        let mut expected: Vec<_> = sent.into_iter().map(|record| record.value).collect();
        expected.sort();

        equal("values before and after the commit", &received, &expected)
    }

    /// Checks the assignments of a group while a second member joins and leaves.
    pub fn rebalance(&mut self) -> Outcome<()> {
        let topic = self.name(REBALANCE_TOPIC);
        let group = self.name(REBALANCE_GROUP);
        self.cluster.create_topic(&topic, 4, &[])?;

        let first = self.subscribe(&topic, &group)?;
        poll_until("one member owns all 4 partitions", &[&first], || {
            Ok(assigned(&first)?.len() == 4)
        })?;

        // A second member joins, and gets half of the partitions.
        let second = self.subscribe(&topic, &group)?;
        poll_until("2 partitions each", &[&first, &second], || {
            Ok(assigned(&first)?.len() == 2 && assigned(&second)?.len() == 2)
        })?;
        let mut partitions = assigned(&first)?;
        partitions.extend(assigned(&second)?);
        let all_partitions = BTreeSet::from([0, 1, 2, 3]);
        equal("partitions of both members", &partitions, &all_partitions)?;
        self.expect_group("described group", &group, "Stable", 2)?;

        // The second member leaves.
        drop(second);
        poll_until("the one that stays takes over", &[&first], || {
            Ok(assigned(&first)?.len() == 4)
        })?;

        // The first member now receives the records of all partitions.
        let sent = self.cluster.records(0, 40, 4);
        self.cluster.produce(&topic, &sent, "none")?;
        let mut received = BTreeSet::new();
        wait_until("40 records after the take-over", || {
            if let Some(message) = first.poll(Duration::from_millis(100)) {
                received.insert(message?.payload().unwrap_or_default().to_vec());
            }
            Ok(received.len() == sent.len())
        })?;

        let expected: BTreeSet<_> = sent.into_iter().map(|record| record.value).collect();
        equal("records after the take-over", &received, &expected)
    }

    /// Checks that the group of `rebalance` is still listed, and is empty.
    pub fn list_groups(&mut self) -> Outcome<()> {
        let group = self.name(REBALANCE_GROUP);
        let list = self.cluster.admin.inner().fetch_group_list(None, WAIT)?;
        let entry = list
            .groups()
            .iter()
            .find(|entry| entry.name() == group)
            .ok_or("the group is not listed")?;

        equal("protocol type", &entry.protocol_type(), &"consumer")?;
        self.expect_group("group after both members left", &group, "Empty", 0)
    }

    /// Commits offsets that must survive the restart of the broker.
    pub fn before_restart(&mut self) -> Outcome<()> {
        let topic = self.create_filled_topic(RESTART_TOPIC, "none")?;
        let group = self.name(RESTART_GROUP);
        self.consume_and_commit(&topic, &group, READ_BEFORE_RESTART)?;
        Ok(())
    }

    /// Checks that the group of `before_restart` continues at its committed offsets.
    pub fn after_restart(&mut self) -> Outcome<()> {
        let topic = self.name(RESTART_TOPIC);
        let group = self.name(RESTART_GROUP);
        self.expect_group("group after the restart", &group, "Empty", 0)?;

        let new_records = self
            .cluster
            .records(RECORD_COUNT, PRODUCED_AFTER_RESTART, PARTITIONS);
        self.cluster.produce(&topic, &new_records, "none")?;

        let unread = RECORD_COUNT - READ_BEFORE_RESTART + PRODUCED_AFTER_RESTART;
        let values = self.consume_and_commit(&topic, &group, unread)?;
        let numbers: BTreeSet<usize> = values.iter().filter_map(|value| number_of(value)).collect();
        equal(
            "distinct records after the restart",
            &numbers.len(),
            &unread,
        )?;

        let new_count = numbers.range(RECORD_COUNT..).count();
        equal(
            "records produced after the restart",
            &new_count,
            &PRODUCED_AFTER_RESTART,
        )
    }

    /// Reads exactly `count` records, commits the offsets after them, checks the commit, and leaves
    /// the group. Returns the values of the records.
    fn consume_and_commit(&self, topic: &str, group: &str, count: usize) -> Outcome<Vec<Vec<u8>>> {
        let member = self.subscribe(topic, group)?;

        let mut values = Vec::new();
        let mut last_position = None;
        while values.len() < count {
            let message = next_message(&member)
                .map_err(|error| format!("after {} of {count} records: {error}", values.len()))?;
            values.push(message.payload().unwrap_or_default().to_vec());
            last_position = Some((message.partition(), message.offset()));
        }
        member.commit(&member.position()?, CommitMode::Sync)?;

        // Check the commit for the partition of the last record.
        let commits = member.committed(WAIT)?;
        let (partition, last_offset) = last_position.ok_or("nothing was asked for")?;
        let committed = commits
            .find_partition(topic, partition)
            .map(|entry| entry.offset());
        let expected = Some(rdkafka::Offset::Offset(last_offset + 1));
        equal("committed offset", &committed, &expected)?;

        Ok(values)
    }

    /// Returns a new member of the group. It leaves the group when it is dropped.
    fn subscribe(&self, topic: &str, group: &str) -> Outcome<BaseConsumer> {
        let consumer: BaseConsumer = self
            .cluster
            .consumer_config()
            .set("group.id", group)
            .set("auto.offset.reset", "earliest")
            .set("session.timeout.ms", "10000")
            .set("heartbeat.interval.ms", "300")
            .create()?;
        consumer.subscribe(&[topic])?;
        Ok(consumer)
    }

    /// Checks the state and the number of members of a group. Retries while a restarted coordinator
    /// is loading.
    fn expect_group(&self, what: &str, group: &str, state: &str, members: usize) -> Outcome<()> {
        let client = self.cluster.admin.inner();

        let mut actual_state = String::new();
        let mut actual_members = 0;
        wait_until("the group's description", || {
            let list = match client.fetch_group_list(Some(group), WAIT) {
                Ok(list) => list,
                Err(KafkaError::GroupListFetch(RDKafkaErrorCode::CoordinatorLoadInProgress)) => {
                    return Ok(false);
                }
                Err(error) => return Err(error.into()),
            };
            let Some(description) = list.groups().first() else {
                return Ok(false);
            };

            actual_state = description.state().to_owned();
            actual_members = description.members().len();
            Ok(true)
        })?;

        let actual = (actual_state.as_str(), actual_members);
        equal(what, &actual, &(state, members))
    }
}

/// Returns the partitions that are assigned to a member.
fn assigned(member: &BaseConsumer) -> Outcome<BTreeSet<i32>> {
    let assignment = member.assignment()?;
    let entries = assignment.elements();
    Ok(entries.iter().map(|entry| entry.partition()).collect())
}

/// Polls all members in turn until the condition holds, because consumers only take part in a
/// rebalance while they poll.
fn poll_until(
    what: &str,
    members: &[&BaseConsumer],
    mut condition: impl FnMut() -> Outcome<bool>,
) -> Outcome<()> {
    wait_until(what, || {
        for member in members {
            if let Some(message) = member.poll(Duration::from_millis(50)) {
                message?;
            }
        }
        condition()
    })
}

/// Returns the number of a record, whose value has the form `value-NUMBER TEXT`.
fn number_of(value: &[u8]) -> Option<usize> {
    let text = std::str::from_utf8(value).ok()?;
    text.strip_prefix("value-")?.split(' ').next()?.parse().ok()
}
