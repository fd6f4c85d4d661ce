//! WriteTxnMarkers, versions 1-2: a transaction coordinator writes transaction markers to
//! partitions that this broker leads.
//!
//! Version 2 adds the transaction version. From `transaction.version` 2 on, the epoch of the marker
//! must be greater than that of the transaction (KIP-1228). The coordinator on this node uses the
//! same code without a request.
//!
//! The response contains each producer once, even if the request ends several of its transactions.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{ProducerId, WriteTxnMarkersResponse};
use ottla_base::{ErrorCode, TopicPartition};
use ottla_coordinator_runtime::{MarkerWriter, TxnMarker};
use ottla_storage::batch::control::EndTxn;
use ottla_wire::messages::write_txn_markers::{WritableTxnMarker, WriteTxnMarkersRequest};

use crate::authorizer::Operation;
use crate::conversions::topic_name;
use crate::topics::group_by_topic;
use crate::{Ctx, MaybeReady};

/// Results of one producer, by topic and partition.
type Results = BTreeMap<Arc<str>, BTreeMap<i32, ErrorCode>>;

pub fn handle(ctx: &Ctx, request: WriteTxnMarkersRequest) -> MaybeReady<WriteTxnMarkersResponse> {
    // ALTER permission is also sufficient, because administrators use this request to abort hanging
    // transactions.
    let is_allowed =
        ctx.allows_on_cluster(Operation::Alter) || ctx.authorize_cluster(Operation::ClusterAction);
    if !is_allowed {
        return MaybeReady::later(async move { response(refuse_all(&request.markers)) });
    }

    let writer = ctx.node.markers.clone();
    MaybeReady::later(async move { response(write_all(&writer, request.markers).await) })
}

/// Writes the markers one by one, because the markers of a producer must stay in order.
async fn write_all(
    writer: &MarkerWriter,
    markers: Vec<WritableTxnMarker>,
) -> BTreeMap<i64, Results> {
    let mut by_producer = BTreeMap::new();
    for marker in markers {
        let partitions = partitions(&marker);
        let errors = writer.write(txn_marker(&marker), &partitions).await;
        add_results(&mut by_producer, marker.producer_id, partitions, errors);
    }
    by_producer
}

/// Returns the results for a client that is not authorized.
fn refuse_all(markers: &[WritableTxnMarker]) -> BTreeMap<i64, Results> {
    let mut by_producer = BTreeMap::new();
    for marker in markers {
        let partitions = partitions(marker);
        let errors = vec![ErrorCode::ClusterAuthorizationFailed; partitions.len()];
        add_results(&mut by_producer, marker.producer_id, partitions, errors);
    }
    by_producer
}

/// Adds the results of one marker: one error for each partition.
fn add_results(
    by_producer: &mut BTreeMap<i64, Results>,
    producer_id: i64,
    partitions: Vec<TopicPartition>,
    errors: Vec<ErrorCode>,
) {
    for (topic, errors) in group_by_topic(partitions.into_iter().zip(errors)) {
        let results = by_producer.entry(producer_id).or_default();
        results.entry(topic).or_default().extend(errors);
    }
}

fn txn_marker(marker: &WritableTxnMarker) -> TxnMarker {
    let kind = if marker.transaction_result {
        EndTxn::Commit
    } else {
        EndTxn::Abort
    };

    TxnMarker {
        producer_id: marker.producer_id,
        producer_epoch: marker.producer_epoch,
        kind,
        coordinator_epoch: marker.coordinator_epoch,
        transaction_version: marker.transaction_version.into(),
    }
}

fn partitions(marker: &WritableTxnMarker) -> Vec<TopicPartition> {
    let mut partitions = Vec::new();
    for topic in &marker.topics {
        let name: Arc<str> = topic.name.as_str().into();
        for index in &topic.partition_indexes {
            partitions.push(TopicPartition::new(name.clone(), *index));
        }
    }
    partitions
}

fn response(by_producer: BTreeMap<i64, Results>) -> WriteTxnMarkersResponse {
    let partition = |(index, error): (i32, ErrorCode)| {
        WritableTxnMarkerPartitionResult::default()
            .with_partition_index(index)
            .with_error_code(error.code())
    };
    let topic = |(name, partitions): (Arc<str>, BTreeMap<i32, ErrorCode>)| {
        WritableTxnMarkerTopicResult::default()
            .with_name(topic_name(&name))
            .with_partitions(partitions.into_iter().map(partition).collect())
    };

    let markers = by_producer.into_iter().map(|(producer_id, results)| {
        WritableTxnMarkerResult::default()
            .with_producer_id(ProducerId(producer_id))
            .with_topics(results.into_iter().map(topic).collect())
    });
    WriteTxnMarkersResponse::default().with_markers(markers.collect())
}
