//! Metrics of the node: requests, connections, threads, log directories, log cleaner, and the
//! controller's view of the cluster.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_api::Node;
use ottla_api::configs::loggers;
use ottla_api::request_metrics::Quantity;
use ottla_metadata::image::topics::NO_LEADER;
use ottla_replica::log_cleaner::CleanerStats;

use super::families::*;
use super::page::{PERCENTILES, Page};
use super::sources::Sources;

/// Period over which the load times of coordinator partitions are reported. Kafka's averages and
/// maxima cover two samples of 30 seconds.
const LOAD_WINDOW: Duration = Duration::from_secs(60);

/// The version in `app-info`. The prefix identifies Ottla in a cluster that also has Kafka brokers.
const PREFIXED_VERSION: &str = concat!("ottla-", env!("CARGO_PKG_VERSION"));

/// Values of Kafka's BrokerState.
const RUNNING: u8 = 3;
const PENDING_CONTROLLED_SHUTDOWN: u8 = 6;

/// The families for the progress in the metadata log. Brokers and controllers have different names
/// for them.
struct MetadataFamilies {
    offset: &'static Family,
    timestamp: &'static Family,
    lag: &'static Family,
    errors: &'static Family,
}

static CONTROLLER_METADATA: MetadataFamilies = MetadataFamilies {
    offset: &APPLIED_OFFSET,
    timestamp: &APPLIED_TIMESTAMP,
    lag: &APPLIED_LAG,
    errors: &METADATA_ERRORS,
};
static BROKER_METADATA: MetadataFamilies = MetadataFamilies {
    offset: &BROKER_APPLIED_OFFSET,
    timestamp: &BROKER_APPLIED_TIMESTAMP,
    lag: &BROKER_APPLIED_LAG,
    errors: &BROKER_METADATA_ERRORS,
};

pub(super) fn write(page: &mut Page<'_>, sources: &Sources) {
    let node = &sources.node;
    requests(page, node);
    connections(page, sources);
    raft(page, node);
    cluster(page, node);

    if node.config.is_controller {
        controller(page, node);
        metadata(page, node, &CONTROLLER_METADATA);
    }
    if node.config.is_broker {
        broker(page, node);
        metadata(page, node, &BROKER_METADATA);
    }

    repairs(page, node);
    if let Some(cleaner_stats) = &sources.cleaner {
        cleaner(page, &cleaner_stats());
    }

    page.text(&CLUSTER_ID, &node.cluster_id);
    page.one(&DROPPED_LOG_LINES, loggers::dropped_lines());
    versions(page, node);
}

fn versions(page: &mut Page<'_>, node: &Node) {
    let node_id = node.config.node_id.to_string();
    page.text(&APP_VERSION, PREFIXED_VERSION);
    page.family(&APP_VERSION_BY_ID)
        .text(&[&node_id], PREFIXED_VERSION);
    page.family(&BUILD).with(&[env!("CARGO_PKG_VERSION")], 1);
}

fn connections(page: &mut Page<'_>, sources: &Sources) {
    for listener in &sources.node.config.listeners.all {
        let stats = sources.connections.stats(listener);
        let closed = stats.accepted.saturating_sub(stats.open);

        for (family, value) in [
            (&CONNECTIONS, stats.open),
            (&CREATED_CONNECTIONS, stats.accepted),
            (&CLOSED_CONNECTIONS, closed),
        ] {
            page.family(family).with(&[&listener.name], value);
        }
    }
}

fn broker(page: &mut Page<'_>, node: &Node) {
    let dirs = node.replicas.log_dirs().dirs();
    let offline_dirs = dirs.iter().filter(|dir| dir.is_offline()).count();
    page.one(&OFFLINE_DIRS, offline_dirs);
    for dir in dirs {
        page.family(&DIR_OFFLINE)
            .with(&[&dir.path().to_string_lossy()], u8::from(dir.is_offline()));
    }

    page.one(&BROKER_APPLY_ERRORS, node.replicas.apply_errors());

    let sessions = node.fetch.session_stats();
    page.one(&FETCH_SESSIONS, sessions.sessions);
    page.one(&FETCH_SESSION_PARTITIONS, sessions.partitions);
    page.one(&FETCH_SESSION_EVICTIONS, sessions.evictions);

    let failed_verifications = &node.meters.events.failed_verifications;
    page.one(
        &FAILED_VERIFICATIONS,
        failed_verifications.load(Ordering::Relaxed),
    );

    let group_loads = node.groups.load_times(LOAD_WINDOW);
    page.one(&GROUP_LOAD_AVG, average_ms(&group_loads));
    page.one(&GROUP_LOAD_MAX, max_ms(&group_loads));

    let transaction_loads = node.transactions.load_times(LOAD_WINDOW);
    page.one(&TRANSACTION_LOAD_AVG, average_ms(&transaction_loads));
    page.one(&TRANSACTION_LOAD_MAX, max_ms(&transaction_loads));
}

