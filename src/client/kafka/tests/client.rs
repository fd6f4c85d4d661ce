//! Tests of the client against brokers with injected faults.
#![cfg(test)]

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::consumer::share::ShareConsumer;
use ottla_client::producer::{Completed, Record};
use ottla_client::{
    Client, ClientSettings, ConsumerEvent, ConsumerSettings, GroupConsumer, NewPartitions,
    NewTopic, OffsetAndEpoch, Producer, ProducerSettings, Subscription,
};
use ottla_config::ClientConfig;
use ottla_testing::{Cluster, Fault};
use parking_lot::Mutex;

const PARTITIONS: i32 = 4;
const RECORDS: i64 = 200;

/// Fails to compile if a future of the client is not `Send`.
#[test]
fn futures_are_send() {
    fn send(_: impl Send) {}
    let _ = |client: &Client, partition: &TopicPartition| {
        send(Client::connect(client.settings().clone()));
        send(client.describe_nodes(true));
        send(client.create_topic(&NewTopic::default(), false));
        send(client.topic_configs(&[], None));
        send(client.delete_records(&BTreeMap::new()));
        send(client.reassign(&BTreeMap::new(), true));
        send(client.log_dirs(1));
        send(client.describe_groups(&[]));
        send(client.describe_share_groups(&[]));
        send(client.describe_streams_group(""));
        send(client.committed_offsets(&[]));
        send(client.producers(partition, None));
        send(client.delete_acls(&[]));
        send(client.quotas(&[]));
        send(client.scram_users(&[]));
        send(client.tokens(&[]));
        send(client.describe_quorum());
        send(client.features(None));
    };

    let _ = |producer: &Producer<()>, mut group: GroupConsumer, mut share: ShareConsumer| {
        send(producer.topic(""));
        send(producer.commit());
        send(group.next());
        send(group.close());
        send(share.poll(std::time::Duration::ZERO));
        send(share.close());
    };
}

/// Writes many small batches, and calls `disturb` while about half of them are queued or in flight.
/// Each record must have its number as its offset.
async fn assert_ordered(cluster: &Cluster, replicas: i16, transactional: bool, disturb: impl Fn()) {
    let mut config = ClientConfig::default();
    config.set("batch.size", "1");
    if transactional {
        config.set("transactional.id", "t");
    }

    let settings = ClientSettings::new(&cluster.bootstrap_servers(), &config).unwrap();
    let client = Arc::new(Client::connect(settings).await.unwrap());
    let topic = NewTopic {
        name: "t".to_owned(),
        partitions: Some(PARTITIONS),
        replication_factor: Some(replicas),
        ..NewTopic::default()
    };
    client.create_topic(&topic, false).await.unwrap();

    let written = Arc::new(Mutex::new(Vec::new()));
    let results = written.clone();
    let on_completed = move |batch: Completed<'_, i64>| {
        results
            .lock()
            .push((batch.contexts[0], batch.result.map_err(ToString::to_string)));
    };
    let settings = ProducerSettings::new(&config).unwrap();
    let producer = Producer::open(client, settings, on_completed)
        .await
        .unwrap();
    let writer = producer.topic("t").await.unwrap();

    if transactional {
        producer.begin().unwrap();
    }
    for number in 0..RECORDS {
        for partition in 0..PARTITIONS {
            let record = Record {
                partition: Some(partition),
                ..Record::default()
            };
            writer.send(record, number).await;
        }
    }

    let total = RECORDS as usize * PARTITIONS as usize;
    // The runtime has one thread, so the producer only runs while this task yields.
    while written.lock().len() < total / 2 {
        tokio::task::yield_now().await;
    }
    disturb();
    producer.flush().await;
    if transactional {
        producer.commit().await.unwrap();
    }

    assert_eq!(written.lock().len(), total);
    for (number, offset) in written.lock().iter() {
        assert_eq!(*offset, Ok(*number));
    }
}

#[tokio::test]
async fn retries_keep_the_order_and_write_no_duplicates() {
    for transactional in [false, true] {
        let cluster = Cluster::start(1).unwrap();
        let inject = || {
            cluster
                .inject(Fault::error("Produce", ErrorCode::NotEnoughReplicas))
                .unwrap();
            cluster.inject(Fault::drop_response("Produce")).unwrap();
            cluster.inject(Fault::drop_request("Produce")).unwrap();
        };

        assert_ordered(&cluster, 1, transactional, inject).await;
        assert_eq!(cluster.pending_faults(), 0);
    }
}

#[tokio::test]
async fn a_leader_change_keeps_the_order() {
    let cluster = Cluster::start(3).unwrap();
    assert_ordered(&cluster, 3, false, || cluster.kill(2).unwrap()).await;
}

