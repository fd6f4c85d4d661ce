//! ApiVersions (18), versions 0-5: the supported API versions of this node, and the features of the
//! cluster.
//!
//! Requests above version 5 get UNSUPPORTED_VERSION in the format of version 0, with the supported
//! range of ApiVersions, so that any client can parse the response and retry. Version 3 and newer
//! contain name and version of the client software. Invalid names are rejected with
//! INVALID_REQUEST, because they appear in metrics and logs. Version 5 can name the cluster and the
//! node that the client expects. A broker with other ids responds with REBOOTSTRAP_REQUIRED
//! (KIP-1242).
//!
//! Ottla has requests that Kafka does not have: those of [`ottla_wire::activity`] and
//! [`ottla_wire::repair`]. Empty tagged fields announce them, only to Ottla's own clients.

use bytes::Bytes;
use kafka_protocol::messages::api_versions_response::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use kafka_protocol::messages::{ApiKey, ApiVersionsResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_config::{Listener, Settings, keys};
use ottla_metadata::{Image, features};
use ottla_wire::messages::api_versions::ApiVersionsRequest;
use ottla_wire::{Body, NodeApiVersions, WireError, activity, repair};

use crate::table::{self, Class, Row};
use crate::{Ctx, MaybeReady, Response, sasl};

/// First version with the name and version of the client software.
const SOFTWARE_FROM: i16 = 3;

pub fn handle(ctx: &Ctx, request: ApiVersionsRequest) -> MaybeReady<Response<ApiVersionsResponse>> {
    let failed = |error: ErrorCode| ApiVersionsResponse::default().with_error_code(error.code());
    // Between SaslHandshake and the end of the authentication, only SASL messages are allowed.
    if sasl::awaits_token(ctx) {
        let response = failed(ErrorCode::IllegalSaslState);
        return sasl::refuse(ctx, response, "request during authentication");
    }
    if let Err(error) = check(ctx, &request) {
        return MaybeReady::Now(failed(error).into());
    }

    let is_ottla = request.client_software_name == activity::SOFTWARE_NAME;
    if ctx.api_version >= SOFTWARE_FROM {
        let software = (
            request.client_software_name,
            request.client_software_version,
        );
        // If the client sends ApiVersions again, the first name and version are kept.
        let _ = ctx.connection.client_software.set(software);
    }

    let apis = apis_for_client(ctx);
    let mut response = response(&ctx.image(), apis, ctx.api_version);
    if is_ottla && !ctx.connection.listener.is_controller {
        let tagged_fields = &mut response.unknown_tagged_fields;
        tagged_fields.insert(activity::TAG, Bytes::new());
        tagged_fields.insert(repair::TAG, Bytes::new());
    }

    MaybeReady::Now(response.into())
}

/// Validates the client software, and the cluster id and node id that the client expects.
fn check(ctx: &Ctx, request: &ApiVersionsRequest) -> Result<(), ErrorCode> {
    let has_valid_software = ctx.api_version < SOFTWARE_FROM
        || (is_software_name(&request.client_software_name)
            && is_software_name(&request.client_software_version));
    // A node id of -1 means that the client expects no particular node.
    let has_both_ids_or_none = request.cluster_id.is_some() == (request.node_id != -1);
    if !has_valid_software || !has_both_ids_or_none {
        return Err(ErrorCode::InvalidRequest);
    }

    // Unauthenticated clients must not be able to probe the ids.
    let checks_ids = !ctx.connection.listener.is_controller && ctx.connection.principal.is_known();
    if checks_ids && let Some(cluster_id) = &request.cluster_id {
        let is_expected_node =
            *cluster_id == ctx.node.cluster_id && request.node_id == ctx.node.config.node_id;
        if !is_expected_node {
            return Err(ErrorCode::RebootstrapRequired);
        }
    }

    Ok(())
}

/// Returns the [`advertised`] APIs of the client's listener, and the telemetry APIs if they are
/// enabled.
fn apis_for_client(ctx: &Ctx) -> Vec<ApiVersion> {
    let listener = &ctx.connection.listener;
    let controller = ctx
        .controllers()
        .and_then(|controllers| controllers.api_versions());
    let mut apis = advertised(listener, controller.as_deref());

    if !listener.is_controller && ctx.node.config.get(keys::OTTLA_CLIENT_TELEMETRY_ENABLE) {
        let telemetry = table::rows()
            .iter()
            .filter(|row| row.class == Class::Metrics);
        apis.extend(telemetry.filter_map(api_version));
        apis.sort_by_key(|api| api.api_key);
    }

    apis
}

fn response(image: &Image, apis: Vec<ApiVersion>, version: i16) -> ApiVersionsResponse {
    // The metadata offset serves as the epoch of the finalized features; -1 means that they are
    // unknown.
    let features_epoch = if image.features.is_empty() {
        -1
    } else {
        image.offset
    };

    ApiVersionsResponse::default()
        .with_api_keys(apis)
        .with_supported_features(supported_features(version))
        .with_finalized_features_epoch(features_epoch)
        .with_finalized_features(finalized_features(image))
}

/// Response to an unsupported version of `key`. Only ApiVersions gets one; `None` for all other
/// APIs.
pub fn unsupported_version(key: i16) -> Option<Result<Body, WireError>> {
    if key != ApiKey::ApiVersions as i16 {
        return None;
    }

    let supported = table::row(key).and_then(api_version);
    let response = ApiVersionsResponse::default()
        .with_error_code(ErrorCode::UnsupportedVersion.code())
        .with_api_keys(supported.into_iter().collect());
    Some(ottla_wire::encode(0, response))
}

/// Returns the API versions to advertise. For forwarded APIs, this is the range that both this node
/// and the active controller support. If the range of the controller is unknown, that of this node
/// is used.
fn advertised(listener: &Listener, controller: Option<&NodeApiVersions>) -> Vec<ApiVersion> {
    table::rows()
        .iter()
        .filter(|row| row.scope.is_served_on(listener) && row.class != Class::Metrics)
        .filter_map(|row| match controller {
            Some(controller) if row.forwarding.is_some() => common_version(row, controller),
            _ => api_version(row),
        })
        .collect()
}

/// Returns the versions of an API that both this node and the controller support, if there are any.
fn common_version(row: &Row, controller: &NodeApiVersions) -> Option<ApiVersion> {
    let api = api_version(row)?;
    let controller_versions = controller.range(row.key)?;

    let min = api.min_version.max(*controller_versions.start());
    let max = api.max_version.min(*controller_versions.end());
    (min <= max).then(|| api.with_min_version(min).with_max_version(max))
}

fn api_version(row: &Row) -> Option<ApiVersion> {
    let versions = row.supported_versions()?;

    // Produce 0-2 are removed, but librdkafka assumes that a broker without them does not support
    // compression. Kafka therefore advertises them (KAFKA-18659), and so does Ottla.
    let min = if row.key == ApiKey::Produce as i16 {
        0
    } else {
        *versions.start()
    };

    Some(
        ApiVersion::default()
            .with_api_key(row.key)
            .with_min_version(min)
            .with_max_version(*versions.end()),
    )
}

/// Clients that use a version of ApiVersions before 4 cannot parse features with a minimum level of
/// 0 (KAFKA-17011).
fn supported_features(version: i16) -> Vec<SupportedFeatureKey> {
    features::SUPPORTED
        .iter()
        .filter(|feature| version >= 4 || feature.min > 0)
        .map(|feature| {
            SupportedFeatureKey::default()
                .with_name(StrBytes::from_static_str(feature.name))
                .with_min_version(feature.min)
                .with_max_version(feature.max)
        })
        .collect()
}

fn finalized_features(image: &Image) -> Vec<FinalizedFeatureKey> {
    // `kraft.version` has no feature record, so it is not among the other features.
    let kraft_level = image.features.kraft_version;
    let kraft = (kraft_level > 0).then_some((features::KRAFT_VERSION, kraft_level));

    image
        .features
        .iter()
        .chain(kraft)
        .map(|(name, level)| {
            FinalizedFeatureKey::default()
                .with_name(StrBytes::from_string(name.to_owned()))
                .with_min_version_level(level)
                .with_max_version_level(level)
        })
        .collect()
}

/// Letters, digits, dots and hyphens; the first and the last character must be a letter or a digit.
fn is_software_name(text: &str) -> bool {
    let is_edge = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    is_edge(text.chars().next())
        && is_edge(text.chars().next_back())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '.' || c == '-')
}

