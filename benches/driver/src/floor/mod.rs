//! The floor of a benchmark is the lower bound for its cost on this machine.
//!
//! This module measures it with baseline servers that only make the necessary system calls, without
//! a protocol. Received bytes are checksummed and appended to a file, and sent to consumers with
//! `sendfile`; a consumer that runs beside the producer receives them at once. The clients are the
//! same as for a broker and send the same bytes.
//!
//! The CPU time is that of the server threads only. Writing to memory that the machine has not used
//! before is several times slower. Each run therefore first writes a file as large as the data that
//! follows. The consumer benchmark reads this file; the others delete it first.

mod cipher;
pub mod download;
pub mod replicated;

use std::fs::{self, File};
use std::hint::black_box;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail};
use bytes::BytesMut;
use clap::Args;
use nix::sys::sendfile::sendfile64;
use nix::sys::socket::{MsgFlags, send, setsockopt, sockopt};

use self::cipher::Cipher;
use crate::frames::{self, CORRELATION_ID_AT, FETCH_VERSION};
use crate::histogram::Histogram;
use crate::pipeline::{Pipeline, Responses, connect};
use crate::process::{Cpu, Work};
use crate::produce::Workload;
use crate::schedule::Schedule;

const TOPIC: &str = "floor";
/// Kafka's default for `socket.receive.buffer.bytes` and `socket.send.buffer.bytes`.
const SOCKET_BUFFER_BYTES: usize = 102_400;
/// Maximum response size for a consumer that runs beside the producer, as in its requests.
const RELAY_MAX_BYTES: i32 = 1 << 20;
/// Size of the receive buffer for small frames. Several are received at once, up to this size.
const RECEIVE_BYTES: usize = 256 << 10;
/// Length, API key, API version and correlation id.
const FRAME_HEAD_BYTES: usize = 12;
/// Size of a response to a producer, after its length: the correlation id and four zero bytes.
const ACK_BYTES: u32 = 8;

#[derive(Args)]
struct ServerConfig {
    /// Directory for the file, on the same disk as the brokers' data, so that the file system and
    /// the page cache are the same.
    #[arg(long)]
    dir: PathBuf,
    /// Size of the socket buffers; 0 uses the kernel's default.
    #[arg(long, default_value_t = SOCKET_BUFFER_BYTES)]
    socket_buffer_bytes: usize,
    /// Decrypt the received records, and encrypt those for consumers and followers.
    #[arg(long)]
    tls: bool,
}

#[derive(Args)]
pub struct ProduceOptions {
    #[command(flatten)]
    config: ServerConfig,
    #[command(flatten)]
    workload: Workload,
}

#[derive(Args)]
pub struct ConsumeOptions {
    #[command(flatten)]
    config: ServerConfig,
    /// Bytes to receive, and size of the file.
    #[arg(long, default_value_t = 1_000_000_000)]
    bytes: u64,
    /// Maximum size of one response.
    #[arg(long, default_value_t = 1 << 20)]
    max_bytes: usize,
    /// Number of consumers of the file. Each reads the full number of bytes.
    #[arg(long, default_value_t = 1)]
    consumers: usize,
}

/// Receives requests and appends them to a file. All requests have the same length, and the buffer
/// holds a whole number of them. No request is split at its end, so data never has to be moved.
///
/// ```text
/// | appended requests | incomplete request | free |
/// 0                   appended             received
/// ```
struct Appender<'a> {
    log: &'a File,
    frame_bytes: usize,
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

/// A file that is deleted at the end of the run.
pub struct Scratch {
    path: PathBuf,
    pub file: File,
}

/// Measures the lower bound for a producer, or with `--end-to-end` for a producer and a consumer.
pub fn produce(options: ProduceOptions) -> Result<()> {
    let pipeline = options.workload.pipeline()?;
    let mut frame = options.workload.frame(TOPIC)?;

    warm_up_memory(&options.config.dir, pipeline.requests * frame.len() as u64)?;
    let log = Scratch::new(&options.config.dir, 0)?;

    let started_at = Instant::now();
    let (cpu, latencies) = if options.workload.end_to_end {
        run_with_consumer(&options.config, &pipeline, &mut frame, &log.file)?
    } else {
        run_producer(&options.config, &pipeline, &mut frame, &log.file)?
    };

    let work = options.workload.work(latencies);
    work.print("floor-produce", started_at.elapsed(), cpu, None)
}

/// Writes and deletes a file, so that the measurement does not pay for the first use of the memory.
fn warm_up_memory(dir: &Path, bytes: u64) -> Result<()> {
    Scratch::filled(dir, bytes).map(drop)
}

