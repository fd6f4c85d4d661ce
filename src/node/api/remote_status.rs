//! The state of tiered storage on this broker, as `ottla tier status` shows it. It is part of the
//! response to DescribeRepairs, a request that only Ottla has.
//!
//! Each replica contributes a partial entry for its topic, and so do the *waits*: operations of
//! tiered storage, such as the copy of a segment, that have not completed yet.
//! `RemoteTopic::totals` adds the partial entries up.

use std::collections::BTreeMap;

use ottla_replica::remote::{RemoteWait, WaitKind};
use ottla_replica::{Partition, ReplicaManager};
use ottla_wire::repair::{self, RemoteTopic};

/// Returns the totals of this broker for each visible topic with tiered storage.
pub(crate) fn topics(
    replicas: &ReplicaManager,
    is_visible: impl Fn(&str) -> bool,
) -> Vec<RemoteTopic> {
    let partitions = replicas
        .all()
        .into_iter()
        .filter_map(|partition| partition_entry(&partition));
    let waits = wait_entries(&replicas.remote_waits(), replicas.node_id());

    let mut topics = RemoteTopic::totals(partitions.chain(waits));
    topics.retain(|topic| is_visible(&topic.topic));
    topics
}

/// Returns the contribution of a replica to the totals of its topic. Only the leader reports sizes,
/// so that each partition counts once in the cluster.
fn partition_entry(partition: &Partition) -> Option<RemoteTopic> {
    let stats = partition.remote_stats()?;
    let name = partition.name();
    let error = stats.failure().map(|error| format!("{name}: {error}"));

    // A follower contributes only its error, and only while it stays out of the ISR because another
    // replica has records that are neither on this disk nor in remote storage.
    if !partition.is_leader() {
        return partition.lacks_uncopied_records().then(|| RemoteTopic {
            topic: name.topic.to_string(),
            error,
            ..RemoteTopic::default()
        });
    }

    Some(RemoteTopic {
        topic: name.topic.to_string(),
        partitions: 1,
        local_bytes: partition.log().size_bytes(),
        remote_bytes: stats.size_bytes,
        remote_segments: stats.segments,
        copy_lag_bytes: stats.copy_lag_bytes,
        // During a restore, `max.message.bytes=0` closes the topic to producers.
        is_closed: partition.log().config().max_message_bytes == 0,
        error,
        waits: Vec::new(),
    })
}

/// Returns one entry for each topic and kind of work.
fn wait_entries(waits: &[RemoteWait], broker: i32) -> Vec<RemoteTopic> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for wait in waits {
        let key = (&wait.partition.topic, wait.kind.name());
        groups.entry(key).or_default().push(wait);
    }

    groups
        .into_values()
        .filter_map(|group| summarize(&group, broker))
        .collect()
}

/// Represents waits of one topic and kind by the worst of them: a failing one before a long one. A
/// wait whose attempts fail is also an error of its topic.
fn summarize(waits: &[&RemoteWait], broker: i32) -> Option<RemoteTopic> {
    let worst = waits
        .iter()
        .max_by_key(|wait| (wait.error.is_some(), wait.duration))?;
    let message = describe(worst, broker);

    Some(RemoteTopic {
        topic: worst.partition.topic.to_string(),
        error: worst.error.is_some().then(|| message.clone()),
        waits: vec![repair::RemoteWait {
            kind: worst.kind.name().to_owned(),
            partitions: waits.len() as u64,
            message,
        }],
        ..RemoteTopic::default()
    })
}

fn describe(wait: &RemoteWait, broker: i32) -> String {
    let partition = &wait.partition;
    let seconds = wait.duration.as_secs();

    let work = match wait.kind {
        WaitKind::Copy => "the copy of a segment",
        WaitKind::Deletion => "the deletion of segments",
        WaitKind::Read => "a read",
        WaitKind::Follower => "the start of the follower",
        WaitKind::Transaction { first_offset } => {
            return format!(
                "{partition}: the copy of a segment on broker {broker} has waited {seconds} s for \
                 the open transaction at offset {first_offset}; see 'ottla txn list'"
            );
        }
    };
    let cause = match &wait.error {
        Some(error) => format!(": {error}"),
        None => String::new(),
    };

    format!(
        "{partition}: {work} on broker {broker} has waited {seconds} s for the object store, a \
         quota, memory or the metadata topic{cause}"
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ottla_base::TopicPartition;

    use super::*;

    #[test]
    fn each_kind_of_wait_is_reported_once_and_a_failure_takes_precedence() {
        let wait = |partition, kind, seconds, error: Option<&str>| RemoteWait {
            partition: TopicPartition::new("t", partition),
            kind,
            duration: Duration::from_secs(seconds),
            error: error.map(str::to_owned),
        };
        let waits = [
            wait(0, WaitKind::Follower, 9, None),
            wait(1, WaitKind::Follower, 6, Some("denied")),
            wait(2, WaitKind::Transaction { first_offset: 4 }, 7, None),
            wait(3, WaitKind::Transaction { first_offset: 5 }, 8, None),
        ];

        let [topic] = <[_; 1]>::try_from(RemoteTopic::totals(wait_entries(&waits, 2))).unwrap();

        let failure = "t-1: the start of the follower on broker 2 has waited 6 s for the object \
                       store, a quota, memory or the metadata topic: denied";
        assert_eq!(
            (topic.partitions, topic.error.as_deref()),
            (0, Some(failure))
        );

        let kinds: Vec<_> = topic
            .waits
            .iter()
            .map(|wait| (&*wait.kind, wait.partitions))
            .collect();
        assert_eq!(kinds, [("follower", 2), ("transaction", 2)]);
        assert!(
            topic.waits[1]
                .message
                .contains("8 s for the open transaction at offset 5")
        );
    }
}
