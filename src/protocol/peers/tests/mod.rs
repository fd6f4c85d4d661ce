//! Tests of the client with a fake server, and of the format of its requests.

mod failures;
mod slow_links;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{
    AllocateProducerIdsResponse, AlterPartitionResponse, ApiVersionsResponse,
    AssignReplicasToDirsResponse, BrokerHeartbeatRequest, BrokerHeartbeatResponse,
    BrokerRegistrationResponse, CreateTopicsResponse, EnvelopeResponse, UnregisterBrokerRequest,
};
use kafka_protocol::protocol::Encodable;
use ottla_base::{ErrorCode, TopicIdPartition, Uuid};
use ottla_config::Address;
use ottla_metadata::controller::{
    AlterPartition, CreateTopic, Heartbeat, IsrMember, RegisterBroker,
};
use ottla_metadata::image::{Endpoint, FeatureRange};
use ottla_wire::header::{RequestHeader, ResponseHeader};
use ottla_wire::schema;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::active_controller::{ActiveController, Leader};
use super::{Peer, PeerError, PeerSettings, Security};

const LIMIT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 1000;

/// A fake node that supports ApiVersions 3, Fetch up to version 13, and BrokerHeartbeat and
/// SaslHandshake up to version 1.
struct FakeNode {
    listener: TcpListener,
}

impl FakeNode {
    async fn new() -> (Self, Peer) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address {
            host: "127.0.0.1".to_owned(),
            port: listener.local_addr().unwrap().port(),
        };
        (Self { listener }, Peer::new(address, settings()))
    }

    /// Accepts a connection and responds to the ApiVersions request.
    async fn accept(&self) -> TcpStream {
        let (mut stream, _) = self.listener.accept().await.unwrap();
        let (header, _) = request(&mut stream).await;
        assert_eq!((header.api_key, header.api_version), (18, 3));

        let api = |(key, version)| {
            ApiVersion::default()
                .with_api_key(key)
                .with_max_version(version)
        };
        let versions = ApiVersionsResponse::default()
            .with_api_keys([(1, 13), (17, 1), (63, 1)].map(api).into());
        respond(&mut stream, &header, &versions).await;
        stream
    }
}

fn settings() -> PeerSettings {
    PeerSettings {
        client_id: "test".to_owned(),
        security: Arc::new(Security::none("CONTROLLER")),
        response_bytes_max: RESPONSE_BYTES_MAX,
    }
}

async fn request(stream: &mut TcpStream) -> (RequestHeader, Bytes) {
    let size = stream.read_i32().await.unwrap();
    let mut frame = vec![0; usize::try_from(size).unwrap()];
    stream.read_exact(&mut frame).await.unwrap();
    let mut frame = Bytes::from(frame);
    (RequestHeader::read(&mut frame).unwrap(), frame)
}

async fn respond(stream: &mut TcpStream, to: &RequestHeader, body: &impl Encodable) {
    let header = ResponseHeader::new(to.api_key, to.api_version, to.correlation_id);
    let mut frame = BytesMut::new();
    // The size is known only after the encoding.
    frame.put_i32(0);
    frame.put_slice(header.as_bytes());
    body.encode(&mut frame, to.api_version).unwrap();

    let size = i32::try_from(frame.len() - 4).unwrap();
    frame[..4].copy_from_slice(&size.to_be_bytes());
    stream.write_all(&frame).await.unwrap();
}

#[tokio::test]
async fn concurrent_requests_get_their_responses_in_a_common_version() {
    let (fake, peer) = FakeNode::new().await;

    let server = async {
        let mut stream = fake.accept().await;
        // Both requests are in flight before the first response is sent.
        let requests = [request(&mut stream).await, request(&mut stream).await];
        for (header, mut body) in requests {
            assert_eq!((header.api_key, header.api_version), (63, 1));
            assert_eq!(header.client_id.as_deref(), Some("test"));
            let broker_id = body.get_i32();
            let response = BrokerHeartbeatResponse::default().with_throttle_time_ms(broker_id);
            respond(&mut stream, &header, &response).await;
        }
    };

    let ask = |id: i32| {
        let heartbeat = BrokerHeartbeatRequest::default().with_broker_id(id.into());
        let peer = &peer;
        async move { peer.call(&heartbeat, LIMIT).await.unwrap().throttle_time_ms }
    };

    assert_eq!(tokio::join!(server, ask(7), ask(8)), ((), 7, 8));
}

