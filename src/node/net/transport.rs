//! Transport of a connection: [`Plain`] TCP or [`super::tls::Tls`].
//!
//! Connections are compiled separately for each transport, so plain connections have no overhead.
//!
//! Responses can contain *ranges* of log files. A write never waits for the disk: it stops at a
//! range that is not in the page cache, and the connection calls `load` for it.

use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use ottla_base::FileSlice;
use tokio::io::Interest;
use tokio::net::TcpStream;

use super::outbound::Outbound;
use super::page_residency;

/// Non-blocking reads and writes of a connection. The caller waits for the readiness of
/// [`Self::socket`].
pub trait Transport: Send + Sync + 'static {
    /// Whether writing is so expensive that other connections on the thread must run before it
    /// continues.
    const TAKES_TURNS: bool;

    fn socket(&self) -> &TcpStream;

    /// Appends received data to `buffer`; the read from the socket is limited to `bytes_max`.
    /// Returns 0 at the end of the stream, or `WouldBlock` if nothing has arrived.
    fn read(&mut self, buffer: &mut BytesMut, bytes_max: usize) -> io::Result<usize>;

    /// Writes until everything is written, the socket is full, or the next range is not in the page
    /// cache. A transport with `TAKES_TURNS` also stops after a limited amount. Returns the number
    /// of written bytes.
    fn write(&mut self, outbound: &mut Outbound) -> io::Result<usize>;

    /// Returns whether everything taken from [`Outbound`] has been sent.
    fn is_flushed(&self) -> bool;

    /// Loads a file range on a blocking thread: into the page cache, or into memory if the
    /// transport writes from there.
    fn load(piece: &FileSlice) -> io::Result<Option<Bytes>>;

    /// Closes the session without blocking. With TLS, this sends a close_notify alert.
    fn close(&mut self);
}

/// TCP without encryption.
pub struct Plain(pub TcpStream);

impl Transport for Plain {
    const TAKES_TURNS: bool = false;

    fn socket(&self) -> &TcpStream {
        &self.0
    }

    fn read(&mut self, buffer: &mut BytesMut, bytes_max: usize) -> io::Result<usize> {
        let spare_bytes = buffer.capacity() - buffer.len();
        let limit = spare_bytes.min(bytes_max);
        read_some(&self.0, &mut buffer.limit(limit), limit)
    }

    fn write(&mut self, outbound: &mut Outbound) -> io::Result<usize> {
        outbound.write(&self.0)
    }

    fn is_flushed(&self) -> bool {
        // Plain TCP has no buffer between `Outbound` and the socket.
        true
    }

    fn load(piece: &FileSlice) -> io::Result<Option<Bytes>> {
        page_residency::load(piece);
        Ok(None)
    }

    fn close(&mut self) {}
}

/// Reads from the socket into `buffer`, which must have space for exactly `limit` bytes.
///
/// tokio considers a socket readable until a read returns `WouldBlock`, which costs one more system
/// call after each request. A read of less than `limit` bytes already shows that the socket is
/// empty. In that case, this function reports `WouldBlock` to tokio, but returns the number of
/// bytes to the caller.
pub fn read_some(stream: &TcpStream, buffer: &mut impl BufMut, limit: usize) -> io::Result<usize> {
    // If the socket is not readable, tokio does not call the closure, and this result remains.
    let mut read_result = Err(io::ErrorKind::WouldBlock.into());

    let readiness = stream.try_io(Interest::READABLE, || {
        read_result = stream.try_read_buf(buffer);

        let is_socket_empty = matches!(read_result, Ok(bytes) if (1..limit).contains(&bytes));
        if is_socket_empty {
            // This error only clears the readiness in tokio. Data that arrives after the read sets
            // it again.
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(())
    });

    if let Err(error) = readiness
        && error.kind() != io::ErrorKind::WouldBlock
    {
        return Err(error);
    }
    read_result
}
