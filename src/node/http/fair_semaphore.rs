//! A semaphore for which owners take turns.
//!
//! A request first takes a permit of its owner, and then one of the shared semaphore, whose queue
//! is first in, first out.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The holder of a share of a limited resource.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Owner {
    /// A principal that has logged in, with all its sessions.
    Principal(Arc<str>),
    /// A client without a login. See [`Caller::network`](crate::Caller::network).
    Network(IpAddr),
}

/// A semaphore with `count` permits, for which one owner cannot fill the queue.
pub struct FairSemaphore {
    count: usize,
    shared: Arc<Semaphore>,
    /// An owner has at most `count` places in the queue of `shared`, so its other requests do not
    /// delay other owners.
    by_owner: Mutex<HashMap<Owner, Weak<Semaphore>>>,
}

/// A permit of a [`FairSemaphore`]. Dropping it releases it.
pub struct FairPermit {
    _shared: Option<OwnedSemaphorePermit>,
    _place: Option<OwnedSemaphorePermit>,
}

impl FairSemaphore {
    pub fn new(count: usize) -> Self {
        Self {
            count,
            shared: Arc::new(Semaphore::new(count)),
            by_owner: Mutex::default(),
        }
    }

    /// Waits until a permit is available.
    pub async fn acquire(&self, owner: &Owner) -> FairPermit {
        // Acquiring a permit only fails if the semaphore is closed, which never happens.
        let place = self.places_of(owner).acquire_owned().await.ok();
        let shared = self.shared.clone().acquire_owned().await.ok();

        FairPermit {
            _shared: shared,
            _place: place,
        }
    }

    /// Returns the semaphore of an owner. It exists only while the owner holds or awaits a permit.
    fn places_of(&self, owner: &Owner) -> Arc<Semaphore> {
        let mut by_owner = self.by_owner.lock();
        if let Some(places) = by_owner.get(owner).and_then(Weak::upgrade) {
            return places;
        }

        by_owner.retain(|_, places| places.strong_count() > 0);
        let places = Arc::new(Semaphore::new(self.count));
        by_owner.insert(owner.clone(), Arc::downgrade(&places));

        places
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn the_queue_of_one_owner_does_not_delay_another() {
        let [busy, other] = ["busy", "other"].map(|name| Owner::Principal(name.into()));
        let permits = FairSemaphore::new(1);
        let running = permits.acquire(&busy).await;

        let mut queue = [&busy, &busy, &other].map(|owner| Box::pin(permits.acquire(owner)));
        let mut poll = || {
            queue
                .each_mut()
                .map(|waiting| waiting.now_or_never().is_some())
        };
        assert_eq!(poll(), [false; 3]);

        drop(running);
        assert_eq!(poll(), [false, false, true]);
    }
}
