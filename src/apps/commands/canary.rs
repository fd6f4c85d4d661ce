//! `ottla canary`: tries one Ottla broker in a cluster of Apache Kafka.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use ottla_client::{Client, join, terminal};
use ottla_client_operations::canary::report::{Options, Report};
use ottla_client_operations::canary::usage::Usage;
use ottla_client_operations::canary::{self, Role};
use ottla_client_operations::groups::duration_text;
use ottla_client_operations::sizes::size;
use ottla_config::Address;

use super::connection::Verbs;
use super::error::fail_if_any;
use super::output::{Output, Table, count, or_dash};
use super::times::{parse_seconds, wait_time};
use super::topic::selection;
use super::{CommandError, Confirm, balance, reassign, scrub};

pub const EXAMPLES: &str = "\
Examples, for an additional Ottla broker with the id 4:
  ottla canary follow 4 orders clicks --throttle 20MiB
  ottla canary report 4 --metrics-port 7071
  ottla canary lead 4 orders
  ottla canary follow 4 orders     the way back from leading
  ottla canary leave 4 orders      the way back from following

docs/operating/canary.md has all stages.";

#[derive(Subcommand)]
pub enum Verb {
    /// Give the canary an additional replica of topics, as a follower. Ends its leadership.
    Follow {
        #[command(flatten)]
        target: Target,
        /// Maximum rate of the copies for each broker, such as 50MiB.
        #[arg(long, value_name = "BYTES_PER_SECOND", value_parser = balance::parse_rate)]
        throttle: Option<u64>,
    },
    /// Make the canary the leader of topics that it follows.
    Lead(Target),
    /// Remove the additional replicas of topics from the canary, even if it is not running.
    Leave(Target),
    /// Check the canary, and compare it with the other brokers. The exit code is 1 for a problem.
    #[command(after_help = "\
A problem is a replica that differs, is not in the ISR, has left it or cannot be compared, a \
crash, and a client that the
canary has refused. The figures from the metrics do not affect the exit code.")]
    Report(ReportOptions),
}

#[derive(Args)]
pub struct Target {
    /// Id of the Ottla broker.
    #[arg(value_name = "ID")]
    id: i32,
    /// Names of the topics.
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    #[command(flatten)]
    confirm: Confirm,
}

#[derive(Args)]
pub struct ReportOptions {
    /// Id of the Ottla broker.
    #[arg(value_name = "ID")]
    id: i32,
    /// Topics whose records are compared. Default: all that the canary has. This machine fetches
    /// them from each replica.
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Compare no records.
    #[arg(long, conflicts_with = "topics")]
    no_compare: bool,
    /// Report only the ISR removals and refusals of this period, such as 24h. Fails if the canary
    /// has started within it. Default: since its start.
    #[arg(long, value_name = "DURATION", value_parser = wait_time)]
    since: Option<Duration>,
    /// Read the Prometheus metrics of each broker from this port of its host.
    #[arg(long, value_name = "PORT")]
    metrics_port: Option<u16>,
    /// Read the metrics of a broker from this URL instead. Can be repeated.
    #[arg(long, value_name = "ID=URL", value_parser = parse_metrics_url)]
    metrics: Vec<(i32, String)>,
    /// Time between the two readings of the metrics.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_seconds)]
    duration: Duration,
}

impl Verb {
    /// Describes the ACLs that the verb requires.
    pub fn permissions(&self) -> &'static str {
        match self {
            Self::Report(_) => "describe on cluster; read and describe-configs on the topics",
            _ => {
                "describe and alter on cluster; describe and describe-configs on the topics; for \
                 --throttle, also alter-configs on cluster and on all topics"
            }
        }
    }
}

impl Verbs for Verb {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        let (target, role, throttle) = match self {
            Self::Follow { target, throttle } => (target, Role::Follower, throttle),
            Self::Lead(target) => (target, Role::Leader, None),
            Self::Leave(target) => (target, Role::Absent, None),
            Self::Report(report) => return report.run(client, output).await,
        };
        target.assign(client, output, role, throttle).await
    }
}

impl Target {
    /// Gives the canary its role in the topics, and waits until it has it.
    async fn assign(
        self,
        client: &Client,
        output: Output,
        role: Role,
        throttle: Option<u64>,
    ) -> Result<(), CommandError> {
        let topics = selection::find(client, &self.topics).await?;
        let change = canary::plan(client, self.id, role, &topics).await?;
        if !reassign::move_and_wait(client, output, &change, throttle, self.confirm).await? {
            return Ok(());
        }

        canary::end_moves(client, self.id, role, &self.topics).await?;
        canary::settle(client, self.id, role, &topics).await?;
        if role == Role::Absent {
            reassign::remove_throttles(client).await?;
        }

        let state = match role {
            Role::Follower => "follows",
            Role::Leader => "leads",
            Role::Absent => "has no replica of",
        };
        output.print(&change.moves, || {
            println!("broker {} {state} {}", self.id, self.topics.join(", "));
        })
    }
}

