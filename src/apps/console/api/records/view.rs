//! Records as the page shows them, and the route for a single record.
//!
//! A *dead letter* is a record that could not be processed, and was copied to another topic with
//! headers that name its origin. A *reservation* charges a buffer to the console's memory limit
//! until it is dropped.

use std::borrow::Cow;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ottla_base::TopicPartition;
use ottla_client::{ConsumedRecord, Position};
use ottla_client_operations::records::{
    BatchSummary, Bound, FoundRecord, Order, Origin, SearchRequest,
};
use ottla_client_serdes::{
    Content, DecodeOptions, Decoded, Decoder, Encoding, Payload, UsedSchema,
};
use ottla_peers::Reservation;
use serde::{Deserialize, Serialize};

use super::matcher::{Encodings, Matcher};
use super::search::read_matches;
use super::{scan_options, start_reading};
use crate::error::{Code, Error, sentence};
use crate::json::Long;
use crate::router::Call;

/// Limit for a header value that a search decodes. An expression decodes it again for each use.
const SEARCHED_HEADER_BYTES_MAX: usize = 4096;
const HEADERS_MAX: usize = 200;
const HEADER_NAME_BYTES_MAX: usize = 1000;

/// How much of a record the page gets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// A row in the results of a search or a live tail.
    Row,
    /// A single record that the user has opened.
    Detail,
}

impl Extent {
    /// Returns the limit for the key, for the value, and for all headers together.
    fn bytes_max(self) -> usize {
        match self {
            Self::Row => 32 << 10,
            Self::Detail => 4 << 20,
        }
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RecordView {
    partition: i32,
    offset: i64,
    timestamp_ms: i64,
    key: Option<Part>,
    value: Option<Part>,
    headers: Vec<Header>,
    /// Includes the headers that exceed the limits.
    header_count: usize,
    batch: BatchSummary,
    dead_letter: Option<Origin>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Header {
    name: String,
    value: Option<Part>,
}

/// A key, a value, or the value of a header.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Part {
    text: String,
    form: Form,
    is_truncated: bool,
    /// Size before decoding.
    size_bytes: i64,
    encoding: Encoding,
    schema: Option<UsedSchema>,
    alternative: Option<Encoding>,
    problem: Option<String>,
    /// The bytes before decoding, in the detail of a record.
    base64: Option<String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum Form {
    Json,
    Text,
    Base64,
}

impl Part {
    fn new(data: &[u8], decoded: Decoded<'_>, extent: Extent) -> Self {
        let bytes_max = extent.bytes_max();
        let truncate = |text: &str| text[..text.floor_char_boundary(bytes_max)].to_owned();
        let (form, text, decoded_bytes) = match &decoded.content {
            Content::Json(json) => (Form::Json, truncate(json), json.len()),
            Content::Text(text) => (Form::Text, truncate(text), text.len()),
            Content::Bytes(bytes) => {
                let truncated = bytes.get(..bytes_max).unwrap_or(bytes);
                (Form::Base64, BASE64.encode(truncated), bytes.len())
            }
        };
        let includes_original = extent == Extent::Detail && data.len() <= bytes_max;

        Self {
            text,
            form,
            is_truncated: decoded_bytes > bytes_max,
            size_bytes: data.len() as i64,
            encoding: decoded.encoding,
            schema: decoded.schema,
            alternative: decoded.alternative,
            problem: decoded.problem.as_deref().map(sentence),
            base64: includes_original.then(|| BASE64.encode(data)),
        }
    }

    async fn decode(
        decoder: &Decoder,
        payload: Option<Payload<'_>>,
        options: &DecodeOptions,
        extent: Extent,
    ) -> Option<Self> {
        let payload = payload?;
        let decoded = decoder.decode(&payload, options).await;
        Some(Self::new(payload.data, decoded, extent))
    }
}

/// Wraps the value of a header for the decoder. It has no schema, so the fields that select one are
/// empty.
fn header_payload(data: &[u8]) -> Payload<'_> {
    Payload {
        topic: "",
        data,
        is_key: false,
        key: None,
        schema_header: None,
    }
}

/// Returns the text that the page shows for a binary header value, so that a filter can match it.
/// Returns `None` if the filter should use the original bytes: the value is too large to decode, or
/// decoding creates no new text.
pub fn header_text(data: &[u8]) -> Option<String> {
    if data.len() > SEARCHED_HEADER_BYTES_MAX
        || header_payload(data).is_verbatim(&DecodeOptions::default())
    {
        return None;
    }

    match decode_header(data)?.content {
        Content::Json(Cow::Owned(text)) | Content::Text(Cow::Owned(text)) => Some(text),
        _ => None,
    }
}

/// Decodes the value of a header. Headers have no schemas, so data that resembles a schema id is
/// not a problem.
pub fn decode_header(data: &[u8]) -> Option<Decoded<'_>> {
    let decoded =
        Decoder::default().decode_cached(&header_payload(data), &DecodeOptions::default())?;
    Some(Decoded {
        alternative: None,
        problem: None,
        ..decoded
    })
}

/// Returns the first headers of a record, up to the limits on their number and their size.
fn headers(consumed: &ConsumedRecord, extent: Extent) -> Vec<Header> {
    let mut headers = Vec::new();
    let mut total_bytes = 0;

    for (name, value) in consumed.record.headers.slices().take(HEADERS_MAX) {
        // The header that crosses the limit is still included, so a large first header is shown.
        if total_bytes > extent.bytes_max() {
            break;
        }
        total_bytes += name.len() + value.map_or(0, <[u8]>::len);

        let name = name.get(..HEADER_NAME_BYTES_MAX).unwrap_or(name);
        let value = value.and_then(|data| {
            let decoded = decode_header(data)?;
            Some(Part::new(data, decoded, extent))
        });
        headers.push(Header {
            name: String::from_utf8_lossy(name).into_owned(),
            value,
        });
    }

    headers
}

impl RecordView {
    pub async fn new(
        decoder: &Decoder,
        found: &FoundRecord,
        encodings: &Encodings,
        extent: Extent,
    ) -> Self {
        let consumed = &found.consumed;
        let key = Part::decode(decoder, Payload::key(consumed), &encodings.key, extent).await;
        let value = Part::decode(decoder, Payload::value(consumed), &encodings.value, extent).await;

        Self {
            partition: consumed.partition.partition,
            offset: consumed.record.offset,
            timestamp_ms: consumed.record.timestamp,
            key,
            value,
            headers: headers(consumed, extent),
            header_count: consumed.record.headers.slices().count(),
            batch: found.batch(),
            dead_letter: Origin::of(&consumed.record),
        }
    }

