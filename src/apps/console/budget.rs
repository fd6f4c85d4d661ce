//! The budget of the console: one limit in bytes for everything that the requests of users hold
//! (decision 44).
//!
//! A request reserves a fixed amount while it is in progress, which also limits the number of
//! streams and of changes. It reserves more for each buffer whose size a client can choose. A
//! reservation never waits: it succeeds, or the request fails.
//!
//! Each request has an *owner*: its principal, or the network of a client without a login. A
//! reservation succeeds only if the free bytes afterwards are at least as many as the owner then
//! holds. A single owner can thus take half of the budget, a second one half of the rest, and so
//! on, which leaves room for further owners.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_config::keys;
use ottla_http::Owner;
use ottla_peers::{Memory, MemoryExhausted, MemoryLimit, Reservation};
use parking_lot::Mutex;

use crate::error::Error;

/// Fixed cost of a request: its connections, its client, and buffers that are too small for a
/// reservation.
const REQUEST_BYTES: usize = 1 << 20;
/// Estimate for the metadata, offsets and sizes that a request reads.
const REQUEST_BYTES_PER_REPLICA: usize = 64;
/// Number of requests that fit in the budget, however large the cluster is.
const REQUESTS_MIN: usize = 32;

/// The total size of the budget, and the bytes that each owner holds.
pub struct Budget {
    total_bytes: usize,
    used: Mutex<Used>,
}

#[derive(Default)]
struct Used {
    bytes: usize,
    /// The part of `bytes` that clients without a login hold.
    anonymous_bytes: usize,
    by_owner: HashMap<Owner, usize>,
}

/// The handle with which one request reserves memory. The fixed cost of the request stays reserved
/// until the last clone is dropped.
#[derive(Clone)]
pub struct Account {
    share: Arc<OwnerShare>,
    _fixed_cost: Arc<Reservation>,
}

/// The owner's share of the budget. Each request has its own instance, which charges the
/// reservations of that request to the owner.
struct OwnerShare {
    budget: Arc<Budget>,
    owner: Owner,
    /// Whether a reservation of the request has failed.
    has_refused: AtomicBool,
}

impl Budget {
    pub fn new(total_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            total_bytes,
            used: Mutex::default(),
        })
    }

    /// Admits a request in a cluster with this number of replicas. Fails if the share of the owner
    /// is used up.
    pub fn admit(self: &Arc<Self>, owner: Owner, replicas: usize) -> Result<Account, Error> {
        let share = Arc::new(OwnerShare {
            budget: self.clone(),
            owner,
            has_refused: AtomicBool::new(false),
        });

        // The estimate grows with the cluster. The cap keeps the fixed cost alone from using up the
        // budget of a large cluster.
        let estimate_bytes = REQUEST_BYTES + replicas * REQUEST_BYTES_PER_REPLICA;
        let request_bytes = estimate_bytes.min(self.total_bytes / REQUESTS_MIN);
        let fixed_cost = Memory::limited_by(share.clone()).reserve(request_bytes)?;

        Ok(Account {
            share,
            _fixed_cost: Arc::new(fixed_cost),
        })
    }
}

impl OwnerShare {
    /// Returns how many more bytes the owner may reserve.
    fn available_bytes_with(&self, used: &Used) -> usize {
        let total_bytes = self.budget.total_bytes;
        let mut free_bytes = total_bytes - used.bytes;

        // A client can easily use many addresses. Clients without a login are therefore limited to
        // three quarters of the budget together, which leaves a quarter for the principals.
        if let Owner::Network(_) = self.owner {
            let anonymous_bytes_max = total_bytes / 4 * 3;
            free_bytes = free_bytes.min(anonymous_bytes_max - used.anonymous_bytes);
        }

        // Reserving `n` bytes is allowed if `held + n <= free - n`, so `n <= (free - held) / 2`.
        let held_bytes = used.by_owner.get(&self.owner).copied().unwrap_or(0);
        free_bytes.saturating_sub(held_bytes) / 2
    }
}

impl MemoryLimit for OwnerShare {
    fn available_bytes(&self) -> usize {
        self.available_bytes_with(&self.budget.used.lock())
    }

