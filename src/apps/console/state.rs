//! State that all requests of the console share.
//!
//! It deliberately has no connection to other brokers. A handler reaches them only through
//! `router::Call`, which checks the permissions of the user.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_api::Node;
use ottla_client_operations::groups::FirstRecords;
use ottla_client_serdes::{Decoder, Registry};
use ottla_config::{ConsoleSettings, keys};
use ottla_http::{BlockingPermits, FairSemaphore};

use crate::audit::RefusalCounts;
use crate::budget::Budget;
use crate::connect_clusters::{self, Cluster};
use crate::error::{Code, Error};
use crate::login::{Backoff, Oidc, Sessions};
use crate::protobuf_types::ProtobufTypes;
use crate::scan_threads::ScanThreads;

/// Maximum number of threads that check logins.
const LOGIN_THREADS_MAX: usize = 2;
/// Maximum number of threads that compute responses.
const WORK_THREADS_MAX: usize = 2;
/// Maximum number of requests that observe the cluster or plan for the balancer at the same time.
const PLANS_MAX: usize = 2;

pub struct State {
    pub node: Arc<Node>,
    pub settings: ConsoleSettings,
    /// Kafka Connect clusters by name.
    pub connect: BTreeMap<String, Arc<Cluster>>,

    // Logins.
    pub sessions: Sessions,
    pub backoff: Backoff,
    pub oidc: Option<Oidc>,

    // Decoding of records.
    /// The schema registry, or the error for routes that need one.
    pub registry: Result<Arc<Registry>, Error>,
    pub decoder: Decoder,
    pub protobuf_types: ProtobufTypes,
    pub first_records: FirstRecords,

    // Limits on the resources that requests can use.
    /// Threads that decompress, decode and match records.
    pub scans: ScanThreads,
    /// Numbers of refused changes and exports, which limit their lines in the audit log.
    pub refusals: Arc<RefusalCounts>,
    /// Limit for the memory that all requests hold together.
    pub budget: Arc<Budget>,
    /// Permits for reading the state of the whole cluster and planning replica moves from it, which
    /// needs hundreds of megabytes in a large cluster.
    pub plans: FairSemaphore,
    /// Separate from `work_permits`, so that unauthenticated clients cannot delay the pages of
    /// users.
    pub login_permits: BlockingPermits,
    pub work_permits: BlockingPermits,
}

impl State {
    /// Returns `None` if the operating system provides no random numbers.
    pub fn new(node: Arc<Node>, settings: &ConsoleSettings) -> Option<Self> {
        let registry = open_registry(settings);

        Some(Self {
            connect: connect_clusters::open(settings),
            sessions: Sessions::new(node.config.node_id)?,
            backoff: Backoff::default(),
            oidc: Oidc::of(settings),
            decoder: Decoder::new(registry.clone().ok()),
            protobuf_types: ProtobufTypes::load(settings),
            first_records: FirstRecords::default(),
            registry,
            scans: ScanThreads::new(),
            refusals: Arc::default(),
            budget: Budget::new(settings.memory_bytes),
            plans: FairSemaphore::new(PLANS_MAX),
            login_permits: BlockingPermits::new(LOGIN_THREADS_MAX),
            work_permits: BlockingPermits::new(WORK_THREADS_MAX),
            settings: settings.clone(),
            node,
        })
    }

    /// Returns the monotonic time, for the age of sessions and failed logins.
    pub fn monotonic_ms(&self) -> i64 {
        self.node.clock.monotonic_ms()
    }
}

fn open_registry(settings: &ConsoleSettings) -> Result<Arc<Registry>, Error> {
    let key = keys::OTTLA_CONSOLE_SCHEMA_REGISTRY_URL.name();
    let Some(service) = &settings.schema_registry else {
        let why = format!("No schema registry is configured. Set {key}.");
        return Err(Error::new(Code::Disabled, why));
    };

    match Registry::of_service(key, service) {
        Ok(registry) => Ok(Arc::new(registry)),
        Err(error) => {
            tracing::warn!(%error, "the console cannot use the schema registry");
            let why = "The settings of the schema registry are invalid. See the log of this node.";
            Err(Error::new(Code::Unavailable, why))
        }
    }
}
