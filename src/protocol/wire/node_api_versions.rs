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

    pub fn range(&self, key: i16) -> Option<RangeInclusive<i16>> {
        let range = self.0.iter().find(|api| api.api_key == key)?;
        Some(range.min_version..=range.max_version)
    }
}

impl FromIterator<(i16, RangeInclusive<i16>)> for NodeApiVersions {
    fn from_iter<T: IntoIterator<Item = (i16, RangeInclusive<i16>)>>(ranges: T) -> Self {
        let range = |(key, range): (i16, RangeInclusive<i16>)| {
            ApiVersion::default()
                .with_api_key(key)
                .with_min_version(*range.start())
                .with_max_version(*range.end())
        };
        Self(ranges.into_iter().map(range).collect())
    }
}
