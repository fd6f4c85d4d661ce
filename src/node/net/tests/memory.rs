//! Tests of the memory limit for the requests of all connections.

use std::time::Instant;

use super::*;

/// Returns a node with this memory limit, and a large request that the service holds until the test
/// releases it.
async fn node_with_memory(all_request_bytes_max: usize) -> (Node, Vec<u8>) {
    let limits = NetLimits {
        all_request_bytes_max: Some(all_request_bytes_max),
        ..NetLimits::default()
    };
    let large = [b"keep".as_slice(), &[0; 100_000]].concat();
    (node(limits).await, large)
}

#[tokio::test]
async fn large_requests_wait_for_memory_and_short_ones_do_not() {
    let (node, large) = node_with_memory(150_000).await;

    // An incomplete request counts towards the limit until its connection is closed.
    let mut half = node.connect().await;
    half.write_all(&framed(&[&large])[..50_000]).await.unwrap();
    let mut word = node.connect().await;
    send(&mut word, &[b"word"]).await;
    assert_eq!(receive(&mut word).await, b"word");
    sleep(SHORT).await;

    let mut streams = Vec::new();
    for _ in 0..3 {
        let mut stream = node.connect().await;
        send(&mut stream, &[&large]).await;
        streams.push(stream);
    }
    node.until_started(2).await;
    sleep(SHORT).await;
    assert_eq!(node.started(), 2, "the word and one large request");

    // The memory of the incomplete request admits one more large request.
    drop(half);
    node.until_started(3).await;
    sleep(SHORT).await;
    assert_eq!(node.started(), 3);

    send(&mut word, &[b"again"]).await;
    assert_eq!(receive(&mut word).await, b"again");

    node.release();
    node.until_started(5).await;
    node.release();
    for stream in &mut streams {
        assert_eq!(receive(stream).await.len(), large.len());
    }
}

#[tokio::test]
async fn throttled_connections_do_not_poll_for_memory() {
    let (node, large) = node_with_memory(100_000).await;
    let mut first = node.connect().await;
    send(&mut first, &[&large]).await;
    node.until_started(1).await;

    let mut throttled = node.connect().await;
    send(&mut throttled, &[b"hold, throttle", &large]).await;
    node.until_started(2).await;
    sleep(SHORT).await;

    let began = Instant::now();
    node.release();
    assert_eq!(receive(&mut throttled).await, b"hold, throttle");

    // If the throttled connection polled for memory, it would block the only thread of this test,
    // and this request would not be answered in time.
    let mut word = node.connect().await;
    send(&mut word, &[b"word"]).await;
    assert_eq!(receive(&mut word).await, b"word");
    assert!(began.elapsed() < LONG);
}

#[tokio::test]
async fn announced_requests_reserve_no_memory() {
    let (node, large) = node_with_memory(150_000).await;

    let mut silent = Vec::new();
    for _ in 0..10 {
        let mut stream = node.connect().await;
        stream.write_all(&framed(&[&large])[..4]).await.unwrap();
        // The response on a connection that was opened later shows that the node has already read
        // the size field of the large request.
        let mut word = node.connect().await;
        send(&mut word, &[b"word"]).await;
        assert_eq!(receive(&mut word).await, b"word");
        silent.push(stream);
    }

    let mut stream = node.connect().await;
    send(&mut stream, &[&large]).await;
    node.until_started(11).await;
    node.release();
    assert_eq!(receive(&mut stream).await.len(), large.len());
}

#[tokio::test]
async fn clients_that_do_not_read_are_closed_when_their_responses_take_too_much_memory() {
    const BIG: usize = 3 << 20;
    let node = node(NetLimits {
        all_unsent_bytes_max: 4 << 20,
        ..NetLimits::default()
    })
    .await;

    let mut streams = Vec::new();
    for started in 1..=3 {
        let mut stream = node.connect().await;
        send(&mut stream, &[b"big"]).await;
        node.until_started(started).await;
        streams.push(stream);
    }

    let mut last = streams.pop().unwrap();
    assert_eq!(receive(&mut last).await.len(), BIG);
    for mut stream in streams {
        let mut received = Vec::new();
        let end = timeout(LONG, stream.read_to_end(&mut received)).await;
        end.expect("the connection is closed").ok();
        assert!(received.len() < BIG);
    }
}

#[tokio::test]
async fn all_pipelined_requests_get_responses_if_each_response_reaches_the_backlog_limit() {
    let node = node(NetLimits {
        backlog_bytes_max: 1,
        ..NetLimits::default()
    })
    .await;

    let mut stream = node.connect().await;
    send(&mut stream, &[b"one", b"two", b"three"]).await;
    for expected in ["one", "two", "three"] {
        assert_eq!(receive(&mut stream).await, expected.as_bytes());
    }
}
