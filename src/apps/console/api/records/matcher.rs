//! Applies the content of the search box to decoded records.
//!
//! A *scan* is a task that reads and decodes records on one of a few threads that all users share.
//! A *turn* is the work that it does before it yields the thread. The *budget* is the console's
//! memory limit. A request reserves its buffers from it through its `Account`.

use std::borrow::Cow;

use ottla_client::ConsumedRecord;
use ottla_client_filter::Filter;
use ottla_client_operations::records::{RecordMatcher, Verdict};
use ottla_client_serdes::{Content, DecodeOptions, Decoded, Decoder, Encoding, Payload};
use ottla_peers::Reservation;
use tokio::task::yield_now;

use super::view::header_text;
use crate::error::{Code, Error, sentence};
use crate::router::Call;
use crate::state::State;

/// Size of the records, before and after decoding, after which a scan ends its turn: it yields, so
/// that another user's scan can have the thread.
const TURN_BYTES: usize = 2 << 20;
/// Size that is added for each record, so that a turn with empty records also ends.
const RECORD_BYTES: usize = 100;

/// The encodings that the user has chosen.
#[derive(Clone)]
pub struct Encodings {
    pub key: DecodeOptions,
    pub value: DecodeOptions,
}

impl Encodings {
    /// `key` and `value` are the user's choices. Without a choice, the configured Protobuf type of
    /// the topic applies. Without such a type, the decoder detects the encoding of each record.
    pub fn new(state: &State, topic: &str, key: Option<Encoding>, value: Option<Encoding>) -> Self {
        let options = |is_key: bool, chosen: Option<Encoding>| {
            // A configured type that has failed to load counts as none, so the records stay
            // readable.
            let configured = state.protobuf_types.find(topic, is_key).ok().flatten();
            DecodeOptions {
                encoding: chosen.or(configured.map(|_| Encoding::Protobuf)),
                message: configured.map(|protobuf| protobuf.message.clone()),
            }
        };

        Self {
            key: options(true, key),
            value: options(false, value),
        }
    }
}

/// Decodes each record as far as the filter needs it, and applies the filter.
pub struct Matcher {
    call: Call,
    filter: Filter,
    _filter_reservation: Reservation,
    pub encodings: Encodings,
    /// Size of the records since the scan has last yielded its thread.
    turn_bytes: usize,
}

impl Matcher {
    /// Parses the filter. An empty one matches all records.
    pub fn new(call: &Call, filter: &str, encodings: Encodings) -> Result<Self, Error> {
        let filter =
            Filter::parse(filter).map_err(|error| Error::invalid(sentence(&error.to_string())))?;
        Ok(Self {
            call: call.clone(),
            _filter_reservation: call.account.reserve(filter.memory_bytes())?,
            filter,
            encodings,
            turn_bytes: 0,
        })
    }

    /// Applies the filter to a record, with the text that decoding has created in place of its
    /// bytes.
    fn apply_filter(&self, consumed: &ConsumedRecord, key: Part, value: Part) -> Verdict {
        let is_undecodable = matches!(key, Part::Undecodable) || matches!(value, Part::Undecodable);

        // The record is copied only if decoding has changed its key or its value.
        let mut record = Cow::Borrowed(&consumed.record);
        if let Part::Text(text) = key {
            record.to_mut().key = Some(text.into());
        }
        if let Part::Text(text) = value {
            record.to_mut().value = Some(text.into());
        }

        let partition = consumed.partition.partition;
        let is_match = self.filter.matches_decoded(partition, &record, header_text);
        Verdict {
            is_match,
            is_undecodable,
        }
    }
}

/// A key or a value as the filter gets it.
enum Part {
    /// The filter does not read it, or can read its original bytes.
    Unchanged,
    /// Decoding has created this text.
    Text(String),
    /// Decoding has failed, so the filter gets the original bytes.
    Undecodable,
}

impl Part {
    fn new(decoded: Option<Decoded<'_>>) -> Self {
        let Some(decoded) = decoded else {
            return Self::Unchanged;
        };
        if decoded.problem.is_some() {
            return Self::Undecodable;
        }

        // Only owned text is new. Any other content is already in the record.
        match decoded.content {
            Content::Json(Cow::Owned(text)) | Content::Text(Cow::Owned(text)) => Self::Text(text),
            _ => Self::Unchanged,
        }
    }

    fn text_bytes(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Unchanged | Self::Undecodable => 0,
        }
    }
}

/// Returns the payload, unless decoding would certainly leave it unchanged. This test avoids the
/// future of [`decode`], whose creation takes as long as searching a small record.
fn worth_decoding<'a>(
    payload: Option<Payload<'a>>,
    options: &DecodeOptions,
) -> Option<Payload<'a>> {
    payload.filter(|payload| !payload.is_verbatim(options))
}

/// Decodes a key or value. Fails if the schema registry is unavailable, because a search would
/// otherwise miss all records that have a schema.
pub async fn decode<'a>(
    decoder: &Decoder,
    payload: Option<Payload<'a>>,
    options: &DecodeOptions,
) -> Result<Option<Decoded<'a>>, Error> {
    let Some(payload) = payload else {
        return Ok(None);
    };
    if let Some(decoded) = decoder.decode_cached(&payload, options) {
        return Ok(Some(decoded));
    }

    // The box keeps the future small, which is created for each record.
    let decoded = Box::pin(decoder.decode(&payload, options)).await;
    match &decoded.problem {
        // The decoder caches each response of the registry, so a problem that is not cached means
        // that the registry has not responded.
        Some(problem) if decoder.decode_cached(&payload, options).is_none() => {
            Err(Error::new(Code::Unavailable, sentence(problem)))
        }
        _ => Ok(Some(decoded)),
    }
}

impl RecordMatcher for Matcher {
    type Error = Error;

    async fn check(&mut self, consumed: &ConsumedRecord) -> Result<Verdict, Error> {
        if self.turn_bytes >= TURN_BYTES {
            self.turn_bytes = 0;
            yield_now().await;
        }
        self.turn_bytes += RECORD_BYTES + consumed.record.data_bytes();

        let (reads_key, reads_value) = match &self.filter {
            Filter::All => return Ok(true.into()),
            Filter::Text(_) => (true, true),
            Filter::Expression(expression) => (expression.reads_key(), expression.reads_value()),
        };

        let decoder = &self.call.state.decoder;
        let encodings = &self.encodings;

        let mut key = Part::Unchanged;
        if reads_key && let Some(payload) = worth_decoding(Payload::key(consumed), &encodings.key) {
            key = Part::new(decode(decoder, Some(payload), &encodings.key).await?);
        }

        // Decoding the value may wait for the schema registry. Other scans run meanwhile, and each
        // of them can hold a decoded key too, so the budget must cover the key.
        let _key_reservation = match &key {
            Part::Text(text) => Some(self.call.account.reserve(text.len())?),
            Part::Unchanged | Part::Undecodable => None,
        };

        let mut value = Part::Unchanged;
        if reads_value
            && let Some(payload) = worth_decoding(Payload::value(consumed), &encodings.value)
        {
            value = Part::new(decode(decoder, Some(payload), &encodings.value).await?);
        }

        self.turn_bytes += key.text_bytes() + value.text_bytes();
        Ok(self.apply_filter(consumed, key, value))
    }
}
