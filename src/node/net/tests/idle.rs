//! Tests of `connections.max.idle.ms`.

use super::*;

#[tokio::test]
async fn idle_connections_are_closed_but_not_waiting_ones() {
    let node = node(NetLimits {
        idle_max: SHORT,
        ..NetLimits::default()
    })
    .await;

    let mut waiting = node.connect().await;
    send(&mut waiting, &[b"hold"]).await;

    let mut idle = node.connect().await;
    send(&mut idle, &[b"word"]).await;
    assert_eq!(receive(&mut idle).await, b"word");
    assert!(is_closed(&mut idle).await);

    // The connection with a request in flight outlasts the idle time.
    sleep(SHORT * 2).await;
    let released = std::time::Instant::now();
    node.release();
    assert_eq!(receive(&mut waiting).await, b"hold");
    assert!(is_closed(&mut waiting).await);
    assert!(
        released.elapsed() >= SHORT,
        "a response restarts the idle time"
    );
}

#[tokio::test]
async fn a_full_pipeline_does_not_keep_an_idle_connection_open() {
    let node = node(NetLimits {
        idle_max: SHORT,
        in_flight_max: 1,
        ..NetLimits::default()
    })
    .await;

    let mut stream = node.connect().await;
    send(&mut stream, &[b"hold"]).await;
    assert!(is_closed(&mut stream).await);
}
