//! Log levels from a `log4j2.properties` file, which Strimzi updates without a restart. Appenders
//! and layouts are ignored.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs, thread};

use ottla_api::configs::loggers;
use ottla_config::properties;
use tracing::{info, warn};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Applies the levels of the file now and after each change, unless a variable sets the log filter.
pub(super) fn follow(path: PathBuf) {
    if env::var_os("OTTLA_LOG").is_some() || env::var_os("RUST_LOG").is_some() {
        return;
    }

    let mut applied_text = String::new();
    apply_if_changed(&path, &mut applied_text);

    let watch = move || {
        loop {
            thread::sleep(CHECK_INTERVAL);
            apply_if_changed(&path, &mut applied_text);
        }
    };
    let spawned = thread::Builder::new()
        .name("log-levels".to_owned())
        .spawn(watch);
    if let Err(error) = spawned {
        warn!(%error, "failed to watch the log levels");
    }
}

/// Applies the levels of the file, unless it is unreadable or still contains `applied_text`.
fn apply_if_changed(path: &Path, applied_text: &mut String) {
    let Ok(text) = fs::read_to_string(path) else {
        return;
    };
    if text == *applied_text {
        return;
    }

    match properties::parse(&text) {
        Ok(entries) => {
            let entries = entries
                .into_iter()
                .map(|entry| (entry.key, entry.value))
                .collect();
            let ignored = loggers::replace(&levels(&entries));
            info!(path = %path.display(), ?ignored, "applied the log levels");
        }
        Err(error) => warn!(path = %path.display(), %error, "ignored the log levels"),
    }

    // An invalid file is also remembered, so that it causes only one warning.
    *applied_text = text;
}

/// Returns the names of the loggers with their levels.
fn levels(entries: &BTreeMap<String, String>) -> Vec<(&str, &str)> {
    let mut levels = Vec::new();

    // A logger has the entries `logger.ID.name` and `logger.ID.level`.
    for (key, name) in entries {
        if let Some(logger) = key.strip_suffix(".name")
            && logger.starts_with("logger.")
            && let Some(level) = level_of(entries, logger)
        {
            levels.push((name.trim(), level));
        }
    }
    if let Some(level) = level_of(entries, "rootLogger") {
        levels.push((loggers::ROOT, level));
    }

    levels
}

/// Returns the level of `logger`, which is `logger.ID` or `rootLogger`.
fn level_of<'a>(entries: &'a BTreeMap<String, String>, logger: &str) -> Option<&'a str> {
    // The short form is `rootLogger = LEVEL, APPENDER`.
    let text = entries
        .get(&format!("{logger}.level"))
        .or(entries.get(logger))?;
    let level = text.split(',').next()?.trim();

    // `${NAME}` refers to the entry `property.NAME`.
    if let Some(name) = level
        .strip_prefix("${")
        .and_then(|rest| rest.strip_suffix('}'))
        && let Some(value) = entries.get(&format!("property.{name}"))
    {
        return Some(value.trim());
    }
    Some(level)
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
