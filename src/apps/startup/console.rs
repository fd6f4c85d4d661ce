//! Attaches the web console to a node. The crates `broker` and `console` do not depend on each
//! other.

use std::net::SocketAddr;

use futures::future::BoxFuture;
use ottla_broker::{Console, ConsoleSources, Environment};
use ottla_config::ConsoleSettings;

/// Returns the environment with the console added. The settings of the node decide whether the
/// console listens.
pub fn with_console(environment: Environment) -> Environment {
    Environment {
        open_console: Some(open),
        ..environment
    }
}

fn open(
    settings: ConsoleSettings,
    sources: ConsoleSources,
) -> BoxFuture<'static, Box<dyn Console>> {
    let sources = ottla_console::Sources {
        node: sources.node,
        service: sources.service,
        brokers: sources.brokers,
        heartbeat_age: sources.heartbeat_age,
        metrics: sources.metrics,
    };

    Box::pin(async move {
        let console = ottla_console::Console::open(&settings, sources).await;
        Box::new(WebConsole(console)) as Box<dyn Console>
    })
}

struct WebConsole(ottla_console::Console);

impl Console for WebConsole {
    fn addresses(&self) -> &[SocketAddr] {
        self.0.addresses()
    }

    fn close(self: Box<Self>) -> BoxFuture<'static, ()> {
        Box::pin(self.0.close())
    }
}
