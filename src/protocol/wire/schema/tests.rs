//! Checks that the tables match kafka-protocol, and that truncated bodies and wrong lengths are
//! rejected.

use campaign_size::campaign_size;
use counting_allocator::allocated;

use super::every::{decode_only, response_through_kafka_protocol, through_kafka_protocol};
use super::sample::{Form, Length, Sample, sample, with_many_elements};
use super::tables::{REQUESTS, RESPONSES};
use super::{Message, Problem, check, check_response, memory_limit_bytes, message};
use crate::WireError;
use crate::messages::{repeat_request, repeat_response};

/// Runs the test for all keys and versions of the requests, with values and with nulls.
fn every_sample(test: impl FnMut(&Message, i16, &Sample)) {
    every_sample_of(REQUESTS, test);
}

fn every_sample_of(tables: &[&[Message]], mut test: impl FnMut(&Message, i16, &Sample)) {
    for message in tables.iter().copied().flatten() {
        for version in message.first..=message.last {
            test(message, version, &sample(message, version, false));
            test(message, version, &sample(message, version, true));
        }
    }
}

#[test]
fn request_types_agree_with_the_tables() {
    let lacking = compare_types(REQUESTS, check, [through_kafka_protocol, repeat_request]);
    // This version is not stable in Kafka.
    assert_eq!(lacking, ["InitProducerId 6"]);
}

#[test]
fn response_types_agree_with_the_tables() {
    let lacking = compare_types(
        RESPONSES,
        check_response,
        [response_through_kafka_protocol, repeat_response],
    );
    assert!(lacking.is_empty(), "{lacking:?}");
}

/// Decodes a message and encodes it again.
type Repeat = fn(i16, i16, &[u8]) -> Option<Result<Vec<u8>, WireError>>;

/// Checks that the types of kafka-protocol and the generated ones do not change the bytes of a
/// sample. Returns the versions that neither of them has.
fn compare_types(
    tables: &[&[Message]],
    check: fn(i16, i16, &[u8]) -> Result<usize, WireError>,
    types: [Repeat; 2],
) -> Vec<String> {
    let mut lacking = Vec::new();
    every_sample_of(tables, |message, version, sample| {
        let name = format!("{} {version}", message.name);
        let body = &sample.body;
        assert_eq!(check(message.key, version, body), Ok(0), "{name}");

        let repeated = types.map(|repeat| repeat(message.key, version, body));
        if repeated == [None, None] {
            lacking.push(name.clone());
        }
        for body_again in repeated.iter().flatten() {
            assert_eq!(body_again.as_ref(), Ok(body), "{name}");
        }
    });

    lacking.dedup();
    lacking
}

#[test]
fn a_request_cut_at_any_byte_is_refused() {
    every_sample(|message, version, sample| {
        for end in 0..sample.body.len() {
            let result = check(message.key, version, &sample.body[..end]);
            assert!(result.is_err(), "{} {version} cut at {end}", message.name);
        }
    });
}

#[test]
fn trailing_bytes_are_ignored() {
    every_sample(|message, version, sample| {
        let mut body = sample.body.clone();
        body.extend([0, 0, 0]);
        assert_eq!(
            check(message.key, version, &body),
            Ok(3),
            "{} {version}",
            message.name
        );
    });
}

#[test]
fn wrong_lengths_are_rejected_in_every_field() {
    let mut cases = 0;
    every_sample(|message, version, sample| {
        for length in &sample.lengths {
            for body in wrong_lengths(&sample.body, *length) {
                cases += 1;
                // Null can be a valid length. The elements of the array then remain as trailing
                // bytes, so the result is not `Ok(0)`.
                let result = check(message.key, version, &body);
                assert!(
                    result != Ok(0),
                    "{} {version}: {length:?} in {body:x?}",
                    message.name
                );
            }
        }
    });

    assert!(cases > 10_000, "only {cases} cases");
}

/// A length of zero can be valid. The elements of the array are then decoded as the next fields.
#[test]
fn lengths_of_zero_are_decoded_or_rejected() {
    let mut valid = 0;
    every_sample(|message, version, sample| {
        for length in &sample.lengths {
            let zero: &[u8] = match length.form {
                Form::Int16 => &[0; 2],
                Form::Int32 => &[0; 4],
                Form::Uvarint => &[1],
                Form::Plain => &[0],
            };

            let mut body = sample.body.clone();
            body[length.at..length.at + zero.len()].copy_from_slice(zero);
            if check(message.key, version, &body).is_ok() {
                valid += 1;
                let (_, bytes) = allocated(|| decode_only(message.key, version, &body));
                let limit = memory_limit_bytes(body.len());
                assert!(
                    bytes <= limit,
                    "{} {version}: {length:?} takes {bytes}",
                    message.name
                );
            }
        }
    });

    assert!(valid > 1000, "only {valid} were decoded");
}

