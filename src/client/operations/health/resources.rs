//! Disks and certificates that will cause a failure unless an operator acts.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use ottla_activity::Certificate;
use ottla_client::{Client, count, join};
use tokio::time::timeout;

use super::{Problem, ProblemKind, RESPONSE_TIMEOUT, Severity};
use crate::groups::duration_text;
use crate::log_dirs::{self, Directory};
use crate::sizes::size;

const DAY_MS: i64 = Duration::from_hours(24).as_millis() as i64;

/// A disk has a severity if its usage reaches the share, or if it will be full within the time.
const DISK_LIMITS: [(Severity, f64, i64); 2] = [
    (Severity::Error, 0.97, DAY_MS),
    (Severity::Warning, 0.9, 7 * DAY_MS),
];
/// Brokers on one machine can share a disk, but measure its usage at slightly different times.
const SAME_DISK_USAGE_TOLERANCE: f64 = 0.005;
/// A certificate is a warning if it expires within this time.
const CERTIFICATE_WARNING_MS: i64 = 30 * DAY_MS;

/// The disks of all brokers, and the certificates of those that run Ottla.
#[derive(Debug, Default)]
pub(super) struct Resources {
    pub disks: Vec<Directory>,
    pub certificates: Vec<(i32, Certificate)>,
}

impl Resources {
    /// Omits the brokers that do not respond or deny a request. The check of the cluster reports
    /// both.
    pub async fn read(client: &Client, brokers: &[i32]) -> Self {
        let query = &log_dirs::history_query();
        let read_broker = |&id: &i32| async move {
            let ids = [id];
            let usage = timeout(RESPONSE_TIMEOUT, log_dirs::usage(client, &ids, &[]));
            let (usage, report) = tokio::join!(usage, client.activity(id, query, RESPONSE_TIMEOUT));
            (id, usage, report.ok().flatten().unwrap_or_default())
        };

        let mut resources = Self::default();
        for (id, usage, report) in join_all(brokers.iter().map(read_broker)).await {
            if let Ok(Ok((disks, _))) = usage {
                for mut disk in disks {
                    disk.forecast(&report.series);
                    resources.disks.push(disk);
                }
            }

            let certificates = report.certificates.into_iter();
            resources
                .certificates
                .extend(certificates.map(|certificate| (id, certificate)));
        }
        resources
    }
}

/// Reports the disks that are low on space. Disks with the same size and usage are one problem.
pub fn disk_problems<'a>(disks: impl IntoIterator<Item = &'a Directory>) -> Vec<Problem> {
    let mut low_disks: Vec<(Severity, Vec<&Directory>)> = Vec::new();
    for disk in disks {
        let Some(severity) = disk_severity(disk) else {
            continue;
        };

        let same_disk = low_disks
            .iter_mut()
            .find(|(other, alike)| *other == severity && is_same_disk(alike[0], disk));
        match same_disk {
            Some((_, alike)) => alike.push(disk),
            None => low_disks.push((severity, vec![disk])),
        }
    }

    let problems = low_disks.into_iter();
    problems
        .map(|(severity, alike)| disk_problem(severity, &alike))
        .collect()
}

fn usage(disk: &Directory) -> Option<f64> {
    let total_bytes = disk.total_bytes.filter(|bytes| *bytes > 0)?;
    Some(1.0 - disk.free_bytes? as f64 / total_bytes as f64)
}

fn disk_severity(disk: &Directory) -> Option<Severity> {
    let usage = usage(disk)?;
    let full_in_ms = disk.full_in_ms.unwrap_or(i64::MAX);

    let (severity, _, _) = DISK_LIMITS
        .into_iter()
        .find(|(_, usage_max, left_min_ms)| usage >= *usage_max || full_in_ms < *left_min_ms)?;
    Some(severity)
}

fn is_same_disk(a: &Directory, b: &Directory) -> bool {
    let difference = usage(a).unwrap_or(0.0) - usage(b).unwrap_or(0.0);
    a.total_bytes == b.total_bytes && difference.abs() < SAME_DISK_USAGE_TOLERANCE
}

/// `alike` has at least one directory.
fn disk_problem(severity: Severity, alike: &[&Directory]) -> Problem {
    let disk = alike[0];
    let mut nodes: Vec<i32> = alike.iter().map(|disk| disk.broker).collect();
    nodes.dedup();

    let free = size(disk.free_bytes.unwrap_or(0));
    let total = size(disk.total_bytes.unwrap_or(0));
    let mut message = format!("{} has {free} of {total} available", disk.path);
    if alike.len() > 1 {
        message += &format!(", like {}", count(alike.len() - 1, "other path"));
    }

    let brokers = broker_names(&nodes);
    let title = if let Some(full_in_ms) = disk.full_in_ms {
        message += ". The estimate follows the trend of the last 24 hours";
        format!(
            "Disk space runs out in {} on {brokers}",
            duration_text(full_in_ms)
        )
    } else {
        format!("Disk space is low on {brokers}")
    };

    Problem {
        severity,
        title: Some(title),
        nodes,
        ..Problem::new(ProblemKind::LowDisk, None, message + ".")
    }
}

/// Reports certificates that expire soon. Only the earliest of each broker counts, because its
/// listeners often share one certificate. Brokers with the same certificate have one problem.
pub fn certificate_problems<'a>(
    certificates: impl IntoIterator<Item = (i32, &'a Certificate)>,
    now_ms: i64,
) -> Vec<Problem> {
    let mut earliest: BTreeMap<i32, &Certificate> = BTreeMap::new();
    for (broker, certificate) in certificates {
        let known = earliest.entry(broker).or_insert(certificate);
        if certificate.expiry_ms < known.expiry_ms {
            *known = certificate;
        }
    }

    let mut distinct = BTreeMap::new();
    for (broker, certificate) in earliest {
        let key = (certificate.expiry_ms, &certificate.subject);
        let (_, nodes) = distinct.entry(key).or_insert((certificate, Vec::new()));
        nodes.push(broker);
    }

    let distinct = distinct.into_values();
    let problems =
        distinct.filter_map(|(certificate, nodes)| certificate_problem(certificate, nodes, now_ms));
    problems.collect()
}

fn certificate_problem(certificate: &Certificate, nodes: Vec<i32>, now_ms: i64) -> Option<Problem> {
    let (severity, state) = match certificate.expiry_ms.saturating_sub(now_ms) {
        ..=0 => (Severity::Error, "has expired".to_owned()),
        CERTIFICATE_WARNING_MS.. => return None,
        left_ms => (
            Severity::Warning,
            format!("expires in {}", duration_text(left_ms)),
        ),
    };

    let message = format!(
        "{} on listener {}. The broker reloads a replaced key store.",
        certificate.subject, certificate.listener
    );
    Some(Problem {
        severity,
        title: Some(format!("A certificate of {} {state}", broker_names(&nodes))),
        nodes,
        ..Problem::new(ProblemKind::Certificate, None, message)
    })
}

/// Returns `broker 1` or `brokers 1, 2`.
fn broker_names(ids: &[i32]) -> String {
    let noun = if ids.len() == 1 { "broker" } else { "brokers" };
    format!("{noun} {}", join(ids, ", "))
}
