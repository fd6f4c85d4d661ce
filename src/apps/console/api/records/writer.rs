//! Writes records to a topic, for the changes in `produce` and `send_again`. Also has the helpers
//! that their previews share.
//!
//! The *budget* is the console's memory limit. A request reserves its buffers from it through its
//! `Account`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::ids::is_internal_topic;
use ottla_client::producer::{Completed, Record};
use ottla_client::{Producer, ProducerSettings, count};
use ottla_config::ClientConfig;
use ottla_metadata::image::Topic;
use ottla_peers::Reservation;
use ottla_quota::Measured;
use parking_lot::Mutex;

use super::BATCH_BYTES_MAX;
use crate::api::topics::{cleanup_policies, find};
use crate::error::Error;
use crate::router::{Call, Difference};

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

/// Returns a topic to which clients can write. Fails if it does not exist, because the producer
/// would create it.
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
