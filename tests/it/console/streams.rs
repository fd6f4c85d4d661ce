//! Tests of streamed responses: their limit, and their end when the browser or the user's access is
//! gone.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::Arc;

use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
use kafka_protocol::messages::{AlterUserScramCredentialsRequest, DeleteAclsRequest};
use kafka_protocol::protocol::StrBytes;
use ottla_base::{Clock, ManualClock, SystemClock};
use ottla_broker::Environment;
use ottla_security::scram::Mechanism;
use serde_json::{Value, json};

use super::{Browser, HERE, connect, get, produce};
use crate::acls::{self, ALLOW, AUTHORIZER, DESCRIBE, LITERAL, TOPIC};
use crate::cluster::until;
use crate::node::Node;
use crate::own_process::in_own_process;
use crate::records::{batch, create_topic};
use crate::sasl;

/// The response to `topic/watch`.
struct Watch {
    status_line: String,
    reader: BufReader<TcpStream>,
}

impl Watch {
    fn open(page: &Browser) -> Self {
        let mut stream = connect(page.address);
        let request = page.request("GET", "topic/watch?topic=t", "");
        stream.write_all(request.as_bytes()).unwrap();

        let mut reader = BufReader::new(stream);
        let mut status_line = String::new();
        reader.read_line(&mut status_line).unwrap();
        Self {
            status_line,
            reader,
        }
    }

    /// Returns the next line that is not a heartbeat. There is one heartbeat per second, so it must
    /// be among the next few.
    fn next_line(&mut self) -> Value {
        let lines = (&mut self.reader).lines().map(Result::unwrap);
        // The other lines are headers and chunk sizes.
        let objects = lines.filter(|line| line.starts_with('{'));
        let mut values = objects
            .map(|line| serde_json::from_str::<Value>(&line).unwrap())
            .take(30);
        values
            .find(|line| line["type"] != "heartbeat")
            .expect("a line")
    }
}

#[test]
fn a_stream_ends_when_its_acl_or_its_user_is_deleted() {
    let node = sasl::start(&[
        HERE,
        AUTHORIZER,
        ("super.users", "User:ANONYMOUS;User:dave"),
    ]);
    let mut client = node.client();
    let acl = acls::acl(TOPIC, "t", LITERAL, DESCRIBE, ALLOW)
        .with_principal(StrBytes::from_static_str("User:alice"));
    assert_eq!(acls::create(&mut client, vec![acl]), [0]);
    assert_eq!(
        sasl::set_password(&mut client, "dave", Mechanism::Sha256, "d"),
        0
    );
    let topic = create_topic(&mut client, "t");

    let mut of_alice = Watch::open(&Browser::logged_in(&node, "alice", "secret"));
    let mut of_dave = Watch::open(&Browser::logged_in(&node, "dave", "d"));
    let end_offset =
        |watch: &mut Watch| watch.next_line()["item"]["partitions"][0]["end_offset"].clone();
    assert_eq!(
        [end_offset(&mut of_alice), end_offset(&mut of_dave)],
        ["0", "0"]
    );

    client.call(
        3,
        &DeleteAclsRequest::default().with_filters(vec![acls::filter(Some("t"))]),
    );
    assert_eq!(of_alice.next_line()["error"]["code"], "forbidden");
    produce(&mut client, &topic, batch(&["a"]));
    assert_eq!(end_offset(&mut of_dave), "1");

    let deletion = ScramCredentialDeletion::default()
        .with_name(StrBytes::from_static_str("dave"))
        .with_mechanism(Mechanism::Sha256.code());
    client.call(
        0,
        &AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]),
    );
    assert_eq!(of_dave.next_line()["error"]["code"], "login_required");
}

#[test]
fn polling_and_streams_do_not_delay_the_idle_logout() {
    const TWENTY_MINUTES_MS: i64 = 20 * 60 * 1000;
    let mut node = sasl::start(&[HERE]);
    let clock = Arc::new(ManualClock::at(SystemClock.now_ms()));
    node.restart_in(Environment {
        clock: clock.clone(),
        ..Environment::default()
    });

    create_topic(&mut node.client(), "t");
    let mut unattended = Browser::logged_in(&node, "alice", "secret");
    let mut used = Browser::logged_in(&node, "alice", "secret");

    clock.advance(TWENTY_MINUTES_MS);
    unattended.get("node").json();
    let mut watch = Watch::open(&unattended);
    assert_eq!(watch.next_line()["type"], "item");
    used.post("session/keep-alive", &json!({})).json();

    clock.advance(TWENTY_MINUTES_MS);
    let last = std::iter::repeat_with(|| watch.next_line()).find(|line| line["type"] != "item");
    assert_eq!(last.unwrap()["error"]["code"], "login_required");
    assert_eq!(unattended.get("node").error(), "401 login_required");
    used.get("node").json();
}

#[test]
fn streams_count_towards_the_budget_and_end_with_their_connection() {
    in_own_process(|| {
        let node = Node::start_with(&[HERE]);
        create_topic(&mut node.client(), "t");
        let page = Browser::open(&node);
        let is_accepted = |watch: &Watch| watch.status_line.contains(" 200 ");

        let mut open: Vec<Watch> = (0..100)
            .map(|_| Watch::open(&page))
            .take_while(is_accepted)
            .collect();
        assert!((90..=96).contains(&open.len()), "{}", open.len());
        assert!(Watch::open(&page).status_line.contains(" 429 "));
        assert_eq!(get(&node, "/metrics").status, 200);

        assert_eq!(
            open[0].next_line()["type"],
            "item",
            "the oldest stream is still open"
        );

        open.pop();
        until("the closed stream has ended", || {
            is_accepted(&Watch::open(&page))
        });
    });
}
