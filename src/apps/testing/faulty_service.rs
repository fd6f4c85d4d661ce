//! Wrapper around the request service of a node that applies the request faults.
//!
//! A test injects a *fault* to make the next requests of one API fail: the request or its response
//! is dropped, the request is delayed, or the response has an error code.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use ottla_activity::{Cause, RefusedClient};
use ottla_api::table;
use ottla_broker::ServiceWrapper;
use ottla_wire::header::RequestHeader;
use ottla_wire::service::{ConnectionInfo, Service};
use ottla_wire::{MaybeReady, Response};
use tokio::time::sleep;

use crate::error_response;
use crate::fault::{Action, Faults};
use crate::settings::CLIENT_LISTENER;

/// Applies the pending faults to the requests of clients, and passes all others to `inner`.
pub(crate) struct FaultyService {
    inner: Arc<dyn Service>,
    broker_id: i32,
    faults: Arc<Faults>,
    /// Set when the test kills the node. Requests that still wait in its sockets must not be
    /// executed.
    is_killed: Arc<AtomicBool>,
}

impl FaultyService {
    /// Returns the function that wraps the service of a node at its start.
    pub fn wrapper(
        broker_id: i32,
        faults: Arc<Faults>,
        is_killed: Arc<AtomicBool>,
    ) -> ServiceWrapper {
        Arc::new(move |inner| {
            Arc::new(Self {
                inner,
                broker_id,
                faults: faults.clone(),
                is_killed: is_killed.clone(),
            })
        })
    }

    /// Returns the response if a fault applies to the request. The inner service handles invalid
    /// headers and unsupported versions.
    fn apply_fault(
        &self,
        connection: &Arc<ConnectionInfo>,
        frame: &Bytes,
    ) -> Option<MaybeReady<Response>> {
        let mut body = frame.clone();
        let header = RequestHeader::read(&mut body).ok()?;
        // The row of the API table has the name and the supported versions of the API.
        let row =
            table::row(header.api_key).filter(|row| row.versions.contains(&header.api_version))?;

        // An incremental Fetch does not use up an error, because the client receives the error only
        // in the full fetch that follows.
        let uses_up = |action| match action {
            Action::Error(_) => !error_response::is_incremental_fetch(&header, &body),
            _ => true,
        };
        let action = self.faults.trigger(self.broker_id, row.name, uses_up)?;

        let response = match action {
            Action::DropRequest => {
                MaybeReady::Now(Response::close("injected fault: request dropped"))
            }
            Action::DropResponse => {
                let response = self.inner.call(connection, frame.clone());
                response.map(|_| Response::close("injected fault: response dropped"))
            }
            Action::Delay(by) => {
                let inner = self.inner.clone();
                let connection = connection.clone();
                let frame = frame.clone();
                MaybeReady::exclusive(async move {
                    sleep(by).await;
                    inner.call(&connection, frame).ready().await
                })
            }
            Action::Error(code) => {
                MaybeReady::Now(error_response::build(row.name, &header, body, code)?)
            }
        };
        Some(response)
    }
}

impl Service for FaultyService {
    fn may_overlap(&self, frame: &[u8]) -> bool {
        self.inner.may_overlap(frame)
    }

    fn call(&self, connection: &Arc<ConnectionInfo>, frame: Bytes) -> MaybeReady<Response> {
        if self.is_killed.load(Ordering::SeqCst) {
            return MaybeReady::Now(Response::close("the broker was killed"));
        }

        if connection.listener.name == CLIENT_LISTENER
            && let Some(response) = self.apply_fault(connection, &frame)
        {
            return response;
        }

        self.inner.call(connection, frame)
    }

    fn login_bytes_max(&self, connection: &ConnectionInfo) -> Option<usize> {
        self.inner.login_bytes_max(connection)
    }

    fn refused(&self, client: RefusedClient, cause: Cause) {
        self.inner.refused(client, cause);
    }
}
