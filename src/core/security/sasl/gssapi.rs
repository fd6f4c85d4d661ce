//! GSSAPI (RFC 4752) with Kerberos: a ticket establishes a context. Both sides then agree on no
//! security layer, because TLS provides encryption.
//!
//! ```text
//! AP-REQ          -> Context::accept -> AP-REP if the client requests mutual authentication; it answers with an empty message
//!                    Context::offer  -> supported security layers: none
//! security layer  -> Context::finish -> principal of the client
//! ```
//! The last two messages have a checksum (RFC 4121, section 4.2.6.2):
//! ```text
//! 05 04 | u8 flags | ff | u16 checksum size | u16 rotation | u64 sequence number | text | checksum
//! ```

use subtle::ConstantTimeEq;

use crate::kerberos::ap_exchange::{ApReplyRandom, Login};
use crate::kerberos::cipher::Key;
use crate::kerberos::client_ticket::TicketError;
use crate::kerberos::keytab::Keytab;
use crate::kerberos::messages::{REPLY, REQUEST, unwrap_token, wrap_token};
use crate::kerberos::replay_cache::ReplayCache;
use crate::kerberos::{AcceptError, Principal};

const WRAP: [u8; 2] = [5, 4];
const HEADER_BYTES: usize = 16;
const FLAG_SENT_BY_ACCEPTOR: u8 = 1;
const FLAG_ACCEPTOR_SUBKEY: u8 = 4;
/// Key usage numbers of the checksums (RFC 4121, section 2).
const KG_USAGE_ACCEPTOR_SEAL: u32 = 22;
const KG_USAGE_INITIATOR_SEAL: u32 = 24;

/// No security layer, and therefore no maximum message size.
const NO_LAYER: u8 = 1;
const OFFER: [u8; 4] = [NO_LAYER, 0, 0, 0];

/// Security context with a key shared by both sides.
pub struct Context {
    client: Principal,
    key: Key,
    /// Whether the service chose the key.
    is_acceptor_subkey: bool,
    /// Sequence number of the first signed message that this side sends.
    sequence: u32,
}

/// Settings for accepting Kerberos clients.
pub struct Service<'a> {
    pub keytab: &'a Keytab,
    pub replays: &'a ReplayCache,
    pub now_ms: i64,
    /// Maximum clock skew.
    pub skew_ms: i64,
}

impl Context {
    /// Accepts the client's first token. The response is `None` if the client does not request
    /// mutual authentication.
    pub fn accept(
        token: &[u8],
        service: &Service<'_>,
        fresh: &ApReplyRandom,
    ) -> Result<(Self, Option<Vec<u8>>), AcceptError> {
        let request = unwrap_token(token, REQUEST)
            .map_err(|_| AcceptError::Message("not a Kerberos token"))?;
        let login = Login::read(request, service.keytab, service.now_ms, service.skew_ms)?;
        service.replays.check(&login, service.now_ms)?;
        if !login.requires_reply {
            // Without an AP-REP, the service has no sequence number of its own and uses the
            // client's.
            let context = Self {
                key: login.key().clone(),
                sequence: login.sequence,
                client: login.client,
                is_acceptor_subkey: false,
            };
            return Ok((context, None));
        }
        let (reply, key) = login.reply(fresh)?;
        let response = wrap_token(REPLY, &reply).map_err(|_| AcceptError::Message("the reply"))?;
        let context = Self {
            client: login.client,
            key,
            is_acceptor_subkey: true,
            sequence: fresh.sequence,
        };
        Ok((context, Some(response)))
    }

    /// Returns the supported security layers.
    pub fn offer(&self) -> Vec<u8> {
        let flags = FLAG_SENT_BY_ACCEPTOR | self.key_flag();
        wrap(
            &self.key,
            KG_USAGE_ACCEPTOR_SEAL,
            flags,
            self.sequence,
            &OFFER,
        )
    }

    /// Accepts the client's choice. Kafka ignores the authorization id that follows it.
    pub fn finish(self, token: &[u8]) -> Result<Principal, AcceptError> {
        let text = unwrap(&self.key, KG_USAGE_INITIATOR_SEAL, self.key_flag(), token);
        match text
            .ok_or(AcceptError::Message("the choice of a security layer"))?
            .as_slice()
        {
            [NO_LAYER, _, _, _, ..] => Ok(self.client),
            _ => Err(AcceptError::Layer(self.client)),
        }
    }

