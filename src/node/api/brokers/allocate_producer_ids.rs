//! AllocateProducerIds (67), version 0: allocates a block of unused producer ids to a broker
//! (KIP-730).

use kafka_protocol::messages::{
    AllocateProducerIdsRequest, AllocateProducerIdsResponse, ProducerId,
};

use super::run_on_controller;
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: AllocateProducerIdsRequest,
) -> MaybeReady<AllocateProducerIdsResponse> {
    let ctx = ctx.clone();
    let broker_id = request.broker_id.0;
    let broker_epoch = request.broker_epoch;

    MaybeReady::later(async move {
        let allocated = run_on_controller(&ctx, move |controller, image, _| {
            controller.allocate_producer_ids(image, broker_id, broker_epoch)
        });

        match allocated.await {
            Ok(block) => AllocateProducerIdsResponse::default()
                .with_producer_id_start(ProducerId(block.first))
                .with_producer_id_len(block.count),
            Err(problem) => {
                AllocateProducerIdsResponse::default().with_error_code(problem.code.code())
            }
        }
    })
}
