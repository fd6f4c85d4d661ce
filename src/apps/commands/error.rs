//! Errors of commands, and their exit codes.

use std::io;
use std::process::ExitCode;

use ottla_client::{ApiError, ClientError, join};
use ottla_client_operations::OperationError;
use ottla_client_operations::maintenance::MaintenanceError;
use ottla_config::StartError;
use ottla_peers::PeerError;

/// Reason why a command fails. The message says what to do if that is not obvious.
///
/// Exit codes: 1 if the cluster refuses the request or it fails, 2 for invalid arguments, 3 if no
/// broker can be reached, 4 if the user declines.
#[derive(Debug)]
pub enum CommandError {
    /// The first connection to the cluster has failed.
    Bootstrap(ClientError),
    Client(ClientError),
    Io(io::Error),
    /// Invalid arguments that the parser cannot detect.
    Usage(String),
    /// The command ran, but its result is a failure.
    Failed(String),
    /// The user has not confirmed the change.
    Declined,
    /// A signal has interrupted the command. The field is the exit code.
    Interrupted(u8),
}

impl CommandError {
    /// Prints the error of a command, and returns the exit code. `permissions` describes the ACLs
    /// that the command requires.
    pub fn report(result: Result<(), Self>, permissions: &str) -> ExitCode {
        let Err(error) = result else {
            return ExitCode::SUCCESS;
        };

        eprintln!("error: {error}");
        if error.is_denied() {
            eprintln!("Required permissions: {permissions}.");
        }

        error.exit_code()
    }

    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::Usage(_)
            | Self::Bootstrap(ClientError::Settings(_) | ClientError::Address(_))
            | Self::Client(ClientError::Settings(_) | ClientError::Address(_)) => 2,
            Self::Bootstrap(error) | Self::Client(error) if is_unreachable(error) => 3,
            Self::Declined => 4,
            Self::Interrupted(code) => *code,
            _ => 1,
        })
    }

    /// Returns whether the authorizer of the cluster has denied a request.
    pub fn is_denied(&self) -> bool {
        match self {
            Self::Bootstrap(error) | Self::Client(error) => error.is_denied(),
            // Errors of several resources are joined into one message, so their error codes are no
            // longer available.
            Self::Failed(message) => message.to_lowercase().contains("authorization failed"),
            _ => false,
        }
    }
}

/// Describes a permission, such as `read on topic:orders`. `kind` is the type of the resources.
pub fn permission(
    operations: &str,
    kind: &str,
    names: impl IntoIterator<Item: std::fmt::Display>,
) -> String {
    let resources = names.into_iter().map(|name| format!("{kind}:{name}"));
    format!("{operations} on {}", join(resources, ", "))
}

/// Error for a topic, group or user that does not exist. `noun` is the command that lists them.
pub fn missing(noun: &str, name: &str) -> CommandError {
    CommandError::Failed(format!(
        "{noun} {name} does not exist. List all with: ottla {noun} list"
    ))
}

/// Fails with one line per failure, unless `failures` is empty.
pub fn fail_if_any(failures: &[String]) -> Result<(), CommandError> {
    if failures.is_empty() {
        return Ok(());
    }
    Err(CommandError::Failed(failures.join("\n")))
}

/// Returns the names of the successful changes, and an error message for each of the others.
pub fn split_results(
    results: impl IntoIterator<Item = (String, Result<(), ApiError>)>,
) -> (Vec<String>, Vec<String>) {
    let mut names = Vec::new();
    let mut failures = Vec::new();
    for (name, result) in results {
        match result {
            Ok(()) => names.push(name),
            Err(error) => failures.push(format!("{name}: {error}")),
        }
    }
    (names, failures)
}

/// Returns whether the error means that no broker, or no active controller, could be reached.
fn is_unreachable(error: &ClientError) -> bool {
    match error {
        // A broker that refuses the login, or does not support the request, was reached.
        ClientError::Peer(error) if error.is_refusal() => false,
        // The address belongs to a controller, so the client has not reached a broker.
        ClientError::Peer(_) if error.is_from_controller() => true,
        // Only a broker that was reached can have returned an error code.
        ClientError::Peer(_) => error.code().is_none(),
        ClientError::NoController | ClientError::NotForwarded(_) => true,
        ClientError::TimedOut { last, .. } => is_unreachable(last),
        _ => false,
    }
}

/// Returns advice for the user about a failed connection or invalid records.
fn advice(error: &ClientError, is_bootstrap: bool) -> Option<&'static str> {
    if let ClientError::TimedOut { last, .. } = error {
        return advice(last, is_bootstrap);
    }

    if let Some(advice) = advice_for_known_cause(error, is_bootstrap) {
        return Some(advice);
    }
    is_unreachable(error).then(|| advice_for_unreachable_broker(error))
}

