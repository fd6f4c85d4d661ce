//! Script commands for classic members:
//!
//! - `join a` sends JoinGroup for client `a`, with a subscription of the consumer protocol.
//!   `topics=t,u`, `owns=PARTITIONS` and `rack=r` set its fields, and `sub=2` sets its version.
//!   `metadata=text` sends that text instead of a subscription.
//! - `sync a assign=a:PARTITIONS,b:PARTITIONS` sends SyncGroup with an assignment per member. A
//!   trailing `!` adds the user data of a custom assignor. Any text without a dot is sent as it is,
//!   and stands for an assignment that cannot be parsed.
//!
//! `PARTITIONS` has the form `t.0.1+u.0`: partitions 0 and 1 of topic `t`, and partition 0 of `u`.

use bytes::{BufMut, Bytes, BytesMut};
use ottla_base::Uuid;
use ottla_base::schema::{Schema, Writer};

use super::args::Args;
use super::print;
use super::scripted_coordinator::ScriptedCoordinator;
use crate::command::*;
use crate::consumer_protocol::{Assignment, Subscription, TopicPartitions};

impl ScriptedCoordinator {
    pub(super) fn join(&mut self, args: &Args<'_>) -> JoinGroup {
        let version = args.number("v", 9);
        self.fresh_ids += 1;

        let metadata = encode_subscription(args);
        let protocols = if args.get("protocols").is_some() {
            args.list("protocols")
        } else {
            vec!["range"]
        };
        let protocol = |name: &&str| Protocol {
            name: (*name).to_owned(),
            metadata: metadata.clone(),
        };

        JoinGroup {
            group_id: args.text("group", "g"),
            member_id: self.member_id(args),
            group_instance_id: args.get("instance").map(str::to_owned),
            client_id: args.name().to_owned(),
            client_host: "/127.0.0.1".to_owned(),
            protocol_type: args.text("type", "consumer"),
            protocols: protocols.iter().map(protocol).collect(),
            session_timeout_ms: args.number("session", 10_000),
            rebalance_timeout_ms: args.number("rebalance", 60_000),
            reason: None,
            requires_known_member_id: version >= 4,
            supports_skipping_assignment: version >= 9,
            fresh_id: Uuid::from_u128(self.fresh_ids),
        }
    }

    pub(super) fn sync(&self, args: &Args<'_>) -> SyncGroup {
        SyncGroup {
            group_id: args.text("group", "g"),
            member_id: self.member_id(args),
            group_instance_id: args.get("instance").map(str::to_owned),
            generation_id: self.generation(args),
            protocol_type: args.get("type").map(str::to_owned),
            protocol_name: args.get("protocol").map(str::to_owned),
            assignments: args
                .list("assign")
                .into_iter()
                .map(|pair| self.member_assignment(pair))
                .collect(),
        }
    }

    /// Parses `name:assignment`, and returns the member id and the encoded assignment.
    fn member_assignment(&self, pair: &str) -> (String, Bytes) {
        let (name, value) = pair.split_once(':').expect("member:assignment");
        let id = self
            .clients
            .get(name)
            .map_or_else(|| print::long_id(name), |client| client.member_id.clone());
        (id, encode_assignment(value))
    }
}

fn encode_subscription(args: &Args<'_>) -> Bytes {
    if let Some(text) = args.get("metadata") {
        return Bytes::copy_from_slice(text.as_bytes());
    }

    let topics = args.get("topics").unwrap_or("t").split(',');
    let subscription = Subscription {
        topics: topics
            .filter(|topic| !topic.is_empty())
            .map(str::to_owned)
            .collect(),
        owned_partitions: parse_partitions(args.get("owns").unwrap_or_default()),
        rack_id: args.get("rack").map(str::to_owned),
        ..Subscription::default()
    };
    encode_with_version(&subscription, args.number("sub", 1))
}

fn encode_assignment(text: &str) -> Bytes {
    let (text, is_custom) = match text.strip_suffix('!') {
        Some(text) => (text, true),
        None => (text, false),
    };

    let lists_partitions = text.contains('.');
    if !lists_partitions {
        return Bytes::copy_from_slice(text.as_bytes());
    }

    let assignment = Assignment {
        assigned_partitions: parse_partitions(text),
        user_data: is_custom.then(|| Bytes::from_static(b"custom")),
    };
    encode_with_version(&assignment, 1)
}

/// Parses partitions such as `t.0.1+u.0`, or `-` for none.
fn parse_partitions(text: &str) -> Vec<TopicPartitions> {
    let topic = |text: &str| {
        let mut parts = text.split('.');
        TopicPartitions {
            topic: parts.next().unwrap_or_default().to_owned(),
            partitions: parts.map(|part| part.parse().expect("a number")).collect(),
        }
    };
    text.split('+')
        .filter(|topic| !topic.is_empty() && *topic != "-")
        .map(topic)
        .collect()
}

fn encode_with_version(message: &impl Schema, version: i16) -> Bytes {
    let mut writer = Writer::new();
    message.encode(&mut writer, version).expect("encodes");

    let mut out = BytesMut::new();
    out.put_i16(version);
    out.put_slice(&writer.into_bytes());
    out.freeze()
}
