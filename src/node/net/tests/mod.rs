//! Tests of connections with real sockets: order, limits, timeouts, partial writes, shutdown.

use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use ottla_base::FileSlice;
use ottla_base::platform::evict;
use ottla_wire::service::{ConnectionInfo, Service};
use ottla_wire::{Body, MaybeReady, Next, Response};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use self::listeners::listener;
use super::{Admission, NetLimits, Server};

mod idle;
mod listeners;
mod login;
mod memory;
mod muting;
mod panics;
mod shutdown;
mod slow_clients;

const SHORT: Duration = Duration::from_millis(150);
const LONG: Duration = Duration::from_secs(10);

/// A test service whose requests are words that determine the response.
#[derive(Default)]
struct Words {
    /// Number of requests that the service has received.
    started: AtomicUsize,
    /// Requests that wait until the test completes them.
    held: Mutex<Vec<oneshot::Sender<()>>>,
    /// The slice that the response to "file" contains.
    file: Mutex<Option<FileSlice>>,
    /// Number of "finish" requests that have run to their end.
    finished: Arc<AtomicUsize>,
    /// Whether the first request of a connection must be "login".
    wants_login: Arc<AtomicBool>,
    /// Raises the size limit before the login from 10 bytes to 512 KiB.
    has_large_logins: AtomicBool,
}

impl Service for Words {
    fn login_bytes_max(&self, _connection: &ConnectionInfo) -> Option<usize> {
        let bytes_max = if self.has_large_logins.load(Ordering::SeqCst) {
            512 << 10
        } else {
            10
        };
        self.wants_login.load(Ordering::SeqCst).then_some(bytes_max)
    }

    fn may_overlap(&self, frame: &[u8]) -> bool {
        !frame.starts_with(b"alone")
    }

    fn call(&self, _connection: &Arc<ConnectionInfo>, frame: Bytes) -> MaybeReady<Response> {
        self.started.fetch_add(1, Ordering::SeqCst);

        match &frame[..] {
            b"hold"
            | b"alone, hold"
            | b"hold all"
            | b"hold, throttle"
            | [b'k', b'e', b'e', b'p', ..] => {
                let (release, released) = oneshot::channel();
                self.held.lock().push(release);

                let is_exclusive = frame.starts_with(b"alone") || frame.ends_with(b"all");
                let response = released.map(move |_| {
                    let then = if frame.ends_with(b"throttle") {
                        Next::Mute(60_000)
                    } else {
                        Next::Continue
                    };
                    respond(frame, then)
                });

                if is_exclusive {
                    MaybeReady::exclusive(response)
                } else {
                    MaybeReady::later(response)
                }
            }
            b"panic" => panic!("on purpose"),
            b"finish" => {
                let finished = self.finished.clone();
                MaybeReady::later(async move {
                    sleep(SHORT).await;
                    finished.fetch_add(1, Ordering::SeqCst);
                    Response::none()
                })
            }
            b"login" => {
                self.wants_login.store(false, Ordering::SeqCst);
                MaybeReady::Now(respond(frame, Next::Continue))
            }
            b"slow login" => {
                let wants_login = self.wants_login.clone();
                MaybeReady::exclusive(async move {
                    sleep(SHORT).await;
                    wants_login.store(false, Ordering::SeqCst);
                    respond(frame, Next::Continue)
                })
            }
            b"last" => MaybeReady::Now(respond(frame, Next::Close("closed by the test".into()))),
            b"silence" => MaybeReady::Now(Response::none()),
            b"close" => MaybeReady::Now(Response::close("closed by the test")),
            b"throttle" => MaybeReady::Now(respond(frame, Next::Mute(300))),
            b"file" => {
                let mut body = Body::from(Bytes::from_static(b"head"));
                body.push_file(self.file.lock().clone().unwrap());
                body.push_bytes(Bytes::from_static(b"tail"));
                MaybeReady::Now(body.into())
            }
            b"big, mute" => MaybeReady::Now(respond(vec![7; 16 << 20].into(), Next::Mute(0))),
            b"big" => MaybeReady::Now(respond(vec![7; 3 << 20].into(), Next::Continue)),
            _ => MaybeReady::Now(respond(frame, Next::Continue)),
        }
    }
}

