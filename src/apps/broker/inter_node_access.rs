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

/// Adds the problems, warnings and notes to `preflight`, the result of a dry run of startup.
/// `stored` is the metadata on the disk of this node, or `None` if the node is not formatted.
pub(super) fn check(
    config: &BrokerConfig,
    stored: Option<&StoredMetadata>,
    tls: &TlsListeners,
    preflight: &mut Preflight,
) {
    add_certificate_warnings(config, tls, preflight);

    // The checks of ACLs and SCRAM passwords need the metadata of the cluster. A newly formatted
    // node has only its bootstrap records. On an initial voter, these become the metadata of the
    // cluster. On any other node they say nothing about the cluster, so they are not used.
    let topology = Topology::of(config, stored);
    let cluster_metadata = stored.filter(|stored| topology.is_voter || !stored.is_new);

    for connection in topology.outgoing_connections(config) {
        let settings = match connection.settings {
            Ok(settings) => settings,
            Err(error) => {
                let cause = connection
                    .mechanism
                    .map_or(ProblemCause::Other, login_cause);
                preflight.problems.push(problem(config, error, cause));
                continue;
            }
        };
        preflight.warnings.extend(missing_identity(&settings));

        let link = Link {
            config,
            stored: cluster_metadata,
            tls,
            settings: &settings,
        };
        link.report_unverified(preflight);
        preflight.problems.extend(link.problems());
    }
}

/// The configuration of the connections to the controllers, or of those to the brokers.
struct OutgoingConnection {
    settings: Result<PeerConnectionSettings, SettingError>,
    /// The configured SASL mechanism, which is available even if `settings` is an error.
    mechanism: Option<SaslMechanism>,
}

/// The place of this node in its cluster, as far as its settings and its disk show it.
struct Topology {
    is_voter: bool,
    connects_to_controllers: bool,
    connects_to_brokers: bool,
}

impl Topology {
    fn of(config: &BrokerConfig, stored: Option<&StoredMetadata>) -> Self {
        let stored_voters = stored.map_or(0, |stored| stored.image.voters.len());
        let has_other_voters =
            stored_voters > 1 || config.voters.len() > 1 || config.bootstrap_controllers.len() > 1;
        let has_other_controllers = !config.is_controller || has_other_voters;

        // Other controllers may be brokers too.
        let may_have_other_brokers = has_other_controllers
            || stored.is_some_and(|stored| stored.image.has_several_brokers());

        Self {
            is_voter: config.is_controller && (stored_voters > 0 || !config.voters.is_empty()),
            connects_to_controllers: has_other_controllers,
            connects_to_brokers: config.is_broker && may_have_other_brokers,
        }
    }

    /// Returns the connections to other nodes that this node needs.
    fn outgoing_connections(&self, config: &BrokerConfig) -> Vec<OutgoingConnection> {
        let mut connections = Vec::new();
        if self.connects_to_controllers {
            let mechanism = config.get(keys::SASL_MECHANISM_CONTROLLER_PROTOCOL);
            connections.push(OutgoingConnection {
                settings: config.controller_link(),
                mechanism: SaslMechanism::from_name(&mechanism),
            });
        }
        if self.connects_to_brokers {
            let mechanism = config.get(keys::SASL_MECHANISM_INTER_BROKER_PROTOCOL);
            connections.push(OutgoingConnection {
                settings: config.broker_link(),
                mechanism: SaslMechanism::from_name(&mechanism),
            });
        }
        connections
    }
}

