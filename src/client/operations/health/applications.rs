//! The problems of applications: groups that do not keep up, and clients that are refused.
//!
//! They need an operator's attention, but are no reason to delay the restart of a node.

use std::collections::BTreeMap;

use ottla_activity::{Cause, Refusal, ResourceKind};
use ottla_client::count;

use super::{Problem, ProblemKind, Severity, names};
use crate::clients::CONSOLE_CLIENT_ID;
use crate::groups::{Diagnosed, Survey, Verdict};

/// A refusal is a problem for this long after its last occurrence.
const REFUSAL_AGE_MAX_MS: i64 = 10 * 60_000;

/// Returns a problem for each group with a severity, and one for each hanging transaction. Errors
/// come first.
pub fn group_problems(groups: &[Diagnosed]) -> Vec<Problem> {
    let mut problems = hanging_transactions(groups);
    for Diagnosed { view, diagnosis } in groups {
        let Some(severity) = diagnosis.severity else {
            continue;
        };

        let state = match diagnosis.verdict {
            Verdict::Blocked { .. } => continue,
            Verdict::Stuck { .. } => "is stuck",
            Verdict::Failed { .. } => "has failed",
            Verdict::RecordsDeleted => "has missed records",
            Verdict::Throttled { .. } => "is throttled",
            Verdict::NoMembers { .. } => "has unread records",
            _ => "is late",
        };
        problems.push(Problem {
            severity,
            title: Some(format!("Group {} {state}", view.group)),
            subject: Some(view.group.clone()),
            ..Problem::new(ProblemKind::Group, None, &diagnosis.explanation)
        });
    }

    problems.sort_by_key(|problem| problem.severity);
    problems
}

/// Reports each hanging transaction once, with the groups that wait for it.
fn hanging_transactions(groups: &[Diagnosed]) -> Vec<Problem> {
    // A transaction is identified by its producer, or by its partition if the producer is unknown.
    let mut by_transaction = BTreeMap::new();
    for Diagnosed { view, diagnosis } in groups {
        if diagnosis.severity.is_some()
            && let Verdict::Blocked {
                topic,
                partition,
                transaction,
            } = &diagnosis.verdict
        {
            let partition = format!("{topic}-{partition}");
            let key = transaction.producer_id.ok_or_else(|| partition.clone());
            let first = (partition, transaction.first_offset, Vec::new());
            let (_, _, blocked) = by_transaction.entry(key).or_insert(first);
            blocked.push(&view.group);
        }
    }

    let problem = |(partition, offset, blocked): (String, i64, Vec<&String>)| {
        let number = count(blocked.len(), "group");
        let message = format!(
            "It starts at offset {offset}, and blocks {number}: {}.",
            names(&blocked)
        );
        Problem {
            title: Some(format!("A transaction hangs in {partition}")),
            subject: Some(partition),
            ..Problem::new(ProblemKind::HangingTransaction, None, message)
        }
    };
    by_transaction.into_values().map(problem).collect()
}

/// Describes the groups that may have a problem without being reported.
pub fn unchecked_groups(groups: &[Diagnosed]) -> Option<String> {
    let unchecked = groups.iter().filter(|group| group.diagnosis.is_unchecked);
    let ids: Vec<&String> = unchecked.map(|group| &group.view.group).collect();

    let why = "without samples from an Ottla coordinator, a group needs an allowed delay";
    (!ids.is_empty()).then(|| format!("the delay of {} ({why})", names(&ids)))
}

/// Describes the parts of a survey that are missing.
pub(super) fn unchecked(survey: &Survey) -> Vec<String> {
    let overview = &survey.overview;
    let brokers = overview.failed_brokers.iter();
    let mut unchecked: Vec<String> = brokers
        .map(|broker| format!("the groups of broker {} ({})", broker.id, broker.reason))
        .collect();

    if let Some(first) = overview.failed_groups.first() {
        let ids = Vec::from_iter(
            overview
                .failed_groups
                .iter()
                .map(|group| &group.listed.group),
        );
        let reason = first.reason.trim_end_matches('.');
        unchecked.push(format!("the groups {} ({reason})", names(&ids)));
    }

    unchecked.extend(unchecked_groups(&survey.groups));
    unchecked
}

/// Reports the latest recent refusal of each client, in order of their names. `refusals` has the
/// latest first.
pub fn refusal_problems<'a>(
    refusals: impl IntoIterator<Item = &'a Refusal>,
    now_ms: i64,
) -> Vec<Problem> {
    let mut latest_by_client = BTreeMap::new();
    for refusal in refusals {
        if is_problem(refusal, now_ms) {
            latest_by_client
                .entry(client_name(refusal))
                .or_insert(refusal);
        }
    }

    let problem = |(name, refusal): (String, &Refusal)| {
        let client = if name == refusal.client.host.to_string() {
            format!("A client at {name}")
        } else {
            format!("Client {name}")
        };
        let reason = reason(refusal);
        let times = count(refusal.count as usize, "time");
        let message = format!("{}. Refused {times}.", reason.trim_end_matches('.'));

        Problem {
            severity: Severity::Warning,
            title: Some(format!("{client} is refused")),
            subject: Some(name),
            ..Problem::new(ProblemKind::RefusedClient, None, message)
        }
    };
    latest_by_client.into_iter().map(problem).collect()
}

fn is_problem(refusal: &Refusal, now_ms: i64) -> bool {
    let is_harmless = match refusal.cause {
        // A quota only delays requests.
        Cause::Quota { .. } => true,
        // A user with few permissions causes denials by browsing the console.
        Cause::Acl { .. } => refusal.client.client_id.as_deref() == Some(CONSOLE_CLIENT_ID),
        _ => false,
    };
    !is_harmless && now_ms.saturating_sub(refusal.last_ms) < REFUSAL_AGE_MAX_MS
}

fn client_name(Refusal { client, .. }: &Refusal) -> String {
    let mut known = client.client_id.iter().chain(&client.principal);
    match known.find(|name| !name.is_empty()) {
        Some(name) => name.clone(),
        None => client.host.to_string(),
    }
}

fn reason(Refusal { client, cause, .. }: &Refusal) -> String {
    match cause {
        Cause::Acl {
            operation,
            resource,
            name,
        } => {
            let principal = client.principal.as_deref().unwrap_or("It");
            let resource = match resource {
                ResourceKind::Cluster => "the cluster".to_owned(),
                ResourceKind::Topic => format!("topic {name}"),
                ResourceKind::Group => format!("group {name}"),
                ResourceKind::TransactionalId => format!("transactional id {name}"),
                ResourceKind::DelegationToken => format!("delegation token {name}"),
                ResourceKind::User => format!("user {name}"),
            };
            format!("{principal} lacks the permission {operation} on {resource}")
        }
        Cause::Tls { reason } => format!("The TLS handshake fails: {reason}"),
        Cause::Sasl { reason } => {
            let reason = reason
                .trim_start_matches("Authentication failed: ")
                .trim_start_matches("authentication failed: ");
            format!("The login fails on listener {}: {reason}", client.listener)
        }
        Cause::ConnectionLimit { reason } => format!("A connection limit is reached: {reason}"),
        Cause::RecordTooLarge { topic } => {
            format!("Its records exceed max.message.bytes of topic {topic}")
        }
        Cause::RequestTooLarge { .. } => "Its requests are too large".to_owned(),
        Cause::UnsupportedVersion { api, version } => {
            format!("It sends version {version} of {api}, which is not supported")
        }
        Cause::Quota { .. } | Cause::Unknown => {
            "The cause is unknown to this version of Ottla".to_owned()
        }
    }
}
