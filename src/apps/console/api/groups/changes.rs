//! Changes to groups: reset offsets, skip one record, delete offsets, delete the group.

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

/// A Kafka client also needs Describe on the group, to find its coordinator.
fn on_group<C: 'static>(operation: Operation, group: fn(&C) -> &str) -> Access<C> {
    Access::requires(operation, Resource::Group, group).and(Access::requires(
        Describe,
        Resource::Group,
        group,
    ))
}

/// Describes a group that exists and has no members.
async fn describe_empty(call: &Call, client: &Client, id: &str) -> Result<GroupView, Error> {
    let view = describe(call, client, id).await?;
    match view.members.len() {
        0 => Ok(view),
        members => {
            let message = format!(
                "Group {id} has {}. Stop its consumers first.",
                count(members, "member")
            );
            Err(Error::new(Code::Conflict, message))
        }
    }
}

fn offset_name(topic: &str, partition: i32) -> String {
    format!("offset in {topic}-{partition}")
}

fn differences(plan: &SeekPlan) -> Vec<Difference> {
    let difference = |one: &Move| Difference {
        name: offset_name(&one.topic, one.partition),
        old: one.old_offset.map(|offset| offset.to_string()),
        new: Some(one.new_offset.to_string()),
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
            // The name of an existing topic contains no colon.
            let partition_count = find(&call.ctx.image(), topic)?.partitions.len();
            let committed = view
                .partitions
                .iter()
                .filter(|one| one.topic == topic && one.offset.is_some());
            let committed: Vec<String> = committed.map(|one| one.partition.to_string()).collect();
            selection.push(match (self.partition, self.to) {
                (Some(partition), _) => format!("{topic}:{partition}"),
                // Only committed offsets can be shifted.
                (None, To::Shift(_)) if (1..partition_count).contains(&committed.len()) => {
                    format!("{topic}:{}", committed.join(","))
                }
                (None, _) => topic.to_owned(),
            });
        }
        if selection.is_empty() {
            return Err(OperationError::NoCommittedOffsets(self.group.clone()).into());
        }
        Ok(selection)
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
        let (client, (position, to)) = (call.client().await?, self.to.position()?);
        let topics = self.selection(call, &describe_empty(call, &client, &self.group).await?)?;
        let mut options = vec![format!("--to={to}")];
        options.extend(topics.iter().map(|topic| format!("--topic={topic}")));
        let plan =
            SeekPlan::new(&client, &self.group, &Target::Position { position, topics }).await?;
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
    let sum = |records: fn(&Move) -> Option<i64>| {
        let sum = moves
            .iter()
            .filter_map(records)
            .fold(0, i64::saturating_add);
        (sum > 0).then(|| count(sum as usize, "record"))
    };
    let read_again =
        sum(|one| one.read_again).map(|records| format!("The group reads up to {records} again."));
    let skipped = sum(|one| one.skipped)
        .map(|records| format!("The group skips up to {records} that it has not read."));
    let mut adjusted = moves
        .iter()
        .filter_map(|one| Some((one, one.note.as_ref()?)));
    let adjustment = adjusted.next().map(|(first, note)| {
        let others = match adjusted.count() {
            0 => String::new(),
            others => format!(" and {}", count(others, "other partition")),
        };
        let (topic, partition) = (&first.topic, first.partition);
        sentence(&format!(
            "the group moves to the nearest offset in {topic}-{partition}{others}: {note}"
        ))
    });
    [read_again, skipped, adjustment]
        .into_iter()
        .flatten()
        .collect()
}

async fn commit(call: &Call, plan: &SeekPlan) -> Result<(), Error> {
    let committed = plan.apply(&call.client().await?).await;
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
        let (client, Long(offset)) = (call.client().await?, self.offset);
        describe_empty(call, &client, &self.group).await?;
        let partition = TopicPartition::new(self.topic.as_str(), self.partition);
        let plan =
            SeekPlan::new(&client, &self.group, &Target::SkipRecord(partition.clone())).await?;
        let Some(next) = offset
            .checked_add(1)
            .filter(|next| plan.largest_offset == Some(*next))
        else {
            let message = format!(
                "Offset {offset} is not the first unread record of the group in {partition}."
            );
            return Err(Error::new(Code::Conflict, message));
        };
        let options = [
            format!("--to={next}"),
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

impl Change for DeleteOffsets {
    const NAME: &'static str = "delete-offsets";
    const SUMMARY: &'static str = "Delete the offsets of a group for a topic";
    /// `None` for a share group, whose request names only the topic.
    type Plan = Option<Vec<TopicPartition>>;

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
        view.partitions.retain(|one| one.topic == *topic);
        if view.partitions.iter().any(|one| one.member.is_some()) {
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
        let partitions = view
            .partitions
            .iter()
            .map(|one| TopicPartition::new(topic.as_str(), one.partition));
        Ok((
            preview,
            (view.r#type != "share").then(|| partitions.collect()),
        ))
    }

    async fn apply(&self, call: &Call, partitions: Self::Plan) -> Result<(), Error> {
        let (client, topics) = (call.client().await?, [self.topic.as_str()]);
        if let Some(partitions) = partitions {
            let results = client.delete_offsets(&self.group, &partitions).await?;
            return Ok(results.into_values().try_for_each(|result| result)?);
        }
        let results = client.delete_share_offsets(&self.group, &topics).await?;
        Ok(results.into_iter().try_for_each(|(_, result)| result)?)
    }
}

fn deleted_offsets(view: &GroupView) -> Vec<Difference> {
    let differences = view.partitions.iter().filter_map(|partition| {
        Some(Difference {
            name: offset_name(&partition.topic, partition.partition),
            old: Some(partition.offset?.to_string()),
            new: None,
        })
    });
    differences.collect()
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
        let (client, ids) = (call.client().await?, [self.group.as_str()]);
        for result in client.delete_groups(&ids).await?.into_values() {
            result?;
        }
        Ok(())
    }
}
