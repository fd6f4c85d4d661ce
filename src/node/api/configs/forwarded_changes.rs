//! Forwards configuration changes to the active controller if that is another node. Changes that
//! this broker has handled itself, such as log levels, are not forwarded.

use std::collections::HashMap;

use kafka_protocol::messages::alter_configs_request as full;
use kafka_protocol::messages::incremental_alter_configs_request as incremental;
use kafka_protocol::messages::{AlterConfigsRequest, IncrementalAlterConfigsRequest};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_kraft::controller_client::Controllers;
use ottla_metadata::Problem;
use ottla_metadata::image::ConfigResource;

use super::balancer::with_current_keys;
use super::validation::{ChangeResults, SplitRequest};
use crate::conversions::text;
use crate::{Ctx, forwarding};

/// Resource type, resource name, error code and message of a result.
type ControllerResult = (i8, StrBytes, i16, Option<StrBytes>);

/// Builds the resources to forward for one of the two APIs. Their configuration entries differ in
/// the fields besides name and value.
macro_rules! resources {
    ($api:ident, $resources:expr, |$config:ident, $change:ident| $more:expr) => {{
        let resources = $resources.iter().map(|(_, name, changes)| {
            let configs = changes.iter().map(|$change| {
                let $config = $api::AlterableConfig::default()
                    .with_name(text(&*$change.key))
                    .with_value($change.value.as_deref().map(text));
                $more
            });
            $api::AlterConfigsResource::default()
                .with_resource_type(name.kind as i8)
                .with_resource_name(text(&*name.name))
                .with_configs(configs.collect())
        });
        resources.collect()
    }};
}

pub(super) async fn replace(
    ctx: &Ctx,
    controllers: &Controllers,
    sorted: &SplitRequest,
    validate_only: bool,
) -> ChangeResults {
    let image = ctx.image();
    let completed = sorted.for_controller.iter();
    let completed = completed
        .map(|(index, name, changes)| (index, name, with_current_keys(&image, name, changes)));
    let completed: Vec<_> = completed.collect();
    let request = AlterConfigsRequest::default()
        .with_resources(resources!(full, completed, |config, change| config))
        .with_validate_only(validate_only);
    let response = forwarding::call_controller(ctx, controllers, &request).await?;
    let results = response.responses.into_iter();
    let results = results.map(|r| {
        (
            r.resource_type,
            r.resource_name,
            r.error_code,
            r.error_message,
        )
    });
    Ok(in_order(sorted, &results.collect::<Vec<_>>()))
}

pub(super) async fn change_some(
    ctx: &Ctx,
    controllers: &Controllers,
    sorted: &SplitRequest,
    validate_only: bool,
) -> ChangeResults {
    let with_operation = resources!(incremental, sorted.for_controller, |config, change| {
        config.with_config_operation(change.op as i8)
    });
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(with_operation)
        .with_validate_only(validate_only);
    let response = forwarding::call_controller(ctx, controllers, &request).await?;
    let results = response.responses.into_iter();
    let results = results.map(|r| {
        (
            r.resource_type,
            r.resource_name,
            r.error_code,
            r.error_message,
        )
    });
    Ok(in_order(sorted, &results.collect::<Vec<_>>()))
}

/// Sorts the controller's results into request order, which the controller does not preserve.
fn in_order(sorted: &SplitRequest, results: &[ControllerResult]) -> Vec<Result<(), Problem>> {
    let by_resource = results
        .iter()
        .map(|(kind, name, code, words)| ((*kind, &**name), (*code, words)));
    let by_resource: HashMap<(i8, &str), (i16, &Option<StrBytes>)> = by_resource.collect();
    let result = |resource: &ConfigResource| {
        let (code, words) = match by_resource.get(&(resource.kind as i8, &*resource.name)) {
            Some((code, words)) => (*code, words.as_deref().unwrap_or_default()),
            None => (ErrorCode::UnknownServerError.code(), ""),
        };
        let code = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
        code.into_result().map_err(|code| Problem::new(code, words))
    };
    sorted
        .for_controller
        .iter()
        .map(|(_, resource, _)| result(resource))
        .collect()
}
