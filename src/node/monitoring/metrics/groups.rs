//! Metrics of groups: committed offsets and lag.

use ottla_api::Node;
use ottla_api::groups::coordinated::{Committed, Coordinated};
use ottla_metadata::Image;

use super::Page;
use super::families::*;

/// The group protocols, with the family and the states of each.
static PROTOCOLS: [(&str, &Family, &[&str]); 4] = [
    (
        "classic",
        &CLASSIC_GROUPS,
        &[
            "Empty",
            "Stable",
            "Dead",
            "PreparingRebalance",
            "CompletingRebalance",
        ],
    ),
    (
        "consumer",
        &CONSUMER_GROUPS,
        &["Empty", "Stable", "Dead", "Assigning", "Reconciling"],
    ),
    ("share", &SHARE_GROUPS, &["Empty", "Stable", "Dead"]),
    (
        "streams",
        &STREAMS_GROUPS,
        &[
            "Empty",
            "Stable",
            "Dead",
            "Assigning",
            "Reconciling",
            "NotReady",
        ],
    ),
];

/// One committed offset.
struct Offset<'a> {
    group: &'a str,
    topic: &'a str,
    partition: String,
    committed: i64,
    lag: Option<i64>,
}

pub(super) fn write(page: &mut Page<'_>, node: &Node, coordinated: &Coordinated) {
    let groups = &coordinated.groups;
    states(page, coordinated);
    page.one(&GROUP_METADATA_OFFSETS, coordinated.offset_count);
    page.one(&GROUPS_LEFT_OUT, coordinated.left_out);
    page.one(&OFFSET_COUNT, coordinated.offset_count);
    let mut partitions = page.family(&COORDINATOR_PARTITIONS);
    for state in ["active", "loading", "failed"] {
        partitions.with(
            &[state],
            coordinated.partitions.get(state).copied().unwrap_or(0),
        );
    }
    let mut members = page.family(&GROUP_MEMBERS);
    for group in groups {
        members.with(&[&group.group.group_id], group.members);
    }
    let image = node.image.load_full();
    let offsets: Vec<Offset<'_>> = groups
        .iter()
        .flat_map(|group| offsets(&image, group))
        .collect();
    let mut samples = page.family(&GROUP_OFFSET);
    for offset in &offsets {
        samples.with(
            &[offset.group, offset.topic, &offset.partition],
            offset.committed,
        );
    }
    let mut samples = page.family(&GROUP_LAG);
    for offset in &offsets {
        samples.with(
            &[offset.group, offset.topic, &offset.partition],
            or_nan(offset.lag),
        );
    }
    let topics = || offsets.chunk_by(|a, b| (a.group, a.topic) == (b.group, b.topic));
    let mut samples = page.family(&GROUP_OFFSET_SUM);
    for topic in topics() {
        let sum: i64 = topic.iter().map(|offset| offset.committed).sum();
        samples.with(&names(topic), sum);
    }
    let mut samples = page.family(&GROUP_LAG_SUM);
    for topic in topics() {
        let sum = topic.iter().map(|offset| offset.lag).sum();
        samples.with(&names(topic), or_nan(sum));
    }
}

fn states(page: &mut Page<'_>, coordinated: &Coordinated) {
    let count = |protocol: &str, state: Option<&str>| -> usize {
        let selected = coordinated
            .states
            .iter()
            .filter(|((own_protocol, own_state), _)| {
                own_protocol.eq_ignore_ascii_case(protocol)
                    && state.is_none_or(|state| state == *own_state)
            });
        selected.map(|(_, count)| count).sum()
    };
    for (protocol, family, states) in PROTOCOLS {
        page.family(&GROUP_COUNT)
            .with(&[protocol], count(protocol, None));
        for state in states {
            page.family(family)
                .with(&[state], count(protocol, Some(state)));
        }
    }
    for (family, state) in [
        (&GROUPS, None),
        (&EMPTY_GROUPS, Some("Empty")),
        (&STABLE_GROUPS, Some("Stable")),
        (&DEAD_GROUPS, Some("Dead")),
        (&PREPARING_GROUPS, Some("PreparingRebalance")),
        (&COMPLETING_GROUPS, Some("CompletingRebalance")),
    ] {
        page.one(family, count("classic", state));
    }
}

/// Returns NaN for an unknown lag. Omitting the sample would silently lower a sum in Prometheus.
fn or_nan(lag: Option<i64>) -> f64 {
    lag.map_or(f64::NAN, |lag| lag as f64)
}

/// Returns the group and topic that these offsets have in common.
fn names<'a>(offsets: &[Offset<'a>]) -> [&'a str; 2] {
    offsets
        .first()
        .map_or(["", ""], |first| [first.group, first.topic])
}

/// Returns the offsets of a group, without those of deleted topics.
fn offsets<'a>(image: &'a Image, group: &'a Committed) -> impl Iterator<Item = Offset<'a>> {
    let existing = group
        .offsets
        .iter()
        .filter(|offset| image.partition(&offset.topic, offset.partition).is_some());
    existing.map(move |committed| Offset {
        group: &group.group.group_id,
        topic: &committed.topic,
        partition: committed.partition.to_string(),
        committed: committed.offset,
        lag: committed.lag(),
    })
}
