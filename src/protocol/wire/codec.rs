//! Decodes requests and encodes responses by API key and version.
//!
//! kafka-protocol allocates memory for the element counts that a request announces, so
//! `schema::check` first validates them against the size of the body.

use bytes::{Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable};

use super::header::is_flexible;
use super::writer::ResponseWriter;
use super::{Body, WireError, schema};

/// Maximum size of an encoded response. A request can ask for the same large item many times, so
/// the size is checked before memory is allocated.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// Type of a decoded request body. Implemented by all requests of kafka-protocol and by those in
/// `wire::messages`.
pub trait RequestBody: Sized {
    /// Whether the decoder validates all lengths itself. Otherwise, the structure of the body is
    /// validated before decoding.
    const CHECKS_LENGTHS: bool = false;

    fn decode_body(version: i16, body: &mut Bytes) -> Result<Self, WireError>;
}

impl<T: Decodable> RequestBody for T {
    fn decode_body(version: i16, body: &mut Bytes) -> Result<Self, WireError> {
        T::decode(body, version).map_err(WireError::malformed)
    }
}

/// Type of a response body that can be encoded. Also implemented by [`Body`], which is already
/// encoded.
pub trait ResponseBody: Sized {
    fn encode_body(self, version: i16) -> Result<Body, WireError>;
}

impl<T: Encodable> ResponseBody for T {
    fn encode_body(self, version: i16) -> Result<Body, WireError> {
        let size = self.compute_size(version).map_err(WireError::unencodable)?;
        if size > RESPONSE_BYTES_MAX {
            let reason = format!("it would have {size} bytes");
            return Err(WireError::Unencodable(reason));
        }

        let mut bytes = BytesMut::with_capacity(size);
        Encodable::encode(&self, &mut bytes, version).map_err(WireError::unencodable)?;
        Ok(Body::from(bytes.freeze()))
    }
}

impl ResponseBody for Body {
    fn encode_body(self, _version: i16) -> Result<Body, WireError> {
        Ok(self)
    }
}

/// Response of a handler that calls [`encode`] itself, for example on another thread.
pub struct EncodedResponse(pub Result<Body, WireError>);

impl ResponseBody for EncodedResponse {
    fn encode_body(self, _version: i16) -> Result<Body, WireError> {
        self.0
    }
}

/// Decodes the body of a request. Its structure is validated first if the decoder does not validate
/// lengths itself. Trailing bytes are ignored, as in Kafka.
pub fn decode<R: RequestBody>(key: i16, version: i16, mut body: Bytes) -> Result<R, WireError> {
    if !R::CHECKS_LENGTHS {
        schema::check(key, version, &body)?;
    }
    R::decode_body(version, &mut body)
}

/// Encodes the body of a response.
pub fn encode<R: ResponseBody>(version: i16, response: R) -> Result<Body, WireError> {
    response.encode_body(version)
}

/// Encodes a response that consists of the throttle time and an array of `count` results. Only one
/// result is in memory at a time: with the configs of a topic, it takes ten times its encoded size.
pub fn encode_results(
    key: i16,
    version: i16,
    count: usize,
    results: impl Iterator<Item: Encodable>,
) -> Result<Body, WireError> {
    let mut writer = ResponseWriter::new(is_flexible(key, version));
    writer.i32(0); // throttle_time_ms
    writer.length(count);

    let mut encoded = BytesMut::new();
    let mut size = 0;
    for result in results {
        encoded.clear();
        result
            .encode(&mut encoded, version)
            .map_err(WireError::unencodable)?;

        size += encoded.len();
        if size > RESPONSE_BYTES_MAX {
            let reason = format!("it would have at least {size} bytes");
            return Err(WireError::Unencodable(reason));
        }
        writer.bytes(&encoded);
    }

    writer.tags(0);
    Ok(writer.finish())
}

#[cfg(test)]
mod tests {
    use counting_allocator::allocated;
    use kafka_protocol::messages::describe_groups_response::{
        DescribedGroup, DescribedGroupMember,
    };
    use kafka_protocol::messages::{DescribeGroupsResponse, DescribeLogDirsRequest};

    use super::*;
    use crate::header::RequestHeader;
    use crate::messages::fetch::FetchRequest;
    use crate::messages::produce::ProduceRequest;

    /// Describing a group that has a member with 1 MB of metadata, a thousand times in one request,
    /// must fail instead of filling the memory.
    #[test]
    fn a_response_that_would_fill_the_memory_is_not_written() {
        let member = DescribedGroupMember::default().with_member_metadata(vec![0; 1 << 20].into());
        let group = DescribedGroup::default().with_members(vec![member]);
        let encode = |times: usize| {
            let response =
                DescribeGroupsResponse::default().with_groups(vec![group.clone(); times]);
            allocated(|| encode(5, response))
        };

        assert!(encode(2).0.is_ok_and(|body| body.len() > 2 << 20));

        let (refused, bytes) = encode(1000);
        assert!(refused.is_err() && bytes < 1 << 20, "{bytes} bytes");
    }

    fn uvarint(mut value: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        while value > 0x7f {
            bytes.push(value as u8 | 0x80);
            value >>= 7;
        }
        bytes.push(value as u8);
        bytes
    }

    /// Empty tagged fields that no message defines.
    fn tagged_fields(count: usize) -> Vec<u8> {
        let fields = (100..100 + count).flat_map(|tag| [uvarint(tag), vec![0]].concat());
        uvarint(count).into_iter().chain(fields).collect()
    }

    fn decodes<R: RequestBody>(key: i16, version: i16, parts: &[&[u8]]) -> bool {
        decode::<R>(key, version, parts.concat().into()).is_ok()
    }

    #[test]
    fn arrays_have_at_most_a_million_elements() {
        for (count, is_valid) in [(1_000_000, true), (1_000_001, false)] {
            let length = i32::to_be_bytes(count);
            let elements = |size: usize| vec![0; size * count as usize];

            // One topic with an empty name and a list of partition indexes.
            let partitions = [&[0, 0, 0, 1, 0, 0][..], &length, &elements(4)];
            assert_eq!(
                decodes::<DescribeLogDirsRequest>(35, 1, &partitions),
                is_valid
            );

            // Topics with empty names and without partitions, after the fixed fields.
            let topics = elements(6);
            assert_eq!(
                decodes::<ProduceRequest>(0, 3, &[&[0; 8], &length, &topics]),
                is_valid
            );
            assert_eq!(
                decodes::<FetchRequest>(1, 4, &[&[0; 17], &length, &topics]),
                is_valid
            );
        }
    }

    #[test]
    fn structs_have_at_most_ten_thousand_tagged_fields() {
        for (count, is_valid) in [(10_000, true), (10_001, false)] {
            let tags = tagged_fields(count);
            assert_eq!(
                decodes::<DescribeLogDirsRequest>(35, 2, &[&[1], &tags]),
                is_valid
            );
            assert_eq!(
                decodes::<ProduceRequest>(0, 9, &[&[0; 7], &[1], &tags]),
                is_valid
            );
            assert_eq!(
                decodes::<FetchRequest>(1, 12, &[&[0; 25], &[1; 3], &tags]),
                is_valid
            );

            let header = [&[0, 35, 0, 2, 0, 0, 0, 0, 0, 0][..], &tags].concat();
            assert_eq!(RequestHeader::read(&mut header.into()).is_ok(), is_valid);
        }
    }
}