/// Returns advice if the error identifies its cause.
fn advice_for_known_cause(error: &ClientError, is_bootstrap: bool) -> Option<&'static str> {
    let advice = match error {
        ClientError::Peer(PeerError::Connect { .. }) if !is_bootstrap => {
            "The first connection succeeded, and the cluster advertises this address for a broker. \
             Check that the broker is running, and that this machine can reach the address in its \
             advertised.listeners."
        }
        ClientError::NotForwarded(_) => {
            "A majority of the controllers must be running; check them with: ottla cluster health. \
             A requested change may still be applied later."
        }
        ClientError::Records { .. } => {
            "The replica on this broker may be damaged, even if the cluster is reported as \
             healthy. Find and repair the damage with: ottla scrub TOPIC"
        }
        ClientError::Peer(PeerError::Login { .. }) => {
            "Check the credentials: sasl.mechanism, and sasl.username and sasl.password or \
             sasl.jaas.config."
        }
        ClientError::Peer(error) if error.is_about_client_certificate() => {
            "The broker requires a client certificate that it trusts, and that is neither expired \
             nor revoked. Check ssl.keystore.location and the log of the broker."
        }
        ClientError::Peer(PeerError::Tls { .. }) => {
            "Does this port use TLS? Check security.protocol and ssl.truststore.location."
        }
        _ if error.is_from_controller() => {
            "This is the port of a controller. Select a broker with --brokers HOST:PORT."
        }
        _ => return None,
    };
    Some(advice)
}

/// Suggests the most likely reason why no broker has responded.
fn advice_for_unreachable_broker(error: &ClientError) -> &'static str {
    match error {
        ClientError::Peer(error) if error.is_from_http_server() => {
            "This may be the port of the console or the metrics. Select a Kafka listener with \
             --brokers HOST:PORT; its usual port is 9092."
        }
        ClientError::Peer(PeerError::Disconnected { .. } | PeerError::Wire { .. }) => {
            "Does this port require SASL or TLS? Set security.protocol and the credentials with \
             -X; --help has an example."
        }
        _ => "Is the broker running? Select another one with --brokers HOST:PORT.",
    }
}

impl std::fmt::Display for CommandError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Bootstrap(error) | Self::Client(error) => {
                error.fmt(f)?;
                let is_bootstrap = matches!(self, Self::Bootstrap(_));
                match advice(error, is_bootstrap) {
                    Some(advice) => write!(f, "\n{advice}"),
                    None => Ok(()),
                }
            }
            Self::Io(error) => error.fmt(f),
            Self::Usage(message) | Self::Failed(message) => f.write_str(message),
            Self::Declined => f.write_str("nothing was changed"),
            Self::Interrupted(_) => f.write_str("interrupted before the end"),
        }
    }
}

impl From<ClientError> for CommandError {
    fn from(error: ClientError) -> Self {
        Self::Client(error)
    }
}

impl From<OperationError> for CommandError {
    /// Converts the error, and adds a hint about the command or option that helps.
    fn from(error: OperationError) -> Self {
        match error {
            OperationError::Client(error) => Self::Client(error),
            OperationError::Invalid(message) => Self::Usage(message),
            OperationError::UnknownTopic {
                name,
                similar: None,
            } => missing("topic", &name),
            OperationError::UnknownTopic {
                similar: Some(ref similar),
                ..
            } => Self::Failed(format!("{error}; did you mean {similar}?")),
            OperationError::InvalidTopicName(_) => {
                Self::Usage(format!("{error}. For a regular expression, use --regex"))
            }
            OperationError::UnknownGroup(id) => missing("group", &id),
            OperationError::GroupHasMembers { ref id, .. } => Self::Failed(format!(
                "{error}. Stop the consumers first. Show them with: ottla group describe {id}"
            )),
            OperationError::NoCommittedOffsets(_) => {
                Self::Usage(format!("{error}. Name the topics with --topic"))
            }
            OperationError::Failed(_) | OperationError::BrokerNotRunning { .. } => {
                Self::Failed(error.to_string())
            }
        }
    }
}

impl From<MaintenanceError> for CommandError {
    fn from(error: MaintenanceError) -> Self {
        match error {
            MaintenanceError::Client(error) => Self::Client(error),
            MaintenanceError::UnknownNode(_) => {
                Self::Usage(format!("{error}. List all with: ottla cluster info"))
            }
            MaintenanceError::Unavailable(_) => Self::Failed(format!(
                "{error}\nAdd replicas or controllers, or accept the interruption with \
                 --allow-unavailable."
            )),
            MaintenanceError::Pending(reason) => Self::Failed(reason),
        }
    }
}

impl From<ApiError> for CommandError {
    fn from(error: ApiError) -> Self {
        Self::Client(error.into())
    }
}

impl From<StartError> for CommandError {
    fn from(error: StartError) -> Self {
        Self::Client(error.into())
    }
}

impl From<io::Error> for CommandError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

#[cfg(test)]
mod tests {
    use ottla_config::Address;
    use rustls::AlertDescription;

    use super::*;

    #[test]
    fn a_refused_client_certificate_has_its_own_advice() {
        for (alert, expected) in [
            (
                AlertDescription::CertificateRevoked,
                "ssl.keystore.location",
            ),
            (
                AlertDescription::CertificateRequired,
                "ssl.keystore.location",
            ),
            (AlertDescription::ProtocolVersion, "security.protocol"),
        ] {
            let error = ClientError::Peer(PeerError::Tls {
                address: Address {
                    host: "localhost".to_owned(),
                    port: 9092,
                },
                listener: "SSL".to_owned(),
                source: io::Error::new(
                    io::ErrorKind::InvalidData,
                    rustls::Error::AlertReceived(alert),
                ),
            });

            assert!(advice(&error, true).unwrap().contains(expected), "{error}");
        }
    }
}
