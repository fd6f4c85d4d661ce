//! Determines whether a balancing request has ended because it was completed or cancelled.
//!
//! The balancer stores a request as a *directive*, a dynamic broker config. Both outcomes only
//! delete that config, so a command that waits for the request has to infer which one has occurred.
//!
//! After the request has ended, the command plans it again. Moves in that new plan do not prove a
//! cancellation, because the load changes, and a request copies each partition at most once. The
//! request only counts as cancelled if one of these moves was *left undone*: it was already in the
//! *preview*, the plan from before the submission, and it was still outstanding when the request
//! was last seen.

use std::collections::BTreeSet;

use ottla_balancer::Plan;

use super::{Goal, Preview, Progress, Request, Stage};
use crate::OperationError;

/// Identifies a move by its partition and the replicas before it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Origin {
    topic: String,
    partition: i32,
    replicas: Vec<i32>,
}

/// Tracks the moves of a submitted request.
pub struct Completion {
    request: Request,
    /// The moves of the preview.
    previewed: BTreeSet<Origin>,
    /// The moves that were planned or running when the request was last seen without blocked work.
    last_seen: BTreeSet<Origin>,
}

impl Completion {
    pub fn new(request: Request, preview: &Preview) -> Self {
        Self {
            request,
            previewed: origins(&preview.plan).collect(),
            last_seen: origins(&preview.plan).collect(),
        }
    }

    /// Like [`Request::stage`], but records the remaining moves.
    pub fn stage(&mut self, progress: &Progress) -> Stage {
        let cluster = &progress.observation.cluster;
        let status = &progress.status;

        let is_open = self
            .request
            .goals
            .iter()
            .any(|goal| goal.is_requested(cluster));
        // Otherwise the plan would be incomplete: it omits the moves of a request that has ended,
        // and the moves that are blocked.
        if is_open && status.plan.blocked.is_empty() {
            let running = status.running.iter().map(|running| Origin {
                topic: running.topic.clone(),
                partition: running.partition,
                replicas: running.from.clone(),
            });
            self.last_seen = origins(&status.plan).chain(running).collect();
        }

        self.request.stage(progress)
    }

    /// Fails if the request was cancelled rather than completed. Call this after
    /// [`Stage::Complete`].
    pub async fn check(&self, end: &Progress) -> Result<(), OperationError> {
        let is_balancing =
            |goal: &Goal| matches!(goal, Goal::Balance | Goal::BalanceLeaders | Goal::Fill(_));
        // For the other goals, `Request::stage` sees from the replicas whether they were reached.
        if !self.request.goals.iter().all(is_balancing) {
            return Ok(());
        }

        let new_preview = self.request.preview(&end.observation.cluster).await?;
        let was_cancelled = origins(&new_preview.plan).any(|origin| self.was_left_undone(&origin));
        if was_cancelled {
            let why = "the request was cancelled before its moves were complete. Show the rest \
                       with: ottla balance plan";
            return Err(OperationError::Failed(why.to_owned()));
        }
        Ok(())
    }

    /// Returns whether a move was outstanding both in the preview and when the request was last
    /// seen.
    fn was_left_undone(&self, origin: &Origin) -> bool {
        self.previewed.contains(origin) && self.last_seen.contains(origin)
    }
}

fn origins(plan: &Plan) -> impl Iterator<Item = Origin> {
    plan.moves.iter().map(|planned| Origin {
        topic: planned.topic.clone(),
        partition: planned.partition,
        replicas: planned.from.clone(),
    })
}
