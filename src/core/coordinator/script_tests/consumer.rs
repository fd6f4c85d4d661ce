//! Script commands for consumer groups:
//!
//! - `topics t:3 u:2/a+b` sets the topics with their partition counts and racks. The id of a topic
//!   is its position in the line, unless `#n` after the name sets another one.
//! - `beat a ...` sends a heartbeat of member `a`. `epoch=` defaults to the epoch in the previous
//!   response. `owns=` lists the owned partitions: `-` for none, `1:0/1:1` for two partitions of
//!   topic 1. Without it, the field is null. `sees=t,u` limits the topics that the member is
//!   authorized to describe.
//! - `resolve` resolves the regular expressions that are due, as the runtime does.
//! - `known-regex x` writes the record of an expression to the log, even if it is invalid.
//! - `enter a` joins with epoch 0 and all required fields. `full a` sends a heartbeat with all
//!   fields.

use std::sync::Arc;

use ottla_base::Uuid;

use super::args::Args;
use super::scripted_coordinator::ScriptedCoordinator;
use crate::command::*;
use crate::config::{ConsumerGroupConfig, ManagedConfig};
use crate::modern_group::assignment::Partitions;
use crate::modern_group::topics::Topic;
use crate::records::{ConsumerGroupRegularExpressionValue, Record, RegularExpressionKey};

/// Applies the settings of a script line for consumer, streams and share groups.
pub fn config(config: &ManagedConfig, args: &Args<'_>) -> ManagedConfig {
    let ManagedConfig {
        consumer,
        streams,
        share,
    } = config.clone();
    ManagedConfig {
        consumer: ConsumerGroupConfig {
            session_timeout_ms: args.number("consumer_session", consumer.session_timeout_ms),
            assignment_interval_ms: args.number("interval", consumer.assignment_interval_ms),
            max_size: args.number("consumer_max_size", consumer.max_size),
            ..consumer
        },
        streams: super::streams::config(streams, args),
        share: super::share::config(share, args),
    }
}

impl ScriptedCoordinator {
    /// Builds a command for a consumer group. Passes any other verb on to `streams_command`.
    pub(super) fn consumer_command(&mut self, args: &Args<'_>) -> Command {
        match args.verb {
            "topics" => self.set_topics(args),
            "enter" => {
                let default_topics = if args.get("regex").is_some() { "" } else { "t" };
                Command::ConsumerHeartbeat(ConsumerHeartbeat {
                    member_epoch: 0,
                    rebalance_timeout_ms: args.number("rebalance", 60_000),
                    topic_names: Some(topic_names(args, default_topics)),
                    topic_regex: Some(args.text("regex", "")),
                    owned: Some(Partitions::new()),
                    ..self.beat(args)
                })
            }
            "full" => Command::ConsumerHeartbeat(ConsumerHeartbeat {
                rebalance_timeout_ms: args.number("rebalance", 60_000),
                topic_names: Some(topic_names(args, "t")),
                ..self.beat(args)
            }),
            "beat" => Command::ConsumerHeartbeat(self.beat(args)),
            "describe-consumer" => Command::DescribeConsumerGroups(
                args.names.iter().map(|name| (*name).to_owned()).collect(),
            ),
            "group-config" => Command::SetGroupConfig(
                args.name().to_owned(),
                Some(config(&ManagedConfig::default(), args)),
            ),
            _ => self.streams_command(args),
        }
    }

    /// Replaces all topics by those of the script line.
    fn set_topics(&mut self, args: &Args<'_>) -> Command {
        let version = self.topics.version() + 1;
        let topics = args
            .names
            .iter()
            .enumerate()
            .map(|(index, text)| parse_topic(index, text));
        let previous_ids: Vec<Uuid> = self
            .topics
            .names()
            .filter_map(|name| self.topics.by_name(name))
            .map(|topic| topic.id)
            .collect();

        self.topics = Arc::new(self.topics.changed(version, previous_ids, topics));
        Command::SetTopics(self.topics.clone())
    }

    fn beat(&self, args: &Args<'_>) -> ConsumerHeartbeat {
        let generation = self
            .clients
            .get(args.name())
            .map_or(0, |client| client.generation);
        ConsumerHeartbeat {
            group_id: args.text("group", "g"),
            member_id: args.text("member", args.name()),
            member_epoch: args.number("epoch", generation),
            instance_id: args.get("instance").map(str::to_owned),
            rack_id: args.get("rack").map(str::to_owned),
            client_id: args.name().to_owned(),
            client_host: "/127.0.0.1".to_owned(),
            rebalance_timeout_ms: args.number("rebalance", -1),
            topic_names: args.get("topics").map(|_| topic_names(args, "")),
            topic_regex: args.get("regex").map(str::to_owned),
            server_assignor: args.get("assignor").map(str::to_owned),
            owned: args.get("owns").map(owned),
            visible_topics: args.get("sees").map(visible_topics).unwrap_or_default(),
        }
    }

    pub(super) fn learn_epoch(&mut self, name: &str, response: &ConsumerHeartbeatResponse) {
        let client = self.clients.entry(name.to_owned()).or_default();
        client.member_id.clone_from(&response.member_id);
        client.generation = response.member_epoch;
    }
}

/// Parses the comma-separated topics that a member is authorized to describe.
fn visible_topics(list: &str) -> VisibleTopics {
    let list = list.to_owned();
    VisibleTopics::filtered(move |topic| list.split(',').any(|visible| visible == topic))
}

/// Returns the names in `topics=`, or those in `default` if the line has no such argument.
fn topic_names(args: &Args<'_>, default: &str) -> Vec<String> {
    let names = args.get("topics").unwrap_or(default).split(',');
    names
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Returns the record of a regular expression as another broker would write it.
pub fn known_regex(group: &str, regex: &str) -> Record {
    let key = RegularExpressionKey {
        group: group.to_owned(),
        regular_expression: regex.to_owned(),
    };
    let value = ConsumerGroupRegularExpressionValue {
        topics: vec!["t".to_owned()],
        version: 0,
        timestamp: 0,
    };
    Record::ConsumerGroupRegularExpression(key, Some(value))
}

/// Parses partitions such as `1:0/1:1`, or `-` for none.
pub fn owned(text: &str) -> Partitions {
    let mut owned = Partitions::new();
    for pair in text.split('/').filter(|pair| *pair != "-") {
        let (topic, partition) = pair.split_once(':').expect("topic:partition");
        let topic = Uuid::from_u128(topic.parse().expect("a number"));
        let partition = partition.parse().expect("a number");
        owned.entry(topic).or_default().insert(partition);
    }
    owned
}

/// Parses a topic of the form `name#id:partitions/rack+rack`. The id and the racks are optional.
fn parse_topic(index: usize, text: &str) -> Topic {
    let (text, racks) = text.split_once('/').unwrap_or((text, ""));
    let (name, partitions) = text.split_once(':').expect("name:partitions");
    let (name, id) = match name.split_once('#') {
        Some((name, id)) => (name, id.parse().expect("a number")),
        None => (name, index as u128 + 1),
    };

    let racks: Vec<String> = racks
        .split('+')
        .filter(|rack| !rack.is_empty())
        .map(str::to_owned)
        .collect();
    Topic {
        id: Uuid::from_u128(id),
        name: name.into(),
        partition_racks: vec![racks; partitions.parse().expect("a number")],
    }
}
