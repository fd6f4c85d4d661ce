//! Hand-written encoder for Produce responses, versions 3 to 13.
//!
//! Optional tagged fields (version 9 and newer) are omitted if they have their default value.

use ottla_base::ErrorCode;
use ottla_wire::{Body, ResponseWriter};

use super::partition_lookup;
use super::produce_partition::{Failure, ProducePartition, State};
use crate::endpoints::Endpoint;

/// First versions that contain the named field. Flexible versions have compact lengths and tagged
/// fields.
const LOG_START_FROM: i16 = 5;
const RECORD_ERRORS_FROM: i16 = 8;
const FLEXIBLE_FROM: i16 = 9;
const TOPIC_IDS_FROM: i16 = 13;

/// Encodes the response body in the version of the request. Adjacent partitions of the same topic
/// are written as one topic entry.
pub(super) fn encode(
    partitions: &[ProducePartition],
    endpoints: &[Endpoint],
    version: i16,
) -> Body {
    let mut out = ResponseWriter::new(version >= FLEXIBLE_FROM);
    let topics = || partitions.chunk_by(|one, next| one.topic == next.topic);

    out.length(topics().count());
    for partitions in topics() {
        if let Some(first) = partitions.first() {
            out.topic(&first.topic, version >= TOPIC_IDS_FROM);
        }

        out.length(partitions.len());
        for partition in partitions {
            write_partition(&mut out, partition, version);
        }

        out.tags(0);
    }

    out.throttle_time();
    partition_lookup::write_endpoints(&mut out, endpoints);
    out.finish()
}

fn write_partition(out: &mut ResponseWriter, partition: &ProducePartition, version: i16) {
    let (error, appended, failure) = match &partition.state {
        State::Appended(_, info) => (ErrorCode::None, Some(info), None),
        State::Failed(failure) => (failure.code, None, Some(failure)),
        // The response is sent although the append has not run yet.
        State::Pending(_) | State::Queued(..) => (ErrorCode::RequestTimedOut, None, None),
    };

    out.i32(partition.index);
    out.i16(error.code());
    // The base offset and the log append time. Offsets and times that are unknown are -1.
    out.i64(appended.map_or(-1, |info| info.first_offset));
    out.i64(appended.map_or(-1, |info| info.log_append_time_ms));

    if version >= LOG_START_FROM {
        let log_start_offset = match appended {
            Some(info) => info.log_start_offset,
            None => failure.map_or(-1, |failure| failure.log_start_offset),
        };
        out.i64(log_start_offset);
    }
    if version >= RECORD_ERRORS_FROM {
        write_errors(out, failure);
    }

    // Tagged field 0 is the current leader. The caller sets it only for versions that have the
    // field.
    match failure.and_then(|failure| failure.current_leader) {
        Some(leader) => {
            out.tags(1);
            partition_lookup::write_leader(out, 0, leader);
        }
        None => out.tags(0),
    }
}

