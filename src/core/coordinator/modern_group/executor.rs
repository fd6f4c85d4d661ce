//! Execution of assignors. The target assignment of a large group can take 0.1 s, which would stall
//! the other async tasks on the same thread.
//!
//! This crate has no async runtime, so the broker supplies a function that first moves those tasks
//! to another thread. That handoff has a cost, so small assignments skip it.

/// Maximum number of members plus partitions or tasks for which the assignor is called directly.
const QUICK_SIZE_MAX: usize = 200;

/// A function that calls its argument once, in a context that may block. The call is synchronous,
/// so the other commands of this coordinator partition wait for it. The default calls the argument
/// directly.
#[derive(Clone, Copy, Debug)]
pub struct AssignorExecutor(pub fn(&mut dyn FnMut()));

impl Default for AssignorExecutor {
    fn default() -> Self {
        Self(|assign| assign())
    }
}

impl AssignorExecutor {
    /// Returns the result of `assign`. `size` is the number of members plus the number of
    /// partitions or tasks.
    pub(crate) fn run<T: Default>(self, size: usize, mut assign: impl FnMut() -> T) -> T {
        if size <= QUICK_SIZE_MAX {
            return assign();
        }

        // A function pointer cannot be generic, so the result is returned through a variable.
        let Self(run_blocking) = self;
        let mut assignment = T::default();
        run_blocking(&mut || assignment = assign());
        assignment
    }
}
