//! Responses that are being written to a socket: memory with `sendmsg`, file ranges with
//! `sendfile`, in order.
//!
//! The queue consists of `Chunk`s, followed by one buffer of *small parts*. That buffer collects
//! size fields, headers and other short pieces, so that they are sent as one slice. *Sealing* the
//! buffer turns its content into a chunk, which is necessary before any other chunk is appended.
//!
//! Records reach the socket in one of three ways:
//!
//! - A short file range that is in the page cache is read into the buffer of small parts. The copy
//!   costs less than the system calls and packets that it saves.
//! - Recently appended records (`Chunk::New`) are sent from the buffer of their produce request. If
//!   the socket does not accept them immediately, they become a file range, so that a slow consumer
//!   does not retain that buffer.
//! - Other ranges use `sendfile`. If a range is not in the page cache, writing stops until the
//!   connection has loaded it on a blocking thread: see `range_to_load` and `finish_load`.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;

use bytes::{Buf, Bytes, BytesMut};
use nix::sys::socket::{send, sendmsg};
use ottla_base::FileSlice;
use ottla_base::platform::{self, SEND_FLAGS, SEND_MORE};
use ottla_wire::{Body, Chunk};
use tokio::io::Interest;
use tokio::net::TcpStream;

use super::buffers::BufferPool;
use super::page_residency;

/// Length of the size field that precedes each response.
const SIZE_BYTES: usize = 4;
/// Maximum number of slices per system call.
const SLICES_MAX: usize = 64;
/// Parts up to this size are copied into one slice, which costs less than passing each to the
/// kernel.
const SMALL_BYTES: usize = 512;
/// Maximum size of the buffer for small parts that a connection keeps between responses.
const KEPT_BYTES_MAX: usize = 2 * SMALL_BYTES;
/// Maximum total size of the file ranges of one response that are read into memory instead of using
/// `sendfile`. Longer ranges do not benefit.
const SHORT_RANGE_BYTES: usize = 64 << 10;

/// Responses that wait for the socket.
#[derive(Debug, Default)]
pub struct Outbound {
    chunks: VecDeque<Chunk>,
    /// Small parts after the last chunk that do not form a chunk yet.
    small: BytesMut,
    /// Total size of `chunks` and `small`.
    bytes: usize,

    /// The next file range to send, if it is not in the page cache.
    range_to_load: Option<FileSlice>,
    /// Number of bytes at the start of the first file range that are known to be in the page cache.
    ///
    /// They are sent without another check. On a machine that is short of memory, the kernel could
    /// otherwise evict the pages between each load and its check, and the range would never be
    /// sent.
    resident_bytes: usize,
}

