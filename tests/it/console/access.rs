//! Tests of the routes for users, ACLs, quotas and delegation tokens.

use std::process::Output;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    CreateDelegationTokenRequest, InitProducerIdRequest, MetadataRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use serde_json::{Value, json};
use test_client::Client;

use super::{Browser, HERE};
use crate::acls::{self, AUTHORIZER};
use crate::cluster::until;
use crate::node::Node;
use crate::program;
use crate::sasl;

const SUPER_USERS: (&str, &str) = ("super.users", "User:alice;User:ANONYMOUS");

/// Returns the preview of a change, once the node has applied the earlier changes on which it
/// depends.
pub(super) fn wait_for_preview(page: &mut Browser, name: &str, change: &Value) -> Value {
    let route = format!("{name}/preview");
    until(&route, || page.change(&route, change).status != 404);
    page.change(&route, change).json()
}

fn apply(page: &mut Browser, name: &str, change: &Value) -> Value {
    let confirm = wait_for_preview(page, name, change)["confirm"].take();
    let body = json!({"change": change, "confirm": confirm});
    page.post(&format!("changes/{name}/apply"), &body).json()
}

/// Waits until a list has `total` items, and returns them.
fn wait_for_total(page: &mut Browser, route: &str, total: usize) -> Value {
    until(route, || page.get(route).json()["total"] == total);
    page.get(route).json()["items"].take()
}

/// Runs the equivalent command of a response in a shell.
fn run(node: &Node, response: &Value) -> Output {
    let command = response["command"].as_str().unwrap();
    program::shell(node.address(), command).output().unwrap()
}

fn run_confirmed(node: &Node, preview: &Value) {
    let command = format!("{} --yes", preview["command"].as_str().unwrap());
    let output = run(node, &json!({"command": command}));
    assert!(output.status.success(), "{command}: {output:?}");
}

fn log_in_bob(node: &Node) -> Client {
    let mut client = sasl::connect(node);
    assert_eq!(sasl::handshake(&mut client, 1, "PLAIN"), 0);
    assert_eq!(sasl::authenticate(&mut client, 2, "\0bob\0b").error_code, 0);
    client
}

fn grant(user: &str, permission: &str, resource_type: &str, name: &str, operation: &str) -> Value {
    let resource = json!({"resource_type": resource_type, "name": name, "pattern_type": "literal"});
    let grants = json!([{"resource": resource, "operations": [operation]}]);
    json!({"principal": user, "permission": permission, "host": "*", "grants": grants})
}

#[test]
fn a_denial_is_explained_and_allowed() {
    let node = sasl::start(&[HERE, AUTHORIZER, SUPER_USERS]);
    let mut page = Browser::logged_in(&node, "alice", "secret");
    let mut bob = log_in_bob(&node);

    let topic = MetadataRequestTopic::default()
        .with_name(Some(TopicName(StrBytes::from_static_str("orders"))));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![topic]))
        .with_allow_auto_topic_creation(false);
    let topic_denied = ErrorCode::TopicAuthorizationFailed.code();
    assert_eq!(bob.call(12, &request).topics[0].error_code, topic_denied);
    let denial = wait_for_total(&mut page, "refusals?only_denials=true&topic=orders", 1)[0].take();
    assert_eq!(
        (&denial["cause"]["operation"], &denial["is_allowed_now"]),
        (&json!("Describe"), &json!(false))
    );

    let init = InitProducerIdRequest::default().with_transactional_id(None);
    assert_eq!(
        bob.call(4, &init).error_code,
        ErrorCode::ClusterAuthorizationFailed.code()
    );
    wait_for_total(&mut page, "refusals?filter=kafka-cluster", 1);

    assert_ne!(sasl::handshake(&mut sasl::connect(&node), 1, "UNKNOWN"), 0);
    wait_for_total(&mut page, "refusals?filter=SASL:", 1);
    wait_for_total(&mut page, "refusals?filter=SASL:&only_denials=true", 0);

    let check = "acls/check?principal=bob&operation=describe&resource_type=topic&resource=orders";
    assert_eq!(run(&node, &page.get(check).json()).status.code(), Some(1));

    apply(
        &mut page,
        "create-acls",
        &grant("User:bob", "allow", "topic", "orders", "write"),
    );
    until("the ACL applies", || {
        bob.call(12, &request).topics[0].error_code != topic_denied
    });
    assert_eq!(
        page.get("refusals?topic=orders").json()["items"][0]["is_allowed_now"],
        true
    );
    let answer = page.get(check).json();
    assert_eq!(answer["acls"][0]["operations"], json!(["write"]));
    assert_eq!(
        run(&node, &answer).stdout,
        b"allowed by: bob may write topic:orders\n"
    );

    apply(
        &mut page,
        "create-acls",
        &grant("*", "deny", "topic", "*", "all"),
    );
    wait_for_total(
        &mut page,
        "acls?principal=bob&resource_type=topic&resource=orders",
        2,
    );
    assert_eq!(page.get(check).json()["acls"][0]["principal"], "User:*");
    let preview = wait_for_preview(
        &mut page,
        "create-acls",
        &grant("bob", "allow", "topic", "x", "read"),
    );
    assert!(
        preview["consequences"]
            .to_string()
            .contains("everyone may not"),
        "{preview}"
    );
}

