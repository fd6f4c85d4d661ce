//! `ottla topic`: lists, creates, describes, alters, trims and deletes topics, and elects partition
//! leaders.

mod describe;
mod elect_leaders;
pub mod selection;
mod trim;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use ottla_base::ErrorCode;
use ottla_base::ids::REMOTE_LOG_METADATA_TOPIC;
use ottla_client::configs::{ConfigResource, ResourceKind};
use ottla_client::{Client, ClientError, NewPartitions, NewTopic, Topic};
use ottla_client_operations::balancer::{Goal, PERMISSIONS, Request};
use ottla_client_operations::configs::suggestion;
use serde::Serialize;

use super::balance::MoveOptions;
use super::config_changes;
use super::connection::Verbs;
use super::error::{fail_if_any, permission, split_results};
use super::output::{Output, count};
use super::{CommandError, Confirm, units};
use selection::Selection;
use trim::Trim;

pub const EXAMPLES: &str = "\
Examples:
  ottla topic create orders -p 6 -c retention.ms=7d
  ottla topic describe orders
  ottla topic alter orders --partitions 12
  ottla topic alter orders --replication-factor 3
  ottla topic alter orders -c cleanup.policy=compact --reset retention.ms
  ottla topic delete orders --dry-run
  ottla topic delete --regex 'test-.*'
  ottla topic trim orders --before 7d";

#[derive(Subcommand)]
pub enum Verb {
    /// List the topics.
    #[command(visible_alias = "ls")]
    List {
        /// Include internal topics, such as __consumer_offsets.
        #[arg(short, long, visible_alias = "internal")]
        all: bool,
        /// Only list topics whose whole name matches.
        #[arg(short, long, value_name = "PATTERN")]
        regex: Option<String>,
    },
    /// Create topics.
    Create(Create),
    /// Show the partitions, replicas and configs of topics.
    #[command(visible_alias = "info")]
    Describe(Selection),
    /// Add partitions, or change configs or the replication factor.
    #[command(visible_alias = "update")]
    Alter(Alter),
    /// Delete topics with all their records.
    #[command(visible_alias = "rm")]
    Delete {
        #[command(flatten)]
        selection: Selection,
        /// Succeed if a topic does not exist.
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Delete the oldest records of a topic.
    #[command(alias = "delete-records")]
    Trim(Trim),
    /// Make the preferred leaders lead their partitions again, for example after the restart of a
    /// broker.
    ///
    /// The preferred leader of a partition is its first replica.
    ElectLeaders {
        /// Topics with the partitions. Default: all.
        #[arg(value_name = "TOPIC")]
        names: Vec<String>,
        /// Only show the partitions that would get another leader.
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Args)]
pub struct Create {
    /// Names of the topics.
    #[arg(required = true, value_name = "TOPIC")]
    names: Vec<String>,
    /// Number of partitions. Default: num.partitions of the brokers.
    #[arg(short, long, value_name = "COUNT")]
    partitions: Option<i32>,
    /// Number of replicas of each partition. Default: default.replication.factor of the brokers.
    #[arg(short, long, visible_alias = "replicas", value_name = "COUNT")]
    replication_factor: Option<i16>,
    /// Config of the topic, such as retention.ms=7d. Can be repeated.
    #[arg(short, long = "topic-config", value_name = "KEY=VALUE", value_parser = units::config)]
    configs: Vec<(String, String)>,
    /// Succeed if the topic exists.
    #[arg(long)]
    if_not_exists: bool,
    /// Only check whether the topics can be created.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args)]
pub struct Alter {
    /// Name of the topic.
    #[arg(value_name = "TOPIC")]
    name: String,
    /// New number of partitions. Records with the same key can go to another partition than before.
    #[arg(short, long, value_name = "COUNT")]
    partitions: Option<i32>,
    /// Set a config. Can be repeated.
    #[arg(short, long = "topic-config", value_name = "KEY=VALUE", value_parser = units::config)]
    configs: Vec<(String, String)>,
    /// Reset a config to the default. Can be repeated.
    #[arg(long, value_name = "KEY")]
    reset: Vec<String>,
    /// Add or remove replicas until each partition has this many. The copies are throttled, and the
    /// command waits for them.
    #[arg(
        short,
        long,
        visible_alias = "replicas",
        value_name = "COUNT",
        conflicts_with_all = ["partitions", "configs", "reset"]
    )]
    replication_factor: Option<u16>,
    #[command(flatten)]
    moves: MoveOptions,
    #[command(flatten)]
    confirm: Confirm,
}

#[derive(Serialize)]
struct Listed {
    name: String,
    partitions: usize,
    replication_factor: usize,
}

#[derive(Serialize)]
struct Created<'a> {
    topic: &'a str,
    /// False for a dry run, and if the topic existed.
    created: bool,
}

/// The ways in which `create` succeeds for a topic.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Creation {
    Done,
    /// A dry run has found no problem.
    Possible,
    /// The topic exists, which `--if-not-exists` allows.
    Unnecessary,
}

