//! BrokerHeartbeat (63), versions 0-2: a broker reports that it is alive, the metadata offset that
//! it has applied, and the state that it wants to enter. Version 1 adds the failed log directories,
//! version 2 the cordoned ones. Brokers of Ottla add a report in a tagged field, which lists for
//! example their damaged replicas and their full or hanging log directories
//! (`docs/developing/repair.md`).

use kafka_protocol::messages::BrokerHeartbeatResponse;
use ottla_kraft::controller_loop::ended_brokers::HeartbeatConnection;
use ottla_metadata::controller::{Heartbeat, ReplicaReport};
use ottla_wire::messages::broker_heartbeat::BrokerHeartbeatRequest;

use super::run_on_controller;
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: BrokerHeartbeatRequest) -> MaybeReady<BrokerHeartbeatResponse> {
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let broker_id = request.broker_id;
        let broker_epoch = request.broker_epoch;
        let result = run_on_controller(&ctx, move |controller, image, now_ms| {
            controller.heartbeat(image, &heartbeat(&request), now_ms)
        });

        match result.await {
            Ok(accepted) => {
                record_connection(&ctx, broker_id, broker_epoch);
                BrokerHeartbeatResponse::default()
                    .with_is_caught_up(accepted.is_caught_up)
                    .with_is_fenced(accepted.is_fenced)
                    .with_should_shut_down(accepted.should_shut_down)
            }
            Err(problem) => BrokerHeartbeatResponse::default().with_error_code(problem.code.code()),
        }
    })
}

/// Associates the connection with the broker. When it closes, the controller checks whether the
/// broker's process has ended, instead of waiting for its session to expire.
fn record_connection(ctx: &Ctx, broker_id: i32, broker_epoch: i64) {
    if let Ok(controller) = ctx.node.controller.local_handle() {
        let state = &ctx.connection.state;
        state.with(|connection: &mut HeartbeatConnection| {
            connection.record(controller, broker_id, broker_epoch)
        });
    }
}

fn heartbeat(request: &BrokerHeartbeatRequest) -> Heartbeat {
    Heartbeat {
        broker_id: request.broker_id,
        broker_epoch: request.broker_epoch,
        current_metadata_offset: request.current_metadata_offset,
        want_fence: request.want_fence,
        want_shut_down: request.want_shut_down,
        offline_log_dirs: request.offline_log_dirs.clone(),
        cordoned_log_dirs: request.cordoned_log_dirs.clone(),
        report: request
            .ottla_replica_report
            .as_deref()
            .and_then(ReplicaReport::from_bytes),
    }
}
