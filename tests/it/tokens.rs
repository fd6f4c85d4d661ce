//! Tests for delegation tokens: authorized users create, describe, renew and expire them, and a
//! token allows only a login as its owner.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use kafka_protocol::messages::create_delegation_token_request::CreatableRenewers;
use kafka_protocol::messages::describe_delegation_token_request::DescribeDelegationTokenOwner;
use kafka_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    ExpireDelegationTokenRequest, MetadataRequest, RenewDelegationTokenRequest,
    SaslAuthenticateResponse,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_security::scram::Mechanism;
use test_client::Client;

use crate::node::Node;
use crate::sasl::{authenticate, connect, handshake, is_served, scram_extended, start};

const KEY: (&str, &str) = ("delegation.token.secret.key", "known to all nodes");
const USER: StrBytes = StrBytes::from_static_str("User");

fn log_in(node: &Node, message: &str) -> Client {
    let mut client = connect(node);
    assert_eq!(handshake(&mut client, 1, "PLAIN"), 0);
    assert_eq!(authenticate(&mut client, 2, message).error_code, 0);
    client
}

/// Creates a token that bob may renew.
fn create(client: &mut Client, version: i16, lifetime_ms: i64) -> CreateDelegationTokenResponse {
    let bob = CreatableRenewers::default()
        .with_principal_type(USER)
        .with_principal_name(StrBytes::from_static_str("bob"));
    let request = CreateDelegationTokenRequest::default()
        .with_renewers(vec![bob])
        .with_max_lifetime_ms(lifetime_ms);
    client.call(version, &request)
}

/// Logs in with a token, and returns the last response.
fn by_token(
    client: &mut Client,
    token: &CreateDelegationTokenResponse,
    mechanism: Mechanism,
) -> SaslAuthenticateResponse {
    let secret = BASE64.encode(&token.hmac);
    let (_, response) = scram_extended(
        client,
        &token.token_id,
        mechanism,
        &secret,
        ",tokenauth=true",
    );
    response
}

/// Returns the error code, and the id and the HMAC of each token.
fn describe(client: &mut Client, owners: Option<&[&'static str]>) -> (i16, Vec<(StrBytes, Bytes)>) {
    let owner = |name: &&'static str| {
        DescribeDelegationTokenOwner::default()
            .with_principal_type(USER)
            .with_principal_name(StrBytes::from_static_str(name))
    };
    let owners = owners.map(|owners| owners.iter().map(owner).collect());

    let response = client.call(
        3,
        &DescribeDelegationTokenRequest::default().with_owners(owners),
    );
    let tokens = response
        .tokens
        .into_iter()
        .map(|token| (token.token_id, token.hmac));
    (response.error_code, tokens.collect())
}

/// Returns the error code and the new expiry time.
fn renew(client: &mut Client, secret: &Bytes, period_ms: i64) -> (i16, i64) {
    let request = RenewDelegationTokenRequest::default()
        .with_hmac(secret.clone())
        .with_renew_period_ms(period_ms);
    let response = client.call(2, &request);
    (response.error_code, response.expiry_timestamp_ms)
}

fn expire(client: &mut Client, secret: &Bytes, period_ms: i64) -> i16 {
    let request = ExpireDelegationTokenRequest::default()
        .with_hmac(secret.clone())
        .with_expiry_time_period_ms(period_ms);
    client.call(2, &request).error_code
}

