//! UnregisterBroker (64), version 0: removes the registration of a decommissioned broker.

use kafka_protocol::messages::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use ottla_metadata::Problem;

use crate::authorizer::Operation;
use crate::conversions::message;
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: UnregisterBrokerRequest) -> MaybeReady<UnregisterBrokerResponse> {
    let broker_id = request.broker_id.0;
    if let Err(problem) = ctx.check_cluster(Operation::Alter) {
        return MaybeReady::Now(response(Err(problem)));
    }

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let controller = &ctx.node.controller;
        let write = controller
            .try_write(move |c, image, now_ms| c.unregister_broker(image, broker_id, now_ms));
        response(write.await)
    })
}

fn response(result: Result<(), Problem>) -> UnregisterBrokerResponse {
    match result {
        Ok(()) => UnregisterBrokerResponse::default(),
        Err(problem) => UnregisterBrokerResponse::default()
            .with_error_code(problem.code.code())
            .with_error_message(message(&problem.message)),
    }
}
