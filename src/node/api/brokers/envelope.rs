//! Envelope (58), version 0: a client request that a broker forwards, with the principal and the
//! address of the client (KIP-590).
//!
//! The request is handled as if the client had sent it to this node: with the permissions, quotas
//! and address of the client. Only forwardable APIs are accepted. Errors of the envelope are
//! returned in the envelope response, errors of the contained request in its own response. The
//! exception is a request that cannot be parsed: the envelope then returns UNSUPPORTED_VERSION,
//! which shows the broker that this controller is older.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use kafka_protocol::messages::{ApiKey, DefaultPrincipalData, EnvelopeRequest, EnvelopeResponse};
use kafka_protocol::protocol::Decodable;
use ottla_base::ErrorCode;
use ottla_wire::header::ResponseHeader;
use ottla_wire::service::ConnectionInfo;
use ottla_wire::{Body, Next, schema};

use crate::authorizer::Operation;
use crate::{Ctx, MaybeReady, Response, dispatch, sasl};

/// Format version of the principal in an Envelope request.
const PRINCIPAL_VERSION: i16 = 0;

pub fn handle(ctx: &Ctx, request: EnvelopeRequest) -> MaybeReady<EnvelopeResponse> {
    let api = InnerApi::of(&request.request_data);
    match handle_inner(ctx, request) {
        Ok(response) => response.map(move |response| wrap_response(api, response)),
        Err(error) => MaybeReady::Now(failed(error)),
    }
}

/// Checks the envelope, and starts the request in it.
fn handle_inner(ctx: &Ctx, request: EnvelopeRequest) -> Result<MaybeReady<Response>, ErrorCode> {
    ctx.check_cluster(Operation::ClusterAction)
        .map_err(|problem| problem.code)?;
    let client = client_connection(&ctx.connection, &request)?;
    check_is_active_controller(ctx)?;

    dispatch::handle_forwarded(&ctx.node, &client, request.request_data)
}

/// The broker retries with another controller only if the envelope itself returns NOT_CONTROLLER.
fn check_is_active_controller(ctx: &Ctx) -> Result<(), ErrorCode> {
    let controller = ctx
        .node
        .controller
        .local_handle()
        .map_err(|problem| problem.code)?;

    let known_leader = controller.known_leader();
    match known_leader.led {
        Some(log) if log.check_epoch(known_leader.epoch).is_ok() => Ok(()),
        _ => Err(ErrorCode::NotController),
    }
}

/// Returns the connection that the client would have if it were connected to this node.
fn client_connection(
    outer: &ConnectionInfo,
    request: &EnvelopeRequest,
) -> Result<Arc<ConnectionInfo>, ErrorCode> {
    let Some(principal) = request.request_principal.clone().and_then(principal) else {
        return Err(ErrorCode::PrincipalDeserializationFailure);
    };
    let client_ip = address(&request.client_host_address).ok_or(ErrorCode::InvalidRequest)?;

    let peer_addr = SocketAddr::new(client_ip, 0);
    let name = format!("{}:{}", &*principal._type, &*principal.name);
    let mut inner =
        ConnectionInfo::new(outer.listener.clone(), outer.local_addr, peer_addr).certified(&name);
    inner.is_forwarded = true;
    sasl::set_token_authenticated(&inner, principal.token_authenticated);

    Ok(Arc::new(inner))
}

/// Parses a principal in the format of Kafka's DefaultKafkaPrincipalBuilder.
fn principal(mut bytes: Bytes) -> Option<DefaultPrincipalData> {
    if bytes.remaining() < 2 || bytes.get_i16() != PRINCIPAL_VERSION {
        return None;
    }
    DefaultPrincipalData::decode(&mut bytes, PRINCIPAL_VERSION).ok()
}

/// Parses the 4 bytes of an IPv4 address or the 16 bytes of an IPv6 address.
fn address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(octets) = <[u8; 4]>::try_from(bytes) {
        return Some(Ipv4Addr::from(octets).into());
    }

    let octets = <[u8; 16]>::try_from(bytes).ok()?;
    Some(Ipv6Addr::from(octets).into())
}

/// API key and version of the client's request.
#[derive(Clone, Copy)]
struct InnerApi {
    api_key: i16,
    api_version: i16,
}

impl InnerApi {
    /// Reads the first two fields of the request header. A missing field is 0.
    fn of(request: &[u8]) -> Self {
        let read_i16 = |position: usize| {
            let bytes = request.get(position..)?.first_chunk()?;
            Some(i16::from_be_bytes(*bytes))
        };

        Self {
            api_key: read_i16(0).unwrap_or(0),
            api_version: read_i16(2).unwrap_or(0),
        }
    }

