//! Several requests in flight on one connection. One thread writes, and another reads the
//! responses, which arrive in order.

use std::io::{BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};

use crate::frames::{LENGTH_BYTES, set_correlation_id};
use crate::histogram::Histogram;
use crate::schedule::Schedule;

/// Larger than any response in the benchmarks.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
const READ_BUFFER_BYTES: usize = 64 << 10;
/// Duration of the series of requests in `run_until`.
const SERIES_S: f64 = 0.02;

/// How many requests to send on a connection, and how fast.
pub struct Pipeline {
    pub requests: u64,
    /// Maximum number of requests without a response.
    pub in_flight: usize,
    /// Requests per second. `None` sends the next request as soon as the limit of requests in
    /// flight allows it.
    pub rate: Option<f64>,
}

/// Reads the responses of one connection.
pub struct Responses {
    stream: BufReader<TcpStream>,
    body: Vec<u8>,
}

/// Opens a blocking connection without Nagle's algorithm.
pub fn connect(address: &str) -> Result<TcpStream> {
    let stream = TcpStream::connect(address).context("connect")?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl Pipeline {
    /// Returns a schedule whose first request is due now.
    pub fn schedule_from_now(&self) -> Schedule {
        Schedule::new(Instant::now(), self.rate)
    }

    /// Sends the same frame repeatedly with new correlation ids. `check` validates each response,
    /// including its header.
    pub fn run(
        &self,
        stream: &TcpStream,
        frame: &mut [u8],
        schedule: &Schedule,
        check: impl Fn(&[u8]) -> Result<()>,
    ) -> Result<Histogram> {
        // For each request, the writer sends a permit and the scheduled time. The reader takes both
        // when the response arrives, so the capacity of the first channel limits the requests in
        // flight.
        let (permit_sender, permit_receiver) = sync_channel(self.in_flight);
        let (due_sender, due_receiver) = channel();

        thread::scope(|scope| {
            let writer =
                scope.spawn(|| self.write(stream, frame, schedule, permit_sender, due_sender));
            let read_result = self.read(stream, permit_receiver, due_receiver, check);
            if read_result.is_err() {
                // Close the connection, because the writer may be blocked on it if the server no
                // longer reads.
                let _ = stream.shutdown(Shutdown::Both);
            }
            let write_result = writer.join().map_err(|_| anyhow!("the writer panicked"))?;

            // The reader's error comes first, because it also makes the writer fail.
            let latencies = read_result?;
            write_result?;
            Ok(latencies)
        })
    }

    /// Like `run`, but at a fixed rate and with a consumer. Returns the latencies of the consumer.
    pub fn run_followed(
        &self,
        stream: &TcpStream,
        frame: &mut [u8],
        check: impl Fn(&[u8]) -> Result<()>,
        follow: impl FnOnce(&Schedule) -> Result<Histogram> + Send,
    ) -> Result<Histogram> {
        if self.rate.is_none() {
            bail!("without a rate nothing is due, and nothing can be late");
        }

        let schedule = self.schedule_from_now();
        thread::scope(|scope| {
            let follower = scope.spawn(|| follow(&schedule));
            self.run(stream, frame, &schedule, check)?;
            follower
                .join()
                .map_err(|_| anyhow!("the consumer panicked"))?
        })
    }

    /// Like `run`, but at a fixed rate until `is_over` is set.
    ///
    /// The requests are sent in short series, and the flag is checked after each. The due times of
    /// all series count from the same start. If a slow response delays the next series, that delay
    /// is therefore part of its latencies.
    pub fn run_until(
        &self,
        stream: &TcpStream,
        frame: &mut [u8],
        check: impl Fn(&[u8]) -> Result<()>,
        is_over: &AtomicBool,
    ) -> Result<Histogram> {
        let rate = self.rate.context("without a rate nothing is due")?;
        let series = Self {
            requests: (rate * SERIES_S).ceil() as u64,
            ..*self
        };

        let started_at = Instant::now();
        let mut latencies = Histogram::default();
        while !is_over.load(Ordering::Relaxed) {
            let due = started_at + Duration::from_secs_f64(latencies.count() as f64 / rate);
            let schedule = Schedule::new(due, self.rate);
            let series_latencies = series.run(stream, frame, &schedule, &check)?;
            latencies.add(&series_latencies);
        }
        Ok(latencies)
    }

    fn write(
        &self,
        mut stream: &TcpStream,
        frame: &mut [u8],
        schedule: &Schedule,
        permits: SyncSender<()>,
        due_times: Sender<Instant>,
    ) -> Result<()> {
        // By default, Linux may fire timers up to 50 µs late, which would distort the latencies.
        nix::sys::prctl::set_timerslack(1)?;

        for number in 0..self.requests {
            permits.send(()).context("the reader ended")?;
            let due = schedule.wait(number);
            due_times.send(due).context("the reader ended")?;

            set_correlation_id(frame, number as i32)?;
            stream.write_all(frame)?;
        }
        Ok(())
    }

    fn read(
        &self,
        stream: &TcpStream,
        permits: Receiver<()>,
        due_times: Receiver<Instant>,
        check: impl Fn(&[u8]) -> Result<()>,
    ) -> Result<Histogram> {
        let mut responses = Responses::new(stream)?;
        let mut latencies = Histogram::default();

        for number in 0..self.requests {
            let response = responses.next()?;
            let due = due_times.recv().context("response without a request")?;
            latencies.record(due.elapsed());
            permits.recv().context("response without a request")?;

            let correlation_id = (number as i32).to_be_bytes();
            if response.first_chunk() != Some(&correlation_id) {
                bail!("the answer to request {number} is not the next one");
            }
            check(response)?;
        }
        Ok(latencies)
    }
}

impl Responses {
    pub fn new(stream: &TcpStream) -> Result<Self> {
        Ok(Self {
            stream: BufReader::with_capacity(READ_BUFFER_BYTES, stream.try_clone()?),
            body: Vec::new(),
        })
    }

    /// Returns the next response without its length.
    pub fn next(&mut self) -> Result<&[u8]> {
        self.receive()?;
        Ok(&self.body)
    }

    /// Like `next`, but returns an owned buffer. [`Responses::give_back`] makes it available for
    /// the next response.
    pub fn take(&mut self) -> Result<Vec<u8>> {
        self.receive()?;
        Ok(std::mem::take(&mut self.body))
    }

    pub fn give_back(&mut self, body: Vec<u8>) {
        self.body = body;
    }

    fn receive(&mut self) -> Result<()> {
        let mut length = [0; LENGTH_BYTES];
        self.stream.read_exact(&mut length).context("no answer")?;
        let length = u32::from_be_bytes(length) as usize;
        if length > RESPONSE_BYTES_MAX {
            bail!("an answer of {length} bytes");
        }

        self.body.resize(length, 0);
        self.stream
            .read_exact(&mut self.body)
            .context("half an answer")?;
        Ok(())
    }
}