#[cfg(test)]
mod tests {
    use ottla_config::SecurityProtocol;

    use super::*;

    fn listener(is_controller: bool) -> Listener {
        Listener {
            name: "PLAINTEXT".to_owned(),
            protocol: SecurityProtocol::Plaintext,
            host: String::new(),
            port: 9092,
            advertised: None,
            is_controller,
        }
    }

    #[test]
    fn listeners_advertise_their_apis() {
        let has = |is_controller, key| {
            advertised(&listener(is_controller), None)
                .iter()
                .any(|api| api.api_key == key)
        };
        let metadata = ApiKey::Metadata as i16;
        let create_topics = ApiKey::CreateTopics as i16;

        assert!(has(false, metadata) && has(false, create_topics));
        assert!(!has(true, metadata) && has(true, create_topics));
    }

    #[test]
    fn forwarded_apis_have_the_versions_of_the_controller() {
        let create_topics = ApiKey::CreateTopics as i16;
        let create_acls = ApiKey::CreateAcls as i16;
        let metadata = ApiKey::Metadata as i16;
        let older = NodeApiVersions::from_iter([
            (create_topics, 1..=5),
            (create_acls, 0..=1),
            (metadata, 0..=1),
        ]);

        let offered = advertised(&listener(false), Some(&older));
        let range = |key| {
            let api = offered.iter().find(|api| api.api_key == key)?;
            Some((api.min_version, api.max_version))
        };

        assert_eq!(range(create_topics), Some((2, 5)));
        // This node supports versions from 1 on.
        assert_eq!(range(create_acls), Some((1, 1)));
        assert_eq!(
            range(ApiKey::DeleteTopics as i16),
            None,
            "the controller has none"
        );
        assert!(
            range(metadata).is_some_and(|(_, max)| max > 1),
            "not forwarded to the controller"
        );
    }

