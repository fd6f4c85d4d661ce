//! `/api/groups` and `/api/groups/NAME`: the groups that this broker coordinates, with their members and lag.

use std::collections::HashMap;

use futures::future::join_all;
use ottla_api::Ctx;
use ottla_api::groups::console_view::{self, Member};
use ottla_api::groups::group_lag::{self, GroupOffset};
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
    Ok(json!({ "groups": join_all(listed).await }))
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
        "lag": total_lag(ctx, &offsets),
        "members": members.collect::<Vec<_>>(),
        "offsets": rows.collect::<Vec<_>>(),
    }))
}

/// Returns the assigned member of each partition.
fn readers(members: &[Member]) -> HashMap<(&str, i32), &str> {
    let mut readers = HashMap::new();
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
