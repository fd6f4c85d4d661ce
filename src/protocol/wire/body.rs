//! Response that is ready to be sent: its header, followed by chunks of memory and file ranges.

use bytes::{Bytes, BytesMut};
use ottla_base::FileSlice;

use super::header::ResponseHeader;

/// A part of a response.
#[derive(Clone, Debug)]
pub enum Chunk {
    Bytes(Bytes),
    /// Records that are sent from the segment file with `sendfile`.
    File(FileSlice),
    /// Newly appended records, which are in a segment file and also in memory, for example in the
    /// buffer of the produce request. They are sent from memory if the socket accepts them
    /// immediately. Otherwise, the buffer must be released, so that a slow consumer does not hold
    /// that memory.
    New(Bytes, FileSlice),
}

impl Chunk {
    /// Turns [`Self::New`] into [`Self::File`], which releases the buffer of the produce request.
    pub fn release_buffer(&mut self) {
        if let Self::New(_, range) = self {
            *self = Self::File(range.clone());
        }
    }

    pub fn len(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::File(slice) | Self::New(_, slice) => slice.len,
        }
    }

    /// Returns the bytes if they are in memory.
    pub fn memory(&self) -> Option<&Bytes> {
        match self {
            Self::Bytes(bytes) | Self::New(bytes, _) => Some(bytes),
            Self::File(_) => None,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A list of chunks. Empty chunks are dropped, so readers never see one.
#[derive(Clone, Debug, Default)]
pub struct Body {
    /// Empty until the response is about to be sent.
    header: ResponseHeader,
    chunks: Vec<Chunk>,
    /// Total size of the header and all chunks.
    len: usize,
    /// Position of `throttle_time_ms` in the first chunk, as recorded by
    /// `ResponseWriter::throttle_time`. It allows the field to be overwritten after encoding, in
    /// responses where its position varies.
    pub(super) throttle_time_at: usize,
}

impl Body {
    pub fn new() -> Self {
        Self::default()
    }

    /// Releases the buffers of produce requests, by replacing records in memory by ranges of their
    /// files.
    pub fn release_buffers(&mut self) {
        for chunk in &mut self.chunks {
            chunk.release_buffer();
        }
    }

    pub fn push_bytes(&mut self, bytes: Bytes) {
        self.push(Chunk::Bytes(bytes));
    }

    pub fn push_file(&mut self, slice: FileSlice) {
        self.push(Chunk::File(slice));
    }

    pub fn push(&mut self, chunk: Chunk) {
        if !chunk.is_empty() {
            self.len += chunk.len();
            self.chunks.push(chunk);
        }
    }

    /// Sets the header, which precedes all chunks. Call it only once.
    pub fn with_header(mut self, header: ResponseHeader) -> Self {
        self.header = header;
        self.len += header.as_bytes().len();
        self
    }

    /// Overwrites a part of the first chunk, to set the throttle time after encoding. Does nothing
    /// if that chunk is not a `Chunk::Bytes` or is too short, in which case it cannot contain the
    /// field.
    pub(super) fn overwrite(&mut self, position: usize, bytes: &[u8]) {
        let Some(Chunk::Bytes(first)) = self.chunks.first_mut() else {
            return;
        };

        // The conversion copies the bytes only if they are shared.
        let mut changed = BytesMut::from(std::mem::take(first));
        if let Some(part) = changed.get_mut(position..position + bytes.len()) {
            part.copy_from_slice(bytes);
        }
        *first = changed.freeze();
    }

    pub fn header(&self) -> &[u8] {
        self.header.as_bytes()
    }

    /// Total size of the header and all chunks.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn chunks(&self) -> &[Chunk] {
        &self.chunks
    }

    pub fn into_chunks(self) -> Vec<Chunk> {
        self.chunks
    }

    /// Returns the header and all chunks as one buffer; `None` if a part is in a file.
    pub fn into_bytes(self) -> Option<Bytes> {
        let mut bytes = BytesMut::with_capacity(self.len);
        bytes.extend_from_slice(self.header.as_bytes());
        for chunk in &self.chunks {
            bytes.extend_from_slice(chunk.memory()?);
        }
        Some(bytes.freeze())
    }
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Self {
        let mut body = Self::new();
        body.push_bytes(bytes);
        body
    }
}
