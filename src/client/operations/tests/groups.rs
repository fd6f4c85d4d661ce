//! Tests of lag, the overview of groups and seek plans against brokers.
#![cfg(test)]

use std::collections::BTreeMap;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::consumer::share::ShareConsumer;
use ottla_client::producer::{Completed, Record};
use ottla_client::time::now_ms;
use ottla_client::{
    Client, ClientSettings, ConsumerSettings, GroupConsumer, Isolation, NewTopic, Position,
    Producer, ProducerSettings, Subscription,
};
use ottla_client_operations::OperationError;
use ottla_client_operations::groups::{
    self, Expiry, Facts, GroupView, MemberView, RecordReader, Verdict,
};
use ottla_client_operations::measurement::Measurement;
use ottla_client_operations::seek::{SeekPlan, Target};
use ottla_config::ClientConfig;
use ottla_testing::{Cluster, Fault};
use tokio::time::{Instant, sleep};

const HOUR_MS: i64 = 3_600_000;
/// Time limit that no working request reaches.
const LIMIT: Duration = Duration::from_secs(60);

/// Fails to compile if a future is not `Send`.
#[test]
fn futures_are_send() {
    fn send(_: impl Send) {}
    let _ = |client: &Client, views: &mut [GroupView]| {
        send(groups::overview(client, LIMIT));
        send(RecordReader::UNRESTRICTED.add_time_lag(client, views));
    };
}

/// Starts brokers and creates the topic `t`, with one partition on each broker and a retention of
/// ten hours.
async fn start(brokers: i32) -> (Cluster, Arc<Client>) {
    let cluster = Cluster::start(brokers as usize).unwrap();
    let settings =
        ClientSettings::new(&cluster.bootstrap_servers(), &ClientConfig::default()).unwrap();
    let client = Arc::new(Client::connect(settings).await.unwrap());

    let topic = NewTopic {
        name: "t".to_owned(),
        assignment: (1..=brokers).map(|id| vec![id]).collect(),
        configs: BTreeMap::from([("retention.ms".to_owned(), (10 * HOUR_MS).to_string())]),
        ..NewTopic::default()
    };
    client.create_topic(&topic, false).await.unwrap();
    (cluster, client)
}

fn partition(index: i32) -> TopicPartition {
    TopicPartition::new("t", index)
}

/// Writes records with these ages to `t-0`. With a transactional id, the transaction stays open.
async fn write(
    client: &Arc<Client>,
    transactional_id: Option<&str>,
    ages_hours: &[i64],
) -> Producer<()> {
    let mut config = ClientConfig::default();
    config.set("compression.type", "gzip");
    if let Some(id) = transactional_id {
        config.set("transactional.id", id);
    }
    let settings = ProducerSettings::new(&config).unwrap();
    let on_completed = |batch: Completed<'_, ()>| assert!(batch.result.is_ok());
    let producer = Producer::open(client.clone(), settings, on_completed)
        .await
        .unwrap();
    let writer = producer.topic("t").await.unwrap();

    if transactional_id.is_some() {
        producer.begin().unwrap();
    }
    for age_hours in ages_hours {
        let record = Record {
            partition: Some(0),
            timestamp: Some(now_ms() - age_hours * HOUR_MS),
            ..Record::default()
        };
        writer.send(record, ()).await;
    }
    producer.flush().await;
    producer
}

async fn pause_before_retry(deadline: Instant) {
    assert!(Instant::now() < deadline, "timed out");
    sleep(Duration::from_millis(10)).await;
}

/// Waits for the transaction markers, which the coordinator writes after its response.
async fn wait_for_stable_offset(client: &Client, offset: i64) {
    let latest = BTreeMap::from([(partition(0), Position::Latest)]);
    let deadline = Instant::now() + LIMIT;
    while client
        .find_positions(&latest, Isolation::ReadCommitted)
        .await
        .unwrap()[&partition(0)]
        != offset
    {
        pause_before_retry(deadline).await;
    }
}

