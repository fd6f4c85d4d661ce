//! `/metrics`: Apache Kafka's metrics, under the names that the rules of the JMX exporter give
//! them, so that existing dashboards and alerts continue to work. `docs/operating/metrics.md`
//! contains the table.
//!
//! Apache Kafka publishes its metrics as Java MBeans. The *JMX exporter* is the Java agent that
//! serves them to Prometheus, under names that it derives with configurable *rules*. A *scrape* is
//! one request for all metrics.
//!
//! Nearly all values are calculated during the scrape, from offsets, logs and the cluster metadata.
//! Request handling only updates a few counters. A scrape holds locks of requests only briefly.
//!
//! `families` declares the metrics. During a scrape, the `write` function of each area adds its
//! values to a `Page`, which names them with the rules in `exporter`.

mod balancer;
mod disks;
mod endpoint;
mod exporter;
mod failures;
mod families;
mod groups;
mod page;
mod partitions;
mod principals;
mod problems;
mod process;
mod promql;
mod queries;
mod query_files;
mod rates;
mod remote;
mod request_handler_idle;
mod rule_sets;
mod server;
mod share_groups;
mod sources;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_api::Node;
use ottla_api::groups::coordinated::{Coordinated, coordinated};
use ottla_api::groups::group_lag;
use ottla_config::MetricsAllowlist;
use ottla_http::{BlockingPermits, Owner};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::timeout;

pub use self::disks::Disks;
use self::disks::Space;
pub use self::endpoint::Endpoint;
use self::exporter::Names;
use self::page::Page;
pub use self::problems::{ProblemLabels, Problems};
pub use self::queries::{Catalog, QueryReport};
use self::rates::Rates;
pub use self::request_handler_idle::Idle;
use self::rule_sets::RuleSets;
pub use self::sources::Sources;

/// Maximum wait for the group metrics. If a coordinator is blocked on disk I/O, the scrape omits
/// them and still returns the other metrics, which are especially important then.
const GROUPS_WAIT_MAX: Duration = Duration::from_secs(3);

/// Maximum number of concurrent scrapes. Further ones wait, and their addresses take turns.
const SCRAPES_MAX: usize = 2;

/// The query parameters of a scrape.
#[derive(Deserialize)]
pub(crate) struct Options {
    /// Selects a set of built-in rules instead of the configured ones.
    names: Option<Names>,
    /// Splits the metrics of each principal by client id.
    #[serde(default)]
    client_ids: bool,
}

/// Collects the metrics of a node.
pub(crate) struct Scraper {
    sources: Sources,
    /// Locked only on blocking threads.
    state: Mutex<State>,
    started: Instant,
    permits: BlockingPermits,
    idle: Idle,
    disks: Disks,
    allowlist: MetricsAllowlist,
}

/// The data that is kept from one scrape to the next.
#[derive(Default)]
struct State {
    rule_sets: RuleSets,
    rates: Rates,
}

impl Scraper {
    pub fn new(sources: Sources, allowlist: MetricsAllowlist) -> Self {
        Self {
            allowlist,
            permits: BlockingPermits::new(SCRAPES_MAX),
            idle: Idle::watch(),
            disks: Disks::of(&sources.node.config),
            sources,
            state: Mutex::default(),
            started: Instant::now(),
        }
    }

    /// Returns all metrics in the text format, or `None` if the rules cannot be loaded or a part of
    /// the calculation panicked.
    pub async fn scrape(self: Arc<Self>, client: &Owner, options: Options) -> Option<String> {
        // `client` identifies the address, so that one address cannot fill the queue for the
        // permits.
        let permit = self.permits.acquire(client).await;
        let scrape_started = Instant::now();

        let (groups, spaces) =
            tokio::join!(groups_with_lag(&self.sources.node), self.disks.read(client));

        let render = move || self.render(&options, groups.as_ref(), &spaces, scrape_started);
        permit.run(render).await?
    }

    /// Collects the remaining metrics, and returns the text of all. Blocks.
    fn render(
        &self,
        options: &Options,
        groups: Option<&Coordinated>,
        spaces: &[Space],
        scrape_started: Instant,
    ) -> Option<String> {
        let sources = &self.sources;
        let node = &sources.node;

        let mut state = self.state.lock();
        let State { rule_sets, rates } = &mut *state;
        let exporter = match rule_sets.load(&node.config, options.names) {
            Ok(exporter) => exporter,
            Err(error) => {
                log_invalid_rules(&error);
                return None;
            }
        };
        rates.start_scrape(self.started.elapsed());
        let mut page = Page::new(exporter, rates);

        self.idle.write(&mut page);
        server::write(&mut page, sources);
        failures::write(&mut page, sources);
        disks::write(&mut page, spaces);

        // Dashboards count the brokers by these metrics, so a dedicated controller must not serve
        // them.
        if node.config.is_broker {
            partitions::write(&mut page, node);
            if let Some(groups) = groups {
                groups::write(&mut page, node, groups);
            }
            sources.problems.write(&mut page);
            share_groups::write(&mut page, node);
            remote::write(&mut page, node);
        }

        balancer::write(&mut page, node);
        principals::write(&mut page, node, options.client_ids);
        process::write(&mut page, node);

        let scrape_duration = scrape_started.elapsed();
        page.one(&families::SCRAPE_ERROR, u8::from(groups.is_none()));
        page.one(&families::SCRAPE_DURATION, scrape_duration.as_secs_f64());
        Some(page.into_text(&self.allowlist))
    }

    /// Loads the rules before the first scrape, so that an error is logged at startup. Blocks.
    fn load_rules(&self) {
        let mut state = self.state.lock();
        if let Err(error) = state.rule_sets.load(&self.sources.node.config, None) {
            log_invalid_rules(&error);
        }
    }
}

fn log_invalid_rules(error: &anyhow::Error) {
    tracing::error!(%error, "metrics are unavailable");
}

/// Returns the groups that this node coordinates, with the log end offsets for their lag. Returns
/// `None` if a coordinator does not respond in time.
async fn groups_with_lag(node: &Node) -> Option<Coordinated> {
    let mut coordinated = timeout(GROUPS_WAIT_MAX, coordinated(node)).await.ok()?;

    let offsets = coordinated
        .groups
        .iter_mut()
        .flat_map(|group| &mut group.offsets)
        .collect();
    group_lag::add_log_ends(node, offsets).await;
    Some(coordinated)
}
