//! `ottla client`: the applications that use a cluster, and the requests that it refuses.
//!
//! Each Ottla broker keeps tables of its recent clients, which this command merges. An
//! *application* is all clients with the same principal and client id. A *refusal* is a connection
//! or request that a broker has rejected, for example a failed login.
//!
//! The tables have a limited size. A row without a principal, client id or topic sums up the
//! entries that did not fit.

use std::collections::{BTreeMap, BTreeSet};

use clap::Subcommand;
use ottla_client::time::now_ms;
use ottla_client::{Client, join, terminal};
use ottla_client_operations::clients::{Application, ClusterActivity, Query, Reads, Writes};
use ottla_client_operations::sizes::size;

use super::CommandError;
use super::connection::Verbs;
use super::output::{Output, Table, ids, or_dash};

pub const EXAMPLES: &str = "\
Examples:
  ottla client list
  ottla client list --topic orders   # its producers and consumers
  ottla client list -o json          # also hosts, API versions and latency
  ottla client refusals              # failed logins, denied requests, quotas";

/// Name of a row that sums up the entries which did not fit into the table of a broker.
const OTHER: &str = "(other)";

#[derive(Subcommand)]
pub enum Verb {
    /// List the applications of the last 24 hours, with their rates and with hints at problems.
    #[command(visible_alias = "ls", after_help = EXAMPLES)]
    List {
        /// Only the producers and consumers of this topic, with their settings and errors.
        #[arg(short, long)]
        topic: Option<String>,
    },
    /// List the latest refused connections and requests, with their cause.
    #[command(after_help = EXAMPLES)]
    Refusals {
        /// Only the refusals that name this topic.
        #[arg(short, long)]
        topic: Option<String>,
    },
}

/// Writes or reads of an application, as a row of a table.
struct Access<'a> {
    application: &'a Application,
    role: &'static str,
    bytes_per_second: f64,
    details: String,
    errors: String,
    last_seen_ms: i64,
}

impl Verbs for Verb {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        let query = match self {
            Self::List { topic } => Query {
                applications: true,
                rebalances: true,
                topic,
                ..Query::default()
            },
            Self::Refusals { topic } => Query {
                refusals: true,
                topic,
                ..Query::default()
            },
        };

        let activity = ClusterActivity::read(client, &query, |_| {}).await?;
        warn_if_incomplete(&activity);
        if activity.brokers.is_empty() {
            return Err(CommandError::Failed(
                "no broker has returned client data".to_owned(),
            ));
        }

        if query.refusals {
            return print_refusals(&activity, output);
        }

        output.print(&activity.applications, || {
            let applications: Vec<&Application> = activity
                .applications
                .iter()
                .map(|entry| &entry.application)
                .collect();
            if query.topic.is_some() {
                print_accesses(&applications);
            } else {
                print_applications(&applications);
            }
            print_hints(&activity);
        })
    }
}

/// Warns of each broker whose report is missing or truncated.
fn warn_if_incomplete(activity: &ClusterActivity) {
    for missing in &activity.missing {
        let reason = missing
            .error
            .as_deref()
            .unwrap_or("it is not an Ottla broker");
        eprintln!(
            "warning: no client data from broker {}: {reason}",
            missing.broker
        );
    }

    for broker in activity.brokers.iter().filter(|broker| broker.is_truncated) {
        eprintln!(
            "warning: broker {} has omitted its oldest rows, because its report was too large",
            broker.broker
        );
    }
}

/// Prints a row for each application, with the totals of all its topics.
fn print_applications(applications: &[&Application]) {
    Table::new(applications)
        .column("PRINCIPAL", |app| app.principal.as_deref().unwrap_or(OTHER))
        .column("CLIENT ID", |app| app.client_id.as_deref().unwrap_or(OTHER))
        .column("SOFTWARE", |app| software(app))
        .column("CONNECTIONS", |app| app.open_connections)
        .column("IN/S", |app| {
            rate(app.writes.iter().map(|row| row.bytes_per_second).sum())
        })
        .column("OUT/S", |app| {
            rate(app.reads.iter().map(|row| row.bytes_per_second).sum())
        })
        .column("WRITES", |app| {
            topics(app.writes.iter().map(|row| &row.topic))
        })
        .column("READS", |app| {
            topics(app.reads.iter().map(|row| &row.topic))
        })
        .column("LAST SEEN", |app| ago(app.last_seen_ms))
        .print();
}

/// Prints a row for each producer and each consumer of the selected topic.
fn print_accesses(applications: &[&Application]) {
    let mut rows = Vec::new();
    for application in applications {
        for writes in &application.writes {
            rows.push(Access::of_writes(application, writes));
        }
        for reads in &application.reads {
            rows.push(Access::of_reads(application, reads));
        }
    }

    Table::new(&rows)
        .column("PRINCIPAL", |row| {
            row.application.principal.as_deref().unwrap_or(OTHER)
        })
        .column("CLIENT ID", |row| {
            row.application.client_id.as_deref().unwrap_or(OTHER)
        })
        .column("SOFTWARE", |row| software(row.application))
        .column("ROLE", |row| row.role)
        .column("BYTES/S", |row| rate(row.bytes_per_second))
        .column("LAST SEEN", |row| ago(row.last_seen_ms))
        .column("DETAILS", |row| &row.details)
        .column("ERRORS", |row| &row.errors)
        .print();
}

