//! Certificate fields in Java's notation, which ACLs and mapping rules expect.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::net::{IpAddr, Ipv6Addr};

use der::DateTime;
use rustls::pki_types::ServerName;

use super::asn1::{BOOLEAN, Element, InvalidDer, elements, encode, fields, object_identifier};

const COMMON_NAME: &str = "2.5.4.3";
const EMAIL_ADDRESS: &str = "1.2.840.113549.1.9.1";
pub(super) const ALTERNATIVE_NAMES: &str = "2.5.29.17";

const UTC_TIME: u8 = 0x17;
/// The encoded field with version 3. Certificates of version 1 omit the field.
pub(super) const VERSION_3: &[u8] = &[VERSION, 3, 0x02, 1, 2];
const VERSION: u8 = 0xa0;
pub(super) const EXTENSIONS: u8 = 0xa3;
/// Tags of alternative names.
const EMAIL: u8 = 0x81;
const DNS_NAME: u8 = 0x82;
const URI: u8 = 0x86;
const IP_ADDRESS: u8 = 0x87;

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
            alternative_names: names.into_iter().map(alternative_name).collect(),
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
        let [list] = match self.extensions {
            None => return Ok(Vec::new()),
            Some(extensions) if self.is_version_3 => fields(extensions.content)?,
            Some(_) => return Err(InvalidDer),
        };
        let mut ids = BTreeSet::new();
        let extension = |extension: Element<'a>| {
            let (id, is_critical, value) = match elements(extension.content)?[..] {
                [id, value] => (id, false, value),
                [id, flag, value] if flag.tag == BOOLEAN => (id, flag.content != [0], value),
                _ => return Err(InvalidDer),
            };
            let extension = Extension {
                id: object_identifier(id.content)?,
                is_critical,
                value: value.content,
                encoded: extension.encoded,
            };
            ids.insert(extension.id.clone())
                .then_some(extension)
                .ok_or(InvalidDer)
        };
        elements(list.content)?.into_iter().map(extension).collect()
    }

    pub fn alternative_names(&self) -> Result<Vec<Element<'a>>, InvalidDer> {
        let mut extensions = self.extensions()?.into_iter();
        match extensions.find(|extension| extension.id == ALTERNATIVE_NAMES) {
            Some(names) => fields(names.value).and_then(|[list]| elements(list.content)),
            None => Ok(Vec::new()),
        }
    }

    /// Returns the encoded names to which name constraints apply. As in Java, the common name and
    /// the email address of the subject replace missing alternative names.
    pub fn constrained_names(&self) -> Result<Vec<u8>, InvalidDer> {
        let names = self.alternative_names()?;
        let attributes = attributes(self.subject)?.concat();
        let last = |id: &str| text(attributes.iter().rfind(|(kind, _)| kind == id)?.1);
        let of_common_name = last(COMMON_NAME).and_then(|name| match name.parse() {
            Ok(IpAddr::V4(address)) => Some((IP_ADDRESS, address.octets().to_vec())),
            Ok(IpAddr::V6(address)) => Some((IP_ADDRESS, address.octets().to_vec())),
            Err(_) => is_host_name(&name).then(|| (DNS_NAME, name.into_bytes())),
        });
        let of_common_name =
            of_common_name.filter(|(tag, _)| names.iter().all(|name| name.tag != *tag));
        let email = last(EMAIL_ADDRESS).filter(|_| names.is_empty());
        let mut encoded: Vec<u8> = names
            .iter()
            .flat_map(|name| name.encoded)
            .copied()
            .collect();
        for (tag, name) in of_common_name
            .into_iter()
            .chain(email.map(|email| (EMAIL, email.into_bytes())))
        {
            encoded.extend(encode(tag, &[&name]).ok_or(InvalidDer)?);
        }
        Ok(encoded)
    }
}

fn is_host_name(name: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && label
                .bytes()
                .all(|c| c.is_ascii_alphanumeric() || c == b'-')
    };
    name.strip_prefix("*.")
        .unwrap_or(name)
        .split('.')
        .all(is_label)
}

