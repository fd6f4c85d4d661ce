//! Tests of detection, of forced encodings, and of the schema cache.

use ottla_config::ClientConfig;
use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::FileDescriptorSet;

use super::*;
use crate::DescriptorSet;
use crate::test_registry::TestRegistry;

static DETECT: &DecodeOptions = &DecodeOptions {
    encoding: None,
    message: None,
};

fn key(data: &[u8]) -> Payload<'_> {
    Payload {
        topic: "t",
        data,
        is_key: true,
        key: Some(data),
        schema_header: None,
    }
}

fn forced(encoding: Encoding) -> DecodeOptions {
    DecodeOptions {
        encoding: Some(encoding),
        message: None,
    }
}

fn json(text: &str) -> Content<'_> {
    Content::Json(text.into())
}

fn without_registry<'a>(payload: &Payload<'a>, options: &DecodeOptions) -> Decoded<'a> {
    Decoder::default()
        .decode_cached(payload, options)
        .expect("no schema is loaded")
}

#[test]
fn encodings_are_detected() {
    let assert_detected = |data: &[u8], encoding: Encoding, content: Content<'_>| {
        assert_eq!(
            without_registry(&key(data), DETECT),
            Decoded::new(encoding, content)
        );
    };

    assert_detected(br#"{"a": 1.10}"#, Encoding::Json, json(r#"{"a": 1.10}"#));
    assert_detected(b"\xef\xbb\xbf[1]", Encoding::Json, json("[1]"));
    assert_detected(
        b"M\xfcller",
        Encoding::Latin1,
        Content::Text("Müller".into()),
    );
    for text in ["", "1234", "\x1b[31mfailed", "{größe\n"] {
        assert_detected(text.as_bytes(), Encoding::Text, Content::Text(text.into()));
    }

    let packed = b"\x82\xa1a\xcf\xff\xff\xff\xff\xff\xff\xff\xff\x07\x91\xc4\x01\xff";
    assert_detected(
        packed,
        Encoding::MessagePack,
        json(r#"{"a":18446744073709551615,"7":["/w=="]}"#),
    );
    for array in [&b"\x92"[..], b"\xdc\0\x02", b"\xdd\0\0\0\x02"] {
        for map in [&b"\x81"[..], b"\xde\0\x01", b"\xdf\0\0\0\x01"] {
            let data = [array, map, b"\xa1a\x90\x80"].concat();
            assert_detected(&data, Encoding::MessagePack, json(r#"[{"a":[]},{}]"#));
        }
    }

    assert_detected(&(-2_i32).to_be_bytes(), Encoding::Int32, json("-2"));
    assert_detected(
        &i64::MAX.to_be_bytes(),
        Encoding::Int64,
        json("9223372036854775807"),
    );

    let uuid = "67e55044-10b1-426f-9247-bb680e5fe0c8";
    let bytes = Uuid::parse_str(uuid).unwrap().into_bytes();
    assert_detected(&bytes, Encoding::Uuid, Content::Text(uuid.into()));
    assert_detected(&[0xff; 16], Encoding::Bytes, Content::Bytes(&[0xff; 16]));
}

#[test]
fn a_forced_encoding_is_used_or_gives_a_reason() {
    let number = without_registry(&key(b"1234"), &forced(Encoding::Int32));
    assert_eq!(number.content, json("825373492"));

    let deep = vec![0x91; 100_000];
    let cases: [(Encoding, &[u8]); 8] = [
        (Encoding::Registry, b"text"),
        (Encoding::Json, b"{"),
        (Encoding::Text, b"\xff"),
        (Encoding::Int64, b"1234"),
        (Encoding::Protobuf, b""),
        (Encoding::ConsumerOffsets, b"\0\x01\x7f\xff"),
        (Encoding::MessagePack, b"\xdd\x7f\xff\xff\xff\xc0"),
        (Encoding::MessagePack, &deep),
    ];

    for (encoding, data) in cases {
        let decoded = without_registry(&key(data), &forced(encoding));
        assert!(
            decoded.content == Content::Bytes(data) && decoded.problem.is_some(),
            "{encoding:?}"
        );
    }
}

#[test]
fn protobuf_is_decoded_with_a_descriptor_set() {
    let file = protox_parse::parse(
        "a.proto",
        "syntax = 'proto3'; package p; message M { int64 big_id = 1; }",
    );
    let set = FileDescriptorSet {
        file: vec![file.unwrap()],
    }
    .encode_to_vec();
    let set = DescriptorSet::parse(&set).unwrap();
    let options = DecodeOptions {
        encoding: Some(Encoding::Protobuf),
        message: Some(set.message("p.M").unwrap()),
    };

    assert_eq!(
        without_registry(&key(&[8, 7]), &options).content,
        json(r#"{"bigId":"7"}"#)
    );

    assert!(set.message("p.Other").is_err());
    assert!(DescriptorSet::parse(&[0xff]).is_err());
}

#[test]
fn committed_offsets_are_detected_by_their_topic() {
    let offset_key = Payload {
        topic: CONSUMER_OFFSETS,
        ..key(b"\0\x01\0\x01g\0\x01t\0\0\0\x02")
    };
    let value = [&[0, 0][..], &42_i64.to_be_bytes(), &[0; 10]].concat();
    let offset = Payload {
        data: &value,
        is_key: false,
        ..offset_key.clone()
    };

    for (payload, part) in [(offset_key, r#""group":"g""#), (offset, r#""offset":42"#)] {
        let decoded = without_registry(&payload, DETECT);
        assert!(
            matches!(&decoded.content, Content::Json(json) if json.contains(part)),
            "{decoded:?}"
        );
    }
}

#[tokio::test]
async fn binary_keys_are_not_silently_taken_for_avro() {
    let server = TestRegistry::start(&[("/schemas/ids/1", r#"{"schema":"\"string\""}"#)]);
    let decoder = Decoder::new(Some(Arc::new(server.client())));

    // Both an Avro string with schema 1 and a 64-bit integer.
    let ambiguous = key(b"\0\0\0\0\x01\x04hi");
    assert_eq!(decoder.decode_cached(&ambiguous, DETECT), None);
    let decoded = decoder.decode(&ambiguous, DETECT).await;
    assert_eq!(
        (&decoded.content, decoded.alternative),
        (&json(r#""hi""#), Some(Encoding::Int64))
    );
    assert_eq!(
        decoded.schema.as_ref().map(|schema| &schema.id),
        Some(&SchemaId::Number(1))
    );

    assert_eq!(decoder.decode_cached(&ambiguous, DETECT), Some(decoded));
    assert_eq!(server.paths().len(), 1);

    let number = decoder.decode(&ambiguous, &forced(Encoding::Int64)).await;
    assert_eq!(number.encoding, Encoding::Int64);
    for number in [7_i64, 1 << 24, 2 << 24] {
        let data = number.to_be_bytes();
        assert_eq!(
            decoder.decode(&key(&data), DETECT).await.content,
            json(&number.to_string())
        );
    }

    let damaged = decoder.decode(&key(b"\0\0\0\0\x01\x04h"), DETECT).await;
    assert!(
        damaged
            .problem
            .is_some_and(|problem| problem.starts_with("schema 1: "))
    );
}

#[tokio::test]
async fn an_unavailable_registry_is_reported_and_not_cached() {
    let registry = Registry::open(Some("127.0.0.1:1"), &ClientConfig::default()).unwrap();
    let decoder = Arc::new(Decoder::new(Some(Arc::new(registry))));

    let shared = decoder.clone();
    let payload = key(b"\0\0\0\0\x01\x04hi");
    let copy = payload.clone();
    let decoded = tokio::spawn(async move { shared.decode(&copy, DETECT).await });

    let problem = decoded.await.unwrap().problem.expect("a reason");
    assert!(problem.starts_with("failed to read schema 1"), "{problem}");
    assert_eq!(decoder.decode_cached(&payload, DETECT), None);
}
