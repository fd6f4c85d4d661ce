//! Replays the metadata log into an image, including transactions that span several batches.
//!
//! Records between BeginTransaction and EndTransaction are applied to a copy of the image, which is
//! cheap. The copy replaces the image at the end of the transaction, or is discarded if it is
//! aborted.

use crate::delta::Delta;
use crate::image::{Image, ImageError};
use crate::raft::LogPosition;
use crate::records::Record;

/// A metadata image that is updated from a log.
#[derive(Clone, Debug)]
pub struct Replay {
    image: Image,
    /// Changes of `image` that the caller has not taken yet.
    delta: Delta,
    /// The transaction whose BeginTransaction record has been applied, but not yet its end.
    transaction: Option<Box<OpenTransaction>>,
    /// End of the last applied record that is not a NoOpRecord.
    changes_end: LogPosition,
}

/// The image and the delta that take effect if the transaction is committed.
#[derive(Clone, Debug, Default)]
struct OpenTransaction {
    image: Image,
    delta: Delta,
}

impl Replay {
    pub fn new(image: Image) -> Self {
        Self {
            changes_end: end_of(&image),
            image,
            delta: Delta::default(),
            transaction: None,
        }
    }

    /// Returns the image without the records of an open transaction.
    pub fn image(&self) -> &Image {
        &self.image
    }

    /// Returns the image, to update the voters and `kraft.version` from control records.
    pub fn image_mut(&mut self) -> &mut Image {
        &mut self.image
    }

    /// Returns the changes since the last call.
    pub fn take_delta(&mut self) -> Delta {
        std::mem::take(&mut self.delta)
    }

    /// Returns the end of the applied records, without the NoOpRecords that follow the last other
    /// record. An idle log keeps growing by these, but a log that lacks them has lost no metadata.
    pub fn changes_end(&self) -> LogPosition {
        self.changes_end
    }

    /// Returns whether a transaction is open. Snapshots must not end inside one.
    pub fn in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// Applies the record at `offset`, which was written in the leader epoch `epoch`.
    pub fn apply(&mut self, record: &Record, offset: i64, epoch: i32) -> Result<(), ImageError> {
        match (record, self.transaction.as_deref_mut()) {
            (Record::BeginTransaction(_), None) => {
                let transaction = OpenTransaction {
                    image: self.image.clone(),
                    delta: self.delta.clone(),
                };
                self.transaction = Some(Box::new(transaction));
            }
            (Record::EndTransaction(_), Some(transaction)) => {
                let committed = std::mem::take(transaction);
                self.image = committed.image;
                self.delta = committed.delta;
                self.transaction = None;
            }
            (Record::AbortTransaction(_), Some(_)) => self.transaction = None,

            // The image rejects a transaction marker that is out of place.
            (_, Some(OpenTransaction { image, delta })) => image.apply(record, offset, delta)?,
            (_, None) => self.image.apply(record, offset, &mut self.delta)?,
        }

        // The position advances inside a transaction too, although its records are not visible yet.
        self.image.offset = offset;
        self.image.epoch = epoch;
        if !matches!(record, Record::NoOp(_)) {
            self.changes_end = end_of(&self.image);
        }
        Ok(())
    }

    /// Skips a control record, which does not change the image.
    pub fn advance(&mut self, offset: i64, epoch: i32) {
        self.image.offset = offset;
        self.image.epoch = epoch;
        self.changes_end = end_of(&self.image);
    }
}

fn end_of(image: &Image) -> LogPosition {
    LogPosition {
        epoch: image.epoch,
        end_offset: image.offset + 1,
    }
}
