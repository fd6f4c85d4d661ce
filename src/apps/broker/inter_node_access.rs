//! Checks whether the nodes of a secured cluster accept each other: mechanism, password,
//! certificate and permission.
//!
//! The configuration files of the other nodes are not available, so the check assumes that their
//! listeners match this node's.

use ottla_api::authorizer::{Operation, Resource};
use ottla_base::{Clock as _, SystemClock};
use ottla_config::{
    ANONYMOUS, AuthorizerSettings, BrokerConfig, Credentials, Listener, LoginSettings,
    PeerConnectionSettings, SaslMechanism, SettingError,
};
use ottla_credentials::TlsListeners;
use ottla_kraft::metadata_log::inspection::StoredMetadata;
use ottla_metadata::image::{Acl, ScramMechanism};
use ottla_security::scram::{Credential, Mechanism};

use super::Preflight;
use super::peer_settings::missing_identity;

/// Protocol values of the ACL fields.
const ALLOW: i8 = 3;
const ALL_OPERATIONS: i8 = 2;

/// Adds the problems, warnings and notes to `preflight`. `stored` is `None` if the node is not
/// formatted.
pub(super) fn check(
    config: &BrokerConfig,
    stored: Option<&StoredMetadata>,
    tls: &TlsListeners,
    preflight: &mut Preflight,
) {
    let now_s = u64::try_from(SystemClock.now_ms() / 1000).unwrap_or(0);
    for listener in &config.listeners.all {
        let Some(identity) = tls
            .identity(&listener.name)
            .map(|identity| identity.load_full())
        else {
            continue;
        };
        for warning in [identity.warnings(), identity.revocation_warnings(now_s)].concat() {
            preflight
                .warnings
                .push(format!("listener {}: {warning}", listener.name));
        }
    }

    let image = stored.map(|stored| &stored.image);
    let voters = image.map_or(0, |image| image.voters.len());
    let has_other_voters = voters
        .max(config.voters.len())
        .max(config.bootstrap_controllers.len())
        > 1;
    let has_other_brokers = has_other_voters
        || !config.is_controller
        || image.is_some_and(ottla_metadata::Image::has_several_brokers);
    // A new node has none of the ACLs and credentials of the cluster, unless it is one of the
    // initial voters.
    let is_voter = config.is_controller && (voters > 0 || !config.voters.is_empty());
    let stored = stored.filter(|stored| is_voter || !stored.is_new);
    let mut links = Vec::new();
    links.extend((!config.is_controller || has_other_voters).then(|| config.controller_link()));
    links.extend((config.is_broker && has_other_brokers).then(|| config.broker_link()));
    for link in links {
        let problems = match &link {
            Ok(link) => {
                preflight.warnings.extend(missing_identity(link));
                let link = Link {
                    config,
                    stored,
                    tls,
                    link,
                };
                link.report_unverified(preflight);
                link.problems()
            }
            Err(error) => vec![error.clone()],
        };
        let problems = problems
            .into_iter()
            .map(|problem| config.locate(problem).to_string());
        preflight.problems.extend(problems);
    }
}

/// The connection of this node to a listener of the other nodes.
struct Link<'a> {
    config: &'a BrokerConfig,
    stored: Option<&'a StoredMetadata>,
    tls: &'a TlsListeners,
    link: &'a PeerConnectionSettings,
}