/// Adds the warnings about the certificates and revocation lists of all TLS listeners.
fn add_certificate_warnings(config: &BrokerConfig, tls: &TlsListeners, preflight: &mut Preflight) {
    let now_s = u64::try_from(SystemClock.now_ms() / 1000).unwrap_or(0);

    for listener in &config.listeners.all {
        let Some(identity) = tls.identity(&listener.name) else {
            continue;
        };
        let identity = identity.load_full();

        for warning in [identity.warnings(), identity.revocation_warnings(now_s)].concat() {
            preflight
                .warnings
                .push(format!("listener {}: {warning}", listener.name));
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
///
/// `stored` is `None` if this node does not have the metadata of its cluster yet. Checks that need
/// the metadata then pass, and `report_unverified` lists them.
struct Link<'a> {
    config: &'a BrokerConfig,
    stored: Option<&'a StoredMetadata>,
    tls: &'a TlsListeners,
    settings: &'a PeerConnectionSettings,
}

impl Link<'_> {
    /// Returns the reasons why a node that is configured like this one would reject the connection.
    fn problems(&self) -> Vec<PreflightProblem> {
        let mut problems = Vec::new();

        // A broker-only node connects to the controller listener, but does not have it itself.
        let Some(listener) = self.config.listeners.by_name(&self.settings.listener.name) else {
            if let Err(error) = self.check_controller_password() {
                problems.push(problem(self.config, error, ProblemCause::Other));
            }
            return problems;
        };

        if let Err(error) = self.check_certificate(listener) {
            problems.push(problem(self.config, error, ProblemCause::Other));
        }
        if let Some(login) = &self.settings.login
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
        let listener = &self.settings.listener;
        // No check is skipped if the metadata is available. The checks of a controller listener
        // never need it, because neither SCRAM nor ACLs can admit a node there.
        if self.stored.is_some() || listener.is_controller {
            return;
        }

        // PLAIN passwords are in the configuration file, so only SCRAM passwords are unverified.
        if let Some(LoginSettings {
            mechanism,
            credentials: Credentials::Password { user, .. },
        }) = &self.settings.login
            && *mechanism != SaslMechanism::Plain
        {
            preflight.notes.push(format!(
                "the {} password of {user} is not verified, because this node has no cluster \
                 metadata yet",
                mechanism.name()
            ));
        }

        if let Ok(Some(principal)) = self.principal(listener)
            && let Some(authorizer) = AuthorizerSettings::of(self.config)
            && !authorizer.super_users.contains(&principal)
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
        }) = &self.settings.login
        else {
            return Ok(());
        };

        let listener = &self.settings.listener;
        let users = self.config.sasl(listener).plain_users;
        // A missing user is no error, because the file of a broker need not list these users.
        let has_other_password = users
            .iter()
            .any(|(name, expected)| name == user && expected != password);
        if !has_other_password {
            return Ok(());
        }

        let name = &listener.name;
        let key = format!(
            "listener.name.{}.plain.sasl.jaas.config",
            name.to_lowercase()
        );
        let why = format!(
            "this node logs in to listener {name} as {user}, but its password differs from \
             user_{user}"
        );
        Err(SettingError::new(key, why))
    }

    /// Checks that a TLS connection from this node to its own listener would succeed.
    fn check_certificate(&self, listener: &Listener) -> Result<(), SettingError> {
        let host = match &listener.advertised {
            Some(address) => address.host.as_str(),
            None => listener.host.as_str(),
        };
        // A wildcard address does not say which host name other nodes connect to, so the names in
        // the certificate cannot be checked.
        let is_wildcard = matches!(host, "" | "0.0.0.0" | "::");
        let checks_names = self
            .settings
            .tls
            .as_ref()
            .is_some_and(|tls| tls.checks_names);
        let expected_host = (checks_names && !is_wildcard).then_some(host);

        let checked = self.tls.check_connection(&listener.name, expected_host);
        checked.map_err(|error| {
            let why = format!("listener {}: {error}", listener.name);
            SettingError::new("ssl.keystore.location", why)
        })
    }

    /// Checks that the listener enables the SASL mechanism of the login, and accepts its password.
    fn check_login(&self, listener: &Listener, login: &LoginSettings) -> Result<(), SettingError> {
        let name = &listener.name;
        let mechanism = login.mechanism.name();
        let prefix = format!("listener.name.{}", name.to_lowercase());
        let sasl = self.config.sasl(listener);

        let is_enabled = sasl
            .mechanisms
            .iter()
            .any(|enabled| enabled.mechanism == login.mechanism);
        if !is_enabled {
            let key = format!("{prefix}.sasl.enabled.mechanisms");
            let why = format!(
                "the nodes log in to listener {name} with {mechanism}, which it does not enable; \
                 add {mechanism} here"
            );
            return Err(SettingError::new(key, why));
        }

        // A token or a Kerberos ticket cannot be checked without the server that issues it.
        let Credentials::Password { user, password } = &login.credentials else {
            return Ok(());
        };
        let checked = match login.mechanism {
            SaslMechanism::Plain
                if sasl.plain_users.contains(&(user.clone(), password.clone())) =>
            {
                Ok(())
            }
            SaslMechanism::Plain => Err(format!(
                "the nodes log in to listener {name} as {user}, but it has no such user with this \
                 password; add user_{user}=\"...\" here"
            )),
            scram => self.check_scram_password(listener, scram, user, password),
        };

        checked.map_err(|why| {
            let key = format!("{prefix}.{}.sasl.jaas.config", mechanism.to_lowercase());
            SettingError::new(key, why)
        })
    }

    /// Compares a SCRAM password with the credential in the metadata. Passes if this node has no
    /// cluster metadata yet.
    fn check_scram_password(
        &self,
        listener: &Listener,
        scram: SaslMechanism,
        user: &str,
        password: &str,
    ) -> Result<(), String> {
        let name = &listener.name;
        let mechanism = scram.name();

        if listener.is_controller {
            return Err(format!(
                "the controllers cannot log in to each other with {mechanism}, because its \
                 credentials are known only after a leader is elected; use PLAIN or certificates"
            ));
        }
        let Some(stored) = self.stored else {
            return Ok(());
        };

        match matches_credential(stored, scram, user, password) {
            Some(true) => Ok(()),
            Some(false) => Err(format!(
                "the brokers log in to listener {name} as {user}, but the password does not match \
                 the {mechanism} credential in the metadata on this node"
            )),
            None => Err(format!(
                "the brokers log in to listener {name} as {user}, which has no {mechanism} \
                 credential. Format the controllers of a new cluster with --add-scram \
                 '{mechanism}=[name={user},password=...]', or run ottla user create"
            )),
        }
    }

    /// Checks that the principal of this node has the permission ClusterAction.
    fn check_permission(&self, listener: &Listener) -> Result<(), PreflightProblem> {
        let principal = self
            .principal(listener)
            .map_err(|error| problem(self.config, error, ProblemCause::Other))?;
        // An unknown principal cannot be checked, and without an authorizer every request is
        // allowed.
        let Some(principal) = principal else {
            return Ok(());
        };
        let Some(authorizer) = AuthorizerSettings::of(self.config) else {
            return Ok(());
        };

        if authorizer.super_users.contains(&principal) {
            return Ok(());
        }
        // Controller listeners require a super user, because ACLs are not loaded until the quorum
        // has elected a leader.
        if !listener.is_controller && self.acls_may_allow(&authorizer, &principal) {
            return Ok(());
        }

        let why = format!(
            "the nodes connect to listener {} as {principal}, which lacks the permission \
             ClusterAction; add {principal} here",
            listener.name
        );
        let error = SettingError::new("super.users", why);
        let cause = ProblemCause::NotSuperUser { principal };
        Err(problem(self.config, error, cause))
    }

    /// Returns the principal of this node; `None` if it depends on a token or a ticket.
    fn principal(&self, listener: &Listener) -> Result<Option<String>, SettingError> {
        let user = match self.settings.login.as_ref().map(|login| &login.credentials) {
            Some(Credentials::Password { user, .. }) => Some(user.clone()),
            Some(_) => return Ok(None),
            None => self.certificate_user(listener)?,
        };

        let principal = match user {
            Some(user) => format!("User:{user}"),
            None => ANONYMOUS.to_owned(),
        };
        Ok(Some(principal))
    }

    /// Returns the user that the listener derives from the certificate of this node, if any.
    fn certificate_user(&self, listener: &Listener) -> Result<Option<String>, SettingError> {
        let Some(identity) = self.tls.identity(&listener.name) else {
            return Ok(None);
        };
        let user = identity.load().own_user().transpose();
        user.map_err(|error| SettingError::new("ssl.principal.mapping.rules", error))
    }

    /// Returns whether the ACLs allow ClusterAction from some host, or are not known.
    /// It ignores the hosts of ACLs and the ACLs that deny, so `true` does not guarantee access.
    fn acls_may_allow(&self, authorizer: &AuthorizerSettings, principal: &str) -> bool {
        let Some(stored) = self.stored else {
            return true;
        };

        let cluster_acls: Vec<&Acl> = stored
            .image
            .acls
            .values()
            .map(|acl| &**acl)
            .filter(|acl| acl.resource_type == Resource::Cluster as i8)
            .collect();
        if cluster_acls.is_empty() {
            return authorizer.allows_without_acls;
        }

        cluster_acls.iter().any(|acl| {
            acl.permission_type == ALLOW
                && [principal, "User:*"].contains(&acl.principal.as_str())
                && [Operation::ClusterAction as i8, ALL_OPERATIONS].contains(&acl.operation)
        })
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

    let salt = credential.salt.to_vec();
    let iterations = u32::try_from(credential.iterations).ok()?;
    let salted = mechanism.salted_password(password.as_bytes(), &salt, iterations);
    let derived = Credential::derive(user.to_owned(), mechanism, &salted, salt, iterations);

    Some(derived.stored_key == credential.stored_key)
}
