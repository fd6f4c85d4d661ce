//! A broker in the test process, and the measurement of a request.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use counting_allocator::allocated_by_process;
use nix::time::{ClockId, clock_gettime};
use ottla_broker::{Broker, threads};
use ottla_wire::header::is_flexible;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::formatted;
use crate::requests::Request;

const SETTINGS: &[(&str, &str)] = &[
    ("ottla.console.listeners", ""),
    (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
    ("allow.everyone.if.no.acl.found", "true"),
    ("auto.create.topics.enable", "false"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("group.min.session.timeout.ms", "1"),
    // Members that expire would add log lines to the measurements of later requests.
    ("group.consumer.max.session.timeout.ms", "3600000"),
    ("group.consumer.session.timeout.ms", "3600000"),
    ("group.share.max.session.timeout.ms", "3600000"),
    ("group.share.session.timeout.ms", "3600000"),
    ("group.streams.max.session.timeout.ms", "3600000"),
    ("group.streams.session.timeout.ms", "3600000"),
    ("log.retention.ms", "-1"),
    // Each record of a commit contains the group id, and only the size of a batch limits their
    // number.
    ("message.max.bytes", "200000"),
    ("offsets.topic.num.partitions", "1"),
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
];

static LOG_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The resources that the process has used for a request.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    pub request_bytes: usize,
    pub response_bytes: usize,
    pub allocated_bytes: usize,
    pub peak_bytes: usize,
    pub log_bytes: usize,
    pub cpu: Duration,
}

pub struct Node {
    runtime: Runtime,
    broker: Option<Broker>,
    _folder: TempDir,
}

impl Node {
    pub fn start() -> Self {
        let _ = tracing_subscriber::fmt()
            .with_writer(|| CountingLog)
            .try_init();
        ottla_base::platform::raise_open_file_limit().unwrap();

        let folder = tempfile::tempdir().unwrap();
        let config = formatted::config(folder.path(), SETTINGS);

        let runtime = threads().unwrap();
        let broker = runtime.block_on(Broker::open(config)).unwrap();
        Self {
            runtime,
            broker: Some(broker),
            _folder: folder,
        }
    }

    /// Returns the body of the response.
    pub fn call(&self, request: &Request) -> Vec<u8> {
        self.measure("PLAINTEXT", request).unwrap().0
    }

    /// Sends the request on a new connection, and returns the body of the response. Fails if there
    /// is none.
    pub fn measure(&self, listener: &str, request: &Request) -> io::Result<(Vec<u8>, Cost)> {
        let bound = self.broker.as_ref().unwrap().bound();
        let (_, address) = bound.iter().find(|(name, _)| name == listener).unwrap();
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(Duration::from_secs(120)))?;
        stream.set_nodelay(true)?;
        let frame = frame(request);

        let log_before = LOG_BYTES.load(Ordering::Relaxed);
        let cpu_before = cpu_time();
        let (response, allocations) = allocated_by_process(|| exchange(&mut stream, &frame));
        let mut response = response?;

        let cost = Cost {
            request_bytes: frame.len(),
            response_bytes: response.len(),
            allocated_bytes: allocations.total_bytes,
            peak_bytes: allocations.peak_bytes,
            log_bytes: LOG_BYTES.load(Ordering::Relaxed) - log_before,
            cpu: cpu_time() - cpu_before,
        };
        let header_bytes = 4 + usize::from(is_flexible(request.message.key, request.version));
        Ok((response.split_off(header_bytes), cost))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.runtime.block_on(self.broker.take().unwrap().close());
    }
}

fn frame(request: &Request) -> Vec<u8> {
    let client_id = request.client_id();
    let mut frame = vec![0; 4];
    frame.extend(request.message.key.to_be_bytes());
    frame.extend(request.version.to_be_bytes());
    frame.extend([0; 4]);
    frame.extend((client_id.len() as i16).to_be_bytes());
    frame.extend_from_slice(client_id.as_bytes());
    frame.extend(is_flexible(request.message.key, request.version).then_some(0));
    frame.extend(request.body());

    let size = frame.len() as u32 - 4;
    frame[..4].copy_from_slice(&size.to_be_bytes());
    frame
}

fn exchange(stream: &mut TcpStream, frame: &[u8]) -> io::Result<Vec<u8>> {
    stream.write_all(frame)?;

    let mut size = [0; 4];
    stream.read_exact(&mut size)?;
    let mut response = vec![0; u32::from_be_bytes(size) as usize];
    stream.read_exact(&mut response)?;
    Ok(response)
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID)
        .unwrap()
        .into()
}

struct CountingLog;

impl Write for CountingLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        LOG_BYTES.fetch_add(line.len(), Ordering::Relaxed);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
