//! `/api/topics` and `/api/topics/NAME`: topics with their size, replicas and traffic.
//!
//! Sizes, offsets and counters describe the replicas on this node. Counters only increase, so clients can calculate
//! rates from two responses.

use std::collections::HashMap;

use ottla_api::Ctx;
use ottla_api::authorizer::{Operation, Resource};
use ottla_api::configs::console_view;
use ottla_base::ids::is_internal_topic;
use ottla_metadata::Image;
use ottla_metadata::image::{Partition as State, Topic};
use serde_json::{Value, json};

use super::{Problem, entries};
use crate::metrics::PartitionMetrics;

pub fn list(ctx: &Ctx) -> Value {
    let image = ctx.image();
    let mut metrics: HashMap<_, Vec<PartitionMetrics>> = HashMap::new();
    for partition in PartitionMetrics::of_all(&ctx.node).0 {
        metrics.entry(partition.topic_id).or_default().push(partition);
    }
    let may_see =
        |topic: &&std::sync::Arc<Topic>| ctx.allows(Operation::Describe, Resource::Topic, &topic.name);
    let topics = image.topics.iter().filter(may_see).map(|topic| {
        let here = metrics.get(&topic.id).map(Vec::as_slice).unwrap_or_default();
        summary(&image, topic, here)
    });
    json!({ "now_ms": ctx.now_ms(), "topics": topics.collect::<Vec<_>>() })
}

fn summary(image: &Image, topic: &Topic, here: &[PartitionMetrics]) -> Value {
    let count =
        |is_so: &dyn Fn(&State) -> bool| topic.partitions.values().filter(|state| is_so(state)).count();
    let replicas = topic.partitions.values().map(|state| state.replicas.len());
    let led = || here.iter().filter(|partition| partition.is_leader);
    let configs = image
        .configs
        .get(&ottla_metadata::image::ConfigResource::topic(&*topic.name));
    json!({
        "name": &*topic.name,
        "id": topic.id.to_string(),
        "is_internal": is_internal_topic(&topic.name),
        "partitions": topic.partitions.len(),
        "replicas": replicas.max().unwrap_or(0),
        "under_replicated": count(&|state| state.isr.len() < state.replicas.len()),
        "offline": count(&|state| state.leader < 0),
        "size_bytes": here.iter().map(|partition| partition.size_bytes).sum::<u64>(),
        "records": led().map(|partition| partition.high_watermark - partition.log_start).sum::<i64>(),
        "led_partitions": led().count(),
        "messages_in": here.iter().map(|partition| partition.traffic.messages_in).sum::<u64>(),
        "bytes_in": here.iter().map(|partition| partition.traffic.bytes_in).sum::<u64>(),
        "bytes_out": here.iter().map(|partition| partition.traffic.bytes_out).sum::<u64>(),
        "configs": configs.iter().count(),
    })
}

pub fn get(ctx: &Ctx, name: &str) -> Result<Value, Problem> {
    if !ctx.authorize(Operation::Describe, Resource::Topic, name) {
        return Err(ottla_base::ErrorCode::TopicAuthorizationFailed.into());
    }
    let image = ctx.image();
    let topic = image.topics.by_name(name);
    let topic = topic.ok_or(ottla_base::ErrorCode::UnknownTopicOrPartition)?;
    let here = PartitionMetrics::of_topic(&ctx.node, topic);
    let partitions = topic.partitions.iter().map(|(index, state)| {
        let own = here.binary_search_by_key(index, |partition| partition.index);
        let own = own.ok().and_then(|at| here.get(at));
        json!({
            "partition": index,
            "leader": state.leader,
            "leader_epoch": state.leader_epoch,
            "replicas": state.replicas,
            "isr": state.isr,
            "log_start": own.map(|own| own.log_start),
            "log_end": own.map(|own| own.log_end),
            "high_watermark": own.map(|own| own.high_watermark),
            "size_bytes": own.map(|own| own.size_bytes),
            "segments": own.map(|own| own.segments),
        })
    });
    // A principal that may describe a topic may lack the permission to read its configuration.
    let configs = console_view::of_topic(ctx, name).ok();
    Ok(json!({
        "now_ms": ctx.now_ms(),
        "topic": summary(&image, topic, &here),
        "partitions": partitions.collect::<Vec<_>>(),
        "configs": configs.map(|configs| entries(&configs)),
    }))
}
