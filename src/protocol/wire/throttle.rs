//! Position of `throttle_time_ms` in responses. The value is written into the encoded response,
//! because the cost of the request is known only after encoding.

use super::Body;

const ERROR_CODE_BYTES: usize = 2;
const THROTTLE_TIME_BYTES: usize = 4;
/// Size of an API in an ApiVersions response: its key, and its first and last version.
const API_BYTES: usize = 6;
/// Size of an empty list of tagged fields.
const EMPTY_TAGS_BYTES: usize = 1;

/// First flexible version of the delegation token APIs.
const TOKEN_APIS_FLEXIBLE_FROM: i16 = 2;

/// Position of `throttle_time_ms` in the responses of an API. Most APIs use `Since`, and the last
/// three variants describe the exceptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThrottleField {
    /// No version of the response has the field.
    Missing,
    /// The field exists from this version on. It is at the start of the body, unless the encoder
    /// has marked another position with `ResponseWriter::throttle_time`.
    Since(i16),
    /// The second field of OffsetDelete responses, after the error code.
    Second,
    /// The third field of ApiVersions responses, after the error code and the list of APIs.
    Third,
    /// The last field in the responses of the delegation token APIs.
    Last,
}

impl ThrottleField {
    /// Sets the throttle time, if this version of the response has the field.
    pub fn set(self, body: &mut Body, version: i16, throttle_ms: i32) {
        if let Some(position) = self.position(body, version) {
            body.overwrite(position, &throttle_ms.to_be_bytes());
        }
    }

    /// Returns the throttle time, if this version of the response has the field.
    pub fn get(self, body: &Body, version: i16) -> Option<i32> {
        let position = self.position(body, version)?;
        let chunk = body.chunks().first()?.memory()?;
        let field = chunk.get(position..)?.first_chunk()?;
        Some(i32::from_be_bytes(*field))
    }

    /// Returns the byte position of the field, or `None` if this version lacks it.
    fn position(self, body: &Body, version: i16) -> Option<usize> {
        match self {
            Self::Missing => None,
            Self::Since(first_version) if version < first_version => None,
            Self::Since(_) => Some(body.throttle_time_at),
            Self::Second => Some(ERROR_CODE_BYTES),
            Self::Third => {
                // The response contains no records, so it consists of a single chunk.
                let bytes = body.chunks().first()?.memory()?;
                after_apis(version, bytes)
            }
            Self::Last => {
                // This response consists of a single chunk too.
                let bytes = body.chunks().last()?.memory()?;
                // In flexible versions, an empty list of tagged fields follows the field.
                let is_flexible = version >= TOKEN_APIS_FLEXIBLE_FROM;
                let tags_bytes = if is_flexible { EMPTY_TAGS_BYTES } else { 0 };
                bytes.len().checked_sub(THROTTLE_TIME_BYTES + tags_bytes)
            }
        }
    }
}

/// Returns the position after the list of APIs in an ApiVersions response, or `None` if the version
/// has no throttle time.
fn after_apis(version: i16, body: &[u8]) -> Option<usize> {
    let apis = body.get(ERROR_CODE_BYTES..)?;

    let apis_bytes = match version {
        0 => return None,
        // The number of APIs has 32 bits.
        1 | 2 => {
            let count = u32::from_be_bytes(*apis.first_chunk()?) as usize;
            size_of::<u32>() + count * API_BYTES
        }
        _ => {
            // Versions from 3 on are flexible: the list starts with the number of APIs plus 1 as a
            // varint, and each API ends with tagged fields. The varint has one byte, because there
            // are fewer than 127 APIs.
            let count = usize::from(apis.first()?.checked_sub(1)?);
            1 + count * (API_BYTES + EMPTY_TAGS_BYTES)
        }
    };

    Some(ERROR_CODE_BYTES + apis_bytes)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn the_throttle_time_is_read_where_it_was_written() {
        let cases = [
            (ThrottleField::Since(1), 1, 0),
            (ThrottleField::Second, 0, 2),
            (ThrottleField::Last, 1, 16),
            (ThrottleField::Last, 2, 15),
        ];
        for (field, version, position) in cases {
            let mut body = Body::from(Bytes::from_static(&[0; 20]));
            field.set(&mut body, version, 3000);

            let bytes = body.chunks()[0].memory().unwrap();
            assert_eq!(
                bytes[position..position + 4],
                3000_i32.to_be_bytes(),
                "{field:?} {version}"
            );
            assert_eq!(field.get(&body, version), Some(3000), "{field:?} {version}");
        }

        let body = Body::from(Bytes::from_static(&[0; 20]));
        assert_eq!(ThrottleField::Since(1).get(&body, 0), None);
        assert_eq!(ThrottleField::Missing.get(&body, 0), None);
    }
}
