//! A connection that sends request frames and returns each response frame to its caller.
//!
//! As always in Kafka, responses arrive in request order. A task owns the stream. When the task
//! ends for any reason, all waiting callers are notified. The task also ends when a response is
//! overdue, even if its caller no longer waits.
//!
//! A response is *overdue* when the deadline of its request has passed and no frame is making
//! *progress*, which is the transfer of a part of a frame that needs several reads or writes. A
//! slow link therefore delays large frames but does not fail them.
//!
//! The task runs a writer and a reader. The writer passes each request that expects a response to
//! the reader, which matches the next response frame with the oldest of them.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

use super::connect::Stream;
use super::memory::Memory;

/// Maximum number of requests in flight. Further callers wait before they send.
const IN_FLIGHT_MAX: usize = 64;
/// Memory that can be allocated for a response before any of its data has arrived, unless the
/// connection has received larger responses.
const INITIAL_RESPONSE_BYTES: usize = 64 << 10;
/// Size of the read buffer. Small responses are read together with their size field.
const READ_BYTES: usize = 8 << 10;
/// Maximum size of the ApiVersions response, which is the first on a connection. A larger size
/// indicates another protocol.
const FIRST_RESPONSE_BYTES_MAX: usize = 1 << 20;
/// First two bytes of a TLS alert, which a listener with TLS sends in response to a plaintext
/// request.
const TLS_ALERT: [u8; 2] = [21, 3];

/// The time by which a request fails unless a frame makes progress.
#[derive(Clone, Copy)]
pub(super) struct Deadline {
    pub at: Instant,
    /// When a part of a frame is transferred, the request gets at least this much more time.
    pub limit: Duration,
}

impl Deadline {
    pub fn after(limit: Duration) -> Self {
        let at = Instant::now() + limit;
        Self { at, limit }
    }
}

/// Progress of the frames that need several reads or writes. Small requests do not count, because
/// the socket buffer also accepts them while the other node hangs.
#[derive(Default)]
pub(super) struct FrameProgress {
    last: Mutex<Option<Instant>>,
    /// Notified when a part of a response has arrived.
    pub received: Notify,
}

impl FrameProgress {
    fn record(&self) {
        *self.last.lock() = Some(Instant::now());
    }

    /// Resolves when the deadline has passed, and no frame has made progress within its limit.
    pub async fn overdue(&self, deadline: Deadline) {
        let mut due = deadline.at;
        loop {
            sleep_until(due).await;

            let last_progress = *self.last.lock();
            match last_progress {
                Some(last) if last + deadline.limit > due => due = last + deadline.limit,
                _ => return,
            }
        }
    }

    /// Returns `None` if `work` is overdue.
    pub async fn within<T>(&self, deadline: Deadline, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.overdue(deadline) => None,
        }
    }
}

/// Handle of the task that owns the stream. Dropping it closes the connection.
pub(super) struct Connection {
    requests: mpsc::Sender<RequestFrame>,
    close_error: Arc<OnceLock<io::Error>>,
    task: AbortHandle,
}

/// A request that waits to be written.
struct RequestFrame {
    /// Encoded request, including the size field.
    frame: Bytes,
    completion: Completion,
}

/// The event for which the caller of a request waits.
enum Completion {
    /// The response has arrived.
    Response(PendingResponse),
    /// The frame has been written. Produce requests with `acks=0` have no response.
    Written {
        sender: oneshot::Sender<()>,
        deadline: Deadline,
    },
}

/// A request in flight that waits for its response.
struct PendingResponse {
    correlation_id: i32,
    response_sender: oneshot::Sender<Bytes>,
    deadline: Deadline,
}

/// Requests in flight, in the order of their responses.
struct InFlight {
    /// Taken out of the channel, so that its deadline can be watched.
    oldest: Option<PendingResponse>,
    others: mpsc::Receiver<PendingResponse>,
}

impl InFlight {
    /// Resolves when the deadline of the oldest request has passed.
    async fn overdue(&mut self, progress: &FrameProgress) {
        if self.oldest.is_none() {
            self.oldest = self.others.recv().await;
        }

        match &self.oldest {
            Some(oldest) => progress.overdue(oldest.deadline).await,
            // The writer has ended, so no request can become overdue.
            None => std::future::pending().await,
        }
    }

    fn take_oldest(&mut self) -> Option<PendingResponse> {
        self.oldest.take().or_else(|| self.others.try_recv().ok())
    }
}

