//! Sends a file line by line with acks=all and records every acknowledgement, even if the broker is
//! killed and restarted meanwhile.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rdkafka::ClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};

use crate::check::Outcome;

/// Number of acknowledgements between two lines `acked N` on stdout.
const PROGRESS_ACKS: u64 = 10_000;
/// Number of lines between two polls. The producer passes on its delivery reports only in a poll.
const LINES_PER_POLL: u64 = 1_000;

/// Sends a file. Writes `LINE OFFSET` (both from 0) to `acks_file` for each acknowledged line, and
/// `acked N` to stdout at intervals. The last line on stdout is `done acked=N failed=N`.
pub fn send_lines(
    bootstrap: &str,
    topic: &str,
    file: &str,
    acks_file: &str,
    idempotence: &str,
) -> Outcome<()> {
    let acks = Acks::create(acks_file)?;
    let producer: BaseProducer<Acks> = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("acks", "all")
        .set("enable.idempotence", idempotence)
        .set("message.timeout.ms", "120000")
        .set("reconnect.backoff.max.ms", "300")
        .set("linger.ms", "5")
        .set("queue.buffering.max.messages", "20000")
        .create_with_context(acks)?;

    let lines = BufReader::new(File::open(file)?).split(b'\n');
    for (number, line) in (0_u64..).zip(lines) {
        enqueue(&producer, topic, &line?, number)?;
        if number.is_multiple_of(LINES_PER_POLL) {
            producer.poll(Duration::ZERO);
        }
    }
    producer.flush(Duration::from_secs(150))?;

    let mut state = producer.context().lock();
    state.acks_file.flush()?;
    println!("done acked={} failed={}", state.acked, state.failed);
    Ok(())
}

/// Adds a record to the producer's queue. Waits while the queue is full, because the broker may be
/// down.
fn enqueue(producer: &BaseProducer<Acks>, topic: &str, line: &[u8], number: u64) -> Outcome<()> {
    let mut record = BaseRecord::<(), [u8], _>::with_opaque_to(topic, Box::new(number))
        .partition(0)
        .payload(line);
    loop {
        match producer.send(record) {
            Ok(()) => return Ok(()),
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), refused)) => {
                record = refused;
                producer.poll(Duration::from_millis(20));
            }
            Err((error, _)) => return Err(error.into()),
        }
    }
}

/// Receives the delivery reports of the producer, and writes the acknowledgements to a file.
struct Acks {
    state: Mutex<State>,
}

struct State {
    acks_file: BufWriter<File>,
    acked: u64,
    /// Number of lines that were not delivered, or whose acknowledgement could not be written.
    failed: u64,
}

impl Acks {
    fn create(path: &str) -> Outcome<Self> {
        let state = State {
            acks_file: BufWriter::new(File::create(path)?),
            acked: 0,
            failed: 0,
        };
        Ok(Self {
            state: Mutex::new(state),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClientContext for Acks {}

impl ProducerContext for Acks {
    /// The line number of the record.
    type DeliveryOpaque = Box<u64>;

    fn delivery(&self, result: &DeliveryResult<'_>, line_number: Box<u64>) {
        let mut state = self.lock();
        match result {
            Ok(message) => {
                state.acked += 1;
                let written = writeln!(state.acks_file, "{line_number} {}", message.offset());
                if written.is_err() {
                    state.failed += 1;
                }
                if state.acked.is_multiple_of(PROGRESS_ACKS) {
                    println!("acked {}", state.acked);
                }
            }
            Err((error, _)) => {
                state.failed += 1;
                eprintln!("line {line_number}: {error}");
            }
        }
    }
}
