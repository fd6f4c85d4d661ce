//! Certificate fields in Java's notation, which ACLs and mapping rules expect.
//!
//! [`EncodedCertificate`] splits a certificate into its fields without decoding them.
//! [`Certificate`] has the decoded fields that the broker logs and compares on a reload.
//!
//! Certificates are X.509 (RFC 5280) in DER, where each `Element` has a tag, a length and content.
//! The *subject* and the *issuer* are *distinguished names*: lists of attributes, such as
//! `CN=broker,O=Example`, where `CN` is the *common name*. The *alternative names* are an extension
//! with the host names and addresses for which the certificate is valid.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::net::{IpAddr, Ipv6Addr};

use der::DateTime;
use rustls::pki_types::ServerName;

use super::asn1::{BOOLEAN, Element, InvalidDer, elements, encode, fields, object_identifier};

// Object identifiers.
const COMMON_NAME: &str = "2.5.4.3";
const EMAIL_ADDRESS: &str = "1.2.840.113549.1.9.1";
pub(super) const ALTERNATIVE_NAMES: &str = "2.5.29.17";

/// Tag of a time whose year has two digits.
const UTC_TIME: u8 = 0x17;

// Tags of the optional fields of a certificate.
const VERSION: u8 = 0xa0;
pub(super) const EXTENSIONS: u8 = 0xa3;

/// The encoded field with version 3: its tag and length, then an integer (tag 2) of one byte. The
/// value is 2, because versions count from zero. Certificates of version 1 omit the field.
pub(super) const VERSION_3: &[u8] = &[VERSION, 3, 0x02, 1, 2];

// Tags of alternative names.
const EMAIL: u8 = 0x81;
const DNS_NAME: u8 = 0x82;
const URI: u8 = 0x86;
const IP_ADDRESS: u8 = 0x87;

/// Attribute types that RFC 2253 abbreviates. All others are written as object identifiers with
/// hexadecimal values.
const KEYWORDS: &[(&str, &str)] = &[
    (COMMON_NAME, "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// The names and the expiry of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// Distinguished name of the subject.
    pub subject: String,
    /// Alternative names with their types, such as `dns:localhost`.
    pub alternative_names: BTreeSet<String>,
    /// Expiry in seconds since 1970.
    pub ends_s: i64,
}

impl Certificate {
    /// Returns `None` for an invalid certificate.
    pub fn read(der: &[u8]) -> Option<Self> {
        let encoded = EncodedCertificate::read(der).ok()?;
        let names = encoded.alternative_names().ok()?;
        let [_begins, ends] = fields(encoded.validity.content).ok()?;

        Some(Self {
            subject: distinguished_name(encoded.subject).ok()?,
            alternative_names: names.into_iter().map(format_alternative_name).collect(),
            ends_s: seconds_since_1970(ends)?,
        })
    }
}

/// The fields of a certificate before they are decoded.
pub struct EncodedCertificate<'a> {
    pub der: &'a [u8],
    pub is_version_3: bool,
    pub serial: Element<'a>,
    /// Algorithm of the signature, from the signed part.
    pub algorithm: Element<'a>,
    pub issuer: Element<'a>,
    pub validity: Element<'a>,
    pub subject: Element<'a>,
    /// Algorithm and bit string.
    pub public_key: Element<'a>,
    extensions: Option<Element<'a>>,
}

/// An extension of a certificate.
pub struct Extension<'a> {
    /// Object identifier, such as `2.5.29.17`.
    pub id: String,
    pub is_critical: bool,
    /// The encoded value.
    pub value: &'a [u8],
    /// The complete extension.
    pub encoded: &'a [u8],
}

