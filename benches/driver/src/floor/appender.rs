//! The write path of the baseline servers: receives Produce requests, computes their checksums,
//! appends them to a file and acknowledges them. A *frame* is an encoded request with its length.

use std::fs::File;
use std::hint::black_box;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use anyhow::{Context, Result};

use super::cipher::Cipher;
use crate::frames::CORRELATION_ID_AT;

/// Size of the receive buffer for small frames. Several are received at once, up to this size.
const RECEIVE_BYTES: usize = 256 << 10;
/// Length, API key, API version and correlation id.
pub const FRAME_HEAD_BYTES: usize = 12;
/// Size of a response to a producer, after its length: the correlation id and four zero bytes.
const ACK_BYTES: u32 = 8;

/// Receives requests and appends them to a file.
///
/// All requests have the length `frame_bytes`, and the size of the buffer is a multiple of it. No
/// request therefore crosses the end of the buffer, and data never has to be moved.
///
/// ```text
/// | appended requests | incomplete request | free |
/// 0                   appended             received
/// ```
pub struct Appender<'a> {
    log: &'a File,
    pub frame_bytes: usize,
    buffer: Vec<u8>,
    /// Number of bytes at the start of the buffer that have been received.
    received: usize,
    /// Number of those bytes that have been appended to the file.
    appended: usize,
    /// End of the file.
    position: u64,
    /// Acknowledgements that have not been sent yet.
    responses: Vec<u8>,
    /// With TLS, one cipher for the connection on which the records arrive, and one for each
    /// connection on which they are forwarded. Empty without TLS.
    ciphers: Vec<Cipher>,
}

impl<'a> Appender<'a> {
    pub fn new(log: &'a File, frame_bytes: usize) -> Self {
        // The buffer holds one request even if that is larger than `RECEIVE_BYTES`.
        let buffered_frames = (RECEIVE_BYTES / frame_bytes).max(1);
        Self {
            log,
            frame_bytes,
            buffer: vec![0; frame_bytes * buffered_frames],
            received: 0,
            appended: 0,
            position: 0,
            responses: Vec::new(),
            ciphers: Vec::new(),
        }
    }

    /// Adds the cost of TLS for one connection on which the records are received or forwarded.
    pub fn add_tls_connection(&mut self) -> Result<()> {
        self.ciphers.push(Cipher::new()?);
        Ok(())
    }

    /// Receives once, appends the requests that are now complete, and returns them. Returns `None`
    /// if the connection is closed.
    pub fn receive(&mut self, stream: &mut TcpStream) -> Result<Option<&[u8]>> {
        let received_bytes = self.fill_buffer(stream)?;
        if received_bytes == 0 {
            return Ok(None);
        }

        let complete_frames = (self.received - self.appended) / self.frame_bytes;
        let frames = self.appended..self.appended + complete_frames * self.frame_bytes;
        self.appended = frames.end;

        self.append(frames.clone())?;
        Ok(Some(self.buffer.get(frames).unwrap_or_default()))
    }

    /// Reads once into the free part of the buffer. Returns the number of bytes, which is 0 if the
    /// connection is closed.
    fn fill_buffer(&mut self, stream: &mut TcpStream) -> Result<usize> {
        // The buffer is full and all its requests are appended, so it is reused from the start.
        if self.appended == self.buffer.len() {
            self.appended = 0;
            self.received = 0;
        }

        let free = self.buffer.get_mut(self.received..).unwrap_or_default();
        let count = stream.read(free)?;
        self.received += count;
        Ok(count)
    }

    /// Writes the requests in this range of the buffer to the file, and prepares their responses.
    fn append(&mut self, range: Range<usize>) -> Result<()> {
        let frames = self.buffer.get_mut(range).unwrap_or_default();
        for frame in frames.chunks_exact_mut(self.frame_bytes) {
            let (head, body) = frame
                .split_at_mut_checked(FRAME_HEAD_BYTES)
                .context("a short frame")?;
            for cipher in &self.ciphers {
                cipher.apply(body);
            }
            // The checksum is computed only for its cost.
            black_box(crc_fast::crc32_iscsi(body));

            self.log.write_all_at(body, self.position)?;
            self.position += body.len() as u64;

            let correlation_id = head.get(CORRELATION_ID_AT..).unwrap_or_default();
            self.responses.extend_from_slice(&ACK_BYTES.to_be_bytes());
            self.responses.extend_from_slice(correlation_id);
            self.responses.extend_from_slice(&[0; 4]);
        }
        Ok(())
    }

    /// Acknowledges the requests appended since the last call.
    pub fn respond(&mut self, stream: &mut TcpStream) -> Result<()> {
        stream.write_all(&self.responses)?;
        self.responses.clear();
        Ok(())
    }
}