impl Connection {
    /// Starts the connection task. Must be called within a Tokio runtime.
    pub fn open(
        stream: Stream,
        response_bytes_max: usize,
        memory: Memory,
        progress: Arc<FrameProgress>,
    ) -> Self {
        let (sender, requests) = mpsc::channel(IN_FLIGHT_MAX);
        let close_error = Arc::new(OnceLock::new());
        let task = tokio::spawn(run_connection(
            stream,
            requests,
            response_bytes_max,
            memory,
            progress,
            close_error.clone(),
        ));

        Self {
            requests: sender,
            close_error,
            task: task.abort_handle(),
        }
    }

    /// Returns the read error that closed the connection, if any.
    pub fn close_error(&self) -> Option<&io::Error> {
        self.close_error.get()
    }

    /// Sends a request frame and returns the response frame, or `None` if the connection has ended.
    pub async fn call(
        &self,
        correlation_id: i32,
        frame: Bytes,
        deadline: Deadline,
    ) -> Option<Bytes> {
        let (response_sender, response) = oneshot::channel();
        let completion = Completion::Response(PendingResponse {
            correlation_id,
            response_sender,
            deadline,
        });

        self.requests
            .send(RequestFrame { frame, completion })
            .await
            .ok()?;
        response.await.ok()
    }

    /// Sends a request frame to which there is no response. Returns `None` if the connection has
    /// ended.
    pub async fn send(&self, frame: Bytes, deadline: Deadline) -> Option<()> {
        let (sender, written) = oneshot::channel();
        let completion = Completion::Written { sender, deadline };

        self.requests
            .send(RequestFrame { frame, completion })
            .await
            .ok()?;
        written.await.ok()
    }

    pub fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }

    /// Closes the connection. Waiting callers are notified that there will be no response.
    pub fn close(&self) {
        self.task.abort();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close();
    }
}

/// The task of a connection. It runs the writer and the reader until one of them ends, and then
/// closes the stream.
async fn run_connection(
    stream: Stream,
    requests: mpsc::Receiver<RequestFrame>,
    response_bytes_max: usize,
    memory: Memory,
    progress: Arc<FrameProgress>,
    close_error: Arc<OnceLock<io::Error>>,
) {
    let (reader, writer) = tokio::io::split(stream);
    let (pending_sender, pending_receiver) = mpsc::channel(IN_FLIGHT_MAX);
    let mut in_flight = InFlight {
        oldest: None,
        others: pending_receiver,
    };

    let writing = write_requests(writer, requests, pending_sender, &progress);
    let reading = async {
        let result = read_responses(
            reader,
            &mut in_flight,
            response_bytes_max,
            &memory,
            &progress,
        )
        .await;

        // The waiting callers wake up when `in_flight` or `writing` is dropped. The error is stored
        // here, before that happens, so that they can read it.
        if let Err(error) = result {
            tracing::debug!(%error, "connection to node closed");
            let _ = close_error.set(error);
        }
    };

    tokio::select! {
        _ = writing => {}
        () = reading => {}
    }
}

/// Writes the requests in order, and passes each one that has a response to the reader through
/// `pending`.
async fn write_requests(
    mut writer: WriteHalf<Stream>,
    mut requests: mpsc::Receiver<RequestFrame>,
    pending: mpsc::Sender<PendingResponse>,
    progress: &FrameProgress,
) -> io::Result<()> {
    while let Some(RequestFrame { frame, completion }) = requests.recv().await {
        match completion {
            Completion::Response(response) => {
                // The reader must know the request before its response can arrive. It also enforces
                // the deadline.
                if pending.send(response).await.is_err() {
                    break;
                }
                write_frame(&mut writer, frame, progress).await?;
            }
            Completion::Written { sender, deadline } => {
                let writing = write_frame(&mut writer, frame, progress);
                progress
                    .within(deadline, writing)
                    .await
                    .ok_or(io::ErrorKind::TimedOut)??;

                // The caller may have stopped waiting.
                let _ = sender.send(());
            }
        }
    }
    Ok(())
}

async fn write_frame(
    writer: &mut WriteHalf<Stream>,
    mut frame: Bytes,
    progress: &FrameProgress,
) -> io::Result<()> {
    // The first write does not count as progress, because the socket buffer also accepts it while
    // the other node hangs.
    writer.write_buf(&mut frame).await?;

    while !frame.is_empty() {
        let written_bytes = writer.write_buf(&mut frame).await?;
        if written_bytes == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        progress.record();
    }

    writer.flush().await
}

