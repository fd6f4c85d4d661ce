//! AlterClientQuotas (49), versions 0-1: sets and removes quotas. Each entity succeeds or fails
//! independently.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::alter_client_quotas_request::EntryData;
use kafka_protocol::messages::alter_client_quotas_response::{
    EntityData, EntryData as ResponseEntry,
};
use kafka_protocol::messages::{AlterClientQuotasRequest, AlterClientQuotasResponse};
use ottla_metadata::controller::{Problem, QuotaChange};
use ottla_metadata::image::QuotaEntity;
use tokio::net::lookup_host;

use crate::authorizer::Operation;
use crate::conversions::{message, text};
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: AlterClientQuotasRequest,
) -> MaybeReady<AlterClientQuotasResponse> {
    let changes: Vec<QuotaChange> = request.entries.iter().map(change).collect();
    if let Err(problem) = ctx.check_cluster(Operation::AlterConfigs) {
        return MaybeReady::Now(refused(&request.entries, &problem));
    }

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        // Host names are resolved in advance, because the controller cannot wait for DNS.
        let unknown = unknown_hosts(&changes).await;
        let is_host = move |name: &str| !unknown.contains(name);

        let written = ctx
            .node
            .controller
            .write(move |controller, image, _now_ms| {
                controller.alter_client_quotas(image, changes, is_host, request.validate_only)
            });

        match written.await {
            Ok(results) => {
                let results = results
                    .into_iter()
                    .map(|(entity, result)| response_entry(entity.parts(), result));
                AlterClientQuotasResponse::default().with_entries(results.collect())
            }
            Err(code) => refused(&request.entries, &Problem::new(code, code.name())),
        }
    })
}

/// Returns the type and name of each part of the entity. The default entity of a type has no name.
fn entity_parts(entry: &EntryData) -> impl Iterator<Item = (String, Option<String>)> {
    entry.entity.iter().map(|part| {
        let name = part.entity_name.as_ref().map(|name| name.to_string());
        (part.entity_type.to_string(), name)
    })
}

/// If an entity type occurs twice, the last one is used, as in Kafka.
fn change(entry: &EntryData) -> QuotaChange {
    let parts: BTreeMap<String, Option<String>> = entity_parts(entry).collect();
    let quotas = entry.ops.iter().map(|op| {
        let value = if op.remove { None } else { Some(op.value) };
        (op.key.to_string(), value)
    });

    QuotaChange {
        entity: QuotaEntity::new(parts.into_iter().collect()),
        quotas: quotas.collect(),
    }
}

/// Returns the host names of `ip` entities that cannot be resolved.
async fn unknown_hosts(changes: &[QuotaChange]) -> BTreeSet<String> {
    let hosts = changes
        .iter()
        .flat_map(|change| change.entity.parts())
        .filter(|(kind, _)| kind == "ip")
        .filter_map(|(_, name)| name.as_deref());

    let mut unknown = BTreeSet::new();
    for host in hosts {
        // The lookup requires a port, but its value does not matter.
        let is_known = match lookup_host((host, 0)).await {
            Ok(mut addresses) => addresses.next().is_some(),
            Err(_) => false,
        };
        if !is_known {
            unknown.insert(host.to_owned());
        }
    }
    unknown
}

/// Returns a response in which every entry has the same error.
fn refused(entries: &[EntryData], problem: &Problem) -> AlterClientQuotasResponse {
    let responses = entries.iter().map(|entry| {
        let entity: Vec<_> = entity_parts(entry).collect();
        response_entry(&entity, Err(problem.clone()))
    });
    AlterClientQuotasResponse::default().with_entries(responses.collect())
}

fn response_entry(
    entity: &[(String, Option<String>)],
    result: Result<(), Problem>,
) -> ResponseEntry {
    let parts = entity.iter().map(|(kind, name)| {
        EntityData::default()
            .with_entity_type(text(kind.as_str()))
            .with_entity_name(name.as_deref().map(text))
    });
    let response = ResponseEntry::default()
        .with_entity(parts.collect())
        .with_error_message(None);

    match result {
        Ok(()) => response,
        Err(problem) => response
            .with_error_code(problem.code.code())
            .with_error_message(message(&problem.message)),
    }
}
