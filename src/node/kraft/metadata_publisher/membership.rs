//! Delays a subscriber until this process is registered as a broker.
//!
//! A *subscriber* is a component that acts on metadata changes. It receives the new metadata
//! (`Image`) and the parts that have changed (`Delta`).
//!
//! After a crash, the metadata may still name this node as leader until the controller has detected
//! the failure. A subscriber that acted on it would append to logs that may have lost their last
//! records, in a leader epoch for which other replicas have different records. Truncation by leader
//! epoch would not detect this divergence. When a crashed broker registers again, the controller
//! removes it as leader, so the first image that contains the new registration is also the first
//! correct one.

use std::sync::Arc;

use ottla_base::Uuid;
use ottla_metadata::image::Broker;
use ottla_metadata::{Delta, Image};

use super::Subscriber;

/// Registration of this process. Subscribers receive no changes until the metadata image contains
/// it.
#[derive(Clone, Copy, Debug)]
pub struct Membership {
    pub broker_id: i32,
    /// Incarnation id of this process.
    pub incarnation_id: Uuid,
}

/// See [`subscribe_after_registration`].
pub struct SubscriberAfterRegistration<S> {
    membership: Option<Membership>,
    subscriber: S,
    state: State,
}

enum State {
    /// Not registered yet. Contains the first image that the subscriber did not receive; its first
    /// change is calculated from this image.
    Waiting(Option<Arc<Image>>),
    /// The subscriber receives each change.
    Registered,
}

/// Sends the complete metadata to the subscriber once this process is registered, and every change
/// after that. A controller-only node has nothing to wait for.
pub fn subscribe_after_registration<S: Subscriber>(
    membership: Option<Membership>,
    subscriber: S,
) -> SubscriberAfterRegistration<S> {
    SubscriberAfterRegistration {
        membership,
        subscriber,
        state: State::Waiting(None),
    }
}

impl Membership {
    fn is_in(self, image: &Image) -> bool {
        self.broker(image).is_some()
    }

    /// Returns whether the controller has registered and unfenced this process.
    pub fn is_unfenced_in(self, image: &Image) -> bool {
        self.broker(image).is_some_and(|broker| !broker.fenced)
    }

    fn broker(self, image: &Image) -> Option<&Broker> {
        let broker = image.brokers.get(&self.broker_id)?;
        (broker.incarnation_id == self.incarnation_id).then_some(broker)
    }
}

impl<S: Subscriber> Subscriber for SubscriberAfterRegistration<S> {
    fn apply(&mut self, image: &Arc<Image>, delta: &Delta) {
        let State::Waiting(first_image) = &mut self.state else {
            return self.subscriber.apply(image, delta);
        };

        let first_image = first_image.get_or_insert_with(|| image.clone());
        if let Some(membership) = self.membership
            && !membership.is_in(image)
        {
            return;
        }

        // The logs were loaded for the first image, so partitions that were deleted since then
        // must be removed.
        let everything = Delta::between(first_image, image);
        self.state = State::Registered;
        self.subscriber.apply(image, &everything);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use ottla_metadata::records::{Record, RegisterBrokerRecord, TopicRecord};

    use super::*;

    const OWN: Membership = Membership {
        broker_id: 1,
        incarnation_id: Uuid::from_u128(11),
    };

    fn registered(incarnation: u128) -> Record {
        RegisterBrokerRecord {
            broker_id: 1,
            incarnation_id: Uuid::from_u128(incarnation),
            ..RegisterBrokerRecord::default()
        }
        .into()
    }

    fn topic(id: u128, name: &str) -> Record {
        TopicRecord {
            name: name.to_owned(),
            topic_id: Uuid::from_u128(id),
        }
        .into()
    }

    fn image(records: Vec<Record>) -> Arc<Image> {
        let mut image = Image::empty();
        for record in records {
            let offset = image.offset + 1;
            image.apply(&record, offset, &mut Delta::default()).unwrap();
        }
        Arc::new(image)
    }

    #[test]
    fn subscribers_get_no_metadata_before_the_registration() {
        let received = Arc::new(Mutex::new(Vec::new()));
        let recorder = received.clone();
        let mut subscriber =
            subscribe_after_registration(Some(OWN), move |_: &Arc<Image>, delta: &Delta| {
                let topics = delta.topics.keys().chain(delta.deleted_topics.keys());
                let topics: Vec<u128> = topics.map(Uuid::as_u128).collect();
                recorder.lock().unwrap().push(topics);
            });

        let before = image(vec![registered(10), topic(1, "old"), topic(2, "kept")]);
        subscriber.apply(&before, &Delta::from_empty(&before));
        subscriber.apply(&before, &Delta::default());
        assert!(
            received.lock().unwrap().is_empty(),
            "another process was that broker"
        );

        let registered = image(vec![topic(2, "kept"), topic(3, "new"), registered(11)]);
        subscriber.apply(&registered, &Delta::default());
        subscriber.apply(&before, &Delta::default());
        assert_eq!(*received.lock().unwrap(), [vec![2, 3, 1], vec![]]);
    }
}
