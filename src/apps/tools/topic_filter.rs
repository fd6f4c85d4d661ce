//! Selection of topics by a regular expression.

use ottla_client::Topic;
use ottla_pattern::{JavaPattern, Limits, PatternError};

use super::Stop;

/// Pattern that must match the whole name of a topic. It can also be a list, separated by commas.
pub struct TopicFilter(JavaPattern);

pub fn invalid_regex(pattern: &str, error: &PatternError) -> Stop {
    Stop::failed(format!("{pattern} is an invalid regex: {error}."))
}

impl TopicFilter {
    pub fn new(pattern: &str) -> Result<Self, Stop> {
        let pattern = pattern.trim().replace(',', "|").replace(' ', "");
        // Strip surrounding quotes, which a pattern from a properties file may still have.
        let pattern = pattern.trim_matches(['"', '\'']);

        JavaPattern::whole(pattern, Limits::NAMES)
            .map(Self)
            .map_err(|error| invalid_regex(pattern, &error))
    }

    pub fn matches(&self, name: &str) -> Result<bool, Stop> {
        self.0.is_match(name).map_err(Stop::failed)
    }

    /// Returns the topics whose names match. Without a pattern, all topics.
    pub fn select(
        topics: Vec<Topic>,
        pattern: Option<&str>,
        exclude_internal: bool,
    ) -> Result<Vec<Topic>, Stop> {
        let filter = pattern.map(Self::new).transpose()?;

        let mut selected = Vec::new();
        for topic in topics {
            let is_match = match &filter {
                Some(filter) => filter.matches(&topic.name)?,
                None => true,
            };
            let is_excluded = exclude_internal && topic.is_internal;
            if is_match && !is_excluded {
                selected.push(topic);
            }
        }
        Ok(selected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_names() {
        let matches = |pattern, name| {
            TopicFilter::new(pattern)
                .expect("a filter")
                .matches(name)
                .expect("a result")
        };

        assert!(matches("orders", "orders") && !matches("orders", "old-orders"));
        assert!(matches("a, b.*", "bc") && matches("\"a\"", "a"));
        assert!(matches(r"[\w-.]+", "a-b.c"));
        assert!(matches("(?!__).*", "orders") && !matches("(?!__).*", "__consumer_offsets"));
        assert!(TopicFilter::new("(").is_err());
    }
}
