//! Start and stop of the console's listeners.

use std::net::SocketAddr;
use std::sync::Arc;

use ottla_config::{ConsoleSettings, SecurityProtocol};
use ottla_http::{Site, Tls, listen};
use tokio::task::JoinSet;
use tracing::warn;

use crate::api::{self, remove_expired_subscriptions};
use crate::{Sources, router};

/// The running console.
pub struct Console {
    addresses: Vec<SocketAddr>,
    /// Dropping the set aborts the tasks.
    tasks: JoinSet<()>,
}

impl Console {
    /// Starts the server on the configured addresses. An address that is not available is logged
    /// and does not prevent the start.
    pub async fn open(settings: &ConsoleSettings, sources: Sources) -> Self {
        let mut console = Self {
            addresses: Vec::new(),
            tasks: JoinSet::new(),
        };

        // A console can create temporary subscriptions to client metrics (KIP-714), and may be down
        // when they expire. Every broker therefore removes the expired ones, even if it has no
        // console listener itself.
        if sources.node.config.is_broker {
            let removal =
                remove_expired_subscriptions(sources.node.clone(), sources.service.clone());
            console.tasks.spawn(removal);
        }

        if settings.listeners.is_empty() {
            return console;
        }
        let Some(router) = router::build(settings, &sources, api::routes()) else {
            warn!("web console disabled: the operating system provides no random numbers");
            return console;
        };

        let tls = settings.tls_listener.clone().map(|listener| Tls::Listener {
            // As for Kafka clients, a certificate does not determine the principal on a SASL_SSL
            // listener.
            is_certificate_login: listener.protocol == SecurityProtocol::Ssl,
            // The certificate is looked up on each call, so that a reloaded one takes effect.
            identity: Arc::new(move || {
                Some(sources.node.tls.identity(&listener.name)?.load_full())
            }),
        });
        let site = Site {
            router,
            trusted_proxies: settings.trusted_proxies.as_slice().into(),
            tls,
        };

        let (addresses, failures) = listen(&settings.listeners, &site, &mut console.tasks).await;
        for (listener, error) in failures {
            warn!(
                %listener,
                %error,
                "web console disabled: cannot listen on an address of ottla.console.listeners"
            );
        }

        Self {
            addresses,
            ..console
        }
    }

    /// Returns the addresses on which the console listens.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Stops immediately, without waiting for responses in progress.
    pub async fn close(mut self) {
        self.tasks.shutdown().await;
    }
}
