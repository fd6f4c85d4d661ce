//! Script commands for share groups:
//!
//! - `share a topics=t` joins: epoch 0. `share-beat a ...` sends any other heartbeat.
//! - `states` shows the partitions for which the share coordinator stores a state.
//! - `made 1:0/1:1` reports that the states of partitions 0 and 1 of topic 1 are initialized.
//!   `not-made 1:0` reports that the initialization failed.
//! - `alter t partition=0 offset=5` changes a start offset.
//! - `forget t` starts to delete the states of a topic, and `forget-group` those of the group.
//! - `forgotten 1` reports that the states of topic 1 are deleted.

use std::collections::BTreeSet;

use ottla_base::Uuid;

use super::args::Args;
use super::consumer::owned;
use super::scripted_coordinator::ScriptedCoordinator;
use crate::command::*;
use crate::config::ShareGroupConfig;

pub fn config(config: ShareGroupConfig, args: &Args<'_>) -> ShareGroupConfig {
    ShareGroupConfig {
        session_timeout_ms: args.number("share_session", config.session_timeout_ms),
        assignment_interval_ms: args.number("share_interval", config.assignment_interval_ms),
        max_size: args.number("share_max_size", config.max_size),
        ..config
    }
}

impl ScriptedCoordinator {
    /// Builds a command for a share group. Panics if the verb is unknown.
    pub(super) fn share_command(&self, args: &Args<'_>) -> Command {
        match args.verb {
            "share" | "share-beat" => Command::ShareHeartbeat(self.share_beat(args)),
            "describe-share" => Command::DescribeShareGroups(owned_names(args)),
            _ => Command::ShareStates(ShareStates {
                group_id: args.text("group", "g"),
                step: states_step(args),
            }),
        }
    }

    fn share_beat(&self, args: &Args<'_>) -> ShareHeartbeat {
        let default_epoch = match self.clients.get(args.name()) {
            Some(client) if args.verb == "share-beat" => client.generation,
            _ => 0,
        };

        let beat = ShareHeartbeat {
            group_id: args.text("group", "g"),
            member_id: args.name().to_owned(),
            member_epoch: args.number("epoch", default_epoch),
            rack_id: args.get("rack").map(str::to_owned),
            client_id: args.name().to_owned(),
            client_host: "/127.0.0.1".to_owned(),
            topic_names: args
                .get("topics")
                .map(|topics| topics.split(',').map(str::to_owned).collect()),
        };
        assert_eq!(beat.validate(), Ok(()));
        beat
    }
}

fn states_step(args: &Args<'_>) -> ShareStatesStep {
    match args.verb {
        "states" => ShareStatesStep::List,
        "made" => ShareStatesStep::Initialized(owned(args.name())),
        "not-made" => ShareStatesStep::NotInitialized(owned(args.name())),
        "alter" => ShareStatesStep::Alter(vec![AlterTopic {
            name: args.name().to_owned(),
            partitions: vec![(args.number("partition", 0), args.number("offset", 0))],
        }]),
        "forget" => ShareStatesStep::BeginDeletion(owned_names(args)),
        "forget-group" => ShareStatesStep::BeginGroupDeletion,
        "forgotten" => {
            let id = |name: &&str| Uuid::from_u128(name.parse().expect("a number"));
            ShareStatesStep::Deleted(args.names.iter().map(id).collect::<BTreeSet<_>>())
        }
        verb => panic!("no such command: {verb}"),
    }
}

fn owned_names(args: &Args<'_>) -> Vec<String> {
    args.names.iter().map(|name| (*name).to_owned()).collect()
}
