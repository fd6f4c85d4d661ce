//! `/metrics`: metrics under the names that Apache Kafka's metrics have with the usual rules of the JMX exporter, so
//! that existing dashboards and alerts continue to work. `docs/operating/metrics.md` contains the table.
//!
//! Nearly all values are calculated during the scrape, from offsets, logs and the cluster metadata. Request handling
//! only updates a few counters. A scrape holds locks of requests only briefly.

mod balancer;
mod disks;
mod endpoint;
mod failures;
pub mod families;
mod groups;
mod names;
mod page;
mod partitions;
mod principals;
mod process;
mod remote;
mod request_handler_idle;
mod server;
mod share_groups;
mod sources;

use std::sync::Arc;
use std::time::Duration;

use ottla_api::Node;
use ottla_api::groups::coordinated::{Coordinated, coordinated};
use ottla_api::groups::group_lag;
use ottla_config::MetricsAllowlist;
use ottla_http::{BlockingPermits, Owner};
use serde::Deserialize;

pub use self::disks::Disks;
pub use self::endpoint::Endpoint;
use self::names::Names;
pub use self::page::Page;
pub use self::request_handler_idle::Idle;
pub use self::sources::Sources;

/// Maximum wait for the group metrics. If a coordinator is blocked on disk I/O, the scrape omits them and still returns
/// the other metrics, which are especially important then.
const GROUPS_WAIT_MAX: Duration = Duration::from_secs(3);

/// Maximum number of concurrent scrapes. Further ones wait, and their addresses take turns.
const SCRAPES_MAX: usize = 2;

/// The query parameters of a scrape.
#[derive(Deserialize)]
pub(crate) struct Options {
    names: Option<Names>,
    /// Splits the metrics of each principal by client id.
    #[serde(default)]
    client_ids: bool,
}

/// Collects the metrics of a node.
pub(crate) struct Scraper {
    sources: Arc<Sources>,
    permits: BlockingPermits,
    idle: Idle,
    disks: Disks,
    allowlist: MetricsAllowlist,
}

impl Scraper {
    pub fn new(sources: Sources, allowlist: MetricsAllowlist) -> Self {
        Self {
            allowlist,
            permits: BlockingPermits::new(SCRAPES_MAX),
            idle: Idle::watch(),
            disks: Disks::of(&sources.node.config),
            sources: Arc::new(sources),
        }
    }

    /// Returns all metrics in the text format, or `None` if a part of the calculation panicked.
    pub async fn scrape(&self, client: &Owner, options: Options) -> Option<String> {
        let permit = self.permits.acquire(client).await;
        let (sources, idle_share) = (self.sources.clone(), self.idle.share());
        let (groups, spaces) = tokio::join!(groups_with_lag(&self.sources.node), self.disks.read(client));
        let names = options
            .names
            .unwrap_or_else(|| Names::configured(&sources.node.config));
        let mut page = Page::new(names, self.allowlist.clone());
        let page = permit.run(move || {
            server::write(&mut page, &sources, idle_share);
            failures::write(&mut page, &sources);
            disks::write(&mut page, &spaces);
            partitions::write(&mut page, &sources.node);
            if let Some(groups) = &groups {
                groups::write(&mut page, &sources.node, groups);
            }
            share_groups::write(&mut page, &sources.node);
            balancer::write(&mut page, &sources.node);
            remote::write(&mut page, &sources.node);
            principals::write(&mut page, &sources.node, options.client_ids);
            process::write(&mut page, &sources.node);
            page.into_text()
        });
        page.await
    }
}

async fn groups_with_lag(node: &Node) -> Option<Coordinated> {
    let coordinated = tokio::time::timeout(GROUPS_WAIT_MAX, coordinated(node));
    let mut coordinated = coordinated.await.ok()?;
    let offsets = coordinated
        .groups
        .iter_mut()
        .flat_map(|group| &mut group.offsets)
        .collect();
    group_lag::add_log_ends(node, offsets).await;
    Some(coordinated)
}