    fn try_reserve(&self, bytes: usize) -> bool {
        let mut used = self.budget.used.lock();
        if bytes > self.available_bytes_with(&used) {
            self.has_refused.store(true, Ordering::Relaxed);
            return false;
        }

        used.bytes += bytes;
        if let Owner::Network(_) = self.owner {
            used.anonymous_bytes += bytes;
        }
        *used.by_owner.entry(self.owner.clone()).or_default() += bytes;

        true
    }

    fn release(&self, bytes: usize) {
        let mut used = self.budget.used.lock();

        used.bytes -= bytes;
        if let Owner::Network(_) = self.owner {
            used.anonymous_bytes -= bytes;
        }

        match used.by_owner.get_mut(&self.owner) {
            Some(held_bytes) if *held_bytes > bytes => *held_bytes -= bytes,
            _ => {
                used.by_owner.remove(&self.owner);
            }
        }
    }
}

impl Account {
    pub fn owner(&self) -> &Owner {
        &self.share.owner
    }

    /// Returns a handle with which the client crates reserve their buffers from this account.
    pub fn memory(&self) -> Memory {
        Memory::limited_by(self.share.clone())
    }

    pub fn reserve(&self, bytes: usize) -> Result<Reservation, Error> {
        Ok(self.memory().reserve(bytes)?)
    }

    /// Fails if a reservation of this request has failed. The client crates report a failed
    /// reservation as a failure of a broker, so their error does not reveal the cause.
    pub fn check(&self) -> Result<(), Error> {
        if self.share.has_refused.load(Ordering::Relaxed) {
            return Err(exhausted());
        }
        Ok(())
    }
}

impl From<MemoryExhausted> for Error {
    fn from(_: MemoryExhausted) -> Self {
        exhausted()
    }
}

/// Returns the error for a failed reservation, which asks the client to retry after 5 seconds.
fn exhausted() -> Error {
    let key = keys::OTTLA_CONSOLE_MEMORY_BYTES;
    Error {
        message: format!(
            "Your requests need more than your share of the console's memory on this node. Close \
             other searches and try again, or increase {key}."
        ),
        ..Error::too_many_requests("requests", 5)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns as many requests as the owner can open.
    fn fill(budget: &Arc<Budget>, owner: &Owner) -> Vec<Account> {
        std::iter::from_fn(|| budget.admit(owner.clone(), 0).ok()).collect()
    }

    fn principal(number: u8) -> Owner {
        Owner::Principal(format!("User:{number}").into())
    }

    #[test]
    fn each_principal_leaves_as_much_as_it_holds() {
        let budget = Budget::new(256 << 20);
        for _ in 0..2 {
            let held = [1, 2, 3, 4].map(|number| fill(&budget, &principal(number)));
            assert_eq!(held.each_ref().map(Vec::len), [128, 64, 32, 16]);
        }

        assert!(budget.used.lock().by_owner.is_empty());
    }

    #[test]
    fn any_number_of_addresses_leaves_a_quarter() {
        let budget = Budget::new(256 << 20);
        let held = Vec::from_iter(
            (0..200).map(|number| fill(&budget, &Owner::Network([10, 0, 0, number].into()))),
        );

        assert_eq!(held[0].len(), 96);
        assert_eq!(fill(&budget, &principal(1)).len(), 32);
    }

    #[test]
    fn a_refusal_concerns_only_its_request() {
        let budget = Budget::new(64 << 20);
        let [large, small] =
            [usize::MAX >> 8, 0].map(|replicas| budget.admit(principal(1), replicas).unwrap());

        assert!(large.reserve(30 << 20).is_err() && large.check().is_err());
        assert!(small.reserve(29 << 20).is_ok() && small.check().is_ok());
    }

    /// `docs/operating/console-limits.md` states these limits.
    #[test]
    fn eight_full_shares_exclude_other_owners_of_their_kind() {
        let network = |number: u8| Owner::Network([10, 0, 0, number].into());
        for owner in [principal as fn(u8) -> Owner, network] {
            let budget = Budget::new(256 << 20);
            let held = Vec::from_iter((0..9).map(|number| fill(&budget, &owner(number))));
            assert_eq!(held.iter().position(Vec::is_empty), Some(8));
        }
    }
}
