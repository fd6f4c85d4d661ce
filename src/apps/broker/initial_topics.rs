//! Topics that the configuration of a container lists.

use ottla_base::ErrorCode;
use tracing::warn;

use super::{Broker, CreateTopic};

impl Broker {
    /// Creates the topics that do not exist yet, without authorization or quota. Failures are only
    /// logged.
    pub async fn create_missing_topics(&self, topics: &[CreateTopic]) {
        if topics.is_empty() {
            return;
        }

        let controller = &self.node.controller;
        let client = None;
        let permit_all = |_| Ok(());
        let created = controller.create_topics(topics.to_vec(), client, permit_all);
        let results = match created.await {
            Ok(results) => results,
            Err(error) => return warn!(?error, "failed to create the initial topics"),
        };

        for (topic, result) in results {
            if let Err(problem) = result
                && problem.code != ErrorCode::TopicAlreadyExists
            {
                warn!(topic, %problem, "failed to create an initial topic");
            }
        }
    }
}