impl Outbound {
    /// Appends a response. Fails if it exceeds the maximum frame size.
    pub fn push(&mut self, body: Body) -> io::Result<()> {
        let size = i32::try_from(body.len())
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "response exceeds 2 GiB"))?;
        self.bytes += SIZE_BYTES + body.len();
        self.prepare_small();

        // A response behind unsent chunks may wait long, so its records stay in their files. Any
        // other response may read short file ranges into memory, up to this budget.
        let is_behind_others = !self.chunks.is_empty();
        let mut read_budget_bytes = if is_behind_others {
            0
        } else {
            SHORT_RANGE_BYTES
        };

        self.small.extend_from_slice(&size.to_be_bytes());
        self.small.extend_from_slice(body.header());
        for chunk in body.into_chunks() {
            match chunk {
                // A copy of a small part costs less than a slice of its own.
                Chunk::Bytes(bytes) | Chunk::New(bytes, _) if bytes.len() <= SMALL_BYTES => {
                    self.small.extend_from_slice(&bytes);
                }
                Chunk::File(range) if range.len <= read_budget_bytes => {
                    // The budget shrinks even if the range is not in the page cache, because the
                    // space that was reserved for it stays allocated.
                    read_budget_bytes -= range.len;
                    self.push_short_range(range);
                }
                // A waiting response must not retain the buffer of a Produce request.
                Chunk::New(_, range) if is_behind_others => self.push_chunk(Chunk::File(range)),
                chunk => self.push_chunk(chunk),
            }
        }
        Ok(())
    }

    /// Prepares the buffer for small parts for the start of a response.
    fn prepare_small(&mut self) {
        if self.small.len() > KEPT_BYTES_MAX {
            // A buffer of this size may hold records of the previous response. Appending to it
            // could reallocate it and copy them again, so a new buffer is started.
            self.seal_small();
        }

        if self.small.capacity() == 0 {
            // Most responses fit completely into this space; without the reservation, the buffer
            // would grow with each part.
            self.small.reserve(SMALL_BYTES);
        }
    }

    /// Reads a range into the buffer for small parts. If it is not in the page cache, appends it as
    /// a file range instead.
    fn push_short_range(&mut self, range: FileSlice) {
        if self.small.len() > SMALL_BYTES {
            // Start a new buffer, because the reservation below could reallocate this one and copy
            // the ranges that it already holds.
            self.seal_small();
        }

        // The reservation includes space for the end of the response.
        self.small.reserve(range.len + SMALL_BYTES);
        let is_read = page_residency::read_resident(&range, &mut self.small);
        if !is_read {
            self.push_chunk(Chunk::File(range));
        }
    }

    /// Appends a chunk after the small parts that were collected so far.
    fn push_chunk(&mut self, chunk: Chunk) {
        self.seal_small();
        self.chunks.push_back(chunk);
    }

    /// Turns the collected small parts into a chunk.
    fn seal_small(&mut self) {
        if !self.small.is_empty() {
            let small = std::mem::take(&mut self.small);
            self.chunks.push_back(Chunk::Bytes(small.freeze()));
        }
    }

    /// Returns the number of unsent bytes, including file ranges.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of unsent bytes in memory, without file ranges. Call this after a write,
    /// when all small parts are in chunks.
    pub fn memory_bytes(&self) -> usize {
        self.chunks
            .iter()
            .filter_map(Chunk::memory)
            .map(|bytes| bytes.len())
            .sum()
    }

    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns the file range that must be loaded before writing can continue. Call
    /// [`Self::finish_load`] afterwards.
    pub fn range_to_load(&self) -> Option<&FileSlice> {
        self.range_to_load.as_ref()
    }

    /// Reports that [`Self::range_to_load`] is loaded. With plain TCP, `bytes` is `None` and
    /// the range is now in the page cache. With TLS, `bytes` is the content of the range.
    pub fn finish_load(&mut self, bytes: Option<Bytes>) {
        let loaded_range = self.range_to_load.take();
        match bytes {
            None => self.resident_bytes = loaded_range.map_or(0, |range| range.len),
            Some(bytes) => {
                // The bytes replace the start of the file range, so the total size is unchanged.
                self.drop_front(bytes.len());
                self.chunks.push_front(Chunk::Bytes(bytes));
            }
        }
    }

    /// Writes until everything is written, the socket is full, or the next range is not in the page
    /// cache. Returns the number of written bytes.
    pub fn write(&mut self, stream: &TcpStream) -> io::Result<usize> {
        let mut written = self.write_small(stream);
        self.seal_small();

        while let Some(front) = self.chunks.front() {
            // `sendfile` would block the thread for pages that are not in the page cache. Each
            // piece of a file range is therefore checked before its first byte is sent.
            if let Chunk::File(slice) = front
                && self.resident_bytes == 0
            {
                let piece = page_residency::piece(slice);
                if !page_residency::is_resident(&piece) {
                    self.range_to_load = Some(piece);
                    break;
                }
                self.resident_bytes = piece.len;
            }

            let result = stream.try_io(Interest::WRITABLE, || match front {
                Chunk::Bytes(_) | Chunk::New(..) => send_memory(&self.chunks, stream),
                Chunk::File(slice) => send_file(slice, self.resident_bytes, stream),
            });
            match result {
                Ok(sent) => {
                    written += sent;
                    self.consume(sent);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }

        // Whatever remains must wait for the socket, and must not retain the buffers of produce
        // requests.
        self.replace_by_file_ranges();
        Ok(written)
    }

    /// Sends the small parts if there is nothing else, which is the most common case, and keeps
    /// their buffer for the next response. Returns the number of written bytes.
    ///
    /// An error counts as 0 bytes. The caller then sends the same bytes as a chunk, and handles the
    /// error of that attempt.
    fn write_small(&mut self, stream: &TcpStream) -> usize {
        if !self.chunks.is_empty() || self.small.is_empty() {
            return 0;
        }

        let send_small = || Ok(send(stream.as_raw_fd(), &self.small, SEND_FLAGS)?);
        let sent = stream.try_io(Interest::WRITABLE, send_small).unwrap_or(0);
        self.bytes -= sent;

        // After a complete write, the buffer is kept only if it is small, so that idle connections
        // retain little memory.
        if sent < self.small.len() {
            self.small.advance(sent);
        } else if self.small.capacity() <= KEPT_BYTES_MAX {
            self.small.clear();
        } else {
            self.small = BytesMut::new();
        }
        sent
    }

    /// Replaces in-memory copies of recently appended records by the corresponding ranges of the
    /// log files.
    pub fn replace_by_file_ranges(&mut self) {
        for chunk in &mut self.chunks {
            chunk.release_buffer();
        }
    }

    /// Passes up to `bytes_max` bytes to `sink` and removes the accepted ones, for transports
    /// without `sendfile`. Returns 0 if nothing is left or the next range is not in the page cache.
    pub fn write_to(
        &mut self,
        bytes_max: usize,
        buffers: &BufferPool,
        sink: impl FnOnce(&[IoSlice<'_>]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        self.seal_small();

        let accepted = match self.chunks.front() {
            None => return Ok(0),
            Some(Chunk::Bytes(_) | Chunk::New(..)) => {
                sink(&memory_slices(&self.chunks, bytes_max))?
            }
            Some(Chunk::File(range)) => {
                let Some(buffer) = read_front(range, bytes_max, buffers) else {
                    self.range_to_load = Some(page_residency::piece(range));
                    return Ok(0);
                };

                let accepted = sink(&[IoSlice::new(&buffer)]);
                buffers.recycle(buffer);
                accepted?
            }
        };

        self.consume(accepted);
        Ok(accepted)
    }

    /// Records that the first `sent` bytes were written.
    fn consume(&mut self, sent: usize) {
        self.bytes -= sent;
        self.resident_bytes = self.resident_bytes.saturating_sub(sent);
        self.drop_front(sent);
    }

    /// Removes `sent` bytes from the front of the chunks, without changing the counters.
    fn drop_front(&mut self, mut sent: usize) {
        while let Some(front) = self.chunks.front_mut() {
            let len = front.len();
            if sent >= len {
                sent -= len;
                self.chunks.pop_front();
                continue;
            }

            match front {
                Chunk::Bytes(bytes) => bytes.advance(sent),
                Chunk::File(slice) => skip(slice, sent),
                Chunk::New(bytes, slice) => {
                    bytes.advance(sent);
                    skip(slice, sent);
                }
            }
            break;
        }
    }
}

/// Reads up to `bytes_max` bytes from the start of a range into a buffer of the pool. Returns
/// `None` if they are not in the page cache.
fn read_front(range: &FileSlice, bytes_max: usize, buffers: &BufferPool) -> Option<BytesMut> {
    let piece = FileSlice {
        len: range.len.min(bytes_max),
        ..range.clone()
    };
    let mut buffer = buffers.take();
    buffer.reserve(piece.len);

    if !page_residency::read_resident(&piece, &mut buffer) {
        buffers.recycle(buffer);
        return None;
    }
    Some(buffer)
}

fn skip(slice: &mut FileSlice, bytes: usize) {
    slice.position += bytes as u64;
    slice.len -= bytes;
}

/// Sends the in-memory chunks at the front of the queue with one system call. `MSG_MORE` announces
/// a following file range, so that a small header is not sent as a separate packet.
fn send_memory(chunks: &VecDeque<Chunk>, stream: &TcpStream) -> io::Result<usize> {
    let slices: Vec<IoSlice<'_>> = chunks
        .iter()
        .map_while(Chunk::memory)
        .take(SLICES_MAX)
        .map(|bytes| IoSlice::new(bytes))
        .collect();

    let mut flags = SEND_FLAGS;
    if chunks.len() > slices.len() {
        flags |= SEND_MORE;
    }

    let sent = sendmsg::<()>(stream.as_raw_fd(), &slices, &[], flags, None)?;
    Ok(sent)
}

/// Returns the in-memory chunks at the front of the queue, up to `bytes_max` bytes.
fn memory_slices(chunks: &VecDeque<Chunk>, bytes_max: usize) -> Vec<IoSlice<'_>> {
    let mut slices = Vec::new();
    let mut remaining_bytes = bytes_max;

    for bytes in chunks.iter().map_while(Chunk::memory).take(SLICES_MAX) {
        if remaining_bytes == 0 {
            break;
        }
        let part = bytes.get(..remaining_bytes).unwrap_or(bytes);
        remaining_bytes -= part.len();
        slices.push(IoSlice::new(part));
    }
    slices
}

/// Sends up to `bytes_max` bytes from the start of a file range with `sendfile`.
fn send_file(slice: &FileSlice, bytes_max: usize, stream: &TcpStream) -> io::Result<usize> {
    let len = slice.len.min(bytes_max);
    match platform::send_file(stream, &slice.file, slice.position, len)? {
        // The segment file is shorter than the response size in the header. The header is already
        // sent, so the connection must be closed.
        0 => Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "segment is shorter than the response",
        )),
        sent => Ok(sent),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::sync::Arc;

    use bytes::Bytes;
    use socket2::SockRef;

    use super::*;

    /// Returns a connected pair of sockets, and records that are both in memory and in a file.
    async fn with_records(bytes: usize) -> (TcpStream, std::net::TcpStream, Vec<u8>, Chunk) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        SockRef::from(&stream)
            .set_send_buffer_size(64 << 10)
            .unwrap();

        let records: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"before").unwrap();
        file.write_all(&records).unwrap();
        let range = FileSlice {
            file: Arc::new(file),
            position: 6,
            len: bytes,
        };

        let chunk = Chunk::New(Bytes::from(records.clone()), range);
        (stream, peer, records, chunk)
    }

    fn response(chunk: Chunk) -> Body {
        let mut body = Body::from(Bytes::from_static(b"head"));
        body.push(chunk);
        body
    }

    #[tokio::test]
    async fn the_short_ranges_of_one_response_are_read_up_to_a_limit() {
        const BYTES: usize = SHORT_RANGE_BYTES / 20;
        let (stream, mut peer, records, chunk) = with_records(BYTES + 30).await;
        let Chunk::New(memory, file) = chunk else {
            unreachable!()
        };
        let mut outbound = Outbound::default();
        let mut expected = Vec::new();

        // The last two ranges of each response are `Chunk::New`. The budget covers 20 of the other
        // 21 ranges of the first response, so one file range is queued. The second response waits
        // behind the first one, so all of its 4 ranges are added as file ranges.
        for (ranges, queued_file_ranges) in [(23, 1), (4, 1 + 4)] {
            let mut body = Body::from(Bytes::from_static(b"head"));
            let mut sent = b"head".to_vec();
            for at in 0..ranges {
                let range = FileSlice {
                    position: file.position + at as u64,
                    len: BYTES,
                    ..file.clone()
                };
                body.push(if at + 2 < ranges {
                    Chunk::File(range)
                } else {
                    Chunk::New(memory.slice(at..at + BYTES), range)
                });
                body.push(Chunk::Bytes(Bytes::from_static(b"next")));
                sent.extend([&records[at..at + BYTES], b"next"].concat());
            }

            expected.extend([&(sent.len() as u32).to_be_bytes()[..], &sent].concat());
            outbound.push(body).unwrap();
            assert_eq!(
                outbound
                    .chunks
                    .iter()
                    .filter(|chunk| chunk.memory().is_none())
                    .count(),
                queued_file_ranges
            );
        }

        let mut received = vec![0; expected.len()];
        let reader = std::thread::spawn(move || peer.read_exact(&mut received).map(|()| received));
        while !outbound.is_empty() {
            stream.writable().await.unwrap();
            outbound.write(&stream).unwrap();
            outbound.finish_load(None);
        }
        assert_eq!(reader.join().unwrap().unwrap(), expected);
    }

    #[tokio::test]
    async fn unsent_new_records_are_replaced_by_their_file_range() {
        const BYTES: usize = 8 << 20;
        let (stream, mut peer, records, chunk) = with_records(BYTES).await;
        let mut outbound = Outbound::default();

        stream.writable().await.unwrap();
        outbound.push(response(chunk.clone())).unwrap();
        let written = outbound.write(&stream).unwrap();
        assert!(written > 8 && !outbound.is_empty());

        // A chunk that is queued behind unsent data is replaced by its file range immediately.
        outbound.push(response(chunk)).unwrap();
        assert!(
            !outbound
                .chunks
                .iter()
                .any(|chunk| matches!(chunk, Chunk::New(..)))
        );

        let reader = std::thread::spawn(move || {
            let mut received = vec![0; 2 * (8 + BYTES)];
            peer.read_exact(&mut received).unwrap();
            received
        });
        while !outbound.is_empty() {
            stream.writable().await.unwrap();
            outbound.write(&stream).unwrap();
            outbound.finish_load(None);
        }

        let size = u32::try_from(4 + BYTES).unwrap().to_be_bytes();
        let frame = [&size[..], b"head", &records].concat();
        assert_eq!(reader.join().unwrap(), [frame.clone(), frame].concat());
    }
}
