//! Connects a tool to the cluster that its options specify, and provides the Tokio runtime for the
//! tools.

use std::io::{Write as _, stderr};
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use ottla_client::settings::Endpoints;
use ottla_client::signals::StopSignal;
use ottla_client::{Client, ClientError, ClientSettings, GroupConsumer};
use ottla_config::ClientConfig;
use tokio::runtime::Builder;

use super::{Options, Stop};

pub const BOOTSTRAP_SERVER: &str = "bootstrap-server";
pub const BOOTSTRAP_CONTROLLER: &str = "bootstrap-controller";
pub const COMMAND_CONFIG: &str = "command-config";
pub const COMMAND_PROPERTY: &str = "command-property";

/// Options that nearly all tools have.
pub const SERVER: &str = "\
--bootstrap-server <HOST:PORT,...>  Brokers to connect to first. The others are found through them.
--command-config <FILE>             Properties file with the settings of the client, such as its \
                          credentials.";
pub const CONTROLLER: &str = "\
--bootstrap-controller <HOST:PORT,...>  Controllers to connect to, instead of brokers.";
pub const PROPERTY: &str = "\
--command-property <KEY=VALUE>  Setting of the client. Takes precedence over --command-config.";

/// Runs the asynchronous part of a tool. A second thread sends and receives records while the tool
/// reads its input or prints.
pub fn block_on<T>(work: impl Future<Output = Result<T, Stop>>) -> Result<T, Stop> {
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(Stop::failed)?;

    // With a trait object, the scheduler is not compiled again for each tool.
    let work: Pin<&mut dyn Future<Output = _>> = pin!(work);
    let result = runtime.block_on(work);

    // Do not wait for requests in flight.
    runtime.shutdown_background();
    result
}

/// Waits for SIGINT or SIGTERM, and returns the exit code for it. A second signal ends the process.
pub async fn interrupted() -> u8 {
    match StopSignal::listen(None) {
        Ok(stop) => stop.wait().await,
        // Without signal handlers, the tool keeps running until the default action of a signal ends
        // it.
        Err(_) => std::future::pending().await,
    }
}

/// Commits the offsets and leaves the group. As with Kafka's consumer, a failed commit is only a
/// warning.
pub async fn close_consumer(consumer: GroupConsumer) {
    if let Err(error) = consumer.close().await {
        let _ = writeln!(stderr(), "Failed to commit the offsets: {error}");
    }
}

/// Parses `KEY=VALUE`. A missing value is empty.
pub fn properties<'a>(arguments: impl Iterator<Item = &'a str>) -> Vec<(String, String)> {
    let pair = |argument: &str| {
        let (key, value) = argument.split_once('=').unwrap_or((argument, ""));
        (key.to_owned(), value.to_owned())
    };
    arguments.map(pair).collect()
}

/// Loads a properties file, if there is one. A key in `overrides` replaces its value in the file.
/// A key in `defaults` applies only if it is set nowhere else.
pub fn load(
    file: Option<&str>,
    overrides: Vec<(String, String)>,
    defaults: &[(&str, &str)],
) -> Result<ClientConfig, Stop> {
    let environment = |name: &str| std::env::var(name).ok();
    // Apply the defaults after loading instead of reading the file twice, because the file may be a
    // pipe.
    let mut config = ClientConfig::load(file.map(Path::new), &overrides, &environment)?;

    for (key, value) in defaults {
        if config.get(key).is_none() {
            config.set(key, value);
        }
    }
    Ok(config)
}

/// Connects to the cluster that `--bootstrap-server` or `--bootstrap-controller` names, with the
/// settings in `--command-config`.
pub async fn connect(options: &Options) -> Result<Client, Stop> {
    connect_within(options, None).await
}

/// Like [`connect`], with a time limit for each operation instead of `default.api.timeout.ms`.
pub async fn connect_within(options: &Options, limit: Option<Duration>) -> Result<Client, Stop> {
    let config = load(options.value(COMMAND_CONFIG), Vec::new(), &[])?;

    let servers = options.value(BOOTSTRAP_SERVER);
    let controllers = options.value(BOOTSTRAP_CONTROLLER);
    let (bootstrap, endpoints) = match (servers, controllers) {
        (Some(servers), None) => (servers, Endpoints::Brokers),
        (None, Some(controllers)) => (controllers, Endpoints::Controllers),
        (None, None) => {
            return Err(options.usage("Specify --bootstrap-server or --bootstrap-controller."));
        }
        (Some(_), Some(_)) => {
            return Err(
                options.usage("--bootstrap-server and --bootstrap-controller exclude each other.")
            );
        }
    };

    let mut settings = ClientSettings::new(bootstrap, &config)?;
    settings.endpoints = endpoints;
    settings.api_timeout = limit.unwrap_or(settings.api_timeout);
    connect_client(settings).await
}

/// Connects to the brokers that `--bootstrap-server` names, with these settings.
pub async fn connect_with(options: &Options, config: &ClientConfig) -> Result<Arc<Client>, Stop> {
    let settings = ClientSettings::new(options.required(BOOTSTRAP_SERVER)?, config)?;
    Ok(Arc::new(connect_client(settings).await?))
}

/// Connects to the cluster. Retries can take a minute, so the first closed connection prints a
/// warning with its likely cause.
///
/// The warning mentions profiles, the saved connection settings of the `ottla` commands, because a
/// user may expect them to apply to these tools too.
async fn connect_client(settings: ClientSettings) -> Result<Client, Stop> {
    let limit = settings.api_timeout;
    let mut has_warned = false;
    let warn = |error: &ClientError| {
        if error.is_connection_closed() && !has_warned {
            has_warned = true;
            eprintln!(
                "Warning: {error}; retrying. If this port requires TLS or SASL, set \
                 security.protocol and the credentials in the file for --{COMMAND_CONFIG}. \
                 Kafka's tools do not use profiles."
            );
        }
    };

    Ok(Client::connect_within(settings, limit, warn).await?)
}
