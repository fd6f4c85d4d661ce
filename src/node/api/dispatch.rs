//! Request dispatch: the path from the frame of a request to its handler.
//!
//! [`Dispatch`] checks that the connection is authenticated, reads the header, and looks up the API
//! and its version in the [`table`]. It then calls the handler on the same thread, unless the
//! request is forwarded to the active controller or may take long. The handlers in the table are
//! wrapped in `run`, which decodes the request and encodes the response.
//!
//! Ottla's own tools also send *private* requests, with API keys that Kafka does not have. They are
//! not in the table, and bypass the quotas, the request metrics and the request log.

use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::StrBytes;
use ottla_activity::{Cause, RefusedClient};
use ottla_base::ErrorCode;
use ottla_base::per_core::{PerCore, cores};
use ottla_metadata::image::ConfigKind;
use ottla_wire::header::{RequestHeader, ResponseHeader};
use ottla_wire::service::{ConnectionInfo, Service};
use ottla_wire::{IntoResponse, MaybeReady, RequestBody, Response, WireError, repair};
use tracing::error;

use super::authorizer::Operation;
use super::cpu_permits::{Pool, poll_blocking};
use super::ctx::{Ctx, Node, NodeRef};
use super::request_log::LoggedRequest;
use super::table::{Class, Forwarding, Handler, Row};
use super::{activity, cluster, forwarding, repairs, request_metrics, sasl, table, throttle};

/// Requests above this size can contain so many elements that parsing and handling them takes long.
const QUICK_BYTES: usize = 64 << 10;
/// Like `QUICK_BYTES`, but for admin requests that change something, because their cost per byte is
/// higher.
const QUICK_ADMIN_BYTES: usize = 1 << 10;

/// Handler of a request that only Ottla has. It decodes the body itself.
type PrivateHandler = fn(Ctx, &[u8]) -> MaybeReady<Response>;

/// Returns whether the request may take long, so that it must not delay other clients.
fn is_long_running(node: &Node, row: &Row, frame_bytes: usize) -> bool {
    let only_reads = matches!(
        row.needs,
        Some((
            Operation::Describe | Operation::DescribeConfigs | Operation::Read,
            _
        ))
    );

    match row.class {
        // Produce requests consist mostly of records, so their size says little. The handler itself
        // moves a long validation out of the way of other clients.
        Class::Produce => false,
        // A few bytes can request all ACLs, quotas or configurations of the cluster.
        Class::Admin if only_reads => true,
        Class::Admin => frame_bytes > QUICK_ADMIN_BYTES,
        // The client is matched against the patterns of all client metrics subscriptions.
        Class::Metrics if has_telemetry_subscriptions(node) => true,
        _ => frame_bytes > QUICK_BYTES,
    }
}

fn has_telemetry_subscriptions(node: &Node) -> bool {
    let image = node.image.load();
    let mut subscriptions = image.configs.of_kind(ConfigKind::ClientMetrics);
    subscriptions.next().is_some()
}

/// Returns whether this broker may be a stale leader, because it cannot see leader changes: its
/// metadata log waits for disk space or file descriptors. A stale leader would acknowledge `acks=1`
/// writes that are truncated later, and its Metadata responses would hide the new leaders. The only
/// broker of a cluster is exempt, because no other can replace it as the leader.
fn may_be_superseded(node: &Node) -> bool {
    node.controller.is_metadata_blocked() && node.image.load().has_several_brokers()
}

/// Request service of the node, as used by `net`.
pub struct Dispatch {
    node: Arc<Node>,
    /// References to `node` for the requests. Each core has its own reference count, so that cores
    /// do not contend for one.
    references: PerCore<NodeRef>,
}

impl Dispatch {
    pub fn new(node: Arc<Node>) -> Self {
        let references = PerCore::new(cores(), || node.clone().into());
        Self { node, references }
    }
}

impl Service for Dispatch {
    fn may_overlap(&self, frame: &[u8]) -> bool {
        let key = frame.first_chunk().map(|key| i16::from_be_bytes(*key));
        key.and_then(table::row)
            .is_some_and(|row| row.class.is_data())
    }

    fn call(&self, connection: &Arc<ConnectionInfo>, frame: Bytes) -> MaybeReady<Response> {
        self.start(connection, frame)
            .unwrap_or_else(|error| MaybeReady::Now(Response::close(error.to_string())))
    }

    fn login_bytes_max(&self, connection: &ConnectionInfo) -> Option<usize> {
        if connection.principal.is_known() {
            return None;
        }
        Some(self.node.logins.bytes_max(&connection.listener))
    }

    fn refused(&self, client: RefusedClient, cause: Cause) {
        self.node.record_refusal(client, cause);
    }
}

