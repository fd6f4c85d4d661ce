//! Tests of the limits for clients that have not authenticated.

use futures::future::select_all;

use super::*;

#[tokio::test]
async fn frames_are_short_until_the_login() {
    let node = node(NetLimits::default()).await;
    node.words.wants_login.store(true, Ordering::SeqCst);
    let mut long = node.connect().await;
    send(&mut long, &[&[b'x'; 11]]).await;
    assert!(is_closed(&mut long).await);

    for login in [b"login".as_slice(), b"slow login"] {
        node.words.wants_login.store(true, Ordering::SeqCst);
        let mut stream = node.connect().await;
        send(&mut stream, &[login]).await;
        assert_eq!(receive(&mut stream).await, login);

        send(&mut stream, &[&[b'x'; 1000], b"last", b"more"]).await;
        assert_eq!(receive(&mut stream).await.len(), 1000);
        assert_eq!(receive(&mut stream).await, b"last");
        assert!(is_closed(&mut stream).await);
    }
}

#[tokio::test]
async fn a_large_frame_may_follow_the_login_at_once() {
    let node = node(NetLimits::default()).await;
    node.words.wants_login.store(true, Ordering::SeqCst);
    let mut stream = node.connect().await;

    send(&mut stream, &[b"login", &[b'x'; 1000]]).await;

    assert_eq!(receive(&mut stream).await, b"login");
    assert_eq!(receive(&mut stream).await.len(), 1000);
}

#[tokio::test]
async fn unauthenticated_clients_have_a_memory_limit_of_their_own() {
    let node = node(NetLimits {
        all_request_bytes_max: Some(200_000),
        all_login_bytes_max: 1 << 20,
        slow_client_max: LONG * 10,
        ..NetLimits::default()
    })
    .await;

    let mut authenticated = node.connect().await;
    send(&mut authenticated, &[b"word"]).await;
    assert_eq!(receive(&mut authenticated).await, b"word");

    node.words.wants_login.store(true, Ordering::SeqCst);
    node.words.has_large_logins.store(true, Ordering::SeqCst);

    let token = framed(&[&[b'x'; 500_000]]);
    let mut incomplete = Vec::new();
    for _ in 0..5 {
        let mut stream = node.connect().await;
        let written = timeout(LONG, stream.write_all(&token[..499_000])).await;
        written.expect("the bytes are read").ok();
        incomplete.push(stream);
    }

    // At most two of these tokens fit into the limit.
    while incomplete.len() > 2 {
        let closing = incomplete
            .iter_mut()
            .map(|stream| is_closed(stream).boxed());
        let (is_closed, index, _) = select_all(closing).await;
        assert!(is_closed);
        incomplete.remove(index);
    }

    send(&mut authenticated, &[&[b'x'; 100_000]]).await;
    assert_eq!(receive(&mut authenticated).await.len(), 100_000);
}

#[tokio::test]
async fn silent_connections_count_towards_that_limit() {
    let node = node(NetLimits {
        all_login_bytes_max: 100_000,
        ..NetLimits::default()
    })
    .await;
    node.words.wants_login.store(true, Ordering::SeqCst);

    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(node.connect().await);
    }

    assert!(is_closed(&mut silent[0]).await);
    send(&mut silent[19], &[b"login"]).await;
    assert_eq!(receive(&mut silent[19]).await, b"login");
}
