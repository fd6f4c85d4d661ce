//! Directives: the state of the balancer, stored as dynamic broker configs.
//!
//! A directive is either a request to the balancer, such as draining a broker, or a record that the
//! balancer owns a change. It owns the reassignments, throttles and cordons that it has made
//! itself, as opposed to those of an operator or another tool.
//!
//! A move is the reassignment of one partition. A cordon is an entry of `cordoned.log.dirs`, which
//! keeps new replicas out of a log directory. Paths are written in hexadecimal, because a dot
//! separates the parts of a name.

use std::fmt::{self, Write};

use ottla_base::ids::{uuid_from_string, uuid_to_string};
use ottla_base::{TopicIdPartition, Uuid};

use super::PREFIX;

/// A dynamic config that carries its data in its name, as in `ottla.balancer.drain.3`. The value is
/// unsuitable for this, because Apache Kafka's brokers hide the values of unknown configs.
///
/// The `Owns…` directives are configs of one broker. All others are cluster-wide defaults.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Directive {
    /// `paused`: no move starts.
    Paused,
    /// `unconfirmed`: the pending requests are on hold until an operator deletes this directive.
    ///
    /// Ottla's controller sets it when it takes over from Apache Kafka's controller. That
    /// controller stores a request without checking that its author has the Alter permission on the
    /// cluster.
    Unconfirmed,
    /// `rebalance`: even out replicas and leaders.
    Balance,
    /// `rebalance.leaders`: even out the leaders.
    BalanceLeaders,
    /// `fill.<broker>`: move replicas to this broker.
    Fill(i32),
    /// `drain.<broker>`: move all replicas off this broker, and unregister it once it has stopped.
    Drain(i32),
    /// `drain.<broker>.<path in hexadecimal>`: move all replicas out of this log directory.
    DrainDir(i32, String),
    /// `decommissioned.<broker>`: the controller has unregistered this drained broker. The value
    /// lists the ids of its log directories. If the broker returns with one of them, the controller
    /// sets [`Self::Drain`] again.
    Decommissioned(i32),
    /// `relax.racks.<broker>`: the replicas that leave this broker may share a rack with other
    /// replicas.
    RelaxRacks(i32),
    /// `replicas.<topic id>.<factor>`: change the replication factor.
    Replicas(Uuid, usize),
    /// `limit.<bytes per second>`: replaces the configured rate until all requests are complete.
    Limit(u64),
    /// `maintenance.<node>`: the node may be stopped. The value is a
    /// [`Maintenance`](super::Maintenance).
    Maintenance(i32),
    /// `move.<topic id>.<partition>.<target>.<throttled leaders>.<throttled followers>`
    Move(MoveDirective),
    /// `dir.move.<topic id>.<partition>.<broker>`: the balancer has started this move between log
    /// directories.
    DirMove(TopicIdPartition, i32),
    /// `owns.<name of a rate>.<bytes per second>`: the balancer has set this throttle rate. It owns
    /// the throttle only as long as the config still has this value.
    OwnsRate(String, u64),
    /// `owns.cordon.<path in hexadecimal>`: the balancer has added this path, or `*`, to
    /// `cordoned.log.dirs`.
    OwnsCordon(String),
}

/// A reassignment that the balancer has started. The balancer owns the partition's reassignment
/// only as long as its target replicas equal `target`. In the config name, `-` separates broker
/// ids.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MoveDirective {
    pub partition: TopicIdPartition,
    pub target: Vec<i32>,
    /// Brokers that the balancer has added for this partition to
    /// `leader.replication.throttled.replicas`.
    pub throttled_leaders: Vec<i32>,
    /// The same for `follower.replication.throttled.replicas`.
    pub throttled_followers: Vec<i32>,
}

impl Directive {
    /// Value of all directives except [`Self::Maintenance`] and [`Self::Decommissioned`].
    pub const VALUE: &str = "true";

    /// Parses the full name of a config. Only the spelling that `to_string` returns is a directive,
    /// so that it can be deleted by that name.
    pub fn parse(name: &str) -> Option<Self> {
        let words: Vec<&str> = name.strip_prefix(PREFIX)?.split('.').collect();
        let directive = match words[..] {
            ["paused"] => Self::Paused,
            ["unconfirmed"] => Self::Unconfirmed,
            ["rebalance"] => Self::Balance,
            ["rebalance", "leaders"] => Self::BalanceLeaders,
            ["fill", broker] => Self::Fill(id(broker)?),
            ["drain", broker] => Self::Drain(id(broker)?),
            ["drain", broker, path] => Self::DrainDir(id(broker)?, from_hex(path)?),
            ["decommissioned", broker] => Self::Decommissioned(id(broker)?),
            ["relax", "racks", broker] => Self::RelaxRacks(id(broker)?),
            ["replicas", topic, factor] => {
                let factor = factor.parse().ok().filter(|factor| *factor > 0)?;
                Self::Replicas(uuid_from_string(topic)?, factor)
            }
            ["limit", rate] => Self::Limit(rate.parse().ok().filter(|rate| *rate > 0)?),
            ["maintenance", node] => Self::Maintenance(id(node)?),
            ["move", topic, index, target, leaders, followers] => Self::Move(MoveDirective {
                partition: partition(topic, index)?,
                target: ids(target)?,
                throttled_leaders: ids(leaders)?,
                throttled_followers: ids(followers)?,
            }),
            ["dir", "move", topic, index, broker] => {
                Self::DirMove(partition(topic, index)?, id(broker)?)
            }
            ["owns", "cordon", path] => Self::OwnsCordon(from_hex(path)?),
            ["owns", ref key_words @ .., rate] if is_throttle_key(key_words) => {
                Self::OwnsRate(key_words.join("."), rate.parse().ok()?)
            }
            _ => return None,
        };

        // Rejects other spellings of the same numbers, such as `drain.03` and `drain.+3`.
        (directive.to_string() == name).then_some(directive)
    }
}

