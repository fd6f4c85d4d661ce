//! Topics that a consumer subscribes to, by name or by a regular expression.

use ottla_base::ErrorCode;
use ottla_pattern::{JavaPattern, Limits, PatternError};

use crate::{Client, ClientError, Topic};

/// Selects the topics that a consumer reads.
#[derive(Clone, Debug)]
pub enum Subscription {
    Topics {
        names: Vec<String>,
        /// Lets the brokers create missing topics if they are configured to.
        /// `allow.auto.create.topics`
        create: bool,
    },
    /// All non-internal topics whose whole name matches the pattern.
    Pattern(JavaPattern),
}

impl Subscription {
    /// Compiles a Java regular expression that has to match the whole name.
    pub fn pattern(pattern: &str) -> Result<Self, PatternError> {
        JavaPattern::whole(pattern, Limits::NAMES).map(Self::Pattern)
    }

    /// Returns the subscribed topics that exist, sorted by name.
    pub async fn topics(&self, client: &Client) -> Result<Vec<Topic>, ClientError> {
        match self {
            Self::Topics { names, create } => named_topics(client, names, *create).await,
            Self::Pattern(pattern) => matching_topics(client, pattern).await,
        }
    }
}

/// Returns the topics with these names, except for those that are missing or have a retriable
/// error.
async fn named_topics(
    client: &Client,
    names: &[String],
    create: bool,
) -> Result<Vec<Topic>, ClientError> {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let described = client.retry(|| client.topics(&names)).await?;

    let mut topics = Vec::new();
    for (name, topic) in described {
        match topic {
            Ok(topic) => topics.push(topic),
            Err(error) if create && error.code == ErrorCode::UnknownTopicOrPartition => {
                // Only triggers the auto-creation. The response is an error, because the
                // new topic has no leaders yet.
                let _ = client.topic_or_create(&name).await;
            }
            Err(error) if error.is_temporary() => {}
            Err(error) => return Err(error.into()),
        }
    }

    topics.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(topics)
}

async fn matching_topics(
    client: &Client,
    pattern: &JavaPattern,
) -> Result<Vec<Topic>, ClientError> {
    let mut topics = Vec::new();
    for topic in client.all_topics().await? {
        if !topic.is_internal && pattern.is_match(&topic.name)? {
            topics.push(topic);
        }
    }
    Ok(topics)
}
