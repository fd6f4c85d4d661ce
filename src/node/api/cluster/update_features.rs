//! UpdateFeatures (57), versions 0-2: upgrades and downgrades finalized feature levels, all or
//! none.
//!
//! Version 0 has a flag for downgrades instead of the upgrade type. Versions 0 and 1 return a
//! result for each feature, version 2 only a top-level one. Of several updates of a feature, the
//! last one applies.

use std::collections::HashSet;

use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::update_features_response::UpdatableFeatureResult;
use kafka_protocol::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_metadata::controller::{FeatureUpdate, Problem, UpgradeType, failed_for_all};
use ottla_metadata::features::KRAFT_VERSION;
use ottla_metadata::{Controller, Image};

use crate::authorizer::Operation;
use crate::conversions::message;
use crate::{Ctx, MaybeReady};

/// Codes of the upgrade types.
const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;
const UNSAFE_DOWNGRADE: i8 = 3;

pub fn handle(ctx: &Ctx, request: UpdateFeaturesRequest) -> MaybeReady<UpdateFeaturesResponse> {
    let version = ctx.api_version;
    if let Err(problem) = ctx.check_cluster(Operation::Alter) {
        return MaybeReady::Now(response(version, &request, Err(problem)));
    }

    let updates = match parse_updates(version, &request.feature_updates) {
        Ok(updates) => updates,
        Err(problem) => return MaybeReady::Now(response(version, &request, Err(problem))),
    };

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let result = update(&ctx, updates, request.validate_only).await;
        response(version, &request, result)
    })
}

/// Applies the updates. The quorum raises `kraft.version`, and the controller writes all other
/// features, so a request with both takes three steps:
///
/// 1. Validate all updates, without writing any.
/// 2. Raise `kraft.version`. This can fail even after the validation, so it precedes the other
///    writes. A failure then leaves all features unchanged.
/// 3. Write the other features.
async fn update(
    ctx: &Ctx,
    updates: Vec<FeatureUpdate>,
    validate_only: bool,
) -> Result<(), Problem> {
    let controller = &ctx.node.controller;
    let is_kraft_version = |update: &FeatureUpdate| update.name == KRAFT_VERSION;

    if updates.iter().any(is_kraft_version) {
        let all = updates.clone();
        let validate = move |c: &mut Controller, image: &Image, _| {
            let validate_only = true;
            c.update_features(image, &all, validate_only)
        };
        // The validation returns the requested `kraft.version` only if it differs from the current
        // one.
        let quorum_upgrade = controller.try_write(validate).await?;
        if quorum_upgrade.is_some() {
            let upgrade = controller.local_handle()?.upgrade_quorum(validate_only);
            upgrade.await.map_err(failed_for_all)?;
        }
    }

    let others: Vec<_> = updates
        .into_iter()
        .filter(|update| !is_kraft_version(update))
        .collect();
    let write = move |c: &mut Controller, image: &Image, _| {
        c.update_features(image, &others, validate_only)
    };
    controller.try_write(write).await.map(drop)
}

/// Returns the last update of each feature, in the order of the request.
fn parse_updates(
    version: i16,
    requested: &[FeatureUpdateKey],
) -> Result<Vec<FeatureUpdate>, Problem> {
    let mut seen = HashSet::new();
    let mut updates = Vec::with_capacity(requested.len());
    for update in requested.iter().rev() {
        let name = update.feature.to_string();
        if !seen.insert(name.clone()) {
            continue;
        }

        updates.push(FeatureUpdate {
            name,
            level: update.max_version_level,
            upgrade_type: upgrade_type(version, update)?,
        });
    }

    updates.reverse();
    Ok(updates)
}

fn upgrade_type(version: i16, update: &FeatureUpdateKey) -> Result<UpgradeType, Problem> {
    if version == 0 {
        return Ok(if update.allow_downgrade {
            UpgradeType::SafeDowngrade
        } else {
            UpgradeType::Upgrade
        });
    }

    match update.upgrade_type {
        UPGRADE => Ok(UpgradeType::Upgrade),
        SAFE_DOWNGRADE => Ok(UpgradeType::SafeDowngrade),
        UNSAFE_DOWNGRADE => Ok(UpgradeType::UnsafeDowngrade),
        other => {
            let name = update.feature.as_str();
            let message = format!("Unknown upgrade type {other} for feature {name}.");
            Err(Problem::new(ErrorCode::InvalidUpdateVersion, message))
        }
    }
}

fn response(
    version: i16,
    request: &UpdateFeaturesRequest,
    result: Result<(), Problem>,
) -> UpdateFeaturesResponse {
    let (code, text) = match result {
        Ok(()) => (ErrorCode::None, None),
        Err(problem) => (problem.code, message(&problem.message)),
    };
    let response = UpdateFeaturesResponse::default()
        .with_error_code(code.code())
        .with_error_message(text);
    if version >= 2 || code != ErrorCode::None {
        return response;
    }

    // Before version 2, success is reported for each feature.
    let results = request.feature_updates.iter().map(|update| {
        UpdatableFeatureResult::default()
            .with_feature(update.feature.clone())
            .with_error_code(code.code())
            .with_error_message(Some(StrBytes::from_static_str(code.message())))
    });
    response.with_results(results.collect())
}