/// Writes the errors of individual records, and the error message of the partition.
fn write_errors(out: &mut ResponseWriter, failure: Option<&Failure>) {
    let errors = failure.map_or(&[][..], |failure| &failure.record_errors);
    out.length(errors.len());
    for error in errors {
        out.i32(error.index);
        out.text(Some(&error.message));
        out.tags(0);
    }

    out.text(failure.and_then(|failure| failure.message.as_deref()));
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::messages::produce_response::{
        BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
        TopicProduceResponse,
    };
    use kafka_protocol::messages::{BrokerId, ProduceResponse, TopicName};
    use kafka_protocol::protocol::{Encodable, StrBytes};
    use ottla_base::Uuid;
    use ottla_replica::test_node::TestNode;
    use ottla_storage::AppendInfo;
    use ottla_storage::batch::RecordError;
    use ottla_wire::{ThrottleField, TopicKey};

    use super::*;

    const LEADER_HINT_FROM: i16 = 10;

    fn topic(n: u128, version: i16) -> TopicKey {
        if version >= TOPIC_IDS_FROM {
            TopicKey::Id(Uuid::from_u128(n))
        } else {
            TopicKey::Name(StrBytes::from_string(format!("t{n}")))
        }
    }

    /// Two partitions of one topic, one appended and one failed with all optional fields set, and
    /// one partition of another topic.
    fn partitions(version: i16) -> Vec<ProducePartition> {
        let info = AppendInfo {
            first_offset: 11,
            last_offset: 12,
            log_append_time_ms: 13,
            log_start_offset: 14,
            duplicate: false,
            leader_epoch: 0,
            flush_due: false,
        };
        let refused = Failure {
            code: ErrorCode::NotLeaderOrFollower,
            log_start_offset: 15,
            record_errors: vec![RecordError {
                index: 16,
                message: "bad".into(),
            }],
            message: Some("refused".into()),
            current_leader: (version >= LEADER_HINT_FROM).then_some((17, 18)),
            invalid: None,
        };

        let (_node, partition) = TestNode::with_leader();
        let states = [
            (1, State::Appended(partition, info)),
            (1, State::Failed(refused)),
            (2, State::Failed(ErrorCode::CorruptMessage.into())),
        ];
        let partition = |(index, (n, state))| ProducePartition {
            topic: topic(n, version),
            index,
            state,
            summary: Default::default(),
        };
        (0..).zip(states).map(partition).collect()
    }

    fn generated(version: i16) -> ProduceResponse {
        let appended = PartitionProduceResponse::default()
            .with_index(0)
            .with_base_offset(11)
            .with_log_append_time_ms(13)
            .with_log_start_offset(14);
        let failed = |index, code: ErrorCode| {
            PartitionProduceResponse::default()
                .with_index(index)
                .with_error_code(code.code())
                .with_base_offset(-1)
                .with_log_append_time_ms(-1)
        };

        let mut refused = failed(1, ErrorCode::NotLeaderOrFollower)
            .with_log_start_offset(15)
            .with_record_errors(vec![
                BatchIndexAndErrorMessage::default()
                    .with_batch_index(16)
                    .with_batch_index_error_message(Some(StrBytes::from_static_str("bad"))),
            ])
            .with_error_message(Some(StrBytes::from_static_str("refused")));
        if version >= LEADER_HINT_FROM {
            refused.current_leader = LeaderIdAndEpoch::default()
                .with_leader_id(BrokerId(17))
                .with_leader_epoch(18);
        }

        let topic_response = |n: u128, partitions| {
            let response = TopicProduceResponse::default().with_partition_responses(partitions);
            match topic(n, version) {
                TopicKey::Name(name) => response.with_name(TopicName(name)),
                TopicKey::Id(id) => response.with_topic_id(id),
            }
        };
        ProduceResponse::default().with_responses(vec![
            topic_response(1, vec![appended, refused]),
            topic_response(2, vec![failed(2, ErrorCode::CorruptMessage)]),
        ])
    }

    #[test]
    fn every_version_is_written_as_the_generated_type_writes_it() {
        for version in 3..=13 {
            let mut endpoints = Vec::new();
            let mut expected = generated(version);
            if version >= LEADER_HINT_FROM {
                endpoints.push(Endpoint {
                    id: 17,
                    host: StrBytes::from_static_str("here"),
                    port: 9092,
                    rack: Some(StrBytes::from_static_str("r")),
                    fenced: false,
                });
                expected.node_endpoints = vec![
                    NodeEndpoint::default()
                        .with_node_id(BrokerId(17))
                        .with_host(StrBytes::from_static_str("here"))
                        .with_port(9092)
                        .with_rack(Some(StrBytes::from_static_str("r"))),
                ];
            }

            let mut body = encode(&partitions(version), &endpoints, version);
            expected.throttle_time_ms = 12_345;
            ThrottleField::Since(0).set(&mut body, version, 12_345);
            let written: Vec<u8> = body
                .chunks()
                .iter()
                .flat_map(|chunk| chunk.memory().unwrap().to_vec())
                .collect();

            let mut bytes = BytesMut::new();
            expected.encode(&mut bytes, version).unwrap();
            assert_eq!(written, bytes, "version {version}");
        }
    }
}