    /// Estimates the memory of this view.
    pub fn memory_bytes(&self) -> usize {
        let header_values = self.headers.iter().map(|header| &header.value);
        let part_bytes: usize = header_values
            .chain([&self.key, &self.value])
            .flatten()
            .map(|part| part.text.len() + part.base64.as_ref().map_or(0, String::len))
            .sum();
        let header_bytes: usize = self
            .headers
            .iter()
            .map(|header| size_of::<Header>() + header.name.len())
            .sum();

        size_of::<Self>() + part_bytes + header_bytes
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "RecordDetail"))]
pub struct Detail {
    #[serde(flatten)]
    record: RecordView,
    #[serde(skip)]
    _reservation: Reservation,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Address {
    pub topic: String,
    partition: i32,
    offset: Long,
    key_encoding: Option<Encoding>,
    value_encoding: Option<Encoding>,
}

/// Returns the first record from the offset on, because a committed offset can point to a
/// transaction marker or to a deleted record.
pub async fn get(call: Call, address: Address) -> Result<Detail, Error> {
    start_reading(&call).await?;

    let partition = TopicPartition::new(address.topic, address.partition);
    let Long(offset) = address.offset;
    let includes_uncommitted = true;
    let request = SearchRequest {
        from: Bound::At(Position::Offset(offset)),
        order: Order::OldestFirst,
        options: scan_options(&call, includes_uncommitted),
        ..SearchRequest::new(vec![partition.clone()], 1)
    };
    let encodings = Encodings::new(
        &call.state,
        &partition.topic,
        address.key_encoding,
        address.value_encoding,
    );

    let client = Arc::new(call.client().await?);
    let scan_call = call.clone();
    let scan = async move {
        let mut match_all = Matcher::new(&scan_call, "", encodings)?;
        let Some(found) = read_matches(client, request, &mut match_all).await?.pop() else {
            let why = format!("{partition} has no record at or after offset {offset}.");
            return Err(Error::new(Code::NotFound, why));
        };
        let decoder = &scan_call.state.decoder;
        let record = RecordView::new(decoder, &found, &match_all.encodings, Extent::Detail).await;

        // The record releases its reservation before the view takes its own.
        drop(found);
        let reservation = scan_call.account.reserve(record.memory_bytes())?;
        Ok(Detail {
            record,
            _reservation: reservation,
        })
    };
    call.scan(scan).await
}
