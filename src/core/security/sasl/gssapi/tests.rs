//! Tests of the complete exchange with different clients, and of invalid messages.

use proptest::prelude::*;

use super::*;
use crate::kerberos::ap_exchange::tests::{Forged, NOW_MS, SESSION_KEY, SKEW_MS, aes256, keytab};

const FRESH: ApReplyRandom = ApReplyRandom {
    key: [5; 32],
    confounder: [6; 16],
    sequence: 7,
};

fn accept(forged: &Forged, replays: &ReplayCache) -> Result<(Context, Option<Vec<u8>>), AcceptError> {
    let token = wrap_token(REQUEST, &forged.message()).unwrap();
    let service = Service {
        keytab: &keytab(),
        replays,
        now_ms: NOW_MS,
        skew_ms: SKEW_MS,
    };
    Context::accept(&token, &service, &FRESH)
}

fn accepted(forged: &Forged) -> (Context, Option<Vec<u8>>) {
    accept(forged, &ReplayCache::default()).unwrap_or_else(|why| panic!("{why}"))
}

/// Clients with mutual authentication, without it, and with a key chosen by the client.
fn clients() -> [(Forged, Key, u8, u64); 3] {
    let quiet = Forged {
        gss_flags: 0,
        ..Forged::default()
    };
    let own = Forged {
        subkey: Some([9; 32]),
        ..quiet.clone()
    };
    [
        (Forged::default(), aes256(FRESH.key), FLAG_ACCEPTOR_SUBKEY, 7),
        (quiet, aes256(SESSION_KEY), 0, u64::from(u32::MAX - 1)),
        (own, aes256([9; 32]), 0, u64::from(u32::MAX - 1)),
    ]
}

#[test]
fn both_agree_that_nothing_more_is_protected() {
    for (forged, key, flag, sequence) in clients() {
        let (context, response) = accepted(&forged);
        assert_eq!(response.is_some(), flag != 0);
        let offer = context.offer();
        assert_eq!(offer[8..16], sequence.to_be_bytes());
        let offered = unwrap(&key, KG_USAGE_ACCEPTOR_SEAL, flag | FLAG_SENT_BY_ACCEPTOR, &offer);
        assert_eq!(offered.as_deref(), Some(&[1, 0, 0, 0][..]));

        let mut choice = wrap(&key, KG_USAGE_INITIATOR_SEAL, flag, 3, b"\x01\0\0\0root@REALM");
        // Some implementations rotate the data after the header.
        choice[HEADER_BYTES..].rotate_right(12);
        choice[7] = 12;
        assert_eq!(context.finish(&choice).unwrap().to_string(), "alice@REALM");
    }
}

#[test]
fn other_security_layers_are_rejected() {
    for (choice, part) in [
        (&b"\x02\0\x10\0"[..], "requires a SASL security layer"),
        (b"\x01\0\0", "requires a SASL security layer"),
    ] {
        let (context, _) = accepted(&Forged::default());
        let choice = wrap(
            &aes256(FRESH.key),
            KG_USAGE_INITIATOR_SEAL,
            FLAG_ACCEPTOR_SUBKEY,
            0,
            choice,
        );
        let why = context.finish(&choice).unwrap_err().to_string();
        assert!(why.contains(part), "{why}");
    }
    // The service must reject its own offer when it is sent back, and a replayed message, which is signed with the
    // session key of the ticket.
    let (context, _) = accepted(&Forged::default());
    let offer = context.offer();
    assert!(context.finish(&offer).is_err());
    let (context, _) = accepted(&Forged::default());
    let old = wrap(
        &aes256(SESSION_KEY),
        KG_USAGE_INITIATOR_SEAL,
        FLAG_ACCEPTOR_SUBKEY,
        0,
        &OFFER,
    );
    assert!(context.finish(&old).is_err());
}

#[test]
fn tokens_cannot_be_replayed() {
    let replays = ReplayCache::default();
    assert!(accept(&Forged::default(), &replays).is_ok());
    let again = accept(&Forged::default(), &replays).err();
    assert!(matches!(&again, Some(AcceptError::Replay(_))), "{again:?}");
}

proptest! {
    #[test]
    fn any_choice_is_refused(choice in prop::collection::vec(any::<u8>(), 0..60)) {
        let (context, _) = accepted(&Forged::default());
        prop_assert!(context.finish(&[&WRAP, &choice[..]].concat()).is_err());
    }

    #[test]
    fn any_token_is_refused(token in prop::collection::vec(any::<u8>(), 0..60)) {
        prop_assert!(unwrap_token(&token, REQUEST).is_err());
    }
}
