//! The size of campaigns: tests that try many seeds, inputs or crash points.

/// Returns `full` if the environment has `OTTLA_FULL_TESTS=1`, as in CI and `just test`. Otherwise
/// returns `quick`, so that a plain `cargo test` ends in a few minutes.
///
/// The values are usually a number of seeds, or a stride through the crash points. A prime stride
/// avoids crashing at the same step of each repeated sequence of operations.
pub fn campaign_size<T>(quick: T, full: T) -> T {
    let is_full = std::env::var_os("OTTLA_FULL_TESTS").is_some_and(|value| value == "1");
    if is_full { full } else { quick }
}
