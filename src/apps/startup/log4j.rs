//! Log levels from a `log4j2.properties` file, which Strimzi updates without a restart. Appenders
//! and layouts are ignored.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs, thread};

use ottla_api::configs::loggers;
use ottla_config::properties;
use tracing::{info, warn};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Applies the levels of the file now and after each change, unless a variable sets the log filter.
pub(super) fn follow(path: PathBuf) {
    if env::var_os("OTTLA_LOG")
        .or(env::var_os("RUST_LOG"))
        .is_some()
    {
        return;
    }
    let mut applied = String::new();
    let mut apply = move || {
        let Some(text) = fs::read_to_string(&path)
            .ok()
            .filter(|text| *text != applied)
        else {
            return;
        };
        match properties::parse(&text) {
            Ok(entries) => {
                let entries = entries.into_iter().map(|entry| (entry.key, entry.value));
                let ignored = loggers::replace(&levels(&entries.collect()));
                info!(path = %path.display(), ?ignored, "applied the log levels");
            }
            Err(error) => warn!(path = %path.display(), %error, "ignored the log levels"),
        }
        applied = text;
    };
    apply();
    let watch = move || {
        loop {
            thread::sleep(CHECK_INTERVAL);
            apply();
        }
    };
    if let Err(error) = thread::Builder::new()
        .name("log-levels".to_owned())
        .spawn(watch)
    {
        warn!(%error, "failed to watch the log levels");
    }
}

/// Returns the names of the loggers with their levels.
fn levels(entries: &BTreeMap<String, String>) -> Vec<(&str, &str)> {
    let level = |logger: &str| {
        // The short form is `rootLogger = LEVEL, APPENDER`.
        let text = entries
            .get(&format!("{logger}.level"))
            .or(entries.get(logger))?;
        let text = text.split(',').next()?.trim();
        let property = text
            .strip_prefix("${")
            .and_then(|rest| rest.strip_suffix('}'));
        let value = property.and_then(|name| entries.get(&format!("property.{name}")));
        Some(value.map_or(text, |value| value.trim()))
    };
    let named = entries.iter().filter_map(|(key, name)| {
        let logger = key
            .strip_suffix(".name")
            .filter(|key| key.starts_with("logger."))?;
        Some((name.trim(), level(logger)?))
    });
    let root = level("rootLogger").map(|level| (loggers::ROOT, level));
    named.chain(root).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_read_in_all_forms() {
        let entries = [
            ("appender.console.name", "STDOUT"),
            ("logger.a.level", "${level}"),
            ("logger.a.name", "kafka"),
            ("logger.b.name", "without.level"),
            ("property.level", "debug"),
            ("rootLogger", "WARN, STDOUT"),
        ];
        let entries = entries.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(
            levels(&entries.into()),
            [("kafka", "debug"), ("root", "WARN")]
        );
    }
}