/// Strings of more than 32,767 bytes are rejected. Kafka closes the connection too, because its
/// records could not store such a group id.
#[test]
fn a_text_is_no_longer_than_in_kafka() {
    const HEARTBEAT: i16 = 12;
    const FLEXIBLE: i16 = 4;
    let check = |len: usize| {
        let group_id = [uvarint(len + 1), vec![b'g'; len]].concat();
        let rest = [0, 0, 0, 1, 1, 0, 0];
        check(HEARTBEAT, FLEXIBLE, &[group_id, rest.to_vec()].concat())
    };

    assert_eq!(check(32_767), Ok(0));
    let field = "GroupId";
    let problem = Problem::LongText(32_768);
    assert_eq!(check(32_768), Err(WireError::Field { field, problem }));
}

/// A Metadata request with 100 MB of topic names would need gigabytes of memory when decoded.
#[test]
fn the_elements_of_a_large_request_are_limited_too() {
    const METADATA: i16 = 3;
    let metadata = message(METADATA).unwrap();
    let check = |topics| {
        check(
            METADATA,
            12,
            &with_many_elements(metadata, 12, 0, topics, false),
        )
    };

    assert_eq!(check(500_000), Ok(0));
    assert!(check(2_000_000).is_err());
}

/// Returns the body with the length replaced by invalid values: -2, null if it is not allowed, one
/// more than the remaining bytes, the maximum, and an unterminated varint.
fn wrong_lengths(body: &[u8], length: Length) -> Vec<Vec<u8>> {
    let width = match length.form {
        Form::Int16 => 2,
        Form::Int32 => 4,
        Form::Uvarint | Form::Plain => 1,
    };
    let before = &body[..length.at];
    let behind = &body[length.at + width..];
    let with = |bytes: &[u8]| [before, bytes, behind].concat();
    let left = behind.len();

    let mut bodies = match length.form {
        Form::Int16 => vec![
            with(&(-2i16).to_be_bytes()),
            with(&u16::try_from(left + 1).unwrap().to_be_bytes()),
            with(&i16::MAX.to_be_bytes()),
        ],
        Form::Int32 => vec![
            with(&(-2i32).to_be_bytes()),
            with(&u32::try_from(left + 1).unwrap().to_be_bytes()),
            with(&i32::MAX.to_be_bytes()),
        ],
        Form::Uvarint => vec![
            with(&uvarint(left + 2)),
            with(&uvarint(i32::MAX as usize)),
            with(&[0xff, 0xff, 0xff, 0xff, 0x0f]),
            with(&[0xff; 6]),
        ],
        Form::Plain => vec![
            with(&uvarint(left + 1)),
            with(&[0xff, 0xff, 0xff, 0xff, 0x0f]),
            with(&[0xff; 6]),
        ],
    };

    if !length.nullable {
        bodies.extend(match length.form {
            Form::Int16 => Some(with(&[0xff; 2])),
            Form::Int32 => Some(with(&[0xff; 4])),
            Form::Uvarint => Some(with(&[0])),
            Form::Plain => None,
        });
    }
    bodies
}

fn uvarint(mut value: usize) -> Vec<u8> {
    let mut out = Vec::new();
    while value >= 0x80 {
        out.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
    out
}

#[test]
fn valid_requests_decode_within_the_memory_limit() {
    let mut passed = 0;
    let mut refused = 0;

    let messages = REQUESTS.iter().copied().flatten();
    for message in messages.step_by(campaign_size(11, 1)) {
        for version in [message.first, message.last] {
            for (depth, count, unknown) in crowds() {
                let body = with_many_elements(
                    message,
                    version.clamp(message.first, message.last),
                    depth,
                    count,
                    unknown,
                );
                if check(message.key, version, &body).is_err() {
                    refused += 1;
                    continue;
                }

                let (decoded, bytes) = allocated(|| decode_only(message.key, version, &body));
                passed += usize::from(decoded.is_some());
                let limit = memory_limit_bytes(body.len());
                assert!(
                    bytes <= limit,
                    "{} {version}: {count} elements at depth {depth} (unknown fields: {unknown}) \
                     are {} bytes and take {bytes}",
                    message.name,
                    body.len(),
                );
            }
        }
    }

    assert!(
        passed > campaign_size(10, 500) && refused > campaign_size(0, 100),
        "{passed} passed, {refused} were refused"
    );
}

/// Returns test cases as (nesting depth, number of elements, whether there are unknown fields).
fn crowds() -> impl Iterator<Item = (usize, usize, bool)> {
    let counts = [1_000, 15_000];
    let at_depth = move |depth| {
        counts
            .into_iter()
            .flat_map(move |count| [(depth, count, false), (depth, count, true)])
    };
    (0..3).flat_map(at_depth)
}
