//! Kerberos messages (RFC 4120) in ASN.1, and the GSS-API tokens (RFC 2743) that contain them.
//!
//! The AS messages request a ticket from the key distribution center (KDC), and the AP messages
//! present it to a service. A *token* consists of the identifier of Kerberos, two bytes for its
//! type, and one AP message.
//!
//! In `sequence!`, `[3]` is the ASN.1 tag of a field, and `[3?]` that of an optional one. Fields
//! without a use here, such as addresses, transited realms and authorization data, stay undecoded
//! as `AnyRef`.

use der::asn1::{AnyRef, BitStringRef, GeneralizedTime, ObjectIdentifier, OctetStringRef};
use der::{
    Decode, DecodeValue, Encode, EncodeValue, FixedTag, Header, Length, Reader, SliceReader, Tag,
    TagNumber, Writer,
};

use super::Principal;
use super::sequence::sequence;

/// Object identifier of Kerberos 5 as a GSS-API mechanism (RFC 4121).
const MECHANISM: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113554.1.2.2");
/// First byte of a token (RFC 2743, section 3.1).
const TOKEN: Tag = Tag::Application {
    constructed: true,
    number: TagNumber(0),
};

/// Type of a token with an AP-REQ (RFC 4121, section 4.1).
pub const REQUEST: [u8; 2] = [1, 0];
/// Type of a token with an AP-REP.
pub const REPLY: [u8; 2] = [2, 0];

/// Protocol version, contained in all messages.
pub const VERSION: i32 = 5;
/// Message type of an AP-REP.
pub const KRB_AP_REP: i32 = 15;

/// Name type of a user (RFC 4120, section 6.2).
const NT_PRINCIPAL: i32 = 1;
/// Name type of a service on a host, which has more than one component.
const NT_SRV_HST: i32 = 3;

/// A Kerberos name or a component of one. Key distribution centers do not restrict the characters,
/// so it may contain any bytes.
#[derive(Clone, Copy, Debug)]
pub struct Text<'a>(pub &'a [u8]);

/// A sequence with an `[APPLICATION N]` tag.
#[derive(Clone, Debug)]
pub struct Application<const N: u32, T>(pub T);

// The messages and the encrypted parts with their application tags (RFC 4120, section 5.10).
pub(super) type TaggedAuthenticator<'a> = Application<2, Authenticator<'a>>;
pub(super) type TaggedEncTicketPart<'a> = Application<3, EncTicketPart<'a>>;
pub(super) type TaggedAsRequest<'a> = Application<10, AsRequest<'a>>;
pub(super) type TaggedAsReply<'a> = Application<11, AsReply<'a>>;
pub(super) type TaggedApRequest<'a> = Application<14, ApRequest<'a>>;
pub(super) type TaggedApReply<'a> = Application<15, ApReply<'a>>;
pub(super) type TaggedEncAsRepPart<'a> = Application<25, EncKdcRepPart<'a>>;
pub(super) type TaggedEncTgsRepPart<'a> = Application<26, EncKdcRepPart<'a>>;
pub(super) type TaggedEncApRepPart<'a> = Application<27, EncApRepPart<'a>>;
pub(super) type TaggedKdcError<'a> = Application<30, KdcError<'a>>;

