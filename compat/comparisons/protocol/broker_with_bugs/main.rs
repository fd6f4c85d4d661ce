//! `broker-with-bugs serve server.properties`: `ottla serve` without the other commands, which
//! would take a third of the build's time. `test_deliberate_bugs.py` adds this crate to its copy of
//! the source.

use std::env;
use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;

use ottla_broker::{Broker, threads};
use ottla_config::{BrokerConfig, Source};
use tokio::signal::unix::{SignalKind, signal};

fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .init();
    let file = env::args().nth(2).map(PathBuf::from);
    let source = Source {
        file: file.as_deref(),
        overrides: &[],
        environment: &|name| env::var(name).ok(),
    };
    let config = Arc::new(BrokerConfig::load(&source)?);
    threads()?.block_on(async {
        let broker = Broker::open(config).await?;
        signal(SignalKind::terminate())?.recv().await;
        broker.close().await;
        Ok(())
    })
}
