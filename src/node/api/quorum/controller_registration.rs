//! ControllerRegistration (70), version 0: a controller registers its endpoints and supported
//! features (KIP-919).

use kafka_protocol::messages::{ControllerRegistrationRequest, ControllerRegistrationResponse};
use ottla_base::ErrorCode;
use ottla_metadata::image::{Endpoint, FeatureRange};
use ottla_metadata::records::RegisterControllerRecord;
use ottla_metadata::{Image, Problem};

use crate::brokers::run_on_controller;
use crate::conversions::message;
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: ControllerRegistrationRequest,
) -> MaybeReady<ControllerRegistrationResponse> {
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let own_id = ctx.node.config.node_id;
        let registered = run_on_controller(&ctx, move |controller, image, _| {
            validate(image, own_id, request.controller_id)?;
            Ok(controller.register_controller(image, record(request)))
        });

        match registered.await {
            Ok(()) => ControllerRegistrationResponse::default(),
            Err(problem) => ControllerRegistrationResponse::default()
                .with_error_code(problem.code.code())
                .with_error_message(message(&problem.message)),
        }
    })
}

fn validate(image: &Image, own_id: i32, id: i32) -> Result<(), Problem> {
    // The active controller registers itself when it is elected, without a request. A request with
    // its id therefore comes from another process.
    if id == own_id {
        let message = "The active controller itself has that id.";
        return Err(Problem::new(ErrorCode::InvalidRegistration, message));
    }

    let metadata_version = image.features.metadata_version();
    if !metadata_version.has_controller_registration() {
        let message = "The current MetadataVersion is too old to support controller registrations.";
        return Err(Problem::new(ErrorCode::UnsupportedVersion, message));
    }

    Ok(())
}

fn record(request: ControllerRegistrationRequest) -> RegisterControllerRecord {
    let endpoints = request.listeners.into_iter().map(|listener| Endpoint {
        name: listener.name.to_string(),
        host: listener.host.to_string(),
        port: listener.port,
        security_protocol: listener.security_protocol,
    });
    let features = request.features.into_iter().map(|feature| FeatureRange {
        name: feature.name.to_string(),
        min_supported_version: feature.min_supported_version,
        max_supported_version: feature.max_supported_version,
    });

    RegisterControllerRecord {
        controller_id: request.controller_id,
        incarnation_id: request.incarnation_id,
        zk_migration_ready: false,
        end_points: endpoints.collect(),
        features: features.collect(),
    }
}
