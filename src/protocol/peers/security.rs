//! Security settings for connections to other nodes through one listener: TLS client settings and
//! credentials.
//!
//! Key stores and trust stores are read at startup. They are read again when a connection is opened
//! after their files or settings have changed, so expiring certificates can be replaced without a
//! restart. If a store cannot be read, the previous one remains in use.
//!
//! The previous stores are also kept as a *fallback* (decision 15), for this case:
//!
//! 1. An operator replaces the store files by those of a new certificate authority.
//! 2. This node loads the new files for its next connection.
//! 3. The other node trusts the new authority only after its restart, and rejects the connection.
//!
//! `Peer` then connects again with the fallback. Once a node has accepted the new files, it is
//! *confirmed*, and the fallback is no longer used for it.
//!
//! Revocation lists are reloaded separately, so that a damaged file delays neither a revocation nor
//! a renewal.

use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwapOption;
use ottla_config::tls::file_stamp;
use ottla_config::{
    Address, PeerConnectionSettings, SettingError, TlsClientSettings, read_bounded,
};
use ottla_security::tls::client::ClientIdentity;
use parking_lot::Mutex;
use rustls::ClientConfig;

use super::login::PeerCredentials;

/// The TLS stores and the SASL credentials for the connections to one listener.
pub struct Security {
    /// Name of the listener on the other nodes, for error messages.
    pub listener: String,
    pub(super) tls: Option<Arc<Stores>>,
    pub(super) login: Option<PeerCredentials>,
}

impl Security {
    /// Opens the key store and the trust store, and loads the credentials. Blocks on file I/O.
    pub fn open(settings: PeerConnectionSettings) -> Result<Self, SettingError> {
        let tls = match settings.tls {
            Some(tls) => Some(Arc::new(Stores::open(Some(tls))?)),
            None => None,
        };
        let login = settings.login.map(PeerCredentials::open).transpose()?;

        Ok(Self {
            tls,
            login,
            listener: settings.listener.name,
        })
    }

    /// Returns whether connections use TLS.
    pub fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Replaces the TLS settings for new connections. Does not block: the next connection reads the
    /// stores.
    pub fn update_tls(&self, settings: TlsClientSettings) {
        if let Some(stores) = &self.tls {
            stores.settings.store(Some(Arc::new(settings)));
        }
    }

    /// Settings for a listener without TLS and authentication.
    pub fn none(listener: &str) -> Self {
        Self {
            listener: listener.to_owned(),
            tls: None,
            login: None,
        }
    }
}

/// The key store, the trust store and the revocation lists, which are reloaded when they change.
pub(super) struct Stores {
    /// If `None`, the certificate authorities of the operating system are trusted.
    settings: ArcSwapOption<TlsClientSettings>,
    opened: Mutex<Opened>,
    fallback: Mutex<Option<Fallback>>,
}

/// The configuration from before the store files were replaced.
struct Fallback {
    config: Arc<ClientConfig>,
    /// Nodes that have accepted the new files, and no longer need the fallback.
    confirmed: Vec<Address>,
}

/// The identity in use, and the settings and files from which it was loaded.
struct Opened {
    settings: Option<Arc<TlsClientSettings>>,
    /// Stamps of the key store and the trust store.
    store_stamps: [Stamp; 2],
    /// Stamp of the revocation lists.
    list_stamp: Stamp,
    identity: ClientIdentity,
}

/// Modification time and size of a file, or `None` if there is no such file. Read it before the
/// content, so that a concurrent change is detected the next time.
type Stamp = Option<(SystemTime, u64)>;

impl Stores {
    /// Reads the stores. Blocks on file I/O.
    pub fn open(settings: Option<TlsClientSettings>) -> Result<Self, SettingError> {
        let settings = settings.map(Arc::new);
        let opened = Opened {
            settings: settings.clone(),
            store_stamps: settings.as_deref().map(store_stamps).unwrap_or_default(),
            list_stamp: settings.as_deref().and_then(list_stamp),
            identity: load_identity(settings.as_deref())?,
        };

        Ok(Self {
            settings: ArcSwapOption::new(settings),
            opened: Mutex::new(opened),
            fallback: Mutex::new(None),
        })
    }

    /// Returns the TLS configuration for new connections. Reloads the files and settings that have
    /// changed. Blocks on file I/O.
    pub fn current(&self) -> Arc<ClientConfig> {
        let mut opened = self.opened.lock();

        // The next connection retries a failed reload, because the cause may be temporary, such as
        // a lack of file descriptors.
        let log = |kept: &str, error: SettingError| {
            tracing::error!(
                key = error.key,
                "keeping the previous {kept} for connections to other nodes: {}",
                error.problem
            );
        };
        if let Err(error) = self.reload_stores(&mut opened) {
            log("key and trust stores", error);
        }
        if let Err(error) = self.reload_lists(&mut opened) {
            log("revocation lists", error);
        }

        opened.identity.config()
    }

