//! Tests of Protobuf records without a schema registry.

use serde_json::json;

use super::records::{apply_twice, export, search};
use super::{Browser, HERE, produce};
use crate::node::Node;
use crate::records::{batch, create_topic};

/// Descriptor set of `syntax = "proto3"; package p; message M { int32 id = 1; }`.
const SET: &[u8] = b"\x0a\x1f\x0a\x01a\x12\x01p\x22\x0f\x0a\x01M\
                     \x12\x0a\x0a\x02id\x18\x01\x20\x01\x28\x05\x62\x06proto3";

#[test]
fn configured_topics_are_decoded_and_encoded_with_the_descriptor_set() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, SET).unwrap();
    let node = Node::start_with(&[
        HERE,
        (
            "ottla.console.protobuf.descriptor.set",
            file.path().to_str().unwrap(),
        ),
        (
            "ottla.console.protobuf.value.types",
            "orders-new:p.Missing,orders-*:p.M",
        ),
    ]);
    let mut page = Browser::open(&node);
    for name in ["orders-eu", "orders-new", "other"] {
        let topic = create_topic(&mut node.client(), name);
        produce(&mut node.client(), &topic, batch(&["\x08\x07", "text"]));
    }

    let (found, progress) = search(
        &page,
        &json!({"topic": "orders-eu", "filter": "value.id == 7"}),
    );
    assert_eq!(
        json!([found, progress["undecodable"]]),
        json!([[r#"{"id":7}"#], "1"])
    );
    assert!(export(&page, "orders-eu", "decoded_json")[0].contains(r#"{"id":7}"#));

    // Without a usable message type, the Protobuf value is shown in Base64.
    for topic in ["orders-new", "other"] {
        assert_eq!(search(&page, &json!({"topic": topic})).0, ["text", "CAc="]);
    }

    let record = |topic: &str, text: &str| {
        json!({
            "topic": topic,
            "key": {"text": "k"},
            "value": {"text": text},
        })
    };
    apply_twice(
        &node,
        &mut page,
        "produce-record",
        &record("orders-eu", r#"{"id":9}"#),
        "",
    );
    let as_bytes =
        json!({"topic": "orders-eu", "filter": r#"key == "k""#, "value_encoding": "bytes"});
    assert_eq!(search(&page, &as_bytes).0, ["CAk="; 2]);

    for (topic, error) in [
        ("orders-eu", "400 invalid_request"),
        ("orders-new", "503 unavailable"),
    ] {
        let response = page.change("produce-record/preview", &record(topic, r#"{"id":true}"#));
        assert_eq!(response.error(), error);
    }
}
