//! Metrics of groups: committed offsets and lag.

use ottla_api::Node;
use ottla_api::groups::console_view::{Committed, Coordinated};

use super::Page;
use super::families::*;

const CLASSIC_STATES: [&str; 5] = [
    "PreparingRebalance",
    "CompletingRebalance",
    "Stable",
    "Dead",
    "Empty",
];

/// One committed offset.
struct Offset<'a> {
    group: &'a str,
    topic: &'a str,
    partition: String,
    committed: i64,
    lag: Option<i64>,
}

pub(super) fn write(page: &mut Page, node: &Node, coordinated: &Coordinated) {
    let groups = &coordinated.groups;
    page.one(&GROUPS, groups.len() + coordinated.left_out);
    page.one(&GROUPS_LEFT_OUT, coordinated.left_out);
    page.one(&OFFSET_COUNT, coordinated.offset_count);
    let mut classic = page.family(&CLASSIC_GROUPS);
    for state in CLASSIC_STATES {
        classic.with(
            &[state],
            coordinated.classic_groups.get(state).copied().unwrap_or(0),
        );
    }
    let mut members = page.family(&GROUP_MEMBERS);
    for group in groups {
        members.with(&[&group.group.group_id], group.members);
    }
    let offsets: Vec<Offset<'_>> = groups.iter().flat_map(|group| offsets(node, group)).collect();
    let mut samples = page.family(&GROUP_OFFSET);
    for offset in &offsets {
        samples.with(&[offset.group, offset.topic, &offset.partition], offset.committed);
    }
    let mut samples = page.family(&GROUP_LAG);
    for offset in &offsets {
        if let Some(lag) = offset.lag {
            samples.with(&[offset.group, offset.topic, &offset.partition], lag);
        }
    }
    let topics = || offsets.chunk_by(|a, b| (a.group, a.topic) == (b.group, b.topic));
    let mut samples = page.family(&GROUP_OFFSET_SUM);
    for topic in topics() {
        let sum: i64 = topic.iter().map(|offset| offset.committed).sum();
        samples.with(&names(topic), sum);
    }
    let mut samples = page.family(&GROUP_LAG_SUM);
    for topic in topics() {
        // The total lag is omitted if the lag of a partition is unknown, because the sum would be wrong.
        let lags: Option<Vec<i64>> = topic.iter().map(|offset| offset.lag).collect();
        if let Some(lags) = lags {
            samples.with(&names(topic), lags.iter().sum::<i64>());
        }
    }
}

/// Returns the group and topic that these offsets have in common.
fn names<'a>(offsets: &[Offset<'a>]) -> [&'a str; 2] {
    offsets
        .first()
        .map_or(["", ""], |first| [first.group, first.topic])
}

fn offsets<'a>(node: &'a Node, group: &'a Committed) -> impl Iterator<Item = Offset<'a>> {
    group.offsets.iter().map(move |committed| Offset {
        group: &group.group.group_id,
        topic: &committed.topic,
        partition: committed.partition.to_string(),
        committed: committed.offset,
        lag: committed.lag(node),
    })
}