/// Returns the CPU time of the server and the latencies of the producer.
fn run_producer(
    config: &ServerConfig,
    pipeline: &Pipeline,
    frame: &mut [u8],
    log: &File,
) -> Result<(Cpu, Histogram)> {
    let (listener, address) = config.listen(0)?;
    let frame_bytes = frame.len();
    let connections = 1;
    let serve = |stream| append_all(stream, config.appender(log, frame_bytes, connections)?);

    thread::scope(|scope| {
        let server = scope.spawn(|| metered(&listener, serve));
        let stream = connect(&address)?;
        let latencies = pipeline.run(&stream, frame, &pipeline.schedule_from_now(), |_| Ok(()));

        // The server returns when the connection closes.
        drop(stream);
        let cpu = joined(server.join())?;
        Ok((cpu, latencies?))
    })
}

/// Runs a producer and a consumer at the same time. Returns the CPU time of the server and the
/// latencies of the consumer.
fn run_with_consumer(
    config: &ServerConfig,
    pipeline: &Pipeline,
    frame: &mut [u8],
    log: &File,
) -> Result<(Cpu, Histogram)> {
    let (listener, address) = config.listen(frame.len())?;
    let frame_bytes = frame.len();
    let request = fetch_frame(RELAY_MAX_BYTES)?;
    let serve = |producer| {
        let consumer = accept(&listener)?;
        relay_all(producer, consumer, log, frame_bytes, request.len())
    };

    thread::scope(|scope| {
        let server = scope.spawn(|| metered(&listener, serve));
        // The server tells the two clients apart by the order of their connections.
        let producer = connect(&address)?;
        let consumer = connect(&address)?;

        let batches = pipeline.requests;
        let follow =
            |schedule: &Schedule| read_relayed(&consumer, &request, schedule, batches, frame_bytes);
        let latencies = pipeline.run_followed(&producer, frame, |_| Ok(()), follow);

        drop(producer);
        let cpu = joined(server.join())?;
        Ok((cpu, latencies?))
    })
}

/// Measures the lower bound for consumers. Each has its own thread and its own server thread.
pub fn consume(options: ConsumeOptions) -> Result<()> {
    // The server sends only full responses, so the file must hold at least one.
    let log_bytes = options.bytes.max(options.max_bytes as u64);
    let log = Scratch::filled(&options.config.dir, log_bytes)?;
    let (listener, address) = options.config.listen(0)?;
    let frame = fetch_frame(i32::try_from(options.max_bytes)?)?;

    let send_file = if options.config.tls {
        send_encrypted
    } else {
        send_all
    };
    let serve = |stream| send_file(stream, &log.file, frame.len(), options.max_bytes);

    let started_at = Instant::now();
    let mut cpu = Cpu::default();
    let mut work = Work::default();
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for _ in 0..options.consumers {
            let server = scope.spawn(|| metered(&listener, serve));
            let client = scope.spawn(|| read_all(&address, &frame, options.bytes));
            threads.push((server, client));
        }

        for (server, client) in threads {
            work.add(joined(client.join())?);
            cpu = cpu.plus(joined(server.join())?);
        }
        anyhow::Ok(())
    })?;

    work.print("floor-consume", started_at.elapsed(), cpu, None)
}

/// Sends the largest segment of a directory over one connection, repeatedly, until the test is
/// over.
pub fn catch_up(
    dir: &Path,
    max_bytes: i32,
    before_next_pass: impl Fn() -> Result<()>,
    is_over: &AtomicBool,
) -> Result<Work> {
    let log = largest_segment(dir)?;
    let config = ServerConfig {
        dir: dir.to_owned(),
        tls: false,
        socket_buffer_bytes: SOCKET_BUFFER_BYTES,
    };
    let (listener, address) = config.listen(0)?;
    let frame = fetch_frame(max_bytes)?;

    // The server sends only full responses, so a pass leaves out the rest of the file.
    let max_bytes = usize::try_from(max_bytes)?;
    let responses_per_pass = (log.metadata()?.len() / max_bytes as u64).max(1);
    let pass_bytes = responses_per_pass * max_bytes as u64;
    let serve = |stream| send_all(stream, &log, frame.len(), max_bytes);

    thread::scope(|scope| {
        let server = scope.spawn(|| metered(&listener, serve));
        let mut stream = connect(&address)?;
        let mut responses = Responses::new(&stream)?;

        let mut work = Work::default();
        while !is_over.load(Ordering::Relaxed) {
            stream.write_all(&frame)?;
            work.bytes += responses.next()?.len() as u64;
            if work.bytes.is_multiple_of(pass_bytes) {
                before_next_pass()?;
            }
        }

        stream.shutdown(Shutdown::Both)?;
        joined(server.join())?;
        Ok(work)
    })
}

