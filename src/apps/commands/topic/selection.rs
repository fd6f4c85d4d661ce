//! Topics that are selected on the command line, by name or by a regular expression.

use clap::Args;
use ottla_base::ErrorCode;
use ottla_base::ids::REMOTE_LOG_METADATA_TOPIC;
use ottla_client::{Client, ClientError, Topic};
use ottla_client_operations::lookup::missing_topic;
use ottla_pattern::{JavaPattern, Limits};

use crate::CommandError;
use crate::error::{fail_if_any, permission};

#[derive(Args)]
pub struct Selection {
    /// Names of the topics.
    #[arg(required = true, value_name = "TOPIC")]
    names: Vec<String>,
    /// The names are regular expressions for whole names. Internal topics do not match.
    #[arg(short, long)]
    regex: bool,
}

impl Selection {
    /// Returns the selected topics, at least one.
    pub async fn topics(&self, client: &Client) -> Result<Vec<Topic>, CommandError> {
        if !self.regex {
            return find(client, &self.names).await;
        }

        let topics = self.existing(client).await?;
        if topics.is_empty() {
            let patterns = self.names.join(" or ");
            return Err(CommandError::Failed(format!("no topic matches {patterns}")));
        }
        Ok(topics)
    }

    /// Returns those of the selected topics that exist.
    pub async fn existing(&self, client: &Client) -> Result<Vec<Topic>, CommandError> {
        if !self.regex {
            let skips_missing = true;
            return describe(client, &self.names, skips_missing).await;
        }

        let mut topics = matching(client, &self.names.join("|")).await?;
        // Brokers do not mark the metadata of tiered storage as internal.
        topics.retain(|topic| !topic.is_internal && topic.name != REMOTE_LOG_METADATA_TOPIC);
        Ok(topics)
    }

    /// Describes the permission for an operation on the topics.
    pub fn permission(&self, operation: &str) -> String {
        if self.regex {
            return format!("{operation} on the topics");
        }
        permission(operation, "topic", &self.names)
    }
}

/// Returns the topics whose whole name matches a Java regular expression.
pub async fn matching(client: &Client, pattern: &str) -> Result<Vec<Topic>, CommandError> {
    let invalid =
        |error| CommandError::Usage(format!("invalid regular expression {pattern}: {error}"));
    let pattern = JavaPattern::whole(pattern, Limits::NAMES).map_err(invalid)?;

    let mut topics = Vec::new();
    for topic in client.all_topics().await? {
        if pattern.is_match(&topic.name).map_err(ClientError::from)? {
            topics.push(topic);
        }
    }
    Ok(topics)
}

/// Returns the topics, or an error that names those that do not exist or have an invalid name.
pub async fn find(client: &Client, names: &[String]) -> Result<Vec<Topic>, CommandError> {
    let skips_missing = false;
    describe(client, names, skips_missing).await
}

/// Returns the topics with these names, or one error that lists all failures. With `skips_missing`,
/// a topic that does not exist is not a failure.
async fn describe(
    client: &Client,
    names: &[String],
    skips_missing: bool,
) -> Result<Vec<Topic>, CommandError> {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let results = client.retry(|| client.topics(&names)).await?;

    let mut topics = Vec::new();
    let mut failures = Vec::new();
    for (name, topic) in results {
        match topic {
            Ok(topic) => topics.push(topic),
            Err(error) if error.code == ErrorCode::UnknownTopicOrPartition && skips_missing => {}
            Err(error) if error.code == ErrorCode::UnknownTopicOrPartition => {
                let error = missing_topic(client, &name).await;
                failures.push(CommandError::from(error).to_string());
            }
            Err(error) if error.code == ErrorCode::InvalidTopicException => {
                failures.push(format!(
                    "{name} is not a valid topic name. List all with: ottla topic list"
                ));
            }
            Err(error) => failures.push(format!("{name}: {error}")),
        }
    }

    fail_if_any(&failures)?;
    Ok(topics)
}
