//! Records as the page shows them, and the route for a single record.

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
use super::search::read_page;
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
    Row,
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
        let start = |text: &str| text[..text.floor_char_boundary(bytes_max)].to_owned();
        let (form, text, length) = match &decoded.content {
            Content::Json(json) => (Form::Json, start(json), json.len()),
            Content::Text(text) => (Form::Text, start(text), text.len()),
            Content::Bytes(bytes) => {
                let start = bytes.get(..bytes_max).unwrap_or(bytes);
                (Form::Base64, BASE64.encode(start), bytes.len())
            }
        };
        Self {
            text,
            form,
            is_truncated: length > bytes_max,
            size_bytes: data.len() as i64,
            encoding: decoded.encoding,
            schema: decoded.schema,
            alternative: decoded.alternative,
            problem: decoded.problem.as_deref().map(sentence),
            base64: (extent == Extent::Detail && data.len() <= bytes_max)
                .then(|| BASE64.encode(data)),
        }
    }

    async fn decode(
        decoder: &Decoder,
        payload: Option<Payload<'_>>,
        options: &DecodeOptions,
        extent: Extent,
    ) -> Option<Self> {
        let payload = payload?;
        Some(Self::new(
            payload.data,
            decoder.decode(&payload, options).await,
            extent,
        ))
    }
}

fn header_payload(data: &[u8]) -> Payload<'_> {
    Payload {
        topic: "",
        data,
        is_key: false,
        key: None,
        schema_header: None,
    }
}

/// Returns the text that the page shows for a binary header value.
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

fn headers(consumed: &ConsumedRecord, extent: Extent) -> Vec<Header> {
    let (mut headers, mut bytes) = (Vec::new(), 0);
    for (name, value) in consumed.record.headers.slices().take(HEADERS_MAX) {
        if bytes > extent.bytes_max() {
            break;
        }
        bytes += name.len() + value.map_or(0, <[u8]>::len);
        headers.push(Header {
            name: String::from_utf8_lossy(name.get(..HEADER_NAME_BYTES_MAX).unwrap_or(name))
                .into_owned(),
            value: value.and_then(|data| Some(Part::new(data, decode_header(data)?, extent))),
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
        Self {
            partition: consumed.partition.partition,
            offset: consumed.record.offset,
            timestamp_ms: consumed.record.timestamp,
            key: Part::decode(decoder, Payload::key(consumed), &encodings.key, extent).await,
            value: Part::decode(decoder, Payload::value(consumed), &encodings.value, extent).await,
            headers: headers(consumed, extent),
            header_count: consumed.record.headers.slices().count(),
            batch: found.batch(),
            dead_letter: Origin::of(&consumed.record),
        }
    }

    pub fn memory_bytes(&self) -> usize {
        let values = self.headers.iter().map(|header| &header.value);
        let parts = values.chain([&self.key, &self.value]).flatten();
        let texts = parts.map(|part| part.text.len() + part.base64.as_ref().map_or(0, String::len));
        let headers = self
            .headers
            .iter()
            .map(|header| size_of::<Header>() + header.name.len());
        size_of::<Self>() + texts.chain(headers).sum::<usize>()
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
    let (partition, Long(offset)) = (
        TopicPartition::new(address.topic, address.partition),
        address.offset,
    );
    let request = SearchRequest {
        from: Bound::At(Position::Offset(offset)),
        order: Order::OldestFirst,
        options: scan_options(&call, true),
        ..SearchRequest::new(vec![partition.clone()], 1)
    };
    let encodings = Encodings::new(
        &call.state,
        &partition.topic,
        address.key_encoding,
        address.value_encoding,
    );
    let (client, of_scan) = (Arc::new(call.client().await?), call.clone());
    let scan = async move {
        let mut all = Matcher::new(&of_scan, "", encodings)?;
        let Some(found) = read_page(client, request, &mut all).await?.pop() else {
            let why = format!("{partition} has no record at or after offset {offset}.");
            return Err(Error::new(Code::NotFound, why));
        };
        let record = RecordView::new(
            &of_scan.state.decoder,
            &found,
            &all.encodings,
            Extent::Detail,
        )
        .await;
        drop(found);
        Ok(Detail {
            _reservation: of_scan.account.reserve(record.memory_bytes())?,
            record,
        })
    };
    call.scan(scan).await
}