    /// Returns whether any error in the response shows that this node is not the active controller.
    /// Leadership may have moved since the request arrived.
    fn reports_inactive_controller(self, response: &Bytes) -> bool {
        let code = if self.api_key == ApiKey::DescribeQuorum as i16 {
            ErrorCode::NotLeaderOrFollower
        } else {
            ErrorCode::NotController
        };

        let mut body = response.clone();
        let header = ResponseHeader::read(self.api_key, self.api_version, &mut body);
        header.is_ok() && schema::contains_error(code.code(), self.api_key, self.api_version, &body)
    }
}

/// Puts the client's response, header and body, into an Envelope response. The throttle time is
/// part of the body.
fn wrap_response(api: InnerApi, response: Response) -> EnvelopeResponse {
    if let (None, Next::Close(why)) = (&response.body, &response.then) {
        tracing::info!(why, "rejected malformed Envelope request");
        return failed(ErrorCode::UnsupportedVersion);
    }

    match response.body.and_then(Body::into_bytes) {
        // The forwarding broker retries with another controller only if the envelope itself returns
        // this error.
        Some(bytes) if api.reports_inactive_controller(&bytes) => failed(ErrorCode::NotController),
        Some(bytes) => EnvelopeResponse::default().with_response_data(Some(bytes)),
        None => failed(ErrorCode::UnknownServerError),
    }
}

fn failed(error: ErrorCode) -> EnvelopeResponse {
    EnvelopeResponse::default().with_error_code(error.code())
}

#[cfg(test)]
mod tests {
    use ottla_config::{Listener, SecurityProtocol};

    use super::*;
    use crate::tokens;

    /// Opens an envelope with `principal`, forwarded by a broker on a listener without
    /// authentication.
    fn opened(principal: &'static [u8]) -> Arc<ConnectionInfo> {
        let listener = Listener {
            name: "CONTROLLER".to_owned(),
            protocol: SecurityProtocol::Plaintext,
            host: String::new(),
            port: 9093,
            advertised: None,
            is_controller: true,
        };
        let address = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 9093);
        let request = EnvelopeRequest::default()
            .with_request_principal(Some(Bytes::from_static(principal)))
            .with_client_host_address(Bytes::from_static(&[10, 0, 0, 9]));

        client_connection(
            &ConnectionInfo::new(Arc::new(listener), address, address),
            &request,
        )
        .unwrap()
    }

    #[test]
    fn forwarded_requests_keep_the_right_to_manage_tokens() {
        let alice = opened(b"\0\0\x05User\x06alice\0\0");
        assert_eq!(&**alice.principal, "User:alice");
        assert!(tokens::may_manage_tokens(&alice));

        let by_token = opened(b"\0\0\x05User\x06alice\x01\0");
        assert!(
            !tokens::may_manage_tokens(&by_token),
            "a token makes no tokens"
        );
    }

    #[test]
    fn requests_to_a_former_controller_get_not_controller() {
        // DeleteTopics version 4: header with tagged fields, throttle time 0, topics `a` and `b`
        // with an error code each, no tagged fields.
        let response_with_code = |code: u8| {
            let topic = |name: u8, code: u8| [2, name, 0, code, 0];
            let header = [0, 0, 0, 9, 0];
            let throttle_ms = [0; 4];
            let topics = [topic(b'a', 0), topic(b'b', code)];
            let bytes = [&header[..], &throttle_ms, &[3], &topics.concat(), &[0]].concat();
            Response::from(Body::from(Bytes::from(bytes)))
        };
        let api = InnerApi::of(&[0, 20, 0, 4, 0, 0, 0, 9]);

        let response = wrap_response(
            api,
            response_with_code(ErrorCode::NotController.code() as u8),
        );
        assert_eq!((response.error_code, response.response_data), (41, None));

        let response = wrap_response(
            api,
            response_with_code(ErrorCode::TopicAlreadyExists.code() as u8),
        );
        assert!(response.error_code == 0 && response.response_data.is_some());
    }

    #[test]
    fn names_and_addresses_are_read_or_refused() {
        let bytes = Bytes::from_static(b"\0\0\x05User\x06alice\0\0");
        assert!(principal(bytes.clone()).is_some_and(|principal| &*principal.name == "alice"));
        for bad in [&bytes[..1], &bytes[..9], b"\0\x01\x05User\x06alice\0\0"] {
            assert_eq!(principal(Bytes::copy_from_slice(bad)), None, "{bad:?}");
        }

        assert_eq!(address(&[127, 0, 0, 1]), Some(Ipv4Addr::LOCALHOST.into()));
        assert_eq!(
            address(&Ipv6Addr::LOCALHOST.octets()),
            Some(Ipv6Addr::LOCALHOST.into())
        );
        assert_eq!(address(b"abc"), None);
    }
}
