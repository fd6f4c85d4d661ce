//! `ottla group seek`: resets the offsets of a group.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use ottla_base::TopicPartition;
use ottla_client::{Client, GroupPosition};
use ottla_client_operations::seek::{Move, SeekPlan, Target};

use super::output::{Output, Table, count, or_dash};
use super::times::{parse_time, reject_timestamp_as_offset};
use super::{CommandError, Confirm};

const EXAMPLES: &str = "\
Examples:
  ottla group seek billing --to end                      skip all records
  ottla group seek billing --to 2h                       read the last two hours again
  ottla group seek billing --to 2026-12-01T10:00         from this time (UTC)
  ottla group seek billing --to -10 --topic orders:0,2   ten records back in two partitions
  ottla group seek billing --to 1200 --topic orders:0    to offset 1200
  ottla group seek billing --from-file offsets.csv       lines of TOPIC,PARTITION,OFFSET";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct Seek {
    /// Group to move.
    pub group: String,
    /// New position: start, end, a time (UTC, or @MILLIS since 1970), a duration before now, an
    /// offset, or +N or -N records from the current one.
    #[arg(
        long,
        value_name = "POSITION",
        allow_hyphen_values = true,
        value_parser = parse_position,
        required_unless_present = "from_file",
        conflicts_with = "from_file"
    )]
    to: Option<GroupPosition>,
    /// Only move the group in this topic or in some of its partitions. Can be repeated. Default:
    /// all topics with committed offsets.
    #[arg(
        short,
        long = "topic",
        value_name = "TOPIC[:PARTITION,...]",
        conflicts_with = "from_file"
    )]
    topics: Vec<String>,
    /// File with the new offsets, one partition per line: TOPIC,PARTITION,OFFSET.
    #[arg(long, value_name = "FILE")]
    from_file: Option<PathBuf>,
    #[command(flatten)]
    confirm: Confirm,
}

fn parse_position(text: &str) -> Result<GroupPosition, String> {
    let number = text.parse::<i64>();
    match (text, number) {
        ("start" | "earliest" | "beginning", _) => Ok(GroupPosition::Earliest),
        ("end" | "latest", _) => Ok(GroupPosition::Latest),
        (_, Ok(count)) if text.starts_with(['+', '-']) => Ok(GroupPosition::ShiftBy(count)),
        (_, Ok(offset)) => Ok(GroupPosition::Offset(offset)),
        _ => parse_time(text).map(GroupPosition::Time).map_err(|_| {
            "expected start, end, an offset, +N, -N, a duration such as 2h, or a time such as \
             2026-12-01T10:00"
                .to_owned()
        }),
    }
}

impl Seek {
    pub async fn run(&self, client: &Client, output: Output) -> Result<(), CommandError> {
        let id = &self.group;
        let target = match self.to {
            Some(position) => Target::Position {
                position,
                topics: self.topics.clone(),
            },
            None => {
                // clap requires `--from-file` if `--to` is missing.
                let file = self.from_file.as_deref().unwrap_or(Path::new(""));
                Target::Offsets(read_offsets(file)?)
            }
        };

        let plan = SeekPlan::new(client, id, &target).await?;
        // Catch a Unix timestamp that lacks its `@`, and was therefore parsed as an offset.
        if let Some(GroupPosition::Offset(offset)) = self.to {
            reject_timestamp_as_offset(offset, plan.largest_offset)?;
        }

        let moves = &plan.moves;
        if moves.is_empty() {
            return output.print(moves, || println!("group {id} is already at this position"));
        }
        if !self.confirm.ask(client, output, moves, &table(moves))? {
            return Ok(());
        }

        plan.apply(client).await?;
        output.print(moves, || {
            println!("moved group {id} in {}", count(moves.len(), "partition"));
        })
    }
}

/// Formats the old and the new offsets as table lines.
fn table(moves: &[Move]) -> Vec<String> {
    let mut table = Table::new(moves)
        .column("TOPIC", |row| &row.topic)
        .column("PARTITION", |row| row.partition)
        .column("OLD", |row| or_dash(row.old_offset))
        .column("NEW", |row| row.new_offset)
        .column("CHANGE", |row| {
            let change = row.old_offset.map(|old| row.new_offset - old);
            or_dash(change.map(|change| format!("{change:+}")))
        });

    if moves.iter().any(|row| row.note.is_some()) {
        table = table.column("NOTE", |row| row.note.as_deref().unwrap_or_default());
    }
    table.lines()
}

/// Reads the file of `--from-file`. Empty lines are skipped.
fn read_offsets(file: &Path) -> Result<BTreeMap<TopicPartition, i64>, CommandError> {
    let text = std::fs::read_to_string(file)
        .map_err(|error| CommandError::Usage(format!("{}: {error}", file.display())))?;

    let mut offsets = BTreeMap::new();
    for (index, line) in text.lines().enumerate() {
        if line.trim().is_empty() {
            continue;
        }

        let Some((partition, offset)) = parse_offset_line(line) else {
            let location = format!("{}:{}", file.display(), index + 1);
            return Err(CommandError::Usage(format!(
                "{location}: expected TOPIC,PARTITION,OFFSET but found '{line}'"
            )));
        };
        offsets.insert(partition, offset);
    }
    Ok(offsets)
}

/// Parses `TOPIC,PARTITION,OFFSET`. The cells may be quoted.
fn parse_offset_line(line: &str) -> Option<(TopicPartition, i64)> {
    let cells: Vec<&str> = line
        .split(',')
        .map(|cell| cell.trim().trim_matches('"'))
        .collect();
    let [topic, partition, offset] = cells[..] else {
        return None;
    };

    let partition = partition.parse().ok()?;
    let offset = offset.parse().ok()?;
    Some((TopicPartition::new(topic, partition), offset))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_parsed() {
        assert_eq!(parse_position("start"), Ok(GroupPosition::Earliest));
        assert_eq!(parse_position("1200"), Ok(GroupPosition::Offset(1200)));
        assert_eq!(parse_position("+10"), Ok(GroupPosition::ShiftBy(10)));
        assert_eq!(parse_position("-10"), Ok(GroupPosition::ShiftBy(-10)));
        assert!(matches!(parse_position("2h"), Ok(GroupPosition::Time(_))));
        assert!(parse_position("soon").is_err());
    }
}
