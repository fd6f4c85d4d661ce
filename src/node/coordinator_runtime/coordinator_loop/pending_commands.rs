//! Queue of the commands that a coordinator cannot process yet, because they wait for earlier
//! records to be committed.
//!
//! A caller that waits too long gets a timeout error, but its command stays queued and runs later,
//! as in Kafka: a member whose LeaveGroup request has timed out still leaves the group.

use std::collections::VecDeque;

use ottla_base::ErrorCode;
use ottla_coordinator::Machine;
use tokio::time::Instant;

use super::{Queued, send_marker_result};

/// Queue length above which the commands are discarded whose callers have already received a
/// timeout. Callers retry, and the log may be blocked for hours, so the queue needs a limit.
const DISCARD_ABOVE_LEN: usize = 10_000;

/// Commands in the order of their arrival, and therefore of their deadlines.
pub(super) struct PendingCommands<M: Machine>(VecDeque<Waiting<M>>);

struct Waiting<M: Machine> {
    queued: Queued<M>,
    /// When the caller gets a timeout error. `None` if the command has no caller, or its caller
    /// waits without a limit.
    deadline: Option<Instant>,
    /// Whether the caller has received the timeout error. Only such commands may be discarded.
    has_timed_out: bool,
}

impl<M: Machine> PendingCommands<M> {
    pub fn new() -> Self {
        Self(VecDeque::new())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn next(&self) -> Option<&Queued<M>> {
        self.0.front().map(|first| &first.queued)
    }

    /// Adds a command. `deadline` applies only if a caller waits for it with a time limit.
    pub fn push_back(&mut self, queued: Queued<M>, deadline: Instant) {
        // A command that waits by design, such as the long poll of a background worker, never times
        // out.
        let has_time_limit = match &queued {
            Queued::Command {
                command, sender, ..
            } => sender.is_some() && !M::may_wait_indefinitely(command),
            Queued::EndTransaction { sender, .. } => sender.is_some(),
            Queued::AdvanceTimers(_) => false,
        };

        self.0.push_back(Waiting {
            queued,
            deadline: has_time_limit.then_some(deadline),
            has_timed_out: false,
        });
    }

    pub fn pop_front(&mut self) -> Option<Queued<M>> {
        self.0.pop_front().map(|first| first.queued)
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns the earliest deadline, which is the first one in the queue.
    pub fn deadline(&self) -> Option<Instant> {
        self.0.iter().find_map(|waiting| waiting.deadline)
    }

    /// Sends the error to the callers whose deadline has passed. Their commands stay queued, up to
    /// a limit.
    pub fn time_out(&mut self, now: Instant, error: ErrorCode) {
        for waiting in &mut self.0 {
            if waiting.deadline.is_some_and(|deadline| deadline <= now) {
                waiting.time_out(error);
            }
        }

        if self.0.len() > DISCARD_ABOVE_LEN {
            self.0.retain(|waiting| !waiting.has_timed_out);
        }
    }
}

impl<M: Machine> Waiting<M> {
    /// Sends the error to the caller, which may have stopped waiting.
    fn time_out(&mut self, error: ErrorCode) {
        self.deadline = None;
        self.has_timed_out = true;

        match &mut self.queued {
            Queued::Command { sender, .. } => {
                if let Some(sender) = sender.take() {
                    let _ = sender.send(M::failure(error));
                }
            }
            Queued::EndTransaction { sender, .. } => send_marker_result(sender.take(), Err(error)),
            Queued::AdvanceTimers(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ottla_coordinator::command::Heartbeat;
    use ottla_coordinator::{Command, GroupShard};
    use tokio::sync::oneshot;

    use super::*;

    fn heartbeat() -> Command {
        Command::Heartbeat(Heartbeat {
            group_id: "g".to_owned(),
            member_id: "a".to_owned(),
            group_instance_id: None,
            generation_id: 1,
        })
    }

    #[test]
    fn expired_commands_are_removed() {
        let mut held = PendingCommands::<GroupShard>::new();
        let started = Instant::now();
        let ask = |held: &mut PendingCommands<GroupShard>, deadline| {
            let (sender, response) = oneshot::channel();
            let queued = Queued::Command {
                command: heartbeat(),
                transaction: None,
                sender: Some(sender),
            };
            held.push_back(queued, deadline);
            response
        };

        let mut late: Vec<_> = (0..DISCARD_ABOVE_LEN)
            .map(|_| ask(&mut held, started))
            .collect();

        held.time_out(started, ErrorCode::RequestTimedOut);
        assert!(late.iter_mut().all(|response| response.try_recv().is_ok()));
        assert_eq!(held.len(), DISCARD_ABOVE_LEN, "they are still carried out");

        let _not_expired = ask(&mut held, started + Duration::from_secs(1));
        held.time_out(started, ErrorCode::RequestTimedOut);
        assert_eq!(held.len(), 1);
    }
}
