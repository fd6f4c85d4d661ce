//! `ottla group seek`: moves a group to other offsets.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use ottla_base::TopicPartition;
use ottla_client::{
    Adjustment, Client, CommittedOffsets, GroupKind, GroupPosition, NewOffset, NewOffsets, OffsetAndEpoch,
    topic_names,
};
use serde::Serialize;

use super::group::{find, has_members};
use super::output::{Output, Table, count, or_dash};
use super::times::{check_offset, parse_time};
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
    /// New position: start, end, a time (UTC, or @MILLIS since 1970), a duration before now, an offset, or +N or -N
    /// records from the current one.
    #[arg(
        long,
        value_name = "POSITION",
        allow_hyphen_values = true,
        value_parser = position,
        required_unless_present = "from_file",
        conflicts_with = "from_file"
    )]
    to: Option<GroupPosition>,
    /// Only move the group in this topic or in some of its partitions. Can be repeated. Default: all topics with
    /// committed offsets.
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

/// New offset of the group in a partition.
#[derive(Serialize)]
struct Move {
    topic: String,
    partition: i32,
    old_offset: Option<i64>,
    new_offset: i64,
    /// Reason why this is not the requested offset.
    note: Option<String>,
}

fn position(text: &str) -> Result<GroupPosition, String> {
    let number = text.parse::<i64>();
    match (text, number) {
        ("start" | "earliest" | "beginning", _) => Ok(GroupPosition::Earliest),
        ("end" | "latest", _) => Ok(GroupPosition::Latest),
        (_, Ok(count)) if text.starts_with(['+', '-']) => Ok(GroupPosition::ShiftBy(count)),
        (_, Ok(offset)) => Ok(GroupPosition::Offset(offset)),
        _ => parse_time(text).map(GroupPosition::Time).map_err(|_| {
            "expected start, end, an offset, +N, -N, a duration such as 2h, or a time such as 2026-12-01T10:00".to_owned()
        }),
    }
}

impl Seek {
    pub async fn run(&self, client: &Client, output: Output) -> Result<(), CommandError> {
        let id = &self.group;
        // A group that does not exist is created with its first offsets.
        let group = match find(client, id).await {
            Ok(group) => Some(group),
            Err(error @ CommandError::Client(_)) => return Err(error),
            Err(_) => None,
        };
        if let Some(group) = &group
            && !group.members.is_empty()
        {
            return Err(has_members(group));
        }
        let is_share = group.is_some_and(|group| group.kind == GroupKind::Share);
        let committed = if is_share {
            share_offsets(client, id).await?
        } else {
            client.group_offsets(id).await?
        };
        let mut offsets = self.new_offsets(client, &committed).await?;
        if let Some(GroupPosition::Offset(offset)) = self.to {
            check_offset(offset, offsets.values().map(|new| new.offset))?;
        }
        offsets.retain(|partition, new| {
            committed
                .get(partition)
                .is_none_or(|old| old.offset != new.offset)
        });
        let moves: Vec<Move> = offsets
            .iter()
            .map(|offset| Move::new(offset, &committed))
            .collect();
        if moves.is_empty() {
            return output.print(&moves, || println!("group {id} is already at this position"));
        }
        if self.confirm.ask(client, output, &moves, &table(&moves))? {
            let moved: BTreeMap<TopicPartition, i64> = offsets
                .into_iter()
                .map(|(partition, new)| (partition, new.offset))
                .collect();
            if is_share {
                client.alter_share_offsets(id, &moved).await?;
            } else {
                client.commit_offsets(id, &moved).await?;
            }
            output.print(&moves, || {
                println!("moved group {id} in {}", count(moved.len(), "partition"));
            })?;
        }
        Ok(())
    }

