//! `/api/groups` and `/api/groups/NAME`: the groups that this broker coordinates, with their members and lag.

use std::collections::{BTreeMap, HashSet};

use futures::future::join_all;
use ottla_api::Ctx;
use ottla_api::groups::console_view::{self, Member};
use ottla_api::groups::group_lag::{self, GroupOffset};
use ottla_base::ids::CONSUMER_OFFSETS_TOPIC;
use serde_json::{Value, json};

use super::Problem;

/// Maximum number of groups for which the list contains the lag.
const WITH_LAG_MAX: usize = 500;

pub async fn list(ctx: &Ctx) -> Result<Value, Problem> {
    let mut groups = console_view::list(ctx).await?;
    groups.sort_by(|a, b| a.group_id.cmp(&b.group_id));
    let listed = groups.into_iter().enumerate().map(|(at, group)| async move {
        let lag = if at < WITH_LAG_MAX {
            let offsets = group_lag::of_group(ctx, &group.group_id, group.group_type).await;
            total_lag(ctx, &offsets.unwrap_or_default())
        } else {
            None
        };
        json!({
            "id": group.group_id,
            "type": group.group_type,
            "state": group.state,
            "protocol_type": group.protocol_type,
            "lag": lag,
        })
    });
    Ok(json!({ "groups": join_all(listed).await, "is_partial": has_other_coordinators(ctx) }))
}

/// Returns whether other brokers may coordinate groups.
fn has_other_coordinators(ctx: &Ctx) -> bool {
    let image = ctx.image();
    let topic = image.topics.by_name(CONSUMER_OFFSETS_TOPIC);
    let mut partitions = topic.into_iter().flat_map(|topic| topic.partitions.values());
    partitions.any(|partition| partition.leader != ctx.node.config.node_id)
}

pub async fn get(ctx: &Ctx, id: &str) -> Result<Value, Problem> {
    let group = console_view::describe(ctx, id).await?;
    let offsets = group_lag::of_group(ctx, id, group.kind).await?;
    let readers = readers(&group.members);
    let rows = offsets.iter().map(|entry| {
        json!({
            "topic": &*entry.topic,
            "partition": entry.partition,
            "committed": entry.offset,
            "log_end": entry.log_end,
            "lag": entry.lag(),
            "metadata": entry.metadata,
            "member": readers.get(&(&*entry.topic, entry.partition)),
        })
    });
    let uncommitted = uncommitted_rows(ctx, &readers, &offsets);
    let members = group.members.iter().map(|member| {
        let assigned = member.assigned.iter();
        let assigned =
            assigned.map(|(topic, partitions)| json!({ "topic": topic, "partitions": partitions }));
        json!({
            "id": member.id,
            "instance_id": member.instance_id,
            "client_id": member.client_id,
            "host": member.host,
            "assigned": assigned.collect::<Vec<_>>(),
        })
    });
    Ok(json!({
        "id": group.id,
        "type": group.kind,
        "state": group.state,
        "assignor": group.assignor,
        "lag": total_lag(ctx, &offsets).filter(|_| uncommitted.is_empty()),
        "members": members.collect::<Vec<_>>(),
        "offsets": rows.chain(uncommitted).collect::<Vec<_>>(),
    }))
}

/// Returns a row for each assigned partition without a committed offset.
fn uncommitted_rows(ctx: &Ctx, readers: &BTreeMap<(&str, i32), &str>, offsets: &[GroupOffset]) -> Vec<Value> {
    let committed: HashSet<_> = offsets
        .iter()
        .map(|entry| (&*entry.topic, entry.partition))
        .collect();
    let uncommitted = readers
        .iter()
        .filter(|(partition, _)| !committed.contains(*partition));
    let row = |((topic, partition), member): (&(&str, i32), &&str)| {
        let replica = ctx.node.replicas.by_name(topic, *partition);
        json!({
            "topic": topic,
            "partition": partition,
            "committed": null,
            "log_end": replica.map(|replica| replica.log().high_watermark()),
            "lag": null,
            "metadata": "",
            "member": member,
        })
    };
    uncommitted.map(row).collect()
}

/// Returns the assigned member of each partition.
fn readers(members: &[Member]) -> BTreeMap<(&str, i32), &str> {
    let mut readers = BTreeMap::new();
    for member in members {
        for (topic, partitions) in &member.assigned {
            let of_topic = partitions
                .iter()
                .map(|partition| ((topic.as_str(), *partition), member.id.as_str()));
            readers.extend(of_topic);
        }
    }
    readers
}

/// Returns the total lag of a group. `None` if there are no committed offsets, or if the lag of a partition is unknown,
/// because the sum would be wrong.
fn total_lag(ctx: &Ctx, offsets: &[GroupOffset]) -> Option<i64> {
    let image = ctx.image();
    let exists = |entry: &&GroupOffset| image.partition(&entry.topic, entry.partition).is_some();
    let lags = offsets.iter().filter(exists).map(GroupOffset::lag);
    let lags: Vec<i64> = lags.collect::<Option<_>>()?;
    (!lags.is_empty()).then(|| lags.iter().sum())
}
