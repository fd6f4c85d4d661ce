//! Tests of the partitions to which `ottla produce` writes keys.

use super::start;

/// Of six partitions, the Java client selects 4 for the key `a`, and librdkafka selects 3.
#[test]
fn existing_records_do_not_change_the_partitioner() {
    let (_node, ottla) = start();
    ottla.create("-p 6 -c cleanup.policy=compact");
    ottla.ok("produce t -k a -p 3 first");

    ottla.produce_json("", r#"{"key": "a", "value": "java"}"#);
    assert_eq!(ottla.ok("consume t -e -p 4"), "java\n");

    ottla.produce_json(
        "--partitioner crc32",
        r#"{"key": "a", "value": "librdkafka"}"#,
    );
    assert_eq!(ottla.ok("consume t -e -p 3"), "first\nlibrdkafka\n");

    let warning = |options: &str| {
        let producer = ottla.spawn(&format!("produce t -k a --tombstone {options}"));
        let (_, _, error) = producer.finish();
        error
    };
    assert!(warning("").contains("--partitioner"));
    assert!(!warning("--partitioner murmur2").contains("warning"));
}
