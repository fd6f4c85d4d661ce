//! Tests of the search and the live tail, in a cluster with more brokers than replicas.
#![cfg(test)]

use std::sync::Arc;
use std::time::Duration;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::producer::{Completed, Record};
use ottla_client::{
    Client, ClientSettings, ConsumedRecord, Isolation, NewTopic, Position, Producer,
    ProducerSettings, TransactionOutcome,
};
use ottla_client_filter::Filter;
use ottla_client_operations::OperationError;
use ottla_client_operations::records::{
    Bound, Coverage, FoundRecord, Order, RecordMatcher, ScanOptions, Search, SearchEvent,
    SearchRequest, Tail, TailEvent, Verdict, offsets, partitions_of_key,
};
use ottla_config::ClientConfig;
use ottla_testing::{Cluster, Fault};

const PARTITIONS: i32 = 4;

/// Four brokers with the topic `t`. Broker `n + 1` leads partition `n`, and each partition has two
/// replicas.
struct Fixture {
    cluster: Cluster,
    client: Arc<Client>,
}

impl Fixture {
    async fn start() -> Self {
        let cluster = Cluster::start(4).unwrap();
        let settings =
            ClientSettings::new(&cluster.bootstrap_servers(), &ClientConfig::default()).unwrap();
        let client = Arc::new(Client::connect(settings).await.unwrap());

        let topic = NewTopic {
            name: "t".to_owned(),
            assignment: vec![vec![1, 2], vec![2, 3], vec![3, 4], vec![4, 1]],
            configs: [("retention.ms".to_owned(), "-1".to_owned())].into(),
            ..NewTopic::default()
        };
        client.create_topic(&topic, false).await.unwrap();

        let fixture = Self { cluster, client };
        fixture.ends(Isolation::ReadUncommitted).await;
        fixture
    }

    async fn ends(&self, isolation: Isolation) -> Vec<i64> {
        let ends = offsets(
            &self.client,
            &partitions(),
            Bound::At(Position::Latest),
            isolation,
        )
        .await;
        ends.unwrap().into_values().collect()
    }

    async fn producer(&self, settings: &[(&str, &str)]) -> Producer<()> {
        let mut config = ClientConfig::default();
        for (key, value) in settings {
            config.set(key, value);
        }
        let settings = ProducerSettings::new(&config).unwrap();
        let check = |batch: Completed<'_, ()>| assert!(batch.result.is_ok());
        Producer::open(self.client.clone(), settings, check)
            .await
            .unwrap()
    }

    /// Writes small batches to all partitions in turn.
    async fn fill(&self, numbers: std::ops::Range<i64>) {
        let producer = self.producer(&[("batch.size", "1000")]).await;
        write(&producer, numbers, PARTITIONS, 0).await;
    }

    async fn page(&self, request: &SearchRequest, filter: &str) -> (Vec<FoundRecord>, Coverage) {
        page_with(self.client.clone(), request, filter).await
    }
}

async fn page_with(
    client: Arc<Client>,
    request: &SearchRequest,
    filter: &str,
) -> (Vec<FoundRecord>, Coverage) {
    let mut matcher = Decoder(Filter::parse(filter).unwrap());
    let mut search = Search::start(client, request.clone()).await.unwrap();
    assert!(matches!(
        search.next(&mut matcher).await,
        Ok(SearchEvent::Progress(_))
    ));

    let mut records = Vec::new();
    loop {
        match search.next(&mut matcher).await.unwrap() {
            SearchEvent::Match(found) => records.push(found),
            SearchEvent::Progress(_) => {}
            SearchEvent::Done(coverage) => return (records, coverage),
        }
    }
}

