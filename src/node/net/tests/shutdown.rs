//! Tests of the stop of a server: requests in flight are completed, up to a time limit.

use super::*;

#[tokio::test]
async fn shutdown_completes_requests_in_flight() {
    let node = node(NetLimits::default()).await;
    let mut busy = node.connect().await;
    let mut idle = node.connect().await;
    send(&mut idle, &[b"word"]).await;
    assert_eq!(receive(&mut idle).await, b"word");
    send(&mut busy, &[b"hold"]).await;
    node.until_started(2).await;

    let words = node.words.clone();
    let address = node.address;
    let stop = tokio::spawn(node.server.shutdown());
    assert!(is_closed(&mut idle).await);

    // The request in flight is answered, but a new one is not started.
    send(&mut busy, &[b"late"]).await;
    words
        .held
        .lock()
        .drain(..)
        .for_each(|held| _ = held.send(()));
    assert_eq!(receive(&mut busy).await, b"hold");
    assert!(is_closed(&mut busy).await);

    timeout(LONG, stop).await.expect("the stop ends").unwrap();
    assert!(TcpStream::connect(address).await.is_err());
    assert_eq!(words.started.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn a_stop_does_not_wait_for_ever() {
    let node = node(NetLimits {
        drain_max: SHORT,
        ..NetLimits::default()
    })
    .await;
    let mut stream = node.connect().await;
    send(&mut stream, &[b"hold"]).await;
    node.until_started(1).await;

    timeout(LONG, node.server.shutdown())
        .await
        .expect("the stop ends");
    assert!(is_closed(&mut stream).await);
}
