//! Script commands for streams groups:
//!
//! - `stream a ...` joins: epoch 0, with all fields that a join requires. `process=` defaults to
//!   the member itself, `app=` selects a [`topology`], and `endpoint=h:1` sets the endpoint for
//!   queries.
//! - `stream-beat a ...` sends any other heartbeat. `owns=0:0/1:1` are active tasks, `copies=`
//!   standby tasks. Without either, the request does not contain the owned tasks; `owns=-` is an
//!   empty set.
//! - Both take `instance=i`, `tags=zone,rack` for client tags, and `offsets=0:1@5/0:2@7` and
//!   `ends=` for task offsets.

use super::args::Args;
use super::scripted_coordinator::ScriptedCoordinator;
use crate::command::*;
use crate::config::StreamsGroupConfig;
use crate::records::{
    CopartitionGroup, InternalTopic, StreamsGroupTopologyValue, Subtopology, UserEndpoint,
};
use crate::streams::tasks::{TaskId, TaskSets, Tasks};

pub fn config(config: StreamsGroupConfig, args: &Args<'_>) -> StreamsGroupConfig {
    StreamsGroupConfig {
        session_timeout_ms: args.number("streams_session", config.session_timeout_ms),
        assignment_interval_ms: args.number("streams_interval", config.assignment_interval_ms),
        initial_rebalance_delay_ms: args.number("streams_delay", config.initial_rebalance_delay_ms),
        num_standby_replicas: args.number("standbys", config.num_standby_replicas),
        rack_aware_tags: match args.get("required_tags") {
            Some(_) => args
                .list("required_tags")
                .into_iter()
                .map(str::to_owned)
                .collect(),
            None => config.rack_aware_tags.clone(),
        },
        max_size: args.number("streams_max_size", config.max_size),
        ..config
    }
}

impl ScriptedCoordinator {
    /// Builds a command for a streams group. Passes any other verb on to `share_command`.
    pub(super) fn streams_command(&self, args: &Args<'_>) -> Command {
        let beat = match args.verb {
            "stream" => StreamsHeartbeat {
                member_epoch: 0,
                rebalance_timeout_ms: args.number("rebalance", 60_000),
                topology: Some(topology(args)),
                owned: Some(TaskSets::default()),
                process_id: Some(args.text("process", args.name())),
                ..self.streams_beat(args)
            },
            "stream-beat" => self.streams_beat(args),
            "describe-streams" => {
                let names = args.names.iter().map(|name| (*name).to_owned());
                return Command::DescribeStreamsGroups(names.collect());
            }
            _ => return self.share_command(args),
        };

        assert_eq!(beat.validate(), Ok(()));
        Command::StreamsHeartbeat(beat)
    }

    fn streams_beat(&self, args: &Args<'_>) -> StreamsHeartbeat {
        let client = self.clients.get(args.name());
        let has_tasks = args.get("owns").is_some() || args.get("copies").is_some();

        StreamsHeartbeat {
            group_id: args.text("group", "g"),
            member_id: args.name().to_owned(),
            member_epoch: args.number("epoch", client.map_or(1, |client| client.generation)),
            instance_id: args.get("instance").map(str::to_owned),
            endpoint_epoch: args.number("endpoints", 0),
            rack_id: args.get("rack").map(str::to_owned),
            client_id: args.name().to_owned(),
            client_host: "/127.0.0.1".to_owned(),
            rebalance_timeout_ms: args.number("rebalance", -1),
            topology: None,
            owned: has_tasks.then(|| TaskSets {
                active: tasks(args.get("owns")),
                standby: tasks(args.get("copies")),
                warmup: Tasks::new(),
            }),
            process_id: args.get("process").map(str::to_owned),
            user_endpoint: args.get("endpoint").map(endpoint),
            client_tags: args.get("tags").map(|_| {
                let tags = args.list("tags").into_iter();
                tags.map(|tag| (tag.to_owned(), "x".to_owned())).collect()
            }),
            task_offsets: args.get("offsets").map(offsets),
            task_end_offsets: args.get("ends").map(offsets),
            shutdown_application: args.get("shutdown").is_some(),
        }
    }
}