impl<'a> Extension<'a> {
    fn read(extension: Element<'a>) -> Result<Self, InvalidDer> {
        // DER omits the flag `critical` if it has its default value, false.
        let (id, is_critical, value) = match elements(extension.content)?[..] {
            [id, value] => (id, false, value),
            [id, flag, value] if flag.tag == BOOLEAN => (id, flag.content != [0], value),
            _ => return Err(InvalidDer),
        };

        Ok(Self {
            id: object_identifier(id.content)?,
            is_critical,
            value: value.content,
            encoded: extension.encoded,
        })
    }
}

impl<'a> EncodedCertificate<'a> {
    pub fn read(der: &'a [u8]) -> Result<Self, InvalidDer> {
        let [certificate] = fields(der)?;
        let [signed] = fields(certificate.content)?;
        let parts = elements(signed.content)?;

        let (version, parts) = match &parts[..] {
            [version, rest @ ..] if version.tag == VERSION => (Some(version.encoded), rest),
            all => (None, all),
        };
        let [
            serial,
            algorithm,
            issuer,
            validity,
            subject,
            public_key,
            ref optional @ ..,
        ] = *parts
        else {
            return Err(InvalidDer);
        };

        Ok(Self {
            der,
            is_version_3: version == Some(VERSION_3),
            serial,
            algorithm,
            issuer,
            validity,
            subject,
            public_key,
            extensions: optional.iter().find(|part| part.tag == EXTENSIONS).copied(),
        })
    }

    /// Returns the extensions. Only version 3 may have any, and each at most once.
    pub fn extensions(&self) -> Result<Vec<Extension<'a>>, InvalidDer> {
        let Some(field) = self.extensions else {
            return Ok(Vec::new());
        };
        if !self.is_version_3 {
            return Err(InvalidDer);
        }

        let [list] = fields(field.content)?;
        let mut ids = BTreeSet::new();
        let mut extensions = Vec::new();
        for element in elements(list.content)? {
            let extension = Extension::read(element)?;
            let is_new = ids.insert(extension.id.clone());
            if !is_new {
                return Err(InvalidDer);
            }
            extensions.push(extension);
        }

        Ok(extensions)
    }

    /// Returns the subject alternative names. The tag of each one is its type.
    pub fn alternative_names(&self) -> Result<Vec<Element<'a>>, InvalidDer> {
        let extensions = self.extensions()?;
        let Some(names) = extensions
            .iter()
            .find(|extension| extension.id == ALTERNATIVE_NAMES)
        else {
            return Ok(Vec::new());
        };

        let [list] = fields(names.value)?;
        elements(list.content)
    }

    /// Returns the encoded names to which the name constraints of the issuers apply.
    ///
    /// These are the alternative names. As in Java, two attributes of the subject are added:
    ///
    /// - The common name, if it is a host name or an IP address, and the certificate has no
    ///   alternative name of that type.
    /// - The email address, if the certificate has no alternative names at all.
    pub fn constrained_names(&self) -> Result<Vec<u8>, InvalidDer> {
        let names = self.alternative_names()?;
        let attributes = attributes(self.subject)?.concat();
        let mut encoded: Vec<u8> = names
            .iter()
            .flat_map(|name| name.encoded)
            .copied()
            .collect();

        if let Some(common_name) = last_text(&attributes, COMMON_NAME)
            && let Some((tag, content)) = common_name_as_alternative_name(common_name)
            && names.iter().all(|name| name.tag != tag)
        {
            encoded.extend(encode(tag, &[&content]).ok_or(InvalidDer)?);
        }

        if names.is_empty()
            && let Some(email) = last_text(&attributes, EMAIL_ADDRESS)
        {
            encoded.extend(encode(EMAIL, &[email.as_bytes()]).ok_or(InvalidDer)?);
        }

        Ok(encoded)
    }
}

// Alternative names.

/// Converts a common name to the tag and the content of an alternative name. Returns `None` if it
/// is neither an IP address nor a host name.
fn common_name_as_alternative_name(common_name: String) -> Option<(u8, Vec<u8>)> {
    match common_name.parse() {
        Ok(IpAddr::V4(address)) => Some((IP_ADDRESS, address.octets().to_vec())),
        Ok(IpAddr::V6(address)) => Some((IP_ADDRESS, address.octets().to_vec())),
        Err(_) if is_host_name(&common_name) => Some((DNS_NAME, common_name.into_bytes())),
        Err(_) => None,
    }
}

