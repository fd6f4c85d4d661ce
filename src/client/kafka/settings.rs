//! Settings of a client: bootstrap servers, security and timeouts.

use std::sync::Arc;
use std::time::Duration;

use ottla_config::{Address, ClientConfig, StartError};
use ottla_peers::brokers::Connector;
use ottla_peers::{PeerSettings, Security};

use crate::ClientError;

/// Maximum size of a response. Kafka's Java clients have no such limit.
const RESPONSE_BYTES_MAX: usize = 1 << 30;
/// Default of `client.id`.
const CLIENT_ID: &str = "ottla";
/// `metadata.max.age.ms` inside a broker, where a refresh is cheap.
const LOCAL_METADATA_AGE: Duration = Duration::from_secs(5);

/// Type of the bootstrap servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoints {
    Brokers,
    /// Controllers, which serve some requests directly (`--bootstrap-controller`, KIP-919).
    Controllers,
}

/// Settings that all operations of a [`crate::Client`] share.
#[derive(Clone)]
pub struct ClientSettings {
    pub bootstrap: Vec<Address>,
    pub endpoints: Endpoints,

    /// Time until a request without a response fails. `request.timeout.ms`
    pub request_timeout: Duration,
    /// Timeout of an operation, including its retries. `default.api.timeout.ms`
    pub api_timeout: Duration,
    /// Time after which the metadata is requested again. `metadata.max.age.ms`
    pub metadata_age: Duration,

    /// Opens the connections to the nodes.
    pub(crate) peer: Connector,
    /// Id of the broker that receives all requests that are not for a particular broker. It is the
    /// only bootstrap server.
    pub(crate) pinned_broker: Option<i32>,
}

impl ClientSettings {
    /// `bootstrap` is a list of `HOST:PORT`, separated by commas. Reads key stores and token files.
    pub fn new(bootstrap: &str, config: &ClientConfig) -> Result<Self, ClientError> {
        let entries = bootstrap
            .split(',')
            .map(str::trim)
            .filter(|entry| !entry.is_empty());
        let bootstrap: Vec<Address> = entries.map(parse_address).collect::<Result<_, _>>()?;
        if bootstrap.is_empty() {
            return Err(ClientError::Address(String::new()));
        }

        let duration = |key: &str, default_ms: u64| {
            config
                .number(key, default_ms)
                .map(Duration::from_millis)
                .map_err(StartError::from)
        };
        let security = Security::open(config.connection()?)
            .map_err(|error| StartError::from(config.locate(error)))?;

        Ok(Self {
            bootstrap,
            endpoints: Endpoints::Brokers,
            request_timeout: duration("request.timeout.ms", 30_000)?,
            api_timeout: duration("default.api.timeout.ms", 60_000)?,
            metadata_age: duration("metadata.max.age.ms", 300_000)?,
            peer: Connector::Network(PeerSettings {
                client_id: config.get("client.id").unwrap_or(CLIENT_ID).to_owned(),
                security: Arc::new(security),
                response_bytes_max: RESPONSE_BYTES_MAX,
            }),
            pinned_broker: None,
        })
    }

    /// Settings for a client inside a broker, which sends all requests through `connector`.
    /// Requests for the controller and those that any broker can serve go only to this broker. They
    /// do not fall back to another broker after a failure, because that broker would authorize them
    /// for a different principal than this one does.
    pub fn inside_broker(
        broker_id: i32,
        address: Address,
        connector: Connector,
        request_timeout: Duration,
        api_timeout: Duration,
    ) -> Self {
        Self {
            bootstrap: vec![address],
            endpoints: Endpoints::Brokers,
            request_timeout,
            api_timeout,
            metadata_age: LOCAL_METADATA_AGE,
            peer: connector,
            pinned_broker: Some(broker_id),
        }
    }
}

fn parse_address(entry: &str) -> Result<Address, ClientError> {
    entry
        .parse()
        .map_err(|()| ClientError::Address(entry.to_owned()))
}
