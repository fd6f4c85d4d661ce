//! Baseline for replicated records: three processes that only make the necessary system calls. The
//! leader receives requests, computes checksums and appends them to a file. It sends the same bytes
//! to two followers, which do the same, and answers the client when both have responded.
//!
//! As with a cluster, the CPU time is that of all three processes.
//!
//! All requests have the same size. An `Appender` receives them, writes them to a temporary
//! `Scratch` file and prepares their responses. The first use of memory is slow, so
//! `warm_up_memory` writes and deletes as much data before the measurement.

use std::fs::{self, File};
use std::hint::black_box;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::process::{Child, Command, Stdio};
use std::thread;

use anyhow::{Context, Result};
use clap::Args;

use super::appender::Appender;
use super::scratch::{Scratch, warm_up_memory};
use super::server::{ServerConfig, accept, send_all, serve_metered};
use super::{ProduceOptions, TOPIC, fetch_frame, ignore_response, thread_result};
use crate::follower_catch_up;
use crate::pipeline::{Responses, connect};
use crate::process::{Cpu, Meter, Processes, Work};
use crate::produce::Workload;

const FOLLOWERS: usize = 2;
/// Length, correlation id and an empty body, as written by [`Appender`].
const RESPONSE_BYTES: usize = 12;
/// Kafka's default for `replica.fetch.max.bytes`.
const FETCH_MAX_BYTES: usize = 1 << 20;

#[derive(Args)]
pub struct ReplicaOptions {
    #[command(flatten)]
    config: ServerConfig,
    /// Size of every request.
    #[arg(long)]
    frame_bytes: usize,
    /// Address of a follower; may be repeated. A replica without followers is a follower.
    #[arg(long)]
    follower: Vec<String>,
}

#[derive(Args)]
pub struct CatchUpOptions {
    #[command(flatten)]
    config: ServerConfig,
    /// The unrelated traffic, which needs a rate.
    #[command(flatten)]
    workload: Workload,
    /// Size of the file that is copied.
    #[arg(long)]
    missing_bytes: u64,
}

/// Measures the lower bound for a producer whose records are written by three replicas.
pub fn produce(options: ProduceOptions) -> Result<()> {
    let pipeline = options.workload.pipeline()?;
    let mut frame = options.workload.frame(TOPIC)?;
    let log_bytes = pipeline.requests * frame.len() as u64;
    warm_up_memory(&options.config.dir, log_bytes * (FOLLOWERS + 1) as u64)?;

    let replicas = Replicas::start(&options.config, frame.len())?;
    let stream = connect(&replicas.leader)?;

    let meter = replicas.meter()?;
    let schedule = pipeline.schedule_from_now();
    let latencies = pipeline.run(&stream, &mut frame, &schedule, ignore_response)?;
    meter.end("floor-replicated", options.workload.work(latencies))
}

/// Copies a file over a connection, as a follower does that was away, while the replicas serve
/// unrelated traffic.
pub fn catch_up(options: CatchUpOptions) -> Result<()> {
    // Prepare the transfer.
    let dir = &options.config.dir;
    let request = fetch_frame(i32::try_from(FETCH_MAX_BYTES)?)?;
    // Both the source and its copy are in the page cache.
    warm_up_memory(dir, 2 * options.missing_bytes)?;
    let source = Scratch::filled(dir, options.missing_bytes)?;
    let copy = Scratch::new(dir, 1)?;
    let (listener, address) = options.config.listen()?;

    // Prepare the unrelated traffic.
    let pipeline = options.workload.pipeline()?;
    let mut frame = options.workload.frame(TOPIC)?;
    let replicas = Replicas::start(&options.config, frame.len())?;
    let stream = connect(&replicas.leader)?;

    let meter = replicas.meter()?;
    let transfer = || {
        copy_file(
            &listener,
            &address,
            &request,
            &source.file,
            &copy.file,
            options.missing_bytes,
        )
    };
    let measured = follower_catch_up::produce_during_transfer(
        &pipeline,
        &stream,
        &mut frame,
        ignore_response,
        transfer,
    )?;

    // The transfer runs in this process, so the meter of the replicas does not include it.
    let transfer_cpu = measured.output;
    let cpu = transfer_cpu.plus(meter.cpu()?);
    let work = Work {
        bytes: options.missing_bytes,
        ..Work::timed(measured.latencies)
    };
    work.print("floor-follower-catch-up", measured.elapsed, cpu, None)
}

/// Copies `bytes` bytes from `source` to `copy` over a connection to `listener`, which has this
/// `address`. Returns the CPU time of both ends.
fn copy_file(
    listener: &TcpListener,
    address: &str,
    request: &[u8],
    source: &File,
    copy: &File,
    bytes: u64,
) -> Result<Cpu> {
    let serve = |stream| send_all(stream, source, request.len(), FETCH_MAX_BYTES);

    thread::scope(|scope| {
        let sender = scope.spawn(|| serve_metered(listener, serve));
        let receiver_cpu = receive(address, request, bytes, copy)?;
        let sender_cpu = thread_result(sender.join())?;
        Ok(receiver_cpu.plus(sender_cpu))
    })
}

