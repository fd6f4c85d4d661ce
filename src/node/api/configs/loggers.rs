//! The log levels of this process, as Kafka's broker loggers (KIP-412): `root`, the modules of
//! Ottla, and Kafka's best-known loggers.
//!
//! Logger names are module paths with dots, because Kafka's tools do not allow colons in a key:
//! `ottla.net` is the crate `ottla_net`. The names of Kafka's loggers are mapped to the modules
//! that log the same events (`KAFKA_LOGGERS`).
//!
//! The `tracing` crate calls a module path a *target*, and takes levels as filter *directives* such
//! as `info,ottla_net=debug`. This module translates between these and Kafka's loggers.
//!
//! Log levels apply to the whole process, until it ends. `ottla_startup` installs the function that
//! changes them. Without it, levels are stored but have no effect.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;

use crate::request_log;

/// The root logger, from which all other loggers inherit their level.
pub const ROOT: &str = "root";

/// Target of the console's audit lines. No log level turns them off.
pub const AUDIT_TARGET: &str = "ottla_console::audit";

/// Target of the allowed and denied operations, like Kafka's `kafka.authorizer.logger`.
pub const AUTHORIZER_TARGET: &str = "ottla_api::authorizer";

/// Log levels of Kafka.
pub const LEVELS: &[&str] = &["DEBUG", "ERROR", "FATAL", "INFO", "TRACE", "WARN"];

/// Crates that write log lines. `ottla.coordinator` includes `coordinator_runtime`, because filters
/// match the beginning of a target.
const MODULES: &[&str] = &[
    "kafka_protocol",
    "ottla",
    "ottla.api",
    "ottla.broker",
    "ottla.console",
    "ottla.coordinator",
    "ottla.credentials",
    "ottla.http",
    "ottla.kraft",
    "ottla.monitoring",
    "ottla.net",
    "ottla.peers",
    "ottla.replica",
    "ottla.startup",
    "ottla.storage",
    "ottla.tasks",
    "ottla.tier",
    "tokio",
];

/// Logs every request at DEBUG. As in Kafka's `log4j2.yaml` it has a level of its own, so that
/// `root=DEBUG` does not turn it on.
const REQUEST_LOGGER: &str = "kafka.request.logger";
const REQUEST_LOGGER_LEVEL: &str = "WARN";

/// Kafka's loggers and the modules that log their events: the loggers in Kafka's `log4j2.yaml`, and
/// packages that operators debug.
const KAFKA_LOGGERS: &[(&str, &[&str])] = &[
    ("kafka", &["ottla"]),
    ("kafka.authorizer.logger", &["ottla.api.authorizer"]),
    ("kafka.controller", CONTROLLER),
    ("kafka.log.LogCleaner", CLEANER),
    ("kafka.network", &["ottla.net"]),
    ("kafka.network.RequestChannel$", &[REQUEST_LOGGER]),
    ("kafka.server.KafkaApis", &["ottla.api"]),
    ("kafka.server.ReplicaManager", &["ottla.replica"]),
    ("org.apache.kafka", &["ottla"]),
    ("org.apache.kafka.controller", CONTROLLER),
    ("org.apache.kafka.coordinator", &["ottla.coordinator"]),
    ("org.apache.kafka.raft", &["ottla.kraft.metadata_log"]),
    ("org.apache.kafka.storage", &["ottla.storage"]),
    ("org.apache.kafka.storage.internals.log.LogCleaner", CLEANER),
    (
        "state.change.logger",
        &["ottla.replica", "ottla.kraft.metadata_publisher"],
    ),
];
const CONTROLLER: &[&str] = &["ottla.kraft.controller_loop"];
const CLEANER: &[&str] = &[
    "ottla.storage.cleaner",
    "ottla.replica.log_maintenance.log_cleaner",
];

/// Returns the modules of one of Kafka's loggers, or the module with this name.
fn modules_of(name: &str) -> Vec<&str> {
    match KAFKA_LOGGERS.iter().find(|(logger, _)| *logger == name) {
        Some((_, modules)) => modules.to_vec(),
        None => vec![name],
    }
}

/// Prepends two defaults to the user's directives, which can override them: ERROR for the root
/// logger, and the level of the request logger.
pub fn with_request_logger(directives: &str) -> String {
    format!(
        "error,{}={REQUEST_LOGGER_LEVEL},{directives}",
        request_log::TARGET
    )
}

static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

/// Counts a log line that could not be written.
pub fn record_dropped_line() {
    DROPPED_LINES.fetch_add(1, Ordering::Relaxed);
}

/// Returns the number of log lines that this process could not write.
pub fn dropped_lines() -> u64 {
    DROPPED_LINES.load(Ordering::Relaxed)
}

/// Applies filter directives to the log of the process, and returns whether it has succeeded.
type Reload = Box<dyn Fn(&str) -> bool + Send + Sync>;

struct Loggers {
    levels: Mutex<Levels>,
    reload: Reload,
}