#[derive(Serialize)]
struct Altered {
    topic: String,
    /// New number of partitions.
    partitions: Option<i32>,
    /// New values. `None` for the default.
    configs: BTreeMap<String, Option<String>>,
}

#[derive(Serialize)]
struct Deleted {
    topic: String,
    partitions: usize,
    /// Upper bound for the number of records. It includes offsets whose records compaction has
    /// removed. `None` if the offsets of a partition are unavailable.
    records_max: Option<i64>,
}

impl Verb {
    /// Describes the ACLs that the verb requires.
    pub fn permissions(&self) -> String {
        match self {
            Self::List { .. } => "describe on the topics".to_owned(),
            Self::Create(create) => permission("create", "topic", &create.names),
            Self::Describe(selection) => selection.permission("describe"),
            Self::Alter(alter) if alter.replication_factor.is_some() => PERMISSIONS.to_owned(),
            Self::Alter(alter) => permission(
                "alter (for partitions) or alter-configs",
                "topic",
                [&alter.name],
            ),
            Self::Delete { selection, .. } => selection.permission("delete"),
            Self::Trim(trim) => permission("delete", "topic", [&trim.name]),
            Self::ElectLeaders { .. } => "alter on cluster; describe on the topics".to_owned(),
        }
    }
}

impl Verbs for Verb {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        match self {
            Self::List { all, regex } => list(client, output, all, regex.as_deref()).await,
            Self::Create(create) => create.run(client, output).await,
            Self::Describe(selection) => {
                let topics = selection.topics(client).await?;
                describe::run(client, output, topics).await
            }
            Self::Alter(alter) => alter.run(client, output).await,
            Self::Delete {
                selection,
                if_exists,
                confirm,
            } => {
                let topics = if if_exists {
                    selection.existing(client).await?
                } else {
                    selection.topics(client).await?
                };
                delete(client, output, topics, confirm).await
            }
            Self::Trim(trim) => trim.run(client, output).await,
            Self::ElectLeaders { names, dry_run } => {
                elect_leaders::run(client, output, &names, dry_run).await
            }
        }
    }
}

async fn list(
    client: &Client,
    output: Output,
    with_internal: bool,
    pattern: Option<&str>,
) -> Result<(), CommandError> {
    let topics = match pattern {
        Some(pattern) => selection::matching(client, pattern).await?,
        None => client.all_topics().await?,
    };

    let topics: Vec<Listed> = topics
        .into_iter()
        .filter(|topic| with_internal || !topic.is_internal)
        .map(|topic| Listed {
            partitions: topic.partitions.len(),
            replication_factor: topic.replication_factor(),
            name: topic.name,
        })
        .collect();
    output.list(&topics, |table| {
        table
            .column("TOPIC", |topic| &topic.name)
            .column("PARTITIONS", |topic| topic.partitions)
            .column("REPLICAS", |topic| topic.replication_factor)
    })
}

impl Create {
    /// Creates the topics one after the other. A topic that the cluster rejects does not stop the
    /// others.
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        let mut created = Vec::new();
        let mut failures = Vec::new();

        for name in &self.names {
            let creation = match self.create_topic(client, name).await {
                Ok(creation) => creation,
                Err(ClientError::Api(error)) => {
                    let keys = self.configs.iter().map(|(key, _)| key);
                    let suggestion = suggestion(ResourceKind::Topic, keys, &error.message);
                    failures.push(format!("{name}: {}", suggestion.unwrap_or(error.message)));
                    continue;
                }
                Err(error) => return Err(error.into()),
            };

            if output.is_table() {
                println!("{}", creation.describe(name));
            }
            created.push(Created {
                topic: name,
                created: creation == Creation::Done,
            });
        }

        // The loop has already printed the lines of the table format.
        output.print(&created, || ())?;
        fail_if_any(&failures)
    }

    async fn create_topic(&self, client: &Client, name: &str) -> Result<Creation, ClientError> {
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            assignment: Vec::new(),
            configs: self.configs.iter().cloned().collect(),
        };

        let exists = |error: &ClientError| error.code() == Some(ErrorCode::TopicAlreadyExists);
        match client.create_topic(&topic, self.dry_run).await {
            Ok(()) if self.dry_run => Ok(Creation::Possible),
            Ok(()) => Ok(Creation::Done),
            Err(error) if self.if_not_exists && exists(&error) => Ok(Creation::Unnecessary),
            Err(error) => Err(error),
        }
    }
}

impl Creation {
    fn describe(self, name: &str) -> String {
        match self {
            Self::Done => format!("created {name}"),
            Self::Possible => format!("{name} can be created"),
            Self::Unnecessary => format!("{name} exists"),
        }
    }
}

impl Alter {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        if let Some(factor) = self.replication_factor {
            return self
                .change_replication_factor(client, output, factor.into())
                .await;
        }

