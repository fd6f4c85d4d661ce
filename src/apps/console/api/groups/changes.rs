//! Changes to groups: reset offsets, skip one record, delete offsets, delete the group.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text. `FOLLOWS_TRAFFIC` marks a change whose preview varies with the traffic, so it
//! may differ from the one that the user has seen.

use ottla_api::authorizer::Operation::{self, Delete, Describe, Read};
use ottla_api::authorizer::Resource;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::{Client, GroupPosition, count};
use ottla_client_operations::OperationError;
use ottla_client_operations::groups::GroupView;
use ottla_client_operations::seek::{Move, SeekPlan, Target};
use serde::Deserialize;

use super::details::describe;
use crate::api::topics::find;
use crate::error::{Code, Error, sentence};
use crate::json::Long;
use crate::router::{Access, Call, Change, Difference, Preview, Route, command};

pub(super) fn routes() -> Vec<Route> {
    let changes = [
        Route::change::<ResetOffsets>(),
        Route::change::<SkipRecord>(),
        Route::change::<DeleteOffsets>(),
        Route::change::<DeleteGroup>(),
    ];
    changes.into_iter().flatten().collect()
}

/// Requires an operation on the group. A Kafka client also needs Describe on it, to find its
/// coordinator.
fn on_group<C: 'static>(operation: Operation, group: fn(&C) -> &str) -> Access<C> {
    let describe = Access::requires(Describe, Resource::Group, group);
    Access::requires(operation, Resource::Group, group).and(describe)
}

/// Describes a group that exists and has no members.
async fn describe_empty(call: &Call, client: &Client, id: &str) -> Result<GroupView, Error> {
    let view = describe(call, client, id).await?;
    if !view.members.is_empty() {
        let message = format!(
            "Group {id} has {}. Stop its consumers first.",
            count(view.members.len(), "member")
        );
        return Err(Error::new(Code::Conflict, message));
    }
    Ok(view)
}

fn offset_name(topic: &str, partition: i32) -> String {
    format!("offset in {topic}-{partition}")
}

fn differences(plan: &SeekPlan) -> Vec<Difference> {
    let difference = |moved: &Move| Difference {
        name: offset_name(&moved.topic, moved.partition),
        old: moved.old_offset.map(|offset| offset.to_string()),
        new: Some(moved.new_offset.to_string()),
    };
    plan.moves.iter().map(difference).collect()
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct ResetOffsets {
    group: String,
    /// `None` for all topics of the group that the user may describe.
    topic: Option<String>,
    /// `None` for all partitions.
    partition: Option<i32>,
    to: To,
}

#[derive(Clone, Copy, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum To {
    Start,
    End,
    TimeMs(Long),
    Offset(Long),
    Shift(Long),
}

impl To {
    /// Returns the position, and its value for the option `--to`.
    fn position(self) -> Result<(GroupPosition, String), Error> {
        Ok(match self {
            // ListOffsets would take a negative time for a special offset, such as the end.
            Self::TimeMs(Long(..0)) => {
                return Err(Error::invalid("The time must not be before 1970."));
            }
            Self::Offset(Long(..0)) => {
                return Err(Error::invalid("The offset must not be negative."));
            }

            Self::Start => (GroupPosition::Earliest, "start".to_owned()),
            Self::End => (GroupPosition::Latest, "end".to_owned()),
            Self::TimeMs(Long(time_ms)) => (GroupPosition::Time(time_ms), format!("@{time_ms}")),
            Self::Offset(Long(offset)) => (GroupPosition::Offset(offset), offset.to_string()),
            Self::Shift(Long(records)) => (GroupPosition::ShiftBy(records), format!("{records:+}")),
        })
    }
}

