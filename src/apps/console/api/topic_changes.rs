//! Changes to topics: create, delete, add partitions, trim and edit settings.
//!
//! Each type is the body of one request, and implements [`Change`].
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text. `FOLLOWS_TRAFFIC` marks a change whose preview varies with the traffic, so it
//! may differ from the one that the user has seen. `Access::in_process` leaves the authorization to
//! this node or the controller, as for a Kafka client.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_api::authorizer::{Operation, Resource};
use ottla_base::TopicPartition;
use ottla_client::configs::{ConfigResource, ResourceKind};
use ottla_client::{Isolation, NewPartitions, NewTopic, Position, TopicResults, count};
use ottla_client_operations::configs;
use ottla_metadata::image::Topic;
use serde::Deserialize;

use super::lineage;
use super::partition_figures::OffsetRanges;
use super::topics::{cleanup_policies, find};
use crate::error::{Code, Error, sentence};
use crate::json::Long;
use crate::router::{Access, Call, Change, Difference, Preview, Route, command};

pub fn routes() -> Vec<Route> {
    let changes = [
        Route::change::<Create>(),
        Route::change::<Delete>(),
        Route::change::<AddPartitions>(),
        Route::change::<Trim>(),
        Route::change::<EditSettings>(),
    ];
    changes.into_iter().flatten().collect()
}

/// An offset for each partition.
type Offsets = BTreeMap<TopicPartition, i64>;

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Create {
    topic: String,
    partitions: Option<i32>,
    replication_factor: Option<i16>,
    #[serde(default)]
    settings: BTreeMap<String, String>,
}

impl Change for Create {
    const NAME: &'static str = "create-topic";
    const SUMMARY: &'static str = "Create a topic";
    type Plan = NewTopic;

    fn access() -> Access<Self> {
        Access::in_process()
    }

    fn resource(&self) -> String {
        format!("topic/{}", self.topic)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, NewTopic), Error> {
        let topic = NewTopic {
            name: self.topic.clone(),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            assignment: Vec::new(),
            configs: self.settings.clone(),
        };

        // Create on the cluster allows creating any topic; otherwise, the user needs it on this
        // topic. The controller checks this too, but its error does not name the permission.
        if !call.allows_on_cluster(Operation::Create) {
            call.require(Operation::Create, Resource::Topic, &self.topic)?;
        }
        let validate_only = true;
        call.client()
            .await?
            .create_topic(&topic, validate_only)
            .await?;

        let mut differences = Vec::new();
        let mut options = Vec::new();
        if let Some(partitions) = self.partitions {
            differences.push(added("partitions", partitions.to_string()));
            options.extend(["--partitions".to_owned(), partitions.to_string()]);
        }
        if let Some(factor) = self.replication_factor {
            differences.push(added("replication factor", factor.to_string()));
            options.extend(["--replication-factor".to_owned(), factor.to_string()]);
        }
        for (name, value) in &self.settings {
            differences.push(added(name, value.clone()));
            options.extend(["-c".to_owned(), format!("{name}={value}")]);
        }

        let preview = Preview {
            summary: format!("Create topic {}", self.topic),
            differences,
            consequences: Vec::new(),
            command: command("topic create", &self.topic, &options),
            confirm: None,
        };
        Ok((preview, topic))
    }

    async fn apply(&self, call: &Call, topic: NewTopic) -> Result<(), Error> {
        let client = call.client().await?;
        let validate_only = false;
        Ok(client.create_topic(&topic, validate_only).await?)
    }
}

/// Returns the difference for a value that was not set before.
fn added(name: &str, value: String) -> Difference {
    Difference {
        name: name.to_owned(),
        old: None,
        new: Some(value),
    }
}

/// The contents and the users of a topic that is to be deleted. In the default, all are unknown.
#[derive(Default)]
struct DeletionImpact {
    partitions: Option<usize>,
    records: Option<i64>,
    effects_on_others: Vec<String>,
}

