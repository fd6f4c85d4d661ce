//! Tests of expressions, text search, and the classification of input.

use ottla_storage::batch::{BatchBuilder, BatchOptions, records};

use super::*;

const ORDER: &str = concat!(
    r#" {"id": 9007199254740993, "big": 123456789012345678901234567890, "#,
    r#""price": 1.10, "paid": true,
    "note": null, "long": "17", "customer": {"name": "M\u00fcller", "a-b": -5}, "#,
    r#""tags": ["new", 2, [3]]} "#,
);

fn record(key: Option<&[u8]>, value: &[u8]) -> Record {
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset: 40,
        ..BatchOptions::default()
    });
    let headers: [(&[u8], Option<&[u8]>); 4] = [
        (b"source", Some(b"app")),
        (b"source", Some(b"Web")),
        (b"retries", Some(b"3")),
        (b"empty", None),
    ];
    builder.append(1000, key, Some(value), &headers);

    records(&builder.build(), usize::MAX)
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
}

/// Returns `None` if neither the expression nor its negation matches.
fn evaluate(source: &str, record: &Record) -> Option<bool> {
    let matches = |source: &str| {
        source
            .parse::<Expression>()
            .expect(source)
            .matches(2, record)
    };
    let is_true = matches(source);
    let is_false = matches(&format!("!({source})"));
    (is_true != is_false).then_some(is_true)
}

fn assert_all(sources: &[&str], expected: Option<bool>) {
    let record = record(Some(b"17"), ORDER.as_bytes());
    for source in sources {
        assert_eq!(evaluate(source, &record), expected, "{source}");
    }
}

#[test]
fn true_expressions_match() {
    let sources = [
        "value.id == 9007199254740993 && value.id > 9007199254740992",
        "value.big < 123456789012345678901234567891",
        "value.price == 1.1 && value.price == 11e-1 && value.price >= 1 && value.price <= 1.1",
        "value.paid && value.note == null && value.id != null",
        "value.customer.name == 'Müller' && size(value.customer.name) == 6",
        r#"value["customer"]['a-b'] < -4.5 && value.tags[2][0] == 3"#,
        "value.tags == ['new', 2, [3]] && value.tags.size() == 3 && 2 in value.tags && 'id' in \
         value",
        "key == 17 && key == '17' && key in [1, 17,] && size(key) == 2 && int(value.long) == key",
        "headers.source == 'Web' && headers['retries'] > 2 && headers.empty == null && 'empty' in \
         headers",
        "partition == 2 && offset == 40 && timestamp == 1000",
        "has(value.note) && !has(value.none) && !has(value.none.deeper)",
        concat!(
            r"value.contains('price') && value.customer.name.startsWith('M\u00fc') ",
            "&& key.endsWith('7')",
        ),
        r"value.customer.name.matches(r'(?i)^m\w+R$')",
        "value.none == 1 || true",
        "true || false && false",
    ];
    assert_all(&sources, Some(true));
}

#[test]
fn false_expressions_match_if_negated() {
    let sources = [
        "value.id == 9007199254740992",
        "value.tags == ['new', 2]",
        "value.tags == ['new', 2, [3], 4]",
        "'old' in value.tags || 'none' in headers || partition in []",
        "value.customer.name.contains('müller')",
        "value.none == 1 && false",
    ];
    assert_all(&sources, Some(false));
}

#[test]
fn missing_fields_and_type_mismatches_never_match() {
    let sources = [
        "value.none == 1",
        "value.none != 1",
        "value.long == 17",
        "value.id != 'a'",
        "value.id in ['a']",
        "value.tags[3] == 1 || false",
        "value.tags[-1] == 1 && true",
        "value.id.contains('9')",
        "int(value.price) == 1",
        "key.id == 1",
    ];
    assert_all(&sources, None);
}