fn respond(bytes: Bytes, then: Next) -> Response {
    Response {
        body: Some(bytes.into()),
        then,
    }
}

struct Node {
    words: Arc<Words>,
    server: Server,
    address: SocketAddr,
}

async fn node(limits: NetLimits) -> Node {
    let words = Arc::new(Words::default());
    let mut server = Server::new(limits);
    let address = server.bind(listener(0)).await.unwrap()[0];
    server
        .serve(&(words.clone() as Arc<dyn Service>), |_| true, |_| None)
        .unwrap();

    Node {
        words,
        server,
        address,
    }
}

impl Node {
    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    fn started(&self) -> usize {
        self.words.started.load(Ordering::SeqCst)
    }

    /// Waits until `count` requests have been started.
    async fn until_started(&self, count: usize) {
        let reached = async {
            while self.started() < count {
                sleep(Duration::from_millis(2)).await;
            }
        };
        timeout(LONG, reached)
            .await
            .expect("the requests are started");
    }

    /// Completes all held requests.
    fn release(&self) {
        self.words
            .held
            .lock()
            .drain(..)
            .for_each(|held| _ = held.send(()));
    }
}

/// Returns the words as request frames, each with its size prefix.
fn framed(words: &[&[u8]]) -> Vec<u8> {
    let frame = |word: &&[u8]| [&u32::try_from(word.len()).unwrap().to_be_bytes(), *word].concat();
    words.iter().flat_map(frame).collect()
}

async fn send(stream: &mut TcpStream, words: &[&[u8]]) {
    stream.write_all(&framed(words)).await.unwrap();
}

async fn receive(stream: &mut TcpStream) -> Vec<u8> {
    let frame = async {
        let size = stream.read_u32().await.unwrap() as usize;
        let mut frame = vec![0; size];
        stream.read_exact(&mut frame).await.unwrap();
        frame
    };
    timeout(LONG, frame).await.expect("an answer comes")
}

/// Returns whether the other side closed the connection without sending more.
async fn is_closed(stream: &mut TcpStream) -> bool {
    let mut byte = [0];
    let end = timeout(LONG, stream.read(&mut byte))
        .await
        .expect("the connection ends");
    matches!(end, Ok(0) | Err(_))
}

#[tokio::test]
async fn requests_start_in_order_and_get_responses_in_order() {
    let node = node(NetLimits::default()).await;
    let mut stream = node.connect().await;

    send(&mut stream, &[b"hold", b"second", b"silence", b"third"]).await;
    node.until_started(4).await;
    assert!(
        timeout(SHORT, stream.read_u8()).await.is_err(),
        "the first answer is not there yet"
    );

    node.release();
    for expected in ["hold", "second", "third"] {
        assert_eq!(receive(&mut stream).await, expected.as_bytes());
    }
}

#[tokio::test]
async fn non_overlapping_requests_run_alone() {
    let node = node(NetLimits::default()).await;
    let mut stream = node.connect().await;
    let requests: [&[u8]; 6] = [b"hold", b"hold", b"alone, hold", b"word", b"alone", b"word"];
    send(&mut stream, &requests).await;

    for (started, released) in [(2, 2), (3, 1), (6, 0)] {
        node.until_started(started).await;
        sleep(SHORT / 3).await;
        assert_eq!(
            (node.started(), node.words.held.lock().len()),
            (started, released)
        );
        node.release();
    }

    for expected in requests {
        assert_eq!(receive(&mut stream).await, expected);
    }
}

