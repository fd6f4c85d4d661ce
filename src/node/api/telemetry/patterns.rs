//! Cache of the compiled patterns of client-metrics subscriptions. Each telemetry request is
//! matched against all patterns, and compiling a large one takes about 100 ms.

use std::collections::HashMap;

use ottla_config::alter::client_metrics::pattern_of;
use ottla_pattern::JavaPattern;
use parking_lot::Mutex;

/// Maximum number of cached patterns. The size of each is limited, too.
const PATTERNS_MAX: usize = 256;

/// Patterns by their text; `None` for invalid ones.
#[derive(Default)]
pub struct PatternCache(Mutex<HashMap<String, Option<JavaPattern>>>);

impl PatternCache {
    /// Removes all patterns. Called when subscriptions have changed.
    pub fn clear(&self) {
        self.0.lock().clear();
    }

    /// Returns whether the pattern matches the whole value. Invalid patterns match nothing, and
    /// neither do patterns that exceed the backtracking limit.
    pub fn is_match(&self, pattern: &str, value: &str) -> bool {
        let cached = self.0.lock().get(pattern).cloned();
        let compiled = cached.unwrap_or_else(|| {
            let compiled = pattern_of(pattern);
            let mut patterns = self.0.lock();
            if patterns.len() < PATTERNS_MAX {
                patterns.insert(pattern.to_owned(), compiled.clone());
            }
            compiled
        });
        compiled.is_some_and(|compiled| compiled.is_match(value) == Ok(true))
    }
}