/// Passes each response to the caller of the oldest request, until an error occurs or a response is
/// overdue.
async fn read_responses(
    reader: ReadHalf<Stream>,
    in_flight: &mut InFlight,
    response_bytes_max: usize,
    memory: &Memory,
    progress: &FrameProgress,
) -> io::Result<()> {
    let mut reader = BufReader::with_capacity(READ_BYTES, reader);
    let mut bytes_max = response_bytes_max.min(FIRST_RESPONSE_BYTES_MAX);
    let mut initial_bytes = INITIAL_RESPONSE_BYTES;

    loop {
        let frame = tokio::select! {
            biased;
            frame = read_frame(&mut reader, initial_bytes, bytes_max, memory, progress) => frame?,
            () = in_flight.overdue(progress) => return Err(io::ErrorKind::TimedOut.into()),
        };

        // The lower limit applies only to the first response.
        bytes_max = response_bytes_max;
        // A node that has sent large responses will probably send more. Allocating for them at once
        // avoids the copies of a growing buffer. The factor leaves room for a response that is
        // larger than before.
        initial_bytes = initial_bytes.max(2 * frame.len());

        deliver(frame, in_flight)?;
    }
}

/// Checks that a response belongs to the oldest request, and passes it to the caller.
fn deliver(frame: Bytes, in_flight: &mut InFlight) -> io::Result<()> {
    let invalid = |reason: &str| io::Error::new(io::ErrorKind::InvalidData, reason.to_owned());

    let Some(oldest) = in_flight.take_oldest() else {
        return Err(invalid("response without a request"));
    };
    let Some(correlation_id) = frame.first_chunk() else {
        return Err(invalid("response without a header"));
    };
    if i32::from_be_bytes(*correlation_id) != oldest.correlation_id {
        return Err(invalid("response out of order"));
    }

    // The caller may have stopped waiting.
    let _ = oldest.response_sender.send(frame);
    Ok(())
}

/// Reads the size field of a frame, and checks it against `bytes_max`.
async fn read_frame_size(
    reader: &mut BufReader<ReadHalf<Stream>>,
    bytes_max: usize,
) -> io::Result<usize> {
    let announced = reader.read_i32().await?;
    if let Ok(size) = usize::try_from(announced)
        && size <= bytes_max
    {
        return Ok(size);
    }

    let reason = if announced.to_be_bytes().starts_with(&TLS_ALERT) {
        "the listener requires TLS".to_owned()
    } else if announced.to_be_bytes() == *b"HTTP" {
        crate::error::SERVES_HTTP.to_owned()
    } else {
        format!("response of {announced} bytes exceeds the limit of {bytes_max} bytes")
    };
    Err(io::Error::new(io::ErrorKind::InvalidData, reason))
}

/// Reads a frame without its size field. The announced size is untrusted, so at most
/// `initial_bytes` are allocated before data has arrived. Beyond that, the buffer grows with the
/// received data, which copies it.
async fn read_frame(
    reader: &mut BufReader<ReadHalf<Stream>>,
    initial_bytes: usize,
    bytes_max: usize,
    memory: &Memory,
    progress: &FrameProgress,
) -> io::Result<Bytes> {
    let size = read_frame_size(reader, bytes_max).await?;

    // A large response counts towards the caller's memory limit until its last slice is dropped.
    let reservation = memory.reserve_response(size).map_err(io::Error::other)?;
    let mut frame = BytesMut::new();
    while frame.len() < size {
        let missing_bytes = size - frame.len();
        // The buffer grows by what has arrived so far, or by `initial_bytes` if that is more, but
        // never beyond the end of the frame.
        let chunk_bytes = missing_bytes.min(frame.len().max(initial_bytes));
        frame.reserve(chunk_bytes);

        // The buffer may have more capacity, but the read must end before the next frame.
        let mut chunk = (&mut *reader).take(chunk_bytes as u64);
        let read_bytes = chunk.read_buf(&mut frame).await?;
        if read_bytes == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        // The last read does not count as progress. Otherwise, every small response would extend
        // the deadlines of the requests behind it.
        if frame.len() < size {
            progress.record();
            progress.received.notify_waiters();
        }
    }

    Ok(reservation.attach(frame.freeze()))
}