fn is_host_name(name: &str) -> bool {
    let is_label_byte = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_label_byte);

    let without_wildcard = name.strip_prefix("*.").unwrap_or(name);
    without_wildcard.split('.').all(is_label)
}

/// Formats an alternative name with its type, or in hexadecimal if the type is unknown.
fn format_alternative_name(name: Element<'_>) -> String {
    match (name.tag, name.content) {
        (EMAIL, text) => format!("email:{}", latin1(text)),
        (DNS_NAME, text) => format!("dns:{}", latin1(text)),
        (URI, text) => format!("uri:{}", latin1(text)),
        (IP_ADDRESS, [a, b, c, d]) => format!("ip:{a}.{b}.{c}.{d}"),
        (IP_ADDRESS, address) => match <[u8; 16]>::try_from(address) {
            Ok(address) => format!("ip:{}", Ipv6Addr::from(address)),
            Err(_) => hexadecimal(name.encoded),
        },
        _ => hexadecimal(name.encoded),
    }
}

// Times.

/// Converts a time like Java, which also accepts times without seconds and with an offset from UTC.
pub(super) fn seconds_since_1970(time: Element<'_>) -> Option<i64> {
    let text = str::from_utf8(time.content).ok()?;
    let digits_end = text.find(|c: char| !c.is_ascii_digit())?;
    let (digits, zone) = text.split_at(digits_end);

    // Two-digit years range from 1950 to 2049 (RFC 5280, section 4.1.2.5.1).
    let is_year_below_50 = digits.starts_with(['0', '1', '2', '3', '4']);
    let century = match time.tag {
        UTC_TIME if is_year_below_50 => "20",
        UTC_TIME => "19",
        _ => "",
    };

    let local_time = parse_date_time(&format!("{century}{digits}"))?;
    let local_s = i64::try_from(local_time.unix_duration().as_secs()).ok()?;
    Some(local_s - utc_offset_s(zone)?)
}

/// Parses digits of the form `YYYYMMDDhhmmss`, or the same without the seconds.
fn parse_date_time(digits: &str) -> Option<DateTime> {
    // The appended zeros become the seconds of a time that has none, and are otherwise never read.
    let digits = format!("{digits}00");

    let year: u16 = digits.get(0..4)?.parse().ok()?;
    let month: u8 = digits.get(4..6)?.parse().ok()?;
    let day: u8 = digits.get(6..8)?.parse().ok()?;
    let hour: u8 = digits.get(8..10)?.parse().ok()?;
    let minute: u8 = digits.get(10..12)?.parse().ok()?;
    let second: u8 = digits.get(12..14)?.parse().ok()?;

    // `DateTime` cannot represent earlier years than 1970. Such a time is in the past either way.
    DateTime::new(year.max(1970), month, day, hour, minute, second).ok()
}

/// Converts the end of a time: `Z`, which may follow a fraction of a second, or hours and minutes
/// such as `+0130`.
fn utc_offset_s(zone: &str) -> Option<i64> {
    if zone.ends_with('Z') {
        return Some(0);
    }

    let offset: i16 = zone.parse().ok()?;
    let hours = i64::from(offset / 100);
    let minutes = i64::from(offset % 100);
    Some(hours * 3600 + minutes * 60)
}

// Matching of host names.

/// Returns whether the common name matches the host, for certificates without alternative names.
/// Java still accepts them, and existing clusters depend on it.
pub fn common_name_matches(der: &[u8], host: &ServerName<'_>) -> bool {
    // An IP address is only ever matched against the alternative names.
    let ServerName::DnsName(host) = host else {
        return false;
    };

    match common_name(der) {
        Ok(Some(name)) => is_name_of(&name, host.as_ref()),
        Ok(None) | Err(_) => false,
    }
}