/// Returns NaN if there are no times.
fn average_ms(times: &[Duration]) -> f64 {
    let sum_ms: f64 = times.iter().map(milliseconds).sum();
    sum_ms / times.len() as f64
}

/// Returns NaN if there are no times.
fn max_ms(times: &[Duration]) -> f64 {
    times.iter().max().map_or(f64::NAN, milliseconds)
}

fn milliseconds(time: &Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

/// Writes the progress in the metadata log.
fn metadata(page: &mut Page<'_>, node: &Node, families: &MetadataFamilies) {
    let metrics = node.controller.quorum().metrics;
    let applied_ms = metrics.applied_timestamp_ms;
    page.one(families.offset, node.image.load().offset);
    page.one(families.timestamp, applied_ms);

    // The timestamp is unknown until the first commit after a start.
    let lag_ms = if applied_ms > 0 {
        node.clock.now_ms().saturating_sub(applied_ms) as f64
    } else {
        f64::NAN
    };
    page.one(families.lag, lag_ms);
    page.one(families.errors, metrics.errors);
}

/// Writes the metrics of damaged logs, of their repair from other replicas, and of the scrubber,
/// which reads the logs in the background to find damage.
fn repairs(page: &mut Page<'_>, node: &Node) {
    let logs = node.replicas.log_dirs().logs();
    let damaged = logs
        .iter()
        .filter(|log| log.first_damaged_offset().is_some());
    page.one(&DAMAGED_REPLICAS, damaged.count());

    let partitions = node.replicas.all();
    let lost_offsets: u64 = partitions
        .iter()
        .map(|partition| partition.lost_offsets())
        .sum();
    page.one(&LOST_OFFSETS, lost_offsets);

    let counts = node.replicas.repair_counts();
    page.one(&REPAIRED_SEGMENTS, counts.segments());
    page.one(&REPAIR_BYTES, counts.fetched_bytes());
    page.one(&DROPPED_OFFSETS, counts.dropped_offsets());

    page.one(&SCRUB_BYTES, node.scrubber.read_bytes());
    let mut findings = page.family(&SCRUB_FINDINGS);
    for (kind, count) in node.scrubber.finding_counts() {
        findings.with(&[kind.name()], count);
    }

    let mut ages = page.family(&SCRUB_AGE);
    for dir in node.scrubber.progress() {
        ages.with(&[&dir.path.to_string_lossy()], dir.age_ms / 1000);
    }
}

fn requests(page: &mut Page<'_>, node: &Node) {
    let counts = node.meters.counts();
    let mut samples = page.family(&REQUESTS);
    for count in &counts {
        samples.with(&[count.request, &count.version.to_string()], count.count);
    }

    // Times are measured in microseconds and served in milliseconds.
    let quantiles = PERCENTILES.map(|(quantile, _)| quantile);
    for (family, quantity, divisor) in [
        (&REQUEST_TIMES, Quantity::TotalTime, 1000.0),
        (&REQUEST_LOCAL_TIMES, Quantity::LocalTime, 1000.0),
        (&REQUEST_REMOTE_TIMES, Quantity::RemoteTime, 1000.0),
        (&REQUEST_THROTTLE_TIMES, Quantity::ThrottleTime, 1000.0),
        (&REQUEST_BYTES, Quantity::RequestBytes, 1.0),
    ] {
        let mut samples = page.family(family);
        for (request, values) in node.meters.distributions(quantity, &quantiles) {
            samples.histogram(&[request], &values, divisor);
        }
    }
}

fn raft(page: &mut Page<'_>, node: &Node) {
    let quorum = node.controller.quorum();
    page.one(&RAFT_LEADER, quorum.leader_id);
    page.one(&RAFT_EPOCH, quorum.leader_epoch);
    page.one(&RAFT_HIGH_WATERMARK, quorum.high_watermark);
    page.one(&RAFT_LOG_END, quorum.log_end_offset);
    page.text(&RAFT_STATE, quorum.state);
    page.one(&CONTROLLER_ID, quorum.leader_id);

    // A static quorum has its voters only in the configuration.
    let voters = match node.image.load().voters.len() {
        0 => node.config.voters.len(),
        stored => stored,
    };
    page.one(&RAFT_VOTERS, voters);
    page.one(&RAFT_VOTE, quorum.voted_id);

    let metrics = quorum.metrics;
    page.one(&RAFT_APPENDS, metrics.appended_records_per_second);
    page.one(&RAFT_FETCHES, metrics.fetched_records_per_second);
    page.one(&RAFT_COMMIT_LATENCY, metrics.commit_latency_ms);
    page.one(&RAFT_REQUESTS, metrics.traffic.requests);
    page.one(&RAFT_RESPONSES, metrics.traffic.responses);
    page.one(&RAFT_BYTES_OUT, metrics.traffic.sent_bytes);
    page.one(&RAFT_BYTES_IN, metrics.traffic.received_bytes);
    page.one(&SNAPSHOT_AGE, metrics.snapshot_age_ms);
}

/// Writes the cluster metrics that are available on every node.
fn cluster(page: &mut Page<'_>, node: &Node) {
    let image = node.image.load();
    let id = node.config.node_id;

    let active_brokers = image.brokers.values().filter(|broker| broker.is_active());
    page.one(&BROKERS, active_brokers.count());

    // A dedicated controller, or a broker that has not registered yet, has no state and address.
    let Some(registration) = image.brokers.get(&id) else {
        return;
    };

    let state = if registration.in_controlled_shutdown {
        PENDING_CONTROLLED_SHUTDOWN
    } else {
        RUNNING
    };
    page.one(&BROKER_STATE, state);

    if let Some(endpoint) = registration.endpoints.first() {
        let address = format!("{}:{}", endpoint.host, endpoint.port);
        page.family(&BROKER_INFO)
            .with(&[&id.to_string(), &address], 1);
    }
}

fn controller(page: &mut Page<'_>, node: &Node) {
    let image = node.image.load();
    let partitions = || {
        image
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.values())
    };

    let quorum = node.controller.quorum();
    let is_active = quorum.leader_id == node.config.node_id;
    // The high watermark is the offset after the last committed record. It is read separately from
    // the image, whose records are all committed, so the larger value is the more recent one.
    let committed_offset = image.offset.max(quorum.high_watermark - 1);
    page.one(&ACTIVE_CONTROLLERS, u8::from(is_active));
    page.one(&NEW_ACTIVE_CONTROLLERS, quorum.metrics.elections);
    page.one(&COMMITTED_OFFSET, committed_offset);

    let leaderless = partitions().filter(|state| state.leader == NO_LEADER);
    page.one(&OFFLINE_PARTITIONS, leaderless.count());
    // The first replica is the preferred leader.
    let imbalanced = partitions().filter(|state| state.replicas.first() != Some(&state.leader));
    page.one(&IMBALANCE, imbalanced.count());

    page.one(&GLOBAL_TOPICS, image.topics.len());
    page.one(&GLOBAL_PARTITIONS, partitions().count());

    let fenced = image
        .brokers
        .values()
        .filter(|broker| broker.fenced)
        .count();
    page.one(&ACTIVE_BROKERS, image.brokers.len() - fenced);
    page.one(&FENCED_BROKERS, fenced);
    page.one(&UNCLEAN_ELECTIONS, node.unclean_elections.count());
}

fn cleaner(page: &mut Page<'_>, cleaner: &CleanerStats) {
    page.one(&CLEANER_DIRTY, cleaner.max_dirty_percent);
    page.one(&CLEANER_LAST_RUN, cleaner.time_since_last_run_ms);

    let mut partitions = page.family(&CLEANER_UNCLEANABLE);
    for dir in &cleaner.uncleanable {
        partitions.with(&[&dir.dir.display().to_string()], dir.partitions);
    }

    let mut bytes = page.family(&CLEANER_UNCLEANABLE_BYTES);
    for dir in &cleaner.uncleanable {
        bytes.with(&[&dir.dir.display().to_string()], dir.bytes);
    }

    page.one(&CLEANER_RECOPIED, cleaner.cleaner_recopy_percent);
    page.one(&CLEANER_TIME, cleaner.max_clean_time_secs);
    page.one(&CLEANER_DELAY, cleaner.max_compaction_delay_secs);
    page.one(&CLEANER_DEAD, cleaner.dead_thread_count);
}