fn print_hints(activity: &ClusterActivity) {
    for entry in &activity.applications {
        let client_id = entry.application.client_id.as_deref().unwrap_or(OTHER);
        for hint in &entry.hints {
            let problem = terminal::name(format!("{client_id}: {}", hint.evidence));
            eprintln!("hint: {problem}. {}", hint.advice);
        }
    }
}

fn print_refusals(activity: &ClusterActivity, output: Output) -> Result<(), CommandError> {
    output.list(&activity.refusals, |table| {
        table
            .column("LAST", |row| ago(row.refusal.last_ms))
            .column("COUNT", |row| row.refusal.count)
            .column("BROKERS", |row| ids(&row.brokers))
            .column("LISTENER", |row| &row.refusal.client.listener)
            .column("HOST", |row| row.refusal.client.host)
            .column("PRINCIPAL", |row| {
                or_dash(row.refusal.client.principal.as_ref())
            })
            .column("CLIENT ID", |row| {
                or_dash(row.refusal.client.client_id.as_ref())
            })
            .column("CAUSE", |row| &row.refusal.cause)
    })
}

impl<'a> Access<'a> {
    fn of_writes(application: &'a Application, writes: &Writes) -> Self {
        let mut details = Vec::new();
        // The details describe batches, so there are none if the producer has not written one.
        if let Some(batch_bytes) = writes.bytes.checked_div(writes.batches) {
            let acks = writes.acks.iter().map(|acks| {
                if *acks < 0 {
                    "all".to_owned()
                } else {
                    acks.to_string()
                }
            });
            details.push(format!("{:.1} records/s", writes.records_per_second));
            details.push(format!("{} per batch", size(batch_bytes as i64)));
            details.push(format!("acks={}", join(acks, "/")));
            details.push(format!("compression={}", join(&writes.compression, "/")));
        }

        if writes.is_transactional {
            details.push("transactional".to_owned());
        } else if writes.is_idempotent {
            details.push("idempotent".to_owned());
        }

        Self {
            application,
            role: "producer",
            bytes_per_second: writes.bytes_per_second,
            details: details.join(", "),
            errors: errors(&writes.errors, &writes.retries),
            last_seen_ms: writes.last_seen_ms,
        }
    }

    fn of_reads(application: &'a Application, reads: &Reads) -> Self {
        let mut details: Vec<String> = application
            .groups
            .iter()
            .map(|group| format!("group {group}"))
            .collect();
        details.extend(reads.isolation.iter().cloned());
        details.extend(reads.lag_max.map(|lag| format!("up to {lag} behind")));

        let role = if reads.is_share_group {
            "share consumer"
        } else {
            "consumer"
        };
        Self {
            application,
            role,
            bytes_per_second: reads.bytes_per_second,
            details: details.join(", "),
            errors: errors(&reads.errors, &reads.retries),
            last_seen_ms: reads.last_seen_ms,
        }
    }
}

/// Lists the errors with their counts, followed by those that clients retry.
fn errors(errors: &BTreeMap<String, u64>, retries: &BTreeMap<String, u64>) -> String {
    let errors = errors
        .iter()
        .map(|(name, count)| format!("{name} ({count})"));
    let retries = retries
        .iter()
        .map(|(name, count)| format!("{name} ({count}, retried)"));
    join(errors.chain(retries), ", ")
}

/// Lists the distinct client libraries and versions of the application's instances.
fn software(application: &Application) -> String {
    let distinct: BTreeSet<String> = application
        .instances
        .iter()
        .filter_map(|instance| instance.software.as_ref())
        .map(|(name, version)| format!("{name} {version}"))
        .collect();
    abbreviated(distinct.iter().map(String::as_str).collect())
}

fn topics<'a>(topics: impl Iterator<Item = &'a Option<String>>) -> String {
    let names = topics.map(|topic| topic.as_deref().unwrap_or(OTHER));
    abbreviated(names.collect())
}

/// Lists up to three names. Of more names, it lists the first two and counts the others.
fn abbreviated(names: Vec<&str>) -> String {
    match names.as_slice() {
        [] => "-".to_owned(),
        [first, second, others @ ..] if others.len() > 1 => {
            format!("{first}, {second} and {} more", others.len())
        }
        all => all.join(", "),
    }
}

fn rate(bytes_per_second: f64) -> String {
    size(bytes_per_second.ceil() as i64)
}

/// Formats the age of a timestamp, in the largest unit of which at least two have elapsed.
fn ago(time_ms: i64) -> String {
    // The timestamp is from a broker, whose clock may be ahead of this machine's.
    let seconds = now_ms().saturating_sub(time_ms).max(0) / 1000;
    match seconds {
        0..120 => format!("{seconds} s ago"),
        120..7200 => format!("{} min ago", seconds / 60),
        _ => format!("{} h ago", seconds / 3600),
    }
}
