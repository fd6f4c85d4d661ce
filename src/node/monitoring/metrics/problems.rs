//! The problems of applications. Finding them takes requests to other brokers, so a task of the
//! broker does that between two scrapes.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Page;
use super::families::PROBLEMS;

/// The labels of one series of `ottla_problems`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct ProblemLabels {
    pub kind: &'static str,
    pub subject: String,
    pub severity: &'static str,
}

/// The result of the latest check.
#[derive(Default)]
pub struct Problems {
    latest: Mutex<BTreeSet<ProblemLabels>>,
    scraped: Notify,
}

impl Problems {
    /// Returns once there has been a scrape since the previous call.
    pub async fn wait_for_scrape(&self) {
        self.scraped.notified().await;
    }

    pub fn set(&self, problems: Vec<ProblemLabels>) {
        *self.latest.lock() = problems.into_iter().collect();
    }

    pub(super) fn write(&self, page: &mut Page<'_>) {
        self.scraped.notify_one();

        let mut samples = page.family(&PROBLEMS);
        for problem in self.latest.lock().iter() {
            samples.with(&[problem.kind, &problem.subject, problem.severity], 1);
        }
    }
}