/// Writes records whose timestamp, key and field `n` are their number, to the first `partitions`
/// partitions in turn.
async fn write(
    producer: &Producer<()>,
    numbers: std::ops::Range<i64>,
    partitions: i32,
    padding_bytes: usize,
) {
    let writer = producer.topic("t").await.unwrap();
    for number in numbers {
        let key = number.to_string();
        let value = format!(r#"{{"n":{number}}}{}"#, " ".repeat(padding_bytes));
        let record = Record {
            partition: Some(number as i32 % partitions),
            timestamp: Some(number),
            key: Some(key.as_bytes()),
            value: Some(value.as_bytes()),
            headers: &[],
        };
        writer.send(record, ()).await;
    }
    producer.flush().await;
}

/// Reports every tenth record as undecodable.
struct Decoder(Filter);

impl RecordMatcher for Decoder {
    type Error = OperationError;

    async fn check(&mut self, consumed: &ConsumedRecord) -> Result<Verdict, OperationError> {
        Ok(Verdict {
            is_undecodable: consumed.record.timestamp % 10 == 0,
            ..self.0.check(consumed).await?
        })
    }
}

fn partitions() -> Vec<TopicPartition> {
    (0..PARTITIONS)
        .map(|index| TopicPartition::new("t", index))
        .collect()
}

fn request(order: Order, limit: usize) -> SearchRequest {
    let mut request = SearchRequest::new(partitions(), limit);
    request.order = order;
    request.options.leader_timeout = Duration::from_secs(60);
    request
}

fn numbers(records: &[FoundRecord]) -> Vec<i64> {
    records
        .iter()
        .map(|found| found.consumed.record.timestamp)
        .collect()
}

/// Fails to compile if a future is not `Send`.
#[test]
fn futures_are_send() {
    fn send(_: impl Send) {}
    let _ = |client: Arc<Client>, search: &mut Search, tail: &mut Tail| {
        send(Search::start(
            client.clone(),
            request(Order::NewestFirst, 1),
        ));
        send(search.next(&mut Filter::All));
        send(Tail::start(client, "", &[], ScanOptions::default()));
        send(tail.next(&mut Filter::All));
    };
}

#[tokio::test]
async fn pages_have_each_match_once_in_both_orders() {
    let fixture = Fixture::start().await;
    let mut end = 2000;
    fixture.fill(0..end).await;

    for order in [Order::OldestFirst, Order::NewestFirst] {
        let mut expected: Vec<i64> = (0..end).filter(|n| n.to_string().contains("17")).collect();
        if order == Order::NewestFirst {
            expected.reverse();
        }

        let mut request = request(order, 7);
        let mut found = Vec::new();
        let mut undecodable = 0;
        let expected_undecodable = end as u64 / 10;

        loop {
            let (records, coverage) = fixture.page(&request, "17").await;
            found.extend(numbers(&records));
            undecodable += coverage.undecodable();
            if coverage.is_complete() {
                break;
            }

            assert!(records.len() == 7 && coverage.fraction() < 1.0);
            if request.cursor.is_none() {
                // These records are after the end of the range.
                fixture.fill(end..end + 200).await;
                end += 200;
            }
            request.cursor = Some(coverage.cursor.to_string().parse().unwrap());
        }

        assert_eq!((found, undecodable), (expected, expected_undecodable));
    }
}

#[tokio::test]
async fn cursors_lead_back_and_survive_deleted_records() {
    let fixture = Fixture::start().await;
    fixture.fill(0..40).await;

    let (records, coverage) = fixture.page(&request(Order::NewestFirst, 3), "").await;
    assert_eq!(numbers(&records), [39, 38, 37]);

    let resumed = |order| SearchRequest {
        cursor: Some(coverage.cursor.clone()),
        ..request(order, 100)
    };
    assert_eq!(
        numbers(&fixture.page(&resumed(Order::OldestFirst), "").await.0),
        [37, 38, 39]
    );

    let before = partitions().into_iter().map(|name| (name, 8)).collect();
    assert!(
        fixture
            .client
            .delete_records(&before)
            .await
            .values()
            .all(Result::is_ok)
    );
    let (records, rest) = fixture.page(&resumed(Order::NewestFirst), "").await;
    assert_eq!(numbers(&records), [36, 35, 34, 33, 32]);
    assert!(rest.is_complete());

    let mut forged = request(Order::NewestFirst, 1);
    forged.cursor = "0.0.9223372036854775807.9223372036854775807_1_2_3"
        .parse()
        .ok();
    forged.options.leader_timeout = Duration::from_secs(5);
    assert!(
        fixture.page(&forged, "").await.1.partitions[0]
            .missing
            .is_some()
    );
    forged.partitions.pop();
    assert!(Search::start(fixture.client.clone(), forged).await.is_err());
}

#[tokio::test]
async fn a_search_is_limited_to_a_time_range_or_a_key() {
    let fixture = Fixture::start().await;
    fixture.fill(0..40).await;

    let mut request = request(Order::OldestFirst, 100);
    request.from = Bound::At(Position::Time(10));
    request.until = Bound::At(Position::Time(14));
    assert_eq!(
        numbers(&fixture.page(&request, "value.n != 11").await.0),
        [10, 12, 13]
    );

    request.options.key = Some("12".into());
    assert_eq!(numbers(&fixture.page(&request, "").await.0), [12]);

    // For "abc", murmur2 is 479470107 and CRC-32 is 891568578.
    let topic = fixture.client.topic("t").await.unwrap();
    assert_eq!(partitions_of_key(&topic, b"abc"), partitions()[2..]);
}

#[tokio::test]
async fn partitions_of_a_failing_leader_are_missing_until_it_recovers() {
    let fixture = Fixture::start().await;
    fixture.fill(0..8).await;
    for fault in [
        Fault::delay("ListOffsets", Duration::from_secs(600)),
        Fault::drop_request("Fetch"),
        Fault::error("Fetch", ErrorCode::TopicAuthorizationFailed),
    ] {
        // Each round has its own connections, because a delayed request blocks its connection.
        let failing = Arc::new(
            Client::connect(fixture.client.settings().clone())
                .await
                .unwrap(),
        );
        fixture.cluster.inject(fault.on_broker(3).always()).unwrap();

        let mut request = request(Order::OldestFirst, 100);
        request.options.leader_timeout = ScanOptions::default().leader_timeout;
        let (records, coverage) = page_with(failing, &request, "").await;
        assert_eq!(numbers(&records), [0, 1, 3, 4, 5, 7]);
        assert_eq!(
            coverage.partitions[2].missing.as_ref().unwrap().leader,
            Some(3)
        );
        assert!(!coverage.is_complete());

        fixture.cluster.clear_faults();
        request.cursor = Some(coverage.cursor);
        let (records, coverage) = fixture.page(&request, "").await;
        assert_eq!(numbers(&records), [2, 6]);
        assert!(coverage.is_complete());
    }
}

#[tokio::test]
async fn records_have_the_outcome_of_their_transaction() {
    use TransactionOutcome::{Aborted, Committed, Open};
    let fixture = Fixture::start().await;
    let first = fixture.producer(&[("transactional.id", "a")]).await;
    let second = fixture
        .producer(&[("transactional.id", "b"), ("compression.type", "lz4")])
        .await;

    for (number, outcome) in (0..).zip([Committed, Aborted, Open, Aborted, Committed]) {
        let producer = if outcome == Open { &second } else { &first };
        producer.begin().unwrap();
        write(producer, number..number + 1, 1, 1000).await;
        match outcome {
            Committed => producer.commit().await.unwrap(),
            Aborted => producer.abort().await.unwrap(),
            _ => {}
        }
    }

    // Wait for the four markers.
    while fixture.ends(Isolation::ReadUncommitted).await[0] < 9 {}

    let mut request = request(Order::NewestFirst, 100);
    assert_eq!(numbers(&fixture.page(&request, "").await.0), [0]);

    request.options.isolation = Isolation::ReadUncommitted;
    let (records, _) = fixture.page(&request, "").await;
    let batches: Vec<_> = records.iter().rev().map(FoundRecord::batch).collect();
    let outcomes: Vec<_> = batches
        .iter()
        .filter_map(|batch| batch.transaction)
        .collect();
    assert_eq!(outcomes, [Committed, Aborted, Open, Aborted, Committed]);

    assert_eq!(
        (batches[0].compression, batches[2].compression),
        ("uncompressed", "lz4")
    );
    assert_ne!(
        batches[0].producer_id.unwrap(),
        batches[2].producer_id.unwrap()
    );
}

#[tokio::test]
async fn large_records_span_windows_and_oversized_batches_are_counted() {
    let fixture = Fixture::start().await;
    let producer = fixture.producer(&[("compression.type", "zstd")]).await;
    write(&producer, 0..40, PARTITIONS, 900_000).await;
    fixture.fill(41..42).await;

    let all: Vec<i64> = (0..40).chain([41]).collect();
    assert_eq!(
        numbers(&fixture.page(&request(Order::OldestFirst, 100), "").await.0),
        all
    );

    let mut request = request(Order::NewestFirst, 100);
    assert!(
        numbers(&fixture.page(&request, "").await.0)
            .iter()
            .rev()
            .eq(&all)
    );

    request.options.batch_bytes_max = 1000;
    let (records, coverage) = fixture.page(&request, "").await;
    assert_eq!((numbers(&records), coverage.undecodable()), (vec![41], 40));
    assert!(coverage.is_complete() && coverage.partitions[0].batch_error.is_some());
}

#[tokio::test]
async fn a_tail_returns_or_counts_each_new_match() {
    let fixture = Fixture::start().await;
    fixture.fill(0..8).await;
    let fault = Fault::error("Fetch", ErrorCode::TopicAuthorizationFailed);
    fixture.cluster.inject(fault.on_broker(4).always()).unwrap();

    let mut matcher = Decoder(Filter::parse("partition != 0").unwrap());
    let options = request(Order::OldestFirst, 0).options;
    let mut tail = Tail::start(fixture.client.clone(), "t", &[], options)
        .await
        .unwrap();
    while !matches!(
        tail.next(&mut matcher).await.unwrap(),
        TailEvent::Status(status) if status.is_ready
    ) {}

    // Half of these records are in the partitions 1 and 2.
    fixture.fill(8..20_008).await;
    let mut found = Vec::new();
    let status = loop {
        match tail.next(&mut matcher).await.unwrap() {
            TailEvent::Match(record) => found.push(record),
            TailEvent::Status(status) if status.skipped + found.len() as u64 >= 10_000 => {
                break status;
            }
            TailEvent::Status(_) => {}
        }
    };

    assert_eq!(status.skipped + found.len() as u64, 10_000);
    assert!(found.len() >= 100 && status.skipped > 0 && status.undecodable > 0);
    assert!(numbers(&found).iter().all(|n| *n >= 8 && n % 4 != 0));
    assert!(status.missing.keys().eq(&[3]));
}
