//! Administration with librdkafka: topics, partitions, records, configurations and groups.

use rdkafka::Offset;
use rdkafka::admin::{
    AlterConfig, ConfigSource, NewPartitions, NewTopic, ResourceSpecifier, TopicReplication,
};
use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::error::RDKafkaErrorCode;

use super::{
    GROUP, TIMEOUT, TOPIC, admin, admin_options, block_on, cluster_with_topic, consumer,
    first_partition_at, flush, leaders, poll, producer, read_numbers, send, until,
};

#[test]
fn a_topic_is_created_extended_and_deleted() {
    let cluster = cluster_with_topic(1, 2);
    let admin = admin(&cluster);
    let options = admin_options();
    let failed = |code| [Err((TOPIC.to_owned(), code))];
    assert_eq!(leaders(&admin), [1, 1]);

    let duplicate = NewTopic::new(TOPIC, 1, TopicReplication::Fixed(1));
    let created = block_on(admin.create_topics([&duplicate], &options));
    assert_eq!(
        created.unwrap(),
        failed(RDKafkaErrorCode::TopicAlreadyExists)
    );

    let resize =
        |count| block_on(admin.create_partitions([&NewPartitions::new(TOPIC, count)], &options));
    assert_eq!(resize(3).unwrap(), [Ok(TOPIC.to_owned())]);
    until("the topic has three partitions", || {
        leaders(&admin) == [1, 1, 1]
    });
    assert_eq!(
        resize(1).unwrap(),
        failed(RDKafkaErrorCode::InvalidPartitions)
    );

    let delete = || block_on(admin.delete_topics(&[TOPIC], &options));
    assert_eq!(delete().unwrap(), [Ok(TOPIC.to_owned())]);
    until("the topic is deleted", || leaders(&admin).is_empty());
    assert_eq!(
        delete().unwrap(),
        failed(RDKafkaErrorCode::UnknownTopicOrPartition)
    );
}

#[test]
fn deleted_records_are_not_read() {
    let cluster = cluster_with_topic(1, 1);
    let producer = producer(&cluster, &[("enable.idempotence", "true")]);
    send(&producer, 0, 0..5);
    flush(&producer);

    let admin = admin(&cluster);
    let before = first_partition_at(Offset::Offset(3));
    let start_offsets = block_on(admin.delete_records(&before, &admin_options()));

    assert_eq!(start_offsets.unwrap().to_topic_map(), before.to_topic_map());
    assert_eq!(read_numbers(&cluster, &[]), [3, 4]);
}

#[test]
fn the_configuration_of_a_topic_is_validated_and_changed() {
    const KEY: &str = "retention.ms";
    let cluster = cluster_with_topic(1, 1);
    let admin = admin(&cluster);
    let options = admin_options();
    let describe = || {
        let described =
            block_on(admin.describe_configs([&ResourceSpecifier::Topic(TOPIC)], &options));
        let entries = described.unwrap().remove(0).unwrap().entries;
        let entry = entries.into_iter().find(|entry| entry.name == KEY).unwrap();
        (entry.value.unwrap(), entry.source)
    };
    assert_eq!(describe(), ("604800000".to_owned(), ConfigSource::Default));

    // rdkafka drops the error of a resource in an AlterConfigs response, so the validation is
    // tested with CreateTopics.
    let invalid = NewTopic::new("invalid", 1, TopicReplication::Fixed(1)).set(KEY, "soon");
    let created = block_on(admin.create_topics([&invalid], &options)).unwrap();
    assert_eq!(
        created,
        [Err(("invalid".to_owned(), RDKafkaErrorCode::InvalidConfig))]
    );

    let change = AlterConfig::new(ResourceSpecifier::Topic(TOPIC)).set(KEY, "60000");
    block_on(admin.alter_configs([&change], &options)).unwrap();
    until("the broker has the new value", || {
        describe() == ("60000".to_owned(), ConfigSource::DynamicTopic)
    });
}

#[test]
fn a_group_is_described_and_can_be_deleted_when_it_is_empty() {
    let cluster = cluster_with_topic(1, 1);
    let admin = admin(&cluster);
    let member = consumer(
        &cluster,
        &[("client.id", "invoices"), ("group.protocol", "classic")],
    );
    member.subscribe(&[TOPIC]).unwrap();
    until("the member has the partition", || {
        poll(&member);
        member.assignment().unwrap().count() == 1
    });
    member
        .commit(&first_partition_at(Offset::Offset(0)), CommitMode::Sync)
        .unwrap();

    let list = || admin.inner().fetch_group_list(None, TIMEOUT).unwrap();
    let listed = list();
    let [group] = listed.groups() else {
        panic!("expected one group: {:?}", listed.groups());
    };
    assert_eq!((group.name(), group.state()), (GROUP, "Stable"));
    assert!(
        group
            .members()
            .iter()
            .map(|member| member.client_id())
            .eq(["invoices"])
    );

    let delete = || block_on(admin.delete_groups(&[GROUP], &admin_options())).unwrap();
    assert_eq!(
        delete(),
        [Err((GROUP.to_owned(), RDKafkaErrorCode::NonEmptyGroup))]
    );

    drop(member);
    until("the group is empty", || {
        list().groups()[0].state() == "Empty"
    });
    assert_eq!(delete(), [Ok(GROUP.to_owned())]);
    assert_eq!(
        delete(),
        [Err((GROUP.to_owned(), RDKafkaErrorCode::GroupIdNotFound))]
    );
}