impl Link<'_> {
    fn problems(&self) -> Vec<SettingError> {
        let Some(listener) = self.config.listeners.by_name(&self.link.listener.name) else {
            return self.check_controller_password().err().into_iter().collect();
        };
        let login = self.link.login.as_ref();
        let checks = [
            self.check_certificate(listener),
            login.map_or(Ok(()), |login| self.check_login(listener, login)),
            self.check_permission(listener),
        ];
        checks.into_iter().filter_map(Result::err).collect()
    }

    /// Reports the password and ACL checks that are skipped because this node has no cluster
    /// metadata yet.
    fn report_unverified(&self, preflight: &mut Preflight) {
        let listener = &self.link.listener;
        if self.stored.is_some() || listener.is_controller {
            return;
        }
        if let Some(LoginSettings {
            mechanism,
            credentials: Credentials::Password { user, .. },
        }) = &self.link.login
            && *mechanism != SaslMechanism::Plain
        {
            preflight.notes.push(format!(
                "the {} password of {user} is not verified, because this node has no cluster \
                 metadata yet",
                mechanism.name()
            ));
        }
        if let (Ok(Some(principal)), Some(authorizer)) = (
            self.principal(listener),
            AuthorizerSettings::of(self.config),
        ) && !authorizer.super_users.contains(&principal)
            && !authorizer.allows_without_acls
        {
            preflight.warnings.push(format!(
                "super.users: the brokers connect to listener {} as {principal}, which is not \
                 listed here. Add it, unless an ACL allows it ClusterAction; this node has no \
                 cluster metadata yet",
                listener.name
            ));
        }
    }

    /// Checks the PLAIN password for the controller listener. A broker does not open that listener,
    /// but its configuration file may define the listener's users as the controllers' files do.
    fn check_controller_password(&self) -> Result<(), SettingError> {
        let Some(LoginSettings {
            mechanism: SaslMechanism::Plain,
            credentials: Credentials::Password { user, password },
        }) = &self.link.login
        else {
            return Ok(());
        };
        let name = &self.link.listener.name;
        let users = self.config.sasl(&self.link.listener).plain_users;
        if users
            .iter()
            .any(|(other, expected)| other == user && expected != password)
        {
            let key = format!(
                "listener.name.{}.plain.sasl.jaas.config",
                name.to_lowercase()
            );
            let why = format!(
                "this node logs in to listener {name} as {user}, but its password differs from \
                 user_{user}"
            );
            return Err(SettingError::new(key, why));
        }
        Ok(())
    }

    fn check_certificate(&self, listener: &Listener) -> Result<(), SettingError> {
        let host = listener
            .advertised
            .as_ref()
            .map_or(&listener.host, |address| &address.host);
        let checks_names = self.link.tls.as_ref().is_some_and(|tls| tls.checks_names);
        let host = Some(host.as_str())
            .filter(|host| checks_names && !["", "0.0.0.0", "::"].contains(host));
        let checked = self.tls.check_connection(&listener.name, host);
        checked.map_err(|error| {
            SettingError::new(
                "ssl.keystore.location",
                format!("listener {}: {error}", listener.name),
            )
        })
    }

    fn check_login(&self, listener: &Listener, login: &LoginSettings) -> Result<(), SettingError> {
        let (name, mechanism) = (&listener.name, login.mechanism.name());
        let prefix = format!("listener.name.{}", name.to_lowercase());
        let offered = self.config.sasl(listener);
        if !offered
            .mechanisms
            .iter()
            .any(|offer| offer.mechanism == login.mechanism)
        {
            let why = format!(
                "the nodes log in to listener {name} with {mechanism}, which it does not enable; \
                 add {mechanism} here"
            );
            return Err(SettingError::new(
                format!("{prefix}.sasl.enabled.mechanisms"),
                why,
            ));
        }
        let Credentials::Password { user, password } = &login.credentials else {
            return Ok(());
        };
        let why = match login.mechanism {
            SaslMechanism::Plain
                if offered
                    .plain_users
                    .contains(&(user.clone(), password.clone())) =>
            {
                return Ok(());
            }
            SaslMechanism::Plain => format!(
                "the nodes log in to listener {name} as {user}, but it has no such user with this \
                 password; add user_{user}=\"...\" here"
            ),
            _ if listener.is_controller => format!(
                "the controllers cannot log in to each other with {mechanism}, because its \
                 credentials are known only after a leader is elected; use PLAIN or certificates"
            ),
            _ => match self
                .stored
                .map(|stored| matches_credential(stored, login.mechanism, user, password))
            {
                None | Some(Some(true)) => return Ok(()),
                Some(Some(false)) => format!(
                    "the brokers log in to listener {name} as {user}, but the password does not \
                     match the {mechanism} credential in the metadata on this node"
                ),
                Some(None) => format!(
                    "the brokers log in to listener {name} as {user}, which has no {mechanism} \
                     credential. Format the controllers of a new cluster with --add-scram \
                     '{mechanism}=[name={user},password=...]', or run ottla user create"
                ),
            },
        };
        let key = format!("{prefix}.{}.sasl.jaas.config", mechanism.to_lowercase());
        Err(SettingError::new(key, why))
    }

    fn check_permission(&self, listener: &Listener) -> Result<(), SettingError> {
        let (Some(principal), Some(authorizer)) = (
            self.principal(listener)?,
            AuthorizerSettings::of(self.config),
        ) else {
            return Ok(());
        };
        // Controller listeners require a super user, because ACLs are not loaded until the quorum
        // has elected a leader.
        if authorizer.super_users.contains(&principal)
            || !listener.is_controller && self.acls_may_allow(&authorizer, &principal)
        {
            return Ok(());
        }
        let why = format!(
            "the nodes connect to listener {} as {principal}, which lacks the permission \
             ClusterAction; add {principal} here",
            listener.name
        );
        Err(SettingError::new("super.users", why))
    }

    /// Returns the principal of this node; `None` if it depends on a token or a ticket.
    fn principal(&self, listener: &Listener) -> Result<Option<String>, SettingError> {
        let user = match self.link.login.as_ref().map(|login| &login.credentials) {
            Some(Credentials::Password { user, .. }) => Some(user.clone()),
            Some(_) => return Ok(None),
            None => {
                let user = self
                    .tls
                    .identity(&listener.name)
                    .and_then(|identity| identity.load().own_user());
                user.transpose()
                    .map_err(|error| SettingError::new("ssl.principal.mapping.rules", error))?
            }
        };
        Ok(Some(user.map_or(ANONYMOUS.to_owned(), |user| {
            format!("User:{user}")
        })))
    }

    /// Returns whether the ACLs allow ClusterAction from some host, or are not known.
    fn acls_may_allow(&self, authorizer: &AuthorizerSettings, principal: &str) -> bool {
        let Some(stored) = self.stored else {
            return true;
        };
        let acls = stored.image.acls.values().map(|acl| &**acl);
        let acls: Vec<&Acl> = acls
            .filter(|acl| acl.resource_type == Resource::Cluster as i8)
            .collect();
        let allows = |acl: &&Acl| {
            acl.permission_type == ALLOW
                && [principal, "User:*"].contains(&acl.principal.as_str())
                && [Operation::ClusterAction as i8, ALL_OPERATIONS].contains(&acl.operation)
        };
        acls.iter().any(allows) || acls.is_empty() && authorizer.allows_without_acls
    }
}

/// Returns whether the SCRAM credential of the user was derived from this password; `None` if the
/// user has none.
fn matches_credential(
    stored: &StoredMetadata,
    mechanism: SaslMechanism,
    user: &str,
    password: &str,
) -> Option<bool> {
    let (stored_mechanism, mechanism) = match mechanism {
        SaslMechanism::ScramSha512 => (ScramMechanism::Sha512, Mechanism::Sha512),
        _ => (ScramMechanism::Sha256, Mechanism::Sha256),
    };
    let credential = stored.image.scram.get(stored_mechanism, user)?;
    let (salt, iterations) = (
        credential.salt.to_vec(),
        u32::try_from(credential.iterations).ok()?,
    );
    let salted = mechanism.salted_password(password.as_bytes(), &salt, iterations);
    let derived = Credential::derive(user.to_owned(), mechanism, &salted, salt, iterations);
    Some(derived.stored_key == credential.stored_key)
}
