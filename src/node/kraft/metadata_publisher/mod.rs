//! Distributes metadata changes from the metadata log to the subscribers of this node.
//!
//! The order ensures that clients never learn of a partition that their broker does not serve yet:
//! first the replicas (which create, delete, lead and follow), then the image that request handlers
//! use, then the coordinators (which load the contents of their partitions).
//!
//! A change consists of an `Image`, the complete new metadata, and a `Delta`, which names the parts
//! that have changed.

pub mod membership;
pub(super) mod thread;

use std::sync::Arc;

use ottla_metadata::{Delta, Image};
use tokio::sync::watch;

/// A component that acts on metadata changes. It is called on a dedicated thread and may block for
/// short disk I/O. It must never wait for the controller.
pub trait Subscriber: Send {
    fn apply(&mut self, image: &Arc<Image>, delta: &Delta);
}

impl<F: FnMut(&Arc<Image>, &Delta) + Send> Subscriber for F {
    fn apply(&mut self, image: &Arc<Image>, delta: &Delta) {
        self(image, delta);
    }
}

/// The subscribers, in the order in which they receive a change.
#[derive(Default)]
pub struct Publisher {
    subscribers: Vec<Box<dyn Subscriber>>,
    /// See [`Self::retrying`].
    failed: Option<Box<dyn Fn() -> Delta + Send>>,
}

impl Publisher {
    /// Adds a subscriber, which receives each change after the subscribers that were added before
    /// it.
    #[must_use]
    pub fn then(mut self, subscriber: impl Subscriber + 'static) -> Self {
        self.subscribers.push(Box::new(subscriber));
        self
    }

    /// Adds a subscriber that sends each image to a channel. Its receivers thus only see images
    /// that the earlier subscribers have applied.
    #[must_use]
    pub(super) fn then_send_to(self, sender: watch::Sender<Arc<Image>>) -> Self {
        self.then(move |image: &Arc<Image>, _: &Delta| {
            sender.send_replace(image.clone());
        })
    }

    /// Sets the function that returns the changes that a subscriber failed to apply. They are
    /// published again, with a backoff, until none are left. All subscribers receive them, because
    /// later ones depend on earlier ones.
    #[must_use]
    pub fn retrying(mut self, failed: impl Fn() -> Delta + Send + 'static) -> Self {
        self.failed = Some(Box::new(failed));
        self
    }

    /// Returns the changes to publish again; `None` if there are none.
    pub(super) fn failed_changes(&self) -> Option<Delta> {
        let failed = self.failed.as_ref()?;
        let delta = failed();
        (!delta.is_empty()).then_some(delta)
    }

    pub(super) fn publish(&mut self, image: &Arc<Image>, delta: &Delta) {
        for subscriber in &mut self.subscribers {
            subscriber.apply(image, delta);
        }
    }
}
