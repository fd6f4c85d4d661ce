//! IncrementalAlterConfigs (44), versions 0-1: sets, deletes, appends to and subtracts from
//! individual keys (KIP-339).
//!
//! The broker validates broker configurations and applies log levels. The controller validates and
//! writes everything else. Each resource succeeds or fails independently, unless an operation is
//! unknown. `validate_only` changes nothing.

use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};

use super::validation::{
    Alteration, RequestedKey, RequestedResource, ResourceResult, alter, error_fields,
};
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: IncrementalAlterConfigsRequest,
) -> MaybeReady<IncrementalAlterConfigsResponse> {
    let alteration = Alteration {
        resources: request.resources.iter().map(requested_resource).collect(),
        validate_only: request.validate_only,
        replaces_all: false,
    };

    alter(ctx, alteration, |outcomes| {
        let responses = request
            .resources
            .into_iter()
            .zip(outcomes)
            .map(resource_response);
        IncrementalAlterConfigsResponse::default().with_responses(responses.collect())
    })
}

fn requested_resource(resource: &AlterConfigsResource) -> RequestedResource {
    let key = |config: &AlterableConfig| RequestedKey {
        name: config.name.to_string(),
        op: config.config_operation,
        value: config.value.as_ref().map(ToString::to_string),
    };

    RequestedResource {
        kind: resource.resource_type,
        name: resource.resource_name.to_string(),
        keys: resource.configs.iter().map(key).collect(),
    }
}

fn resource_response(
    (resource, outcome): (AlterConfigsResource, ResourceResult),
) -> AlterConfigsResourceResponse {
    let (code, message) = error_fields(outcome);
    AlterConfigsResourceResponse::default()
        .with_resource_type(resource.resource_type)
        .with_resource_name(resource.resource_name)
        .with_error_code(code)
        .with_error_message(message)
}
