//! Tests of responses that must be written before the next request starts.

use super::*;

#[tokio::test]
async fn no_request_starts_until_a_muting_response_is_written() {
    let node = node(NetLimits {
        backlog_bytes_max: usize::MAX,
        send_buffer_bytes: Some(64 << 10),
        ..NetLimits::default()
    })
    .await;
    let mut stream = node.connect().await;
    send(&mut stream, &[b"hold", b"big, mute", b"big, mute", b"word"]).await;

    // The second response waits behind the first.
    node.until_started(2).await;
    assert_eq!(node.started(), 2);
    node.release();
    assert_eq!(receive(&mut stream).await, b"hold");
    assert_eq!(node.started(), 2);

    // The third one is ready at once, but exceeds the buffers of the socket.
    receive(&mut stream).await;
    node.until_started(3).await;
    assert_eq!(node.started(), 3);
    receive(&mut stream).await;
    assert_eq!(receive(&mut stream).await, b"word");
}
