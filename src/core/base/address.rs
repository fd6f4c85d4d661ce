//! Client addresses in Java's notation, which Kafka uses in group records and ACL hosts, and
//! address ranges.

use std::net::IpAddr;
use std::str::FromStr;

/// Formats an address as Java does: IPv4 in dotted decimal, and IPv6 as eight groups without `::`
/// compression.
pub fn java_text(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => {
            let groups = address.segments().map(|group| format!("{group:x}"));
            groups.join(":")
        }
    }
}

/// Range of IPv4 or IPv6 addresses in CIDR notation, such as `10.1.0.0/16` (KIP-1276).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AddressRange {
    /// Any address of the range.
    address: IpAddr,
    prefix_bits: u8,
}

/// Reason why a text is not an address range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RangeError {
    #[error("expected an IP address, a slash and a prefix length, as in 10.1.0.0/16")]
    Syntax,
    #[error("the prefix length must be a number from 0 to {0}")]
    PrefixLength(u8),
    #[error("IPv4 addresses must be written in IPv4 notation")]
    Ipv4Mapped,
}

impl AddressRange {
    /// Returns the range that contains only this address.
    pub fn single(address: IpAddr) -> Self {
        Self {
            address,
            prefix_bits: if address.is_ipv4() { 32 } else { 128 },
        }
    }

    /// Returns whether the range contains the address. An IPv4 address is never in an IPv6 range,
    /// and vice versa.
    pub fn contains(&self, address: IpAddr) -> bool {
        let common_bits = match (self.address, address) {
            (IpAddr::V4(range), IpAddr::V4(other)) => {
                (range.to_bits() ^ other.to_bits()).leading_zeros()
            }
            (IpAddr::V6(range), IpAddr::V6(other)) => {
                (range.to_bits() ^ other.to_bits()).leading_zeros()
            }
            _ => return false,
        };
        common_bits >= u32::from(self.prefix_bits)
    }
}

/// Accepts the same notations as Kafka, including leading zeros, brackets and zones. An Apache
/// Kafka controller may have stored any of them in an ACL that denies access.
impl FromStr for AddressRange {
    type Err = RangeError;

    fn from_str(text: &str) -> Result<Self, RangeError> {
        let (address_text, prefix) = text.split_once('/').ok_or(RangeError::Syntax)?;
        let is_ipv6 = address_text.contains(':');
        let address = if is_ipv6 {
            without_brackets_and_zone(address_text)
        } else if has_ipv4_digits(address_text, prefix) {
            address_text
        } else {
            return Err(RangeError::Syntax);
        };

        let address = parse_address(address)?;

        let bits_max = Self::single(address).prefix_bits;
        let prefix_bits =
            parse_prefix_bits(prefix, bits_max).ok_or(RangeError::PrefixLength(bits_max))?;

        Ok(Self {
            address,
            prefix_bits,
        })
    }
}

/// Parses an address whose numbers may have leading zeros. Rejects IPv4-mapped IPv6 addresses.
fn parse_address(text: &str) -> Result<IpAddr, RangeError> {
    // Rust's parser rejects leading zeros in an IPv4 address.
    let normalized: String = text
        .split_inclusive([':', '.'])
        .map(without_leading_zeros)
        .collect();
    let address: IpAddr = normalized.parse().map_err(|_| RangeError::Syntax)?;

    // Only an IPv4-mapped IPv6 address, such as `::ffff:10.0.0.1`, differs from its canonical form.
    if address.to_canonical() != address {
        return Err(RangeError::Ipv4Mapped);
    }
    Ok(address)
}

/// Returns the IPv6 address in a text such as `[fe80::1%eth0]`.
fn without_brackets_and_zone(text: &str) -> &str {
    let inside_brackets = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let text = inside_brackets.unwrap_or(text);

    match text.split_once('%') {
        Some((address, _zone)) => address,
        None => text,
    }
}

/// Returns whether each octet has at most three digits, and the prefix length at most two.
fn has_ipv4_digits(address: &str, prefix: &str) -> bool {
    is_number(prefix, 2) && address.split('.').all(|octet| is_number(octet, 3))
}

fn parse_prefix_bits(text: &str, bits_max: u8) -> Option<u8> {
    let bits: i32 = text.parse().ok()?;
    let bits = u8::try_from(bits).ok()?;
    (bits <= bits_max).then_some(bits)
}

fn is_number(text: &str, digits_max: usize) -> bool {
    text.len() <= digits_max && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Removes the leading zeros of a number, except for its last digit. The text may end with the
/// separator that follows the number: `007.` becomes `7.`, and `0:` stays unchanged.
fn without_leading_zeros(mut text: &str) -> &str {
    while let Some(rest) = text.strip_prefix('0')
        && rest.starts_with(|next: char| next.is_ascii_hexdigit())
    {
        text = rest;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_contains_the_addresses_with_its_prefix() {
        for (range, inside, outside) in [
            ("10.1.0.0/16", "10.1.0.0", "10.0.255.255"),
            ("10.1.2.3/16", "10.1.255.255", "10.2.0.0"),
            ("010.001.000.000/09", "10.127.0.1", "10.128.0.1"),
            ("10.0.0.1/32", "10.0.0.1", "10.0.0.0"),
            ("0.0.0.0/0", "255.255.255.255", "::1"),
            ("::/0", "ffff::1", "10.0.0.1"),
            ("2001:db8::/32", "2001:db8:ffff::1", "2001:db9::"),
            ("[2001:0DB8::]/+32", "2001:db8::", "2001:db7:ffff::"),
            ("fe80::1%1/128", "fe80::1", "fe80::"),
        ] {
            let parsed: AddressRange = range.parse().expect(range);
            assert!(parsed.contains(inside.parse().expect(inside)), "{range}");
            assert!(!parsed.contains(outside.parse().expect(outside)), "{range}");
        }
    }

    #[test]
    fn invalid_ranges_are_rejected() {
        for (range, error) in [
            ("10.1.0.0", RangeError::Syntax),
            ("10.1/16", RangeError::Syntax),
            ("10.1.0.256/16", RangeError::Syntax),
            ("0010.1.0.0/16", RangeError::Syntax),
            ("10.1.0.0/+8", RangeError::Syntax),
            ("10.1.0.0/16,10.2.0.0/16", RangeError::Syntax),
            ("localhost/8", RangeError::Syntax),
            ("/", RangeError::Syntax),
            ("10.1.0.0/", RangeError::PrefixLength(32)),
            ("10.1.0.0/33", RangeError::PrefixLength(32)),
            ("::1/129", RangeError::PrefixLength(128)),
            ("::1/-1", RangeError::PrefixLength(128)),
            ("::ffff:10.0.0.0/104", RangeError::Ipv4Mapped),
        ] {
            assert_eq!(range.parse::<AddressRange>(), Err(error), "{range}");
        }
    }

    #[test]
    fn addresses_look_as_java_prints_them() {
        for (address, text) in [
            ("127.0.0.1", "127.0.0.1"),
            ("::1", "0:0:0:0:0:0:0:1"),
            ("fe80::a:0:1", "fe80:0:0:0:0:a:0:1"),
        ] {
            assert_eq!(java_text(address.parse().expect("an address")), text);
        }
    }
}