#[tokio::test]
async fn unsupported_requests_are_not_sent() {
    let (fake, peer) = FakeNode::new().await;
    let unregister = UnregisterBrokerRequest::default();
    let (_stream, response) = tokio::join!(fake.accept(), peer.call(&unregister, LIMIT));
    assert!(matches!(
        response,
        Err(PeerError::UnsupportedVersion { key: 64, .. })
    ));

    let spoken = peer.api_versions().unwrap();
    assert_eq!((spoken.range(63), spoken.range(64)), (Some(0..=1), None));
}

#[tokio::test]
async fn closed_connections_are_reopened() {
    let (fake, peer) = FakeNode::new().await;
    let heartbeat = BrokerHeartbeatRequest::default();
    let server = async {
        // The first connection is closed without a response, the second response is too large, and
        // the third has an unknown correlation id.
        let mut stream = fake.accept().await;
        request(&mut stream).await;
        drop(stream);

        let mut stream = fake.accept().await;
        request(&mut stream).await;
        stream.write_i32(i32::MAX).await.unwrap();

        let mut other = fake.accept().await;
        let (mut header, _) = request(&mut other).await;
        header.correlation_id += 1;
        respond(&mut other, &header, &BrokerHeartbeatResponse::default()).await;

        let mut last = fake.accept().await;
        let (header, _) = request(&mut last).await;
        respond(&mut last, &header, &BrokerHeartbeatResponse::default()).await;
    };

    let client = async {
        for _ in 0..3 {
            let response = peer.call(&heartbeat, LIMIT).await;
            assert!(
                matches!(response, Err(PeerError::Disconnected { .. })),
                "{response:?}"
            );
        }
        peer.call(&heartbeat, LIMIT).await.unwrap();
    };

    tokio::join!(server, client);
}

#[tokio::test]
async fn requests_to_an_unresponsive_node_time_out() {
    let (fake, peer) = FakeNode::new().await;
    let heartbeat = BrokerHeartbeatRequest::default();
    let client = async {
        let response = peer.call(&heartbeat, Duration::from_millis(300)).await;
        assert!(
            matches!(response, Err(PeerError::TimedOut { .. })),
            "{response:?}"
        );
    };

    let server = async {
        let mut stream = fake.accept().await;
        request(&mut stream).await;
        // The timeout of the request also closes the connection.
        assert_eq!(stream.read(&mut [0; 1]).await.unwrap(), 0);
    };

    tokio::join!(server, client);
}

/// Responds to all requests that a broker sends to the active controller. Returns the API keys of
/// the requests.
async fn serve_controller(listener: TcpListener) -> Vec<i16> {
    let (mut stream, _) = listener.accept().await.unwrap();
    let (header, _) = request(&mut stream).await;
    let all = (0..=92).filter_map(schema::message).map(|message| {
        ApiVersion::default()
            .with_api_key(message.key)
            .with_min_version(message.first)
            .with_max_version(message.last)
    });
    let versions = ApiVersionsResponse::default().with_api_keys(all.collect());
    respond(&mut stream, &header, &versions).await;

    let mut keys = Vec::new();
    loop {
        let (header, body) = request(&mut stream).await;
        let shape = schema::check(header.api_key, header.api_version, &body);
        assert_eq!(shape, Ok(0), "{header:?}: {body:x?}");
        keys.push(header.api_key);
        match header.api_key {
            19 => respond(&mut stream, &header, &CreateTopicsResponse::default()).await,
            56 => respond(&mut stream, &header, &AlterPartitionResponse::default()).await,
            62 => respond(&mut stream, &header, &BrokerRegistrationResponse::default()).await,
            63 => {
                // Versions 1 and 2 of the response have the same format.
                let header = RequestHeader {
                    api_version: 1,
                    ..header
                };
                respond(&mut stream, &header, &BrokerHeartbeatResponse::default()).await;
            }
            67 => {
                let response = AllocateProducerIdsResponse::default();
                respond(&mut stream, &header, &response).await;
            }
            73 => {
                let response = AssignReplicasToDirsResponse::default();
                respond(&mut stream, &header, &response).await;
            }
            // The Envelope request is the last one.
            _ => {
                let refused = ErrorCode::ClusterAuthorizationFailed.code();
                let response = EnvelopeResponse::default().with_error_code(refused);
                respond(&mut stream, &header, &response).await;
                return keys;
            }
        }
    }
}

fn broker(log_dir: Uuid) -> RegisterBroker {
    RegisterBroker {
        broker_id: 2,
        endpoints: vec![Endpoint::default()],
        features: vec![FeatureRange::default()],
        rack: Some("r".to_owned()),
        log_dirs: vec![log_dir],
        ..RegisterBroker::default()
    }
}

