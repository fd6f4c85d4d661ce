//! Writes a record that the user has entered.
//!
//! The preview encodes the key and the value and selects the partition. [`write`] then sends the
//! record. The changes in `send_again` use it too.
//!
//! The *budget* is the console's memory limit. A request reserves its buffers from it through its
//! `Account`.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use ottla_api::authorizer::Operation;
use ottla_base::ids::is_internal_topic;
use ottla_client::producer::{Completed, Record};
use ottla_client::{Producer, ProducerSettings, count};
use ottla_client_operations::records::{BinaryForm, Partitioner};
use ottla_client_serdes::{Encoder, RegistryError, SchemaSelector, as_json};
use ottla_config::ClientConfig;
use ottla_metadata::image::Topic;
use ottla_peers::Reservation;
use ottla_quota::Measured;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{BATCH_BYTES_MAX, access};
use crate::api::topics::{cleanup_policies, find};
use crate::error::{Code, Error, sentence};
use crate::protobuf_types::ProtobufType;
use crate::router::{Access, Call, Change, Difference, Preview, command, quote};

const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);

/// A record to write. It gets the current time as its timestamp.
pub struct NewRecord {
    pub partition: i32,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    /// The memory of the record in the budget. It is empty for a record that the user has entered,
    /// because the reservation for the request's body already covers that record.
    pub reservation: Reservation,
}

/// Returns a topic to which clients can write. The producer would create a missing one.
pub fn find_target(call: &Call, name: &str) -> Result<Arc<Topic>, Error> {
    if is_internal_topic(name) {
        return Err(Error::invalid(format!(
            "Only brokers can write to the internal topic {name}."
        )));
    }
    find(&call.ctx.image(), name)
}

pub fn is_compacted(call: &Call, topic: &str) -> bool {
    cleanup_policies(call, topic)
        .iter()
        .any(|policy| policy == "compact")
}

/// Returns the difference for something that did not exist before.
pub fn added(name: &str, value: String) -> Difference {
    Difference {
        name: name.to_owned(),
        old: None,
        new: Some(value),
    }
}

/// The results that the producer has reported so far.
#[derive(Default)]
struct Delivery {
    acknowledged: usize,
    first_error: Option<Error>,
}

impl Delivery {
    fn record(&mut self, batch: Completed<'_, ()>) {
        match batch.result {
            Ok(_) => self.acknowledged += batch.contexts.len(),
            Err(failure) => {
                self.first_error.get_or_insert_with(|| failure.into());
            }
        }
    }

    /// Fails if a batch has failed. The error tells how many records have been written anyway.
    fn into_result(self, record_count: usize) -> Result<(), Error> {
        let Some(error) = self.first_error else {
            return Ok(());
        };

        let acknowledged = self.acknowledged;
        let total = count(record_count, "record");
        let message = format!(
            "The leaders have acknowledged {acknowledged} of {total}. {}",
            error.message
        );
        Err(Error { message, ..error })
    }
}

/// Writes the records, and waits until all in-sync replicas have them.
pub async fn write(call: &Call, topic: &str, records: &[NewRecord]) -> Result<(), Error> {
    call.wait_for_quota(Measured::ProducedBytes).await?;

    // The producer copies the records into its batches.
    let batch_bytes = records
        .iter()
        .map(|record| record.reservation.bytes())
        .sum();
    let _batch_reservation = call.account.reserve(batch_bytes)?;

    let settings = ProducerSettings {
        record_bytes_max: BATCH_BYTES_MAX,
        delivery_timeout: DELIVERY_TIMEOUT,
        max_block: DELIVERY_TIMEOUT,
        ..ProducerSettings::new(&ClientConfig::default())?
    };
    let delivery = Arc::new(Mutex::new(Delivery::default()));
    let shared = delivery.clone();
    let on_completed = move |batch: Completed<'_, ()>| shared.lock().record(batch);
    let client = Arc::new(call.client().await?);
    let producer = Producer::open(client, settings, on_completed).await?;

    let writer = producer.topic(topic).await?;
    for record in records {
        let headers: Vec<_> = record
            .headers
            .iter()
            .map(|(key, value)| (&**key, value.as_deref()))
            .collect();
        let record = Record {
            partition: Some(record.partition),
            timestamp: None,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &headers,
        };
        writer.send(record, ()).await;
    }
    producer.flush().await;

    let finished = std::mem::take(&mut *delivery.lock());
    finished.into_result(records.len())
}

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

