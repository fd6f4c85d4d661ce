//! The requests that the balancer sends to each broker when it observes the cluster.
//!
//! `report` finds out whether a broker responds, and whether it is an Ottla broker. Only those
//! return a *report*, with the traffic of their partitions and the state of their balancer.
//! `Probe::read` then adds the broker's configs and log directories.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use ottla_activity::{Query, Report};
use ottla_base::ErrorCode;
use ottla_client::configs::{ConfigEntry, ConfigResource, ConfigSource, ResourceKind};
use ottla_client::partitions::log_dirs::DescribeLogDirsResult;
use ottla_client::repairs::Status;
use ottla_client::{Client, ClientError};
use tokio::time::{Instant, sleep};

use super::failure;

/// A broker that takes longer for a request counts as unresponsive.
pub(super) const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(5);
/// Limit for a login, and for the responses of the broker that supplies the metadata.
pub(super) const SLOW_RESPONSE_WAIT_MAX: Duration = Duration::from_secs(30);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The responses of one broker.
#[derive(Default)]
pub(super) struct Probe {
    /// `None` if the broker is not an Ottla broker.
    pub report: Option<Report>,
    /// The dynamic configs of this broker. `None` until they have been read.
    pub configs: Option<BTreeMap<String, String>>,
    /// The value of `log.dirs`, or else of `log.dir`.
    pub configured_dirs: String,
    pub dirs: Vec<DescribeLogDirsResult>,
    /// Damaged replicas, and full or hanging disks. Empty if the broker is not an Ottla broker.
    pub status: Status,
}

/// Returns the report of an Ottla broker, or `None` if another broker responds.
pub(super) async fn report(client: &Client, broker: i32) -> Result<Option<Report>, ClientError> {
    let query = Query {
        traffic: true,
        balancer: true,
        ..Query::default()
    };
    let report = client.activity(broker, &query, RESPONSE_WAIT_MAX).await?;

    if report.is_none() {
        // The client has not sent the unsupported request, so it is still unknown whether the
        // broker responds.
        client.api_versions(Some(broker)).await?;
    }
    Ok(report)
}

/// Connects to a broker in the background, for the next observation. A login that takes longer than
/// [`RESPONSE_WAIT_MAX`] would otherwise never complete.
pub(super) fn keep_connecting(client: &Client, broker: i32) {
    let client = client.without_retries(SLOW_RESPONSE_WAIT_MAX);
    tokio::spawn(async move { client.api_versions(Some(broker)).await.is_ok() });
}

/// Returns the offset of the last committed metadata record, or `None` if the cluster has no KRaft
/// quorum.
pub(super) async fn committed_offset(client: &Client) -> Result<Option<i64>, ClientError> {
    match client.describe_quorum().await {
        // A new leader has no high watermark until it has committed a record of its epoch.
        Ok(quorum) if quorum.high_watermark < 0 => Err(ClientError::NoController),
        Ok(quorum) => Ok(Some(quorum.high_watermark - 1)),
        Err(error) if error.code() == Some(ErrorCode::UnsupportedVersion) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Waits until a broker has applied the metadata up to `offset`. Its finalized features epoch is
/// the offset of its metadata. Without an offset, any response suffices.
pub(super) async fn wait_for_metadata(
    client: &Client,
    broker: i32,
    offset: Option<i64>,
) -> Result<(), ClientError> {
    let deadline = Instant::now() + RESPONSE_WAIT_MAX;
    loop {
        let versions = client.api_versions(Some(broker)).await?;
        if offset.is_none_or(|offset| versions.finalized_features_epoch >= offset) {
            return Ok(());
        }

        if Instant::now() >= deadline {
            let why = format!("the metadata of broker {broker} is behind that of the controller");
            return Err(failure(ErrorCode::RequestTimedOut, &why));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the dynamic configs of a broker, or the cluster-wide defaults for `None`. A value is
/// empty if the broker hides it, as Apache Kafka does for sensitive and unknown configs.
pub(super) async fn dynamic_configs(
    client: &Client,
    broker: Option<i32>,
) -> Result<BTreeMap<String, String>, ClientError> {
    let entries = client.describe_configs(&broker_resource(broker)).await?;
    Ok(own_values(entries, broker))
}

/// Returns the values that are set for the broker itself, or all values for the cluster-wide
/// defaults.
fn own_values(entries: Vec<ConfigEntry>, broker: Option<i32>) -> BTreeMap<String, String> {
    entries
        .into_iter()
        .filter(|entry| broker.is_none() || entry.source == ConfigSource::Broker)
        .map(|entry| (entry.name, entry.value.unwrap_or_default()))
        .collect()
}

/// Returns the value of `log.dirs`, or else of `log.dir`. It is empty if neither is set.
fn configured_dirs(entries: &[ConfigEntry]) -> String {
    let value = |name: &str| {
        let entry = entries.iter().find(|entry| entry.name == name)?;
        entry.value.clone().filter(|value| !value.is_empty())
    };
    value("log.dirs").or(value("log.dir")).unwrap_or_default()
}

/// Returns the entry of `log.dirs` for a path that DescribeLogDirs has reported. The entry may be
/// relative, so the longest one that is a suffix of the path is chosen.
pub(super) fn configured_path<'a>(log_dirs: &'a str, reported: &str) -> Option<&'a str> {
    let entries = log_dirs
        .split(',')
        .map(str::trim)
        .filter(|entry| !entry.is_empty());
    let matching = entries.filter(|entry| normalized(reported).ends_with(normalized(entry)));
    matching.max_by_key(|entry| normalized(entry).components().count())
}

/// Resolves `.` and `..` without access to the file system.
fn normalized(path: &str) -> PathBuf {
    let mut result = PathBuf::new();
    for component in Path::new(path).components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => {
                result.pop();
            }
            name => result.push(name),
        }
    }
    result
}

/// Returns the config resource of a broker, or that of the cluster-wide defaults for `None`.
pub(super) fn broker_resource(broker: Option<i32>) -> ConfigResource {
    let name = broker.map(|id| id.to_string());
    ConfigResource::new(ResourceKind::Broker, name.unwrap_or_default())
}

impl Probe {
    /// Reads the state of a broker as of `offset` or later. After an error, it keeps the previous
    /// responses.
    pub async fn read(
        &mut self,
        client: &Client,
        broker: i32,
        offset: Option<i64>,
        with_configs: bool,
    ) -> Result<(), ClientError> {
        wait_for_metadata(client, broker, offset).await?;

        let entries = if with_configs {
            let resource = broker_resource(Some(broker));
            client.describe_configs(&resource).await?
        } else {
            Vec::new()
        };
        self.configured_dirs = configured_dirs(&entries);
        self.configs = Some(own_values(entries, Some(broker)));

        self.status = client.describe_repairs(broker).await?.unwrap_or_default();
        // This request is the last one, because a disk that hangs delays it.
        self.dirs = client.log_dirs(broker).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_paths_are_found_in_log_dirs() {
        let log_dirs = "/data/1/, ./data/1, 1, ../up, /data//x/../2";
        for (reported, expected) in [
            ("/data/1", Some("/data/1/")),
            ("/srv/./data/1", Some("./data/1")),
            ("/srv/1", Some("1")),
            ("/srv/../up", Some("../up")),
            ("/data/2", Some("/data//x/../2")),
            ("/data/11", None),
        ] {
            assert_eq!(configured_path(log_dirs, reported), expected);
        }
    }
}
