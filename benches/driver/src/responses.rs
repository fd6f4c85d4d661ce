//! Lower bound for the cost of many small requests: a server that does not parse requests. One of
//! its threads polls all connections, receives a request and sends a response of the size of a
//! group response. As in `groups`, each client has one connection with one request in flight.
//!
//! The CPU time is that of the server thread only.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::ops::Range;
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

/// Handle of a client task. For each time that it receives, the task sends one request, and
/// measures the latency from that time.
type Client = mpsc::UnboundedSender<Instant>;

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
    let mut latencies = Histogram::default();
    match options.rate {
        Some(rate) => send_at_rate(&clients, options.requests, rate, started_at).await?,
        None => {
            send_in_rounds(
                &clients,
                options.requests,
                &mut latency_receiver,
                &mut latencies,
            )
            .await?
        }
    }
    gather(&mut latency_receiver, &mut latencies, options.requests).await?;
    let elapsed = started_at.elapsed();

    // Wait until the client tasks have ended, which closes their connections and ends the server.
    drop(clients);
    while latency_receiver.recv().await.is_some() {}
    let cpu = server
        .join()
        .map_err(|_| anyhow!("the server panicked"))??;
    Work::timed(latencies).print("floor-responses", elapsed, cpu, None)
}

/// Sends the requests at a fixed rate, without waiting for responses.
async fn send_at_rate(
    clients: &[Client],
    requests: usize,
    rate: f64,
    started_at: Instant,
) -> Result<()> {
    let mut sent = 0;
    while sent < requests {
        let due_count = (started_at.elapsed().as_secs_f64() * rate) as usize;
        let due_count = due_count.min(requests);
        dispatch(clients, sent..due_count)?;
        sent = due_count;

        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

/// Sends one request on every connection, and repeats this when all responses have arrived.
async fn send_in_rounds(
    clients: &[Client],
    requests: usize,
    latency_receiver: &mut mpsc::UnboundedReceiver<Result<Duration>>,
    latencies: &mut Histogram,
) -> Result<()> {
    let mut sent = 0;
    while sent < requests {
        let round_end = (sent + clients.len()).min(requests);
        dispatch(clients, sent..round_end)?;
        sent = round_end;

        gather(latency_receiver, latencies, sent).await?;
    }
    Ok(())
}

/// Makes the clients send the requests with these numbers, in turn.
fn dispatch(clients: &[Client], numbers: Range<usize>) -> Result<()> {
    for number in numbers {
        let client = clients
            .get(number % clients.len())
            .context("no connections")?;
        client.send(Instant::now())?;
    }
    Ok(())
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