#[tokio::test]
async fn requests_after_an_exclusive_one_wait() {
    let node = node(NetLimits::default()).await;
    let mut stream = node.connect().await;
    let requests: [&[u8]; 4] = [b"hold", b"hold all", b"word", b"hold"];
    send(&mut stream, &requests).await;

    for started in [2, 4] {
        node.until_started(started).await;
        sleep(SHORT / 3).await;
        assert_eq!(node.started(), started);
        node.release();
    }

    for expected in requests {
        assert_eq!(receive(&mut stream).await, expected);
    }
}

#[tokio::test]
async fn a_frame_may_arrive_in_any_pieces() {
    let node = node(NetLimits::default()).await;
    let mut stream = node.connect().await;
    stream.set_nodelay(true).unwrap();
    let long = vec![b'x'; 100_000];
    let bytes = framed(&[b"one", b"", &long]);

    // The pieces end inside size prefixes and inside bodies.
    for piece in [
        &bytes[..2],
        &bytes[2..5],
        &bytes[5..9],
        &bytes[9..20_000],
        &bytes[20_000..],
    ] {
        stream.write_all(piece).await.unwrap();
        sleep(Duration::from_millis(5)).await;
    }

    for expected in [b"one".to_vec(), Vec::new(), long] {
        assert_eq!(receive(&mut stream).await, expected);
    }
}

#[tokio::test]
async fn invalid_sizes_close_the_connection() {
    let node = node(NetLimits {
        request_bytes_max: 1000,
        ..NetLimits::default()
    })
    .await;

    for size in [1001, i32::MAX, -1, i32::MIN] {
        let mut stream = node.connect().await;
        stream.write_all(&size.to_be_bytes()).await.unwrap();
        assert!(is_closed(&mut stream).await, "size {size}");
    }

    let mut stream = node.connect().await;
    send(&mut stream, &[&[b'x'; 1000]]).await;
    assert_eq!(receive(&mut stream).await.len(), 1000);
}

#[tokio::test]
async fn many_pipelined_requests_all_get_responses() {
    let node = node(NetLimits::default()).await;
    let mut stream = node.connect().await;
    let words: Vec<String> = (0..1000).map(|number| format!("word {number}")).collect();
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();

    send(&mut stream, &words).await;
    for word in words {
        assert_eq!(receive(&mut stream).await, word);
    }
}

#[tokio::test]
async fn a_pipeline_is_bounded() {
    let by_number = NetLimits {
        in_flight_max: 5,
        ..NetLimits::default()
    };
    let by_size = NetLimits {
        in_flight_bytes_max: 5 * b"hold".len(),
        ..NetLimits::default()
    };

    for limits in [by_number, by_size] {
        let node = node(limits).await;
        let mut stream = node.connect().await;
        send(&mut stream, &[b"hold".as_slice(); 50]).await;
        node.until_started(5).await;
        sleep(SHORT).await;
        assert_eq!(node.started(), 5);

        for received in 0..50 {
            node.until_started((received + 1).clamp(5, 50)).await;
            node.release();
            assert_eq!(receive(&mut stream).await, b"hold");
        }
    }
}

#[tokio::test]
async fn memory_and_files_reach_a_slow_reader_whole() {
    let node = node(NetLimits {
        send_buffer_bytes: Some(16 << 10),
        ..NetLimits::default()
    })
    .await;
    let content: Vec<u8> = (0..2_500_000u32).map(|i| ((i * 7) >> 3) as u8).collect();
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(&content).unwrap();
    *node.words.file.lock() = Some(FileSlice {
        file: Arc::new(file),
        position: 100,
        len: 2_000_000,
    });
    let expected = [b"head", &content[100..2_000_100], b"tail"].concat();

    let mut stream = node.connect().await;
    send(&mut stream, &[b"file", b"between", b"file"]).await;

    let size = stream.read_u32().await.unwrap() as usize;
    let mut received = Vec::new();
    while received.len() < size {
        let mut piece = vec![0; (size - received.len()).min(30_000)];
        let read = stream.read(&mut piece).await.unwrap();
        received.extend_from_slice(&piece[..read]);
        tokio::task::yield_now().await;
    }

    assert!(received == expected, "{size} bytes differ");
    assert_eq!(receive(&mut stream).await, b"between");
    assert!(receive(&mut stream).await == expected);
}

