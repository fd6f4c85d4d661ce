//! Requests that this node sends to other nodes, and their responses.
//!
//! Most messages use the types of the kafka-protocol crate. Some versions are newer than that crate
//! but have the encoding of an older version, which `request_encoded_as` and `response_encoded_as`
//! return.

use bytes::{Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Request};

use super::messages::{request_encoded_as, response_encoded_as};
use super::{WireError, schema};

/// A request to another node. Implemented by all requests of kafka-protocol and by those in
/// `wire::messages`.
pub trait PeerRequest: Sized + Sync {
    const KEY: i16;
    /// Latest version that can be encoded.
    const VERSION_MAX: i16;
    type Response: PeerResponseBody;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError>;
}

/// Type of a decoded response body. Implemented by all responses of kafka-protocol and by those in
/// `wire::messages`.
pub trait PeerResponseBody: Sized {
    /// Whether the decoder validates all lengths itself. Otherwise, the structure of the body is
    /// validated before decoding.
    const CHECKS_LENGTHS: bool = false;

    fn decode_response(key: i16, version: i16, body: &mut Bytes) -> Result<Self, WireError>;
}

impl<T: Decodable> PeerResponseBody for T {
    fn decode_response(key: i16, version: i16, body: &mut Bytes) -> Result<Self, WireError> {
        T::decode(body, response_encoded_as(key, version)).map_err(WireError::malformed)
    }
}

impl<Q: Request + Sync> PeerRequest for Q {
    const KEY: i16 = <Q as Request>::KEY;
    const VERSION_MAX: i16 = latest_version(<Q as Request>::KEY, Q::VERSIONS.max);
    type Response = <Q as Request>::Response;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        let version = request_encoded_as(<Q as Request>::KEY, version);
        self.encode(frame, version).map_err(WireError::unencodable)
    }
}

/// Returns the latest version of an API that the types of kafka-protocol can encode.
///
/// `library_max` is the latest version that the library knows. Later versions are usable too, as
/// long as both their request and their response have the same encoding as `library_max`.
const fn latest_version(key: i16, library_max: i16) -> i16 {
    let mut version = library_max;
    while request_encoded_as(key, version + 1) == library_max
        && response_encoded_as(key, version + 1) == library_max
    {
        version += 1;
    }
    version
}

/// Decodes the body of a response. Its structure is validated first, so that a wrong length cannot
/// cause a large allocation. Records are not copied.
pub fn read_response<C: PeerRequest>(
    version: i16,
    mut body: Bytes,
) -> Result<C::Response, WireError> {
    if !C::Response::CHECKS_LENGTHS {
        schema::check_response(C::KEY, version, &body)?;
    }
    C::Response::decode_response(C::KEY, version, &mut body)
}