impl ResetOffsets {
    /// Checks the permissions on the topics, and returns them as `TOPIC[:PARTITION,...]`. The list
    /// is never empty, because an empty one would also select the topics that are hidden from the
    /// user.
    fn selection(&self, call: &Call, view: &GroupView) -> Result<Vec<String>, Error> {
        let topics = match (&self.topic, self.partition) {
            (Some(topic), _) => vec![topic.as_str()],
            (None, None) => view.topics().into_iter().collect(),
            (None, Some(_)) => return Err(Error::invalid("A partition needs a topic.")),
        };

        let mut selection = Vec::new();
        for topic in topics {
            call.require(Describe, Resource::Topic, topic)?;
            call.require(Read, Resource::Topic, topic)?;

            // `find` fails for an unknown topic. This also rejects a name with a colon, whose end
            // would be parsed as a list of partitions.
            let partition_count = find(&call.ctx.image(), topic)?.partitions.len();
            selection.push(self.select_partitions(view, topic, partition_count));
        }

        if selection.is_empty() {
            return Err(OperationError::NoCommittedOffsets(self.group.clone()).into());
        }
        Ok(selection)
    }

    /// Returns the `TOPIC[:PARTITION,...]` of one topic.
    fn select_partitions(&self, view: &GroupView, topic: &str, partition_count: usize) -> String {
        if let Some(partition) = self.partition {
            return format!("{topic}:{partition}");
        }

        if !matches!(self.to, To::Shift(_)) {
            return topic.to_owned();
        }

        // A shift is relative to the committed offset, so it leaves out the partitions without one.
        let committed: Vec<String> = view
            .partitions
            .iter()
            .filter(|partition| partition.topic == topic && partition.offset.is_some())
            .map(|partition| partition.partition.to_string())
            .collect();
        let is_partly_committed = !committed.is_empty() && committed.len() < partition_count;
        if is_partly_committed {
            format!("{topic}:{}", committed.join(","))
        } else {
            topic.to_owned()
        }
    }
}

impl Change for ResetOffsets {
    const NAME: &'static str = "reset-offsets";
    const SUMMARY: &'static str = "Move a group to other offsets";
    const FOLLOWS_TRAFFIC: bool = true;
    type Plan = SeekPlan;

    fn access() -> Access<Self> {
        on_group::<Self>(Read, |change| &change.group)
            .and(Access::filtered_by(Describe, Resource::Topic))
            .and(Access::filtered_by(Read, Resource::Topic))
    }

    fn resource(&self) -> String {
        format!("group/{}", self.group)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, SeekPlan), Error> {
        let client = call.client().await?;
        let (position, to) = self.to.position()?;
        let view = describe_empty(call, &client, &self.group).await?;
        let topics = self.selection(call, &view)?;

        let mut options = vec![format!("--to={to}")];
        options.extend(topics.iter().map(|topic| format!("--topic={topic}")));

        let target = Target::Position { position, topics };
        let plan = SeekPlan::new(&client, &self.group, &target).await?;

        let preview = Preview {
            summary: format!("Reset the offsets of group {}", self.group),
            differences: differences(&plan),
            consequences: consequences(&plan.moves),
            command: command("group seek", &self.group, &options),
            confirm: None,
        };
        Ok((preview, plan))
    }

    async fn apply(&self, call: &Call, plan: SeekPlan) -> Result<(), Error> {
        commit(call, &plan).await
    }
}

fn consequences(moves: &[Move]) -> Vec<String> {
    if moves.is_empty() {
        return vec!["The group is already at this position.".to_owned()];
    }

    let mut consequences = Vec::new();
    if let Some(records) = total_records(moves, |moved| moved.read_again) {
        consequences.push(format!("The group reads up to {records} again."));
    }
    if let Some(records) = total_records(moves, |moved| moved.skipped) {
        consequences.push(format!(
            "The group skips up to {records} that it has not read."
        ));
    }
    consequences.extend(adjustment(moves));
    consequences
}

/// Sums a number of records over all moves, as in `3 records`. Returns `None` if there are none.
fn total_records(moves: &[Move], records: fn(&Move) -> Option<i64>) -> Option<String> {
    let sum = moves
        .iter()
        .filter_map(records)
        .fold(0, i64::saturating_add);
    (sum > 0).then(|| count(sum as usize, "record"))
}