    async fn new_offsets(
        &self,
        client: &Client,
        committed: &CommittedOffsets,
    ) -> Result<NewOffsets, CommandError> {
        let Some(position) = self.to else {
            let requested = read_offsets(self.from_file.as_deref().unwrap_or(Path::new("")))?;
            return Ok(client.within_log(&requested).await?);
        };
        let mut partitions = Vec::new();
        for topic in &self.topics {
            let (name, indexes) = match topic.split_once(':') {
                Some((name, indexes)) => (name, Some(indexes)),
                None => (topic.as_str(), None),
            };
            let described = client.topic(name).await;
            let described =
                described.map_err(|error| CommandError::Failed(format!("topic {name}: {error}")))?;
            let Some(indexes) = indexes else {
                partitions.extend(described.topic_partitions());
                continue;
            };
            for index in indexes.split(',') {
                let found = index.parse().ok().and_then(|index| described.partition(index));
                let missing = || CommandError::Usage(format!("topic {name} has no partition {index}"));
                partitions.push(TopicPartition::new(name, found.ok_or_else(missing)?.index));
            }
        }
        match position {
            _ if !self.topics.is_empty() => {}
            GroupPosition::ShiftBy(_) => partitions.extend(committed.keys().cloned()),
            _ => {
                // Partitions without a committed offset, such as new ones, are moved as well.
                let names = topic_names(committed.keys());
                for (_, topic) in client.retry(|| client.topics(&names)).await? {
                    partitions.extend(topic?.topic_partitions());
                }
            }
        }
        if partitions.is_empty() {
            return Err(CommandError::Usage(format!(
                "group {} has no committed offsets. Name the topics with --topic",
                self.group
            )));
        }
        let offsets = client.group_position(position, &partitions, committed).await?;
        match partitions
            .iter()
            .find(|partition| !offsets.contains_key(partition))
        {
            Some(partition) => Err(CommandError::Usage(format!(
                "group {} has no committed offset in {partition}, from which it could be moved",
                self.group
            ))),
            None => Ok(offsets),
        }
    }
}

/// Returns the start offsets of a share group.
pub async fn share_offsets(client: &Client, group: &str) -> Result<CommittedOffsets, CommandError> {
    let offsets = client.share_offsets(group).await?.into_iter();
    let offsets = offsets.filter_map(|(partition, offset)| {
        let offset = offset.ok()?;
        let committed = OffsetAndEpoch {
            offset: offset.start?,
            leader_epoch: offset.leader_epoch,
        };
        Some((partition, committed))
    });
    Ok(offsets.collect())
}

impl Move {
    fn new((partition, new): (&TopicPartition, &NewOffset), committed: &CommittedOffsets) -> Self {
        Self {
            topic: partition.topic.to_string(),
            partition: partition.partition,
            old_offset: committed.get(partition).map(|committed| committed.offset),
            new_offset: new.offset,
            note: new.adjustment.as_ref().map(note),
        }
    }
}

/// Shows the old and the new offsets.
fn table(moves: &[Move]) -> Vec<String> {
    let mut table = Table::new(moves)
        .column("TOPIC", |row| &row.topic)
        .column("PARTITION", |row| row.partition)
        .column("OLD", |row| or_dash(row.old_offset))
        .column("NEW", |row| row.new_offset)
        .column("CHANGE", |row| {
            or_dash(row.old_offset.map(|old| format!("{:+}", row.new_offset - old)))
        });
    if moves.iter().any(|row| row.note.is_some()) {
        table = table.column("NOTE", |row| row.note.as_deref().unwrap_or_default());
    }
    table.lines()
}

fn note(adjustment: &Adjustment) -> String {
    match adjustment {
        Adjustment::BeforeStart(requested) => format!("{requested} is before the start of the log"),
        Adjustment::AfterEnd(requested) => format!("{requested} is after the end of the log"),
        Adjustment::NoLaterRecord => "no later record".to_owned(),
    }
}

fn read_offsets(file: &Path) -> Result<BTreeMap<TopicPartition, i64>, CommandError> {
    let text = std::fs::read_to_string(file)
        .map_err(|error| CommandError::Usage(format!("{}: {error}", file.display())))?;
    let mut offsets = BTreeMap::new();
    for (index, line) in text
        .lines()
        .enumerate()
        .filter(|(_, line)| !line.trim().is_empty())
    {
        let cells: Vec<&str> = line
            .split(',')
            .map(|cell| cell.trim().trim_matches('"'))
            .collect();
        let parsed = match &cells[..] {
            [topic, partition, offset] => {
                partition
                    .parse()
                    .ok()
                    .zip(offset.parse().ok())
                    .map(|(partition, offset)| {
                        offsets.insert(TopicPartition::new(*topic, partition), offset);
                    })
            }
            _ => None,
        };
        if parsed.is_none() {
            let location = format!("{}:{}", file.display(), index + 1);
            return Err(CommandError::Usage(format!(
                "{location}: expected TOPIC,PARTITION,OFFSET but found '{line}'"
            )));
        }
    }
    Ok(offsets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_parsed() {
        assert_eq!(position("start"), Ok(GroupPosition::Earliest));
        assert_eq!(position("1200"), Ok(GroupPosition::Offset(1200)));
        assert_eq!(position("+10"), Ok(GroupPosition::ShiftBy(10)));
        assert_eq!(position("-10"), Ok(GroupPosition::ShiftBy(-10)));
        assert!(matches!(position("2h"), Ok(GroupPosition::Time(_))));
        assert!(position("soon").is_err());
    }
}
