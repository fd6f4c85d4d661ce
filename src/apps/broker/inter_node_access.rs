//! Checks whether the nodes of a secured cluster accept each other: mechanism, password,
//! certificate and permission.
//!
//! The configuration files of the other nodes are not available, so the check assumes that their
//! listeners match this node's.

use ottla_api::authorizer::{Operation, Resource};
use ottla_base::{Clock as _, SystemClock};
use ottla_config::{
    ANONYMOUS, AuthorizerSettings, BrokerConfig, Credentials, Listener, LoginSettings,
    PeerConnectionSettings, SaslMechanism, SettingError, Settings as _, keys,
};
use ottla_credentials::TlsListeners;
use ottla_kraft::metadata_log::inspection::StoredMetadata;
use ottla_metadata::image::{Acl, ScramMechanism};
use ottla_security::scram::{Credential, Mechanism};

use super::peer_settings::missing_identity;
use super::{Preflight, PreflightProblem, ProblemCause};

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
    if !config.is_controller || has_other_voters {
        links.push((
            config.controller_link(),
            keys::SASL_MECHANISM_CONTROLLER_PROTOCOL,
        ));
    }
    if config.is_broker && has_other_brokers {
        links.push((
            config.broker_link(),
            keys::SASL_MECHANISM_INTER_BROKER_PROTOCOL,
        ));
    }

    for (link, mechanism_key) in links {
        match link {
            Ok(link) => {
                preflight.warnings.extend(missing_identity(&link));
                let link = Link {
                    config,
                    stored,
                    tls,
                    link: &link,
                };
                link.report_unverified(preflight);
                preflight.problems.extend(link.problems());
            }
            Err(error) => {
                let mechanism = SaslMechanism::from_name(&config.get(mechanism_key));
                let cause = mechanism.map_or(ProblemCause::Other, login_cause);
                preflight.problems.push(problem(config, error, cause));
            }
        }
    }
}

/// Converts an error to a problem that names the source of the setting.
fn problem(config: &BrokerConfig, error: SettingError, cause: ProblemCause) -> PreflightProblem {
    let message = config.locate(error).to_string();
    PreflightProblem { message, cause }
}

/// Returns the cause of a problem with a login that uses this mechanism.
fn login_cause(mechanism: SaslMechanism) -> ProblemCause {
    match mechanism {
        SaslMechanism::ScramSha256 | SaslMechanism::ScramSha512 => ProblemCause::ScramLogin,
        _ => ProblemCause::Other,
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
    fn problems(&self) -> Vec<PreflightProblem> {
        let mut problems = Vec::new();
        let Some(listener) = self.config.listeners.by_name(&self.link.listener.name) else {
            if let Err(error) = self.check_controller_password() {
                problems.push(problem(self.config, error, ProblemCause::Other));
            }
            return problems;
        };

        if let Err(error) = self.check_certificate(listener) {
            problems.push(problem(self.config, error, ProblemCause::Other));
        }
        if let Some(login) = &self.link.login
            && let Err(error) = self.check_login(listener, login)
        {
            problems.push(problem(self.config, error, login_cause(login.mechanism)));
        }
        problems.extend(self.check_permission(listener).err());

        problems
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

    fn check_permission(&self, listener: &Listener) -> Result<(), PreflightProblem> {
        let principal = self
            .principal(listener)
            .map_err(|error| problem(self.config, error, ProblemCause::Other))?;
        let (Some(principal), Some(authorizer)) = (principal, AuthorizerSettings::of(self.config))
        else {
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
        let error = SettingError::new("super.users", why);
        Err(problem(
            self.config,
            error,
            ProblemCause::NotSuperUser { principal },
        ))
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
