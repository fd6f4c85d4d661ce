//! Producers and consumers that run while their topic changes, and the positions at which consumers
//! start.

use super::{start, wait_until};
use crate::program;

#[test]
fn a_running_producer_and_consumer_use_new_partitions() {
    let (_node, ottla) = start();
    ottla.create("-p 1");
    let mut producer = ottla.spawn("produce t -K : -X metadata.max.age.ms=100");
    let mut consumer = ottla
        .spawn("consume t -g g -f %s\\n -X metadata.max.age.ms=100 -X heartbeat.interval.ms=100");
    producer.write("key:first\n");
    assert_eq!(consumer.read_line(), "first\n");

    ottla.ok("topic alter t --partitions 8");
    wait_until(|| ottla.succeeds("consume t -p 7 -e"));
    ottla.ok("produce t -k key new-producer");
    let partition = ottla.ok("consume t -e --value new-producer -f %p");
    assert_ne!(partition, "0");
    assert_eq!(consumer.read_line(), "new-producer\n");

    wait_until(|| {
        producer.write("key:old-producer\n");
        ottla
            .ok(&format!("consume t -e -p {partition}"))
            .contains("old-producer")
    });
    assert_eq!(producer.finish().0, Some(0));
}

#[test]
fn a_producer_finds_a_new_partition_that_a_record_names() {
    let (_node, ottla) = start();
    ottla.create("-p 1");
    let mut producer = ottla.spawn("produce t --json --keep-partitions");
    producer.write("{\"value\":\"a\",\"partition\":0}\n");
    ottla.ok("consume t -n 1");

    ottla.ok("topic alter t --partitions 2");
    wait_until(|| ottla.succeeds("consume t -p 1 -e"));
    producer.write("{\"value\":\"b\",\"partition\":1}\n");
    assert_eq!(producer.finish().0, Some(0));
    assert_eq!(ottla.ok("consume t -p 1 -e"), "b\n");
}

#[test]
fn a_consumer_starts_at_a_duration_before_now() {
    let (_node, ottla) = start();
    ottla.create("-p 1 -c retention.ms=-1");
    ottla.produce_json(
        "",
        "{\"value\":\"old\",\"timestamp\":1}\n{\"value\":\"new\"}\n",
    );

    let arguments = format!(
        "kafka-console-consumer --bootstrap-server {} --topic t --group g --max-messages 1 \
         --timeout-ms 60000 --command-property auto.offset.reset=by_duration:PT1H",
        ottla.0
    );
    let mut consumer = program::ottla();
    let output = consumer
        .args(arguments.split(' '))
        .output()
        .expect("the binary runs");
    assert_eq!(output.stdout, b"new\n", "{output:?}");

    assert_eq!(ottla.ok("consume t -g other --from 1h -e"), "new\n");
}

#[test]
fn a_member_exits_at_an_end_without_a_record() {
    let (_node, ottla) = start();
    ottla.create("-p 2");
    assert_eq!(ottla.ok("consume t -g empty -e"), "");

    ottla.ok("produce t -p 0 --transactional a");
    wait_until(|| ottla.ok("consume t -e") == "a\n");
    ottla.ok("group seek marker -t t:0 --to 1 -y");
    assert_eq!(ottla.ok("consume t -g marker -e"), "");
}
