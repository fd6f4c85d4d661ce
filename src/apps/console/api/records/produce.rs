//! Writes a record that the user has entered.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use ottla_api::authorizer::Operation;
use ottla_base::ids::is_internal_topic;
use ottla_client::producer::{Completed, Record};
use ottla_client::{Producer, ProducerSettings, count};
use ottla_client_serdes::{Encoder, RegistryError, SchemaSelector, as_json};
use ottla_config::ClientConfig;
use ottla_metadata::image::Topic;
use ottla_peers::Reservation;
use ottla_quota::Measured;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{BATCH_BYTES_MAX, access};
use crate::api::topics::find;
use crate::error::{Code, Error, sentence};
use crate::protobuf_types::ProtobufType;
use crate::router::{Access, Call, Change, Difference, Preview, command, quote};

const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);

/// A record to write. It gets the current time as its timestamp.
pub struct NewRecord {
    /// `None` if the key selects the partition.
    pub partition: Option<i32>,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    /// Covers the record, unless the reservation of the request's body does.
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

/// Writes the records, and waits until all in-sync replicas have them.
pub async fn write(call: &Call, topic: &str, records: &[NewRecord]) -> Result<(), Error> {
    call.wait_for_quota(Measured::ProducedBytes).await?;
    let bytes = records.iter().map(|record| record.reservation.bytes());
    let _batches = call.account.reserve(bytes.sum())?;
    let settings = ProducerSettings {
        record_bytes_max: BATCH_BYTES_MAX,
        delivery_timeout: DELIVERY_TIMEOUT,
        max_block: DELIVERY_TIMEOUT,
        ..ProducerSettings::new(&ClientConfig::default())?
    };
    // The number of written records, and the first error.
    let outcome = Arc::new(Mutex::new((0, None::<Error>)));
    let shared = outcome.clone();
    let on_completed = move |batch: Completed<'_, ()>| {
        let (written, error) = &mut *shared.lock();
        match batch.result {
            Ok(_) => *written += batch.contexts.len(),
            Err(failure) => *error = error.take().or_else(|| Some(failure.into())),
        }
    };
    let producer = Producer::open(Arc::new(call.client().await?), settings, on_completed).await?;
    let writer = producer.topic(topic).await?;
    for record in records {
        let headers = record.headers.iter();
        let headers: Vec<_> = headers.map(|(key, value)| (&**key, value.as_deref())).collect();
        let record = Record {
            partition: record.partition,
            timestamp: None,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &headers,
        };
        writer.send(record, ()).await;
    }
    producer.flush().await;
    let (written, error) = std::mem::take(&mut *outcome.lock());
    error.map_or(Ok(()), |error| {
        let total = count(records.len(), "record");
        let message = format!(
            "The leaders have acknowledged {written} of {total}. {}",
            error.message
        );
        Err(Error { message, ..error })
    })
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Produce {
    topic: String,
    partition: Option<i32>,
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
    /// `Schema` if the input names a schema or a message, or if the registry has the topic's subject. Otherwise `Text`.
    #[default]
    Auto,
    Text,
    Base64,
    Schema,
}

/// A key or value in its final form.
struct Encoded {
    bytes: Bytes,
    schema_id: Option<u32>,
    /// Its field in a line for `ottla produce --json`.
    field: String,
    /// Options of `ottla produce` that select its schema.
    options: Vec<String>,
}

impl Encoded {
    fn describe(part: Option<&Self>) -> String {
        let Some(Self { bytes, schema_id, .. }) = part else {
            return "null".to_owned();
        };
        let schema = schema_id.map(|id| format!(", schema {id}"));
        count(bytes.len(), "byte") + &schema.unwrap_or_default()
    }
}

fn from_base64(text: &str, name: &str) -> Result<Bytes, Error> {
    let invalid = |error| Error::invalid(sentence(&format!("the {name} is not base64: {error}")));
    Ok(BASE64.decode(text.trim()).map_err(invalid)?.into())
}

impl Input {
    /// `name` is `key` or `value`.
    async fn encode(&self, call: &Call, topic: &str, name: &str) -> Result<Encoded, Error> {
        if self.encoding == InputEncoding::Auto
            && self.schema_id.is_none()
            && let Some(configured) = call.state.protobuf_types.find(topic, name == "key")?
        {
            return self.encode_protobuf(call, configured.clone(), name).await;
        }
        let Some(encoder) = self.encoder(call, format!("{topic}-{name}")).await? else {
            let (bytes, suffix, text) = match self.encoding {
                InputEncoding::Base64 => (from_base64(&self.text, name)?, "_base64", self.text.trim()),
                _ => (self.text.clone().into(), "", self.text.as_str()),
            };
            return Ok(Encoded {
                bytes,
                schema_id: None,
                field: format!("\"{name}{suffix}\":{}", Value::from(text)),
                options: Vec::new(),
            });
        };
        let (id, json) = (encoder.schema_id(), as_json(&self.text).into_owned());
        // Valid JSON has line breaks only between its tokens.
        let field = format!("\"{name}\":{}", json.replace(['\r', '\n'], " "));
        let encoded = call.blocking(move |_| encoder.encode(&json)).await?;
        let invalid = |error| {
            Error::invalid(sentence(&format!(
                "the {name} does not match schema {id}: {error}"
            )))
        };
        let mut options = vec![format!("--{name}-schema={id}")];
        options.extend(
            self.message
                .iter()
                .map(|message| format!("--{name}-message={message}")),
        );
        Ok(Encoded {
            bytes: encoded.map_err(invalid)?.into(),
            schema_id: Some(id),
            field,
            options,
        })
    }