#[test]
fn previews_warn_of_lost_access() {
    let node = sasl::start(&[HERE, AUTHORIZER, ("allow.everyone.if.no.acl.found", "true")]);
    let mut page = Browser::logged_in(&node, "bob", "b");
    let warnings =
        |preview: &Value, part: &str| preview["consequences"].to_string().matches(part).count();

    let preview = wait_for_preview(
        &mut page,
        "create-acls",
        &grant("alice", "allow", "cluster", "", "describe"),
    );
    assert_eq!(
        (
            warnings(&preview, "cannot undo"),
            warnings(&preview, "stops applying")
        ),
        (1, 1)
    );
    assert_eq!(preview["confirm"], "bob");

    let preview = apply(
        &mut page,
        "create-acls",
        &grant("bob", "allow", "cluster", "", "alter"),
    );
    assert_eq!(
        (
            warnings(&preview, "cannot undo"),
            warnings(&preview, "stops applying")
        ),
        (0, 1)
    );

    let own = wait_for_total(&mut page, "acls", 1)[0].take();
    let preview = wait_for_preview(&mut page, "delete-acls", &own);
    assert_eq!(
        (
            warnings(&preview, "cannot undo"),
            warnings(&preview, "opens it")
        ),
        (0, 1)
    );

    let preview = apply(
        &mut page,
        "create-acls",
        &grant("alice", "allow", "cluster", "", "describe"),
    );
    assert_eq!(preview["consequences"], json!([]));
    wait_for_total(&mut page, "acls", 2);
    let preview = wait_for_preview(&mut page, "delete-acls", &own);
    assert_eq!(warnings(&preview, "cannot undo"), 1);

    // As a filter, `any` would match every ACL of the principal.
    let mut filter = own;
    filter["operations"] = json!(["any"]);
    assert_eq!(
        page.change("delete-acls/preview", &filter).error(),
        "404 not_found"
    );
}

#[test]
fn a_change_that_locks_out_the_brokers_needs_a_confirmation() {
    let login = concat!(
        "org.apache.kafka.common.security.scram.ScramLoginModule required ",
        r#"username="node" password="n";"#,
    );
    let node = sasl::start(&[
        HERE,
        AUTHORIZER,
        SUPER_USERS,
        ("inter.broker.listener.name", "SAFE"),
        ("sasl.mechanism.inter.broker.protocol", "SCRAM-SHA-256"),
        ("listener.name.safe.scram-sha-256.sasl.jaas.config", login),
    ]);
    let mut page = Browser::logged_in(&node, "alice", "secret");

    for (user, confirm) in [("other", Value::Null), ("node", json!("node"))] {
        let password = json!({"user": user, "password": "n"});
        apply(&mut page, "create-user", &password);
        assert_eq!(
            wait_for_preview(&mut page, "change-password", &password)["confirm"],
            confirm
        );
    }

    let preview = wait_for_preview(&mut page, "delete-user", &json!({"user": "node"}));
    assert!(
        preview["consequences"]
            .to_string()
            .contains("stops replication")
    );

    let rule = |permission| grant("node", permission, "cluster", "", "cluster_action");
    assert_eq!(
        apply(&mut page, "create-acls", &rule("allow"))["confirm"],
        Value::Null
    );

    let allowed = wait_for_total(&mut page, "acls", 1)[0].take();
    for (name, change) in [("create-acls", rule("deny")), ("delete-acls", allowed)] {
        let preview = wait_for_preview(&mut page, name, &change);
        assert!(
            preview["consequences"]
                .to_string()
                .contains("ClusterAction")
        );
        assert_eq!(preview["confirm"], "node");
    }
}

