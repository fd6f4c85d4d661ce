//! AlterConfigs (33), versions 0-2: replaces the whole configuration of a resource. Keys that are
//! not in the request are removed, except those with the prefix `ottla.balancer.`. They store the
//! state of Ottla's replica balancer, which other tools must not delete by accident.
//!
//! Deprecated in favour of IncrementalAlterConfigs, because concurrent clients overwrite each
//! other's changes. Old clients still use it. Broker loggers cannot be changed with this API.

use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::{AlterConfigsRequest, AlterConfigsResponse};

use super::validation::{
    Alteration, RequestedKey, RequestedResource, ResourceResult, alter, error_fields,
};
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: AlterConfigsRequest) -> MaybeReady<AlterConfigsResponse> {
    let alteration = Alteration {
        resources: request.resources.iter().map(requested_resource).collect(),
        validate_only: request.validate_only,
        replaces_all: true,
    };

    alter(ctx, alteration, |outcomes| {
        let responses = request
            .resources
            .into_iter()
            .zip(outcomes)
            .map(resource_response);
        AlterConfigsResponse::default().with_responses(responses.collect())
    })
}

fn requested_resource(resource: &AlterConfigsResource) -> RequestedResource {
    const SET: i8 = 0;
    let key = |config: &AlterableConfig| RequestedKey {
        name: config.name.to_string(),
        op: SET,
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
