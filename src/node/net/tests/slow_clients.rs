//! Tests of clients that send or read slowly. They are closed only if they are idle, or if their
//! memory is needed.

use super::*;

const LARGE: usize = 200_000;
const BIG: usize = 3 << 20;

fn limits() -> NetLimits {
    NetLimits {
        all_request_bytes_max: Some(LARGE / 2),
        slow_client_max: SHORT,
        send_buffer_bytes: Some(64 << 10),
        ..NetLimits::default()
    }
}

/// Longer than the interval at which a slow connection checks whether its memory is needed.
async fn pause() {
    sleep(Duration::from_millis(1500)).await;
}

#[tokio::test]
async fn slow_clients_stay_while_no_request_waits_for_memory() {
    let node = node(limits()).await;
    let request = framed(&[&[b'x'; LARGE]]);
    let (start, end) = request.split_at(LARGE - 1000);

    let mut sender = node.connect().await;
    sender.write_all(start).await.unwrap();
    let mut reader = node.connect().await;
    send(&mut reader, &[b"big", b"hold"]).await;

    pause().await;

    sender.write_all(end).await.unwrap();
    assert_eq!(receive(&mut sender).await.len(), LARGE);
    assert_eq!(receive(&mut reader).await.len(), BIG);
}

#[tokio::test]
async fn an_incomplete_request_is_closed_when_its_memory_is_needed() {
    let node = node(limits()).await;
    let request = framed(&[&[b'x'; LARGE]]);

    let mut slow = node.connect().await;
    slow.write_all(&request[..LARGE - 50_000]).await.unwrap();
    let mut short = node.connect().await;
    short.write_all(&[0, 0, 0, 2, b'h']).await.unwrap();
    pause().await;

    // Single bytes do not extend the time for the complete request.
    let drip = async {
        while slow.write_all(&[0]).await.is_ok() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    let other = async {
        let mut stream = node.connect().await;
        stream.write_all(&request).await.unwrap();
        assert_eq!(receive(&mut stream).await.len(), LARGE);
    };
    timeout(LONG, async { tokio::join!(drip, other) })
        .await
        .expect("the connection ends");

    short.write_all(b"i").await.unwrap();
    assert_eq!(receive(&mut short).await, b"hi");
}

#[tokio::test]
async fn a_client_that_does_not_read_is_closed_when_its_memory_is_needed() {
    let node = node(limits()).await;
    let held = [b"keep".as_slice(), &[0; LARGE]].concat();

    let mut slow = node.connect().await;
    send(&mut slow, &[b"big, mute"]).await;
    let mut stalled = node.connect().await;
    send(&mut stalled, &[b"hold", b"big", &held]).await;
    node.until_started(4).await;
    node.words.held.lock().remove(0).send(()).unwrap();

    let mut stream = node.connect().await;
    let request = async {
        send(&mut stream, &[&[b'x'; LARGE]]).await;
        receive(&mut stream).await
    };
    assert_eq!(
        timeout(LONG, request).await.expect("memory is freed").len(),
        LARGE
    );

    // This connection holds no request, so closing it would not have helped.
    assert_eq!(receive(&mut slow).await.len(), 16 << 20);
}

#[tokio::test]
async fn a_client_that_does_not_read_starts_few_requests() {
    let node = node(limits()).await;
    let mut stream = node.connect().await;
    send(&mut stream, &[b"big".as_slice(); 20]).await;
    node.until_started(1).await;
    sleep(SHORT).await;

    // Each response exceeds the limit for pending bytes, so the next request starts only after the
    // socket has accepted it.
    assert!(node.started() <= 4, "{} were started", node.started());
}

#[tokio::test]
async fn clients_without_progress_are_closed_as_idle() {
    let node = node(NetLimits {
        idle_max: SHORT,
        ..limits()
    })
    .await;

    let mut sender = node.connect().await;
    sender.write_all(&[0, 0, 0, 9, b'h']).await.unwrap();
    let mut reader = node.connect().await;
    send(&mut reader, &[b"big, mute"]).await;
    assert!(is_closed(&mut sender).await);

    let closed = async {
        while node.server.connections() > 0 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(LONG, closed)
        .await
        .expect("the connection of the reader ends");
}

#[tokio::test]
async fn parts_of_a_request_restart_the_idle_time() {
    let node = node(NetLimits {
        idle_max: SHORT * 8,
        ..limits()
    })
    .await;
    let mut stream = node.connect().await;
    stream.set_nodelay(true).unwrap();

    for byte in framed(&[b"one by one"]) {
        sleep(SHORT).await;
        stream.write_all(&[byte]).await.unwrap();
    }

    assert_eq!(receive(&mut stream).await, b"one by one");
}
