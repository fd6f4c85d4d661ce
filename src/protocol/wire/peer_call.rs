//! Requests that this node sends to other nodes, and their responses.

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::{Decodable, Request};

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

    fn decode_response(version: i16, body: &mut Bytes) -> Result<Self, WireError>;
}

impl<T: Decodable> PeerResponseBody for T {
    fn decode_response(version: i16, body: &mut Bytes) -> Result<Self, WireError> {
        T::decode(body, version).map_err(WireError::malformed)
    }
}

impl<Q: Request + Sync> PeerRequest for Q {
    const KEY: i16 = <Q as Request>::KEY;
    const VERSION_MAX: i16 = last_with_topic_names(<Q as Request>::KEY, Q::VERSIONS.max);
    type Response = <Q as Request>::Response;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        self.encode(frame, version).map_err(WireError::unencodable)
    }
}

/// Limits the requests for offsets to the versions with topic names, because their senders do not
/// look up topic ids. Returns `library_max` for all other APIs.
const fn last_with_topic_names(key: i16, library_max: i16) -> i16 {
    const OFFSET_COMMIT: i16 = ApiKey::OffsetCommit as i16;
    const OFFSET_FETCH: i16 = ApiKey::OffsetFetch as i16;
    const TXN_OFFSET_COMMIT: i16 = ApiKey::TxnOffsetCommit as i16;

    match key {
        OFFSET_COMMIT | OFFSET_FETCH => 9,
        TXN_OFFSET_COMMIT => 5,
        _ => library_max,
    }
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
    C::Response::decode_response(version, &mut body)
}