#[test]
fn token_logins_cannot_create_tokens() {
    let mut node = start(&[KEY]);
    let alice = &mut log_in(&node, "\0alice\0secret");
    let token = create(alice, 3, -1);
    assert_eq!((token.error_code, &*token.principal_name), (0, "alice"));
    assert_eq!(create(alice, 1, -1).error_code, 0);

    node.restart();
    let not_allowed = ErrorCode::DelegationTokenRequestNotAllowed.code();
    for mechanism in [Mechanism::Sha256, Mechanism::Sha512] {
        let client = &mut connect(&node);
        let response = by_token(client, &token, mechanism);
        assert_eq!(response.error_code, 0, "{:?}", response.error_message);
        // The session lasts until the token expires.
        assert!((1..=86_400_000).contains(&response.session_lifetime_ms));
        assert!(is_served(client));

        let refused = create(client, 3, -1);
        assert_eq!(
            (
                refused.error_code,
                refused.issue_timestamp_ms,
                &*refused.principal_name
            ),
            (not_allowed, -1, "alice")
        );
        assert_eq!(renew(client, &token.hmac, -1), (not_allowed, -1));
        assert_eq!(describe(client, None).0, not_allowed);
    }
    assert_eq!(create(&mut node.client(), 3, -1).error_code, not_allowed);

    let refused = |token: &CreateDelegationTokenResponse| {
        let client = &mut connect(&node);
        let response = by_token(client, token, Mechanism::Sha256);
        assert_eq!(
            response.error_code,
            ErrorCode::SaslAuthenticationFailed.code()
        );
    };
    refused(&token.clone().with_hmac(Bytes::from_static(b"a guess")));
    refused(
        &token
            .clone()
            .with_token_id(StrBytes::from_static_str("alice")),
    );

    let alice = &mut log_in(&node, "\0alice\0secret");
    assert_eq!(expire(alice, &token.hmac, -1), 0);
    refused(&token);
}

#[test]
fn tokens_are_visible_to_owners_and_renewers() {
    let node = start(&[
        KEY,
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("super.users", "User:carol"),
    ]);
    let alice = &mut log_in(&node, "\0alice\0secret");
    let bob = &mut log_in(&node, "\0bob\0b");
    let token = create(alice, 3, -1);
    let own = create(bob, 3, -1);

    let of = |token: &CreateDelegationTokenResponse| (token.token_id.clone(), token.hmac.clone());
    assert_eq!(describe(alice, None), (0, vec![of(&token)]));
    assert_eq!(describe(bob, None).1.len(), 2);
    assert_eq!(describe(bob, Some(&["alice"])), (0, vec![of(&token)]));
    assert_eq!(describe(bob, Some(&[])), (0, vec![]));

    let (code, end_ms) = renew(bob, &token.hmac, 60_000);
    assert!(code == 0 && end_ms < token.expiry_timestamp_ms);
    let mismatch = ErrorCode::DelegationTokenOwnerMismatch.code();
    assert_eq!(renew(alice, &own.hmac, 60_000), (mismatch, 0));
    assert_eq!(expire(alice, &own.hmac, -1), mismatch);
    let unknown = Bytes::from_static(b"a guess");
    assert_eq!(
        expire(alice, &unknown, -1),
        ErrorCode::DelegationTokenNotFound.code()
    );

    // Creating a token for another user requires a permission.
    let request = CreateDelegationTokenRequest::default()
        .with_owner_principal_type(Some(USER))
        .with_owner_principal_name(Some(StrBytes::from_static_str("bob")));
    assert_eq!(
        alice.call(3, &request).error_code,
        ErrorCode::DelegationTokenAuthorizationFailed.code()
    );
}

#[test]
fn a_token_that_is_over_opens_nothing() {
    let node = start(&[KEY, ("delegation.token.expiry.check.interval.ms", "2000")]);
    let alice = &mut log_in(&node, "\0alice\0secret");
    // Long enough for a login on a busy machine.
    let lifetime_ms = 8000;
    let token = create(alice, 3, lifetime_ms);

    let client = &mut connect(&node);
    assert_eq!(by_token(client, &token, Mechanism::Sha512).error_code, 0);
    assert!(is_served(client));

    std::thread::sleep(Duration::from_millis(lifetime_ms.unsigned_abs() + 100));
    client.send(12, &MetadataRequest::default());
    assert!(client.is_closed());

    let gone = || {
        let (_, tokens) = describe(&mut log_in(&node, "\0alice\0secret"), None);
        tokens.is_empty()
    };
    for _ in 0..100 {
        if gone() {
            return;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    panic!("the controller has not removed the token");
}

#[test]
fn without_a_key_there_are_none() {
    let node = start(&[]);
    let alice = &mut log_in(&node, "\0alice\0secret");

    let disabled = ErrorCode::DelegationTokenAuthDisabled.code();
    assert_eq!(create(alice, 3, -1).error_code, disabled);
    assert_eq!(renew(alice, &Bytes::new(), -1), (disabled, 0));
    assert_eq!(describe(alice, None), (disabled, vec![]));
}