/// Returns a client for a controller at this address. The controller remains the leader until the
/// sender is dropped.
fn active_at(listener: &TcpListener) -> (watch::Sender<Option<Leader>>, ActiveController) {
    let address = Address {
        host: "127.0.0.1".to_owned(),
        port: listener.local_addr().unwrap().port(),
    };
    let leader = Leader {
        id: 1,
        epoch: 1,
        address,
    };
    let (leads, leader_updates) = watch::channel(Some(leader));
    (leads, ActiveController::new(leader_updates, settings()))
}

#[tokio::test]
async fn the_request_timeout_excludes_the_connection_setup() {
    let (fake, _) = FakeNode::new().await;
    let (_leads, controller) = active_at(&fake.listener);
    let limit = Duration::from_secs(1);

    let server = async {
        let (mut stream, _) = fake.listener.accept().await.unwrap();
        let (header, _) = request(&mut stream).await;
        tokio::time::sleep(limit * 3 / 2).await;
        let heartbeat = ApiVersion::default().with_api_key(63).with_max_version(1);
        let versions = ApiVersionsResponse::default().with_api_keys(vec![heartbeat]);
        respond(&mut stream, &header, &versions).await;

        let (header, _) = request(&mut stream).await;
        respond(&mut stream, &header, &BrokerHeartbeatResponse::default()).await;
    };

    let beat = Heartbeat::default();
    let client = async { controller.heartbeat(&beat, limit).await.unwrap() };
    tokio::join!(server, client);
}

#[tokio::test]
async fn requests_are_not_repeated_at_a_reelected_controller() {
    let (fake, _) = FakeNode::new().await;
    let (leads, controller) = active_at(&fake.listener);

    let server = async {
        let (mut stream, _) = fake.listener.accept().await.unwrap();
        let (header, _) = request(&mut stream).await;
        let heartbeat = ApiVersion::default().with_api_key(63).with_max_version(1);
        let versions = ApiVersionsResponse::default().with_api_keys(vec![heartbeat]);
        respond(&mut stream, &header, &versions).await;

        let (header, _) = request(&mut stream).await;
        leads.send_modify(|leader| leader.iter_mut().for_each(|leader| leader.epoch += 1));
        tokio::task::yield_now().await;
        respond(&mut stream, &header, &BrokerHeartbeatResponse::default()).await;

        // If the client sent the request again, it would open another connection.
        tokio::select! {
            _ = fake.listener.accept() => panic!("the request was sent twice"),
            () = tokio::time::sleep(Duration::from_millis(100)) => {}
        }
    };

    let beat = Heartbeat::default();
    let client = async { controller.heartbeat(&beat, LIMIT).await.unwrap() };
    tokio::join!(server, client);
}

#[tokio::test]
async fn requests_to_the_controller_have_kafkas_format() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (_leads, controller) = active_at(&listener);
    let id = Uuid::from_u128(1000);

    let calls = async {
        controller
            .register_broker("c", &broker(id), LIMIT)
            .await
            .unwrap();

        let beat = Heartbeat {
            offline_log_dirs: vec![id],
            cordoned_log_dirs: Some(vec![id; 200]),
            ..Heartbeat::default()
        };
        controller.heartbeat(&beat, LIMIT).await.unwrap();
        controller.allocate_producer_ids(2, 3, LIMIT).await.unwrap();

        let partition = TopicIdPartition {
            topic_id: id,
            partition: 4,
        };
        let placed = [(partition, id)];
        controller
            .assign_replicas_to_dirs(2, 3, &placed, LIMIT)
            .await
            .unwrap();

        let topic = CreateTopic {
            name: "t".to_owned(),
            assignments: vec![(0, vec![1, 2])],
            configs: vec![("k".to_owned(), None)],
            ..CreateTopic::default()
        };
        assert_eq!(
            controller.create_topics(&[topic], None, LIMIT).await,
            Ok(Vec::new())
        );

        let member = IsrMember {
            broker_id: 2,
            broker_epoch: 3,
        };
        let change = AlterPartition {
            topic_id: id,
            partition_id: 4,
            leader_epoch: 5,
            isr: vec![member],
            leader_recovery: 0,
            partition_epoch: 6,
        };
        // The response does not contain the partition, so the result is unknown.
        let altered = controller.alter_partitions(2, 3, &[change], LIMIT).await;
        assert_eq!(altered, Ok(vec![Err(ErrorCode::UnknownServerError)]));

        let client = std::net::Ipv4Addr::LOCALHOST.into();
        let forwarded = controller
            .forward(Bytes::from_static(b"request"), "User:a", client, LIMIT)
            .await;
        assert_eq!(forwarded, Err(ErrorCode::ClusterAuthorizationFailed));
    };

    let (keys, ()) = tokio::join!(serve_controller(listener), calls);
    assert_eq!(keys, [62, 63, 67, 73, 19, 56, 58]);
}
