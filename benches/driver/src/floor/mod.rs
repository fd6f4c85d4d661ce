//! Baseline servers that only make the necessary system calls, without a protocol, as a lower bound
//! for the brokers. Received bytes are checksummed and appended to a file, and sent to consumers
//! with `sendfile`; a consumer that runs beside the producer receives them at once. The clients are
//! the same as for a broker and send the same bytes.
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
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail};
use clap::Args;
use nix::sys::sendfile::sendfile64;
use nix::sys::socket::{MsgFlags, send, setsockopt, sockopt};

use self::cipher::Cipher;
use crate::frames::{self, FETCH};
use crate::histogram::Histogram;
use crate::pipeline::{Pipeline, Responses, connect};
use crate::process::{Cpu, Work};
use crate::produce::Shape;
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

#[derive(Args)]
struct Place {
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
    place: Place,
    #[command(flatten)]
    shape: Shape,
}

#[derive(Args)]
pub struct ConsumeOptions {
    #[command(flatten)]
    place: Place,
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

/// Receives requests and appends them to a file. All requests have the same length, so none is
/// split at the end of the buffer, and data never has to be moved.
struct Appender<'a> {
    log: &'a File,
    frame_bytes: usize,
    buffer: Vec<u8>,
    /// Number of bytes in the buffer that have been appended to the file (`done`) and received
    /// (`received`).
    done: usize,
    received: usize,
    position: u64,
    responses: Vec<u8>,
    /// With TLS, one for each connection that the records pass.
    ciphers: Vec<Cipher>,
}

/// A file that is deleted at the end of the run.
pub struct Scratch {
    path: PathBuf,
    pub file: File,
}

pub fn produce(options: ProduceOptions) -> Result<()> {
    let pipeline = options.shape.pipeline()?;
    let mut frame = options.shape.frame(TOPIC)?;
    Scratch::filled(&options.place.dir, pipeline.requests * frame.len() as u64)?;
    let log = Scratch::new(&options.place.dir, 0)?;
    let started_at = Instant::now();
    let (cpu, latencies) = if options.shape.end_to_end {
        relayed(&options.place, &pipeline, &mut frame, &log.file)
    } else {
        appended(&options.place, &pipeline, &mut frame, &log.file)
    }?;
    let work = options.shape.work(latencies);
    work.print("floor-produce", started_at.elapsed(), cpu, None)
}

fn appended(
    place: &Place,
    pipeline: &Pipeline,
    frame: &mut [u8],
    log: &File,
) -> Result<(Cpu, Histogram)> {
    let (listener, address) = place.listen(0)?;
    let frame_bytes = frame.len();
    thread::scope(|scope| {
        let server = scope.spawn(|| {
            metered(&listener, |stream| {
                append_all(stream, place.appender(log, frame_bytes, 1)?)
            })
        });
        let stream = connect(&address)?;
        let latencies = pipeline.run(&stream, frame, &pipeline.begin(), |_| Ok(()));
        drop(stream);
        Ok((joined(server.join())?, latencies?))
    })
}

/// Runs a producer and a consumer at the same time. Returns the CPU time of the server and the
/// latencies of the consumer.
fn relayed(
    place: &Place,
    pipeline: &Pipeline,
    frame: &mut [u8],
    log: &File,
) -> Result<(Cpu, Histogram)> {
    let (listener, address) = place.listen(frame.len())?;
    let frame_bytes = frame.len();
    let request = frames::fetch_request(TOPIC, 0, RELAY_MAX_BYTES);
    let request = frames::request(FETCH, 0, &frames::CLIENT_ID, &request)?;
    let serve = |producer| {
        relay_all(
            producer,
            accept(&listener)?,
            log,
            frame_bytes,
            request.len(),
        )
    };
    thread::scope(|scope| {
        let server = scope.spawn(|| metered(&listener, serve));
        let (producer, consumer) = (connect(&address)?, connect(&address)?);
        let batches = pipeline.requests;
        let follow =
            |schedule: &Schedule| read_relayed(&consumer, &request, schedule, batches, frame_bytes);
        let latencies = pipeline.run_followed(&producer, frame, |_| Ok(()), follow);
        drop(producer);
        Ok((joined(server.join())?, latencies?))
    })
}

pub fn consume(options: ConsumeOptions) -> Result<()> {
    let log = Scratch::filled(
        &options.place.dir,
        options.bytes.max(options.max_bytes as u64),
    )?;
    let (listener, address) = options.place.listen(0)?;
    let request = frames::fetch_request(TOPIC, 0, i32::try_from(options.max_bytes)?);
    let frame = frames::request(FETCH, 0, &frames::CLIENT_ID, &request)?;
    let started_at = Instant::now();
    let send = if options.place.tls {
        send_encrypted
    } else {
        send_all
    };
    let serve = |stream| send(stream, &log.file, frame.len(), options.max_bytes);
    let (cpu, work) = thread::scope(|scope| {
        let pairs: Vec<_> = (0..options.consumers)
            .map(|_| {
                let server = scope.spawn(|| metered(&listener, serve));
                (
                    server,
                    scope.spawn(|| read_all(&address, &frame, options.bytes)),
                )
            })
            .collect();
        let (mut cpu, mut work) = (Cpu::default(), Work::default());
        for (server, client) in pairs {
            work.add(joined(client.join())?);
            cpu = cpu.and(joined(server.join())?);
        }
        Ok::<_, anyhow::Error>((cpu, work))
    })?;
    work.print("floor-consume", started_at.elapsed(), cpu, None)
}

