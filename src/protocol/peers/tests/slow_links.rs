//! Tests of frames whose transfer takes longer than the limit of their request. They use a pipe in
//! memory and a paused clock.

use tokio::io::DuplexStream;
use tokio::time::{Instant, sleep};

use super::*;
use crate::connection::{Connection, Deadline, FrameProgress};

const PIPE_BYTES: usize = 10;

fn connection() -> (Connection, DuplexStream) {
    let (near, far) = tokio::io::duplex(PIPE_BYTES);
    let connection = Connection::open(
        Box::new(near),
        RESPONSE_BYTES_MAX,
        crate::memory::Memory::default(),
        Arc::<FrameProgress>::default(),
    );
    (connection, far)
}

/// Sends `parts` tenths of a response with the correlation id 0, with a pause before each.
async fn trickle(far: &mut DuplexStream, parts: usize) {
    far.write_i32(100).await.unwrap();
    for _ in 0..parts {
        sleep(LIMIT / 2).await;
        far.write_all(&[0; PIPE_BYTES]).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn frames_that_make_progress_do_not_time_out() {
    let (connection, mut far) = connection();
    let node = async {
        for _ in 0..10 {
            sleep(LIMIT / 4).await;
            far.read_exact(&mut [0; PIPE_BYTES]).await.unwrap();
        }
        trickle(&mut far, 10).await;
    };

    let call = connection.call(0, vec![0; 10 * PIPE_BYTES].into(), Deadline::after(LIMIT));
    assert_eq!(tokio::join!(node, call).1.unwrap().len(), 100);
}

#[tokio::test(start_paused = true)]
async fn a_response_that_stops_times_out_after_its_last_part() {
    let (connection, mut far) = connection();
    let start = Instant::now();

    let call = connection.call(0, Bytes::from_static(b"x"), Deadline::after(LIMIT));
    assert_eq!(tokio::join!(trickle(&mut far, 4), call).1, None);
    // Four pauses of half the limit, and then the limit itself.
    assert_eq!(start.elapsed(), LIMIT * 3);
}

#[tokio::test(start_paused = true)]
async fn later_requests_do_not_extend_the_wait_for_a_silent_node() {
    let (connection, _far) = connection();
    let start = Instant::now();
    let call = async |id| {
        connection
            .call(id, Bytes::from_static(b"x"), Deadline::after(LIMIT))
            .await
    };
    let later = async {
        sleep(LIMIT / 2).await;
        call(1).await
    };

    assert_eq!(tokio::join!(call(0), later), (None, None));
    assert_eq!(start.elapsed(), LIMIT);
}

#[tokio::test]
async fn the_parts_of_a_response_are_reported_before_its_end() {
    let (fake, peer) = FakeNode::new().await;
    let reported = tokio::sync::Notify::new();
    let node = async {
        let mut stream = fake.accept().await;
        request(&mut stream).await;
        stream.write_all(&[0, 0, 0, 100, 0]).await.unwrap();
        tokio::time::timeout(LIMIT, reported.notified())
            .await
            .unwrap();
    };

    let heartbeat = BrokerHeartbeatRequest::default();
    let call = peer.reporting_progress(peer.call(&heartbeat, 2 * LIMIT), || reported.notify_one());
    assert!(matches!(
        tokio::join!(node, call).1,
        Err(PeerError::Disconnected { .. })
    ));
}