    #[test]
    fn every_version_of_the_response_encodes() {
        let mut image = Image::empty();
        image.offset = 128;
        for version in 0..=4 {
            let apis = advertised(&listener(false), None);
            let body = ottla_wire::encode(version, response(&image, apis, version));
            assert!(body.is_ok_and(|body| !body.is_empty()), "version {version}");
        }
    }

    #[test]
    fn a_newer_version_gets_the_range_in_the_form_of_version_0() {
        let body = unsupported_version(18).unwrap().unwrap();
        let [ottla_wire::Chunk::Bytes(bytes)] = body.chunks() else {
            panic!("{body:?}")
        };
        // Error 35, and one API: key 18, versions 0 to 5.
        assert_eq!(&bytes[..], [0, 35, 0, 0, 0, 1, 0, 18, 0, 0, 0, 5]);
        assert!(unsupported_version(3).is_none());
    }

    #[test]
    fn old_clients_get_no_features_with_level_0() {
        let names = |version| -> Vec<String> {
            let features = supported_features(version);
            features
                .iter()
                .map(|feature| feature.name.to_string())
                .collect()
        };
        assert_eq!(names(3), ["metadata.version"]);
        assert_eq!(names(4).len(), 7);
    }

    #[test]
    fn software_names_are_validated() {
        for good in ["apache-kafka-java", "librdkafka", "4.3.1", "a"] {
            assert!(is_software_name(good), "{good}");
        }
        for bad in ["", "-a", "a-", "a b", "a\n", "\u{e4}", "."] {
            assert!(!is_software_name(bad), "{bad}");
        }
    }
}
