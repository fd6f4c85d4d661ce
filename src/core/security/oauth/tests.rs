//! Tests with tokens of all algorithms, created by other implementations, and with invalid tokens.

use ottla_config::sasl::oauth::client_tokens::Claim;
use ottla_config::sasl::oauth::{SignedRules, UnsignedRules};
use proptest::prelude::*;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

use super::keys::KeySet;
use super::*;

/// Keys of a provider, valid tokens and invalid ones.
const TOKENS: &str = include_str!("testdata/tokens.json");
/// The tokens are valid from 1000 to 2000 seconds.
const NOW_MS: i64 = 1_500_000;

fn data() -> (KeySet, Value) {
    let data: Value = serde_json::from_str(TOKENS).unwrap();
    (KeySet::parse(TOKENS.as_bytes()).unwrap(), data)
}

pub(super) fn rules() -> SignedRules {
    SignedRules {
        audiences: Some(vec!["kafka".to_owned()]),
        issuer: Some("https://idp".to_owned()),
        clock_skew_s: 30,
        scope_claim: "scope".to_owned(),
        subject_claim: "sub".to_owned(),
    }
}

fn strings(value: &Value) -> Vec<&str> {
    value
        .as_array()
        .unwrap()
        .iter()
        .map(|token| token.as_str().unwrap())
        .collect()
}

#[test]
fn only_supported_algorithms_are_accepted() {
    let (keys, data) = data();
    assert_eq!(keys.len(), 5, "those that verify signatures");

    for token in strings(&data["good"]) {
        let bearer = signed::check(token, &keys, &rules(), NOW_MS).unwrap();
        assert_eq!(
            (bearer.principal.as_str(), bearer.ends_ms),
            ("alice", 2_000_000)
        );

        // Modify one byte each in the header, the claims and the signature.
        for at in [5, token.len() / 2, token.len() - 20] {
            let other = if token.as_bytes()[at] == b'A' {
                "B"
            } else {
                "A"
            };
            let mut broken = token.to_owned();
            broken.replace_range(at..=at, other);
            assert!(
                signed::check(&broken, &keys, &rules(), NOW_MS).is_err(),
                "{broken}"
            );
        }

        assert!(matches!(
            signed::check(token, &KeySet::default(), &rules(), NOW_MS),
            Err(BearerError::UnknownKey(Some(_)))
        ));
    }

    // Tokens that are signed with a shared secret, unsigned, or signed with a key that is too
    // short, has another use, or has another type.
    for token in strings(&data["bad"]) {
        let refusal = signed::check(token, &keys, &rules(), NOW_MS).unwrap_err();
        assert_eq!(
            refusal.error_response(),
            "{\"status\":\"invalid_token\"}",
            "{token}"
        );
    }
}

#[test]
fn tokens_are_checked_for_lifetime_and_audience() {
    let (keys, data) = data();
    let token = strings(&data["good"])[0];
    let check = |rules: &SignedRules, now_s: i64| {
        let refused = signed::check(token, &keys, rules, now_s * 1000).err();
        refused.map(|refusal| match refusal {
            BearerError::Claim { claim, .. } => claim,
            other => panic!("{other}"),
        })
    };
    let claim = |claim: &str| Some(claim.to_owned());

    assert_eq!(check(&rules(), 2029), None);
    assert_eq!(check(&rules(), 2030), claim("exp"));

    let with = |change: fn(&mut SignedRules)| {
        let mut rules = rules();
        change(&mut rules);
        check(&rules, 1500)
    };
    assert_eq!(
        with(|rules| rules.audiences = Some(vec!["others".to_owned()])),
        claim("aud")
    );
    assert_eq!(
        with(|rules| rules.audiences = Some(Vec::new())),
        claim("aud"),
        "the token names an audience"
    );
    assert_eq!(
        with(|rules| rules.issuer = Some("else".to_owned())),
        claim("iss")
    );
    assert_eq!(with(|rules| rules.audiences = None), None);
    assert_eq!(with(|rules| rules.issuer = None), None);
    assert_eq!(with(|rules| rules.subject_claim = "iss".to_owned()), None);
    assert_eq!(
        with(|rules| rules.subject_claim = "azp".to_owned()),
        claim("azp")
    );
    assert_eq!(with(|rules| rules.scope_claim = "azp".to_owned()), None);
}

/// Returns whether a token with this header and the signature of one of the keys is valid. `fields`
/// are added to the keys.
fn accepts(header: &str, signer: u8, fields: &[Value]) -> bool {
    let pair = |seed: u8| Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap();
    let mut keys = fields.to_vec();
    for (seed, key) in (0..).zip(&mut keys) {
        key["kty"] = json!("OKP");
        key["crv"] = json!("Ed25519");
        key["x"] = json!(BASE64.encode(pair(seed).public_key()));
    }
    let keys = KeySet::parse(json!({ "keys": keys }).to_string().as_bytes()).unwrap();

    let claims =
        json!({"sub": "alice", "iss": "https://idp", "aud": "kafka", "iat": 1000, "exp": 2000});
    let message = format!(
        "{}.{}",
        BASE64.encode(header),
        BASE64.encode(claims.to_string())
    );
    let signature = BASE64.encode(pair(signer).sign(message.as_bytes()));
    signed::check(&format!("{message}.{signature}"), &keys, &rules(), NOW_MS).is_ok()
}

