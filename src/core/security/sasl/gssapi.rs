//! GSSAPI (RFC 4752) with Kerberos: a ticket establishes a context. Both sides then agree on no
//! security layer, because TLS provides encryption.
//!
//! ```text
//! AP-REQ          -> Context::accept -> AP-REP, only for mutual authentication
//!                    Context::offer  -> supported security layers: none
//! security layer  -> Context::finish -> principal of the client
//! ```
//!
//! The *AP-REQ* is the Kerberos message with the ticket of the client, and the *AP-REP* proves the
//! identity of the service in return. A *security layer* would sign or encrypt all later traffic.
//!
//! The client answers an AP-REP with an empty message. The last two messages, the *offer* of the
//! service and the *choice* of the client, are *wrap tokens*: a header, an unencrypted text and a
//! checksum (RFC 4121, section 4.2.6.2):
//!
//! ```text
//! 05 04 | u8 flags | ff | u16 checksum size | u16 rotation | u64 sequence number | text | checksum
//! ```

use std::ops::Range;

use subtle::ConstantTimeEq;

use crate::kerberos::ap_exchange::{ApReplyRandom, Login};
use crate::kerberos::cipher::Key;
use crate::kerberos::client_ticket::TicketError;
use crate::kerberos::keytab::Keytab;
use crate::kerberos::messages::{
    REPLY, REQUEST, unwrap_token as strip_gss_framing, wrap_token as add_gss_framing,
};
use crate::kerberos::replay_cache::ReplayCache;
use crate::kerberos::{AcceptError, Principal};

/// Type of a wrap token.
const WRAP: [u8; 2] = [5, 4];
const HEADER_BYTES: usize = 16;
const FILLER: u8 = 0xff;

// Positions in the header of a wrap token.
const TYPE_AND_FLAGS: Range<usize> = 0..4;
const CHECKSUM_SIZE: Range<usize> = 4..6;
const ROTATION: Range<usize> = 6..8;
const SEQUENCE: Range<usize> = 8..16;

// Flags in the header. The service is the acceptor, and the client is the initiator.
const FLAG_SENT_BY_ACCEPTOR: u8 = 1;
const FLAG_ACCEPTOR_SUBKEY: u8 = 4;

/// Key usage numbers of the checksums (RFC 4121, section 2).
const KG_USAGE_ACCEPTOR_SEAL: u32 = 22;
const KG_USAGE_INITIATOR_SEAL: u32 = 24;

/// The bit for "no security layer" in an offer or a choice.
const NO_LAYER: u8 = 1;
/// The text of both the offer and the choice: no security layer, and therefore no maximum message
/// size in the other three bytes.
const NO_LAYER_TEXT: [u8; 4] = [NO_LAYER, 0, 0, 0];

/// Security context with a key shared by both sides.
pub struct Context {
    client: Principal,
    key: Key,
    /// Whether the service chose the key and sent it in its AP-REP. Each wrap token has a flag for
    /// this.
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
        random: &ApReplyRandom,
    ) -> Result<(Self, Option<Vec<u8>>), AcceptError> {
        let request = strip_gss_framing(token, REQUEST)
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

        let (reply, key) = login.reply(random)?;
        let response =
            add_gss_framing(REPLY, &reply).map_err(|_| AcceptError::Message("the reply"))?;
        let context = Self {
            client: login.client,
            key,
            is_acceptor_subkey: true,
            sequence: random.sequence,
        };
        Ok((context, Some(response)))
    }

    /// Returns the supported security layers.
    pub fn offer(&self) -> Vec<u8> {
        let flags = FLAG_SENT_BY_ACCEPTOR | subkey_flag(self.is_acceptor_subkey);
        wrap(
            &self.key,
            KG_USAGE_ACCEPTOR_SEAL,
            flags,
            self.sequence,
            &NO_LAYER_TEXT,
        )
    }

    /// Accepts the client's choice. Kafka ignores the authorization id that follows it.
    pub fn finish(self, token: &[u8]) -> Result<Principal, AcceptError> {
        let flags = subkey_flag(self.is_acceptor_subkey);
        let choice = unwrap(&self.key, KG_USAGE_INITIATOR_SEAL, flags, token)
            .ok_or(AcceptError::Message("the choice of a security layer"))?;

        match choice.as_slice() {
            // One byte for the layer, three for the maximum message size, then the authorization
            // id.
            [NO_LAYER, _, _, _, ..] => Ok(self.client),
            _ => Err(AcceptError::Layer(self.client)),
        }
    }
}

