//! Tests of the requests that the repairs of a node send.

mod proofs;

use futures::future::BoxFuture;
use ottla_base::TopicIdPartition;
use ottla_config::Address;
use ottla_metadata::Record;
use ottla_metadata::image::Endpoint;
use ottla_metadata::records::RegisterBrokerRecord;
use ottla_peers::fetch::{Fetched, FetchedPartition};
use ottla_storage::AppendOrigin;

use super::*;
use crate::Acks;
use crate::replication::OffsetQuery;
use crate::test_node::{NODE_ID, TOPIC_ID, TestNode, batch, partition};

/// A broker whose Fetch requests time out. Counts them.
#[derive(Default)]
struct Unresponsive(AtomicU64);

impl Leader for Unresponsive {
    fn fetch(
        &self,
        fetch: Fetch,
        _: Vec<TopicIdPartition>,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Fetched, PeerError>> {
        assert!(
            fetch.partitions[0].max_bytes < 8 << 10,
            "only one small batch is damaged"
        );
        self.0.fetch_add(1, Ordering::Relaxed);

        Box::pin(async move {
            tokio::time::advance(limit).await;
            let address = Address {
                host: String::new(),
                port: 0,
            };
            Err(PeerError::TimedOut { address })
        })
    }

    fn offset(&self, _: OffsetQuery) -> BoxFuture<'_, Result<Result<i64, ErrorCode>, PeerError>> {
        Box::pin(std::future::pending())
    }

    fn disconnect(&self) -> bool {
        false
    }
}

#[tokio::test(start_paused = true)]
async fn later_rounds_skip_a_broker_that_has_just_timed_out() {
    let mut node = TestNode::new(1);
    let endpoint = Endpoint::default();
    node.apply(&[Record::RegisterBroker(RegisterBrokerRecord {
        broker_id: 2,
        end_points: vec![endpoint.clone()],
        fenced: false,
        ..RegisterBrokerRecord::default()
    })]);
    node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID, 2], &[NODE_ID])]);

    let damaged = node.partition(0);
    for _ in 0..4 {
        damaged
            .append_blocking(batch(1), AppendOrigin::Client, Acks::All, 0)
            .unwrap();
    }
    assert!(node.damage_log(250));
    damaged.log().rescan(0).unwrap();

    let broker = Arc::new(Unresponsive::default());
    let client: Arc<dyn Leader> = broker.clone();
    let repairs = Repairs::new(Arc::new(move |_| client.clone()), endpoint.name.to_string());

    for requests in [1, 1, 2] {
        repairs.round(&damaged, damaged.state().unwrap()).await;
        assert_eq!(broker.0.load(Ordering::Relaxed), requests);
        assert_eq!(damaged.damage()[0].state, DamageState::Waiting);
        tokio::time::advance(FETCH_TIMEOUT / 2).await;
    }
}

/// A broker of Apache Kafka whose log is empty and starts at offset 100.
struct OutOfRange;

impl Leader for OutOfRange {
    fn fetch(
        &self,
        fetch: Fetch,
        _: Vec<TopicIdPartition>,
        _: Duration,
    ) -> BoxFuture<'_, Result<Fetched, PeerError>> {
        let partition = FetchedPartition {
            partition: fetch.partitions[0].partition,
            error: ErrorCode::OffsetOutOfRange,
            high_watermark: -1,
            log_start_offset: -1,
            diverging_epoch: None,
            leader: None,
            snapshot: None,
            records: bytes::Bytes::new(),
        };
        Box::pin(std::future::ready(Ok(Fetched {
            error: ErrorCode::None,
            partitions: vec![partition],
            endpoints: Vec::new(),
        })))
    }

    fn offset(
        &self,
        query: OffsetQuery,
    ) -> BoxFuture<'_, Result<Result<i64, ErrorCode>, PeerError>> {
        assert!(query.replica_id == -2 && matches!(query.spec, OffsetSpec::Earliest));
        Box::pin(async { Ok(Ok(100)) })
    }

    fn disconnect(&self) -> bool {
        false
    }
}

#[tokio::test]
async fn the_log_start_offset_of_a_source_ends_the_search_outside_its_log() {
    let mut node = TestNode::new(1);
    node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID, 2], &[NODE_ID])]);

    let before = fetch(&OutOfRange, &node.partition(0), 0, 0).await;
    assert!(matches!(before, Ok(Response::Deleted { log_start: 100 })));

    let after = fetch(&OutOfRange, &node.partition(0), 0, 101).await;
    assert!(matches!(
        after,
        Ok(Response::Missing {
            next_offset: Some(i64::MAX)
        })
    ));
}
