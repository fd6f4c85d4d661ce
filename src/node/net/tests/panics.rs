//! Tests of a request handler that panics.

use super::*;

#[tokio::test]
async fn a_panic_in_a_handler_closes_only_its_connection() {
    let node = node(NetLimits::default()).await;
    let mut broken = node.connect().await;
    let mut other = node.connect().await;

    send(&mut broken, &[b"panic"]).await;
    assert!(broken.read_u8().await.is_err());

    for stream in [&mut other, &mut node.connect().await] {
        send(stream, &[b"word"]).await;
        assert_eq!(receive(stream).await, "word".as_bytes());
    }
}
