//! The authorization denials of one request, so that each is logged only once.
//!
//! A request can repeat a resource name at the cost of a few bytes, while each log line has
//! hundreds.

use std::collections::HashSet;
use std::hash::BuildHasher;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use crate::authorizer::{Operation, Resource};

/// Hashes of the denials, with a random key. A request without denials allocates nothing.
#[derive(Clone, Default)]
pub(crate) struct Denials(OnceLock<Arc<Mutex<HashSet<u64>>>>);

impl Denials {
    /// Adds a denial, and returns whether it is the first of its kind.
    #[cold]
    pub fn insert(&self, operation: Operation, resource: Resource, name: &str) -> bool {
        let mut seen = self.0.get_or_init(Arc::default).lock();
        let denial = (operation as i8, resource as i8, name);
        let hash = seen.hasher().hash_one(denial);
        seen.insert(hash)
    }
}
