//! TLS connections: received data is decrypted into the buffer from which the connection parses
//! requests, and responses are encrypted piece by piece as the socket accepts them.
//!
//! `sendfile` cannot encrypt, so file ranges are read: immediately if they are in the page cache,
//! otherwise on a blocking thread. A connection holds a limited amount of encrypted data, and none
//! while it is idle.

pub mod handshake;

use std::io::{self, BufRead, Read, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use ottla_base::FileSlice;
use rustls::ServerConnection;
use tokio::net::TcpStream;

use super::buffers::BufferPool;
use super::outbound::Outbound;
use super::transport::{Transport, read_some};

/// Maximum number of bytes to encrypt in one *turn*, which is one call of `write`, before other
/// connections of the thread may run: less than 0.1 ms of work.
const TURN_BYTES: usize = 128 << 10;
/// Minimum number of encrypted bytes to read at once, even if there is less space for the decrypted
/// data.
const READ_BYTES: usize = 16 << 10;

/// A TCP connection with a TLS session.
pub struct Tls {
    stream: TcpStream,
    session: Box<ServerConnection>,
    /// The client has sent close_notify.
    has_peer_closed: bool,
    buffers: Arc<BufferPool>,
}

impl Tls {
    fn new(stream: TcpStream, mut session: ServerConnection, buffers: Arc<BufferPool>) -> Self {
        // The session's own buffer limit is not needed, because `write` limits the amount of
        // encrypted data.
        session.set_buffer_limit(None);

        Self {
            stream,
            session: Box::new(session),
            has_peer_closed: false,
            buffers,
        }
    }

    /// Writes encrypted data as far as the socket accepts it.
    fn flush(&mut self) -> io::Result<usize> {
        let mut written = 0;
        while self.session.wants_write() {
            match self.session.write_tls(&mut Socket(&self.stream)) {
                Ok(bytes) => written += bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(written)
    }

    /// Reads from the socket into the empty buffer `encrypted`, and appends the plaintext to
    /// `buffer`. Returns the number of bytes that were read from the socket.
    fn read_and_decrypt(
        &mut self,
        encrypted: &mut BytesMut,
        buffer: &mut BytesMut,
        bytes_max: usize,
    ) -> io::Result<usize> {
        // The plaintext is a little smaller than the encrypted data, so reading as much as `buffer`
        // has room for and the caller allows normally avoids growing `buffer`. `READ_BYTES` takes
        // precedence, so that a TLS record of up to 16 KiB does not take many small reads.
        let spare_bytes = buffer.capacity() - buffer.len();
        let wanted_bytes = spare_bytes.min(bytes_max).max(READ_BYTES);

        // `encrypted` comes from the pool, and must not grow.
        let limit = wanted_bytes.min(encrypted.capacity());

        let read_bytes = read_some(&self.stream, &mut (&mut *encrypted).limit(limit), limit)?;
        self.decrypt(encrypted, buffer)?;
        Ok(read_bytes)
    }

    /// Decrypts everything that was read, because the socket does not become readable again for
    /// this data.
    fn decrypt(&mut self, mut encrypted: &[u8], buffer: &mut BytesMut) -> io::Result<()> {
        while !encrypted.is_empty() {
            let consumed_bytes = self.session.read_tls(&mut encrypted)?;
            // rustls accepts no more input after the client's close_notify.
            if consumed_bytes == 0 {
                break;
            }

            match self.session.process_new_packets() {
                Ok(state) => self.has_peer_closed = state.peer_has_closed(),
                Err(error) => {
                    // Send the alert if the socket accepts it immediately.
                    let _ = self.flush();
                    return Err(io::Error::new(io::ErrorKind::InvalidData, error));
                }
            }

            self.take_decrypted(buffer)?;
        }
        Ok(())
    }

    /// Moves up to [`TURN_BYTES`] from `outbound` into the session, which encrypts them.
    fn encrypt_turn(&mut self, outbound: &mut Outbound) -> io::Result<()> {
        let mut remaining_bytes = TURN_BYTES;
        while remaining_bytes > 0 {
            let encrypt = |slices: &[io::IoSlice<'_>]| self.session.writer().write_vectored(slices);
            let encrypted_bytes = outbound.write_to(remaining_bytes, &self.buffers, encrypt)?;
            // Nothing is left, or the next file range is not in the page cache and needs `load`.
            if encrypted_bytes == 0 {
                break;
            }
            remaining_bytes = remaining_bytes.saturating_sub(encrypted_bytes);
        }
        Ok(())
    }

    /// Moves the plaintext that the session holds to `buffer`.
    fn take_decrypted(&mut self, buffer: &mut BytesMut) -> io::Result<()> {
        let mut reader = self.session.reader();
        loop {
            let plaintext = match reader.fill_buf() {
                Ok([]) => return Ok(()),
                Ok(plaintext) => plaintext,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            };

            let plaintext_bytes = plaintext.len();
            buffer.extend_from_slice(plaintext);
            reader.consume(plaintext_bytes);
        }
    }
}

impl Transport for Tls {
    const TAKES_TURNS: bool = true;

    fn socket(&self) -> &TcpStream {
        &self.stream
    }

    fn read(&mut self, buffer: &mut BytesMut, bytes_max: usize) -> io::Result<usize> {
        let len_before = buffer.len();

        // The first request may have been decrypted together with the end of the handshake. This
        // method is called for it because the socket still counts as readable.
        self.take_decrypted(buffer)?;
        if buffer.len() > len_before {
            return Ok(buffer.len() - len_before);
        }

        let mut encrypted = self.buffers.take();
        let read = self.read_and_decrypt(&mut encrypted, buffer, bytes_max);
        self.buffers.recycle(encrypted);

        let is_tcp_closed = read? == 0;
        if is_tcp_closed {
            return Ok(0);
        }

        let plaintext_bytes = buffer.len() - len_before;
        if plaintext_bytes == 0 && !self.has_peer_closed {
            // Only a part of a TLS record has arrived, or a record without application data.
            return Err(io::ErrorKind::WouldBlock.into());
        }

        // After a close_notify, this is 0 once all plaintext has been returned, which ends the
        // stream.
        Ok(plaintext_bytes)
    }

    fn write(&mut self, outbound: &mut Outbound) -> io::Result<usize> {
        // More data is encrypted only after the socket has accepted all earlier records.
        let mut written = self.flush()?;
        if self.session.wants_write() {
            // The socket is full. A Fetch response can refer to records in the buffer of a Produce
            // request. They are read from the log files instead, so that a slow client does not
            // hold that buffer.
            outbound.replace_by_file_ranges();
            return Ok(written);
        }

        self.encrypt_turn(outbound)?;

        // The rest has to wait for a later turn, so it must not hold the buffers of Produce
        // requests.
        outbound.replace_by_file_ranges();

        written += self.flush()?;
        Ok(written)
    }

    fn is_flushed(&self) -> bool {
        !self.session.wants_write()
    }

    fn load(piece: &FileSlice) -> io::Result<Option<Bytes>> {
        let mut bytes = vec![0; piece.len];
        piece.file.read_exact_at(&mut bytes, piece.position)?;
        Ok(Some(bytes.into()))
    }

    fn close(&mut self) {
        self.session.send_close_notify();
        // Ignore errors: the client may already have disconnected.
        let _ = self.flush();
    }
}

/// A socket with the interface that rustls requires: it reads and writes immediately or returns
/// `WouldBlock`.
struct Socket<'a>(&'a TcpStream);

impl Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[io::IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
