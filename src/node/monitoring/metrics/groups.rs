//! Metrics of the groups that this node coordinates: their states, committed offsets and lag.

use ottla_api::Node;
use ottla_api::groups::coordinated::{Committed, Coordinated};
use ottla_metadata::Image;

use super::Page;
use super::families::*;

/// A group protocol, with the family that counts its groups by state.
struct Protocol {
    name: &'static str,
    family: &'static Family,
    states: &'static [&'static str],
}

static PROTOCOLS: [Protocol; 4] = [
    Protocol {
        name: "classic",
        family: &CLASSIC_GROUPS,
        states: &[
            "Empty",
            "Stable",
            "Dead",
            "PreparingRebalance",
            "CompletingRebalance",
        ],
    },
    Protocol {
        name: "consumer",
        family: &CONSUMER_GROUPS,
        states: &["Empty", "Stable", "Dead", "Assigning", "Reconciling"],
    },
    Protocol {
        name: "share",
        family: &SHARE_GROUPS,
        states: &["Empty", "Stable", "Dead"],
    },
    Protocol {
        name: "streams",
        family: &STREAMS_GROUPS,
        states: &[
            "Empty",
            "Stable",
            "Dead",
            "Assigning",
            "Reconciling",
            "NotReady",
        ],
    },
];

/// One committed offset.
struct Offset<'a> {
    group: &'a str,
    topic: &'a str,
    partition: String,
    committed: i64,
    /// `None` if the leader of the partition has not reported its high watermark in time, or if a
    /// share group's number of completed records is unknown.
    lag: Option<i64>,
}

impl Offset<'_> {
    fn labels(&self) -> [&str; 3] {
        [self.group, self.topic, &self.partition]
    }
}

pub(super) fn write(page: &mut Page<'_>, node: &Node, coordinated: &Coordinated) {
    let groups = &coordinated.groups;
    states(page, coordinated);
    // Kafka reports the number of offsets under two names, this one and `OFFSET_COUNT`.
    page.one(&GROUP_METADATA_OFFSETS, coordinated.offset_count);
    page.one(&GROUPS_LEFT_OUT, coordinated.left_out);
    page.one(&OFFSET_COUNT, coordinated.offset_count);

    let mut partitions = page.family(&COORDINATOR_PARTITIONS);
    for state in ["active", "loading", "failed"] {
        let count = coordinated.partitions.get(state).copied().unwrap_or(0);
        partitions.with(&[state], count);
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
    offsets_and_lag(page, &offsets);
}

/// Writes the committed offsets and the lag, for each partition and as the sum for each topic.
fn offsets_and_lag(page: &mut Page<'_>, offsets: &[Offset<'_>]) {
    let mut samples = page.family(&GROUP_OFFSET);
    for offset in offsets {
        samples.with(&offset.labels(), offset.committed);
    }

    let mut samples = page.family(&GROUP_LAG);
    for offset in offsets {
        samples.with(&offset.labels(), or_nan(offset.lag));
    }

    // The offsets of one group and topic are adjacent, so each chunk yields one sum.
    let topics = || offsets.chunk_by(|a, b| (a.group, a.topic) == (b.group, b.topic));
    let mut samples = page.family(&GROUP_OFFSET_SUM);
    for topic in topics() {
        let sum: i64 = topic.iter().map(|offset| offset.committed).sum();
        samples.with(&topic_labels(topic), sum);
    }

    let mut samples = page.family(&GROUP_LAG_SUM);
    for topic in topics() {
        // The sum is unknown if the lag of any partition is.
        let sum: Option<i64> = topic.iter().map(|offset| offset.lag).sum();
        samples.with(&topic_labels(topic), or_nan(sum));
    }
}

/// Writes the number of groups by protocol and state.
fn states(page: &mut Page<'_>, coordinated: &Coordinated) {
    for protocol in &PROTOCOLS {
        let total = count_groups(coordinated, protocol.name, None);
        page.family(&GROUP_COUNT).with(&[protocol.name], total);

        for state in protocol.states {
            let count = count_groups(coordinated, protocol.name, Some(state));
            page.family(protocol.family).with(&[state], count);
        }
    }

    // Kafka also reports the classic groups under older names, with one family for each state.
    for (family, state) in [
        (&GROUPS, None),
        (&EMPTY_GROUPS, Some("Empty")),
        (&STABLE_GROUPS, Some("Stable")),
        (&DEAD_GROUPS, Some("Dead")),
        (&PREPARING_GROUPS, Some("PreparingRebalance")),
        (&COMPLETING_GROUPS, Some("CompletingRebalance")),
    ] {
        page.one(family, count_groups(coordinated, "classic", state));
    }
}

/// Returns the number of groups of a protocol that are in `state`, or in any state if it is `None`.
fn count_groups(coordinated: &Coordinated, protocol: &str, state: Option<&str>) -> usize {
    coordinated
        .states
        .iter()
        .filter(|((group_protocol, _), _)| group_protocol.eq_ignore_ascii_case(protocol))
        .filter(|((_, group_state), _)| state.is_none_or(|state| state == *group_state))
        .map(|(_, count)| count)
        .sum()
}

/// Returns NaN for an unknown lag. Omitting the sample would silently lower a sum in Prometheus.
fn or_nan(lag: Option<i64>) -> f64 {
    lag.map_or(f64::NAN, |lag| lag as f64)
}

/// Returns the group and topic that these offsets have in common.
fn topic_labels<'a>(offsets: &[Offset<'a>]) -> [&'a str; 2] {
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