/// Describes the partitions in which the group moves to another offset than the requested one.
fn adjustment(moves: &[Move]) -> Option<String> {
    // A move has a note if its offset was adjusted. Only the first one is described in full.
    let adjusted: Vec<&Move> = moves.iter().filter(|moved| moved.note.is_some()).collect();
    let (first, rest) = adjusted.split_first()?;

    let topic = &first.topic;
    let partition = first.partition;
    let note = first.note.as_ref()?;
    let others = if rest.is_empty() {
        String::new()
    } else {
        format!(" and {}", count(rest.len(), "other partition"))
    };
    Some(sentence(&format!(
        "the group moves to the nearest offset in {topic}-{partition}{others}: {note}"
    )))
}

/// Commits the offsets of a plan. The coordinator refuses them if the group has gained a member
/// since the preview.
async fn commit(call: &Call, plan: &SeekPlan) -> Result<(), Error> {
    let client = call.client().await?;
    let committed = plan.apply(&client).await;
    committed.map_err(|error| match error.code() {
        Some(ErrorCode::UnknownMemberId) => Error::new(
            Code::Conflict,
            "A consumer has joined the group. Stop it first.",
        ),
        _ => error.into(),
    })
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct SkipRecord {
    group: String,
    topic: String,
    partition: i32,
    /// Offset of the first unread record, so that a repeated request does not skip another record.
    offset: Long,
}

impl Change for SkipRecord {
    const NAME: &'static str = "skip-record";
    const SUMMARY: &'static str = "Move a group past its first unread record in a partition";
    type Plan = SeekPlan;

    fn access() -> Access<Self> {
        let on_topic = |operation| {
            Access::<Self>::requires(operation, Resource::Topic, |change| &change.topic)
        };
        on_group::<Self>(Read, |change| &change.group)
            .and(on_topic(Read))
            .and(on_topic(Describe))
    }

    fn resource(&self) -> String {
        format!("group/{}", self.group)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, SeekPlan), Error> {
        let Long(offset) = self.offset;
        let client = call.client().await?;
        describe_empty(call, &client, &self.group).await?;

        let partition = TopicPartition::new(self.topic.as_str(), self.partition);
        let target = Target::SkipRecord(partition.clone());
        let plan = SeekPlan::new(&client, &self.group, &target).await?;

        // The plan skips the record at the group's current position. If the group has moved since
        // the page was loaded, that is not the record that the user has seen. The plan has only one
        // partition, so its largest offset is the new offset of the group.
        let new_offset = match plan.largest_offset {
            Some(new_offset) if offset.checked_add(1) == Some(new_offset) => new_offset,
            _ => {
                let message = format!(
                    "Offset {offset} is not the first unread record of the group in {partition}."
                );
                return Err(Error::new(Code::Conflict, message));
            }
        };

        let options = [
            format!("--to={new_offset}"),
            format!("--topic={}:{}", self.topic, self.partition),
        ];
        let preview = Preview {
            summary: format!("Skip the record at offset {offset} of {partition}"),
            differences: differences(&plan),
            consequences: vec![format!(
                "Group {} does not process this record. It stays in the topic.",
                self.group
            )],
            command: command("group seek", &self.group, &options),
            confirm: None,
        };
        Ok((preview, plan))
    }

    async fn apply(&self, call: &Call, plan: SeekPlan) -> Result<(), Error> {
        commit(call, &plan).await
    }
}

/// Unlike the other changes, this one allows members, if they do not subscribe to the topic.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct DeleteOffsets {
    group: String,
    topic: String,
}

/// The offsets that [`DeleteOffsets`] deletes.
enum OffsetDeletion {
    Partitions(Vec<TopicPartition>),
    /// The request for a share group names only the topic.
    WholeTopic,
}

impl Change for DeleteOffsets {
    const NAME: &'static str = "delete-offsets";
    const SUMMARY: &'static str = "Delete the offsets of a group for a topic";
    type Plan = OffsetDeletion;