    /// Reads the revocation lists again if their file has changed.
    fn reload_lists(&self, opened: &mut Opened) -> Result<(), SettingError> {
        // The certificate authorities of the operating system are used without revocation lists.
        let Some(settings) = opened.settings.clone() else {
            return Ok(());
        };

        let stamp = list_stamp(&settings);
        if stamp == opened.list_stamp {
            return Ok(());
        }

        opened.identity = opened
            .identity
            .with_reloaded_lists(&settings, &read_bounded)?;
        opened.list_stamp = stamp;

        // The previous configuration would accept a node that the new lists revoke.
        *self.fallback.lock() = None;
        Ok(())
    }

    /// Reads the key store and the trust store again if their files or settings have changed.
    fn reload_stores(&self, opened: &mut Opened) -> Result<(), SettingError> {
        // Without settings, there are no store files that could change.
        let Some(settings) = self.settings.load_full() else {
            return Ok(());
        };

        let stamps = store_stamps(&settings);
        let has_same_settings = opened.settings.as_ref() == Some(&settings);
        if has_same_settings && stamps == opened.store_stamps {
            return Ok(());
        }

        let identity = opened
            .identity
            .with_reloaded_stores(&settings, &read_bounded)?;

        if has_same_settings {
            self.keep_as_fallback(&opened.identity);
        } else {
            // Only replaced files have a fallback. Changed settings take effect without one.
            *self.fallback.lock() = None;
        }

        opened.settings = Some(settings);
        opened.store_stamps = stamps;
        opened.identity = identity;
        Ok(())
    }

    /// Makes `replaced` the fallback, unless there already is one and no node has accepted
    /// `replaced`.
    fn keep_as_fallback(&self, replaced: &ClientIdentity) {
        let mut fallback = self.fallback.lock();

        // An existing fallback stays until some node has accepted newer files. The key store and
        // the trust store may be replaced one after the other, and the mix of old and new in
        // between must not displace the pair that is known to work.
        if let Some(existing) = &*fallback
            && existing.confirmed.is_empty()
        {
            return;
        }

        *fallback = Some(Fallback {
            config: replaced.config(),
            confirmed: Vec::new(),
        });
    }

    /// Returns the previous TLS configuration, for use if `node` rejects [`Self::current`].
    pub fn fallback(&self, node: &Address) -> Option<Arc<ClientConfig>> {
        let fallback = self.fallback.lock();
        let fallback = fallback.as_ref()?;
        if fallback.confirmed.contains(node) {
            return None;
        }
        Some(fallback.config.clone())
    }

    /// Records that `node` has accepted the configuration of [`Self::current`].
    pub fn confirm(&self, node: &Address) {
        if let Some(fallback) = &mut *self.fallback.lock() {
            fallback.confirmed.push(node.clone());
        }
    }
}

fn store_stamps(settings: &TlsClientSettings) -> [Stamp; 2] {
    [&settings.keystore, &settings.truststore].map(|store| store.as_ref()?.stamp())
}

fn list_stamp(settings: &TlsClientSettings) -> Stamp {
    settings.revocation_lists.as_deref().and_then(file_stamp)
}

fn load_identity(settings: Option<&TlsClientSettings>) -> Result<ClientIdentity, SettingError> {
    match settings {
        Some(settings) => ClientIdentity::load(settings, &read_bounded),
        None => ClientIdentity::for_web()
            .map_err(|error| SettingError::new("ssl.enabled.protocols", error)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use ottla_config::tls::{StoreLocation, TlsVersion};

    use super::*;

    #[test]
    fn a_failed_reload_is_repeated_although_the_file_has_not_changed_again() {
        let valid = include_bytes!("../../../tests/golden/tls/ca.pem");
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, valid).unwrap();

        let settings = TlsClientSettings {
            keystore: None,
            key_password: None,
            revocation_lists: None,
            truststore: Some(StoreLocation::Pem(file.path().to_owned())),
            versions: vec![TlsVersion::Tls13],
            cipher_suites: Vec::new(),
            checks_names: true,
        };
        let stores = Stores::open(Some(settings)).unwrap();
        let first = stores.current();

        // Both versions have the same size and modification time, like one file that is unreadable
        // for a while.
        for (content, is_reloaded) in [(&vec![b' '; valid.len()][..], false), (valid, true)] {
            fs::write(&file, content).unwrap();
            file.as_file().set_modified(SystemTime::UNIX_EPOCH).unwrap();
            assert_eq!(!Arc::ptr_eq(&first, &stores.current()), is_reloaded);
        }

        let [restarted, other] = [1, 2].map(|port| Address {
            host: "node".to_owned(),
            port,
        });
        stores.confirm(&restarted);
        assert!(stores.fallback(&restarted).is_none());
        assert!(Arc::ptr_eq(&first, &stores.fallback(&other).unwrap()));
    }
}
