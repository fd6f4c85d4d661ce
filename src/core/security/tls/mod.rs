//! TLS with Kafka's settings: key stores and trust stores in Java's formats or PEM ([`store`],
//! `trust`), client names from certificates ([`certificate`], [`principals`]), the [`identity`] of
//! a listener, and the [`client`] side of connections to other nodes.
//!
//! The protocol is implemented by rustls with the cryptography of ring. Certificates are accepted
//! by the rules of Java, so that a migration from Apache Kafka needs no new ones (decision 16).
//! webpki, the validator of rustls, is stricter in places. `profile` therefore checks each single
//! certificate, `normalize` copies it into a form that webpki accepts, and webpki only validates
//! the chain of these copies.

mod asn1;
pub mod certificate;
pub mod client;
mod ec;
mod encryption;
pub mod identity;
mod jks;
mod legacy_rsa;
mod loaded_stores;
mod normalize;
mod pem;
mod pkcs12;
pub mod principals;
mod profile;
mod revocation;
pub mod store;
mod trust;

pub use identity::{Identity, ReplacementError, TrustError, UnmappedName};
use rustls::crypto::CryptoProvider;
pub use trust::{Trust, check_name};

/// The cryptography provider for all TLS connections.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the provider that has one needs CMake to \
              build"
)]
pub fn cryptography() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Returns random bytes from the operating system.
pub fn random<const N: usize>() -> Option<[u8; N]> {
    let mut bytes = [0; N];
    cryptography().secure_random.fill(&mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod trust_tests;
