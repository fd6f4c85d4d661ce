//! Formats responses, records and states as single lines. Member ids are shortened:
//! `a-00000000-0000-0000-0000-000000000001` becomes `a#1`.
//!
//! This file covers classic groups and offsets, and the submodules cover the other group types. A
//! record is printed as `+ key = value`, and a tombstone as `- key`.

pub mod consumer;
pub mod share;
pub mod streams;

use std::ops::Deref;

use ottla_base::ErrorCode;

use crate::GroupShard;
use crate::command::*;
use crate::consumer_protocol::{self, Assignment};
use crate::records::{GroupKey, GroupMetadataValue, OffsetCommitKey, OffsetCommitValue, Record};

/// Length of a UUID in Kafka's base64 format.
const BASE64_UUID_LENGTH: usize = 22;

pub fn response(response: &Response) -> String {
    match response {
        Response::Joined(joined) => self::joined(joined),
        Response::Synced(synced) => self::synced(synced),
        Response::Heartbeat(error) => error.to_string(),
        Response::Left(members) => join(members, left_member),

        Response::Described(groups) => join(groups, described),
        Response::Listed(groups) => listed_groups(groups),
        Response::DeletedGroups(groups) => join(groups, |(id, error)| format!("{id} {error}")),
        Response::OffsetCount(count) => count.to_string(),
        Response::Rebalances(rebalances) => format!("{rebalances:?}"),
        Response::Membership(membership) => format!("{membership:?}"),

        Response::Offsets(topics) => join(topics, topic_errors),
        Response::FetchedOffsets(topics) => join(topics, fetched_topic),

        Response::ResolveRegexes(resolutions) => format!("{} resolutions", resolutions.len()),
        Response::ConsumerHeartbeat(Ok(response)) => consumer::response(response),
        Response::ConsumerHeartbeat(Err(rejected)) => rejection(rejected),
        Response::DescribedConsumerGroups(groups) => join(groups, consumer::described),
        Response::StreamsHeartbeat(response) => streams::response(response),
        Response::DescribedStreamsGroups(groups) => join(groups, streams::described),
        Response::ShareHeartbeat(Ok(response)) => share::response(response),
        Response::ShareHeartbeat(Err(rejected)) => format!("failed {}", rejected.error),
        Response::DescribedShareGroups(groups) => join(groups, share::described),
        Response::ShareStates(response) => share::states(response),
        Response::Done => "done".to_owned(),
        Response::Failed(error) => format!("failed {error}"),
    }
}

fn rejection(rejected: &HeartbeatError) -> String {
    match rejected.error {
        ErrorCode::GroupIdNotFound => format!("{} {:?}", rejected.error, rejected.message),
        error => error.to_string(),
    }
}

fn joined(joined: &Joined) -> String {
    if joined.error != ErrorCode::None {
        return format!("{} id={:?}", joined.error, short_id(&joined.member_id));
    }

    let members = join(&joined.members, |member| {
        member_name(&member.member_id, &member.group_instance_id)
    });
    let members = if joined.members.is_empty() {
        String::new()
    } else {
        format!(" members [{members}]")
    };
    let skips = if joined.skip_assignment {
        " skips assignment"
    } else {
        ""
    };

    format!(
        "joined {} gen {} leader {} {}/{}{members}{skips}",
        short_id(&joined.member_id),
        joined.generation_id,
        short_id(&joined.leader),
        or_none(&joined.protocol_type),
        or_none(&joined.protocol_name),
    )
}

fn synced(synced: &Synced) -> String {
    if synced.error != ErrorCode::None {
        return synced.error.to_string();
    }

    let assignment = assignment(&synced.assignment);
    let protocol_type = or_none(&synced.protocol_type);
    let protocol_name = or_none(&synced.protocol_name);
    format!("synced {assignment} {protocol_type}/{protocol_name}")
}

fn left_member(member: &LeftMember) -> String {
    let name = member_name(&member.member_id, &member.group_instance_id);
    format!("{name} {}", member.error)
}

/// Sorts the groups, because the coordinator lists them in no particular order.
fn listed_groups(groups: &[ListedGroup]) -> String {
    let mut lines = Vec::new();
    for group in groups {
        let ListedGroup {
            group_id,
            protocol_type,
            state,
            group_type,
        } = group;
        lines.push(format!("{group_id} {protocol_type:?} {state} {group_type}"));
    }

    lines.sort();
    lines.join(", ")
}

fn topic_errors(topic: &TopicErrors) -> String {
    let partitions = join(&topic.partitions, |(partition, error)| {
        format!("{partition} {error}")
    });
    format!("{}-{partitions}", topic.name)
}

fn fetched_topic(topic: &FetchedTopic) -> String {
    format!("{}-{}", topic.name, join(&topic.partitions, fetched_offset))
}

fn fetched_offset(fetched: &FetchedOffset) -> String {
    let FetchedOffset {
        partition,
        offset,
        leader_epoch,
        metadata,
        error,
    } = fetched;
    if *error == ErrorCode::None {
        format!("{partition}={offset} {metadata:?} epoch {leader_epoch}")
    } else {
        format!("{partition} {error}")
    }
}

fn described(group: &DescribedGroup) -> String {
    let DescribedGroup {
        group_id,
        error,
        state,
        ..
    } = group;
    let message = match &group.message {
        Some(text) => format!(" {text:?}"),
        None => String::new(),
    };
    let protocol = format!("{:?}/{:?}", group.protocol_type, group.protocol_data);
    let members = join(&group.members, described_member);

    format!("{group_id} {error}{message} {state} {protocol} [{members}]")
}

