//! The loops of the baseline servers, each of which serves one client on a blocking thread.
//!
//! The servers do not parse requests. All requests on a connection have the same size, which the
//! server knows in advance. A response is a length, followed by that number of bytes.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::Args;
use nix::sys::sendfile::sendfile64;
use nix::sys::socket::{MsgFlags, send, setsockopt, sockopt};

use super::appender::Appender;
use super::cipher::Cipher;
use crate::process::Cpu;

/// Kafka's default for `socket.receive.buffer.bytes` and `socket.send.buffer.bytes`.
pub const SOCKET_BUFFER_BYTES: usize = 102_400;

#[derive(Args)]
pub struct ServerConfig {
    /// Directory for the file, on the same disk as the brokers' data, so that the file system and
    /// the page cache are the same.
    #[arg(long)]
    pub dir: PathBuf,
    /// Size of the socket buffers; 0 uses the kernel's default.
    #[arg(long, default_value_t = SOCKET_BUFFER_BYTES)]
    pub socket_buffer_bytes: usize,
    /// Decrypt the received records, and encrypt those for consumers and followers.
    #[arg(long)]
    pub tls: bool,
}

impl ServerConfig {
    /// Returns an appender. With TLS, it encrypts or decrypts each record once for each of the
    /// `connections`.
    pub fn appender<'a>(
        &self,
        log: &'a File,
        frame_bytes: usize,
        connections: usize,
    ) -> Result<Appender<'a>> {
        let mut appender = Appender::new(log, frame_bytes);
        if self.tls {
            for _ in 0..connections {
                appender.add_tls_connection()?;
            }
        }
        Ok(appender)
    }

    /// Listens on a free local port, with socket buffers of the configured size. Returns the
    /// listener and its address.
    pub fn listen(&self) -> Result<(TcpListener, String)> {
        self.listen_with_room_for(0)
    }

    /// Like [`Self::listen`], but enlarges the socket buffers to hold a complete request, so that
    /// the sender does not wait for a window update in the middle of it.
    pub fn listen_with_room_for(&self, request_bytes: usize) -> Result<(TcpListener, String)> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        if self.socket_buffer_bytes > 0 {
            // The kernel uses half of a buffer itself.
            let buffer_bytes = self.socket_buffer_bytes.max(2 * request_bytes);
            // Accepted connections inherit the options of the listener.
            setsockopt(&listener, sockopt::RcvBuf, &buffer_bytes)?;
            setsockopt(&listener, sockopt::SndBuf, &buffer_bytes)?;
        }

        let address = listener.local_addr()?.to_string();
        Ok((listener, address))
    }
}

/// Serves one connection and returns the CPU time of this thread.
pub fn serve_metered(
    listener: &TcpListener,
    serve: impl Fn(TcpStream) -> Result<()>,
) -> Result<Cpu> {
    let stream = accept(listener)?;
    let cpu_before = Cpu::of_this_thread()?;
    serve(stream)?;
    Ok(Cpu::of_this_thread()?.since(cpu_before))
}

pub fn accept(listener: &TcpListener) -> Result<TcpStream> {
    let (stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Appends and acknowledges the producer's requests, until the connection closes.
pub fn append_all(mut stream: TcpStream, mut appender: Appender<'_>) -> Result<()> {
    while appender.receive(&mut stream)?.is_some() {
        appender.respond(&mut stream)?;
    }
    Ok(())
}

/// Appends the producer's requests, and relays them to the consumer before it acknowledges them.
///
/// The data goes from the receive buffer to the consumer in one response; for up to 100 KiB this is
/// cheaper than `sendfile`. The consumer sends its next request as soon as it has read a response.
/// The server therefore need not watch that connection, and reads the request only when it has data
/// to send.
pub fn relay_all(
    mut producer: TcpStream,
    mut consumer: TcpStream,
    log: &File,
    frame_bytes: usize,
    request_bytes: usize,
) -> Result<()> {
    let mut appender = Appender::new(log, frame_bytes);
    let mut request = vec![0; request_bytes];

    while let Some(frames) = appender.receive(&mut producer)? {
        // Only a part of a request has arrived.
        if frames.is_empty() {
            continue;
        }

        consumer.read_exact(&mut request)?;
        send_length(&consumer, frames.len())?;
        consumer.write_all(frames)?;

        appender.respond(&mut producer)?;
    }
    Ok(())
}

/// Answers each request with the next `max_bytes` of the file, until the connection closes. Starts
/// again when less than that is left.
pub fn send_all(
    mut stream: TcpStream,
    log: &File,
    request_bytes: usize,
    max_bytes: usize,
) -> Result<()> {
    let log_bytes = log.metadata()?.len();
    let mut request = vec![0; request_bytes];
    let mut position = 0;

    loop {
        // Read the first byte separately, to tell a closed connection from a truncated request.
        if stream.read(&mut request[..1])? == 0 {
            return Ok(());
        }
        stream.read_exact(&mut request[1..])?;

        if position + max_bytes as u64 > log_bytes {
            position = 0;
        }
        send_length(&stream, max_bytes)?;
        send_range(&stream, log, position, max_bytes)?;
        position += max_bytes as u64;
    }
}

/// Sends a range of the file with `sendfile`.
fn send_range(stream: &TcpStream, log: &File, position: u64, bytes: usize) -> Result<()> {
    let mut position = i64::try_from(position)?;
    let mut remaining = bytes;
    while remaining > 0 {
        match sendfile64(stream, log, Some(&mut position), remaining)? {
            0 => bail!("the file is shorter than it was"),
            sent => remaining -= sent,
        }
    }
    Ok(())
}

/// Like [`send_all`], but reads and encrypts the file in pieces that fit into the cache of the
/// core.
pub fn send_encrypted(
    mut stream: TcpStream,
    log: &File,
    request_bytes: usize,
    max_bytes: usize,
) -> Result<()> {
    const PIECE_BYTES: usize = 128 << 10;

    let cipher = Cipher::new()?;
    let mut request = vec![0; request_bytes];
    let mut buffer = vec![0; PIECE_BYTES];

    let last_position = log.metadata()?.len() - max_bytes as u64;
    for position in (0..=last_position).step_by(max_bytes).cycle() {
        if stream.read_exact(&mut request).is_err() {
            break;
        }

        send_length(&stream, max_bytes)?;
        for sent in (0..max_bytes).step_by(PIECE_BYTES) {
            let piece = &mut buffer[..PIECE_BYTES.min(max_bytes - sent)];
            log.read_exact_at(piece, position + sent as u64)?;
            cipher.apply(piece);
            stream.write_all(piece)?;
        }
    }
    Ok(())
}

/// Sends the length of a response with `MSG_MORE`, so that it does not become a separate packet.
pub fn send_length(stream: &TcpStream, bytes: usize) -> Result<()> {
    let length = u32::try_from(bytes)?.to_be_bytes();
    let flags = MsgFlags::from_bits_retain(nix::libc::MSG_MORE);
    send(stream.as_raw_fd(), &length, flags)?;
    Ok(())
}