        let dry_run = self.confirm.is_dry_run();
        let configs = self.config_changes();
        if configs.is_empty() && self.partitions.is_none() {
            let message = "nothing to change: use --partitions, --replication-factor, \
                           --topic-config or --reset";
            return Err(CommandError::Usage(message.to_owned()));
        }

        // This fails if the topic does not exist, and suggests a similar name.
        selection::find(client, std::slice::from_ref(&self.name)).await?;
        let resource = ConfigResource::new(ResourceKind::Topic, &self.name);
        if !configs.is_empty() {
            // Validate the configs before adding partitions, which could not be undone if a config
            // were rejected.
            config_changes::check(client, output, &resource, &configs, self.confirm).await?;
        }

        if let Some(total) = self.partitions {
            self.add_partitions(client, total).await?;
        }
        if !configs.is_empty() && !dry_run {
            let validate_only = false;
            client
                .alter_configs(&resource, &configs, validate_only)
                .await?;
        }

        let altered = Altered {
            topic: self.name,
            partitions: self.partitions,
            configs: configs.into_iter().collect(),
        };
        output.print(&altered, || altered.print(dry_run))
    }

    /// Returns the configs to set with their values, and the configs to reset with `None`.
    fn config_changes(&self) -> Vec<(String, Option<String>)> {
        let sets = self
            .configs
            .iter()
            .map(|(key, value)| (key.clone(), Some(value.clone())));
        let resets = self.reset.iter().map(|key| (key.clone(), None));
        sets.chain(resets).collect()
    }

    /// Adds partitions until the topic has `total`. A dry run only validates the change.
    async fn add_partitions(&self, client: &Client, total: i32) -> Result<(), CommandError> {
        let change = NewPartitions {
            topic: self.name.clone(),
            total,
            assignment: Vec::new(),
        };
        let results = client
            .add_partitions(&[change], self.confirm.is_dry_run())
            .await?;

        let (_, failures) = split_results(results);
        fail_if_any(&failures)
    }

    /// Requests the new replication factor from the balancer, Ottla's component that moves
    /// replicas, and waits for it.
    async fn change_replication_factor(
        self,
        client: &Client,
        output: Output,
        factor: usize,
    ) -> Result<(), CommandError> {
        let done = format!(
            "each partition of {} has {}",
            self.name,
            count(factor, "replica")
        );
        let request = Request::new([Goal::ReplicationFactor {
            topic: self.name,
            factor,
        }]);

        let moves = self
            .moves
            .run(client, output, self.confirm, request, Vec::new());
        match moves.await? {
            Some(progress) => output.print(&progress, || println!("{done}")),
            // A dry run or `--no-wait`, which print their own result.
            None => Ok(()),
        }
    }
}

impl Altered {
    fn print(&self, dry_run: bool) {
        let (has, is) = if dry_run {
            ("can have", "can be")
        } else {
            ("has", "is")
        };

        if let Some(total) = self.partitions {
            println!("{} {has} {total} partitions", self.topic);
        }
        for (key, value) in &self.configs {
            println!("{key} {is} {}", value.as_deref().unwrap_or("the default"));
        }
    }
}

impl Deleted {
    /// Describes the deletion and the data that it loses, for the confirmation.
    fn describe(&self) -> String {
        let partitions = count(self.partitions, "partition");
        let records = match self.records_max {
            Some(0) => "no records".to_owned(),
            // This topic lists the segments in tiered storage, so the loss goes far beyond its own
            // records.
            _ if self.topic == REMOTE_LOG_METADATA_TOPIC => {
                "without which the remote records of all tiered topics are lost".to_owned()
            }
            Some(records) => format!("up to {records} records"),
            None => "an unknown number of records".to_owned(),
        };
        format!("delete {}: {partitions}, {records}", self.topic)
    }
}

async fn delete(
    client: &Client,
    output: Output,
    selected: Vec<Topic>,
    confirm: Confirm,
) -> Result<(), CommandError> {
    let mut topics = Vec::new();
    if selected.is_empty() {
        return output.print(&topics, || println!("there are no such topics"));
    }

    for topic in selected {
        let offsets = describe::offsets(client, &topic).await;
        let records = offsets.values().map(|log| log.end - log.start).sum();
        let is_complete = offsets.len() == topic.partitions.len();

        topics.push(Deleted {
            partitions: topic.partitions.len(),
            records_max: is_complete.then_some(records),
            topic: topic.name,
        });
    }

    let lines: Vec<String> = topics.iter().map(Deleted::describe).collect();
    if !confirm.ask(client, output, &topics, &lines)? {
        return Ok(());
    }

    let names: Vec<&str> = topics.iter().map(|topic| topic.topic.as_str()).collect();
    let results = client.delete_topics(&names).await?;
    let (deleted, failures) = split_results(results);

    topics.retain(|topic| deleted.contains(&topic.topic));
    output.print(&topics, || {
        for name in &deleted {
            println!("deleted {name}");
        }
    })?;
    fail_if_any(&failures)
}
