//! Finds the problems of applications for the metric `ottla_problems` (decision 54).
//!
//! Each broker checks the groups that it coordinates and the clients that it has refused, with the
//! code of `ottla health`. A scrape returns the result of the latest check and requests the next
//! one, so a broker that is not scraped sends no requests.

use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_api::Node;
use ottla_base::ErrorCode;
use ottla_client::Client;
use ottla_client_operations::clients::MONITOR_CLIENT_ID;
use ottla_client_operations::groups::{
    FirstRecords, RESPONSE_TIMEOUT, RecordReader, Scope, Survey,
};
use ottla_client_operations::health::{
    Problem, ProblemKind, Severity, group_problems, refusal_problems,
};
use ottla_config::SettingError;
use ottla_monitoring::metrics::{ProblemLabels, Problems};
use ottla_peers::PeerSettings;
use tokio::time::sleep;
use tracing::warn;

use super::own_client;

const INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of refused clients in the metric. Clients choose their ids themselves.
const REFUSED_CLIENTS_MAX: usize = 10;

/// The outcome of one check.
#[derive(Default)]
struct Check {
    problems: Vec<Problem>,
    /// Why problems may be missing.
    failure: Option<String>,
}

/// Runs until the node is dropped. `peers` are the settings for connections to brokers, or the
/// reason why there are none.
pub(super) async fn run(
    node: Weak<Node>,
    peers: Result<PeerSettings, SettingError>,
    published: Arc<Problems>,
) {
    let cache = FirstRecords::default();
    let mut last_failure = None;

    loop {
        published.wait_for_scrape().await;
        sleep(INTERVAL).await;
        let Some(node) = node.upgrade() else { return };

        let check = check(&node, &peers, &cache).await;
        let check = check.unwrap_or_else(|failure| Check {
            failure: Some(failure),
            ..Check::default()
        });
        if check.failure.is_some() && check.failure != last_failure {
            warn!(
                error = check.failure,
                "failed to check the groups for ottla_problems"
            );
        }

        published.set(labels(&check));
        last_failure = check.failure;
    }
}

async fn check(
    node: &Node,
    peers: &Result<PeerSettings, SettingError>,
    cache: &FirstRecords,
) -> Result<Check, String> {
    // A fenced broker coordinates no groups, and has an alert of its own.
    let node_id = node.config.node_id;
    let image = node.image.load_full();
    if image.active_broker(node_id).is_none() {
        return Ok(Check::default());
    }

    let settings = own_client::settings(node, &image, peers, MONITOR_CLIENT_ID, RESPONSE_TIMEOUT)?;
    let client = Client::connect(settings)
        .await
        .map_err(|error| error.to_string())?;
    let scope = Scope {
        coordinator: Some(node_id),
        ..Scope::ALL
    };
    let reader = RecordReader {
        may_describe_configs: &|_| false,
        cache: Some(cache),
        ..RecordReader::UNRESTRICTED
    };
    let survey = Survey::read(&client, scope, &reader)
        .await
        .map_err(|error| error.to_string())?;

    let refusals = survey.observations.refusals.iter();
    let own_refusals = refusals.filter(|merged| merged.brokers.contains(&node_id));
    let refused = refusal_problems(
        own_refusals.map(|merged| &merged.refusal),
        node.clock.now_ms(),
    );

    let mut problems = group_problems(&survey.groups);
    problems.extend(refused.into_iter().take(REFUSED_CLIENTS_MAX));
    Ok(Check {
        problems,
        failure: failure(&survey, node_id),
    })
}

/// Returns why groups of this broker are missing from a survey.
fn failure(survey: &Survey, node_id: i32) -> Option<String> {
    let overview = &survey.overview;
    if let Some(broker) = overview
        .failed_brokers
        .iter()
        .find(|broker| broker.id == node_id)
    {
        return Some(broker.reason.clone());
    }

    let denials = [
        ErrorCode::GroupAuthorizationFailed,
        ErrorCode::TopicAuthorizationFailed,
    ];
    let is_denied = overview
        .failed_groups
        .iter()
        .any(|group| denials.contains(&group.code));
    let remedy =
        "the principal of the inter-broker listener needs Describe on all groups and topics";
    is_denied.then(|| remedy.to_owned())
}

fn labels(check: &Check) -> Vec<ProblemLabels> {
    let of_problem = |problem: &Problem| ProblemLabels {
        kind: match problem.kind {
            ProblemKind::HangingTransaction => "hanging_transaction",
            ProblemKind::RefusedClient => "refused_client",
            _ => "group",
        },
        subject: problem.subject.clone().unwrap_or_default(),
        severity: problem.severity.name(),
    };
    let unchecked = check.failure.iter().map(|_| ProblemLabels {
        kind: "unchecked",
        subject: "groups".to_owned(),
        severity: Severity::Warning.name(),
    });

    check
        .problems
        .iter()
        .map(of_problem)
        .chain(unchecked)
        .collect()
}
