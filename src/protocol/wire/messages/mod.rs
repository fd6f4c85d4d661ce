//! Messages that do not use the types of kafka-protocol.
//!
//! `generate.py` writes them from Kafka's message schemas, one module per API. It adds each message
//! that kafka-protocol lacks, or has only in older versions.
//!
//! [`ProduceRequest`] and [`FetchRequest`] have their own decoders for performance, because they
//! are the most frequent requests.

use bytes::{Buf, Bytes};
use ottla_base::schema::{Reader, Schema, Writer};

use super::WireError;

/// Implements the request traits for the generated requests, declared as
/// `key module type => response type`.
macro_rules! generated_requests {
    ($($key:literal $module:ident $request:ident => $response:ty;)*) => {
        $(
            impl $crate::RequestBody for $module::$request {
                fn decode_body(
                    version: i16,
                    body: &mut bytes::Bytes,
                ) -> Result<Self, $crate::WireError> {
                    super::decode_schema(version, body)
                }
            }

            impl $crate::PeerRequest for $module::$request {
                const KEY: i16 = $key;
                const VERSION_MAX: i16 = <Self as ottla_base::schema::Schema>::VERSION_MAX;
                type Response = $response;

                fn write_body(
                    &self,
                    version: i16,
                    frame: &mut bytes::BytesMut,
                ) -> Result<(), $crate::WireError> {
                    frame.extend_from_slice(&super::encode_schema(self, version)?);
                    Ok(())
                }
            }
        )*

        /// Decodes a request and encodes it again. Returns `None` if the request is not generated.
        #[cfg(any(test, feature = "test-util"))]
        pub fn repeat_request(
            key: i16,
            version: i16,
            body: &[u8],
        ) -> Option<Result<Vec<u8>, $crate::WireError>> {
            match key {
                $($key => Some(super::repeat::<$module::$request>(version, body)),)*
                _ => None,
            }
        }
    };
}

/// Implements the response traits for the generated responses, declared as `key module type`.
macro_rules! generated_responses {
    ($($key:literal $module:ident $response:ident;)*) => {
        $(
            impl $crate::ResponseBody for $module::$response {
                fn encode_body(
                    self,
                    version: i16,
                ) -> Result<$crate::Body, $crate::WireError> {
                    super::encode_schema(&self, version).map($crate::Body::from)
                }
            }

            impl $crate::peer_call::PeerResponseBody for $module::$response {
                fn decode_response(
                    version: i16,
                    body: &mut bytes::Bytes,
                ) -> Result<Self, $crate::WireError> {
                    super::decode_schema(version, body)
                }
            }
        )*

        /// Decodes a response and encodes it again. Returns `None` if the response is not
        /// generated.
        #[cfg(any(test, feature = "test-util"))]
        pub fn repeat_response(
            key: i16,
            version: i16,
            body: &[u8],
        ) -> Option<Result<Vec<u8>, $crate::WireError>> {
            match key {
                $($key => Some(super::repeat::<$module::$response>(version, body)),)*
                _ => None,
            }
        }
    };
}

pub mod fetch;
mod fields;
mod generated;
pub mod produce;
pub mod share_group_state;

pub use fetch::{FetchPartition, FetchRequest};
pub use generated::*;
pub use produce::ProduceRequest;

/// Decodes a generated message, and removes its bytes from `body`.
fn decode_schema<S: Schema>(version: i16, body: &mut Bytes) -> Result<S, WireError> {
    let mut reader = Reader::new(body);
    let message = S::decode(&mut reader, version).map_err(WireError::malformed)?;

    let read_bytes = body.len() - reader.rest().len();
    body.advance(read_bytes);
    Ok(message)
}

fn encode_schema<S: Schema>(message: &S, version: i16) -> Result<Bytes, WireError> {
    let mut writer = Writer::new();
    message
        .encode(&mut writer, version)
        .map_err(WireError::unencodable)?;
    Ok(writer.into_bytes())
}

/// Decodes a message that fills `body`, and encodes it again.
#[cfg(any(test, feature = "test-util"))]
fn repeat<S: Schema>(version: i16, body: &[u8]) -> Result<Vec<u8>, WireError> {
    let mut body = Bytes::copy_from_slice(body);
    let message: S = decode_schema(version, &mut body)?;
    if !body.is_empty() {
        return Err(WireError::Malformed(format!("{} bytes left", body.len())));
    }

    encode_schema(&message, version).map(|bytes| bytes.to_vec())
}

#[cfg(test)]
mod tests;