sequence! {
    /// A principal without its realm.
    pub struct PrincipalName<'a> {
        [0] kind: i32,
        [1] parts: Vec<Text<'a>>,
    }

    /// A ciphertext with the encryption type and the version of its key.
    pub struct EncryptedData<'a> {
        [0] cipher: i32,
        [1?] key_version: Option<i64>,
        [2] message: &'a OctetStringRef,
    }

    /// A key or a checksum with its type.
    pub struct Typed<'a> {
        [0] kind: i32,
        [1] bytes: &'a OctetStringRef,
    }

    /// AP-REQ: the message with which a client authenticates to a service.
    pub struct ApRequest<'a> {
        [0] version: i32,
        [1] kind: i32,
        [2] options: BitStringRef<'a>,
        [3] ticket: Application<1, Ticket<'a>>,
        [4] authenticator: EncryptedData<'a>,
    }

    /// A ticket of the key distribution center for one client and one service.
    pub struct Ticket<'a> {
        [0] version: i32,
        [1] realm: Text<'a>,
        [2] service: PrincipalName<'a>,
        [3] enc_part: EncryptedData<'a>,
    }

    /// Encrypted part of a ticket, readable by the service only.
    pub struct EncTicketPart<'a> {
        [0] flags: BitStringRef<'a>,
        [1] key: Typed<'a>,
        [2] realm: Text<'a>,
        [3] client: PrincipalName<'a>,
        [4] transited: AnyRef<'a>,
        [5] auth_time: GeneralizedTime,
        [6?] start_time: Option<GeneralizedTime>,
        [7] end_time: GeneralizedTime,
        [8?] renew_till: Option<GeneralizedTime>,
        [9?] addresses: Option<AnyRef<'a>>,
        [10?] authorization: Option<AnyRef<'a>>,
    }

    /// Authenticator: proves that the client knows the session key of the ticket.
    pub struct Authenticator<'a> {
        [0] version: i32,
        [1] realm: Text<'a>,
        [2] client: PrincipalName<'a>,
        [3?] checksum: Option<Typed<'a>>,
        [4] microseconds: i32,
        [5] time: GeneralizedTime,
        [6?] subkey: Option<Typed<'a>>,
        /// Some implementations encode sequence numbers above 2^31 − 1 as negative integers.
        [7?] sequence: Option<i64>,
        [8?] authorization: Option<AnyRef<'a>>,
    }

    /// AP-REP: the response of a service to a client that requests mutual authentication.
    pub struct ApReply<'a> {
        [0] version: i32,
        [1] kind: i32,
        [2] enc_part: EncryptedData<'a>,
    }

    /// Encrypted part of an AP-REP. It repeats the time of the authenticator.
    pub struct EncApRepPart<'a> {
        [0] time: GeneralizedTime,
        [1] microseconds: i32,
        [2?] subkey: Option<Typed<'a>>,
        [3?] sequence: Option<i64>,
    }

    /// AS-REQ: request to the key distribution center.
    pub struct AsRequest<'a> {
        [1] version: i32,
        [2] kind: i32,
        [3] padata: Vec<PreAuthentication<'a>>,
        [4] body: AsRequestBody<'a>,
    }

    /// PA-DATA: proves to the key distribution center that the client has its key.
    pub struct PreAuthentication<'a> {
        [1] kind: i32,
        [2] value: &'a OctetStringRef,
    }

    pub struct AsRequestBody<'a> {
        [0] options: BitStringRef<'a>,
        [1] client: PrincipalName<'a>,
        [2] realm: Text<'a>,
        [3] service: PrincipalName<'a>,
        [5] till: GeneralizedTime,
        [7] nonce: u32,
        [8] ciphers: Vec<i32>,
    }

    /// The time that a client encrypts for pre-authentication.
    pub struct TimeStamp {
        [0] time: GeneralizedTime,
        [1] microseconds: i32,
    }

    /// AS-REP: response of the key distribution center with a ticket.
    pub struct AsReply<'a> {
        [0] version: i32,
        [1] kind: i32,
        [2?] padata: Option<AnyRef<'a>>,
        [3] realm: Text<'a>,
        [4] client: PrincipalName<'a>,
        /// Opaque ticket, forwarded to the service.
        [5] ticket: AnyRef<'a>,
        [6] enc_part: EncryptedData<'a>,
    }

    /// Encrypted part of the response, readable by the client only.
    pub struct EncKdcRepPart<'a> {
        [0] key: Typed<'a>,
        [1] last_requests: AnyRef<'a>,
        [2] nonce: i64,
        [3?] key_expires: Option<GeneralizedTime>,
        [4] flags: BitStringRef<'a>,
        [5] auth_time: GeneralizedTime,
        [6?] start_time: Option<GeneralizedTime>,
        [7] end_time: GeneralizedTime,
        [8?] renew_till: Option<GeneralizedTime>,
        [9] realm: Text<'a>,
        [10] service: PrincipalName<'a>,
        [11?] addresses: Option<AnyRef<'a>>,
        [12?] padata: Option<AnyRef<'a>>,
    }

    /// KRB-ERROR: response of the key distribution center to a request that it refuses.
    pub struct KdcError<'a> {
        [0] version: i32,
        [1] kind: i32,
        [2?] client_time: Option<GeneralizedTime>,
        [3?] client_microseconds: Option<i32>,
        [4] time: GeneralizedTime,
        [5] microseconds: i32,
        [6] code: i32,
        [7?] client_realm: Option<Text<'a>>,
        [8?] client: Option<PrincipalName<'a>>,
        [9] realm: Text<'a>,
        [10] service: PrincipalName<'a>,
        [11?] text: Option<Text<'a>>,
        [12?] data: Option<&'a OctetStringRef>,
    }
}

