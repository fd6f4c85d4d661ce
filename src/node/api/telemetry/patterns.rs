//! Cache of the compiled patterns of client-metrics subscriptions. Each telemetry request is
//! matched against all patterns, and compiling a large one takes about 100 ms.

use std::collections::HashMap;

use ottla_config::alter::client_metrics::pattern_of;
use ottla_pattern::JavaPattern;
use parking_lot::Mutex;

/// Maximum number of cached patterns. The size of each is limited, too.
const PATTERNS_MAX: usize = 256;

/// Compiled patterns, shared by all connections.
#[derive(Default)]
pub struct PatternCache {
    /// Patterns by their text; `None` for invalid ones.
    patterns: Mutex<HashMap<String, Option<JavaPattern>>>,
}

impl PatternCache {
    /// Removes all patterns. Called when subscriptions have changed.
    pub fn clear(&self) {
        self.patterns.lock().clear();
    }

    /// Returns whether the pattern matches the whole value. Invalid patterns match nothing, and
    /// neither do patterns that exceed the backtracking limit.
    pub fn is_match(&self, pattern: &str, value: &str) -> bool {
        self.get_or_compile(pattern)
            .is_some_and(|compiled| compiled.is_match(value) == Ok(true))
    }

    fn get_or_compile(&self, pattern: &str) -> Option<JavaPattern> {
        let cached = self.patterns.lock().get(pattern).cloned();
        if let Some(compiled) = cached {
            return compiled;
        }

        // Compile without the lock, so that other requests need not wait.
        let compiled = pattern_of(pattern);

        // A full cache evicts nothing. Further patterns are compiled for each request, until the
        // cache is cleared.
        let mut patterns = self.patterns.lock();
        if patterns.len() < PATTERNS_MAX {
            patterns.insert(pattern.to_owned(), compiled.clone());
        }
        compiled
    }
}
