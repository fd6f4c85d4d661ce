//! Resolves the regular expressions of consumer groups on blocking threads. One worker per shard
//! fetches them from the state machine and submits the results as commands.
//!
//! A *shard* is the state machine for the groups of one partition of `__consumer_offsets`. To
//! *resolve* an expression is to find the topics that it matches, which can take too long to do in
//! the shard's own task.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_coordinator::consumer::regex::{RegexResolution, ResolutionResult};
use ottla_coordinator::{Command, GroupShard, Response};
use ottla_tasks::{critical, spawn_blocking};
use tokio::sync::Semaphore;

use crate::coordinator_loop::ShardHandle;

/// Maximum time for the expressions of one group. Typical expressions need microseconds for
/// thousands of topics.
const RESOLUTION_TIME_MAX: Duration = Duration::from_secs(2);

/// Maximum length of an expression in the log. An expression can be as long as a request.
const LOGGED_CHARS_MAX: usize = 200;

#[derive(Clone)]
pub(super) struct RegexWorker {
    pub shard: ShardHandle<GroupShard>,
    /// One permit per thread (`group.coordinator.background.threads`), shared by all shards.
    pub threads: Arc<Semaphore>,
}

impl RegexWorker {
    /// Runs until the shard is closed.
    pub async fn run(self) {
        // The command is a long poll: the shard responds when it has expressions to resolve, or
        // with an error when it is closed.
        while let Response::ResolveRegexes(resolutions) =
            self.shard.submit_after_load(Command::NextResolutions).await
        {
            for resolution in resolutions {
                let task = self.clone().resolve(resolution);
                tokio::spawn(critical("regex resolution", task));
            }
        }
    }

    async fn resolve(self, resolution: RegexResolution) {
        let group_id = resolution.group_id.clone();
        let resolved = match self.threads.acquire().await {
            Ok(_thread) => spawn_blocking(move || run(resolution)).await.ok(),
            Err(_) => None,
        };

        // The shard gets a result even if the thread has failed.
        let resolved = resolved.unwrap_or_else(|| ResolutionResult::none(group_id));
        self.shard.notify(Command::RegexesResolved(resolved));
    }
}

/// Matches the expressions of one group against the topics. Blocks.
fn run(resolution: RegexResolution) -> ResolutionResult {
    let deadline = Instant::now() + RESOLUTION_TIME_MAX;
    let resolved = resolution.run(|| Instant::now() < deadline);

    if let Some((regex, error)) = resolved.new_failures().next() {
        let regex: String = regex.chars().take(LOGGED_CHARS_MAX).collect();
        tracing::warn!(
            group = %resolved.group_id,
            regex,
            failed = resolved.new_failures().count(),
            "failed to resolve regular expression; keeping its previous topics: {error}"
        );
    }
    resolved
}
