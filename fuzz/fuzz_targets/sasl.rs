//! Fuzzes SASL messages of unauthenticated clients: no login succeeds, and nothing panics.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ottla_security::sasl::plain::Users;
use ottla_security::sasl::scram::ClientFirst;
use ottla_security::scram::{Credential, Mechanism};

#[allow(dead_code, reason = "this target does not mutate DER structures")]
#[path = "../changes.rs"]
mod changes;

const PLAIN: &[u8] = b"alice\0alice\0wrong";
const FIRST: &[u8] = b"n,a=alice,n=alice,r=abc,tokenauth=true";
/// The proof has the right length.
const LAST: &[u8] = b"c=bixhPWFsaWNlLA==,r=abcdef,p=AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";

fuzz_target!(|data: &[u8]| {
    let [form, input @ ..] = data else { return };
    let changed = |message: &[u8]| match form & 7 {
        0 => input.to_vec(),
        _ => changes::changed(message, input),
    };

    let users: Users = [("alice", "0a8f3e5c2b7d4961")].into_iter().collect();
    assert!(users.check(&changed(PLAIN)).is_err());

    for (first, last) in [
        (changed(FIRST), LAST.to_vec()),
        (FIRST.to_vec(), changed(LAST)),
    ] {
        if let Ok(first) = ClientFirst::read(&first) {
            let credential =
                Credential::unknown_user_credential(first.user(), Mechanism::Sha256, b"secret");
            let (exchange, _) = first.challenge(credential, "def");
            assert!(exchange.finish(&last).is_err());
        }
    }
});
