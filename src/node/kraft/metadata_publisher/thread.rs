//! Thread that calls the subscribers, so that a slow one (for example, one that creates ten
//! thousand partitions) does not delay the next commit or a heartbeat. Changes are delivered in log
//! order.
//!
//! A *subscriber* is a component of this node that acts on metadata changes. A change that it fails
//! to apply is published again, with a backoff.
//!
//! The caller of a write gets its response after the subscribers have applied the change, so that a
//! client finds the topic that it has just created. A slow subscriber cannot delay the response
//! forever: the write is committed, and the client sees the result later.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Instant;

use ottla_base::ErrorCode;
use ottla_base::retry::Backoff;
use ottla_metadata::{Delta, Image};
use parking_lot::Mutex;
use tracing::error;

use super::Publisher;

/// Maximum time that a response waits for the subscribers.
const RESPONSE_WAIT_MS: i64 = 5_000;

/// Sends the result of a change to its caller.
pub(crate) type Responder = Box<dyn FnOnce(Result<(), ErrorCode>) + Send>;

/// Callers that wait for a response, each with the result of its operation.
pub(crate) type PendingResponses = Vec<(Responder, Result<(), ErrorCode>)>;

/// New metadata image and its changes; `None` if nothing has changed.
pub(crate) type MetadataChange = Option<(Arc<Image>, Delta)>;

/// The responses that wait until one change is published. The publish thread sends them after the
/// subscribers have applied the change. If that takes too long, the controller sends them.
#[derive(Clone)]
struct SharedResponses(Arc<Mutex<PendingResponses>>);

impl SharedResponses {
    fn are_sent(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Sends the responses, unless the other thread has already taken them.
    fn send(&self) {
        let responses = std::mem::take(&mut *self.0.lock());
        for (respond, result) in responses {
            respond(result);
        }
    }
}

/// One job of the publish thread.
struct Publication {
    change: MetadataChange,
    responses: SharedResponses,
}

/// The responses of a publication, with the time at which it was passed to the publish thread.
struct QueuedResponses {
    queued_ms: i64,
    responses: SharedResponses,
}

/// Handle to the publish thread.
pub(crate) struct PublishThread {
    sender: mpsc::Sender<Publication>,
    thread: JoinHandle<()>,
    /// The responses that may still become overdue, from the oldest to the newest.
    queued: VecDeque<QueuedResponses>,
}

impl PublishThread {
    pub(crate) fn start(publisher: Publisher) -> std::io::Result<Self> {
        let (sender, receiver) = mpsc::channel();
        let thread = std::thread::Builder::new()
            .name("metadata-publish".into())
            .spawn(move || run(publisher, &receiver))?;
        Ok(Self {
            sender,
            thread,
            queued: VecDeque::new(),
        })
    }

    /// Publishes a change for which no response waits.
    pub(crate) fn send_change(&mut self, image: Arc<Image>, delta: Delta, now_ms: i64) {
        self.publish(Some((image, delta)), Vec::new(), now_ms);
    }

    /// Publishes a change to the subscribers, then sends the responses that wait for it.
    pub(crate) fn publish(
        &mut self,
        change: MetadataChange,
        responses: PendingResponses,
        now_ms: i64,
    ) {
        let responses = SharedResponses(Arc::new(Mutex::new(responses)));
        self.queued.push_back(QueuedResponses {
            queued_ms: now_ms,
            responses: responses.clone(),
        });

        // Sending fails only if the thread has ended, which callers detect with `has_died`.
        let _ = self.sender.send(Publication { change, responses });
        self.send_overdue_responses(now_ms);
    }

    /// Returns whether the thread has ended because a subscriber panicked. The node would then
    /// serve outdated metadata.
    pub(crate) fn has_died(&self) -> bool {
        self.thread.is_finished()
    }

    /// Sends the responses that have waited for the maximum time.
    pub(crate) fn send_overdue_responses(&mut self, now_ms: i64) {
        while let Some(oldest) = self.queued.front() {
            let may_wait =
                !oldest.responses.are_sent() && now_ms - oldest.queued_ms < RESPONSE_WAIT_MS;
            if may_wait {
                // All other entries are newer, so none is overdue.
                return;
            }

            oldest.responses.send();
            self.queued.pop_front();
        }
    }