/// Writes two committed records and their marker, then two aborted records and their marker.
async fn write_committed_and_aborted(client: &Arc<Client>) {
    write(client, Some("a"), &[5, 4])
        .await
        .commit()
        .await
        .unwrap();
    wait_for_stable_offset(client, 3).await;
    write(client, Some("b"), &[3, 3])
        .await
        .abort()
        .await
        .unwrap();
    wait_for_stable_offset(client, 6).await;
}

async fn commit(client: &Client, group: &str, offset: i64) {
    let offsets = BTreeMap::from([(partition(0), offset)]);
    client.commit_offsets(group, &offsets).await.unwrap();
}

/// Describes the group `g` at an offset of `t-0`.
async fn view_at(client: &Client, offset: i64) -> GroupView {
    commit(client, "g", offset).await;
    let mut view = groups::describe(client, "g").await.unwrap();
    RecordReader::UNRESTRICTED
        .add_time_lag(client, slice::from_mut(&mut view))
        .await;
    view
}

fn lag_and_hours(view: &GroupView) -> (Option<i64>, Option<i64>) {
    (view.lag, view.time_lag_ms.map(|age_ms| age_ms / HOUR_MS))
}

#[tokio::test]
async fn time_lag_is_the_age_of_the_first_unread_record() {
    let (_cluster, client) = start(1).await;
    write(&client, None, &[5, 4, 3]).await;

    let view = view_at(&client, 1).await;
    assert_eq!(lag_and_hours(&view), (Some(2), Some(4)));
    let expires_in_ms = 10 * HOUR_MS - view.time_lag_ms.unwrap();
    assert_eq!(view.partitions[0].expiry, Some(Expiry::InMs(expires_in_ms)));
    assert_eq!(view.expires_in_ms, Some(expires_in_ms));

    for offset in [3, i64::MAX] {
        assert_eq!(
            lag_and_hours(&view_at(&client, offset).await),
            (Some(0), Some(0))
        );
    }

    // If the committed record is deleted, the time lag is the age of the first remaining one.
    let deleted = client
        .delete_records(&BTreeMap::from([(partition(0), 2)]))
        .await;
    assert_eq!(deleted[&partition(0)], Ok(2));
    let view = view_at(&client, 0).await;
    assert_eq!(
        (lag_and_hours(&view).1, view.partitions[0].deleted),
        (Some(3), Some(2))
    );
}

#[tokio::test]
async fn records_that_are_deleted_just_after_their_commit_were_not_unread() {
    let (_cluster, client) = start(1).await;
    write(&client, None, &[5, 4, 3]).await;
    commit(&client, "g", 0).await;
    let mut view = groups::describe(&client, "g").await.unwrap();

    commit(&client, "g", 2).await;
    let before = BTreeMap::from([(partition(0), 2)]);
    assert_eq!(client.delete_records(&before).await[&partition(0)], Ok(2));

    RecordReader::UNRESTRICTED
        .add_time_lag(&client, slice::from_mut(&mut view))
        .await;
    assert_eq!(view.partitions[0].deleted, Some(0));
}

#[tokio::test]
async fn markers_and_aborted_records_are_no_lag_but_an_open_transaction_blocks() {
    let (_cluster, client) = start(1).await;
    write_committed_and_aborted(&client).await;
    assert_eq!(
        lag_and_hours(&view_at(&client, 1).await),
        (Some(5), Some(4))
    );
    assert_eq!(
        lag_and_hours(&view_at(&client, 2).await),
        (Some(0), Some(0))
    );

    let _open = write(&client, Some("c"), &[2, 1]).await;
    let mut view = view_at(&client, 2).await;
    assert_eq!(lag_and_hours(&view), (Some(6), Some(2)));

    view.members.push(MemberView::default());
    let verdict = groups::diagnose(&mut view.clone(), &Facts::default()).verdict;
    let Verdict::Waiting { transaction, .. } = verdict else {
        panic!("{verdict:?}");
    };
    assert_eq!(
        (
            transaction.first_offset,
            transaction.transactional_id.as_deref()
        ),
        (6, Some("c"))
    );

    // Groups with committed records left, and groups that read uncommitted records, do not wait for
    // the transaction.
    for (offset, hours) in [(1, 4), (7, 1)] {
        let view = view_at(&client, offset).await;
        assert_eq!(lag_and_hours(&view).1, Some(hours));
        assert_eq!(view.partitions[0].open_transaction, None);
    }
}