static LOGGERS: OnceLock<Loggers> = OnceLock::new();

/// Installs the callback that changes the log levels: `reload` takes filter directives. Only the
/// first call has an effect.
pub fn install(directives: &str, reload: impl Fn(&str) -> bool + Send + Sync + 'static) {
    let levels = Mutex::new(Levels::from_directives(directives));
    let _ = LOGGERS.set(Loggers {
        levels,
        reload: Box::new(reload),
    });
}

fn loggers() -> &'static Loggers {
    LOGGERS.get_or_init(|| Loggers {
        levels: Mutex::default(),
        reload: Box::new(|_| true),
    })
}

/// Returns all loggers with their effective levels.
pub fn all() -> BTreeMap<String, &'static str> {
    loggers().levels.lock().all()
}

pub fn exists(name: &str) -> bool {
    name == ROOT || loggers().levels.lock().all().contains_key(name)
}

/// Sets the level of a logger, or removes it with `None`. Returns false on failure.
pub fn set(name: &str, level: Option<&'static str>) -> bool {
    let loggers = loggers();
    let mut levels = loggers.levels.lock();
    levels.set(name, level);
    (loggers.reload)(&levels.directives())
}

/// Replaces all levels with those of these loggers. Returns the loggers whose name or level is
/// unknown.
pub fn replace(named: &[(&str, &str)]) -> Vec<String> {
    let (new, ignored) = Levels::of_loggers(named);

    let loggers = loggers();
    let mut levels = loggers.levels.lock();
    *levels = new;
    (loggers.reload)(&levels.directives());
    ignored
}

/// Explicitly set levels by logger.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Levels {
    root: &'static str,
    by_logger: BTreeMap<String, &'static str>,
}

impl Default for Levels {
    fn default() -> Self {
        Self {
            root: "INFO",
            by_logger: BTreeMap::from([(REQUEST_LOGGER.to_owned(), REQUEST_LOGGER_LEVEL)]),
        }
    }
}

impl Levels {
    /// Parses directives such as `info,ottla_net=debug`. Directives for spans or fields are ignored
    /// here; only the filter handles them.
    fn from_directives(text: &str) -> Self {
        // Directives without a root level leave the root at ERROR, as in `with_request_logger`.
        let mut levels = Self {
            root: "ERROR",
            ..Self::default()
        };

        for directive in text.split(',').map(str::trim) {
            match directive.split_once('=') {
                Some((target, level)) => {
                    if let Some(level) = level_named(level) {
                        levels.by_logger.insert(logger_of(target), level);
                    }
                }
                None => levels.root = level_named(directive).unwrap_or(levels.root),
            }
        }

        levels
    }

    /// Returns the levels for these pairs of logger and level, and the loggers that it has ignored.
    fn of_loggers(named: &[(&str, &str)]) -> (Self, Vec<String>) {
        let mut levels = Self::default();
        let existing = levels.all();

        let mut valid = Vec::new();
        let mut ignored = Vec::new();
        for &(name, level) in named {
            // `MODULES` lists only crates, but any module within them can have its own level.
            let is_logger = existing.contains_key(name) || name.starts_with("ottla.");
            match level_named(level) {
                Some(level) if is_logger => valid.push((name, level)),
                _ => ignored.push(name.to_owned()),
            }
        }

        // Several of Kafka's loggers can stand for one module. The most verbose of their levels is
        // set last, so the module gets that one.
        valid.sort_by_key(|(_, level)| filter_level(level).parse::<LevelFilter>().ok());
        for (name, level) in valid {
            levels.set(name, Some(level));
        }

        (levels, ignored)
    }

    /// Sets the level of a logger. With `None`, the logger inherits its level again, except that
    /// the root logger keeps its level and the request logger returns to its default.
    fn set(&mut self, name: &str, level: Option<&'static str>) {
        if name == ROOT {
            self.root = level.unwrap_or(self.root);
            return;
        }

        for module in modules_of(name) {
            let default = (module == REQUEST_LOGGER).then_some(REQUEST_LOGGER_LEVEL);
            match level.or(default) {
                Some(level) => self.by_logger.insert(module.to_owned(), level),
                None => self.by_logger.remove(module),
            };
        }
    }

    /// Returns all loggers with their effective levels.
    fn all(&self) -> BTreeMap<String, &'static str> {
        let configured = self.by_logger.keys().map(String::as_str);
        let mut all = BTreeMap::new();
        for name in MODULES.iter().copied().chain(configured) {
            all.insert(name.to_owned(), self.effective_level(name));
        }

        // A logger of Kafka shows the level of its first module.
        for &(name, modules) in KAFKA_LOGGERS {
            if let Some(module) = modules.first() {
                all.insert(name.to_owned(), self.effective_level(module));
            }
        }