/// A key or value as the user has entered it.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Input {
    text: String,
    #[serde(default)]
    encoding: InputEncoding,
    /// By default, the latest version of the topic's subject.
    schema_id: Option<u32>,
    /// Protobuf message. By default, the first of the schema.
    message: Option<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum InputEncoding {
    /// `Schema` if the input names a schema or a message, or if the registry has the topic's
    /// subject. Otherwise `Text`.
    #[default]
    Auto,
    Text,
    Base64,
    Int32,
    Int64,
    Uuid,
    Schema,
}

/// A key or value in its final form.
struct Encoded {
    bytes: Bytes,
    /// Name of the encoding in the preview.
    format: String,
    /// Its field in a line for `ottla produce --json`.
    field: String,
    /// Options of `ottla produce` that select its schema.
    options: Vec<String>,
}

impl Encoded {
    fn binary(name: &str, bytes: Bytes, format: impl ToString) -> Self {
        Self {
            field: format!("\"{name}_base64\":\"{}\"", BASE64.encode(&bytes)),
            bytes,
            format: format.to_string(),
            options: Vec::new(),
        }
    }

    /// Describes a key or value by its size and its format, without its data.
    fn describe(part: Option<&Self>) -> String {
        match part {
            Some(part) => format!("{}, {}", count(part.bytes.len(), "byte"), part.format),
            None => "null".to_owned(),
        }
    }
}

fn from_base64(text: &str, name: &str) -> Result<Bytes, Error> {
    let invalid = |error| Error::invalid(sentence(&format!("the {name} is not base64: {error}")));
    Ok(BASE64.decode(text.trim()).map_err(invalid)?.into())
}

impl Input {
    /// Encodes the text with the Protobuf type of the topic, with a schema of the registry, or
    /// without a schema. `name` is `key` or `value`.
    async fn encode(&self, call: &Call, topic: &str, name: &str) -> Result<Encoded, Error> {
        if self.encoding == InputEncoding::Auto
            && self.schema_id.is_none()
            && let Some(configured) = call.state.protobuf_types.find(topic, name == "key")?
        {
            return self.encode_protobuf(call, configured.clone(), name).await;
        }

        match self.load_encoder(call, format!("{topic}-{name}")).await? {
            Some(encoder) => self.encode_with_schema(call, encoder, name).await,
            None => self.encode_plain(name),
        }
    }

    async fn encode_with_schema(
        &self,
        call: &Call,
        encoder: Encoder,
        name: &str,
    ) -> Result<Encoded, Error> {
        let id = encoder.schema_id();
        let json = as_json(&self.text).into_owned();
        // Valid JSON has line breaks only between its tokens.
        let field = format!("\"{name}\":{}", json.replace(['\r', '\n'], " "));

        let encoded = call.blocking(move |_| encoder.encode(&json)).await?;
        let bytes = encoded.map_err(|error| {
            let why = format!("the {name} does not match schema {id}: {error}");
            Error::invalid(sentence(&why))
        })?;

        let mut options = vec![format!("--{name}-schema={id}")];
        if let Some(message) = &self.message {
            options.push(format!("--{name}-message={message}"));
        }

        Ok(Encoded {
            bytes: bytes.into(),
            format: format!("schema {id}"),
            field,
            options,
        })
    }