#[tokio::test]
async fn an_unknown_time_lag_has_a_reason() {
    let (cluster, client) = start(1).await;
    write(&client, None, &[1]).await;
    commit(&client, "g", 0).await;
    let described = groups::describe(&client, "g").await.unwrap();

    let denied = Fault::error("Fetch", ErrorCode::TopicAuthorizationFailed);
    let short = Duration::from_millis(200);
    for (fault, may_read, limit, reason) in [
        (None, false, LIMIT, "requires read on the topic"),
        (Some(denied), true, LIMIT, "requires read on the topic"),
        (Some(Fault::delay("Fetch", LIMIT)), true, short, "time"),
    ] {
        if let Some(fault) = fault {
            cluster.inject(fault).unwrap();
        }
        let mut views = [described.clone()];
        let reader = RecordReader {
            limit,
            may_read: &|_| may_read,
            ..RecordReader::UNRESTRICTED
        };
        reader.add_time_lag(&client, &mut views).await;
        assert_eq!(lag_and_hours(&views[0]), (Some(1), None));
        let error = views[0].partitions[0].time_lag_error.as_deref().unwrap();
        assert!(error.contains(reason), "{error}");
    }
}

#[tokio::test]
async fn a_cached_first_record_needs_no_fetch() {
    let (cluster, client) = start(1).await;
    write(&client, None, &[5, 4]).await;
    commit(&client, "g", 1).await;
    let described = groups::describe(&client, "g").await.unwrap();

    let cache = groups::FirstRecords::default();
    let reader = RecordReader {
        cache: Some(&cache),
        ..RecordReader::UNRESTRICTED
    };
    for _ in 0..2 {
        let mut views = [described.clone()];
        reader.add_time_lag(&client, &mut views).await;
        assert_eq!(lag_and_hours(&views[0]), (Some(1), Some(4)));

        let denied = Fault::error("Fetch", ErrorCode::TopicAuthorizationFailed);
        cluster.inject(denied).unwrap();
    }
}