    fn key_flag(&self) -> u8 {
        if self.is_acceptor_subkey {
            FLAG_ACCEPTOR_SUBKEY
        } else {
            0
        }
    }
}

/// Client: answers the offer of the service, which must include no security layer. The
/// authorization id is empty.
pub fn choose(
    key: &Key,
    is_acceptor_subkey: bool,
    sequence: u32,
    offer: &[u8],
) -> Result<Vec<u8>, TicketError> {
    let flag = if is_acceptor_subkey {
        FLAG_ACCEPTOR_SUBKEY
    } else {
        0
    };
    let offered = unwrap(
        key,
        KG_USAGE_ACCEPTOR_SEAL,
        FLAG_SENT_BY_ACCEPTOR | flag,
        offer,
    )
    .ok_or(TicketError::Service)?;
    match offered.first() {
        Some(layers) if layers & NO_LAYER != 0 => {
            Ok(wrap(key, KG_USAGE_INITIATOR_SEAL, flag, sequence, &OFFER))
        }
        _ => Err(TicketError::Layer),
    }
}

/// Returns the token header as covered by the checksum, with checksum size and rotation set to
/// zero.
fn header(flags: u8, sequence: u64) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..2].copy_from_slice(&WRAP);
    header[2..4].copy_from_slice(&[flags, 0xff]);
    header[8..].copy_from_slice(&sequence.to_be_bytes());
    header
}

fn wrap(key: &Key, usage: u32, flags: u8, sequence: u32, text: &[u8]) -> Vec<u8> {
    let mut header = header(flags, u64::from(sequence));
    let signature = key.sign(usage, &[text, &header]);
    header[4..6].copy_from_slice(&u16::try_from(signature.len()).unwrap_or(0).to_be_bytes());
    [&header, text, &signature].concat()
}

fn unwrap(key: &Key, usage: u32, flags: u8, token: &[u8]) -> Option<Vec<u8>> {
    let (received, rest) = token.split_first_chunk::<HEADER_BYTES>()?;
    let [_, _, _, _, s0, s1, t0, t1, sequence @ ..] = *received;
    let signed = header(flags, u64::from_be_bytes(sequence));
    // Encrypted messages have an additional flag in the header and are rejected, because no
    // security layer was negotiated.
    if received[..4] != signed[..4] {
        return None;
    }
    let mut rest = rest.to_vec();
    let right_rotation_count = usize::from(u16::from_be_bytes([t0, t1])) % rest.len().max(1);
    rest.rotate_left(right_rotation_count);
    let signature_bytes = usize::from(u16::from_be_bytes([s0, s1]));
    let signature = rest.split_off(rest.len().checked_sub(signature_bytes)?);
    let expected = key.sign(usage, &[&rest, &signed]);
    bool::from(expected.ct_eq(&signature)).then_some(rest)
}

#[cfg(test)]
mod tests {
    //! Tests of the complete exchange with different clients, and of invalid messages.

    use proptest::prelude::*;

    use super::*;
    use crate::kerberos::ap_exchange::tests::{
        Forged, NOW_MS, SESSION_KEY, SKEW_MS, aes256, keytab,
    };

    const FRESH: ApReplyRandom = ApReplyRandom {
        key: [5; 32],
        confounder: [6; 16],
        sequence: 7,
    };

    fn accept(
        forged: &Forged,
        replays: &ReplayCache,
    ) -> Result<(Context, Option<Vec<u8>>), AcceptError> {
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
            (
                Forged::default(),
                aes256(FRESH.key),
                FLAG_ACCEPTOR_SUBKEY,
                7,
            ),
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
            let offered = unwrap(
                &key,
                KG_USAGE_ACCEPTOR_SEAL,
                flag | FLAG_SENT_BY_ACCEPTOR,
                &offer,
            );
            assert_eq!(offered.as_deref(), Some(&[1, 0, 0, 0][..]));

            let mut choice = wrap(
                &key,
                KG_USAGE_INITIATOR_SEAL,
                flag,
                3,
                b"\x01\0\0\0root@REALM",
            );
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
        // The service must reject its own offer when it is sent back, and a replayed message, which
        // is signed with the session key of the ticket.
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
}
