//! `ottla scrub`: verifies the replicas on the disks of the brokers, or compares them with each
//! other.
//!
//! In a *scrub*, each broker reads its own replicas, verifies them, and reports each problem as a
//! *finding*. In a *comparison*, this command fetches all replicas of a partition and looks for
//! differences.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::Args;
use ottla_client::Client;
use ottla_client_operations::repairs::{self, ScrubReport, Selection};
use ottla_client_operations::replica_comparison::{self, Comparison, DifferenceKind};
use ottla_client_operations::sizes::bytes_text;

use super::connection::block_on;
use super::error::{fail_if_any, permission};
use super::output::{Output, Table, count, ids};
use super::repair::{offsets_text, report_unchecked};
use super::{CommandError, Connection};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The finding that is no failure, because all replicas of a topic that was once compacted have
/// gaps.
const OFFSET_GAP: &str = "offset_gap";

#[derive(Args)]
#[command(after_help = "\
Examples:
  ottla scrub                        # all replicas on all brokers
  ottla scrub orders --broker 2
  ottla scrub orders --compare       # also works with brokers of Apache Kafka

The brokers read the replicas from their disks, verify checksums, offsets, leader epochs and \
                        indexes, and repair what
they find. They continue after Ctrl-C, until they are done or another scrub starts. The exit code \
                        is 1 if there is
damage or a difference, or if a replica cannot be checked.")]
pub struct Scrub {
    /// Topics to check. Default: all.
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Only the replicas on these brokers.
    #[arg(
        id = "broker_ids",
        long = "broker",
        value_name = "ID",
        value_delimiter = ','
    )]
    brokers: Vec<i32>,
    /// Fetch the records of all replicas to this machine and compare them. Changes nothing.
    #[arg(long, requires = "topics", conflicts_with = "broker_ids")]
    compare: bool,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    output: Output,
}

impl Scrub {
    pub fn run(self) -> Result<(), CommandError> {
        block_on(async {
            let client = self.connection.connect().await?;
            let selection = Selection::new(&client, &self.topics, &self.brokers).await?;

            if self.compare {
                self.compare(&client, &selection).await
            } else {
                self.scrub(&client, &selection).await
            }
        })
    }

    /// Describes the ACLs that the command requires.
    pub fn permissions(&self) -> String {
        if self.compare {
            permission("read and describe-configs", "topic", &self.topics)
        } else {
            "alter on cluster, and describe on the topics".to_owned()
        }
    }

    /// Lets the brokers verify their replicas. Fails if they find damage or cannot be checked.
    async fn scrub(&self, client: &Client, selection: &Selection) -> Result<(), CommandError> {
        // The scrubs of all brokers share the callback, so it cannot borrow the progress mutably.
        let progress = RefCell::new(ScrubProgress::new());
        let on_progress = |broker, read_bytes| progress.borrow_mut().report(broker, read_bytes);

        let report = repairs::scrub(client, selection, on_progress).await?;
        self.output.print(&report, || print_report(&report))?;

        let mut failures = report_unchecked(&report.unchecked, selection);
        let damaged = report
            .findings
            .iter()
            .filter(|finding| finding.kind != OFFSET_GAP)
            .count();
        // Brokers report a limited number of findings. The kinds of the others are unknown, so they
        // all count.
        let problems = damaged + usize::try_from(report.omitted_findings).unwrap_or(0);
        if problems > 0 {
            failures.push(format!("the scrub found {}", count(problems, "problem")));
        }
        fail_if_any(&failures)
    }

    /// Fetches and compares the replicas. Fails if they differ or cannot be fetched.
    async fn compare(&self, client: &Client, selection: &Selection) -> Result<(), CommandError> {
        let comparison = replica_comparison::compare(client, &selection.topics).await?;
        self.output
            .print(&comparison, || print_comparison(&comparison))?;

        let mut failures: Vec<String> = comparison
            .unchecked
            .iter()
            .map(|unchecked| format!("failed to compare {unchecked}"))
            .collect();
        if !comparison.differences.is_empty() {
            let differences = count(comparison.differences.len(), "difference");
            failures.push(format!("the replicas have {differences}"));
        }
        fail_if_any(&failures)
    }
}

