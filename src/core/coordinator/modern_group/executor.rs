//! Execution of assignors. The target assignment of a large group can take 0.1 s, which is too long
//! for a reactor thread.

/// Maximum size of an assignment that is computed inline.
const QUICK_SIZE_MAX: usize = 200;

/// A function that calls its argument once, in a context that may block. The other commands of the
/// shard wait for it.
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
