//! A node of Apache Kafka 3.5 with the oldest supported `metadata.version`.

use super::{Archive, assert_intact, consume, tool};
use crate::cluster::{create, free_address, read, until, write};
use crate::groups::fetch_offset;

#[test]
fn the_node_serves_its_data_and_can_be_upgraded() {
    let archive = Archive::unpack("kraft-3.3");
    let at = free_address();
    let mut node = archive.start(
        "server.properties",
        &[
            ("log.dirs", &archive.path("data")),
            (
                "listeners",
                &format!("PLAINTEXT://127.0.0.1:0,CONTROLLER://{at}"),
            ),
            ("controller.quorum.voters", &format!("1@{at}")),
        ],
    );

    assert!(tool(&node, "kafka-features describe").contains("FinalizedVersionLevel: 3.3-IV3"));
    assert_intact(&node);

    for topic in ["plain", "old-key", "small-segments", "twice"] {
        assert_eq!(consume(&node, topic, 60).len(), 60, "{topic}");
    }
    let committed = consume(&node, "txn", 2);
    assert!(
        committed[0].contains("Offset:0") && committed[1].contains("Offset:4"),
        "{committed:?}"
    );
    assert_eq!(fetch_offset(&mut node.client(), 8, "g", "plain"), (1, 0));
    assert!(tool(&node, "kafka-acls --list").contains("patternType=PREFIXED"));

    for topic in ["old-key", "twice"] {
        tool(
            &node,
            &format!("kafka-configs --alter --topic {topic} --add-config retention.bytes=-1"),
        );
    }

    let topic = create(&mut node.client(), "new", &[1]);
    write(&node, &topic, "before");

    tool(&node, "kafka-features upgrade --release-version 4.4");
    node.restart();
    write(&node, &topic, "after");
    until("both records are committed", || {
        read(&node, &topic) == ["before", "after"]
    });

    assert_eq!(consume(&node, "plain", 60).len(), 60);
}
