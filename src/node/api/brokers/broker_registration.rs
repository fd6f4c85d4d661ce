//! BrokerRegistration (62), versions 0-4: registers a broker, which is fenced at first. The
//! response contains the broker epoch. Version 2 adds the log directories, version 3 the broker
//! epoch of the last clean shutdown.

use kafka_protocol::messages::{BrokerRegistrationRequest, BrokerRegistrationResponse};
use ottla_base::ErrorCode;
use ottla_metadata::Problem;
use ottla_metadata::controller::RegisterBroker;
use ottla_metadata::image::{Endpoint, FeatureRange};
use tracing::warn;

use super::run_on_controller;
use crate::{Ctx, MaybeReady, Node};

pub fn handle(
    ctx: &Ctx,
    request: BrokerRegistrationRequest,
) -> MaybeReady<BrokerRegistrationResponse> {
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let broker_id = request.broker_id.0;
        let node = ctx.node.clone();
        let registered = run_on_controller(&ctx, move |controller, image, now_ms| {
            check(&node, &request)?;
            controller.register_broker(image, &registration(request), now_ms)
        });

        match registered.await {
            Ok(epoch) => BrokerRegistrationResponse::default().with_broker_epoch(epoch),
            Err(problem) => {
                // The response has no field for an error message.
                warn!(broker_id, %problem, "broker registration rejected");
                BrokerRegistrationResponse::default()
                    .with_error_code(problem.code.code())
                    .with_broker_epoch(-1)
            }
        }
    })
}

/// Runs the checks that depend on the configuration of this node instead of the metadata.
fn check(node: &Node, request: &BrokerRegistrationRequest) -> Result<(), Problem> {
    if *request.cluster_id != *node.cluster_id {
        let message = format!(
            "Expected cluster ID {}, but got cluster ID {}",
            node.cluster_id, &*request.cluster_id
        );
        return Err(Problem::new(ErrorCode::InconsistentClusterId, message));
    }

    // Brokers and controllers share one id space, so another broker must not use the id of this
    // controller. With several controllers, the broker in this process also registers through this
    // API, with the same id.
    let is_only_controller = node.controller.remote_controllers().is_none();
    if request.broker_id.0 == node.config.node_id && is_only_controller {
        let message = "The controller itself has that id.";
        return Err(Problem::new(
            ErrorCode::DuplicateBrokerRegistration,
            message,
        ));
    }

    if node.config.is_broker
        && let Some(why) = &node.unreachable_peers
    {
        let message =
            format!("This node is also a broker and cannot connect to the other brokers: {why}");
        return Err(Problem::new(ErrorCode::InvalidRegistration, message));
    }

    if request.is_migrating_zk_broker {
        let message = "Controller does not support registering ZK brokers.";
        return Err(Problem::new(ErrorCode::BrokerIdNotRegistered, message));
    }

    Ok(())
}

fn registration(request: BrokerRegistrationRequest) -> RegisterBroker {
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

    RegisterBroker {
        broker_id: request.broker_id.0,
        incarnation_id: request.incarnation_id,
        endpoints: endpoints.collect(),
        features: features.collect(),
        rack: request.rack.map(|rack| rack.to_string()),
        log_dirs: request.log_dirs,
        previous_broker_epoch: request.previous_broker_epoch,
        is_migrating_zk_broker: false,
    }
}
