//! GetTelemetrySubscriptions (71), version 0: returns the metrics that a client should push, and
//! the push interval.

use kafka_protocol::messages::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_base::ids::random_id;
use ottla_config::{Settings, keys};

use super::instance::TelemetryState;
use super::subscription::{ACCEPTED_CODECS, Subscription};
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: GetTelemetrySubscriptionsRequest,
) -> MaybeReady<GetTelemetrySubscriptionsResponse> {
    // A new client has no instance id yet, and the broker assigns one.
    let id = match request.client_instance_id {
        id if id.is_nil() => random_id(),
        id => id,
    };
    let subscription = Subscription::of_client(ctx, id);

    let now_ms = ctx.monotonic_ms();
    let admitted = TelemetryState::with(ctx, id, &subscription, |instance| {
        instance.admit_get(now_ms)
    });
    if let Err(error) = admitted {
        let response = GetTelemetrySubscriptionsResponse::default().with_error_code(error.code());
        return MaybeReady::Now(response);
    }

    let metrics = subscription
        .metrics
        .iter()
        .cloned()
        .map(StrBytes::from_string);
    let response = GetTelemetrySubscriptionsResponse::default()
        .with_error_code(ErrorCode::None.code())
        .with_client_instance_id(id)
        .with_subscription_id(subscription.id)
        .with_accepted_compression_types(ACCEPTED_CODECS.to_vec())
        .with_push_interval_ms(subscription.interval_ms)
        .with_telemetry_max_bytes(ctx.node.config.get(keys::TELEMETRY_MAX_BYTES))
        .with_delta_temporality(true)
        .with_requested_metrics(metrics.collect());
    MaybeReady::Now(response)
}
