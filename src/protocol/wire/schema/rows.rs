//! Inspects and filters encoded messages of any API by field name, without decoding them.
//!
//! `visit_request` reports the values of a request. `retain_rows` copies a response without some of
//! its *rows*, which are the elements of its arrays, such as the topics of a Metadata response.
//! Both use a `Walk`, which is a cursor over the body that validates each length as it follows the
//! field definitions of the message. A visit keeps every row and makes no copy.

#![deny(clippy::indexing_slicing)]

use super::check::{Problem, Walk};
use super::{Field, Kind, Message, message, response_message};
use crate::WireError;

/// Receives the name of a field and one value, without its length. A null string is empty. Returns
/// whether the array element with this field is kept.
type Visitor<'a> = &'a mut dyn FnMut(&'static str, &[u8]) -> bool;

/// Calls `visit` for each string and each value of fixed size in a request, in their order. Tagged
/// fields are skipped.
pub fn visit_request(
    key: i16,
    version: i16,
    body: &[u8],
    visit: &mut dyn FnMut(&'static str, &[u8]),
) -> Result<(), WireError> {
    let mut keep = |field: &'static str, value: &[u8]| {
        visit(field, value);
        true
    };
    walk(message(key), key, version, body, None, &mut keep)
}

/// Returns a copy of a response without the array elements that have a field for which `keep`
/// returns false. Only the innermost element is removed.
pub fn retain_rows(
    key: i16,
    version: i16,
    body: &[u8],
    keep: Visitor<'_>,
) -> Result<Vec<u8>, WireError> {
    let mut copy = Vec::with_capacity(body.len());
    walk(
        response_message(key),
        key,
        version,
        body,
        Some(&mut copy),
        keep,
    )?;
    Ok(copy)
}

/// Passes the values of a message to `keep`. If there is a `copy`, it receives the kept parts.
fn walk(
    message: Option<&Message>,
    key: i16,
    version: i16,
    body: &[u8],
    copy: Option<&mut Vec<u8>>,
    keep: Visitor<'_>,
) -> Result<(), WireError> {
    let message = message.ok_or(WireError::UnknownApiKey(key))?;
    let mut rows = Rows {
        walk: Walk::new(message, version, body),
        copy,
        keep,
    };

    match rows.structure(message.fields) {
        Ok(_) => Ok(()),
        Err(problem) => Err(WireError::Field {
            field: rows.walk.field,
            problem,
        }),
    }
}

/// A [`Walk`] that visits the values and can copy the bytes that it reads. Each array element is
/// copied first, and removed from the copy again if `keep` rejects one of its values.
struct Rows<'a, 'b, 'c> {
    walk: Walk<'a>,
    copy: Option<&'b mut Vec<u8>>,
    keep: Visitor<'c>,
}