/// Shows only the size of the member's metadata: `+13B` means 13 bytes.
fn described_member(member: &DescribedMember) -> String {
    let name = member_name(&member.member_id, &member.group_instance_id);
    let client = format!("{}{}", member.client_id, member.client_host);
    let metadata_bytes = member.metadata.len();
    let assignment = assignment(&member.assignment);

    format!("{name} {client} +{metadata_bytes}B {assignment}")
}

/// Formats a record of any type. The records of other group types go to `consumer::record`.
pub fn record(record: &Record) -> String {
    match record {
        Record::GroupMetadata(key, Some(value)) => group_record(key, value),
        Record::GroupMetadata(key, None) => format!("- group {}", key.group),
        Record::OffsetCommit(key, Some(value)) => offset_record(key, value),
        Record::OffsetCommit(key, None) => format!("- offset {}", offset_key(key)),
        other => consumer::record(other),
    }
}

fn group_record(key: &GroupKey, value: &GroupMetadataValue) -> String {
    let group = &key.group;
    let generation = value.generation;
    let protocol = format!("{:?}/{}", value.protocol_type, or_none(&value.protocol));
    let leader = leader(&value.leader);
    let time_ms = value.current_state_timestamp;
    let members = join(&value.members, |member| {
        let name = member_name(&member.member_id, &member.group_instance_id);
        format!("{name} {}", assignment(&member.assignment))
    });

    format!(
        "+ group {group} = gen {generation} {protocol} leader {leader} at {time_ms} [{members}]"
    )
}

fn offset_record(key: &OffsetCommitKey, value: &OffsetCommitValue) -> String {
    const NO_EXPIRE_TIMESTAMP: i64 = -1;

    let mut line = format!(
        "+ offset {} = {} epoch {} {:?} at {}",
        offset_key(key),
        value.offset,
        value.leader_epoch,
        value.metadata,
        value.commit_timestamp,
    );
    if value.expire_timestamp != NO_EXPIRE_TIMESTAMP {
        line += &format!(" expires {}", value.expire_timestamp);
    }
    if !value.topic_id.is_nil() {
        line += &format!(" topic #{}", value.topic_id.as_u128());
    }
    line
}

fn offset_key(key: &OffsetCommitKey) -> String {
    format!("{} {}-{}", key.group, key.topic, key.partition)
}

/// Formats the state of a classic group.
pub fn state(shard: &GroupShard, id: &str) -> String {
    let Some(group) = shard.groups.get(id) else {
        return format!("{id}: no group");
    };

    let members: Vec<String> = group.members().map(|member| short_id(&member.id)).collect();
    format!(
        "{id}: {} gen {} leader {} [{}]",
        group.state().name(),
        group.generation,
        leader(&group.leader),
        members.join(" ")
    )
}

/// Shortens a member id that the coordinator has generated. Other ids remain unchanged.
pub fn short_id(id: &str) -> String {
    // A classic group appends a UUID to the client id or the instance id.
    if let Some((prefix, hex)) = id.split_once("-00000000-0000-0000-0000-") {
        let number = u64::from_str_radix(hex, 16).expect("hex");
        return format!("{prefix}#{number}");
    }

    // A consumer group gives its classic members a plain UUID.
    match ottla_base::ids::uuid_from_string(id) {
        Some(uuid) if id.len() == BASE64_UUID_LENGTH => format!("#{}", uuid.as_u128()),
        _ => id.to_owned(),
    }
}

/// Expands an id such as `a#1` to the complete member id.
pub fn long_id(short: &str) -> String {
    match short.split_once('#') {
        Some((prefix, number)) => {
            let number: u64 = number.parse().expect("a number");
            format!("{prefix}-00000000-0000-0000-0000-{number:012x}")
        }
        None => short.to_owned(),
    }
}

/// Formats an assignment as `[t:0,1] v1`, or unchanged if it cannot be parsed.
fn assignment(bytes: &[u8]) -> String {
    let Ok((version, assignment)) = consumer_protocol::decode::<Assignment>(bytes) else {
        return format!("{:?}", String::from_utf8_lossy(bytes));
    };

    let topics = assignment.assigned_partitions.iter().map(|topic| {
        let numbers: Vec<String> = topic.partitions.iter().map(i32::to_string).collect();
        format!("{}:{}", topic.topic, numbers.join(","))
    });
    format!("[{}] v{version}", topics.collect::<Vec<_>>().join(" "))
}

/// Formats a dynamic member as `a#1`, and a static member as `a#1(instance)`.
fn member_name(member_id: &str, instance_id: &Option<String>) -> String {
    format!("{}{}", short_id(member_id), instance(instance_id))
}

fn instance(instance_id: &Option<String>) -> String {
    instance_id
        .as_ref()
        .map_or_else(String::new, |id| format!("({id})"))
}

fn leader(member_id: &Option<impl Deref<Target = str>>) -> String {
    member_id
        .as_deref()
        .map_or_else(|| "none".to_owned(), short_id)
}

/// Shows only whether a group has a metadata hash.
fn hash(metadata_hash: i64) -> &'static str {
    if metadata_hash == 0 { "none" } else { "some" }
}

fn or_none(text: &Option<String>) -> &str {
    text.as_deref().unwrap_or("none")
}

fn join<T>(items: &[T], print: impl Fn(&T) -> String) -> String {
    items.iter().map(print).collect::<Vec<_>>().join(", ")
}
