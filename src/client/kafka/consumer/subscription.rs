//! Topics that a consumer subscribes to, by name or by a regular expression.

use ottla_base::ErrorCode;
use ottla_pattern::{JavaPattern, Limits, PatternError};

use crate::{Client, ClientError, Topic};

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
        let (names, create) = match self {
            Self::Topics { names, create } => (names, *create),
            Self::Pattern(pattern) => {
                let mut topics = Vec::new();
                for topic in client.all_topics().await? {
                    if !topic.is_internal && pattern.is_match(&topic.name)? {
                        topics.push(topic);
                    }
                }
                return Ok(topics);
            }
        };
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let described = client.retry(|| client.topics(&names)).await?;
        let mut topics = Vec::new();
        for (name, topic) in described {
            match topic {
                Ok(topic) => topics.push(topic),
                Err(error) if error.code == ErrorCode::UnknownTopicOrPartition => {
                    if create {
                        // Only triggers the auto-creation. The response is an error, because the
                        // new topic has no leaders yet.
                        let _ = client.topic_or_create(&name).await;
                    }
                }
                Err(error) if ClientError::from(error.clone()).is_temporary() => {}
                Err(error) => return Err(error.into()),
            }
        }
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(topics)
    }
}
