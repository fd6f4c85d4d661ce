//! Metrics of the built-in balancer, which moves replicas and leaders to even out the load of the
//! brokers. The values are the result of its last round of planning.

use ottla_api::Node;

use super::Page;
use super::families::*;

pub(super) fn write(page: &mut Page<'_>, node: &Node) {
    let state = node.activity.balancer();
    page.one(&BALANCER_ACTIVE, u8::from(state.is_some()));

    // There is no state unless the balancer has work and runs on this node. The metrics are then
    // zero.
    let state = state.unwrap_or_default();
    page.one(&BALANCER_FAILING, u8::from(state.activity.error.is_some()));

    let mut moves = page.family(&BALANCER_MOVES);
    moves.with(&["running"], state.running_moves);
    moves.with(&["planned"], state.planned_moves);
    page.one(&BALANCER_REMAINING, state.remaining_bytes);

    let mut blocked = page.family(&BALANCER_BLOCKED);
    for (reason, partitions) in &state.blocked_partitions {
        blocked.with(&[reason], *partitions);
    }

    page.one(&BALANCER_DEVIATION, state.deviation_percent);
    page.one(&BALANCER_PLANNING_TIME, state.planning_time.as_secs_f64());
}
