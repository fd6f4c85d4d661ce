//! The request log: one line for each completed request, like Kafka's `kafka.request.logger`.
//!
//! DEBUG writes a line when a request is completed, TRACE also one when it arrives, which shows
//! requests that are never answered. While the logger is off, a request costs one check of its
//! level.

use std::time::Instant;

use ottla_wire::{Body, Next};
use tracing::{Level, debug, enabled, trace};

use super::table::Row;
use super::{Ctx, MaybeReady, Response};

/// The name of Kafka's logger, as a target of log events.
pub const TARGET: &str = "kafka::request::logger";

/// A request that is being logged.
pub(super) struct LoggedRequest {
    api: &'static str,
    ctx: Ctx,
    request_bytes: usize,
    received: Instant,
}

impl LoggedRequest {
    /// `None` while the request logger is off.
    pub fn received(row: &Row, ctx: &Ctx, request_bytes: usize) -> Option<Box<Self>> {
        if !enabled!(target: TARGET, Level::DEBUG) {
            return None;
        }

        trace!(
            target: TARGET,
            api = row.name,
            version = ctx.api_version,
            correlation_id = ctx.correlation_id,
            client_id = ctx.client_id(),
            client = %ctx.connection.peer_addr,
            "received request"
        );

        Some(Box::new(Self {
            api: row.name,
            ctx: ctx.clone(),
            request_bytes,
            received: Instant::now(),
        }))
    }

    /// Logs the request once its response is ready to be sent.
    pub fn complete(self: Box<Self>, response: MaybeReady<Response>) -> MaybeReady<Response> {
        response.map(move |response| {
            self.log(&response);
            response
        })
    }

    fn log(&self, response: &Response) {
        let connection = &self.ctx.connection;
        let (software, software_version) = connection
            .client_software
            .get()
            .cloned()
            .unwrap_or_default();
        let response_bytes = response.body.as_ref().map(Body::len);
        let closed = match &response.then {
            Next::Close(reason) => Some(reason.as_str()),
            Next::Continue | Next::Mute(_) => None,
        };

        debug!(
            target: TARGET,
            api = self.api,
            version = self.ctx.api_version,
            correlation_id = self.ctx.correlation_id,
            client_id = self.ctx.client_id(),
            client = %connection.peer_addr,
            listener = connection.listener.name,
            principal = %&*connection.principal,
            software,
            software_version,
            request_bytes = self.request_bytes,
            response_bytes,
            total_time_ms = self.received.elapsed().as_secs_f64() * 1000.0,
            closed,
            "completed request"
        );
    }
}