#[tokio::test]
async fn the_overview_has_groups_of_several_types() {
    let (_cluster, client) = start(1).await;
    write(&client, None, &[0, 0, 0]).await;
    commit(&client, "classic", 1).await;

    let mut config = ClientConfig::default();
    config.set("group.protocol", "consumer");
    let subscription = Subscription::Topics {
        names: vec!["t".to_owned()],
        create: false,
    };
    let settings = ConsumerSettings::new(&config).unwrap();
    let mut consumer = GroupConsumer::new(
        client.clone(),
        settings,
        &config,
        Some("consumer"),
        subscription,
    )
    .unwrap();
    consumer.next().await.unwrap();

    let mut share = ShareConsumer::new(client.clone(), "share", "t");
    let deadline = Instant::now() + LIMIT;
    let views = loop {
        share.poll(Duration::ZERO).await.unwrap();
        let views = groups::overview(&client, LIMIT).await.unwrap().groups;
        if views.len() == 3 && views.iter().all(|view| view.topics().contains("t")) {
            break views;
        }
        pause_before_retry(deadline).await;
    };

    for (view, members) in views.iter().zip([0, 1, 1]) {
        assert_eq!((&view.r#type, view.members.len()), (&view.group, members));
    }
    assert_eq!((views[0].lag, views[1].lag), (Some(2), None));

    // Like a broker, hide the topic in a classic group, and refuse the other types.
    let classic = groups::describe_visible(&client, "classic", &|_| false).await;
    assert!(classic.unwrap().partitions.is_empty());
    let refused = groups::describe_visible(&client, "consumer", &|_| false).await;
    let denied = Some(ErrorCode::TopicAuthorizationFailed);
    assert!(matches!(refused, Err(OperationError::Client(error)) if error.code() == denied));
}

#[tokio::test]
async fn a_broker_that_does_not_respond_is_named() {
    let (cluster, client) = start(2).await;
    let offsets = BTreeMap::from([(partition(0), 0), (partition(1), 0)]);
    let ids: Vec<String> = (0..6).map(|number| format!("g{number}")).collect();
    for id in &ids {
        client.commit_offsets(id, &offsets).await.unwrap();
        // This waits until both leaders are ready.
        assert_eq!(groups::describe(&client, id).await.unwrap().lag, Some(0));
    }

    cluster
        .inject(Fault::drop_request("FindCoordinator").always())
        .unwrap();

    let all = groups::overview(&client, LIMIT).await.unwrap();
    assert_eq!(
        (all.groups.len(), all.failed_brokers.len()),
        (6, 0),
        "{all:?}"
    );
    assert_eq!(all.offline_offsets_partitions, Some(0));
    let on_first = all
        .groups
        .iter()
        .filter(|view| view.coordinator.ends_with("(broker 1)"))
        .count();

    for (api, expected) in [("ListOffsets", 6), ("ListGroups", on_first)] {
        cluster
            .inject(Fault::drop_request(api).on_broker(2).always())
            .unwrap();

        let partial = groups::overview(&client, LIMIT).await.unwrap();
        let failed: Vec<i32> = partial
            .failed_brokers
            .iter()
            .map(|broker| broker.id)
            .collect();
        assert_eq!((failed, partial.groups.len()), (vec![2], expected), "{api}");
        for view in &partial.groups {
            assert_eq!((view.lag, view.known_lag()), (None, Some(0)));
            assert!(
                view.partitions[1]
                    .lag_error
                    .as_ref()
                    .unwrap()
                    .starts_with("broker 2: ")
            );
        }
    }
}

#[tokio::test]
async fn a_measurement_names_the_coordinator_whose_groups_it_lacks() {
    let (cluster, client) = start(2).await;
    assert!(
        Measurement::read(&client, &Default::default())
            .await
            .unwrap()
            .missing_groups
            .is_empty()
    );

    cluster
        .inject(Fault::drop_request("ListGroups").on_broker(2).always())
        .unwrap();
    let missing = Measurement::read(&client, &Default::default())
        .await
        .unwrap()
        .missing_groups;
    assert!(
        missing.len() == 1 && missing[0].starts_with("broker 2: "),
        "{missing:?}"
    );
}

/// Returns the new offset of `g`, and the numbers of records that it skips and reads again.
async fn preview(client: &Client, target: &Target) -> (i64, Option<i64>, Option<i64>) {
    let plan = SeekPlan::new(client, "g", target).await.unwrap();
    (
        plan.moves[0].new_offset,
        plan.moves[0].skipped,
        plan.moves[0].read_again,
    )
}

#[tokio::test]
async fn a_seek_plan_counts_records_and_skips_one() {
    let (_cluster, client) = start(1).await;
    write_committed_and_aborted(&client).await;
    let to = |offset: i64| Target::Offsets(BTreeMap::from([(partition(0), offset)]));
    let skip = Target::SkipRecord(partition(0));

    assert_eq!(preview(&client, &to(1)).await, (1, None, None));
    commit(&client, "g", 2).await;
    assert_eq!(preview(&client, &to(0)).await, (0, Some(0), Some(2)));
    let nothing_unread = SeekPlan::new(&client, "g", &skip).await;
    assert!(matches!(nothing_unread, Err(OperationError::Invalid(_))));

    write(&client, None, &[0, 0]).await;
    assert_eq!(preview(&client, &skip).await, (7, Some(1), Some(0)));

    // Deleted records are not counted as skipped.
    client
        .delete_records(&BTreeMap::from([(partition(0), 6)]))
        .await;
    assert_eq!(preview(&client, &to(8)).await, (8, Some(2), Some(0)));
}
