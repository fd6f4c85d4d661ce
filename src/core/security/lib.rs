//! Authentication and authorization: SCRAM credentials ([`scram`]), SASL mechanisms ([`sasl`]), TLS
//! certificates ([`tls`]), delegation tokens ([`tokens`]), OAuth tokens ([`oauth`]), Kerberos
//! ([`kerberos`]) and ACLs ([`acls`]).
//!
//! The crate does not access sockets, files, the clock or a source of randomness; the caller
//! provides salts, nonces and the time. The exception is [`tls`], because rustls reads the clock
//! and random numbers itself.

pub mod acls;
mod file_error;
pub mod kerberos;
mod mapping_rules;
pub mod oauth;
pub mod sasl;
pub mod scram;
pub mod tls;
pub mod tokens;

pub use file_error::FileError;
