//! Fuzzes OAUTHBEARER messages and their tokens: a changed token is never accepted as signed, and
//! nothing panics.
#![no_main]

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use libfuzzer_sys::fuzz_target;
use ottla_config::sasl::oauth::strimzi::{StrimziRules, UsernameClaim};
use ottla_config::sasl::oauth::{SignedRules, UnsignedRules};
use ottla_security::oauth::keys::KeySet;
use ottla_security::oauth::{signed, strimzi, unsigned};
use ottla_security::sasl::bearer::ClientFirst;
use ring::signature::{Ed25519KeyPair, KeyPair};

#[allow(dead_code, reason = "this target does not mutate DER structures")]
#[path = "../changes.rs"]
mod changes;

const NOW_MS: i64 = 1_500_000;
const HEADER: &[u8] = br#"{"alg":"EdDSA","kid":"k"}"#;
const UNSIGNED_HEADER: &[u8] = br#"{"alg":"none"}"#;
const CLAIMS: &[u8] = concat!(
    r#"{"sub":"alice","iss":"i","aud":["a"],"iat":1000,"nbf":1000.5,"#,
    r#""exp":2000,"scope":["s"],"typ":"Bearer"}"#,
)
.as_bytes();

static SIGNER: LazyLock<Ed25519KeyPair> =
    LazyLock::new(|| Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap());
static VALID_TOKEN: LazyLock<String> = LazyLock::new(|| sign(HEADER, CLAIMS));

fuzz_target!(|data: &[u8]| {
    let [form, input @ ..] = data else { return };
    let changed = |text: &[u8]| changes::changed(text, input);
    let x = BASE64.encode(SIGNER.public_key());
    let keys = format!(r#"{{"keys":[{{"kty":"OKP","kid":"k","crv":"Ed25519","x":"{x}"}}]}}"#);
    let _ = KeySet::parse(&changed(keys.as_bytes()));
    let keys = KeySet::parse(keys.as_bytes()).unwrap();

    // Users can influence the claims that their provider signs.
    let token = match form % 4 {
        0 => sign(&changed(HEADER), CLAIMS),
        1 => sign(HEADER, &changed(CLAIMS)),
        2 => format!(
            "{}.{}.",
            BASE64.encode(UNSIGNED_HEADER),
            BASE64.encode(changed(CLAIMS))
        ),
        _ => return check_message(&changed, &keys),
    };
    is_signed(&token, &keys);
});

fn check_message(changed: &dyn Fn(&[u8]) -> Vec<u8>, keys: &KeySet) {
    let valid = format!(
        "n,a=alice,\u{1}auth=Bearer {}\u{1}key=value\u{1}\u{1}",
        *VALID_TOKEN
    );
    let message = changed(valid.as_bytes());
    if let Ok(first) = ClientFirst::read(&message) {
        let _ = first.check_is("alice");
        let is_original = first.token.trim_end_matches('=') == *VALID_TOKEN;
        assert!(!is_signed(first.token, keys) || is_original);
        assert!(is_signed(&VALID_TOKEN, keys));
    }
}

fn sign(header: &[u8], claims: &[u8]) -> String {
    let signed = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
    format!("{signed}.{}", BASE64.encode(SIGNER.sign(signed.as_bytes())))
}

/// Passes the token to each validator. Returns whether one that checks signatures accepts it.
fn is_signed(token: &str, keys: &KeySet) -> bool {
    let rules = UnsignedRules {
        principal_claim: "sub".to_owned(),
        scope_claim: "scope".to_owned(),
        required_scopes: vec!["s".to_owned()],
        clock_skew_ms: 30_000,
    };
    let _ = unsigned::check(token, &rules, NOW_MS);

    let rules = SignedRules {
        audiences: Some(vec!["a".to_owned()]),
        issuer: Some("i".to_owned()),
        clock_skew_s: 30,
        scope_claim: "scope".to_owned(),
        subject_claim: "sub".to_owned(),
    };
    let by_kafka = signed::check(token, keys, &rules, NOW_MS);

    let rules = StrimziRules {
        issuer: Some("i".to_owned()),
        audience: Some("a".to_owned()),
        checks_type: true,
        usernames: vec![UsernameClaim {
            claim: "sub".to_owned(),
            prefix: String::new(),
        }],
    };
    strimzi::check(token, keys, &rules, NOW_MS).is_ok() || by_kafka.is_ok()
}