/// Fetches `bytes` bytes and appends them to a file. Returns the CPU time of this thread.
fn receive(address: &str, request: &[u8], bytes: u64, copy: &File) -> Result<Cpu> {
    let cpu_before = Cpu::of_this_thread()?;
    let mut stream = connect(address)?;
    let mut responses = Responses::new(&stream)?;

    let mut position = 0;
    while position < bytes {
        stream.write_all(request)?;
        let records = responses.next()?;
        black_box(crc_fast::crc32_iscsi(records));
        copy.write_all_at(records, position)?;
        position += records.len() as u64;
    }

    Ok(Cpu::of_this_thread()?.since(cpu_before))
}

/// Runs one replica for one connection. Prints its address first.
pub fn replica(options: ReplicaOptions) -> Result<()> {
    let followers = options
        .follower
        .iter()
        .map(|address| connect(address))
        .collect::<Result<Vec<_>>>()?;

    let log = Scratch::new(&options.config.dir, 0)?;
    // The process that started this one may kill it, so the file must not have a name.
    fs::remove_file(&log.path)?;

    let (listener, address) = options.config.listen()?;
    println!("{address}");

    // With TLS, each record is decrypted once, and encrypted again for each follower.
    let connections = 1 + followers.len();
    let appender = options
        .config
        .appender(&log.file, options.frame_bytes, connections)?;
    let producer = accept(&listener)?;
    append_replicated(producer, followers, appender)
}

/// Appends requests and forwards them. Acknowledges them when all followers have done so.
fn append_replicated(
    mut producer: TcpStream,
    mut followers: Vec<TcpStream>,
    mut appender: Appender<'_>,
) -> Result<()> {
    let frame_bytes = appender.frame_bytes;
    let mut follower_acks = Vec::new();

    while let Some(frames) = appender.receive(&mut producer)? {
        for follower in &mut followers {
            follower.write_all(frames)?;
        }

        // Wait until each follower has acknowledged every request. The contents are not used.
        let request_count = frames.len() / frame_bytes;
        follower_acks.resize(request_count * RESPONSE_BYTES, 0);
        for follower in &mut followers {
            follower.read_exact(&mut follower_acks)?;
        }

        appender.respond(&mut producer)?;
    }
    Ok(())
}

/// The running processes. They are killed when this is dropped.
struct Replicas {
    processes: Vec<Child>,
    /// Address of the process that was started last, which is the leader.
    leader: String,
}

impl Replicas {
    /// Starts the followers first, because the leader connects to them.
    fn start(config: &ServerConfig, frame_bytes: usize) -> Result<Self> {
        let mut replicas = Self {
            processes: Vec::new(),
            leader: String::new(),
        };

        let mut followers = Vec::new();
        for _ in 0..FOLLOWERS {
            let address = replicas.launch(config, frame_bytes, &[])?;
            followers.push(address);
        }
        replicas.leader = replicas.launch(config, frame_bytes, &followers)?;
        Ok(replicas)
    }

    /// Starts a process and returns its address.
    fn launch(
        &mut self,
        config: &ServerConfig,
        frame_bytes: usize,
        followers: &[String],
    ) -> Result<String> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("floor-replica").arg("--dir").arg(&config.dir);
        command.arg(format!(
            "--socket-buffer-bytes={}",
            config.socket_buffer_bytes
        ));
        command.arg(format!("--frame-bytes={frame_bytes}"));
        if config.tls {
            command.arg("--tls");
        }
        for address in followers {
            command.arg(format!("--follower={address}"));
        }

        // Keep the process before anything else can fail, so that `drop` kills it.
        let mut process = command.stdout(Stdio::piped()).spawn()?;
        let output = process.stdout.take();
        self.processes.push(process);

        let output = output.context("no output")?;
        let mut address = String::new();
        BufReader::new(output).read_line(&mut address)?;
        Ok(address.trim().to_owned())
    }

    fn meter(&self) -> Result<Meter> {
        let pids: Vec<_> = self.processes.iter().map(Child::id).collect();
        Processes::new(&pids).start_meter()
    }
}

impl Drop for Replicas {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Shutdown;

    use super::*;
    use crate::floor::appender::FRAME_HEAD_BYTES;

    #[test]
    fn leader_responds_after_all_replicas_have_appended_the_request() {
        const FRAME: [u8; 40] = [7; 40];
        let dir = std::env::temp_dir();
        let logs = [10, 11, 12].map(|number| Scratch::new(&dir, number).unwrap());
        let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let dial =
            |number: usize| connect(&listeners[number].local_addr().unwrap().to_string()).unwrap();

        thread::scope(|scope| {
            // A failed assertion drops the producer, which ends the threads.
            let mut producer = dial(0);
            producer.write_all(&FRAME.repeat(3)).unwrap();

            let followers = vec![dial(1), dial(2)];
            for (number, followers) in [(0, followers), (1, Vec::new()), (2, Vec::new())] {
                let listener = &listeners[number];
                let appender = Appender::new(&logs[number].file, FRAME.len());
                scope.spawn(move || {
                    append_replicated(accept(listener).unwrap(), followers, appender)
                });
            }

            let mut responses = Responses::new(&producer).unwrap();
            for _ in 0..3 {
                assert_eq!(responses.next().unwrap(), [7, 7, 7, 7, 0, 0, 0, 0]);
            }

            for log in &logs {
                let body = (FRAME.len() - FRAME_HEAD_BYTES) as u64;
                assert_eq!(log.file.metadata().unwrap().len(), 3 * body);
            }
            producer.shutdown(Shutdown::Both).unwrap();
        });
    }
}