#[tokio::test]
async fn missing_pages_are_loaded_and_sent() {
    let node = node(NetLimits::default()).await;
    let content: Vec<u8> = (0..3_000_000u32).map(|i| (i / 1000) as u8).collect();

    // The temporary directory may be in memory, and the source tree may be read-only.
    let on_disk = tempfile::tempfile_in(env!("CARGO_MANIFEST_DIR"));
    let mut file = on_disk.or_else(|_| tempfile::tempfile()).unwrap();
    file.write_all(&content).unwrap();
    evict(&file).unwrap();
    *node.words.file.lock() = Some(FileSlice {
        file: Arc::new(file),
        position: 1,
        len: 2_999_000,
    });

    let mut stream = node.connect().await;
    send(&mut stream, &[b"file", b"file", b"word"]).await;

    let expected = [b"head", &content[1..2_999_001], b"tail"].concat();
    for _ in 0..2 {
        assert!(receive(&mut stream).await == expected);
    }
    assert_eq!(receive(&mut stream).await, b"word");
}

#[tokio::test]
async fn a_truncated_file_closes_the_connection() {
    let node = node(NetLimits::default()).await;
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(&[1; 10]).unwrap();
    *node.words.file.lock() = Some(FileSlice {
        file: Arc::new(file),
        position: 0,
        len: 20,
    });

    let mut stream = node.connect().await;
    send(&mut stream, &[b"file"]).await;

    let mut all = Vec::new();
    timeout(LONG, stream.read_to_end(&mut all))
        .await
        .unwrap()
        .unwrap();

    // The size prefix, "head", and the bytes that the file really has.
    assert_eq!(all.len(), 4 + 4 + 10);
}

#[tokio::test]
async fn earlier_responses_are_sent_before_the_close() {
    let node = node(NetLimits::default()).await;
    let mut stream = node.connect().await;

    send(&mut stream, &[b"hold", b"close", b"never"]).await;
    node.until_started(2).await;
    node.release();

    assert_eq!(receive(&mut stream).await, b"hold");
    assert!(is_closed(&mut stream).await);
}

#[tokio::test]
async fn requests_are_completed_after_a_disconnect() {
    let node = node(NetLimits::default()).await;
    let mut stream = node.connect().await;

    send(&mut stream, &[b"finish", b"finish"]).await;
    drop(stream);

    let finished = async {
        while node.words.finished.load(Ordering::SeqCst) < 2 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(LONG, finished).await.expect("both are done");
}

#[tokio::test]
async fn a_throttled_connection_gets_its_response_first_and_is_read_later() {
    let node = node(NetLimits::default()).await;
    let mut stream = node.connect().await;

    send(&mut stream, &[b"throttle"]).await;
    assert_eq!(receive(&mut stream).await, b"throttle");

    send(&mut stream, &[b"next"]).await;
    sleep(Duration::from_millis(100)).await;
    assert_eq!(node.started(), 1);
    assert_eq!(receive(&mut stream).await, b"next");
}

#[tokio::test]
async fn too_many_connections_are_refused() {
    let node = node(NetLimits {
        admission: Admission {
            connections_per_ip_max: 2,
            ..Admission::default()
        },
        ..NetLimits::default()
    })
    .await;

    let mut open = [node.connect().await, node.connect().await];
    for stream in &mut open {
        send(stream, &[b"word"]).await;
        assert_eq!(receive(stream).await, b"word");
    }

    assert!(is_closed(&mut node.connect().await).await);

    // The server notices the closed connections only after a moment.
    drop(open);
    let admitted = async {
        loop {
            let mut stream = node.connect().await;
            if stream.write_all(&framed(&[b"word"])).await.is_ok()
                && stream.read_u32().await.is_ok()
            {
                break;
            }
        }
    };
    timeout(LONG, admitted)
        .await
        .expect("a place is free again");
}
