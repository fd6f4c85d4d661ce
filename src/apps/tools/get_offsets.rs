//! `kafka-get-offsets`: offsets of partitions.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_base::TopicPartition;
use ottla_client::{Client, Isolation, OffsetSpec, Topic};

use super::connect::{BOOTSTRAP_SERVER, SERVER, block_on, connect};
use super::topic_filter::TopicFilter;
use super::{Options, Stop, bail};

const OPTIONS: &str = "\
--topic <REGEX>                       Topics to include. Default: all.
--partitions <ID,...>                 Partitions to include. Default: all.
--topic-partitions <REGEX:RANGE,...>  Topics with their partitions: orders:1, orders:0-3 (without \
                       3), orders:5-, orders:-3, orders or :1.
--time <TIME>                         Offset of the first record from this timestamp on, in \
                       milliseconds, or one of: latest (-1, the default), earliest (-2), \
                       max-timestamp (-3), earliest-local (-4), latest-tiered (-5), \
                       earliest-pending-upload (-6).
--exclude-internal-topics             Leave out internal topics.";

/// Selects partitions by topic pattern and partition number.
struct Rule {
    topics: TopicFilter,
    partitions: Partitions,
}

enum Partitions {
    In(Range<i32>),
    /// Partition numbers. An empty list selects all partitions.
    OneOf(Vec<i32>),
}

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse(
        "Prints the offsets of partitions.",
        &[SERVER, OPTIONS],
        arguments,
    )?;
    options.required(BOOTSTRAP_SERVER)?;
    let spec = offset_spec(options.value("time").unwrap_or("latest"))?;
    let rules = rules(&options)?;

    block_on(async {
        let client = connect(&options).await?;
        let topics = client.all_topics().await?;
        let topics = TopicFilter::select(topics, None, options.has("exclude-internal-topics"))?;

        let mut specs = BTreeMap::new();
        for partition in topics.iter().flat_map(Topic::topic_partitions) {
            for rule in &rules {
                if rule.includes(&partition)? {
                    specs.insert(partition.clone(), spec);
                }
            }
        }
        if specs.is_empty() {
            bail!("Could not match any topic-partitions with the specified filters");
        }

        print_offsets(&client, &specs).await;
        Ok(())
    })
}

/// Looks up the offsets and prints them. A partition without a matching offset is left out.
async fn print_offsets(client: &Client, specs: &BTreeMap<TopicPartition, OffsetSpec>) {
    let results = client
        .lookup_offsets(specs, Isolation::ReadUncommitted)
        .await;

    // Kafka's tool sorts partitions as strings, so orders-10 comes before orders-2.
    let mut lines = BTreeMap::new();
    for (partition, result) in results {
        match result.map(|listed| listed.offset) {
            Ok(Some(offset)) => {
                let line = format!("{}:{}:{offset}", partition.topic, partition.partition);
                lines.insert(partition.to_string(), line);
            }
            Ok(None) => {}
            Err(error) => eprintln!("No offset of {partition}: {error}"),
        }
    }

    for line in lines.values() {
        println!("{line}");
    }
}

/// Parses the value of `--time`.
fn offset_spec(time: &str) -> Result<OffsetSpec, Stop> {
    Ok(match time {
        "latest" => OffsetSpec::Latest,
        "earliest" => OffsetSpec::Earliest,
        "max-timestamp" => OffsetSpec::MaxTimestamp,
        "earliest-local" => OffsetSpec::EarliestLocal,
        "latest-tiered" => OffsetSpec::LatestTiered,
        "earliest-pending-upload" => OffsetSpec::EarliestPendingUpload,
        time => {
            let Ok(timestamp_ms) = time.parse() else {
                bail!(
                    "Invalid --time {time}: expected a timestamp in milliseconds, or latest, \
                     earliest and so on."
                );
            };
            OffsetSpec::from_timestamp(timestamp_ms)
        }
    })
}

/// Returns the rules of `--topic-partitions`, or one rule for `--topic` and `--partitions`.
fn rules(options: &Options) -> Result<Vec<Rule>, Stop> {
    if let Some(rules) = options.value("topic-partitions") {
        if options.has("topic") || options.has("partitions") {
            bail!("--topic-partitions cannot be used with --topic or --partitions.");
        }
        return rules.split(',').map(Rule::parse).collect();
    }

    let topics = TopicFilter::new(options.value("topic").unwrap_or(".*"))?;
    let ids = parse_partition_ids(options.value("partitions").unwrap_or_default())?;
    Ok(vec![Rule {
        topics,
        partitions: Partitions::OneOf(ids),
    }])
}

fn parse_partition_ids(ids: &str) -> Result<Vec<i32>, Stop> {
    if ids.is_empty() {
        return Ok(Vec::new());
    }

    let Ok(parsed) = ids.split(',').map(str::parse).collect() else {
        bail!("Invalid --partitions {ids}: expected numbers, separated by commas.");
    };
    Ok(parsed)
}

impl Rule {
    /// Parses a topic with an optional partition or range of partitions, such as `orders:0-3`.
    fn parse(rule: &str) -> Result<Self, Stop> {
        // An omitted bound, as in `orders:5-`, takes the default. The upper bound is exclusive.
        let number = |text: &str, default: i32| match text.parse() {
            Ok(id) if id >= 0 => Ok(id),
            _ if text.is_empty() => Ok(default),
            _ => bail!("Invalid topic and partitions {rule}: expected TOPIC:FROM-TO."),
        };

        let (topic, range) = rule.split_once(':').unwrap_or((rule, ""));
        let range = match range.split_once('-') {
            Some((from, to)) => number(from, 0)?..number(to, i32::MAX)?,
            None if range.is_empty() => 0..i32::MAX,
            None => {
                let id = number(range, 0)?;
                id..id.saturating_add(1)
            }
        };

        Ok(Self {
            topics: TopicFilter::new(if topic.is_empty() { ".*" } else { topic })?,
            partitions: Partitions::In(range),
        })
    }

    fn includes(&self, partition: &TopicPartition) -> Result<bool, Stop> {
        if !self.topics.matches(&partition.topic)? {
            return Ok(false);
        }

        let id = partition.partition;
        Ok(match &self.partitions {
            Partitions::In(range) => range.contains(&id),
            Partitions::OneOf(ids) => ids.is_empty() || ids.contains(&id),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_select_partitions() {
        let included = |rule: &str| {
            let rule = Rule::parse(rule).ok()?;
            let ids = (0..5).filter(|id| {
                rule.includes(&TopicPartition::new("orders", *id))
                    .expect("a result")
            });
            Some(ids.collect::<Vec<_>>())
        };

        assert_eq!(included("orders:1"), Some(vec![1]));
        assert_eq!(included("o.*:1-3"), Some(vec![1, 2]));
        assert_eq!(included("orders:3-"), Some(vec![3, 4]));
        assert_eq!(included(":-2"), Some(vec![0, 1]));
        assert_eq!(included("other"), Some(vec![]));
        assert_eq!(included("orders:x"), None);
    }
}