/// While `client` runs, answers every request with the same response. All requests have the size
/// `request_bytes`.
pub fn with_responder<T: Send>(
    request_bytes: usize,
    response: &[u8],
    client: impl FnOnce(&str) -> Result<T> + Send,
) -> Result<(Cpu, T)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();

    let length = u32::try_from(response.len())?.to_be_bytes();
    let frame = [&length[..], response].concat();
    let serve = |mut stream: TcpStream| {
        let mut request = vec![0; request_bytes];
        while stream.read_exact(&mut request).is_ok() {
            stream.write_all(&frame)?;
        }
        Ok(())
    };

    thread::scope(|scope| {
        let server = scope.spawn(|| metered(&listener, serve));
        let result = client(&address)?;
        let cpu = joined(server.join())?;
        Ok((cpu, result))
    })
}

/// Returns an encoded Fetch request. The servers use only its size.
fn fetch_frame(max_bytes: i32) -> Result<BytesMut> {
    let request = frames::fetch_request(TOPIC, 0, max_bytes);
    frames::request(FETCH_VERSION, 0, &frames::CLIENT_ID, &request)
}

fn largest_segment(dir: &Path) -> Result<File> {
    let mut largest = None;
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let file = File::open(&path)?;
        let bytes = file.metadata()?.len();

        let is_segment = path.extension().is_some_and(|extension| extension == "log");
        let is_larger = largest
            .as_ref()
            .is_none_or(|(largest_bytes, _)| bytes > *largest_bytes);
        if is_segment && is_larger {
            largest = Some((bytes, file));
        }
    }
    largest.map(|(_, file)| file).context("no segment")
}

/// Serves one connection and returns the CPU time of this thread.
fn metered(listener: &TcpListener, serve: impl Fn(TcpStream) -> Result<()>) -> Result<Cpu> {
    let stream = accept(listener)?;
    let cpu_before = Cpu::of_this_thread()?;
    serve(stream)?;
    Ok(Cpu::of_this_thread()?.since(cpu_before))
}