impl Dispatch {
    /// Starts a request. An error closes the connection.
    fn start(
        &self,
        connection: &Arc<ConnectionInfo>,
        mut frame: Bytes,
    ) -> Result<MaybeReady<Response>, WireError> {
        let frame_bytes = frame.len();

        if may_be_superseded(&self.node) && !connection.listener.is_controller {
            return Ok(MaybeReady::Now(Response::close("metadata log is blocked")));
        }

        // A bare SASL token, or a request that the state of the authentication does not allow, gets
        // its response from the SASL layer.
        if connection.listener.protocol.has_sasl()
            && let Some(response) = sasl::admit(&self.node, connection, &frame)
        {
            return Ok(response);
        }

        let header = RequestHeader::read(&mut frame)?;
        let Some(row) = table::row(header.api_key) else {
            return self.start_private(connection, header, &frame);
        };
        let Some(handler) = served_handler(row, connection, header.api_version) else {
            return self.reject_unsupported(row, connection, header);
        };

        Ok(self.start_api(row, handler, connection, header, frame, frame_bytes))
    }

    /// Starts a request of a served API, with its quotas, its metrics and the request log.
    fn start_api(
        &self,
        row: &'static Row,
        handler: Handler,
        connection: &Arc<ConnectionInfo>,
        header: RequestHeader,
        body: Bytes,
        frame_bytes: usize,
    ) -> MaybeReady<Response> {
        let node = self.references.local();
        let ctx = context(node, connection, header, frame_bytes);
        let version = ctx.api_version;
        ctx.record_request(row);

        // Each is `None` if it does not apply: only a sample of Produce and Fetch requests is
        // timed, and the request log is usually off.
        let started = node.meters.start_timer(row, version, connection);
        let logged = LoggedRequest::received(row, &ctx, frame_bytes);

        let mut response = throttle::metered(row, ctx, frame_bytes, |ctx| {
            route(ctx, row, handler, body, frame_bytes)
        });

        // Only Produce and Fetch may overlap with later requests of the connection.
        if let MaybeReady::Later { is_exclusive, .. } = &mut response {
            *is_exclusive |= !row.class.is_data();
        }

        node.meters.count(row, version, connection);
        if let Some(request) = logged {
            response = request.complete(response);
        }

        match started {
            Some(started) => request_metrics::record_when_ready(
                node,
                row,
                version,
                connection,
                started,
                frame_bytes,
                response,
            ),
            None => response,
        }
    }

    /// Rejects a request in a version or on a listener that this node does not serve.
    #[cold]
    fn reject_unsupported(
        &self,
        row: &Row,
        connection: &Arc<ConnectionInfo>,
        header: RequestHeader,
    ) -> Result<MaybeReady<Response>, WireError> {
        let response = unsupported(&header);

        // The client sees only a closed connection, so the refusal must name it. ApiVersions is
        // answered instead, and the client then sends an older version.
        let version = header.api_version;
        if response.is_err() && !row.versions.contains(&version) {
            let api = row.name.to_owned();
            let ctx = context(self.references.local(), connection, header, 0);
            ctx.record_refusal(Cause::UnsupportedVersion { api, version });
        }
        response
    }

    /// Starts a request whose API key Kafka does not have.
    #[cold]
    fn start_private(
        &self,
        connection: &Arc<ConnectionInfo>,
        header: RequestHeader,
        body: &[u8],
    ) -> Result<MaybeReady<Response>, WireError> {
        let key = header.api_key;
        let version = header.api_version;
        // Only brokers serve the private requests.
        if connection.listener.is_controller {
            return Err(WireError::UnknownApiKey(key));
        }

        let (handle, supported_version): (PrivateHandler, _) = match key {
            ottla_wire::activity::KEY => (activity::handle, ottla_wire::activity::VERSION),
            repair::DESCRIBE_KEY | repair::ALTER_KEY => (repairs::handle, repair::VERSION),
            _ => return Err(WireError::UnknownApiKey(key)),
        };
        if version != supported_version {
            return Err(WireError::UnsupportedVersion { key, version });
        }

        let ctx = context(self.references.local(), connection, header, body.len());
        Ok(handle(ctx, body))
    }
}

/// Forwards a request to the active controller, or calls its handler on this node.
fn route(
    ctx: &Ctx,
    row: &'static Row,
    handler: Handler,
    body: Bytes,
    frame_bytes: usize,
) -> MaybeReady<Response> {
    if row.forwarding == Some(Forwarding::Forwarded)
        && let Some(controllers) = ctx.controllers()
    {
        return forwarding::forward(controllers, ctx, body, handler, row.throttle_field);
    }

    if is_long_running(&ctx.node, row, frame_bytes) {
        handle_blocking(row, handler, ctx, body)
    } else {
        handler(ctx, body)
    }
}