#[test]
fn data_is_read_as_text_or_json() {
    let binary = record(Some(br#""a\"b""#), b"\xff\0text");
    assert_eq!(
        evaluate(r#"key == 'a"b' && value.endsWith('text')"#, &binary),
        Some(true)
    );

    let truncated = record(None, br#"{"id": 1, "#);
    assert_eq!(evaluate("key == null", &truncated), Some(true));
    assert_eq!(evaluate("value.id == 1", &truncated), None);
}

#[test]
fn numbers_are_ordered_exactly() {
    let ascending = [
        "-1e99999999999999999999",
        "-10",
        "-9.99",
        "-0.01",
        "0",
        "1e-400",
        "0.05",
        "0.5",
        "1",
        "1.000000000000000000001",
        "10",
        "10.5",
        "100",
        "18446744073709551616",
        "1e400",
    ];
    for (i, left) in ascending.iter().enumerate() {
        for (j, right) in ascending.iter().enumerate() {
            assert_eq!(number::compare(left, right), i.cmp(&j), "{left} {right}");
        }
    }

    for (left, right) in [
        ("-0.0", "0e5"),
        ("100", "1E+2"),
        ("0.012", "12e-3"),
        ("10.50", "1.05e1"),
    ] {
        assert!(number::compare(left, right).is_eq(), "{left} {right}");
    }
}

#[test]
fn errors_have_a_column() {
    for (source, expected) in [
        ("value.ü = 1", "column 9: expected == instead of ="),
        ("valeu.id == 1", "column 1: unknown name valeu"),
        ("value.id ==", "column 12: expected a value"),
        ("key == 'a", "column 8: this string has no closing quote"),
        ("key == 1 and true", "column 10: expected an operator"),
        ("offset && true", "column 8: expected a comparison"),
        ("key.lower()", "column 5: unknown method lower"),
        ("has(key)", "column 1: has needs a field"),
        (
            "key.matches('(')",
            "column 13: invalid regular expression: unclosed group",
        ),
        (
            "key.matches(value)",
            "column 13: expected a regular expression",
        ),
        ("offset == 1x", "column 11: invalid number"),
    ] {
        let error = source.parse::<Expression>().unwrap_err().to_string();
        assert!(error.starts_with(expected), "{source}: {error}");
    }
}

#[test]
fn hostile_expressions_are_refused() {
    let nested = |depth: usize| format!("{}true{}", "(".repeat(depth), ")".repeat(depth));
    assert!(nested(32).parse::<Expression>().is_ok());

    for (source, expected) in [
        (nested(10_000), "4096 bytes"),
        (nested(33), "32 levels"),
        ("[".repeat(4000), "32 levels"),
        ("!".repeat(4000), "32 levels"),
        ("size(".repeat(800), "32 levels"),
        (format!("value{}", ".a".repeat(2000)), "32 levels"),
        (
            "key.matches('((a{100}){100}){100}')".to_owned(),
            "size limit",
        ),
        (
            "key.matches('[ab]*a[ab]{5000}c')".to_owned(),
            "300 characters",
        ),
        (
            ["key.matches('(ab?){100}')"; 2].join("||"),
            "300 characters",
        ),
        (["key.matches('a')"; 9].join("||"), "8 regular expressions"),
    ] {
        let error = source.parse::<Expression>().unwrap_err();
        assert!(error.message.contains(expected), "{error}");
    }
}

/// With backtracking, recursion or quadratic time, this test would not end or would overflow the
/// stack.
#[test]
fn hostile_records_are_harmless() {
    let letters = record(None, ("a".repeat(1 << 20) + "b").as_bytes());
    assert_eq!(evaluate("value.matches('(a+)+$')", &letters), Some(false));

    let deep = "[".repeat(500_000) + &"]".repeat(500_000);
    assert_eq!(
        evaluate("size(value[0][0]) == 1", &record(None, deep.as_bytes())),
        Some(true)
    );

    let wide = format!(
        r#"{{"a": {}, "b": [{}1]}}"#,
        "1".repeat(500_000),
        "1,".repeat(250_000)
    );
    assert_eq!(
        evaluate("value.a in value.b", &record(None, wide.as_bytes())),
        None
    );
}

#[test]
fn text_is_found_in_all_parts_and_in_escaped_json() {
    let record = record(
        Some("\u{0}ÄRGER a.c".as_bytes()),
        br#"{"a":"M\u00FCller \"x\" a\/b \ud83d\ude00"}"#,
    );
    let is_found = |text: &str| TextSearch::new(text).unwrap().matches(&record);

    for text in [
        "ärger",
        "MÜLLER",
        "wEB",
        "RETRIES",
        "a.c",
        r#"r "x" a/b 😀"#,
    ] {
        assert!(is_found(text), "{text}");
    }

    for text in [
        "muller",
        "a.b",
        "webs",
        &"ü".repeat(FILTER_BYTES_MAX / 2),
        &"<".repeat(FILTER_BYTES_MAX),
    ] {
        assert!(!is_found(text), "{text}");
    }
}

#[test]
fn input_is_classified() {
    let assert_kind = |expected: &str, inputs: &[&str]| {
        for input in inputs {
            let kind = match Filter::parse(input) {
                Ok(Filter::All) => "all",
                Ok(Filter::Text(_)) => "text",
                Ok(Filter::Expression(_)) => "expression",
                Err(_) => "error",
            };
            assert_eq!(kind, expected, "{input}");
        }
    };

    assert_kind("all", &["", "  "]);
    assert_kind(
        "expression",
        &[
            "value.id == 17",
            " 5 < offset",
            "'a' in headers",
            "!value.paid",
        ],
    );

    let texts = [
        "17",
        "true",
        "value",
        "key lime",
        "value in use",
        "order-17",
        "a@example.com",
        "YWJjZA==",
        "level=error",
        "it's",
        "<b>",
        "PID|||1",
        r#""id":17"#,
        r#"{"a": "b && c"}"#,
        r#""value.id = 17""#,
        r#""a && b""#,
    ];
    assert_kind("text", &texts);

    let mistakes = [
        "value.id = 17",
        "valeu.id == 17",
        "value.id ==",
        "value.id",
        "ofset > 5",
        "key == abc",
        "Value.id>1",
        "header['a'] == 'b'",
        "has(value.id",
        "valeu.contains('a')",
        "'a' in header",
        "partition in (1)",
        "a && b",
    ];
    assert_kind("error", &mistakes);
}

#[test]
fn quotes_are_only_searched_in_fragments_of_json() {
    let is_found = |input: &str, value: &str| {
        Filter::parse(input)
            .unwrap()
            .matches(0, &record(None, value.as_bytes()))
    };
    assert!(is_found(r#""key=1""#, "a key=1"));
    assert!(is_found(r#""a":"b""#, r#"{"a":"b"}"#));
    assert!(!is_found(r#""a":"b""#, r#"{"a":"bc"}"#));
}