    /// `ottla produce` reads no descriptor sets, so its command gets the encoded bytes.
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
        Ok(Encoded {
            field: format!("\"{name}_base64\":\"{}\"", BASE64.encode(&bytes)),
            bytes: bytes.into(),
            schema_id: None,
            options: Vec::new(),
        })
    }

    async fn encoder(&self, call: &Call, subject: String) -> Result<Option<Encoder>, Error> {
        let may_be_text =
            self.encoding == InputEncoding::Auto && self.schema_id.is_none() && self.message.is_none();
        let registry = match self.encoding {
            InputEncoding::Text | InputEncoding::Base64 => return Ok(None),
            _ if may_be_text && call.state.settings.schema_registry.is_none() => return Ok(None),
            InputEncoding::Auto | InputEncoding::Schema => call.state.registry.clone()?,
        };
        let latest = SchemaSelector::Subject {
            subject,
            version: None,
        };
        let selector = self.schema_id.map_or(latest, SchemaSelector::Id);
        let error = match Encoder::load(&registry, &selector, self.message.as_deref()).await {
            Ok(encoder) => return Ok(Some(encoder)),
            Err(error) => error,
        };
        let code = match error {
            RegistryError::NotFound(_) if may_be_text => return Ok(None),
            RegistryError::Unavailable(_) => Code::Unavailable,
            _ => Code::InvalidRequest,
        };
        Err(Error::new(code, sentence(&error.to_string())))
    }
}

impl Produce {
    async fn encode(&self, call: &Call, input: Option<&Input>, name: &str) -> Result<Option<Encoded>, Error> {
        match input {
            Some(input) => input.encode(call, &self.topic, name).await.map(Some),
            None => Ok(None),
        }
    }

    fn command(&self, key: Option<&Encoded>, value: Option<&Encoded>) -> String {
        let (mut fields, mut options) = (Vec::new(), vec!["--json".to_owned()]);
        for part in key.iter().chain(&value) {
            fields.push(part.field.clone());
            options.extend_from_slice(&part.options);
        }
        if value.is_none() {
            fields.push("\"value\":null".to_owned());
        }
        if !self.headers.is_empty() {
            let headers = self.headers.iter().map(|header| {
                let field = if header.is_base64 { "value_base64" } else { "value" };
                json!({"key": header.name, (field): header.value})
            });
            fields.push(format!("\"headers\":{}", headers.collect::<Value>()));
        }
        options.extend(self.partition.map(|partition| format!("--partition={partition}")));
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
}

impl Change for Produce {
    const NAME: &'static str = "produce-record";
    const SUMMARY: &'static str = "Write a record";
    type Plan = NewRecord;

    fn access() -> Access<Self> {
        access::<Self>(Operation::Write, |change| &change.topic)
    }

    fn resource(&self) -> String {
        format!("topic/{}", self.topic)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, NewRecord), Error> {
        let topic = find_target(call, &self.topic)?;
        if let Some(index) = self
            .partition
            .filter(|index| !topic.partitions.contains_key(index))
        {
            return Err(Error::invalid(format!(
                "Topic {} has no partition {index}.",
                self.topic
            )));
        }
        let key = self.encode(call, self.key.as_ref(), "key").await?;
        let value = self.encode(call, self.value.as_ref(), "value").await?;
        // The audit log gets the differences, so they do not have the data.
        let differences = [("key", &key), ("value", &value)].map(|(name, part)| Difference {
            name: name.to_owned(),
            old: None,
            new: Some(Encoded::describe(part.as_ref())),
        });
        let tombstone =
            "The record is a tombstone. In a compacted topic, it deletes the records with its key.";
        let partition = self.partition.map(|index| format!("partition {index} of "));
        let preview = Preview {
            summary: format!(
                "Write a record to {}topic {}",
                partition.unwrap_or_default(),
                self.topic
            ),
            differences: differences.into(),
            consequences: value
                .is_none()
                .then(|| tombstone.to_owned())
                .into_iter()
                .collect(),
            command: self.command(key.as_ref(), value.as_ref()),
            confirm: None,
        };
        let record = NewRecord {
            partition: self.partition,
            key: key.map(|key| key.bytes),
            value: value.map(|value| value.bytes),
            headers: self
                .headers
                .iter()
                .map(Header::encode)
                .collect::<Result<_, _>>()?,
            reservation: Reservation::default(),
        };
        Ok((preview, record))
    }

    async fn apply(&self, call: &Call, record: NewRecord) -> Result<(), Error> {
        write(call, &self.topic, &[record]).await
    }
}
