//! API versions that another node supports, from its ApiVersions response.

use std::ops::RangeInclusive;

use kafka_protocol::messages::api_versions_response::ApiVersion;

/// Supported versions of each API.
#[derive(Clone, Debug, Default)]
pub struct NodeApiVersions(Vec<ApiVersion>);

impl NodeApiVersions {
    pub fn new(apis: Vec<ApiVersion>) -> Self {
        Self(apis)
    }

    /// Returns the supported versions of an API, or `None` if the node does not have it.
    pub fn range(&self, key: i16) -> Option<RangeInclusive<i16>> {
        let api = self.0.iter().find(|api| api.api_key == key)?;
        Some(api.min_version..=api.max_version)
    }
}

impl FromIterator<(i16, RangeInclusive<i16>)> for NodeApiVersions {
    fn from_iter<T: IntoIterator<Item = (i16, RangeInclusive<i16>)>>(ranges: T) -> Self {
        let apis = ranges.into_iter().map(|(key, range)| {
            ApiVersion::default()
                .with_api_key(key)
                .with_min_version(*range.start())
                .with_max_version(*range.end())
        });
        Self(apis.collect())
    }
}