#[test]
fn the_commands_make_the_same_changes() {
    let node = sasl::start(&[HERE, AUTHORIZER, SUPER_USERS]);
    let mut page = Browser::logged_in(&node, "alice", "secret");

    let mut change = grant("-x $(y)", "allow", "group", "it's\na group", "consume");
    let prefix = json!({"resource_type": "topic", "name": "app-", "pattern_type": "prefixed"});
    change["grants"]
        .as_array_mut()
        .unwrap()
        .push(json!({"resource": prefix, "operations": ["produce"]}));
    change["host"] = json!("::1");
    let preview = wait_for_preview(&mut page, "create-acls", &change);
    assert!(run(&node, &preview).status.success());
    wait_for_total(&mut page, "acls", 2);
    assert_eq!(
        page.change("create-acls/preview", &change).error(),
        "409 conflict"
    );

    change["permission"] = json!("deny");
    apply(&mut page, "create-acls", &change);
    let denial = wait_for_total(&mut page, "acls", 4)[0].take();
    run_confirmed(&node, &wait_for_preview(&mut page, "delete-acls", &denial));
    let remaining = wait_for_total(&mut page, "acls", 3);
    assert!(!remaining.as_array().unwrap().contains(&denial));

    let entity = json!({"user": "-bob", "client_id": null});
    let edit = |limits: Value| json!({"entity": entity, "limits": limits});
    apply(
        &mut page,
        "edit-quota",
        &edit(json!({"producer_byte_rate": 1000})),
    );
    wait_for_total(&mut page, "quotas?user=-bob&client_id=", 1);

    let change = edit(json!({"producer_byte_rate": null, "request_percentage": 0.5}));
    let preview = wait_for_preview(&mut page, "edit-quota", &change);
    assert_eq!(preview["differences"][0]["old"], "1000");
    run_confirmed(&node, &preview);
    let expected = json!([edit(json!({"request_percentage": 0.5}))]);
    until("the quota has changed", || {
        page.get("quotas").json()["items"] == expected
    });

    for invalid in [
        edit(json!({"producer_byte_rate": -1})),
        json!({"entity": {"ip": "localhost"}, "limits": {"connection_creation_rate": 1}}),
    ] {
        assert_eq!(
            page.change("edit-quota/preview", &invalid).error(),
            "400 invalid_request"
        );
    }
}

#[test]
fn responses_contain_no_passwords_and_no_token_secrets() {
    let node = sasl::start(&[
        HERE,
        AUTHORIZER,
        SUPER_USERS,
        ("delegation.token.secret.key", "k"),
    ]);
    let mut page = Browser::logged_in(&node, "alice", "secret");

    for (name, password) in [("create-user", "marker-1"), ("change-password", "marker-2")] {
        let applied = apply(
            &mut page,
            name,
            &json!({"user": "carol", "password": password}),
        );
        assert!(!applied.to_string().contains("marker"), "{applied}");
        until("both mechanisms are stored", || {
            page.get("users").json()["items"][0]["mechanisms"][1].is_string()
        });
    }

    Browser::logged_in(&node, "carol", "marker-2");
    assert_eq!(
        Browser::open(&node).log_in("carol", "marker-1").error(),
        "401 login_failed"
    );

    apply(&mut page, "delete-user", &json!({"user": "carol"}));
    wait_for_total(&mut page, "users", 0);

    let create = CreateDelegationTokenRequest::default().with_owner_principal_name(None);
    let token = log_in_bob(&node).call(3, &create);
    let listed = wait_for_total(&mut page, "tokens", 1);

    // A super user sees the token, but only its owner and its renewers can expire it.
    let change = json!({"token": token.token_id.as_str()});
    assert_eq!(
        page.change("expire-token/preview", &change).error(),
        "403 forbidden"
    );

    let applied = apply(
        &mut Browser::logged_in(&node, "bob", "b"),
        "expire-token",
        &change,
    );
    let seen = format!("{listed}{applied}");
    assert!(
        !seen.contains("hmac") && !seen.contains(&BASE64.encode(&token.hmac)),
        "{seen}"
    );
    wait_for_total(&mut page, "tokens", 0);
}

#[test]
fn an_open_cluster_says_what_is_switched_off() {
    let node = Node::start_with(&[HERE]);
    let mut page = Browser::open(&node);
    assert_eq!(page.get("access").json()["has_authorizer"], false);
    let change = grant("bob", "allow", "topic", "t", "read");
    assert_eq!(
        page.change("create-acls/preview", &change).error(),
        "403 disabled"
    );
    assert_eq!(page.get("tokens").error(), "403 disabled");
}

#[test]
fn a_misspelled_principal_has_no_command() {
    let node = sasl::start(&[HERE, AUTHORIZER, SUPER_USERS]);
    let acl = acls::acl(acls::TOPIC, "t", acls::LITERAL, acls::READ, acls::ALLOW);
    let acl = acl.with_principal(StrBytes::from_static_str("user:bob"));
    assert_eq!(acls::create(&mut node.client(), vec![acl]), [0]);

    let mut page = Browser::logged_in(&node, "alice", "secret");
    let rule = wait_for_total(&mut page, "acls", 1)[0].take();
    // `ottla acl remove user:bob` would remove the ACLs of `User:bob`.
    assert_eq!(
        wait_for_preview(&mut page, "delete-acls", &rule)["command"],
        ""
    );
}
