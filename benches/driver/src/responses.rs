//! Lower bound for the cost of many small requests: a server that does not parse requests. One of
//! its threads polls all connections, receives a request and sends a response of the size of a
//! group response. As in `groups`, each client has one connection with one request in flight.
//!
//! The CPU time is that of the server thread only.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use clap::Args;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::histogram::Histogram;
use crate::process::{Cpu, Work};

/// Approximate size of an OffsetCommit, JoinGroup or Heartbeat request of the benchmark's members.
const REQUEST_BYTES: usize = 120;
const RESPONSE_BYTES: usize = 60;
/// Maximum number of connections returned by one poll.
const EVENTS_MAX: usize = 1024;

#[derive(Args)]
pub struct Options {
    #[arg(long)]
    connections: usize,
    /// Total number of requests over all connections.
    #[arg(long)]
    requests: usize,
    /// Requests per second. By default, all connections send one request at the same time, and the
    /// next one when all responses have arrived.
    #[arg(long)]
    rate: Option<f64>,
}

pub async fn run(options: Options) -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let connections = options.connections;
    let server = thread::spawn(move || serve(&listener, connections));

    let (latency_sender, mut latency_receiver) = mpsc::unbounded_channel();
    let mut clients = Vec::with_capacity(connections);
    for _ in 0..connections {
        let stream = tokio::net::TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (due_sender, due_receiver) = mpsc::unbounded_channel();
        tokio::task::spawn_local(run_client(stream, due_receiver, latency_sender.clone()));
        clients.push(due_sender);
    }
    drop(latency_sender);

    let started_at = Instant::now();
    let latencies = send_requests(&options, started_at, &clients, &mut latency_receiver).await?;
    let elapsed = started_at.elapsed();

    // Wait until the client tasks have ended, which closes their connections and ends the server.
    drop(clients);
    while latency_receiver.recv().await.is_some() {}
    let cpu = server
        .join()
        .map_err(|_| anyhow!("the server panicked"))??;
    Work::timed(latencies).print("floor-responses", elapsed, cpu, None)
}

/// Makes the clients send all requests in turn, and returns the latencies when all have responses.
async fn send_requests(
    options: &Options,
    started_at: Instant,
    clients: &[mpsc::UnboundedSender<Instant>],
    latency_receiver: &mut mpsc::UnboundedReceiver<Result<Duration>>,
) -> Result<Histogram> {
    let mut latencies = Histogram::default();
    let mut sent = 0;
    while sent < options.requests {
        // The number of requests that should have been sent by now.
        let due_count = match options.rate {
            Some(rate) => (started_at.elapsed().as_secs_f64() * rate) as usize,
            None => sent + clients.len(),
        };
        let due_count = due_count.min(options.requests);
        for number in sent..due_count {
            let client = clients
                .get(number % clients.len())
                .context("no connections")?;
            client.send(Instant::now())?;
        }
        sent = due_count;

        match options.rate {
            Some(_) => tokio::time::sleep(Duration::from_millis(1)).await,
            None => gather(latency_receiver, &mut latencies, sent).await?,
        }
    }

    gather(latency_receiver, &mut latencies, options.requests).await?;
    Ok(latencies)
}

/// Records latencies until there are `count` in total.
async fn gather(
    latency_receiver: &mut mpsc::UnboundedReceiver<Result<Duration>>,
    latencies: &mut Histogram,
    count: usize,
) -> Result<()> {
    while (latencies.count() as usize) < count {
        let result = latency_receiver
            .recv()
            .await
            .context("all clients are gone")?;
        latencies.record(result?);
    }
    Ok(())
}

/// Sends one request for each time received from the channel.
async fn run_client(
    mut stream: tokio::net::TcpStream,
    mut due_times: mpsc::UnboundedReceiver<Instant>,
    latency_sender: mpsc::UnboundedSender<Result<Duration>>,
) {
    let request = [1; REQUEST_BYTES];
    let mut response = [0; RESPONSE_BYTES];

    while let Some(due) = due_times.recv().await {
        let exchange = async {
            stream.write_all(&request).await?;
            stream.read_exact(&mut response).await?;
            Ok(due.elapsed())
        };
        let _ = latency_sender.send(exchange.await);
    }
}

/// Serves all connections until they close, and returns the CPU time of this thread.
fn serve(listener: &TcpListener, connections: usize) -> Result<Cpu> {
    let epoll = Epoll::new(EpollCreateFlags::empty())?;
    let mut streams = Vec::with_capacity(connections);
    for number in 0..connections {
        let (stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        epoll.add(&stream, EpollEvent::new(EpollFlags::EPOLLIN, number as u64))?;
        streams.push(stream);
    }

    let cpu_before = Cpu::of_this_thread()?;
    let mut events = [EpollEvent::empty(); EVENTS_MAX];
    let mut open = connections;
    while open > 0 {
        let count = epoll.wait(&mut events, EpollTimeout::NONE)?;
        for event in events.iter().take(count) {
            let number = usize::try_from(event.data())?;
            let stream = streams.get_mut(number).context("no such connection")?;
            let is_open = respond(stream)?;
            if !is_open {
                epoll.delete(&*stream)?;
                open -= 1;
            }
        }
    }

    Ok(Cpu::of_this_thread()?.since(cpu_before))
}

/// Responds to one request. Returns `false` if the connection is closed.
fn respond(stream: &mut TcpStream) -> Result<bool> {
    // The buffer is larger than a request, so that surplus bytes are detected.
    let mut request = [0; 2 * REQUEST_BYTES];
    match stream.read(&mut request) {
        Ok(0) => Ok(false),
        // Requests are so small that a single read returns the whole request.
        Ok(REQUEST_BYTES) => {
            stream.write_all(&[2; RESPONSE_BYTES])?;
            Ok(true)
        }
        Ok(count) => bail!("a request of {count} bytes"),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(true),
        Err(error) => Err(error.into()),
    }
}
