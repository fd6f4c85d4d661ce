//! Tests of connections that do not respond, lead to the wrong node, or close during their setup.

use kafka_protocol::messages::FetchResponse;
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use ottla_config::{Credentials, LoginSettings, SaslMechanism};

use super::*;
use crate::fetch::Fetch;
use crate::login::PeerCredentials;
use crate::peer::MISROUTED_MAX;
use crate::security::Stores;

async fn assert_closed(stream: &mut TcpStream) {
    let read = tokio::time::timeout(LIMIT, stream.read(&mut [0; 1])).await;
    assert_eq!(read.expect("the connection is still open").unwrap(), 0);
}

async fn respond_to_heartbeat(stream: &mut TcpStream, error: ErrorCode) {
    let (header, _) = request(stream).await;
    let response = BrokerHeartbeatResponse::default().with_error_code(error.code());
    respond(stream, &header, &response).await;
}

#[tokio::test]
async fn a_silent_connection_is_closed_although_its_caller_is_gone() {
    let (fake, peer) = FakeNode::new().await;
    let (mut stream, _) = tokio::join!(fake.accept(), peer.connect_if_needed());

    let heartbeat = BrokerHeartbeatRequest::default();
    let call = peer.call(&heartbeat, Duration::from_millis(100));
    assert!(futures::FutureExt::now_or_never(call).is_none());

    request(&mut stream).await;
    assert_closed(&mut stream).await;
}

#[tokio::test]
async fn a_standby_controller_gets_one_request_per_connection() {
    let (fake, _) = FakeNode::new().await;
    let (_leads, controller) = active_at(&fake.listener);

    let server = async {
        let mut standby = fake.accept().await;
        respond_to_heartbeat(&mut standby, ErrorCode::NotController).await;
        assert_closed(&mut standby).await;
        respond_to_heartbeat(&mut fake.accept().await, ErrorCode::None).await;
    };

    let beat = Heartbeat::default();
    let ((), response) = tokio::join!(server, controller.heartbeat(&beat, LIMIT));
    response.unwrap();
}

#[tokio::test]
async fn a_request_to_a_silent_controller_is_repeated_on_a_new_connection() {
    let (fake, _) = FakeNode::new().await;
    let (_leads, controller) = active_at(&fake.listener);
    let controller = controller.with_request_timeout(Duration::from_secs(2));

    let server = async {
        let mut silent = fake.accept().await;
        request(&mut silent).await;
        assert_closed(&mut silent).await;
        respond_to_heartbeat(&mut fake.accept().await, ErrorCode::None).await;
    };

    let beat = Heartbeat::default();
    let ((), response) = tokio::join!(server, controller.heartbeat(&beat, LIMIT * 6));
    response.unwrap();
}

#[tokio::test]
async fn the_metadata_log_is_not_fetched_twice_from_a_follower() {
    let (fake, peer) = FakeNode::new().await;

    let server = async {
        let mut stream = fake.accept().await;
        let (header, _) = request(&mut stream).await;
        let partition =
            PartitionData::default().with_error_code(ErrorCode::NotLeaderOrFollower.code());
        let topic = FetchableTopicResponse::default().with_partitions(vec![partition]);
        let response = FetchResponse::default().with_responses(vec![topic]);
        respond(&mut stream, &header, &response).await;
        assert_closed(&mut stream).await;
    };

    let fetch = Fetch {
        version_max: 13,
        cluster_id: None,
        replica_id: 1,
        replica_epoch: -1,
        max_wait_ms: 0,
        min_bytes: 0,
        max_bytes: 0,
        partitions: Vec::new(),
    };
    tokio::join!(server, peer.fetch(&fetch, LIMIT)).1.unwrap();
}