        all.insert(ROOT.to_owned(), self.root);
        all
    }

    /// Returns the level of the logger or of its nearest parent that has one.
    fn effective_level(&self, mut name: &str) -> &'static str {
        loop {
            if let Some(level) = self.by_logger.get(name) {
                return level;
            }
            match name.rsplit_once('.') {
                Some((parent, _)) => name = parent,
                None => return self.root,
            }
        }
    }

    /// Returns the levels as filter directives, such as `INFO,ottla_net=DEBUG`.
    fn directives(&self) -> String {
        let mut directives = vec![filter_level(self.root).to_owned()];
        for (name, level) in &self.by_logger {
            directives.push(format!("{}={}", target_of(name), filter_level(level)));
        }
        directives.join(",")
    }
}

/// Returns the logger name of a tracing target: `ottla.net.connection` for `ottla_net::connection`.
fn logger_of(target: &str) -> String {
    let name = target.replace("::", ".");
    match name.strip_prefix("ottla_") {
        Some(rest) => format!("ottla.{rest}"),
        None => name,
    }
}

/// Returns the tracing target of a logger name. Filters match the beginning of a target, so `ottla`
/// covers all crates.
fn target_of(logger: &str) -> String {
    match logger.strip_prefix("ottla.") {
        Some(rest) => format!("ottla_{}", rest.replace('.', "::")),
        None => logger.replace('.', "::"),
    }
}

/// Returns Kafka's name of a level that is given in any case, or as `off`.
fn level_named(text: &str) -> Option<&'static str> {
    let text = text.trim();
    if text.eq_ignore_ascii_case("off") {
        return Some("FATAL");
    }

    LEVELS
        .iter()
        .copied()
        .find(|level| level.eq_ignore_ascii_case(text))
}

/// Ottla logs nothing above ERROR, so FATAL disables the logger.
fn filter_level(level: &str) -> &str {
    if level == "FATAL" { "off" } else { level }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_has_the_most_verbose_level_of_its_loggers() {
        let named = [
            ("kafka", "debug"),
            ("org.apache.kafka", "INFO"),
            ("com.example", "INFO"),
            (ROOT, "LOUD"),
        ];
        let (levels, ignored) = Levels::of_loggers(&named);
        assert_eq!(levels.effective_level("ottla.net"), "DEBUG");
        assert_eq!(ignored, ["com.example", ROOT]);
    }

    #[test]
    fn a_logger_without_a_level_has_that_of_the_module_above() {
        let mut levels = Levels::from_directives("warn,ottla=info,ottla_net=debug");
        let all = levels.all();
        assert_eq!(
            (
                all["root"],
                all["ottla"],
                all["ottla.net"],
                all["ottla.api"],
                all["tokio"]
            ),
            ("WARN", "INFO", "DEBUG", "INFO", "WARN")
        );
        assert_eq!((all["ottla.tasks"], all["ottla.tier"]), ("INFO", "INFO"));
        assert!(levels.directives().contains("ottla_net=DEBUG"));

        levels.set("ottla.net", None);
        levels.set(ROOT, Some("FATAL"));
        assert_eq!(
            (levels.all()["ottla.net"], levels.all()["tokio"]),
            ("INFO", "FATAL")
        );
        assert_eq!(
            levels.directives(),
            "off,kafka::request::logger=WARN,ottla=INFO"
        );
    }

    #[test]
    fn a_logger_of_kafka_sets_the_modules_that_log_its_events() {
        let mut levels = Levels::from_directives("info");
        assert_eq!(levels.all()["kafka.authorizer.logger"], "INFO");

        levels.set("kafka.authorizer.logger", Some("DEBUG"));
        assert_eq!(levels.all()["kafka.authorizer.logger"], "DEBUG");
        assert!(levels.directives().contains("ottla_api::authorizer=DEBUG"));

        levels.set("kafka.authorizer.logger", None);
        assert_eq!(levels, Levels::from_directives("info"));
    }

    #[test]
    fn requests_are_logged_only_by_their_own_logger() {
        let mut levels = Levels::from_directives("debug");
        levels.set(ROOT, Some("TRACE"));
        levels.set("kafka", Some("TRACE"));
        assert_eq!(levels.all()["kafka.request.logger"], "WARN");

        levels.set("kafka.request.logger", Some("DEBUG"));
        assert!(levels.directives().contains("kafka::request::logger=DEBUG"));

        levels.set("kafka.request.logger", None);
        assert_eq!(levels.all()["kafka.request.logger"], "WARN");
    }

    #[test]
    fn kafka_loggers_map_to_existing_modules() {
        let sources = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let modules = KAFKA_LOGGERS.iter().flat_map(|(_, modules)| *modules);
        for module in modules.filter(|module| **module != REQUEST_LOGGER) {
            let path = module
                .strip_prefix("ottla")
                .unwrap()
                .trim_start_matches('.');
            let paths =
                ["core", "node"].map(|group| sources.join(group).join(path.replace('.', "/")));

            assert!(
                paths
                    .iter()
                    .any(|path| path.is_dir() || path.with_extension("rs").is_file()),
                "{module}"
            );
        }
    }
}