/// Handles a request that another broker has forwarded, as if the client were connected to this
/// controller. An error is for the Envelope response. UNSUPPORTED_VERSION, also for a header that
/// cannot be parsed, shows the broker that this controller is older.
pub(super) fn handle_forwarded(
    node: &NodeRef,
    client: &Arc<ConnectionInfo>,
    mut frame: Bytes,
) -> Result<MaybeReady<Response>, ErrorCode> {
    let frame_bytes = frame.len();
    let header = RequestHeader::read(&mut frame).map_err(|_| ErrorCode::UnsupportedVersion)?;
    let row = table::row(header.api_key)
        .filter(|row| row.forwarding.is_some())
        .ok_or(ErrorCode::InvalidRequest)?;
    let handler =
        served_handler(row, client, header.api_version).ok_or(ErrorCode::UnsupportedVersion)?;

    let ctx = context(node, client, header, frame_bytes);
    Ok(throttle::metered(row, ctx, frame_bytes, |ctx| {
        handler(ctx, frame)
    }))
}

/// Returns the handler if this node serves the API on that listener and in that version.
fn served_handler(row: &Row, connection: &ConnectionInfo, version: i16) -> Option<Handler> {
    let is_served = row.scope.is_served_on(&connection.listener) && row.versions.contains(&version);
    if is_served { row.handler } else { None }
}

fn context(
    node: &NodeRef,
    connection: &Arc<ConnectionInfo>,
    header: RequestHeader,
    frame_bytes: usize,
) -> Ctx {
    // A reference to the client id would keep the buffer of the whole request in memory while the
    // request waits, so it is copied out of large requests.
    let client_id = if frame_bytes > QUICK_BYTES {
        header
            .client_id
            .map(|id| StrBytes::from_string(id.to_string()))
    } else {
        header.client_id
    };

    Ctx {
        node: node.clone(),
        api_key: header.api_key,
        api_version: header.api_version,
        correlation_id: header.correlation_id,
        client_id,
        connection: connection.clone(),
        usage: None,
        denials: Default::default(),
    }
}

/// Calls the handler without blocking the other tasks of this thread.
fn handle_blocking(
    row: &'static Row,
    handler: Handler,
    ctx: &Ctx,
    body: Bytes,
) -> MaybeReady<Response> {
    let pool = match row.class {
        Class::Admin => Pool::Admin,
        // An envelope contains the admin request of a client.
        Class::Peer if row.key == ApiKey::Envelope as i16 => Pool::Admin,
        Class::Peer if ctx.connection.listener.is_controller => Pool::Control,
        _ => Pool::General,
    };

    let ctx = ctx.clone();
    MaybeReady::exclusive(async move {
        match ctx
            .run_with_permit(pool, move |ctx| handler(ctx, body))
            .await
        {
            // The controller's response to an admin request can be very large, so the response is
            // also processed without blocking other tasks.
            Some(MaybeReady::Later { future, .. }) if pool == Pool::Admin => {
                poll_blocking(future).await
            }
            Some(response) => response.ready().await,
            None => Response::close("request handler was cancelled"),
        }
    })
}

/// As in Kafka, an unsupported version closes the connection. Only ApiVersions gets a response that
/// the client can parse.
fn unsupported(header: &RequestHeader) -> Result<MaybeReady<Response>, WireError> {
    let key = header.api_key;
    let version = header.api_version;
    let Some(body) = cluster::api_versions::unsupported_version(key) else {
        return Err(WireError::UnsupportedVersion { key, version });
    };

    let header = ResponseHeader::new(key, version, header.correlation_id);
    Ok(MaybeReady::Now(body?.with_header(header).into()))
}

/// Decodes a request, calls its handler, and encodes the response.
pub(super) fn run<Q: RequestBody, R: IntoResponse + Send + 'static>(
    ctx: &Ctx,
    body: Bytes,
    handle: fn(&Ctx, Q) -> MaybeReady<R>,
) -> MaybeReady<Response> {
    let key = ctx.api_key;
    let version = ctx.api_version;
    let header = ctx.response_header();

    let encode = move |response: R| {
        let Response { body, then } = response.into_response();
        let encoded = body.map(|body| ottla_wire::encode(version, body));
        match encoded.transpose() {
            Ok(body) => Response {
                body: body.map(|body| body.with_header(header)),
                then,
            },
            Err(error) => unencodable(key, version, &error),
        }
    };

    match ottla_wire::decode(key, version, body) {
        Ok(request) => handle(ctx, request).map(encode),
        Err(error) => {
            let reason = format!("{}: {error}", name_of(key, version));
            MaybeReady::Now(Response::close(reason))
        }
    }
}

/// The handler has set a field that the version does not have. This is a bug in the broker, not in
/// the client.
fn unencodable(key: i16, version: i16, error: &WireError) -> Response {
    let api = name_of(key, version);
    error!(%api, %error, "failed to encode response");
    Response::close(format!("{api}: {error}"))
}

/// Returns name and version of the API, for log messages.
fn name_of(key: i16, version: i16) -> String {
    let name = table::row(key).map_or("?", |row| row.name);
    format!("{name} {version}")
}