/// Returns a client's response to the offer of the service. The offer must permit a connection
/// without a security layer. The authorization id is empty.
pub fn choose(
    key: &Key,
    is_acceptor_subkey: bool,
    sequence: u32,
    offer: &[u8],
) -> Result<Vec<u8>, TicketError> {
    let flags = subkey_flag(is_acceptor_subkey);
    let offer_flags = flags | FLAG_SENT_BY_ACCEPTOR;
    let offer =
        unwrap(key, KG_USAGE_ACCEPTOR_SEAL, offer_flags, offer).ok_or(TicketError::Service)?;

    let layers = offer.first().copied().unwrap_or(0);
    if layers & NO_LAYER == 0 {
        return Err(TicketError::Layer);
    }

    Ok(wrap(
        key,
        KG_USAGE_INITIATOR_SEAL,
        flags,
        sequence,
        &NO_LAYER_TEXT,
    ))
}

fn subkey_flag(is_acceptor_subkey: bool) -> u8 {
    if is_acceptor_subkey {
        FLAG_ACCEPTOR_SUBKEY
    } else {
        0
    }
}

/// Returns the token header as covered by the checksum, with checksum size and rotation set to
/// zero.
fn header(flags: u8, sequence: u64) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[TYPE_AND_FLAGS].copy_from_slice(&[WRAP[0], WRAP[1], flags, FILLER]);
    header[SEQUENCE].copy_from_slice(&sequence.to_be_bytes());
    header
}

/// Returns a token with the unencrypted text and its checksum.
fn wrap(key: &Key, usage: u32, flags: u8, sequence: u32, text: &[u8]) -> Vec<u8> {
    let mut header = header(flags, u64::from(sequence));
    let checksum = key.sign(usage, &[text, &header]);

    let checksum_bytes = u16::try_from(checksum.len()).unwrap_or(0);
    header[CHECKSUM_SIZE].copy_from_slice(&checksum_bytes.to_be_bytes());
    [&header, text, &checksum].concat()
}

/// Returns the text of a token, or `None` if the token has other flags or a wrong checksum.
fn unwrap(key: &Key, usage: u32, flags: u8, token: &[u8]) -> Option<Vec<u8>> {
    let (received_header, body) = token.split_first_chunk::<HEADER_BYTES>()?;
    let checksum_bytes = u16::from_be_bytes(received_header[CHECKSUM_SIZE].try_into().ok()?);
    let rotation = u16::from_be_bytes(received_header[ROTATION].try_into().ok()?);
    let sequence = u64::from_be_bytes(received_header[SEQUENCE].try_into().ok()?);

    // Encrypted messages have an additional flag in the header and are rejected, because no
    // security layer was negotiated.
    let signed_header = header(flags, sequence);
    if received_header[TYPE_AND_FLAGS] != signed_header[TYPE_AND_FLAGS] {
        return None;
    }

    // The sender may have rotated the body to the right (RFC 4121, section 4.2.5), also by more
    // than its length. `max(1)` avoids a division by zero for an empty body.
    let mut body = body.to_vec();
    let rotation = usize::from(rotation) % body.len().max(1);
    body.rotate_left(rotation);

    let text_bytes = body.len().checked_sub(usize::from(checksum_bytes))?;
    let checksum = body.split_off(text_bytes);
    let text = body;

    let expected = key.sign(usage, &[&text, &signed_header]);
    if !bool::from(expected.ct_eq(&checksum)) {
        return None;
    }
    Some(text)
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
        let token = add_gss_framing(REQUEST, &forged.message()).unwrap();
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

    /// The request of a client, and what it expects in the wrap tokens of the service.
    struct Client {
        forged: Forged,
        key: Key,
        flag: u8,
        sequence: u64,
    }

    /// Clients with mutual authentication, without it, and with a key chosen by the client.
    fn clients() -> [Client; 3] {
        // The sequence number in a forged request.
        let client_sequence = u64::from(u32::MAX - 1);
        let one_way = Forged {
            gss_flags: 0,
            ..Forged::default()
        };
        let with_subkey = Forged {
            subkey: Some([9; 32]),
            ..one_way.clone()
        };

        [
            Client {
                forged: Forged::default(),
                key: aes256(FRESH.key),
                flag: FLAG_ACCEPTOR_SUBKEY,
                sequence: u64::from(FRESH.sequence),
            },
            Client {
                forged: one_way,
                key: aes256(SESSION_KEY),
                flag: 0,
                sequence: client_sequence,
            },
            Client {
                forged: with_subkey,
                key: aes256([9; 32]),
                flag: 0,
                sequence: client_sequence,
            },
        ]
    }

    #[test]
    fn both_agree_that_nothing_more_is_protected() {
        for Client {
            forged,
            key,
            flag,
            sequence,
        } in clients()
        {
            let (context, response) = accepted(&forged);
            assert_eq!(response.is_some(), flag != 0);

            let offer = context.offer();
            assert_eq!(offer[SEQUENCE], sequence.to_be_bytes());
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
            choice[ROTATION].copy_from_slice(&12_u16.to_be_bytes());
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
            &NO_LAYER_TEXT,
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
            prop_assert!(strip_gss_framing(&token, REQUEST).is_err());
        }
    }
}