    fn access() -> Access<Self> {
        let on_topic = |operation| {
            Access::<Self>::requires(operation, Resource::Topic, |change| &change.topic)
        };
        on_group::<Self>(Delete, |change| &change.group)
            .and(on_topic(Read))
            .and(on_topic(Describe))
    }

    fn resource(&self) -> String {
        format!("group/{}", self.group)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Self::Plan), Error> {
        let Self { group, topic } = self;
        let mut view = describe(call, &call.client().await?, group).await?;
        view.partitions
            .retain(|partition| partition.topic == *topic);

        if view
            .partitions
            .iter()
            .any(|partition| partition.member.is_some())
        {
            let message =
                format!("Group {group} is reading topic {topic}. Stop its consumers first.");
            return Err(Error::new(Code::Conflict, message));
        }

        let differences = deleted_offsets(&view);
        if differences.is_empty() {
            let message = format!("Group {group} has no committed offsets for topic {topic}.");
            return Err(Error::new(Code::NotFound, message));
        }

        let preview = Preview {
            summary: format!("Delete the offsets of group {group} for topic {topic}"),
            differences,
            consequences: vec![format!(
                "If the group reads the topic again, it starts at the position that {} selects.",
                reset_setting(&view)
            )],
            command: command("group delete", group, &[format!("--topic={topic}")]),
            confirm: Some(topic.clone()),
        };

        if view.r#type == "share" {
            return Ok((preview, OffsetDeletion::WholeTopic));
        }
        let partitions = view
            .partitions
            .iter()
            .map(|partition| TopicPartition::new(topic.as_str(), partition.partition))
            .collect();
        Ok((preview, OffsetDeletion::Partitions(partitions)))
    }

    async fn apply(&self, call: &Call, deletion: Self::Plan) -> Result<(), Error> {
        let client = call.client().await?;

        match deletion {
            OffsetDeletion::Partitions(partitions) => {
                let results = client.delete_offsets(&self.group, &partitions).await?;
                for result in results.into_values() {
                    result?;
                }
            }
            OffsetDeletion::WholeTopic => {
                let topics = [self.topic.as_str()];
                let results = client.delete_share_offsets(&self.group, &topics).await?;
                for (_, result) in results {
                    result?;
                }
            }
        }
        Ok(())
    }
}

/// Returns a difference for each committed offset of the group.
fn deleted_offsets(view: &GroupView) -> Vec<Difference> {
    view.partitions
        .iter()
        .filter_map(|partition| {
            let offset = partition.offset?;
            Some(Difference {
                name: offset_name(&partition.topic, partition.partition),
                old: Some(offset.to_string()),
                new: None,
            })
        })
        .collect()
}

/// Returns the setting that selects the position of a group without offsets.
fn reset_setting(view: &GroupView) -> &'static str {
    if view.r#type == "share" {
        "share.auto.offset.reset"
    } else {
        "auto.offset.reset"
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct DeleteGroup {
    group: String,
}

impl Change for DeleteGroup {
    const NAME: &'static str = "delete-group";
    const SUMMARY: &'static str = "Delete a group with its offsets";
    type Plan = ();

    fn access() -> Access<Self> {
        on_group::<Self>(Delete, |change| &change.group)
            .and(Access::filtered_by(Describe, Resource::Topic))
    }

    fn resource(&self) -> String {
        format!("group/{}", self.group)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, ()), Error> {
        let view = describe_empty(call, &call.client().await?, &self.group).await?;

        let setting = reset_setting(&view);
        let preview = Preview {
            summary: format!("Delete group {}", self.group),
            differences: deleted_offsets(&view),
            consequences: vec![format!(
                "Consumers that use this group again start at the position that {setting} selects."
            )],
            command: command("group delete", &self.group, &[]),
            confirm: Some(self.group.clone()),
        };
        Ok((preview, ()))
    }

    async fn apply(&self, call: &Call, _plan: ()) -> Result<(), Error> {
        let client = call.client().await?;
        let results = client.delete_groups(&[self.group.as_str()]).await?;
        for result in results.into_values() {
            result?;
        }
        Ok(())
    }
}
