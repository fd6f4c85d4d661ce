//! Certificates and keys that are reloaded while the node runs.
//!
//! `tls_listeners` has the key stores of the listeners, `oauth_keys` the keys that sign OAuth
//! tokens, and `watched_file` any other file, such as a keytab.

mod oauth_keys;
mod tls_listeners;
mod watched_file;

pub use oauth_keys::OauthKeys;
pub use tls_listeners::TlsListeners;
pub use watched_file::WatchedFile;
