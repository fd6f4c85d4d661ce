//! Reader for the hand-written decoders. Texts and records are references to the bytes of the
//! request, not copies.

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;
use ottla_base::limits::ARRAY_ELEMENTS_MAX;
use ottla_base::schema::{Layout, Reader, SchemaError};

use crate::TopicKey;

/// Maximum number of partitions in a request, more than any cluster has. Until the response is
/// sent, each occupies a hundred times the memory of its few bytes in the request.
pub(super) const PARTITIONS_MAX: usize = 500_000;

/// The remaining fields of a request.
pub(super) struct Fields<'a> {
    body: &'a Bytes,
    pub reader: Reader<'a>,
    pub layout: Layout,
}

impl<'a> Fields<'a> {
    pub fn new(body: &'a Bytes, version: i16, is_flexible: bool) -> Self {
        Self {
            body,
            reader: Reader::new(body),
            layout: Layout::new(version, is_flexible),
        }
    }

    /// Reads the topic id, or the topic name in versions before `ids_from`.
    pub fn topic_key(&mut self, ids_from: i16) -> Result<TopicKey, SchemaError> {
        if self.layout.version() >= ids_from {
            Ok(TopicKey::Id(self.reader.uuid()?))
        } else {
            Ok(TopicKey::Name(self.text()?))
        }
    }

    pub fn text(&mut self) -> Result<StrBytes, SchemaError> {
        self.nullable_text()?.ok_or(SchemaError::UnexpectedNull)
    }

    /// Reads the element count of an array that cannot be null.
    pub fn count(&mut self) -> Result<usize, SchemaError> {
        match self.reader.count(self.layout)? {
            Some(count @ ..=ARRAY_ELEMENTS_MAX) => Ok(count),
            Some(count) => Err(SchemaError::TooManyElements(count)),
            None => Err(SchemaError::UnexpectedNull),
        }
    }

    /// Reads the element count of an array of partitions. Fails if the remaining bytes cannot
    /// contain as many elements, or if there are too many together with the partitions of earlier
    /// topics.
    pub fn bounded_count(
        &mut self,
        earlier_count: usize,
        element_bytes_min: usize,
    ) -> Result<usize, SchemaError> {
        let count = self.count()?;

        if count > self.reader.rest().len() / element_bytes_min {
            return Err(SchemaError::Truncated);
        }
        if earlier_count + count > PARTITIONS_MAX {
            return Err(SchemaError::BadLength(count as i64));
        }

        Ok(count)
    }

    pub fn nullable_text(&mut self) -> Result<Option<StrBytes>, SchemaError> {
        // `false` selects the length of a string, which has 16 bits in non-flexible versions.
        let Some(len) = self.reader.length(self.layout, false)? else {
            return Ok(None);
        };

        let text = self.body.slice_ref(self.reader.take(len)?);
        StrBytes::from_utf8(text)
            .map(Some)
            .map_err(|_| SchemaError::NotUtf8)
    }

    /// Reads a byte field or records. Null is returned as empty.
    pub fn nullable_bytes(&mut self) -> Result<Bytes, SchemaError> {
        // `true` selects the wide length, which has 32 bits in non-flexible versions.
        let len = self.reader.length(self.layout, true)?.unwrap_or(0);
        Ok(self.body.slice_ref(self.reader.take(len)?))
    }

    /// Skips the tagged fields at the end of a structure, if the version has them.
    pub fn skip_tags(&mut self) -> Result<(), SchemaError> {
        if self.layout.is_flexible() {
            self.reader.tagged_fields(|_, _| Ok(()))
        } else {
            Ok(())
        }
    }
}