#[tokio::test]
async fn a_connection_is_replaced_only_if_all_responses_indicate_the_wrong_node() {
    let (fake, peer) = FakeNode::new().await;
    let (mut stream, _) = tokio::join!(fake.accept(), peer.connect_if_needed());
    let wrong = ErrorCode::NotLeaderOrFollower;

    peer.check_errors([wrong]);
    tokio::time::sleep(MISROUTED_MAX).await;
    // One partition has moved, and the node still leads the other.
    peer.check_errors([wrong, ErrorCode::None]);
    peer.check_errors([wrong]);

    let heartbeat = BrokerHeartbeatRequest::default();
    let server = respond_to_heartbeat(&mut stream, ErrorCode::None);
    let ((), response) = tokio::join!(server, peer.call(&heartbeat, LIMIT));
    response.unwrap();

    tokio::time::sleep(MISROUTED_MAX).await;
    peer.check_errors([wrong]);
    assert_closed(&mut stream).await;
}

#[test]
fn each_registration_of_a_broker_has_its_own_connection() {
    let peers = crate::brokers::BrokerPeers::new(settings());
    let peer = |epoch| peers.registered(1, epoch, "broker:9092".parse().unwrap());
    let first = peer(10);
    assert!(Arc::ptr_eq(&first, &peer(10)) && !Arc::ptr_eq(&first, &peer(11)));
}

/// Returns the error of a request with these security settings.
async fn failure(peer: &Peer, security: Security, server: impl Future<Output = ()>) -> PeerError {
    let settings = PeerSettings {
        security: Arc::new(security),
        ..settings()
    };
    let peer = Peer::new(peer.address().clone(), settings);

    let heartbeat = BrokerHeartbeatRequest::default();
    let ((), response) = tokio::join!(server, peer.call(&heartbeat, LIMIT));
    response.unwrap_err()
}

/// Accepts a connection, sends `response` and reads until the client closes the connection.
async fn respond_with(fake: &FakeNode, response: &[u8]) {
    let (mut stream, _) = fake.listener.accept().await.unwrap();
    stream.read_u8().await.unwrap();
    stream.write_all(response).await.unwrap();
    stream.shutdown().await.unwrap();
    let _ = stream.read_to_end(&mut Vec::new()).await;
}

/// TLS record with the fatal alert `handshake_failure`.
const ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 40];

#[tokio::test]
async fn a_tls_alert_is_a_refusal_and_a_closed_connection_is_not() {
    let (fake, peer) = FakeNode::new().await;
    for (response, is_refusal) in [(&ALERT[..], true), (&[], false)] {
        let security = Security {
            tls: Some(Arc::new(Stores::open(None).unwrap())),
            ..Security::none("SSL")
        };

        let error = failure(&peer, security, respond_with(&fake, response)).await;
        assert!(matches!(error, PeerError::Tls { .. }), "{error}");
        assert_eq!(
            (error.is_refusal(), error.is_unreachable()),
            (is_refusal, !is_refusal)
        );
    }
}

#[tokio::test]
async fn the_error_says_that_a_listener_requires_tls() {
    let (fake, peer) = FakeNode::new().await;
    let error = failure(
        &peer,
        Security::none("PLAINTEXT"),
        respond_with(&fake, &ALERT),
    )
    .await;
    assert!(
        error.to_string().ends_with("the listener requires TLS"),
        "{error}"
    );
}

#[tokio::test]
async fn the_error_says_that_a_port_serves_http() {
    let (fake, peer) = FakeNode::new().await;
    let response = respond_with(&fake, b"HTTP/1.1 400 Bad Request\r\n\r\n");
    let error = failure(&peer, Security::none("PLAINTEXT"), response).await;
    assert!(error.is_from_http_server(), "{error}");
}

#[tokio::test]
async fn a_connection_that_ends_during_the_login_is_not_a_refusal() {
    let (fake, peer) = FakeNode::new().await;
    let login = LoginSettings {
        mechanism: SaslMechanism::Plain,
        credentials: Credentials::Password {
            user: "broker".to_owned(),
            password: "secret".to_owned(),
        },
    };
    let security = Security {
        login: Some(PeerCredentials::open(login).unwrap()),
        ..Security::none("SASL_PLAINTEXT")
    };

    let server = async { drop(request(&mut fake.accept().await).await) };
    let error = failure(&peer, security, server).await;
    assert!(!error.is_refusal() && error.is_unreachable());
    assert!(
        error.to_string().ends_with("during PLAIN authentication"),
        "{error}"
    );
}