fn accept(listener: &TcpListener) -> Result<TcpStream> {
    let (stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn append_all(mut stream: TcpStream, mut appender: Appender<'_>) -> Result<()> {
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
fn relay_all(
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
        announce(&consumer, frames.len())?;
        consumer.write_all(frames)?;

        appender.respond(&mut producer)?;
    }
    Ok(())
}

/// Answers each request with the next `max_bytes` of the file, until the connection closes. Starts
/// again when less than that is left.
fn send_all(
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
        announce(&stream, max_bytes)?;
        send_range(&stream, log, position, max_bytes)?;
        position += max_bytes as u64;
    }
}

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
fn send_encrypted(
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

        announce(&stream, max_bytes)?;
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
fn announce(stream: &TcpStream, bytes: usize) -> Result<()> {
    let length = u32::try_from(bytes)?.to_be_bytes();
    let flags = MsgFlags::from_bits_retain(nix::libc::MSG_MORE);
    send(stream.as_raw_fd(), &length, flags)?;
    Ok(())
}

/// Sends the same request, one at a time, until `bytes` bytes have been received.
fn read_all(address: &str, frame: &[u8], bytes: u64) -> Result<Work> {
    let mut stream = connect(address)?;
    let mut responses = Responses::new(&stream)?;

    let mut latencies = Histogram::default();
    let mut received = 0;
    while received < bytes {
        let started_at = Instant::now();
        stream.write_all(frame)?;
        received += responses.next()?.len() as u64;
        latencies.record(started_at.elapsed());
    }

    Ok(Work {
        bytes: received,
        ..Work::timed(latencies)
    })
}

/// Consumes relayed batches: sends the next request as soon as a response, with one or more
/// batches, has arrived.
fn read_relayed(
    mut stream: &TcpStream,
    request: &[u8],
    schedule: &Schedule,
    batches: u64,
    batch_bytes: usize,
) -> Result<Histogram> {
    let mut responses = Responses::new(stream)?;

    let mut latencies = Histogram::default();
    let mut received = 0;
    while latencies.count() < batches {
        stream.write_all(request)?;
        received += responses.next()?.len();

        let received_batches = (received / batch_bytes) as u64;
        schedule.arrived(received_batches, Instant::now(), &mut latencies)?;
    }
    Ok(latencies)
}

/// Returns the result of a thread, with a panic as an error.
fn joined<T>(result: thread::Result<Result<T>>) -> Result<T> {
    result.map_err(|_| anyhow!("a thread of the floor panicked"))?
}

impl<'a> Appender<'a> {
    fn new(log: &'a File, frame_bytes: usize) -> Self {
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

    /// Receives once, appends the requests that are now complete, and returns them. Returns `None`
    /// if the connection is closed.
    fn receive(&mut self, stream: &mut TcpStream) -> Result<Option<&[u8]>> {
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
    fn respond(&mut self, stream: &mut TcpStream) -> Result<()> {
        stream.write_all(&self.responses)?;
        self.responses.clear();
        Ok(())
    }
}

impl ServerConfig {
    /// Returns an appender. With TLS, it encrypts or decrypts each record once for each of the
    /// `connections`.
    fn appender<'a>(
        &self,
        log: &'a File,
        frame_bytes: usize,
        connections: usize,
    ) -> Result<Appender<'a>> {
        let mut appender = Appender::new(log, frame_bytes);
        if self.tls {
            for _ in 0..connections {
                appender.ciphers.push(Cipher::new()?);
            }
        }
        Ok(appender)
    }

    /// Listens on a free local port, and returns its address too.
    ///
    /// The socket buffers are enlarged to hold a complete request of `request_bytes`; 0 keeps the
    /// configured size. The kernel uses half of a buffer itself, and a sender whose receiver has no
    /// space left waits for a window update.
    fn listen(&self, request_bytes: usize) -> Result<(TcpListener, String)> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        if self.socket_buffer_bytes > 0 {
            let buffer_bytes = self.socket_buffer_bytes.max(2 * request_bytes);
            // Accepted connections inherit the options of the listener.
            setsockopt(&listener, sockopt::RcvBuf, &buffer_bytes)?;
            setsockopt(&listener, sockopt::SndBuf, &buffer_bytes)?;
        }

        let address = listener.local_addr()?.to_string();
        Ok((listener, address))
    }
}

impl Scratch {
    /// Creates a scratch file. `number` distinguishes the files of one run.
    pub fn new(dir: &Path, number: usize) -> Result<Self> {
        let path = dir.join(format!("floor-{}-{number}", std::process::id()));
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(&path)?;
        Ok(Self { path, file })
    }

    /// Creates a scratch file of this size.
    fn filled(dir: &Path, bytes: u64) -> Result<Self> {
        let scratch = Self::new(dir, 0)?;

        let chunk = vec![b'.'; 1 << 20];
        let mut remaining = bytes;
        while remaining > 0 {
            let count = remaining.min(chunk.len() as u64) as usize;
            (&scratch.file).write_all(chunk.get(..count).unwrap_or_default())?;
            remaining -= count as u64;
        }
        Ok(scratch)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumer_and_file_contain_every_batch() {
        let config = ServerConfig {
            dir: std::env::temp_dir(),
            tls: false,
            socket_buffer_bytes: SOCKET_BUFFER_BYTES,
        };
        let log = Scratch::new(&config.dir, 0).unwrap();
        let request = frames::fetch_request("t", 0, 1);
        let mut frame = frames::request(4, 0, &frames::CLIENT_ID, &request).unwrap();
        let pipeline = Pipeline {
            requests: 300,
            in_flight: 300,
            rate: Some(100_000.0),
        };

        let (_, latencies) = run_with_consumer(&config, &pipeline, &mut frame, &log.file).unwrap();

        assert_eq!(latencies.count(), 300);
        let bytes = 300 * (frame.len() - FRAME_HEAD_BYTES) as u64;
        assert_eq!(log.file.metadata().unwrap().len(), bytes);
    }

    #[test]
    fn queued_batches_are_sent_in_one_response() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let log = Scratch::new(&std::env::temp_dir(), 1).unwrap();
        let mut producer = connect(&address).unwrap();
        let mut consumer = connect(&address).unwrap();

        // Send two requests before the server reads, so that it receives both at once.
        producer.write_all(&[7; 2 * 40]).unwrap();
        producer.shutdown(Shutdown::Write).unwrap();
        consumer.write_all(&[1; 9]).unwrap();

        let from_producer = accept(&listener).unwrap();
        let from_consumer = accept(&listener).unwrap();
        relay_all(from_producer, from_consumer, &log.file, 40, 9).unwrap();

        let mut responses = Responses::new(&consumer).unwrap();
        assert_eq!(responses.next().unwrap(), [7; 2 * 40]);
    }
}