/// Sends the largest segment of a directory over one connection, repeatedly, until the test is
/// over.
pub fn catch_up(
    dir: &Path,
    max_bytes: i32,
    begin_again: impl Fn() -> Result<()>,
    is_over: &AtomicBool,
) -> Result<Work> {
    let log = largest_segment(dir)?;
    let place = Place {
        dir: dir.to_owned(),
        tls: false,
        socket_buffer_bytes: SOCKET_BUFFER_BYTES,
    };
    let (listener, address) = place.listen(0)?;
    let request = frames::fetch_request(TOPIC, 0, max_bytes);
    let frame = frames::request(FETCH, 0, &frames::CLIENT_ID, &request)?;
    let max_bytes = usize::try_from(max_bytes)?;
    let round = (log.metadata()?.len() / max_bytes as u64).max(1) * max_bytes as u64;
    thread::scope(|scope| {
        let server = scope.spawn(|| {
            metered(&listener, |stream| {
                send_all(stream, &log, frame.len(), max_bytes)
            })
        });
        let mut stream = connect(&address)?;
        let mut responses = Responses::of(&stream)?;
        let mut work = Work::default();
        while !is_over.load(Ordering::Relaxed) {
            stream.write_all(&frame)?;
            work.bytes += responses.next()?.len() as u64;
            if work.bytes.is_multiple_of(round) {
                begin_again()?;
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
    let frame = [&u32::try_from(response.len())?.to_be_bytes()[..], response].concat();
    let serve = |mut stream: TcpStream| {
        let mut request = vec![0; request_bytes];
        while stream.read_exact(&mut request).is_ok() {
            stream.write_all(&frame)?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let server = scope.spawn(|| metered(&listener, serve));
        let done = client(&address)?;
        Ok((joined(server.join())?, done))
    })
}

fn largest_segment(dir: &Path) -> Result<File> {
    let mut largest = None;
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let file = File::open(&path)?;
        let bytes = file.metadata()?.len();
        let is_larger = largest.as_ref().is_none_or(|(most, _)| bytes > *most);
        if path.extension().is_some_and(|extension| extension == "log") && is_larger {
            largest = Some((bytes, file));
        }
    }
    largest.map(|(_, file)| file).context("no segment")
}

/// Serves one connection and returns the CPU time of this thread.
fn metered(listener: &TcpListener, serve: impl Fn(TcpStream) -> Result<()>) -> Result<Cpu> {
    let stream = accept(listener)?;
    let before = Cpu::of_this_thread()?;
    serve(stream)?;
    Ok(Cpu::of_this_thread()?.since(before))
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

/// Sends the appended data to the consumer from the buffer, in one response; for up to 100 KiB this
/// is cheaper than `sendfile`. Reads the consumer's next request only when there is data to send,
/// because the consumer sends it as soon as it has read the last response.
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
        if stream.read(&mut request[..1])? == 0 {
            return Ok(());
        }
        stream.read_exact(&mut request[1..])?;
        if position + max_bytes as u64 > log_bytes {
            position = 0;
        }
        announce(&stream, max_bytes)?;
        let (mut at, mut left) = (i64::try_from(position)?, max_bytes);
        while left > 0 {
            match sendfile64(&stream, log, Some(&mut at), left)? {
                0 => bail!("the file is shorter than it was"),
                count => left -= count,
            }
        }
        position += max_bytes as u64;
    }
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
    let (cipher, mut request, mut buffer) =
        (Cipher::new()?, vec![0; request_bytes], vec![0; PIECE_BYTES]);
    for position in (0..=log.metadata()?.len() - max_bytes as u64)
        .step_by(max_bytes)
        .cycle()
    {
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
    let more = MsgFlags::from_bits_retain(nix::libc::MSG_MORE);
    send(
        stream.as_raw_fd(),
        &u32::try_from(bytes)?.to_be_bytes(),
        more,
    )?;
    Ok(())
}

fn read_all(address: &str, frame: &[u8], bytes: u64) -> Result<Work> {
    let mut stream = connect(address)?;
    let mut responses = Responses::of(&stream)?;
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
    let mut responses = Responses::of(stream)?;
    let mut latencies = Histogram::default();
    let mut received = 0;
    while latencies.count() < batches {
        stream.write_all(request)?;
        received += responses.next()?.len();
        schedule.arrived(
            (received / batch_bytes) as u64,
            Instant::now(),
            &mut latencies,
        )?;
    }
    Ok(latencies)
}

fn joined<T>(ended: thread::Result<Result<T>>) -> Result<T> {
    ended.map_err(|_| anyhow!("a thread of the floor panicked"))?
}

impl<'a> Appender<'a> {
    fn new(log: &'a File, frame_bytes: usize) -> Self {
        Self {
            log,
            frame_bytes,
            buffer: vec![0; frame_bytes * (RECEIVE_BYTES / frame_bytes).max(1)],
            done: 0,
            received: 0,
            position: 0,
            responses: Vec::new(),
            ciphers: Vec::new(),
        }
    }

    /// Receives once, appends the requests that are now complete, and returns them. Returns `None`
    /// if the connection is closed.
    fn receive(&mut self, stream: &mut TcpStream) -> Result<Option<&[u8]>> {
        if self.done == self.buffer.len() {
            (self.done, self.received) = (0, 0);
        }
        let count = stream.read(self.buffer.get_mut(self.received..).unwrap_or_default())?;
        if count == 0 {
            return Ok(None);
        }
        self.received += count;
        let begin = self.done;
        let whole = (self.received - begin) / self.frame_bytes * self.frame_bytes;
        self.done += whole;
        let frames = self.buffer.get_mut(begin..self.done).unwrap_or_default();
        for frame in frames.chunks_exact_mut(self.frame_bytes) {
            let (head, body) = frame
                .split_at_mut_checked(FRAME_HEAD_BYTES)
                .context("a short frame")?;
            self.ciphers.iter().for_each(|cipher| cipher.apply(body));
            black_box(crc_fast::crc32_iscsi(body));
            self.log.write_all_at(body, self.position)?;
            self.position += body.len() as u64;
            self.responses.extend_from_slice(&8_u32.to_be_bytes());
            self.responses
                .extend_from_slice(head.get(8..).unwrap_or_default());
            self.responses.extend_from_slice(&[0; 4]);
        }
        Ok(Some(frames))
    }

    /// Acknowledges the requests appended since the last call.
    fn respond(&mut self, stream: &mut TcpStream) -> Result<()> {
        stream.write_all(&self.responses)?;
        self.responses.clear();
        Ok(())
    }
}

impl Place {
    fn appender<'a>(
        &self,
        log: &'a File,
        frame_bytes: usize,
        connections: usize,
    ) -> Result<Appender<'a>> {
        let ciphers = (0..connections).filter(|_| self.tls).map(|_| Cipher::new());
        Ok(Appender {
            ciphers: ciphers.collect::<Result<_>>()?,
            ..Appender::new(log, frame_bytes)
        })
    }

    /// The socket buffer must hold a complete request. The kernel uses half of the buffer itself,
    /// and a sender whose receiver has no space left waits for a window update.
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
        let mut options = File::options();
        let file = options
            .read(true)
            .write(true)
            .create_new(true)
            .open(&path)?;
        Ok(Self { path, file })
    }

    fn filled(dir: &Path, bytes: u64) -> Result<Self> {
        let scratch = Self::new(dir, 0)?;
        let chunk = vec![b'.'; 1 << 20];
        let mut left = bytes;
        while left > 0 {
            let count = left.min(chunk.len() as u64) as usize;
            (&scratch.file).write_all(chunk.get(..count).unwrap_or_default())?;
            left -= count as u64;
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
        let place = Place {
            dir: std::env::temp_dir(),
            tls: false,
            socket_buffer_bytes: SOCKET_BUFFER_BYTES,
        };
        let log = Scratch::new(&place.dir, 0).unwrap();
        let mut frame =
            frames::request(4, 0, &frames::CLIENT_ID, &frames::fetch_request("t", 0, 1)).unwrap();
        let pipeline = Pipeline {
            requests: 300,
            in_flight: 300,
            rate: Some(100_000.0),
        };
        let (_, latencies) = relayed(&place, &pipeline, &mut frame, &log.file).unwrap();
        assert_eq!(latencies.count(), 300);
        let bytes = 300 * (frame.len() - FRAME_HEAD_BYTES) as u64;
        assert_eq!(log.file.metadata().unwrap().len(), bytes);
    }

    #[test]
    fn queued_batches_are_sent_in_one_response() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let log = Scratch::new(&std::env::temp_dir(), 1).unwrap();
        let (mut producer, mut consumer) = (connect(&address).unwrap(), connect(&address).unwrap());
        // Send two requests before the server reads, so that it receives both at once.
        producer.write_all(&[7; 2 * 40]).unwrap();
        producer.shutdown(Shutdown::Write).unwrap();
        consumer.write_all(&[1; 9]).unwrap();
        let (from_producer, from_consumer) =
            (accept(&listener).unwrap(), accept(&listener).unwrap());
        relay_all(from_producer, from_consumer, &log.file, 40, 9).unwrap();
        assert_eq!(
            Responses::of(&consumer).unwrap().next().unwrap(),
            [7; 2 * 40]
        );
    }
}
