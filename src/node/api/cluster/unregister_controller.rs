//! UnregisterController (94), version 0: removes the registration of a decommissioned controller
//! (KIP-1312), so that its supported feature levels no longer limit upgrades.

use ottla_base::ErrorCode;
use ottla_metadata::Problem;
use ottla_wire::messages::unregister_controller::{
    UnregisterControllerRequest, UnregisterControllerResponse,
};

use crate::authorizer::Operation;
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: UnregisterControllerRequest,
) -> MaybeReady<UnregisterControllerResponse> {
    if let Err(problem) = ctx.check_cluster(Operation::Alter) {
        return MaybeReady::Now(response(Err(problem)));
    }

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let controller = &ctx.node.controller;
        let write = controller.try_write(move |c, image, _now_ms| {
            c.unregister_controller(image, request.controller_id)
        });
        response(write.await)
    })
}

fn response(result: Result<(), Problem>) -> UnregisterControllerResponse {
    let Problem { code, message } = match result {
        Ok(()) => Problem::new(ErrorCode::None, ""),
        Err(problem) => problem,
    };

    UnregisterControllerResponse {
        throttle_time_ms: 0,
        error_code: code.code(),
        error_message: Some(message),
    }
}
