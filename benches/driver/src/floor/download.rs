//! Baseline for remote reads: downloads ranges of objects into one buffer, computes their
//! checksums, and sends them to a consumer.
//!
//! It is the lower bound for a broker that serves tiered segments. The server is a thread of this
//! process, and only its CPU time counts.

use std::hint::black_box;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Instant;

use anyhow::{Result, ensure};
use clap::Args;

use super::server::{ServerConfig, send_length, serve_metered};
use super::{read_all, thread_result};
use crate::pipeline::connect;

/// The default of `max.partition.fetch.bytes`.
const RANGE_BYTES: usize = 1 << 20;
/// The consumer requests the next range with a single byte, whose value is ignored.
const REQUEST: [u8; 1] = [0];

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    config: ServerConfig,
    /// Address of an object store that accepts anonymous requests.
    #[arg(long)]
    store: String,
    /// Bucket and key of an object.
    #[arg(long)]
    object: String,
    #[arg(long)]
    object_bytes: usize,
}

pub fn run(options: &Options) -> Result<()> {
    let (listener, address) = options.config.listen()?;
    let ranges = options.object_bytes / RANGE_BYTES;

    let started_at = Instant::now();
    thread::scope(|scope| {
        let server =
            scope.spawn(|| serve_metered(&listener, |consumer| relay(options, ranges, consumer)));
        let work = read_all(&address, &REQUEST, (ranges * RANGE_BYTES) as u64);

        // The server's error comes first, because a failed download also makes the consumer fail.
        let cpu = thread_result(server.join())?;
        work?.print("floor-download", started_at.elapsed(), cpu, None)
    })
}

/// Downloads one range at a time, and sends it in response to the consumer's next one-byte request.
fn relay(options: &Options, ranges: usize, mut consumer: TcpStream) -> Result<()> {
    let Options { store, object, .. } = options;
    let mut responses = BufReader::new(connect(store)?);
    let mut buffer = vec![0; RANGE_BYTES];

    for first in (0..).step_by(RANGE_BYTES).take(ranges) {
        let last = first + RANGE_BYTES - 1;
        let request = format!(
            "GET /{object} HTTP/1.1\r\nHost: {store}\r\nRange: bytes={first}-{last}\r\n\r\n"
        );
        responses.get_mut().write_all(request.as_bytes())?;

        let head = read_http_head(&mut responses)?;
        ensure!(head.starts_with("HTTP/1.1 206"), "{object}: {head}");

        responses.read_exact(&mut buffer)?;
        black_box(crc_fast::crc32_iscsi(&buffer));

        consumer.read_exact(&mut [0; REQUEST.len()])?;
        send_length(&consumer, RANGE_BYTES)?;
        consumer.write_all(&buffer)?;
    }
    Ok(())
}

/// Reads the status line and the headers of an HTTP response, which end with an empty line.
fn read_http_head(responses: &mut impl BufRead) -> Result<String> {
    let mut head = String::new();
    loop {
        let line_bytes = responses.read_line(&mut head)?;
        if line_bytes <= "\r\n".len() {
            return Ok(head);
        }
    }
}
