//! `ottla consume --where`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::json;

use super::start;

#[test]
fn expressions_select_records() {
    let (_node, ottla) = start();
    ottla.create("");
    // Both ids would be the same number as an `f64`.
    let first = r#"{"id":9007199254740992}"#;
    let second = r#"{"id":9007199254740993}"#;
    ottla.ok(&format!("produce t {first} {second} text"));

    let selected = |options: &str| ottla.ok(&format!("consume t {options}"));
    assert_eq!(
        selected("-e --where value.id==9007199254740993"),
        format!("{second}\n")
    );
    assert_eq!(
        selected("--last 1 --where value.id!=9007199254740993"),
        format!("{first}\n")
    );
    assert_eq!(selected("-e --where offset>0 --grep x"), "text\n");
    ottla.fails("consume t --where value.id=1", 2, "column 9: expected ==");
}

/// Starts a schema registry that answers one request with an Avro schema.
fn registry() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address");
    let schema =
        json!({"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}]});
    let body = json!({"schema": schema.to_string()}).to_string();

    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a connection");
        let mut request = BufReader::new(&stream).lines().map_while(Result::ok);
        request.find(String::is_empty).expect("a request");
        let response = format!(
            "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(response.as_bytes()).expect("written");
    });
    address
}

#[test]
fn expressions_read_decoded_records() {
    let (_node, ottla) = start();
    ottla.create("");

    // Each value is the magic byte, the schema id 1, and the field in zigzag encoding.
    let line =
        |id: u8| json!({"value_base64": BASE64.encode([0, 0, 0, 0, 1, id * 2])}).to_string() + "\n";
    ottla.produce_json("", &[16, 17, 18].map(line).concat());

    let command = format!(
        "consume t -e --schema-registry http://{} --where value.id==17",
        registry()
    );
    assert_eq!(ottla.ok(&command), "{\"id\":17}\n");
}