impl<'a> Rows<'a, '_, '_> {
    /// Runs a step of the walk, and copies the bytes that it has read.
    fn read_and_copy<T>(
        &mut self,
        step: impl FnOnce(&mut Walk<'a>) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        let before = self.walk.rest;
        let result = step(&mut self.walk)?;

        if let Some(copy) = &mut self.copy {
            let read = before.get(..before.len() - self.walk.rest.len());
            copy.extend_from_slice(read.unwrap_or_default());
        }
        Ok(result)
    }

    /// Returns the length of the copy.
    fn copied_bytes(&self) -> usize {
        self.copy.as_ref().map_or(0, |copy| copy.len())
    }

    /// Reads a structure, and returns whether it is kept.
    fn structure(&mut self, fields: &[Field]) -> Result<bool, Problem> {
        let version = self.walk.version;

        let mut is_kept = true;
        for field in fields {
            if field.tag.is_none() && field.is_in(version) {
                self.walk.field = field.name;
                is_kept &= self.value(field.name, field.kind, version >= field.null_from)?;
            }
        }

        if self.walk.flexible {
            self.read_and_copy(|walk| walk.tagged_fields(fields))?;
        }
        Ok(is_kept)
    }

    /// Reads a value, and returns whether the structure or array element that contains it is kept.
    fn value(&mut self, name: &'static str, kind: Kind, nullable: bool) -> Result<bool, Problem> {
        match kind {
            Kind::Fixed(len) => self.visit(name, len),
            Kind::Text => {
                let len = self.read_and_copy(|walk| walk.text_length(nullable))?;
                self.visit(name, len)
            }
            // Error codes, bytes and records are copied without being passed to the visitor.
            Kind::Code | Kind::Blob => {
                self.read_and_copy(|walk| walk.scalar(kind, nullable))?;
                Ok(true)
            }
            Kind::Struct(fields) => {
                if nullable {
                    let is_present = self.read_and_copy(Walk::read_presence)?;
                    if !is_present {
                        return Ok(true);
                    }
                }
                self.structure(fields)
            }
            // A rejected element is removed from its array. The structure around the array is kept.
            Kind::Rows(fields) => {
                self.filter_array(name, Kind::Struct(fields), nullable)?;
                Ok(true)
            }
            Kind::List(element) => {
                self.filter_array(name, *element, nullable)?;
                Ok(true)
            }
        }
    }

    /// Passes the next `len` bytes to the visitor, and returns its result.
    fn visit(&mut self, name: &'static str, len: usize) -> Result<bool, Problem> {
        let value = self.walk.rest.get(..len).ok_or(Problem::Truncated)?;
        self.read_and_copy(|walk| walk.skip(len))?;
        Ok((self.keep)(name, value))
    }

    /// Reads an array, and removes the rejected elements from the copy.
    fn filter_array(
        &mut self,
        name: &'static str,
        element: Kind,
        nullable: bool,
    ) -> Result<(), Problem> {
        let count_start = self.copied_bytes();
        let count = self.read_and_copy(|walk| walk.wide_length(nullable))?;
        let count_end = self.copied_bytes();

        let mut kept_count = 0_u32;
        for _ in 0..count {
            let element_start = self.copied_bytes();
            let is_element_nullable = false;
            let is_kept = self.value(name, element, is_element_nullable)?;
            if is_kept {
                kept_count += 1;
            } else if let Some(copy) = &mut self.copy {
                copy.truncate(element_start);
            }
        }

        // A compact count can become shorter, so it is not overwritten in place.
        if let Some(copy) = &mut self.copy
            && kept_count as usize != count
        {
            let new_count = encode_count(kept_count, self.walk.flexible);
            copy.splice(count_start..count_end, new_count);
        }

        Ok(())
    }
}

fn encode_count(count: u32, is_flexible: bool) -> Vec<u8> {
    if !is_flexible {
        return count.to_be_bytes().into();
    }

    // A compact count is the count plus 1 as an unsigned varint.
    let mut rest = count + 1;
    let mut bytes = Vec::new();
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
    bytes
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::messages::list_groups_response::ListedGroup;
    use kafka_protocol::messages::{DescribeGroupsRequest, GroupId, ListGroupsResponse};
    use kafka_protocol::protocol::{Encodable, StrBytes};

    use super::*;

    fn group(number: usize) -> GroupId {
        GroupId(StrBytes::from_string(number.to_string()))
    }

    fn encode(message: &impl Encodable, version: i16) -> BytesMut {
        let mut body = BytesMut::new();
        message.encode(&mut body, version).unwrap();
        body
    }

    #[test]
    fn the_remaining_rows_are_a_valid_response() {
        let listing = |count: usize, version| {
            let groups =
                (0..count).map(|number| ListedGroup::default().with_group_id(group(number)));
            encode(
                &ListGroupsResponse::default().with_groups(groups.collect()),
                version,
            )
        };

        for version in 0..=5 {
            for (digits_max, count) in [(0, 0), (2, 100), (3, 1000), (4, 2000)] {
                let mut keep =
                    |field, value: &[u8]| field != "GroupId" || value.len() <= digits_max;
                let copy = retain_rows(16, version, &listing(2000, version), &mut keep).unwrap();
                assert!(
                    copy == listing(count, version),
                    "{count} groups in version {version}"
                );
            }
        }
    }

    #[test]
    fn each_element_of_a_list_is_visited() {
        for version in 0..=5 {
            let request = DescribeGroupsRequest::default().with_groups(vec![group(1), group(22)]);
            let mut groups = Vec::new();
            let mut visit =
                |field, value: &[u8]| groups.extend((field == "Groups").then(|| value.to_vec()));

            visit_request(15, version, &encode(&request, version), &mut visit).unwrap();
            assert_eq!(groups, [&b"1"[..], b"22"]);
        }
    }
}