impl ReportOptions {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        let options = Options {
            canary: self.id,
            period: self.since,
            metrics: self.metrics_urls(client).await,
            measurement: self.duration,
            compared_topics: (!self.no_compare).then_some(self.topics),
        };
        if !options.metrics.is_empty() {
            let seconds = options.measurement.as_secs_f32();
            eprintln!("measuring for {seconds} s");
        }

        let report = Report::read(client, &options).await?;
        output.print(&report, || print_report(&report))?;
        fail_if_any(&report.problems)
    }

    async fn metrics_urls(&self, client: &Client) -> BTreeMap<i32, String> {
        let mut urls = BTreeMap::new();
        if let Some(port) = self.metrics_port {
            for (id, node) in &client.current_cluster().await.nodes {
                let host = node.address.host.clone();
                urls.insert(*id, format!("http://{}/metrics", Address { host, port }));
            }
        }

        urls.extend(self.metrics.iter().cloned());
        urls
    }
}

fn parse_metrics_url(text: &str) -> Result<(i32, String), &'static str> {
    text.split_once('=')
        .filter(|(_, url)| url.starts_with("http://") || url.starts_with("https://"))
        .and_then(|(id, url)| Some((id.parse().ok()?, url.to_owned())))
        .ok_or("expected ID=URL, as in 1=http://broker-1:7071/metrics")
}

fn print_report(report: &Report) {
    println!(
        "Broker {} has run Ottla {} for {}. It has {}, and leads {} of them.",
        report.broker,
        terminal::name(&report.version),
        duration_text(report.uptime_ms),
        count(report.replicas, "replica"),
        report.leaders
    );
    println!(
        "Replicas outside the ISR: {}. Removals from an ISR since the start: {}.",
        report.out_of_sync.len(),
        report.isr_removals
    );
    if let Some(comparison) = &report.comparison
        && report.replicas > 0
    {
        scrub::print_comparison(comparison);
    }
    print_refusals(report);

    if !report.usage.is_empty() {
        println!();
        print_usage(report.broker, &report.usage);
    }

    println!();
    for gap in &report.not_compared {
        println!("Not compared: {}.", terminal::name(gap));
    }
    if report.problems.is_empty() {
        println!("No problems found.");
    }
}

fn print_refusals(report: &Report) {
    if report.refusals.is_empty() {
        return println!("It has refused no client.");
    }

    println!("It has refused these clients:");
    Table::new(&report.refusals)
        .column("COUNT", |row| row.count)
        .column("HOST", |row| row.client.host)
        .column("PRINCIPAL", |row| or_dash(row.client.principal.as_ref()))
        .column("CLIENT ID", |row| or_dash(row.client.client_id.as_ref()))
        .column("CAUSE", |row| &row.cause)
        .print();
}

fn print_usage(canary: i32, usage: &[Usage]) {
    let bytes = |bytes: Option<f64>| or_dash(bytes.map(|bytes| size(bytes.round() as i64)));
    let decimal = |value: Option<f64>| or_dash(value.map(|value| format!("{value:.1}")));

    Table::new(usage)
        .column("BROKER", |row| match row.broker {
            id if id == canary => format!("{id} (canary)"),
            id => id.to_string(),
        })
        .column("PRODUCED/S", |row| bytes(row.produced_bytes_per_s))
        .column("CONSUMED/S", |row| bytes(row.consumed_bytes_per_s))
        .column("REPLICATED/S", |row| bytes(row.replicated_bytes_per_s))
        .column("PRODUCE P99 MS", |row| decimal(row.produce_p99_ms))
        .column("CPU %", |row| decimal(row.cpu_percent))
        .column("CPU MS/MIB", |row| decimal(row.cpu_ms_per_mib))
        .column("MEMORY", |row| bytes(row.resident_bytes))
        .column("ERRORS", |row| or_dash(row.errors.as_ref().map(errors)))
        .print();
}

fn errors(counts: &BTreeMap<String, u64>) -> String {
    if counts.is_empty() {
        return "none".to_owned();
    }
    let counts = counts.iter().map(|(name, n)| format!("{name} ({n})"));
    join(counts, ", ")
}
