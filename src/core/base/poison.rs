//! Lock guards that react to a panic, which may leave the protected state partly updated.
//!
//! The locks of `parking_lot` have no poisoning, so the next thread would use that state. The guard
//! here runs a callback first, with which the owner can mark the state as unusable (decision 22).

use std::ops::{Deref, DerefMut};
use std::thread::panicking;

/// Wraps a lock guard. If the thread panics while it holds the lock, `poison` runs before the lock
/// is released.
pub fn on_panic<T, G: DerefMut<Target = T>>(
    guard: G,
    poison: impl FnMut(&mut T),
) -> impl DerefMut<Target = T> {
    PoisonGuard {
        guard,
        poison,
        was_panicking: panicking(),
    }
}

struct PoisonGuard<G: DerefMut, P: FnMut(&mut G::Target)> {
    guard: G,
    poison: P,
    /// Whether a destructor took the lock during an unrelated panic, which cannot have damaged the
    /// state.
    was_panicking: bool,
}

impl<G: DerefMut, P: FnMut(&mut G::Target)> Deref for PoisonGuard<G, P> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.guard
    }
}

impl<G: DerefMut, P: FnMut(&mut G::Target)> DerefMut for PoisonGuard<G, P> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.guard
    }
}

impl<G: DerefMut, P: FnMut(&mut G::Target)> Drop for PoisonGuard<G, P> {
    fn drop(&mut self) {
        if panicking() && !self.was_panicking {
            (self.poison)(&mut *self.guard);
        }
    }
}
