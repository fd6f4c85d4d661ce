//! Records that librdkafka produces and consumes with each codec.

use std::collections::BTreeSet;
use std::fs;

use bytes::Buf;
use ottla_testing::Cluster;
use rdkafka::message::{Header, Headers, OwnedHeaders};
use rdkafka::producer::BaseRecord;
use rdkafka::{Message, Timestamp};

use super::{TOPIC, cluster_with_topic, flush, producer, read_partition};

const RECORDS: i64 = 100;

#[test]
fn uncompressed_records_are_read_as_written() {
    round_trip("none", 0);
}

#[test]
fn gzip_records_are_read_as_written() {
    round_trip("gzip", 1);
}

#[test]
fn snappy_records_are_read_as_written() {
    round_trip("snappy", 2);
}

#[test]
fn lz4_records_are_read_as_written() {
    round_trip("lz4", 3);
}

#[test]
fn zstd_records_are_read_as_written() {
    round_trip("zstd", 4);
}

fn round_trip(codec: &str, codec_id: u8) {
    let cluster = cluster_with_topic(1, 1);
    let settings = [
        ("compression.type", codec),
        ("batch.num.messages", "30"),
        ("enable.idempotence", "true"),
    ];
    let producer = producer(&cluster, &settings);

    let start_ms = rdkafka::util::current_time_millis();
    let key = |offset: i64| format!("key {offset}");
    // librdkafka sends a batch uncompressed if compression does not make it smaller.
    let value = |offset: i64| format!("value {offset} ").repeat(100);
    let header = Header {
        key: "source",
        value: Some("test"),
    };

    for offset in 0..RECORDS {
        let key = key(offset);
        let value = value(offset);
        let record = BaseRecord::to(TOPIC)
            .key(&key)
            .payload(&value)
            .timestamp(start_ms + offset)
            .headers(OwnedHeaders::new().insert(header.clone()));
        producer.send(record).unwrap();
    }
    flush(&producer);
    assert_eq!(stored_codecs(&cluster), BTreeSet::from([codec_id]));

    let records = read_partition(&cluster, &[]);
    assert!(records.iter().map(Message::offset).eq(0..RECORDS));
    for record in records {
        let offset = record.offset();
        assert_eq!(record.key(), Some(key(offset).as_bytes()));
        assert_eq!(record.payload(), Some(value(offset).as_bytes()));
        assert_eq!(record.timestamp(), Timestamp::CreateTime(start_ms + offset));
        assert_eq!(record.headers().unwrap().get_as::<str>(0).unwrap(), header);
    }
}

/// Returns the codec ids in the attributes of the batches on disk.
fn stored_codecs(cluster: &Cluster) -> BTreeSet<u8> {
    let path = format!("node-1/{TOPIC}-0/00000000000000000000.log");
    let segment = fs::read(cluster.data_dir().join(path)).unwrap();

    let mut rest = segment.as_slice();
    let mut codecs = BTreeSet::new();
    while rest.has_remaining() {
        let _base_offset = rest.get_i64();
        let length = rest.get_u32();
        // The leader epoch, the magic byte and the checksum precede the two bytes of the
        // attributes.
        codecs.insert(rest[10] & 0b111);
        rest.advance(length as usize);
    }
    codecs
}
