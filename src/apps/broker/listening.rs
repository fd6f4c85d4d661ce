//! Binds the addresses of the listeners.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use ottla_base::process;
use ottla_config::{BrokerConfig, SettingError};
use ottla_net::{ListenError, Server};

use super::{BrokerError, net_limits};

/// Bound sockets of a node that does not accept requests yet. They are bound first, so that a port
/// in use prevents the start before anything is written to disk.
pub struct Listening {
    pub(super) server: Server,
    pub(super) bound: Vec<(String, SocketAddr)>,
}

impl Listening {
    /// Binds the addresses of all listeners.
    pub async fn bind(config: &Arc<BrokerConfig>) -> Result<Self, BrokerError> {
        let mut server = Server::new(net_limits::of(config));
        let mut bound = Vec::new();

        for listener in &config.listeners.all {
            let addresses = server
                .bind(Arc::new(listener.clone()))
                .await
                .map_err(|error| not_listening(config, &error))?;
            for address in addresses {
                bound.push((listener.name.clone(), address));
            }
        }

        Ok(Self { server, bound })
    }
}

/// Returns advice for the operator if an address cannot be bound. The text is appended to the error
/// message, so it starts with a full stop.
fn bind_advice(error: &io::Error, port: u16) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => match process::listening_on(port) {
            Some(pid) => format!(
                ". {} listens on this port: stop it, or choose another port",
                process::describe(pid)
            ),
            None => {
                ". Stop the process that listens on this port, or choose another port".to_owned()
            }
        },
        io::ErrorKind::PermissionDenied => {
            ". Choose a port from 1024 on, or give the process the capability CAP_NET_BIND_SERVICE"
                .to_owned()
        }
        _ => String::new(),
    }
}

/// Returns the error for a failed bind, with the location of `listeners` and advice.
pub(super) fn not_listening(config: &BrokerConfig, error: &ListenError) -> BrokerError {
    let why = format!("{error}{}", bind_advice(&error.source, error.listener.port));
    BrokerError::Setting(config.locate(SettingError::new("listeners", why)))
}
