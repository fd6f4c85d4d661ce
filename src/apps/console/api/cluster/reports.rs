//! Product, version, disks, repairs and certificates, as each broker reports them.
//!
//! The *activity* request, which only Ottla supports, returns the version, the certificates and the
//! history of disk usage. A *scrub* is a background pass that checks the segments of a log
//! directory for damage. An *omission* tells the user which part of a response is missing and why,
//! so that one failure does not fail the whole request.

use std::time::Duration;

use futures::future::join_all;
use ottla_activity::Certificate;
use ottla_api::authorizer::Operation::Describe;
use ottla_api::authorizer::Resource;
use ottla_client::{Client, repairs};
use ottla_client_operations::health::{certificate_problems, disk_problems};
use ottla_client_operations::log_dirs::{self, Directory, TopicUsage};
use ottla_metadata::features::{METADATA_VERSION, MetadataVersion};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{on_cluster, require_registered};
use crate::api::problems::ProblemRow;
use crate::error::Error;
use crate::router::{Access, Call, Omission, Route};

const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(3);
const LARGEST_TOPICS_MAX: usize = 8;

pub fn routes() -> Vec<Route> {
    let access = on_cluster(Describe).and(Access::filtered_by(Describe, Resource::Topic));
    let summary = "Return the version, disks and certificates of the active brokers";
    vec![Route::get("cluster/reports", summary, access, list)]
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Selection {
    /// `None` for all brokers.
    broker: Option<i32>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Reports {
    reports: Vec<Report>,
    /// The disks that are low on space, and the certificates that expire soon.
    problems: Vec<ProblemRow>,
    omissions: Vec<Omission>,
}

#[derive(Default, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "BrokerReport"))]
struct Report {
    broker: i32,
    product: Option<Product>,
    version: Option<String>,
    started_ms: Option<i64>,
    certificates: Option<Vec<Certificate>>,
    disks: Option<Vec<Directory>>,
    largest_topics: Option<Vec<TopicUsage>>,
    repairs: Option<Repairs>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Repairs {
    /// Segments that the broker has repaired since it started.
    repaired_segments: u64,
    is_scrub_enabled: bool,
    /// Time since the least recent scrub of a log directory. `None` during the first pass.
    scrub_age_ms: Option<i64>,
}

impl Repairs {
    fn of(status: &repairs::Status) -> Self {
        // Until the first pass is complete, `pass_age_ms` counts from the start of that pass, which
        // is not the age of a scrub.
        let scrub_age_ms = if status.has_complete_pass {
            status.pass_age_ms
        } else {
            None
        };

        Self {
            repaired_segments: status.repaired_segments,
            is_scrub_enabled: status.pass_age_ms.is_some(),
            scrub_age_ms,
        }
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum Product {
    Ottla,
    ApacheKafka,
}

async fn list(call: Call, selection: Selection) -> Result<Reports, Error> {
    let image = call.ctx.image();
    if let Some(id) = selection.broker {
        require_registered(&image, id)?;
    }

    let client = call.client().await?;
    let mut requests = Vec::new();
    for broker in image.brokers.values() {
        let is_selected = selection.broker.is_none_or(|id| id == broker.id);
        if is_selected && !broker.fenced {
            requests.push(collect_report(&call, &client, broker.id));
        }
    }
    let (reports, omissions): (Vec<Report>, Vec<Option<Omission>>) =
        join_all(requests).await.into_iter().unzip();

    let disks = reports
        .iter()
        .flat_map(|report| report.disks.iter().flatten());
    let certificates = reports.iter().flat_map(|report| {
        let certificates = report.certificates.iter().flatten();
        certificates.map(|certificate| (report.broker, certificate))
    });
    let mut problems = disk_problems(disks);
    problems.extend(certificate_problems(certificates, call.ctx.now_ms()));

    Ok(Reports {
        reports,
        problems: problems.into_iter().map(ProblemRow::from).collect(),
        omissions: omissions.into_iter().flatten().collect(),
    })
}

/// Collects the report of one broker. Returns at most one omission, because the requests usually
/// fail for the same reason.
async fn collect_report(call: &Call, client: &Client, broker: i32) -> (Report, Option<Omission>) {
    let query = log_dirs::history_query();
    let brokers = [broker];
    let (activity, usage, repairs) = tokio::join!(
        client.activity(broker, &query, RESPONSE_WAIT_MAX),
        log_dirs::usage(client, &brokers, &[]),
        timeout(RESPONSE_WAIT_MAX, client.describe_repairs(broker))
    );

    let mut report = Report {
        broker,
        ..Report::default()
    };

    // Repairs are optional: a timeout, an error and a broker without that API all leave them out,
    // without an omission.
    if let Ok(Ok(Some(status))) = repairs {
        report.repairs = Some(Repairs::of(&status));
    }

    let mut omission = None;
    let mut disk_history = Vec::new();
    match activity {
        Ok(Some(activity)) => {
            report.product = Some(Product::Ottla);
            report.version = Some(activity.version);
            report.started_ms = Some(activity.started_ms);
            report.certificates = Some(activity.certificates);
            disk_history = activity.series;
        }
        // Only Ottla brokers support the activity request.
        Ok(None) => {
            report.product = Some(Product::ApacheKafka);
            report.version = kafka_release(call, broker);
        }
        Err(error) => omission = Some(call.omission("version", Some(broker), None, error.into())),
    }

    match usage {
        Ok((mut directories, replicas)) => {
            for directory in &mut directories {
                directory.forecast(&disk_history);
            }
            report.disks = Some(directories);
            report.largest_topics = Some(largest_visible(call, log_dirs::by_topic(&replicas)));
        }
        // If both requests have failed, this replaces the omission of the version.
        Err(error) => omission = Some(call.omission("disks", Some(broker), None, error.into())),
    }

    (report, omission)
}

/// Keeps the largest topics that the user may describe. `topics` is ordered by descending size.
fn largest_visible(call: &Call, topics: Vec<TopicUsage>) -> Vec<TopicUsage> {
    topics
        .into_iter()
        .filter(|usage| call.allows(Describe, Resource::Topic, &usage.topic))
        .take(LARGEST_TOPICS_MAX)
        .collect()
}

/// Returns a release such as `4.3`. Apache Kafka reports no version, but registers its highest
/// `metadata.version`.
fn kafka_release(call: &Call, broker: i32) -> Option<String> {
    let image = call.ctx.image();
    let features = &image.brokers.get(&broker)?.features;
    let feature = features
        .iter()
        .find(|feature| feature.name == METADATA_VERSION)?;

    let level = feature.max_supported_version;
    if !MetadataVersion::RANGE.contains(&level) {
        return None;
    }

    // The name of a level has the form `4.3-IV0`.
    let name = MetadataVersion(level).to_string();
    let (release, _) = name.split_once('-')?;
    Some(release.to_owned())
}