fn alternative_name(name: Element<'_>) -> String {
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

/// Converts a time like Java, which also accepts times without seconds and with an offset from UTC.
pub(super) fn seconds_since_1970(time: Element<'_>) -> Option<i64> {
    let text = str::from_utf8(time.content).ok()?;
    let (digits, zone) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let century = match time.tag {
        UTC_TIME if digits < "50" => "20",
        UTC_TIME => "19",
        _ => "",
    };
    let digits = format!("{century}{digits}00");
    let number = |at| digits.get(at..at + 2)?.parse::<u8>().ok();
    let year = digits.get(..4)?.parse::<u16>().ok()?.max(1970);
    let time = DateTime::new(
        year,
        number(4)?,
        number(6)?,
        number(8)?,
        number(10)?,
        number(12)?,
    )
    .ok()?;
    // Hours and minutes, such as +0130.
    let offset: i16 = if zone.ends_with('Z') {
        0
    } else {
        zone.parse().ok()?
    };
    let offset_s = i64::from(offset / 100) * 3600 + i64::from(offset % 100) * 60;
    Some(i64::try_from(time.unix_duration().as_secs()).ok()? - offset_s)
}

/// Returns whether the common name matches the host, for certificates without alternative names.
/// Java still accepts them, and existing clusters depend on it.
pub fn common_name_matches(der: &[u8], host: &ServerName<'_>) -> bool {
    let ServerName::DnsName(host) = host else {
        return false;
    };
    common_name(der).is_ok_and(|name| name.is_some_and(|name| is_name_of(&name, host.as_ref())))
}

/// Returns the last common name, or `None` if the certificate has host names as alternative names.
fn common_name(der: &[u8]) -> Result<Option<String>, InvalidDer> {
    let certificate = EncodedCertificate::read(der)?;
    let names = certificate.alternative_names()?;
    if names.iter().any(|name| name.tag == DNS_NAME) {
        return Ok(None);
    }
    let mut attributes = attributes(certificate.subject)?.into_iter().flatten();
    let common_name = attributes.rfind(|(kind, _)| kind == COMMON_NAME);
    Ok(common_name.and_then(|(_, value)| text(value)))
}

/// Returns whether a certificate name matches `host`. "*.example.org" matches "a.example.org", but
/// not "example.org" or "a.b.example.org".
fn is_name_of(name: &str, host: &str) -> bool {
    match name.strip_prefix("*.") {
        Some(domain) if domain.contains('.') => host
            .split_once('.')
            .is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
        Some(_) => false,
        None => name.eq_ignore_ascii_case(host),
    }
}

/// Attribute types that RFC 2253 abbreviates. All others are written as object identifiers with
/// hexadecimal values.
const KEYWORDS: &[(&str, &str)] = &[
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// Returns the distinguished name of the subject. The rest of the certificate may be invalid.
pub fn subject(der: &[u8]) -> Result<String, InvalidDer> {
    distinguished_name(EncodedCertificate::read(der)?.subject)
}

/// Formats a name like `X500Principal.getName()`: RFC 2253, most specific part first.
pub fn distinguished_name(name: Element<'_>) -> Result<String, InvalidDer> {
    let parts = attributes(name)?.into_iter().rev().map(|part| {
        let attributes: Vec<String> = part.into_iter().map(attribute).collect();
        attributes.join("+")
    });
    Ok(parts.collect::<Vec<_>>().join(","))
}

/// Returns the types and values of the attributes, grouped by the parts of the name.
fn attributes<'a>(name: Element<'a>) -> Result<Vec<Vec<(String, Element<'a>)>>, InvalidDer> {
    let attribute = |attribute: Element<'a>| {
        let [kind, value] = fields(attribute.content)?;
        Ok((object_identifier(kind.content)?, value))
    };
    let part = |part: Element<'a>| elements(part.content)?.into_iter().map(attribute).collect();
    elements(name.content)?.into_iter().map(part).collect()
}

fn attribute((kind, value): (String, Element<'_>)) -> String {
    let keyword = KEYWORDS.iter().find(|(oid, _)| *oid == kind);
    let text = keyword.and_then(|_| text(value));
    let text = text.map_or_else(|| hexadecimal(value.encoded), |text| escaped(&text));
    format!(
        "{}={text}",
        keyword.map_or(kind.as_str(), |(_, keyword)| keyword)
    )
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().fold("#".to_owned(), |mut out, byte| {
        // Writing to a String cannot fail.
        let _ = write!(out, "{byte:02x}");
        out
    })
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
            let units = units.iter().map(|unit| u16::from_be_bytes(*unit));
            String::from_utf16(&units.collect::<Vec<_>>()).ok()
        }
        _ => None,
    }
}

fn latin1(text: &[u8]) -> String {
    text.iter().copied().map(char::from).collect()
}

fn escaped(text: &str) -> String {
    let is_space = |c: char| matches!(c, ' ' | '\r');
    let inner = text.trim_matches(is_space);
    let before = text.len() - text.trim_start_matches(is_space).len();
    let mut out = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        let is_outside = at < before || at >= before + inner.len();
        match c {
            '\0' => out.push_str("\\00"),
            c if is_outside || ",=+<>#;\"\\".contains(c) => out.extend(['\\', c]),
            c => out.push(c),
        }
    }
    out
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
            assert_eq!(alternative_name(name), expected);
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
            let encoded = content;
            assert_eq!(
                seconds_since_1970(Element {
                    tag,
                    content,
                    encoded
                }),
                expected,
                "{text}"
            );
        }
    }
}