impl fmt::Display for Directive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let partition =
            |id: &TopicIdPartition| format!("{}.{}", uuid_to_string(id.topic_id), id.partition);
        let ids = |ids: &[i32]| ids.iter().map(i32::to_string).collect::<Vec<_>>().join("-");

        f.write_str(PREFIX)?;
        match self {
            Self::Paused => write!(f, "paused"),
            Self::Unconfirmed => write!(f, "unconfirmed"),
            Self::Balance => write!(f, "rebalance"),
            Self::BalanceLeaders => write!(f, "rebalance.leaders"),
            Self::Fill(broker) => write!(f, "fill.{broker}"),
            Self::Drain(broker) => write!(f, "drain.{broker}"),
            Self::DrainDir(broker, path) => write!(f, "drain.{broker}.{}", to_hex(path)),
            Self::Decommissioned(broker) => write!(f, "decommissioned.{broker}"),
            Self::RelaxRacks(broker) => write!(f, "relax.racks.{broker}"),
            Self::Replicas(topic, factor) => {
                write!(f, "replicas.{}.{factor}", uuid_to_string(*topic))
            }
            Self::Limit(rate) => write!(f, "limit.{rate}"),
            Self::Maintenance(node) => write!(f, "maintenance.{node}"),
            Self::Move(directive) => write!(
                f,
                "move.{}.{}.{}.{}",
                partition(&directive.partition),
                ids(&directive.target),
                ids(&directive.throttled_leaders),
                ids(&directive.throttled_followers)
            ),
            Self::DirMove(moved, broker) => write!(f, "dir.move.{}.{broker}", partition(moved)),
            Self::OwnsRate(key, rate) => write!(f, "owns.{key}.{rate}"),
            Self::OwnsCordon(path) => write!(f, "owns.cordon.{}", to_hex(path)),
        }
    }
}

/// Returns whether the words can form the key of a throttle. These keys end like
/// `leader.replication.throttled.rate` or `replica.alter.log.dirs.io.max.bytes.per.second`.
fn is_throttle_key(words: &[&str]) -> bool {
    matches!(words, [.., "rate" | "second"])
}

/// Parses a broker id or a partition index.
fn id(text: &str) -> Option<i32> {
    text.parse().ok().filter(|id| *id >= 0)
}

fn ids(text: &str) -> Option<Vec<i32>> {
    text.split_terminator('-').map(id).collect()
}

fn partition(topic: &str, index: &str) -> Option<TopicIdPartition> {
    Some(TopicIdPartition {
        topic_id: uuid_from_string(topic)?,
        partition: id(index)?,
    })
}

fn to_hex(text: &str) -> String {
    let mut hex = String::new();
    for byte in text.bytes() {
        // Writing to a string cannot fail.
        let _ = write!(hex, "{byte:02x}");
    }
    hex
}

fn from_hex(hex: &str) -> Option<String> {
    let byte = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    let bytes = (0..hex.len()).step_by(2).map(byte).collect::<Option<_>>()?;
    String::from_utf8(bytes)
        .ok()
        .filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_parsed_and_printed() {
        let names = [
            "paused",
            "unconfirmed",
            "rebalance",
            "rebalance.leaders",
            "fill.7",
            "drain.4",
            "drain.4.2f646174612f32",
            "decommissioned.4",
            "relax.racks.4",
            "replicas.AAAAAAAAAAAAAAAAAAA-_w.3",
            "limit.1000",
            "maintenance.0",
            "move.AAAAAAAAAAAAAAAAAAA-_w.12.1-2-7.1-2-3.7",
            "move.AAAAAAAAAAAAAAAAAAA-_w.12.1-2-7..",
            "dir.move.AAAAAAAAAAAAAAAAAAA-_w.0.4",
            "owns.leader.replication.throttled.rate.5000",
            "owns.replica.alter.log.dirs.io.max.bytes.per.second.5000",
            "owns.cordon.2a",
        ];
        for name in names.map(|name| format!("{PREFIX}{name}")) {
            assert_eq!(
                Directive::parse(&name).map(|directive| directive.to_string()),
                Some(name)
            );
        }

        let drain = Directive::parse("ottla.balancer.drain.4.2f646174612f32");
        assert_eq!(drain, Some(Directive::DrainDir(4, "/data/2".to_owned())));
    }

    #[test]
    fn other_spellings_are_not_directives() {
        let names = [
            "",
            "auto",
            "drain.04",
            "drain.-1",
            "drain.4.2",
            "drain.4.é",
            "limit.0",
            "fill.+1",
        ];
        for name in names {
            assert_eq!(Directive::parse(&format!("{PREFIX}{name}")), None, "{name}");
        }
    }
}