#[tokio::test]
async fn an_unreachable_broker_expires_the_known_nodes() {
    let cluster = Cluster::start(3).unwrap();
    let bootstrap = cluster.address(1).unwrap().to_string();
    let settings = ClientSettings::new(&bootstrap, &ClientConfig::default()).unwrap();
    let client = Client::connect(settings).await.unwrap();

    cluster.kill(2).unwrap();
    assert!(client.current_cluster().await.nodes.contains_key(&2));
    assert!(client.api_versions(Some(2)).await.is_err());
    assert!(!client.current_cluster().await.nodes.contains_key(&2));
}

/// A Metadata request to an unresponsive broker could otherwise delay heartbeats beyond the session
/// timeout.
#[tokio::test]
async fn requests_to_a_known_coordinator_do_not_wait_for_metadata() {
    let cluster = Cluster::start(1).unwrap();
    let config = ClientConfig::default();
    let mut settings = ClientSettings::new(&cluster.bootstrap_servers(), &config).unwrap();
    settings.metadata_age = std::time::Duration::ZERO;
    let client = Arc::new(Client::connect(settings).await.unwrap());

    let topic = NewTopic {
        name: "t".to_owned(),
        ..NewTopic::default()
    };
    client.create_topic(&topic, false).await.unwrap();

    let subscription = Subscription::Topics {
        names: vec![topic.name],
        create: false,
    };
    let settings = ConsumerSettings::new(&config).unwrap();
    let mut consumer =
        GroupConsumer::new(client, settings, &config, Some("g"), subscription).unwrap();
    assert!(matches!(
        consumer.next().await,
        Ok(ConsumerEvent::Assigned(_))
    ));

    // The fault stays pending unless the commit sends a Metadata request.
    cluster.inject(Fault::drop_request("Metadata")).unwrap();
    let offsets = BTreeMap::from([(TopicPartition::new("t", 0), OffsetAndEpoch::new(0, -1))]);
    consumer.commit(offsets).await.unwrap();
    assert_eq!(cluster.pending_faults(), 1);
}

#[tokio::test]
async fn a_consumer_keeps_its_partitions_if_the_response_with_an_assignment_is_lost() {
    let cluster = Cluster::start(1).unwrap();
    let mut config = ClientConfig::default();
    config.set("group.protocol", "consumer");
    let settings = ClientSettings::new(&cluster.bootstrap_servers(), &config).unwrap();
    let client = Arc::new(Client::connect(settings).await.unwrap());

    let topic = NewTopic {
        name: "t".to_owned(),
        ..NewTopic::default()
    };
    client.create_topic(&topic, false).await.unwrap();

    let subscription = Subscription::Topics {
        names: vec!["t".to_owned()],
        create: false,
    };
    let settings = ConsumerSettings::new(&config).unwrap();
    let mut consumer =
        GroupConsumer::new(client.clone(), settings, &config, Some("g"), subscription).unwrap();
    assert!(matches!(
        consumer.next().await,
        Ok(ConsumerEvent::Assigned(_))
    ));

    let more = NewPartitions {
        topic: "t".to_owned(),
        total: 2,
        ..NewPartitions::default()
    };
    client.add_partitions(&[more], false).await.unwrap();
    cluster
        .inject(Fault::drop_response("ConsumerGroupHeartbeat"))
        .unwrap();
    assert!(
        matches!(consumer.next().await, Ok(ConsumerEvent::Assigned(added)) if added.len() == 1)
    );
}

#[tokio::test]
async fn a_retry_does_not_delete_a_group_twice() {
    let cluster = Cluster::start_with(2, &[("offsets.topic.num.partitions", "2")]).unwrap();
    let config = ClientConfig::default();
    let settings = ClientSettings::new(&cluster.bootstrap_servers(), &config).unwrap();
    let client = Client::connect(settings).await.unwrap();
    let topic = NewTopic {
        name: "t".to_owned(),
        ..NewTopic::default()
    };
    client.create_topic(&topic, false).await.unwrap();

    // Each broker coordinates one of the groups.
    let groups = ["a", "b"];
    let offsets = BTreeMap::from([(TopicPartition::new("t", 0), 0)]);
    for group in groups {
        client.commit_offsets(group, &offsets).await.unwrap();
    }

    // Broker 1 has deleted its group when the request to broker 2 fails.
    cluster
        .inject(Fault::drop_request("DeleteGroups").on_broker(2))
        .unwrap();
    let results = client.delete_groups(&groups).await.unwrap();

    assert_eq!(cluster.pending_faults(), 0);
    for group in groups {
        assert!(results[group].is_ok(), "{results:?}");
    }
}