#[test]
fn headers_are_read_as_in_kafka() {
    for (header, expected) in [
        (r#"{"alg":"EdDSA"}"#, true),
        (
            r#"{"alg":"EdDSA","cty":"json","b64":true,"crit":null}"#,
            true,
        ),
        (r#"{"alg":"EdDSA","cty":"JWT"}"#, false),
        (r#"{"alg":"EdDSA","cty":"application/jwt"}"#, false),
        (r#"{"alg":"EdDSA","b64":false}"#, false),
        (r#"{"alg":"EdDSA","x":1,"x":2}"#, false),
        (r#"["EdDSA",null,null]"#, false),
        (r#"{"alg":"EdDSA","crit":["x"],"x":1}"#, false),
        (r#"{"alg":"EdDSA","crit":["b64"],"b64":true}"#, true),
    ] {
        assert_eq!(accepts(header, 0, &[json!({})]), expected, "{header}");
    }
}

#[test]
fn only_the_first_matching_key_verifies_a_token() {
    let plain = r#"{"alg":"EdDSA"}"#;
    // The SHA-1 of "abc".
    let with_thumbprint = r#"{"alg":"EdDSA","x5t":"qZk-NkcGgWq6PiVxeFDCbJzQ2J0"}"#;

    for (header, keys, selected) in [
        (plain, [json!({"kid": "a"}), json!({"kid": "b"})], 0),
        (
            r#"{"alg":"EdDSA","kid":"b"}"#,
            [json!({"kid": "a"}), json!({"kid": "b"})],
            1,
        ),
        (plain, [json!({"alg": "other"}), json!({})], 1),
        (with_thumbprint, [json!({"x5t": "other"}), json!({})], 1),
        (
            with_thumbprint,
            [json!({"x5c": ["eHl6"]}), json!({"x5c": ["YWJj"]})],
            1,
        ),
    ] {
        for signer in [0, 1] {
            assert_eq!(
                accepts(header, signer, &keys),
                signer == selected,
                "{header} {keys:?}"
            );
        }
    }
    assert!(accepts(plain, 0, &[json!({"alg": "other"})]));
}

fn unsigned(claims: &Value) -> String {
    let part = |json: &Value| BASE64.encode(json.to_string());
    format!("{}.{}.", part(&json!({ "alg": "none" })), part(claims))
}

#[test]
fn unsigned_tokens_are_validated_as_in_kafka() {
    let rules = UnsignedRules {
        principal_claim: "sub".to_owned(),
        scope_claim: "scope".to_owned(),
        required_scopes: vec!["a".to_owned(), "b".to_owned()],
        clock_skew_ms: 1000,
    };
    let check = |claims: Value| unsigned::check(&unsigned(&claims), &rules, NOW_MS);

    let good = json!({ "sub": " x", "iat": 1500.9, "exp": 1600.5, "scope": ["b", "a", "c"] });
    let bearer = check(good.clone()).unwrap();
    assert_eq!(
        (bearer.principal.as_str(), bearer.ends_ms),
        (" x", 1_600_500)
    );

    for (claim, value) in [
        ("sub", json!(" ")),
        ("sub", json!(7)),
        ("iat", json!(1502)),
        ("exp", json!(1499)),
        ("exp", json!(1500.9)),
        ("exp", json!("1600")),
        ("exp", json!(null)),
        ("scope", json!(1)),
    ] {
        let mut claims = good.clone();
        claims[claim] = value;
        assert!(
            matches!(check(claims.clone()), Err(BearerError::Claim { .. })),
            "{claims}"
        );
    }

    let mut claims = good.clone();
    claims["scope"] = json!("a b");
    let refusal = check(claims).unwrap_err();
    assert_eq!(
        refusal.error_response(),
        "{\"status\":\"insufficient_scope\", \"scope\":\"[a, b]\"}"
    );

    let token = unsigned(&good);
    for broken in [
        format!("{token}AA"),
        token[..token.len() - 1].to_owned(),
        format!("{token}."),
        format!("x{token}"),
    ] {
        assert!(
            unsigned::check(&broken, &rules, NOW_MS).is_err(),
            "{broken}"
        );
    }

    let (_, data) = data();
    assert!(unsigned::check(strings(&data["good"])[0], &rules, NOW_MS).is_err());

    let own = [
        ("sub".to_owned(), Claim::Text("node".to_owned())),
        (
            "scope".to_owned(),
            Claim::List(vec!["a".to_owned(), "b".to_owned()]),
        ),
    ];
    let bearer = unsigned::check(&unsigned::make(&own, 60, NOW_MS), &rules, NOW_MS).unwrap();
    assert_eq!(
        (bearer.principal.as_str(), bearer.ends_ms),
        ("node", NOW_MS + 60_000)
    );
}

#[test]
fn deep_json_is_refused_and_not_followed() {
    let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
    let header = BASE64.encode(format!("{{\"alg\":\"RS256\",\"x\":{deep}}}"));
    let (keys, _) = data();
    assert!(signed::check(&format!("{header}.e30.AA"), &keys, &rules(), NOW_MS).is_err());

    let claims = BASE64.encode(format!("{{\"sub\":{deep}}}"));
    let token = format!("{}.{claims}.", BASE64.encode("{\"alg\":\"none\"}"));
    let rules = UnsignedRules {
        principal_claim: "sub".to_owned(),
        scope_claim: "scope".to_owned(),
        required_scopes: Vec::new(),
        clock_skew_ms: 0,
    };
    assert!(unsigned::check(&token, &rules, NOW_MS).is_err());

    assert!(KeySet::parse(format!("{{\"keys\":[{deep}]}}").as_bytes()).is_err());
}

proptest! {
    #[test]
    fn invalid_credentials_are_rejected(token in "[a-zA-Z0-9_.-]{0,60}") {
        prop_assert!(signed::check(&token, &data().0, &rules(), NOW_MS).is_err());
    }
}