    fn encode_plain(&self, name: &str) -> Result<Encoded, Error> {
        let form = match self.encoding {
            InputEncoding::Int32 => BinaryForm::Int32,
            InputEncoding::Int64 => BinaryForm::Int64,
            InputEncoding::Uuid => BinaryForm::Uuid,
            InputEncoding::Base64 => {
                let bytes = from_base64(&self.text, name)?;
                return Ok(Encoded::binary(name, bytes, "binary"));
            }
            _ => {
                return Ok(Encoded {
                    bytes: self.text.clone().into(),
                    format: "text".to_owned(),
                    field: format!("\"{name}\":{}", Value::from(self.text.as_str())),
                    options: Vec::new(),
                });
            }
        };

        let invalid = || Error::invalid(format!("The {name} cannot be written as a {form}."));
        let bytes = form
            .encode(self.text.trim().as_bytes())
            .ok_or_else(invalid)?;
        Ok(Encoded::binary(name, bytes, form))
    }

    /// Encodes with the configured Protobuf type. `ottla produce` reads no descriptor sets, so its
    /// command gets the encoded bytes.
    async fn encode_protobuf(
        &self,
        call: &Call,
        configured: ProtobufType,
        name: &str,
    ) -> Result<Encoded, Error> {
        let json = as_json(&self.text).into_owned();
        let encode = move |_: &Call| configured.set.encode(&configured.message, &json);
        let bytes = call.blocking(encode).await?.map_err(|error| {
            let why = format!("the {name} does not match the Protobuf type of the topic: {error}");
            Error::invalid(sentence(&why))
        })?;
        Ok(Encoded::binary(name, bytes.into(), "Protobuf"))
    }

    /// Loads the schema of this input from the registry. Returns `None` if the input has no schema.
    async fn load_encoder(&self, call: &Call, subject: String) -> Result<Option<Encoder>, Error> {
        if !matches!(self.encoding, InputEncoding::Auto | InputEncoding::Schema) {
            return Ok(None);
        }
        let may_be_text = self.encoding == InputEncoding::Auto
            && self.schema_id.is_none()
            && self.message.is_none();
        if may_be_text && call.state.settings.schema_registry.is_none() {
            return Ok(None);
        }

        let registry = call.state.registry.clone()?;

        let selector = match self.schema_id {
            Some(id) => SchemaSelector::Id(id),
            None => SchemaSelector::Subject {
                subject,
                version: None,
            },
        };
        match Encoder::load(&registry, &selector, self.message.as_deref()).await {
            Ok(encoder) => Ok(Some(encoder)),
            Err(RegistryError::NotFound(_)) if may_be_text => Ok(None),
            Err(error @ RegistryError::Unavailable(_)) => {
                Err(Error::new(Code::Unavailable, sentence(&error.to_string())))
            }
            Err(error) => Err(Error::new(
                Code::InvalidRequest,
                sentence(&error.to_string()),
            )),
        }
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
        let hashed = key.or(value).map_or(&[][..], |part| &part.bytes);
        let partitioner = self.partitioner.unwrap_or_default();
        partitioner.partition(hashed, topic.partitions.len())
    }

    async fn encode(
        &self,
        call: &Call,
        input: Option<&Input>,
        name: &str,
    ) -> Result<Option<Encoded>, Error> {
        match input {
            Some(input) => input.encode(call, &self.topic, name).await.map(Some),
            None => Ok(None),
        }
    }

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
        for part in key.iter().chain(&value) {
            fields.push(part.field.clone());
            options.extend_from_slice(&part.options);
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

        let key = self.encode(call, self.key.as_ref(), "key").await?;
        let value = self.encode(call, self.value.as_ref(), "value").await?;
        let is_compacted = is_compacted(call, &self.topic);
        if is_compacted && key.is_none() {
            return Err(Error::invalid("A record of a compacted topic needs a key."));
        }
        let partition = self.select_partition(&topic, key.as_ref(), value.as_ref());

        // The differences go into the audit log, so they must not contain the data.
        let differences = [
            ("key", Encoded::describe(key.as_ref())),
            ("value", Encoded::describe(value.as_ref())),
            ("partition", partition.to_string()),
        ];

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
            differences: differences.map(|(name, new)| added(name, new)).into(),
            consequences: self.consequences(&topic, key.as_ref(), is_compacted),
            command: self.command(key.as_ref(), value.as_ref(), partition),
            confirm: (is_compacted && value.is_none()).then(|| self.topic.clone()),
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