/// The bytes that the brokers have read so far.
struct ScrubProgress {
    read_bytes_by_broker: BTreeMap<i32, u64>,
    printed_at: Instant,
}

impl ScrubProgress {
    fn new() -> Self {
        Self {
            read_bytes_by_broker: BTreeMap::new(),
            printed_at: Instant::now(),
        }
    }

    /// Records the progress of a broker, and prints the total once per [`PROGRESS_INTERVAL`].
    fn report(&mut self, broker: i32, read_bytes: u64) {
        self.read_bytes_by_broker.insert(broker, read_bytes);

        if self.printed_at.elapsed() >= PROGRESS_INTERVAL {
            self.printed_at = Instant::now();
            let total_bytes = self.read_bytes_by_broker.values().sum();
            eprintln!("scrubbing: {} read", bytes_text(total_bytes));
        }
    }
}

fn print_report(report: &ScrubReport) {
    let replicas = count(usize::try_from(report.replicas).unwrap_or(0), "replica");
    let brokers = count(report.brokers, "broker");
    let read = bytes_text(report.read_bytes);
    if report.brokers == 0 {
        return println!("No broker has scrubbed its replicas.");
    }
    if report.findings.is_empty() && report.omitted_findings == 0 {
        return println!("Scrubbed {replicas} on {brokers} ({read}), and found no damage.");
    }

    println!("Scrubbed {replicas} on {brokers} ({read}).");
    Table::new(&report.findings)
        .column("TOPIC", |row| &row.offsets.topic)
        .column("PARTITION", |row| row.offsets.partition)
        .column("BROKER", |row| row.broker)
        .column("OFFSETS", |row| offsets_text(&row.offsets))
        .column("FINDING", |row| row.kind.replace('_', " "))
        .print();
    if report.omitted_findings > 0 {
        println!(
            "The logs of the brokers list {} more.",
            report.omitted_findings
        );
    }

    println!("The brokers repair these segments. Show what remains with: ottla repair");
    if report
        .findings
        .iter()
        .any(|finding| finding.kind == OFFSET_GAP)
    {
        println!(
            "An offset gap is filled if another replica has the records. A topic that was once \
             compacted keeps its gaps."
        );
    }
}

pub fn print_comparison(comparison: &Comparison) {
    let partitions = count(comparison.partitions, "partition");
    let read = bytes_text(comparison.read_bytes);

    if comparison.partitions == 0 {
        return println!(
            "There is nothing to compare, because no partition has more than one replica."
        );
    }
    if comparison.differences.is_empty() && !comparison.unchecked.is_empty() {
        return println!(
            "Compared only parts of {partitions} ({read}), and found no difference in them."
        );
    }
    if comparison.differences.is_empty() {
        return println!(
            "Compared the replicas of {partitions} ({read}), and found no difference."
        );
    }

    println!("Compared the replicas of {partitions} ({read}).");
    Table::new(&comparison.differences)
        .column("TOPIC", |row| &row.offsets.topic)
        .column("PARTITION", |row| row.offsets.partition)
        .column("BROKERS", |row| ids(&row.brokers))
        .column("OFFSETS", |row| offsets_text(&row.offsets))
        .column("DIFFERENCE", |row| match row.kind {
            DifferenceKind::Missing => "missing records",
            DifferenceKind::LeaderEpoch => "other leader epoch",
            DifferenceKind::Records => "other records",
            DifferenceKind::Damaged => "damaged batch",
        })
        .print();

    println!(
        "Run 'ottla scrub TOPIC' and compare again: Ottla's brokers repair damaged batches, wrong \
         leader epochs, and gaps in\ntopics without compaction. If a difference remains, decide \
         which replica is right, and replace the others.\nSee \"Fix a difference\" in \
         docs/operating/scrubbing.md."
    );
}
