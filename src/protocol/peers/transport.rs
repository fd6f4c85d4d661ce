//! Type-erased requests, and the `Transport` trait, which replaces the connections to brokers.
//!
//! The web console runs inside a broker. Its transport passes the requests for that broker directly
//! to the request handlers, and checks those for other brokers against the user's permissions.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use ottla_config::Address;
use ottla_wire::{NodeApiVersions, PeerRequest, WireError};

use super::PeerError;

/// Delivers requests to brokers. The console implements it to serve some requests in process.
pub trait Transport: Send + Sync {
    /// Returns the version and the body of the response.
    fn call<'a>(
        &'a self,
        broker_id: i32,
        address: &'a Address,
        request: UntypedRequest<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<(i16, Bytes), PeerError>>;
}

/// A type-erased request, so that most of the code that sends requests is compiled once and not for
/// each request type.
#[derive(Clone, Copy)]
pub struct UntypedRequest<'a> {
    key: i16,
    version_max: i16,
    body: &'a dyn RequestBody,
    check: Option<BodyCheck<'a>>,
}

/// Receives the version and the encoded body of a request. An error prevents the sending.
type BodyCheck<'a> = &'a (dyn Fn(i16, &[u8]) -> Result<(), WireError> + Sync);

impl<'a> UntypedRequest<'a> {
    pub(super) fn new<C: PeerRequest>(version_max: i16, request: &'a C) -> Self {
        Self {
            key: C::KEY,
            version_max: version_max.min(C::VERSION_MAX),
            body: request,
            check: None,
        }
    }

    /// Passes the version and the body to `check` directly before they are sent. The request fails
    /// with its error.
    pub fn checked_by(self, check: BodyCheck<'a>) -> Self {
        Self {
            check: Some(check),
            ..self
        }
    }

    /// Returns the API key.
    pub fn key(self) -> i16 {
        self.key
    }

    /// Returns the newest version that both the request and the node at `address` support.
    pub(super) fn version(
        self,
        versions: &NodeApiVersions,
        address: &Address,
    ) -> Result<i16, PeerError> {
        if let Some(supported) = versions.range(self.key) {
            let version = self.version_max.min(*supported.end());
            if version >= *supported.start() {
                return Ok(version);
            }
        }

        Err(PeerError::UnsupportedVersion {
            address: address.clone(),
            key: self.key,
        })
    }

    /// Appends the encoded body to `frame`, and runs the check if there is one.
    pub(super) fn write_body(self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        let start = frame.len();
        self.body.write(version, frame)?;

        match self.check {
            Some(check) => check(version, &frame[start..]),
            None => Ok(()),
        }
    }
}

/// The part of [`PeerRequest`] that can be called through a trait object.
trait RequestBody: Sync {
    fn write(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError>;
}

impl<C: PeerRequest> RequestBody for C {
    fn write(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        self.write_body(version, frame)
    }
}
