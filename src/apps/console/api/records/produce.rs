//! Writes a record that the user has entered.
//!
//! The preview encodes the key and the value (see `input`) and selects the partition. `writer` then
//! sends the record.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text.

use bytes::Bytes;
use ottla_api::authorizer::Operation;
use ottla_client::count;
use ottla_client_operations::records::Partitioner;
use ottla_metadata::image::Topic;
use serde::Deserialize;
use serde_json::{Value, json};

use super::access;
use super::input::{Encoded, Input, RecordPart, from_base64};
use super::writer::{NewRecord, added, find_target, is_compacted, write};
use crate::error::Error;
use crate::router::{Access, Call, Change, Preview, command, quote};

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Produce {
    topic: String,
    /// By default, the partition that the partitioner selects for the key.
    partition: Option<i32>,
    /// By default, `murmur2`.
    partitioner: Option<Partitioner>,
    key: Option<Input>,
    value: Option<Input>,
    #[serde(default)]
    headers: Vec<Header>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Header {
    name: String,
    value: Option<String>,
    #[serde(default)]
    is_base64: bool,
}

impl Change for Produce {
    const NAME: &'static str = "produce-record";
    const SUMMARY: &'static str = "Write a record";
    type Plan = Vec<NewRecord>;

    fn access() -> Access<Self> {
        access::<Self>(Operation::Write, |change| &change.topic)
    }

    fn resource(&self) -> String {
        format!("topic/{}", self.topic)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Self::Plan), Error> {
        let topic = find_target(call, &self.topic)?;
        self.check_partition(&topic)?;

        let key = self.encode(call, RecordPart::Key).await?;
        let value = self.encode(call, RecordPart::Value).await?;
        let is_compacted = is_compacted(call, &self.topic);
        if is_compacted && key.is_none() {
            return Err(Error::invalid("A record of a compacted topic needs a key."));
        }
        let partition = self.select_partition(&topic, key.as_ref(), value.as_ref());

        // The differences go into the audit log, so they must not contain the data.
        let differences = vec![
            added("key", size_and_format(key.as_ref())),
            added("value", size_and_format(value.as_ref())),
            added("partition", partition.to_string()),
        ];
        // In a compacted topic, a tombstone deletes the earlier records with its key.
        let is_destructive = is_compacted && value.is_none();

        let kind = if value.is_some() {
            "record"
        } else {
            "tombstone"
        };
        let preview = Preview {
            summary: format!(
                "Write a {kind} to partition {partition} of topic {}",
                self.topic
            ),
            differences,
            consequences: self.consequences(&topic, key.as_ref(), is_compacted),
            command: self.command(key.as_ref(), value.as_ref(), partition),
            confirm: is_destructive.then(|| self.topic.clone()),
        };

        let headers = self
            .headers
            .iter()
            .map(Header::encode)
            .collect::<Result<_, _>>()?;
        let record = NewRecord {
            partition,
            key: key.map(|key| key.bytes),
            value: value.map(|value| value.bytes),
            headers,
            reservation: call.account.reserve(0)?,
        };
        Ok((preview, vec![record]))
    }

    async fn apply(&self, call: &Call, records: Self::Plan) -> Result<(), Error> {
        write(call, &self.topic, &records).await
    }
}

impl Produce {
    fn check_partition(&self, topic: &Topic) -> Result<(), Error> {
        if let Some(index) = self.partition
            && !topic.partitions.contains_key(&index)
        {
            let why = format!("Topic {} has no partition {index}.", self.topic);
            return Err(Error::invalid(why));
        }
        Ok(())
    }

    /// Returns the partition that the user has chosen, or else the one that the partitioner
    /// selects.
    fn select_partition(
        &self,
        topic: &Topic,
        key: Option<&Encoded>,
        value: Option<&Encoded>,
    ) -> i32 {
        if let Some(partition) = self.partition {
            return partition;
        }

        // A record without a key could go to any partition. But this function runs once for the
        // preview and again for the change, and a random choice would make them differ. The value
        // is therefore hashed in place of the key.
        let hashed: &[u8] = match key.or(value) {
            Some(part) => &part.bytes,
            None => &[],
        };
        let partitioner = self.partitioner.unwrap_or_default();
        partitioner.partition(hashed, topic.partitions.len())
    }

    /// Encodes the key or the value. Returns `None` if it is null.
    async fn encode(&self, call: &Call, part: RecordPart) -> Result<Option<Encoded>, Error> {
        let input = match part {
            RecordPart::Key => &self.key,
            RecordPart::Value => &self.value,
        };
        match input {
            Some(input) => input.encode(call, &self.topic, part).await.map(Some),
            None => Ok(None),
        }
    }

    /// Describes how compaction treats the record.
    fn consequences(
        &self,
        topic: &Topic,
        key: Option<&Encoded>,
        is_compacted: bool,
    ) -> Vec<String> {
        let effect = match (is_compacted, &self.value) {
            (true, Some(_)) => {
                Some("The record replaces the value that its key has in this partition.")
            }
            (true, None) => Some(
                "Compaction will delete the earlier records with this key in this partition. \
                 Until then, they remain readable.",
            ),
            (false, Some(_)) => None,
            (false, None) => {
                Some("The topic is not compacted, so the tombstone deletes no records.")
            }
        };

        let mut consequences = Vec::from_iter(effect.map(str::to_owned));

        // The producers of the topic may use another partitioner. Compaction then keeps both
        // records, because they are in different partitions.
        let uses_default_partitioner = self.partition.is_none() && self.partitioner.is_none();
        if is_compacted
            && uses_default_partitioner
            && let Some(key) = key
        {
            consequences.extend(Partitioner::disagreement(
                &key.bytes,
                topic.partitions.len(),
            ));
        }
        consequences
    }

    /// Returns a pipeline that passes the record to `ottla produce` as a line of JSON.
    fn command(&self, key: Option<&Encoded>, value: Option<&Encoded>, partition: i32) -> String {
        let mut fields = Vec::new();
        let mut options = vec!["--json".to_owned()];
        for part in [key, value].into_iter().flatten() {
            fields.push(part.command.json_field.clone());
            options.extend_from_slice(&part.command.options);
        }
        if value.is_none() {
            fields.push("\"value\":null".to_owned());
        }
        if !self.headers.is_empty() {
            let headers: Value = self.headers.iter().map(Header::to_json).collect();
            fields.push(format!("\"headers\":{headers}"));
        }

        options.push(format!("--partition={partition}"));
        let line = quote(&format!("{{{}}}", fields.join(",")));
        format!(
            "printf '%s\\n' {line} | {}",
            command("produce", &self.topic, &options)
        )
    }
}

impl Header {
    fn encode(&self) -> Result<(Bytes, Option<Bytes>), Error> {
        let value = match &self.value {
            Some(text) if self.is_base64 => Some(from_base64(text, "value of a header")?),
            text => text.clone().map(Bytes::from),
        };
        Ok((self.name.clone().into(), value))
    }

    /// Returns the header as `ottla produce --json` reads it.
    fn to_json(&self) -> Value {
        let field = if self.is_base64 {
            "value_base64"
        } else {
            "value"
        };
        json!({"key": self.name, (field): self.value})
    }
}

/// Describes a key or value without its data.
fn size_and_format(part: Option<&Encoded>) -> String {
    match part {
        Some(part) => format!("{}, {}", count(part.bytes.len(), "byte"), part.format),
        None => "null".to_owned(),
    }
}