    /// Waits until everything is published and all responses are sent.
    pub(crate) fn finish(self) {
        drop(self.sender);
        if self.thread.join().is_err() {
            error!("metadata publisher panicked");
        }
    }
}

/// Publishes the queued changes, and repeats the failed ones, until the sender is dropped.
fn run(mut publisher: Publisher, publications: &mpsc::Receiver<Publication>) {
    // Failed changes are repeated with the latest image.
    let mut image = Arc::new(Image::empty());
    let mut retries = Retries::default();

    loop {
        let received = match retries.due_at {
            Some(at) => publications.recv_timeout(at.saturating_duration_since(Instant::now())),
            None => publications.recv().map_err(RecvTimeoutError::from),
        };
        match received {
            Ok(Publication { change, responses }) => {
                if let Some((new_image, delta)) = change {
                    image = new_image;
                    publisher.publish(&image, &delta);
                }
                responses.send();
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }

        // A retry that is due also runs after a new change, so a steady stream of changes cannot
        // delay it.
        retries.run_if_due(&mut publisher, &image);
        retries.schedule(&publisher);
    }
}

/// Schedule for publishing the changes again that a subscriber has failed to apply.
#[derive(Default)]
struct Retries {
    backoff: Backoff,
    due_at: Option<Instant>,
}

impl Retries {
    fn run_if_due(&mut self, publisher: &mut Publisher, image: &Arc<Image>) {
        let is_due = self.due_at.is_some_and(|at| at <= Instant::now());
        if !is_due {
            return;
        }

        self.due_at = None;
        if let Some(delta) = publisher.failed_changes() {
            publisher.publish(image, &delta);
        }
    }

    /// Schedules a retry if changes have failed. One that is already scheduled keeps its time.
    fn schedule(&mut self, publisher: &Publisher) {
        if self.due_at.is_some() {
            return;
        }

        match publisher.failed_changes() {
            Some(_) => self.due_at = Some(Instant::now() + self.backoff.next_delay()),
            None => self.backoff = Backoff::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    fn pending_response(sender: &mpsc::Sender<u32>, number: u32) -> PendingResponses {
        let sender = sender.clone();
        vec![(Box::new(move |_| sender.send(number).unwrap()), Ok(()))]
    }

    fn empty_change() -> MetadataChange {
        Some((Arc::new(Image::empty()), Delta::default()))
    }

    #[test]
    fn responses_wait_for_the_subscribers_until_a_timeout() {
        let (release, gate) = channel::<()>();
        let (responses, received) = channel();
        let slow = move |_: &Arc<Image>, _: &Delta| gate.recv().unwrap();
        let mut publish_thread = PublishThread::start(Publisher::default().then(slow)).unwrap();

        publish_thread.publish(empty_change(), pending_response(&responses, 1), 0);
        publish_thread.send_overdue_responses(RESPONSE_WAIT_MS - 1);
        assert!(
            received.try_recv().is_err(),
            "the subscriber has not processed the change"
        );

        release.send(()).unwrap();
        assert_eq!(received.recv(), Ok(1));

        publish_thread.publish(empty_change(), pending_response(&responses, 2), 0);
        publish_thread.publish(None, pending_response(&responses, 3), 1);
        publish_thread.send_overdue_responses(RESPONSE_WAIT_MS);
        assert_eq!(received.recv(), Ok(2), "the subscriber is too slow");
        assert!(received.try_recv().is_err());

        release.send(()).unwrap();
        assert_eq!(received.recv(), Ok(3));

        publish_thread.finish();
        assert!(received.try_recv().is_err(), "each response is sent once");
    }

    #[test]
    fn failed_changes_are_published_again_without_a_new_change() {
        let failed = Delta {
            acls: true,
            ..Delta::default()
        };
        let (sender, received) = channel();
        let attempts = Arc::new(Mutex::new(0));
        let counter = attempts.clone();
        let retried = failed.clone();
        let publisher = Publisher::default()
            .then(move |_: &Arc<Image>, delta: &Delta| {
                *counter.lock() += 1;
                sender.send(delta.clone()).unwrap();
            })
            .retrying(move || match *attempts.lock() {
                1 | 2 => retried.clone(),
                _ => Delta::default(),
            });

        let mut publish_thread = PublishThread::start(publisher).unwrap();
        publish_thread.publish(empty_change(), Vec::new(), 0);
        for expected in [Delta::default(), failed.clone(), failed] {
            assert_eq!(
                received.recv_timeout(std::time::Duration::from_secs(60)),
                Ok(expected)
            );
        }

        publish_thread.finish();
        assert!(received.recv().is_err());
    }

    #[test]
    fn a_subscriber_that_panics_is_noticed() {
        let faulty = |_: &Arc<Image>, _: &Delta| panic!("a fault in a subscriber");
        let mut publish_thread = PublishThread::start(Publisher::default().then(faulty)).unwrap();
        assert!(!publish_thread.has_died());

        let (responses, received) = channel();
        publish_thread.publish(empty_change(), pending_response(&responses, 1), 0);
        while !publish_thread.has_died() {
            std::thread::yield_now();
        }

        publish_thread.finish();
        drop(responses);
        assert!(
            received.recv().is_err(),
            "unprocessed changes are not confirmed"
        );
    }
}