/// Returns the message inside a token, if the token has this type.
pub fn unwrap_token(token: &[u8], kind: [u8; 2]) -> der::Result<&[u8]> {
    let mut reader = SliceReader::new(token)?;
    let header = Header::decode(&mut reader)?;
    header.tag().assert_eq(TOKEN)?;
    let body = reader.read_slice(header.length())?;
    reader.finish()?;

    let mut reader = SliceReader::new(body)?;
    let mechanism = ObjectIdentifier::decode(&mut reader)?;
    let message = reader.read_slice(reader.remaining_len())?;

    match message.strip_prefix(&kind) {
        Some(message) if mechanism == MECHANISM => Ok(message),
        _ => Err(TOKEN.value_error().into()),
    }
}

/// Returns a token of this type that contains the message.
pub fn wrap_token(kind: [u8; 2], message: &[u8]) -> der::Result<Vec<u8>> {
    let body = [&MECHANISM.to_der()?, &kind[..], message].concat();

    let mut token = Header::new(TOKEN, Length::try_from(body.len())?).to_der()?;
    token.extend(body);
    Ok(token)
}

impl FixedTag for Text<'_> {
    const TAG: Tag = Tag::GeneralString;
}

impl<'a> DecodeValue<'a> for Text<'a> {
    type Error = der::Error;

    fn decode_value<R: Reader<'a>>(reader: &mut R, header: Header) -> der::Result<Self> {
        reader.read_slice(header.length()).map(Self)
    }
}

impl EncodeValue for Text<'_> {
    fn value_len(&self) -> der::Result<Length> {
        Length::try_from(self.0.len())
    }

    fn encode_value(&self, writer: &mut impl Writer) -> der::Result<()> {
        writer.write(self.0)
    }
}

impl<'a> PrincipalName<'a> {
    pub fn of(principal: &'a Principal) -> Self {
        let kind = if principal.parts.len() == 1 {
            NT_PRINCIPAL
        } else {
            NT_SRV_HST
        };
        let parts = principal.parts.iter().map(|part| Text(part.as_bytes()));

        Self {
            kind,
            parts: parts.collect(),
        }
    }
}

impl KdcError<'_> {
    /// Returns a description of the error for the log.
    pub fn describe(&self) -> String {
        // The error codes of RFC 4120, section 7.5.9.
        let text = match self.code {
            6 => "unknown client principal",
            7 => "unknown service principal",
            14 => "no common encryption type",
            18 => "the client principal is locked",
            24 => "wrong key in the keytab",
            37 => "clock skew too great",
            _ => "see its log",
        };

        format!("{text} (error {})", self.code)
    }
}

impl<const N: u32, T> FixedTag for Application<N, T> {
    const TAG: Tag = Tag::Application {
        constructed: true,
        number: TagNumber(N),
    };
}

impl<'a, const N: u32, T: Decode<'a, Error = der::Error>> DecodeValue<'a> for Application<N, T> {
    type Error = der::Error;

    fn decode_value<R: Reader<'a>>(reader: &mut R, _header: Header) -> der::Result<Self> {
        T::decode(reader).map(Self)
    }
}

impl<const N: u32, T: Encode> EncodeValue for Application<N, T> {
    fn value_len(&self) -> der::Result<Length> {
        self.0.encoded_len()
    }

    fn encode_value(&self, writer: &mut impl Writer) -> der::Result<()> {
        self.0.encode(writer)
    }
}
