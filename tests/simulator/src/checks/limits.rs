//! The time within which a cluster must make progress.
//!
//! The time counts from the end of the last fault's effects, which the kernel knows: for example,
//! from the retransmission of the last dropped packet. Its length is the sum of the timeouts that
//! can expire one after the other in a correct cluster with the settings of the seed.

use std::fmt;
use std::time::Duration;

use crate::node::RESTART_BACKOFF;
use crate::observer::{self, Loss, World};
use crate::report::now;

/// Time after which a node gives up a request to another node, such as Fetch or AlterPartition.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of elections in a row that may end without a leader.
const ELECTIONS_MAX: u32 = 3;

/// Context for the error of an attempt whose goal waits for further timers of the nodes. It
/// extends the limit of [`must`](super::must) by this time.
#[derive(Clone, Copy, Debug)]
pub struct MayTake(pub Duration);

impl MayTake {
    /// The balancer moves a few replicas at a time, with pauses of up to 10 s.
    pub const MOVES: Self = Self(Duration::from_secs(180));
    /// A repair tries each other replica again after 30 s.
    pub const REPAIR: Self = Self(Duration::from_secs(120));
    /// The longest default interval of a periodic task, such as the check of retention, and the
    /// delay of a file deletion.
    pub const CLEANUP: Self = Self(Duration::from_secs(360));
    /// A group waits for the timeouts of members that have crashed or stalled, may rebalance
    /// several times, and then consumes its backlog.
    pub const GROUP: Self = Self(Duration::from_secs(360));
}

impl fmt::Display for MayTake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "with a further {:?}", self.0)
    }
}

/// Returns the time that a cluster may need to recover after the effects of all faults have ended.
pub fn recovery_time() -> Duration {
    let plan = observer::inspect(|world| world.plan.clone());

    // A node notices a dead connection only when it uses it. A follower can thus wait in vain for a
    // fetch, and then its leader for the change of the ISR.
    let reconnections = 2 * REQUEST_TIMEOUT + CONNECT_TIMEOUT;
    let election = plan.duration_setting("controller.quorum.fetch.timeout.ms", 2000)
        + plan.duration_setting("controller.quorum.election.timeout.ms", 1000);
    // A leader looks for lagging followers twice within the permitted lag.
    let isr_shrink = plan.duration_setting("replica.lag.time.max.ms", 30_000) * 3 / 2;

    RESTART_BACKOFF + reconnections + ELECTIONS_MAX * election + plan.session_timeout() + isr_shrink
}

/// Returns the time from now within which a cluster without further faults must have recovered.
pub fn remaining_recovery_time() -> Duration {
    end_of_past_faults().saturating_sub(now()) + recovery_time()
}

/// Returns the time at which the effects of the faults so far end. It may lie in the future.
pub fn end_of_past_faults() -> Duration {
    observer::inspect(|world| world.kernel.end_of_past_faults())
}

/// Returns whether a fault is in effect, or a broker or a voter is down.
pub fn is_disturbed() -> bool {
    observer::inspect(|world| {
        let brokers = world.metadata.image().brokers.keys().copied();
        let is_any_down = brokers
            .chain(voters(world))
            .any(|id| world.process(id).is_none());
        is_any_down || world.kernel.has_faults()
    })
}

/// Returns whether a fault can keep a node from stopping. A controlled shutdown needs the quorum,
/// and waits until all active brokers have the new leaders.
pub fn may_block_shutdown() -> bool {
    observer::inspect(|world| {
        // A voter that has lost its metadata log cannot vote.
        let can_vote =
            |id: &i32| world.process(*id).is_some() && world.loss(*id) != Some(Loss::Files);
        let has_majority = 2 * voters(world).filter(can_vote).count() > voters(world).count();
        !has_majority || world.kernel.has_faults_of_nodes()
    })
}

fn voters(world: &World<'_>) -> impl Iterator<Item = i32> {
    world.metadata.voters.iter().map(|(id, _)| *id)
}
