//! API versions of the nodes, and feature levels of the cluster.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse, UpdateFeaturesRequest};

use crate::{ApiError, Client, ClientError, check, non_negative, text};

/// Features that a node supports, and their levels in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Features {
    pub supported: BTreeMap<String, RangeInclusive<i16>>,
    /// Features that are not listed have level 0.
    pub finalized: BTreeMap<String, i16>,
    /// Finalized features epoch: the metadata log offset at which the levels were read.
    pub epoch: Option<i64>,
}

/// Upgrade type of a feature update. The discriminants are the protocol's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum FeatureChange {
    Upgrade = 1,
    /// Refused if metadata would be lost.
    SafeDowngrade = 2,
    UnsafeDowngrade = 3,
}

impl Client {
    /// Returns the API versions and features of a node, or of any node if `node` is `None`.
    pub async fn api_versions(
        &self,
        node: Option<i32>,
    ) -> Result<ApiVersionsResponse, ClientError> {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(text("ottla"))
            .with_client_software_version(text(env!("CARGO_PKG_VERSION")));

        let response = match node {
            Some(id) => self.broker(id, &request).await?,
            None => self.any(&request).await?,
        };
        check(response.error_code, None)?;
        Ok(response)
    }

    /// Returns the features of a node, or of any node if `node` is `None`.
    pub async fn features(&self, node: Option<i32>) -> Result<Features, ClientError> {
        let response = self.retry(|| self.api_versions(node)).await?;

        let supported = response.supported_features.iter().map(|feature| {
            let levels = feature.min_version..=feature.max_version;
            (feature.name.to_string(), levels)
        });
        let finalized = response
            .finalized_features
            .iter()
            .map(|feature| (feature.name.to_string(), feature.max_version_level));
        Ok(Features {
            supported: supported.collect(),
            finalized: finalized.collect(),
            epoch: non_negative(response.finalized_features_epoch),
        })
    }

    /// Updates feature levels, or only validates the update if `dry_run` is set. Returns the result
    /// for each feature.
    pub async fn update_features(
        &self,
        levels: &BTreeMap<String, i16>,
        change: FeatureChange,
        dry_run: bool,
    ) -> Result<BTreeMap<String, Result<(), ApiError>>, ClientError> {
        let updates = levels.iter().map(|(name, level)| {
            FeatureUpdateKey::default()
                .with_feature(text(name))
                .with_max_version_level(*level)
                .with_upgrade_type(change as i8)
        });
        let request = UpdateFeaturesRequest::default()
            .with_timeout_ms(self.request_timeout_ms())
            .with_feature_updates(updates.collect())
            .with_validate_only(dry_run);

        // Only a retriable top-level error fails the attempt. Any other one is reported for each
        // feature.
        let attempt = || async {
            let response = self.controller(&request).await?;
            match check(response.error_code, response.error_message.as_ref()) {
                Err(error) if error.is_temporary() => Err(error.into()),
                overall => Ok((overall, response.results)),
            }
        };
        let (overall, results) = self.retry(attempt).await?;

        // From version 2 on, the response has no per-feature results, so each feature gets the
        // top-level result.
        let mut by_feature: BTreeMap<String, Result<(), ApiError>> = levels
            .keys()
            .map(|name| (name.clone(), overall.clone()))
            .collect();
        for result in results {
            let outcome = check(result.error_code, result.error_message.as_ref());
            by_feature.insert(result.feature.to_string(), overall.clone().and(outcome));
        }
        Ok(by_feature)
    }
}
