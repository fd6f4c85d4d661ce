//! Tests of the operations against a broker.
#![cfg(test)]

use std::sync::Arc;

use ottla_base::TopicPartition;
use ottla_client::{Client, ClientSettings, ConsumerSettings, Isolation, NewTopic, Position};
use ottla_client_operations::clients::{ClusterActivity, Query};
use ottla_client_operations::records::{self, Bound, RangeReader, RecordFilter, RecordRange};
use ottla_client_operations::seek::{SeekPlan, Target};
use ottla_client_operations::{
    OperationError, balancer, groups, health, log_dirs, measurement, reassignment,
};
use ottla_config::ClientConfig;
use ottla_testing::Cluster;

/// Fails to compile if a future of an operation is not `Send`.
#[test]
fn futures_are_send() {
    fn send(_: impl Send) {}
    let _ = |client: &Arc<Client>,
             target: &Target,
             settings: &ConsumerSettings,
             reader: &mut RangeReader| {
        send(health::State::read(client));
        send(ClusterActivity::read(client, &Query::default(), |_| {}));
        send(measurement::Measurement::read(client, &Default::default()));
        send(groups::describe(client, ""));
        send(SeekPlan::new(client, "", target));
        send(log_dirs::usage(client, &[], &[]));
        send(balancer::plan_topics(client, &[], &[], None));
        send(reassignment::cancel(client, &[]));
        send(records::last(
            client,
            settings,
            &[],
            1,
            &mut RecordFilter::default(),
        ));
        send(reader.find(&mut RecordFilter::default()));
    };
}

#[tokio::test]
async fn a_reversed_range_is_invalid() {
    let cluster = Cluster::start(1).unwrap();
    let settings =
        ClientSettings::new(&cluster.bootstrap_servers(), &ClientConfig::default()).unwrap();
    let client = Client::connect(settings).await.unwrap();
    let topic = NewTopic {
        name: "t".to_owned(),
        ..NewTopic::default()
    };
    client.create_topic(&topic, false).await.unwrap();

    let partitions = [TopicPartition::new("t", 0)];
    let range = |from, until| {
        RecordRange::new(
            &client,
            &partitions,
            Bound::At(from),
            Some(Bound::At(until)),
            Isolation::ReadCommitted,
        )
    };

    assert!(range(Position::Time(1), Position::Time(2)).await.is_ok());
    for (from, until) in [
        (Position::Time(2), Position::Time(1)),
        (Position::Offset(2), Position::Offset(1)),
    ] {
        assert!(matches!(
            range(from, until).await,
            Err(OperationError::Invalid(_))
        ));
    }
}

#[tokio::test]
async fn the_clients_of_all_brokers_are_merged() {
    let cluster = Cluster::start(2).unwrap();
    let settings =
        ClientSettings::new(&cluster.bootstrap_servers(), &ClientConfig::default()).unwrap();
    let client = Client::connect(settings).await.unwrap();
    while client.refresh().await.unwrap().nodes.len() < 2 {
        tokio::task::yield_now().await;
    }
    log_dirs::usage(&client, &[], &[]).await.unwrap();

    let query = Query {
        applications: true,
        ..Query::default()
    };
    let activity = ClusterActivity::read(&client, &query, |_| {})
        .await
        .unwrap();
    assert_eq!((activity.brokers.len(), activity.missing.len()), (2, 0));

    let mut applications = activity.applications.iter().map(|one| &one.application);
    let own = applications.find(|one| one.oldest_versions.contains_key("DescribeLogDirs"));
    assert!(own.unwrap().open_connections >= 2);
    assert!(applications.all(|one| !one.oldest_versions.contains_key("DescribeLogDirs")));

    let filtered =
        ClusterActivity::read(&client, &query, |report| report.applications.clear()).await;
    assert!(filtered.unwrap().applications.is_empty());
}