impl DeletionImpact {
    /// The user must have Describe on the topic.
    async fn read(call: &Call, topic: &Arc<Topic>) -> Result<Self, Error> {
        let client = call.client().await?;
        let (ranges, effects_on_others) = tokio::join!(
            OffsetRanges::of(call, &client, std::slice::from_ref(topic)),
            lineage::consequences_of_deletion(call, &topic.name)
        );

        Ok(Self {
            partitions: Some(topic.partitions.len()),
            records: ranges.records(topic),
            effects_on_others,
        })
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Delete {
    topic: String,
}

impl Change for Delete {
    const NAME: &'static str = "delete-topic";
    const SUMMARY: &'static str = "Delete a topic";
    type Plan = ();

    fn access() -> Access<Self> {
        Access::in_process().and(lineage::access())
    }

    fn resource(&self) -> String {
        format!("topic/{}", self.topic)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, ()), Error> {
        // DeleteTopics has no `validate_only`, so this repeats the check of the controller.
        if !call.allows_on_cluster(Operation::Delete) {
            call.require(Operation::Delete, Resource::Topic, &self.topic)?;
            call.require(Operation::Describe, Resource::Topic, &self.topic)?;
        }
        let topic = find(&call.ctx.image(), &self.topic)?;

        // Delete on the cluster allows deleting a topic that the user may not describe. The preview
        // then reveals no details.
        let impact = if call.allows(Operation::Describe, Resource::Topic, &self.topic) {
            DeletionImpact::read(call, &topic).await?
        } else {
            DeletionImpact::default()
        };

        let loss = match impact.records {
            Some(records) => loss_text(records),
            None => "Deletes all records. Their number is unknown.".to_owned(),
        };
        let mut consequences = vec![
            loss,
            "Groups lose their committed offsets for this topic.".to_owned(),
        ];
        consequences.extend(impact.effects_on_others);

        let preview = Preview {
            summary: format!("Delete topic {}", self.topic),
            differences: vec![Difference {
                name: "partitions".to_owned(),
                old: impact.partitions.map(|count| count.to_string()),
                new: None,
            }],
            consequences,
            command: command("topic delete", &self.topic, &[]),
            confirm: Some(self.topic.clone()),
        };
        Ok((preview, ()))
    }

    async fn apply(&self, call: &Call, _plan: ()) -> Result<(), Error> {
        let client = call.client().await?;
        let names = [self.topic.as_str()];
        check_all(client.delete_topics(&names).await?)
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct AddPartitions {
    topic: String,
    total: i32,
}

impl AddPartitions {
    async fn send(&self, call: &Call, validate_only: bool) -> Result<(), Error> {
        let topics = [NewPartitions {
            topic: self.topic.clone(),
            total: self.total,
            assignment: Vec::new(),
        }];

        let client = call.client().await?;
        check_all(client.add_partitions(&topics, validate_only).await?)
    }
}

impl Change for AddPartitions {
    const NAME: &'static str = "add-partitions";
    const SUMMARY: &'static str = "Add partitions to a topic";
    type Plan = ();

    fn access() -> Access<Self> {
        Access::<Self>::requires(Operation::Alter, Resource::Topic, |change| &change.topic)
    }

    fn resource(&self) -> String {
        format!("topic/{}", self.topic)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, ()), Error> {
        let validate_only = true;
        self.send(call, validate_only).await?;

        let topic = find(&call.ctx.image(), &self.topic)?;
        let options = ["--partitions".to_owned(), self.total.to_string()];
        let preview = Preview {
            summary: format!("Add partitions to topic {}", self.topic),
            differences: vec![Difference {
                name: "partitions".to_owned(),
                old: Some(topic.partitions.len().to_string()),
                new: Some(self.total.to_string()),
            }],
            consequences: vec![
                "Records with the same key can go to another partition than before.".to_owned(),
                "Partitions cannot be removed again.".to_owned(),
            ],
            command: command("topic alter", &self.topic, &options),
            confirm: None,
        };
        Ok((preview, ()))
    }

    async fn apply(&self, call: &Call, _plan: ()) -> Result<(), Error> {
        let validate_only = false;
        self.send(call, validate_only).await
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Trim {
    topic: String,
    /// `None` for all partitions.
    partition: Option<i32>,
    before: Before,
}

#[derive(Clone, Copy, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum Before {
    Offset(Long),
    TimeMs(Long),
    End,
}

impl Before {
    /// Returns the position, and its form as the argument of `--before`.
    fn position_and_argument(self) -> Result<(Position, String), Error> {
        match self {
            // ListOffsets would take a negative time for a special offset, such as the end.
            Self::TimeMs(Long(..0)) => Err(Error::invalid("The time must not be before 1970.")),
            // DeleteRecords would take -1 for the end.
            Self::Offset(Long(..0)) => Err(Error::invalid("The offset must not be negative.")),
            Self::Offset(Long(offset)) => Ok((Position::Offset(offset), offset.to_string())),
            Self::TimeMs(Long(time_ms)) => Ok((Position::Time(time_ms), format!("@{time_ms}"))),
            Self::End => Ok((Position::Latest, "end".to_owned())),
        }
    }
}

/// The offsets that a trim deletes from one partition: from `start` to just before `new_start`.
struct TrimmedRange {
    partition: TopicPartition,
    start: i64,
    new_start: i64,
}

impl TrimmedRange {
    fn difference(&self) -> Difference {
        Difference {
            name: format!("start offset of partition {}", self.partition.partition),
            old: Some(self.start.to_string()),
            new: Some(self.new_start.to_string()),
        }
    }
}

impl Trim {
    /// Fails if the topic is only compacted. DeleteRecords has no `validate_only`, so this repeats
    /// the check of the leader.
    fn check_policy(&self, call: &Call) -> Result<(), Error> {
        let policies = cleanup_policies(call, &self.topic);
        // Like `delete`, an empty policy allows DeleteRecords.
        if policies.is_empty() || policies.iter().any(|policy| policy == "delete") {
            return Ok(());
        }

        Err(Error::invalid(format!(
            "Topic {} is only compacted. Write tombstones, or add delete to its cleanup.policy.",
            self.topic
        )))
    }

    /// Returns the range of each selected partition that has records before the position. Fails if
    /// the position is past the end of a partition.
    async fn ranges_before(
        &self,
        call: &Call,
        position: Position,
    ) -> Result<Vec<TrimmedRange>, Error> {
        let starts = self.look_up(call, Position::Earliest).await?;
        let new_starts = self.look_up(call, position).await?;
        let ends = self.look_up(call, Position::Latest).await?;

        let mut ranges = Vec::new();
        for (partition, new_start) in new_starts {
            let (Some(&start), Some(&end)) = (starts.get(&partition), ends.get(&partition)) else {
                continue;
            };
            if new_start > end {
                return Err(Error::invalid(format!(
                    "Partition {} ends at offset {end}.",
                    partition.partition
                )));
            }

            if new_start > start {
                ranges.push(TrimmedRange {
                    partition,
                    start,
                    new_start,
                });
            }
        }
        Ok(ranges)
    }

    /// Returns the offset at a position in each selected partition.
    async fn look_up(&self, call: &Call, position: Position) -> Result<Offsets, Error> {
        let topic = find(&call.ctx.image(), &self.topic)?;
        let positions: BTreeMap<TopicPartition, Position> = topic
            .partitions
            .keys()
            .filter(|index| self.partition.is_none_or(|only| only == **index))
            .map(|index| (TopicPartition::new(topic.name.clone(), *index), position))
            .collect();

        if positions.is_empty() {
            return Err(Error::new(
                Code::NotFound,
                "The topic has no such partition.",
            ));
        }

        let client = call.client().await?;
        Ok(client
            .find_positions(&positions, Isolation::ReadUncommitted)
            .await?)
    }
}

impl Change for Trim {
    const NAME: &'static str = "trim-topic";
    const SUMMARY: &'static str = "Delete the oldest records of a topic";
    const FOLLOWS_TRAFFIC: bool = true;
    type Plan = Offsets;

    fn access() -> Access<Self> {
        let requires = |operation| {
            Access::<Self>::requires(operation, Resource::Topic, |change| &change.topic)
        };
        requires(Operation::Delete).and(requires(Operation::Describe))
    }

    fn resource(&self) -> String {
        format!("topic/{}", self.topic)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Offsets), Error> {
        self.check_policy(call)?;
        let (position, before) = self.before.position_and_argument()?;

        let ranges = self.ranges_before(call, position).await?;
        let records = ranges
            .iter()
            .map(|range| range.new_start - range.start)
            .fold(0, i64::saturating_add);

        let mut options = vec!["--before".to_owned(), before];
        if let Some(partition) = self.partition {
            options.extend(["--partition".to_owned(), partition.to_string()]);
        }

        let mut consequences = vec![loss_text(records)];
        if matches!(self.before, Before::End) {
            consequences.push("Also deletes the records that arrive until you confirm.".to_owned());
        }

        let preview = Preview {
            summary: format!("Delete the oldest records of topic {}", self.topic),
            differences: ranges.iter().map(TrimmedRange::difference).collect(),
            consequences,
            command: command("topic trim", &self.topic, &options),
            confirm: Some(self.topic.clone()),
        };
        let new_starts = ranges
            .into_iter()
            .map(|range| (range.partition, range.new_start));
        Ok((preview, new_starts.collect()))
    }

    async fn apply(&self, call: &Call, offsets: Offsets) -> Result<(), Error> {
        let client = call.client().await?;
        let results = client.delete_records(&offsets).await;

        let trimmed = results.values().filter(|result| result.is_ok()).count();
        let Some(first_failure) = results.into_values().find_map(Result::err) else {
            return Ok(());
        };

        let mut error = Error::from(first_failure);
        error.message = format!(
            "Trimmed {trimmed} of {}. {}",
            count(offsets.len(), "partition"),
            error.message
        );
        Err(error)
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct EditSettings {
    topic: String,
    /// `None` resets a setting.
    settings: BTreeMap<String, Option<String>>,
}

impl EditSettings {
    fn config_resource(&self) -> ConfigResource {
        ConfigResource::new(ResourceKind::Topic, self.topic.as_str())
    }
}

impl Change for EditSettings {
    const NAME: &'static str = "edit-topic-settings";
    const SUMMARY: &'static str = "Change the settings of a topic";
    type Plan = Vec<(String, Option<String>)>;

    fn access() -> Access<Self> {
        Access::<Self>::requires(Operation::AlterConfigs, Resource::Topic, |change| {
            &change.topic
        })
    }

    fn resource(&self) -> String {
        format!("topic/{}", self.topic)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Self::Plan), Error> {
        let changes: Self::Plan = self.settings.clone().into_iter().collect();
        if changes.is_empty() {
            return Err(Error::invalid("The change contains no setting."));
        }

        let checked =
            configs::check(&call.client().await?, &self.config_resource(), &changes).await?;

        let mut differences = Vec::new();
        let mut options = Vec::new();
        for (name, value) in &changes {
            let entry = checked.current.iter().find(|entry| entry.name == *name);
            differences.push(Difference {
                name: name.clone(),
                old: entry.and_then(|entry| entry.value.clone()),
                new: value.clone(),
            });
            options.extend(match value {
                Some(value) => ["-c".to_owned(), format!("{name}={value}")],
                None => ["--reset".to_owned(), name.clone()],
            });
        }

        // Only a change that can delete records needs a confirmation.
        let is_destructive = !checked.losses.is_empty();
        let findings = checked.warnings.iter().chain(&checked.losses);
        let preview = Preview {
            summary: format!("Change the settings of topic {}", self.topic),
            differences,
            confirm: is_destructive.then(|| self.topic.clone()),
            consequences: findings.map(|finding| sentence(finding)).collect(),
            command: command("topic alter", &self.topic, &options),
        };
        Ok((preview, changes))
    }

    async fn apply(&self, call: &Call, changes: Self::Plan) -> Result<(), Error> {
        let client = call.client().await?;
        let resource = self.config_resource();
        let validate_only = false;
        Ok(client
            .alter_configs(&resource, &changes, validate_only)
            .await?)
    }
}

/// Fails with the first error among the results.
fn check_all(results: TopicResults<()>) -> Result<(), Error> {
    for (_, result) in results {
        result?;
    }
    Ok(())
}

/// Describes the loss of records. Their number is an estimate, because compaction and transaction
/// markers are not known.
fn loss_text(records: i64) -> String {
    match records {
        ..=0 => "Deletes no records.".to_owned(),
        1 => "Deletes about 1 record.".to_owned(),
        2..1_000_000 => format!("Deletes about {records} records."),
        _ => format!("Deletes about {:.1} M records.", records as f64 / 1e6),
    }
}
