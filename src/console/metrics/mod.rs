//! `/metrics`: metrics under the names that Apache Kafka's metrics have with the usual rules of the JMX exporter, so
//! that existing dashboards and alerts continue to work. `docs/metrics.md` contains the table.
//!
//! Nearly all values are calculated during the scrape, from offsets, logs and the cluster metadata. Request handling
//! only updates a few counters. A scrape takes no lock that would delay requests.

mod dead_letters;
mod disks;
mod failures;
pub mod families;
mod groups;
mod page;
mod partitions;
mod process;
mod request_handler_idle;
mod server;

use std::sync::Arc;
use std::time::Duration;

use super::Sources;
use super::blocking_permits::BlockingPermit;

pub use disks::Disks;
use ottla_api::Node;
use ottla_api::groups::console_view::{self, Coordinated};
use ottla_api::groups::group_lag;
pub use page::Page;
pub use partitions::PartitionMetrics;
pub use request_handler_idle::Idle;

/// Maximum wait for the group metrics. If a coordinator is blocked on disk I/O, the scrape omits them and still returns
/// the other metrics, which are especially important then.
const GROUPS_WAIT_MAX: Duration = Duration::from_secs(3);

/// Returns all metrics in the text format, or `None` if a part of the calculation panicked.
pub async fn scrape(
    sources: &Arc<Sources>,
    disks: &Disks,
    idle_share: f64,
    permit: BlockingPermit,
) -> Option<String> {
    let (groups, spaces) = tokio::join!(groups_with_lag(&sources.node), disks.read());
    let sources = sources.clone();
    let page = permit.run(move || {
        let mut page = Page::default();
        server::write(&mut page, &sources, idle_share);
        failures::write(&mut page, &sources);
        disks::write(&mut page, &spaces);
        partitions::write(&mut page, &sources.node);
        if let Some(groups) = &groups {
            groups::write(&mut page, &sources.node, groups);
        }
        dead_letters::write(&mut page, &sources.node);
        process::write(&mut page, &sources.node);
        page.into_text()
    });
    page.await
}

async fn groups_with_lag(node: &Node) -> Option<Coordinated> {
    let coordinated = tokio::time::timeout(GROUPS_WAIT_MAX, console_view::coordinated(node));
    let mut coordinated = coordinated.await.ok()?;
    let offsets = coordinated
        .groups
        .iter_mut()
        .flat_map(|group| &mut group.offsets)
        .collect();
    group_lag::add_log_ends(node, offsets).await;
    Some(coordinated)
}