/// Returns the last common name, which is the most specific one. Returns `None` if the certificate
/// has host names as alternative names, because then only those count (RFC 6125).
fn common_name(der: &[u8]) -> Result<Option<String>, InvalidDer> {
    let certificate = EncodedCertificate::read(der)?;
    let names = certificate.alternative_names()?;
    if names.iter().any(|name| name.tag == DNS_NAME) {
        return Ok(None);
    }

    let attributes = attributes(certificate.subject)?.concat();
    Ok(last_text(&attributes, COMMON_NAME))
}

/// Returns whether a certificate name matches `host`. "*.example.org" matches "a.example.org", but
/// not "example.org" or "a.b.example.org".
fn is_name_of(name: &str, host: &str) -> bool {
    let Some(domain) = name.strip_prefix("*.") else {
        return name.eq_ignore_ascii_case(host);
    };

    // A wildcard cannot cover a whole top-level domain.
    if !domain.contains('.') {
        return false;
    }

    match host.split_once('.') {
        Some((_, host_domain)) => host_domain.eq_ignore_ascii_case(domain),
        None => false,
    }
}

// Distinguished names.

/// Returns the distinguished name of the subject. The rest of the certificate may be invalid.
pub fn subject(der: &[u8]) -> Result<String, InvalidDer> {
    distinguished_name(EncodedCertificate::read(der)?.subject)
}

/// Formats a name like `X500Principal.getName()`: RFC 2253, most specific part first.
pub fn distinguished_name(name: Element<'_>) -> Result<String, InvalidDer> {
    let mut parts = Vec::new();
    for part in attributes(name)?.iter().rev() {
        let attributes: Vec<String> = part.iter().map(Attribute::format).collect();
        parts.push(attributes.join("+"));
    }

    Ok(parts.join(","))
}

/// An attribute of a distinguished name, such as `CN=broker`.
#[derive(Clone)]
struct Attribute<'a> {
    /// Object identifier of the type.
    id: String,
    value: Element<'a>,
}

impl<'a> Attribute<'a> {
    fn read(attribute: Element<'a>) -> Result<Self, InvalidDer> {
        let [id, value] = fields(attribute.content)?;
        let id = object_identifier(id.content)?;
        Ok(Self { id, value })
    }

    /// Formats the attribute as `type=value` (RFC 2253).
    fn format(&self) -> String {
        let Some((_, keyword)) = KEYWORDS.iter().find(|(id, _)| *id == self.id) else {
            return format!("{}={}", self.id, hexadecimal(self.value.encoded));
        };

        let value = match text(self.value) {
            Some(text) => escaped(&text),
            None => hexadecimal(self.value.encoded),
        };
        format!("{keyword}={value}")
    }
}