/// Parses tasks such as `0:0/1:1`, or `-` for none.
fn tasks(text: Option<&str>) -> Tasks {
    let items = text.unwrap_or("-").split('/').filter(|item| *item != "-");
    items.map(task_id).collect()
}

fn task_id(text: &str) -> TaskId {
    let (subtopology, partition) = text.split_once(':').expect("subtopology:partition");
    TaskId {
        subtopology: subtopology.into(),
        partition: partition.parse().expect("a number"),
    }
}

/// Parses task offsets such as `0:1@5/0:2@7`, or `-` for none.
fn offsets(text: &str) -> Vec<(TaskId, i64)> {
    let mut offsets = Vec::new();
    for item in text.split('/').filter(|item| *item != "-") {
        let (task, offset) = item.split_once('@').expect("task@offset");
        offsets.push((task_id(task), offset.parse().expect("a number")));
    }
    offsets
}

fn endpoint(text: &str) -> UserEndpoint {
    let (host, port) = text.split_once(':').expect("host:port");
    UserEndpoint {
        host: host.to_owned(),
        port: port.parse().expect("a number"),
    }
}

/// Returns one of the test topologies:
///
/// - `map`: reads t, stateless.
/// - `count`: reads t, stores its state in the changelog c.
/// - `regroup`: reads t, writes r; another subtopology reads r and has the changelog c. `r=n` sets
///   the partition count of r.
/// - `join`: reads t and u, which must have the same number of partitions.
/// - `through`: joins t and r; r is written from u.
/// - `loop`: r is written only from r.
fn topology(args: &Args<'_>) -> StreamsGroupTopologyValue {
    let changelog = internal_topic("c", 0);
    let repartition = internal_topic("r", args.number("r", 0));

    let subtopologies = match args.get("app").unwrap_or("count") {
        "map" => vec![subtopology("0", &["t"])],
        "count" => vec![Subtopology {
            state_changelog_topics: vec![changelog],
            ..subtopology("0", &["t"])
        }],
        "regroup" => vec![
            repartitioning_subtopology("0", &["t"]),
            Subtopology {
                state_changelog_topics: vec![changelog],
                repartition_source_topics: vec![repartition],
                ..subtopology("1", &[])
            },
        ],
        "join" => vec![Subtopology {
            // A copartition group identifies its topics by their indexes in the subtopology.
            copartition_groups: vec![CopartitionGroup {
                source_topics: vec![0, 1],
                ..CopartitionGroup::default()
            }],
            ..subtopology("0", &["t", "u"])
        }],
        "through" => vec![
            repartitioning_subtopology("0", &["u"]),
            Subtopology {
                repartition_source_topics: vec![repartition],
                copartition_groups: vec![CopartitionGroup {
                    source_topics: vec![0],
                    repartition_source_topics: vec![0],
                    ..CopartitionGroup::default()
                }],
                ..subtopology("1", &["t"])
            },
        ],
        "loop" => vec![Subtopology {
            repartition_source_topics: vec![repartition],
            ..repartitioning_subtopology("0", &[])
        }],
        other => panic!("no such topology: {other}"),
    };

    StreamsGroupTopologyValue {
        epoch: args.number("topology", 0),
        subtopologies,
    }
}

/// Returns a subtopology that only reads the source topics.
fn subtopology(id: &str, source_topics: &[&str]) -> Subtopology {
    Subtopology {
        subtopology_id: id.to_owned(),
        source_topics: source_topics
            .iter()
            .map(|name| (*name).to_owned())
            .collect(),
        ..Subtopology::default()
    }
}

/// Returns a subtopology that reads the source topics and writes the repartition topic `r`.
fn repartitioning_subtopology(id: &str, source_topics: &[&str]) -> Subtopology {
    Subtopology {
        repartition_sink_topics: vec!["r".to_owned()],
        ..subtopology(id, source_topics)
    }
}

/// With 0 partitions, the coordinator derives the partition count from the topology.
fn internal_topic(name: &str, partitions: i32) -> InternalTopic {
    InternalTopic {
        name: name.to_owned(),
        partitions,
        ..InternalTopic::default()
    }
}
