//! DescribeCluster (60), versions 0-2: cluster id, brokers or controllers, and the node for admin
//! requests.
//!
//! Endpoint type 1 (brokers) is served on broker listeners, type 2 (controllers) on controller
//! listeners (KIP-919). Using the wrong one of the two returns MISMATCHED_ENDPOINT_TYPE
//! (INVALID_REQUEST in version 0, which has no type), any other type UNSUPPORTED_ENDPOINT_TYPE.
//! From version 2 on, fenced brokers are included on request (KIP-1073).
//!
//! Ottla's own clients can ask, with a [tagged field](ottla_wire::private_fields) that Kafka does
//! not have, for the incarnation ids of the nodes. A changed id shows that a node has restarted.

use bytes::Bytes;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::{BrokerId, DescribeClusterRequest, DescribeClusterResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_metadata::Image;
use ottla_wire::private_fields::{TAG, encode_incarnations};

use crate::authorizer::Operation;
use crate::conversions::text;
use crate::{Ctx, MaybeReady, endpoints, operations};

/// Endpoint types.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

pub fn handle(ctx: &Ctx, request: DescribeClusterRequest) -> MaybeReady<DescribeClusterResponse> {
    let is_controller = ctx.connection.listener.is_controller;

    // Listing brokers needs no permission, listing controllers needs ALTER.
    if is_controller && let Err(problem) = ctx.check_cluster(Operation::Alter) {
        return MaybeReady::Now(refused(problem.code, &problem.message));
    }

    let response = match (request.endpoint_type, is_controller) {
        (BROKERS, false) => brokers(ctx, &request),
        (CONTROLLERS, true) if !has_controller_registration(ctx) => refused(
            ErrorCode::UnsupportedVersion,
            "metadata.version is not known yet, or is too old for requests to controllers",
        ),
        (CONTROLLERS, true) => controllers(ctx, &request),
        (BROKERS, true) if ctx.api_version == 0 => refused(
            ErrorCode::InvalidRequest,
            "version 0 is not supported on a controller listener",
        ),
        (BROKERS, true) => refused(
            ErrorCode::MismatchedEndpointType,
            "The request was sent to an endpoint of type CONTROLLER, but we wanted an endpoint of \
             type BROKER",
        ),
        (CONTROLLERS, false) => refused(
            ErrorCode::MismatchedEndpointType,
            "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of \
             type CONTROLLER",
        ),
        _ => refused(ErrorCode::UnsupportedEndpointType, "unknown endpoint type"),
    };

    // Only successful responses contain the endpoint type of the request. Errors contain the
    // default type.
    MaybeReady::Now(match response.error_code {
        0 => response.with_endpoint_type(request.endpoint_type),
        _ => response,
    })
}

fn has_controller_registration(ctx: &Ctx) -> bool {
    let metadata_version = ctx.image().features.metadata_version();
    metadata_version.has_controller_registration()
}

/// Returns the brokers that have an endpoint for the listener of this connection.
fn brokers(ctx: &Ctx, request: &DescribeClusterRequest) -> DescribeClusterResponse {
    let image = ctx.image();
    let controller = endpoints::admin_target(ctx, &endpoints::alive(ctx, &image));
    let listed = endpoints::brokers(ctx, &image)
        .into_iter()
        .filter(|broker| !broker.fenced || request.include_fenced_brokers)
        .map(|broker| {
            DescribeClusterBroker::default()
                .with_broker_id(BrokerId(broker.id))
                .with_host(broker.host)
                .with_port(broker.port)
                .with_rack(broker.rack)
                .with_is_fenced(broker.fenced)
        });

    let mut response = DescribeClusterResponse::default();
    if request.unknown_tagged_fields.contains_key(&TAG)
        && ctx.authorize_cluster(Operation::Describe)
    {
        response
            .unknown_tagged_fields
            .insert(TAG, incarnations(&image));
    }

    let operations =
        operations::cluster_operations(ctx, request.include_cluster_authorized_operations);
    response
        .with_cluster_id(StrBytes::from_string(ctx.node.cluster_id.clone()))
        .with_controller_id(BrokerId(controller))
        .with_brokers(listed.collect())
        .with_cluster_authorized_operations(operations)
}

/// Encodes the incarnation ids of all registered nodes.
fn incarnations(image: &Image) -> Bytes {
    let controllers = image
        .controllers
        .values()
        .map(|node| (node.id, node.incarnation_id));
    let brokers = image
        .brokers
        .values()
        .map(|node| (node.id, node.incarnation_id));

    // For a combined node, the broker's id replaces the controller's. The broker registers later.
    encode_incarnations(&controllers.chain(brokers).collect())
}

/// Returns the registered controllers, each with its endpoint for the listener name of this
/// connection.
fn controllers(ctx: &Ctx, request: &DescribeClusterRequest) -> DescribeClusterResponse {
    let image = ctx.image();
    let listed = image.controllers.values().filter_map(|controller| {
        let endpoint = controller
            .endpoints
            .iter()
            .find(|endpoint| endpoint.name == ctx.connection.listener.name)?;
        let (host, port) = if controller.id == ctx.node.config.node_id {
            endpoints::own_controller(ctx)
        } else {
            (StrBytes::from_string(endpoint.host.clone()), endpoint.port)
        };

        let controller = DescribeClusterBroker::default().with_broker_id(BrokerId(controller.id));
        Some(controller.with_host(host).with_port(i32::from(port)))
    });

    DescribeClusterResponse::default()
        .with_cluster_id(StrBytes::from_string(ctx.node.cluster_id.clone()))
        .with_controller_id(BrokerId(ctx.node.controller.quorum().leader_id))
        .with_brokers(listed.collect())
        .with_cluster_authorized_operations(operations::cluster_operations(
            ctx,
            request.include_cluster_authorized_operations,
        ))
}

fn refused(error: ErrorCode, message: &str) -> DescribeClusterResponse {
    DescribeClusterResponse::default()
        .with_error_code(error.code())
        .with_error_message(Some(text(message)))
        .with_cluster_authorized_operations(operations::NOT_REQUESTED)
}