/// Returns the attributes, grouped by the parts of the name. The most specific part is the last.
fn attributes(name: Element<'_>) -> Result<Vec<Vec<Attribute<'_>>>, InvalidDer> {
    let mut parts = Vec::new();
    for part in elements(name.content)? {
        let attributes = elements(part.content)?.into_iter().map(Attribute::read);
        parts.push(attributes.collect::<Result<_, _>>()?);
    }
    Ok(parts)
}

/// Returns the value of the last attribute of this type, if it is a valid string.
fn last_text(attributes: &[Attribute<'_>], id: &str) -> Option<String> {
    let attribute = attributes.iter().rfind(|attribute| attribute.id == id)?;
    text(attribute.value)
}

/// Formats bytes as RFC 2253 does, after a `#`.
fn hexadecimal(bytes: &[u8]) -> String {
    let mut text = "#".to_owned();
    for byte in bytes {
        // Writing to a String cannot fail.
        let _ = write!(text, "{byte:02x}");
    }
    text
}

/// Decodes a string by its type, like Java 25. Java 17 decodes all types as UTF-8.
///
/// Returns `None` for invalid strings. Java inserts replacement characters, which would give
/// different users the same name.
pub fn text(value: Element<'_>) -> Option<String> {
    const UTF8: u8 = 0x0c;
    const PRINTABLE: u8 = 0x13;
    const T61: u8 = 0x14;
    const IA5: u8 = 0x16;
    const GENERAL: u8 = 0x1b;
    const BMP: u8 = 0x1e;

    match value.tag {
        UTF8 => String::from_utf8(value.content.to_vec()).ok(),
        PRINTABLE | T61 | IA5 | GENERAL => Some(latin1(value.content)),
        BMP => {
            let (units, []) = value.content.as_chunks::<2>() else {
                return None;
            };
            let units: Vec<u16> = units.iter().map(|unit| u16::from_be_bytes(*unit)).collect();
            String::from_utf16(&units).ok()
        }
        _ => None,
    }
}

fn latin1(text: &[u8]) -> String {
    text.iter().copied().map(char::from).collect()
}

/// Escapes the special characters of RFC 2253, and white space at both ends of the value.
fn escaped(text: &str) -> String {
    const SPECIAL: &str = ",=+<>#;\"\\";

    let is_space = |c: char| matches!(c, ' ' | '\r');
    let leading_spaces_end = text.len() - text.trim_start_matches(is_space).len();
    let trailing_spaces_start = text.trim_end_matches(is_space).len();

    let mut escaped = String::with_capacity(text.len());
    for (index, c) in text.char_indices() {
        let is_outer_space = index < leading_spaces_end || index >= trailing_spaces_start;
        if c == '\0' {
            escaped.push_str("\\00");
        } else if SPECIAL.contains(c) || is_outer_space {
            escaped.extend(['\\', c]);
        } else {
            escaped.push(c);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alternative_names_have_their_type() {
        let ipv6 = [&[0x20, 1, 0x0d, 0xb8][..], &[0; 11], &[1]].concat();
        for (tag, content, expected) in [
            (DNS_NAME, &b"10.0.0.1"[..], "dns:10.0.0.1"),
            (IP_ADDRESS, &[10, 0, 0, 1], "ip:10.0.0.1"),
            (IP_ADDRESS, &ipv6, "ip:2001:db8::1"),
            (EMAIL, b"a@example.org", "email:a@example.org"),
            (URI, b"urn:a", "uri:urn:a"),
            (0x88, &[0x2a], "#88012a"),
        ] {
            let encoded = [
                &[tag, u8::try_from(content.len()).unwrap_or_default()],
                content,
            ]
            .concat();
            let [name] = fields(&encoded).expect("an element");
            assert_eq!(format_alternative_name(name), expected);
        }
    }

    #[test]
    fn times_are_read_like_java() {
        const GENERALIZED_TIME: u8 = 0x18;
        const END: i64 = 2_524_607_940;

        for (tag, text, expected) in [
            (UTC_TIME, "491231235900Z", Some(END)),
            (UTC_TIME, "4912312359Z", Some(END)),
            (UTC_TIME, "491231235900+0130", Some(END - 5400)),
            (UTC_TIME, "491231235900-0730", Some(END + 27_000)),
            (UTC_TIME, "991231000000Z", Some(946_598_400)),
            (GENERALIZED_TIME, "20491231235900.123Z", Some(END)),
            (GENERALIZED_TIME, "99991231235959Z", Some(253_402_300_799)),
            (GENERALIZED_TIME, "20491231235900", None),
            (UTC_TIME, "490230000000Z", None),
            (UTC_TIME, "491231235900+99999999999999999", None),
            (UTC_TIME, "Z", None),
        ] {
            let content = text.as_bytes();
            let time = Element {
                tag,
                content,
                encoded: content,
            };
            assert_eq!(seconds_since_1970(time), expected, "{text}");
        }
    }
}
