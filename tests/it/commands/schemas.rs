//! `ottla produce` encodes with a schema registry, and `ottla consume` prints the same JSON.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};

use serde_json::json;

use super::start;

const ORDER: &str = concat!(
    r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"},
    {"name":"prices","type":{"type":"array","items":"#,
    r#"{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}}}]}"#,
);

/// Starts a stand-in for a schema registry with the subjects `t-value` and `name`. Returns its
/// address.
pub fn start_registry() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address");

    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let (status, subject, id, schema) = match head[0].split(' ').nth(1) {
                Some("/subjects/t-value/versions/latest" | "/schemas/ids/1") => {
                    (200, "t-value", 1, ORDER)
                }
                Some("/subjects/name/versions/1" | "/schemas/ids/2") => {
                    (200, "name", 2, r#""string""#)
                }
                _ => (404, "", 0, ""),
            };

            let body =
                json!({"subject": subject, "version": 1, "id": id, "schema": schema}).to_string();
            let _ = write!(
                stream,
                "HTTP/1.1 {status} Status\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            );
        }
    });
    address
}

/// Returns the option that selects a new stand-in.
fn registry() -> String {
    format!("--schema-registry {}", start_registry())
}

#[test]
fn json_is_encoded_with_the_schemas_of_the_registry() {
    let (_node, ottla) = start();
    ottla.create("");
    let registry = registry();

    let order = r#"{"id":9223372036854775807,"prices":[1.10]}"#;
    ottla.ok(&format!("produce t -k plain {order} {registry}"));
    ottla.ok(&format!(
        "produce t -k ann {order} {registry} --key-schema name@1"
    ));
    let lines = format!("{{\"key\":\"7\",\"value\":{order}}}\n{{\"value_base64\":\"eA==\"}}\n");
    ottla.produce_json(&format!("{registry} --key-schema 2"), &lines);

    assert_eq!(
        ottla.ok(&format!("consume t -c 3 -f %k=%s; {registry}")),
        format!(r#"plain={order};"ann"={order};"7"={order};"#)
    );
    assert_eq!(ottla.ok("consume t -e --from 3"), "x\n");
}

#[test]
fn invalid_values_and_missing_schemas_are_reported() {
    let (_node, ottla) = start();
    ottla.create("");
    let registry = registry();
    let fails = |arguments: &str, part: &str| {
        ottla.fails(&format!("produce t {arguments} {registry}"), 1, part)
    };

    fails(
        r#"{"id":1,"prices":[]} {"id":1,"prices":[1,0.001]}"#,
        "schema 1: prices[1]: expected a decimal",
    );
    fails("x --use-schema-registry=key", "does not have subject t-key");
    fails("x --value-schema ..", "invalid subject");
    ottla.fails("produce t x -s value=avro", 2, "--schema-registry URL");

    assert_eq!(ottla.ok("consume t -e"), "");
}
