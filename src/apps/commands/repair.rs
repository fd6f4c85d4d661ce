//! `ottla repair`: shows damaged records, and accepts the loss of those that no replica has.
//!
//! Brokers repair a damaged range of offsets from other replicas by themselves. The range is *lost*
//! if no replica has an intact copy. Consumers and followers stop there until the operator *accepts
//! the loss*, which drops the range. The *quarantine* of a log directory keeps the files that were
//! replaced in either case.

use clap::Args;
use ottla_client::Client;
use ottla_client::repairs::{DamageState, Offsets};
use ottla_client_operations::groups::duration_text;
use ottla_client_operations::repairs::{self, DamageReport, DamageRow, Selection, Unchecked};
use ottla_client_operations::sizes::bytes_text;

use super::connection::block_on;
use super::error::{fail_if_any, permission};
use super::output::{Output, Table, count};
use super::{CommandError, Confirm, Connection};

#[derive(Args)]
#[command(after_help = "\
Examples:
  ottla repair                              # damaged offsets and quarantined files on all brokers
  ottla repair orders --accept-loss         # drop the records that no replica has
  ottla repair orders -p 3 --accept-loss --dry-run

Brokers repair damaged records from other replicas by themselves. A range is 'repairing', \
                        'waiting' for an unreachable
replica or for disk space, or 'lost' if every replica is damaged there. Consumers and followers \
                        stop at a lost
range until you accept the loss, or restore the segment from a backup while the broker is stopped. \
                        The quarantine of each
log directory keeps the files that a repair, a recovery or an accepted loss has replaced.")]
pub struct Repair {
    /// Only these topics.
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Only this partition.
    #[arg(short, long, value_name = "NUMBER", requires = "topics")]
    partition: Option<i32>,
    /// Drop the lost records of the topics for good, so that consumers and followers continue after
    /// them.
    #[arg(long, requires = "topics")]
    accept_loss: bool,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    output: Output,
}

impl Repair {
    pub fn run(self) -> Result<(), CommandError> {
        block_on(async {
            let client = self.connection.connect().await?;
            let selection = Selection::new(&client, &self.topics, &[]).await?;
            self.check_partition(&selection)?;

            let mut report = repairs::damage(&client, &selection).await?;
            if let Some(partition) = self.partition {
                report
                    .damage
                    .retain(|row| row.offsets.partition == partition);
                report
                    .quarantine
                    .retain(|row| row.file.partition == partition);
            }

            if self.accept_loss {
                self.accept(&client, &selection, &report.damage).await?;
            } else {
                self.output.print(&report, || {
                    print_damage(&report.damage);
                    print_quarantine(&report);
                })?;
            }

            let failures = report_unchecked(&report.unchecked, &selection);
            fail_if_any(&failures)
        })
    }

    /// Describes the ACLs that the command requires.
    pub fn permissions(&self) -> String {
        if self.accept_loss {
            format!(
                "alter on cluster, and {}",
                permission("delete", "topic", &self.topics)
            )
        } else {
            "describe on cluster and on the topics".to_owned()
        }
    }

    /// Fails if one of the topics does not have the partition of `--partition`.
    fn check_partition(&self, selection: &Selection) -> Result<(), CommandError> {
        let Some(index) = self.partition else {
            return Ok(());
        };

        for topic in &selection.topics {
            if topic.partition(index).is_none() {
                return Err(CommandError::Usage(format!(
                    "topic {} has no partition {index}",
                    topic.name
                )));
            }
        }
        Ok(())
    }

    /// Drops the records that no replica has, after confirmation.
    async fn accept(
        &self,
        client: &Client,
        selection: &Selection,
        damage: &[DamageRow],
    ) -> Result<(), CommandError> {
        let lost = repairs::plan_losses(selection, damage);
        if lost.is_empty() && !damage.is_empty() {
            let message = "the damaged records are not lost yet: another replica may have them. \
                           Show them with: ottla repair";
            return Err(CommandError::Failed(message.to_owned()));
        }
        if lost.is_empty() {
            return self
                .output
                .print(&lost, || println!("No records are lost."));
        }

        let lines: Vec<String> = lost.iter().map(describe_loss).collect();
        if !self.confirm.ask(client, self.output, &lost, &lines)? {
            return Ok(());
        }

        repairs::accept_losses(client, &lost).await?;
        self.output.print(&lost, || {
            println!("dropped {}", count(lost.len(), "range"));
            if selection.brokers.len() > 1 {
                println!(
                    "Other replicas follow within 30 seconds, and may show the state 'lost' until \
                     then."
                );
            }
        })
    }
}

fn describe_loss(lost: &DamageRow) -> String {
    let offsets = &lost.offsets;
    let range = offsets_text(offsets);
    format!(
        "drop the records at offsets {range} of {}-{}",
        offsets.topic, offsets.partition
    )
}

fn print_damage(damage: &[DamageRow]) {
    if damage.is_empty() {
        return println!("No damaged records are known. Search for them with: ottla scrub");
    }

    Table::new(damage)
        .column("TOPIC", |row| &row.offsets.topic)
        .column("PARTITION", |row| row.offsets.partition)
        .column("BROKER", |row| row.broker)
        .column("OFFSETS", |row| offsets_text(&row.offsets))
        .column("STATE", |row| match row.state {
            DamageState::Repairing => "repairing",
            DamageState::Waiting => "waiting for an unreachable replica or for disk space",
            DamageState::Lost => "lost: no replica has an intact copy",
        })
        .print();

    if let Some(lost) = damage.iter().find(|row| row.state == DamageState::Lost) {
        let topic = &lost.offsets.topic;
        println!(
            "Restore the lost records from a backup while the broker is stopped, or drop them \
             with: ottla repair {topic} --accept-loss"
        );
    }
}

fn print_quarantine(report: &DamageReport) {
    if report.quarantine.is_empty() {
        return;
    }

    println!("\nFiles in the quarantine:");
    Table::new(&report.quarantine)
        .column("TOPIC", |row| &row.file.topic)
        .column("PARTITION", |row| row.file.partition)
        .column("BROKER", |row| row.broker)
        .column("REASON", |row| &row.file.reason)
        .column("AGE", |row| duration_text(row.file.age_ms))
        .column("SIZE", |row| bytes_text(row.file.size_bytes))
        .column("PATH", |row| &row.file.path)
        .print();

    if report.omitted_quarantine > 0 {
        println!(
            "Not shown: {}.",
            count(report.omitted_quarantine, "older file")
        );
    }
    println!(
        "The brokers delete these files later. To use one, see \"Restore a segment\" in \
         docs/operating/lost-records.md."
    );
}

/// Formats the first and the last offset.
pub fn offsets_text(offsets: &Offsets) -> String {
    format!("{}-{}", offsets.first_offset, offsets.last_offset)
}

/// Returns a failure for each broker that was not checked. Brokers of Apache Kafka only cause a
/// warning, unless there are no others.
pub fn report_unchecked(unchecked: &[Unchecked], selection: &Selection) -> Vec<String> {
    let unsupported = unchecked
        .iter()
        .filter(|unchecked| unchecked.is_unsupported);
    let has_ottla_broker = unsupported.count() < selection.brokers.len();

    let mut failures = Vec::new();
    for unchecked in unchecked {
        let message = format!(
            "failed to check broker {}: {}",
            unchecked.broker, unchecked.reason
        );
        if !unchecked.is_unsupported {
            failures.push(message);
        } else if has_ottla_broker {
            eprintln!("warning: {message}");
        } else {
            failures.push(format!("{message}. Use: ottla scrub TOPIC --compare"));
        }
    }
    failures
}
