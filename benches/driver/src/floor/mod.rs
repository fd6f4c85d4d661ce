//! The floor of a benchmark is the lower bound for its cost on this machine.
//!
//! This module measures it with baseline servers that only make the necessary system calls, without
//! a protocol. Each benchmark in this file starts a loop from `server` on a thread, and runs a
//! client that sends the same bytes as to a broker. Only the server's CPU time counts.
//!
//! - [`produce`]: the server computes checksums and appends the requests to a file. A consumer that
//!   runs beside the producer receives them at once.
//! - [`consume`] and [`catch_up`]: the server sends a file with `sendfile`.
//! - [`with_responder`]: the server returns a fixed response.
//!
//! Writing to memory that the machine has not used before is several times slower. `produce`
//! therefore first writes and deletes a file as large as the data that follows.

mod appender;
mod cipher;
pub mod download;
pub mod replicated;
mod scratch;
mod server;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, anyhow};
use bytes::BytesMut;
use clap::Args;

pub use self::scratch::Scratch;
use self::scratch::warm_up_memory;
use self::server::{
    SOCKET_BUFFER_BYTES, ServerConfig, accept, append_all, relay_all, send_all, send_encrypted,
    serve_metered,
};
use crate::frames::{self, FETCH_VERSION};
use crate::histogram::Histogram;
use crate::pipeline::{Pipeline, Responses, connect};
use crate::process::{Cpu, Work};
use crate::produce::Workload;
use crate::schedule::Schedule;

const TOPIC: &str = "floor";
/// Maximum response size for a consumer that runs beside the producer, as in its requests.
const RELAY_MAX_BYTES: i32 = 1 << 20;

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

/// Returns the CPU time of the server and the latencies of the producer.
fn run_producer(
    config: &ServerConfig,
    pipeline: &Pipeline,
    frame: &mut [u8],
    log: &File,
) -> Result<(Cpu, Histogram)> {
    let (listener, address) = config.listen()?;
    let frame_bytes = frame.len();
    let serve = |producer| {
        // The records are not forwarded, so they only pass through the producer's connection.
        let connections = 1;
        let appender = config.appender(log, frame_bytes, connections)?;
        append_all(producer, appender)
    };

    thread::scope(|scope| {
        let server = scope.spawn(|| serve_metered(&listener, serve));
        let stream = connect(&address)?;
        let latencies = pipeline.run(
            &stream,
            frame,
            &pipeline.schedule_from_now(),
            ignore_response,
        );

        // The server returns when the connection closes.
        drop(stream);
        let cpu = thread_result(server.join())?;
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
    let (listener, address) = config.listen_with_room_for(frame.len())?;
    let frame_bytes = frame.len();
    let request = fetch_frame(RELAY_MAX_BYTES)?;
    let serve = |producer| {
        let consumer = accept(&listener)?;
        relay_all(producer, consumer, log, frame_bytes, request.len())
    };

    thread::scope(|scope| {
        let server = scope.spawn(|| serve_metered(&listener, serve));
        // The server tells the two clients apart by the order of their connections.
        let producer = connect(&address)?;
        let consumer = connect(&address)?;

        let batches = pipeline.requests;
        let follow =
            |schedule: &Schedule| read_relayed(&consumer, &request, schedule, batches, frame_bytes);
        let latencies = pipeline.run_followed(&producer, frame, ignore_response, follow);

        // The server returns when the producer's connection closes.
        drop(producer);
        let cpu = thread_result(server.join())?;
        Ok((cpu, latencies?))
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

/// Measures the lower bound for consumers. Each has its own thread and its own server thread.
pub fn consume(options: ConsumeOptions) -> Result<()> {
    // The server sends only full responses, so the file must hold at least one.
    let log_bytes = options.bytes.max(options.max_bytes as u64);
    let log = Scratch::filled(&options.config.dir, log_bytes)?;
    let (listener, address) = options.config.listen()?;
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
            let server = scope.spawn(|| serve_metered(&listener, serve));
            let client = scope.spawn(|| read_all(&address, &frame, options.bytes));
            threads.push((server, client));
        }

        for (server, client) in threads {
            work.add(thread_result(client.join())?);
            cpu = cpu.plus(thread_result(server.join())?);
        }
        anyhow::Ok(())
    })?;

    work.print("floor-consume", started_at.elapsed(), cpu, None)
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

/// Reads the largest segment of a directory through a baseline server, in repeated passes, until
/// `is_over` is set. Calls `before_next_pass` after each pass. Returns the bytes that were read.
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
    let (listener, address) = config.listen()?;
    let frame = fetch_frame(max_bytes)?;

    // The server sends only full responses, so a pass leaves out the rest of the file.
    let max_bytes = usize::try_from(max_bytes)?;
    let responses_per_pass = (log.metadata()?.len() / max_bytes as u64).max(1);
    let pass_bytes = responses_per_pass * max_bytes as u64;
    let serve = |stream| send_all(stream, &log, frame.len(), max_bytes);

    thread::scope(|scope| {
        let server = scope.spawn(|| serve_metered(&listener, serve));
        let mut stream = connect(&address)?;
        let mut responses = Responses::new(&stream)?;

        let mut work = Work::default();
        while !is_over.load(Ordering::Relaxed) {
            stream.write_all(&frame)?;
            work.bytes += responses.next()?.len() as u64;

            let is_end_of_pass = work.bytes.is_multiple_of(pass_bytes);
            if is_end_of_pass {
                before_next_pass()?;
            }
        }

        stream.shutdown(Shutdown::Both)?;
        thread_result(server.join())?;
        Ok(work)
    })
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

/// Runs `client` with the address of a server that answers every request with the same response.
/// All requests have the size `request_bytes`. Returns the CPU time of the server and the result of
/// the client.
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
        let server = scope.spawn(|| serve_metered(&listener, serve));
        let result = client(&address)?;
        let cpu = thread_result(server.join())?;
        Ok((cpu, result))
    })
}

/// Returns an encoded Fetch request. The servers use only its size.
fn fetch_frame(max_bytes: i32) -> Result<BytesMut> {
    let request = frames::fetch_request(TOPIC, 0, max_bytes);
    frames::request(FETCH_VERSION, 0, &frames::CLIENT_ID, &request)
}

/// Accepts any response, because those of the baseline servers have no error codes to check.
fn ignore_response(_response: &[u8]) -> Result<()> {
    Ok(())
}

/// Returns the result of a thread, with a panic as an error.
fn thread_result<T>(result: thread::Result<Result<T>>) -> Result<T> {
    result.map_err(|_| anyhow!("a thread of the floor panicked"))?
}

#[cfg(test)]
mod tests {
    use super::appender::FRAME_HEAD_BYTES;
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
