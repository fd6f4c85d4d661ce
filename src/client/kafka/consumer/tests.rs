//! Tests of the consumer without a broker.

use ottla_config::ClientConfig;

use super::*;
use crate::ClientSettings;

fn consumer() -> Consumer {
    let config = ClientConfig::default();
    let client = Client::new(ClientSettings::new("localhost:1", &config).expect("settings"));
    Consumer::new(
        Arc::new(client),
        ConsumerSettings::new(&config).expect("settings"),
    )
}

#[tokio::test]
async fn a_recreated_topic_is_read_from_its_start() {
    let mut consumer = consumer();
    let partition = TopicPartition::new("orders", 0);
    let mut seek_after = |ids: [u128; 2], stop| {
        consumer.assign(partition.clone(), Position::Offset(5), stop);
        let assigned = consumer.partitions.get_mut(&partition).expect("assigned");
        let result = ids
            .into_iter()
            .try_for_each(|id| assigned.set_topic_id("orders", Uuid::from_u128(id)));
        result.map(|()| assigned.seek)
    };

    assert_eq!(seek_after([7, 7], None), Ok(None));
    assert_eq!(seek_after([7, 8], None), Ok(Some(Position::Earliest)));
    assert!(seek_after([7, 8], Some(9)).is_err());
}

/// `look_up` can be cancelled after it has found the leaders but before it has resolved the
/// offsets.
#[tokio::test]
async fn partitions_are_not_fetched_before_their_offset_is_known() {
    let mut consumer = consumer();
    let partition = TopicPartition::new("orders", 0);
    consumer.assign(partition.clone(), Position::Latest, None);
    let assigned = consumer.partitions.get_mut(&partition).expect("assigned");
    assigned.leader = Some((1, 0));
    assert!(assigned.needs_lookup());

    consumer.is_fetch_due = true;
    consumer.start_fetches();
    let assigned = consumer.partitions.get(&partition).expect("assigned");
    assert!(assigned.leader.is_some() && assigned.in_flight.is_none());
}

#[tokio::test]
async fn the_position_returns_to_the_offset_at_which_the_logs_diverge() {
    let mut consumer = consumer();
    let partition = TopicPartition::new("orders", 0);
    consumer.assign(partition.clone(), Position::Offset(9), None);
    consumer
        .partitions
        .get_mut(&partition)
        .expect("assigned")
        .in_flight = Some(1);

    let mut data = PartitionData::default();
    data.diverging_epoch.epoch = 2;
    data.diverging_epoch.end_offset = 5;
    consumer
        .accept_partition(1, partition.clone(), data, 1)
        .expect("accepted");

    assert_eq!(consumer.positions()[&partition], OffsetAndEpoch::new(5, 2));
    assert_eq!(consumer.partitions[&partition].fetch_offset, 5);
}

/// The leader of the failed task stays busy, so the consumer would otherwise wait forever.
#[tokio::test]
#[should_panic(expected = "a bug in the fetch task")]
async fn a_panic_of_a_fetch_task_reaches_the_caller() {
    let mut consumer = consumer();
    consumer
        .fetches
        .spawn(async { panic!("a bug in the fetch task") });

    let _ = consumer.wait().await;
}
