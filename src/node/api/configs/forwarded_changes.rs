//! Forwards configuration changes to the active controller if that is another node. Changes that
//! this broker has handled itself, such as log levels, are not forwarded.

use std::collections::HashMap;

use kafka_protocol::messages::alter_configs_request as full;
use kafka_protocol::messages::incremental_alter_configs_request as incremental;
use kafka_protocol::messages::{AlterConfigsRequest, IncrementalAlterConfigsRequest};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_kraft::controller_client::Controllers;
use ottla_metadata::image::ConfigResource;
use ottla_metadata::{Image, Problem};

use super::balancer::with_current_keys;
use super::validation::{ChangeResults, ResourceChanges, SplitRequest};
use crate::conversions::text;
use crate::{Ctx, forwarding};

/// The result for one resource in the controller's response to either API.
struct ControllerResult {
    resource_type: i8,
    resource_name: StrBytes,
    error_code: i16,
    error_message: Option<StrBytes>,
}

/// Forwards the changes of an AlterConfigs request.
pub(super) async fn alter_configs(
    ctx: &Ctx,
    controllers: &Controllers,
    split: &SplitRequest,
    validate_only: bool,
) -> ChangeResults {
    let image = ctx.image();
    let resources = split
        .for_controller
        .iter()
        .map(|entry| full_resource(&image, entry));
    let request = AlterConfigsRequest::default()
        .with_resources(resources.collect())
        .with_validate_only(validate_only);

    let response = forwarding::call_controller(ctx, controllers, &request).await?;

    let results: Vec<_> = response
        .responses
        .into_iter()
        .map(|result| ControllerResult {
            resource_type: result.resource_type,
            resource_name: result.resource_name,
            error_code: result.error_code,
            error_message: result.error_message,
        })
        .collect();
    Ok(in_request_order(split, &results))
}

fn full_resource(image: &Image, entry: &ResourceChanges) -> full::AlterConfigsResource {
    // AlterConfigs deletes the keys that it omits. The `ottla.balancer.` keys must survive that,
    // also with an Apache Kafka controller, so their current values are added.
    let changes = with_current_keys(image, &entry.resource, &entry.changes);
    let configs = changes.iter().map(|change| {
        full::AlterableConfig::default()
            .with_name(text(&*change.key))
            .with_value(change.value.as_deref().map(text))
    });

    full::AlterConfigsResource::default()
        .with_resource_type(entry.resource.kind as i8)
        .with_resource_name(text(&*entry.resource.name))
        .with_configs(configs.collect())
}

/// Forwards the changes of an IncrementalAlterConfigs request.
pub(super) async fn incremental_alter_configs(
    ctx: &Ctx,
    controllers: &Controllers,
    split: &SplitRequest,
    validate_only: bool,
) -> ChangeResults {
    let resources = split.for_controller.iter().map(incremental_resource);
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(resources.collect())
        .with_validate_only(validate_only);

    let response = forwarding::call_controller(ctx, controllers, &request).await?;

    let results: Vec<_> = response
        .responses
        .into_iter()
        .map(|result| ControllerResult {
            resource_type: result.resource_type,
            resource_name: result.resource_name,
            error_code: result.error_code,
            error_message: result.error_message,
        })
        .collect();
    Ok(in_request_order(split, &results))
}

fn incremental_resource(entry: &ResourceChanges) -> incremental::AlterConfigsResource {
    let configs = entry.changes.iter().map(|change| {
        incremental::AlterableConfig::default()
            .with_name(text(&*change.key))
            .with_value(change.value.as_deref().map(text))
            .with_config_operation(change.op as i8)
    });

    incremental::AlterConfigsResource::default()
        .with_resource_type(entry.resource.kind as i8)
        .with_resource_name(text(&*entry.resource.name))
        .with_configs(configs.collect())
}

/// Sorts the controller's results into request order, which the controller does not preserve. A
/// missing result or an unknown error code becomes UNKNOWN_SERVER_ERROR.
fn in_request_order(
    split: &SplitRequest,
    results: &[ControllerResult],
) -> Vec<Result<(), Problem>> {
    let by_resource: HashMap<(i8, &str), &ControllerResult> = results
        .iter()
        .map(|result| ((result.resource_type, &*result.resource_name), result))
        .collect();

    let outcome = |resource: &ConfigResource| {
        let Some(result) = by_resource.get(&(resource.kind as i8, &*resource.name)) else {
            return Err(Problem::new(ErrorCode::UnknownServerError, ""));
        };

        let code = ErrorCode::from_code(result.error_code).unwrap_or(ErrorCode::UnknownServerError);
        let message = result.error_message.as_deref().unwrap_or_default();
        code.into_result()
            .map_err(|code| Problem::new(code, message))
    };

    split
        .for_controller
        .iter()
        .map(|entry| outcome(&entry.resource))
        .collect()
}
