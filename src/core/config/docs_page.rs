//! Two tests that keep `docs/operating/configs.md` correct:
//!
//! - The first generates the page from the definitions of the keys, and fails if the page in the
//!   repository differs.
//! - The second checks that the code reads each key that the page lists as supported. It searches
//!   the source files for the constant of the key, such as `keys::NUM_PARTITIONS`.
//!
//! `OTTLA_WRITE_DOCS=1 cargo test -p ottla-config docs_page` updates the page.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use super::balancer::{Automation, BalancerSettings, PREFIX};
use super::broker::NO_FILE;
use super::def::{ConfigDef, Default, Support, UpdateMode, Valid};
use super::defs::{self, Scope};
use super::synonyms;

const INTRODUCTION: &str = include_str!("testdata/docs-page-introduction.txt");
/// The section on the balancer, up to the header of its table.
const BALANCER_INTRODUCTION: &str = include_str!("testdata/docs-page-balancer.txt");

#[test]
fn configuration_page_matches_the_definitions() {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../docs/operating/configs.md");
    let expected = page();
    if std::env::var_os("OTTLA_WRITE_DOCS").is_some() {
        std::fs::write(&path, &expected).expect("docs/operating/configs.md is writable");
    }

    let found = std::fs::read_to_string(&path).expect("docs/operating/configs.md exists");
    assert!(
        found == expected,
        "docs/operating/configs.md is out of date: OTTLA_WRITE_DOCS=1 cargo test -p ottla-config \
         docs_page"
    );
}

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    add_defaults_section(&mut page);

    add_section(&mut page, "Topics", defs::all(Scope::Topic));
    add_section(&mut page, "Brokers", defs::all(Scope::Broker));
    add_section(
        &mut page,
        "Brokers, dynamic settings only",
        defs::DYNAMIC_ONLY,
    );
    add_section(&mut page, "Groups", defs::all(Scope::Group));
    add_section(&mut page, "Client metrics", defs::all(Scope::ClientMetrics));
    add_section(&mut page, "Ottla", defs::OTTLA);
    add_balancer_section(&mut page);

    page
}

/// Lists the settings of a node without a file. The HTML comments are instructions for the test
/// that runs the examples of the documentation.
fn add_defaults_section(page: &mut String) {
    page.push_str(
        "\n## Defaults without a file\n\nWithout a `server.properties`, Ottla starts with these \
         settings:\n\n",
    );
    page.push_str("<!-- test: file server.properties -->\n\n```properties\n");
    for (key, value) in NO_FILE {
        page.push_str(&format!("{key}={value}\n"));
    }
    page.push_str(
        "```\n\n<!-- test: run ottla format --config server.properties --cluster-id=\"$(ottla \
         random-uuid)\" --standalone; start server.properties; clients localhost:9092 -->\n",
    );
}

/// The settings of the balancer have no [`ConfigDef`], so their descriptions are written here.
fn add_balancer_section(page: &mut String) {
    // Destructuring makes a new setting a compile error until it is listed here.
    let BalancerSettings {
        auto,
        cooldown_ms,
        repair_delay_ms,
        disk_max_percent,
        rate,
        tolerance_percent,
        exclude_topics,
    } = BalancerSettings::default();
    let default_kinds: Vec<_> = auto.into_iter().map(Automation::name).collect();
    let all_kinds = Automation::ALL.map(Automation::name).join("`, `");
    let auto_meaning = format!("Work that starts without a command: any of `{all_kinds}`.");

    let rows = [
        ("auto", default_kinds.join(","), auto_meaning.as_str()),
        (
            "cooldown.ms",
            cooldown_ms.to_string(),
            "Minimum time before the automation copies a partition again for an even load.",
        ),
        (
            "disk.max.percent",
            disk_max_percent.to_string(),
            "Usage at which replicas move off a log directory, from 20 to 90.",
        ),
        (
            "exclude.topics",
            exclude_topics,
            "Regular expression for topics that move only for repairs, full disks and drains.",
        ),
        ("rate", rate.to_string(), "Rate of moves."),
        (
            "repair.delay.ms",
            repair_delay_ms.to_string(),
            "Time that a broker or log directory is offline before its replicas are replaced.",
        ),
        (
            "tolerance.percent",
            tolerance_percent.to_string(),
            "Deviation from the mean at which balancing stops, from 1 to 100.",
        ),
    ];

    page.push('\n');
    page.push_str(BALANCER_INTRODUCTION);
    for (name, default, meaning) in rows {
        let name = format!("{PREFIX}{name}");
        let is_per_broker = false;
        super::balancer::validate(&name, &default, is_per_broker)
            .expect("a valid name and default");

        let default = match default.as_str() {
            "" => "(empty)".to_owned(),
            default => format!("`{default}`"),
        };
        page.push_str(&format!("| `{name}` | {default} | {meaning} |\n"));
    }
}

/// Adds a heading, the number of supported keys, and a table of the keys sorted by name.
fn add_section(page: &mut String, title: &str, defs: impl IntoIterator<Item = &'static ConfigDef>) {
    let mut defs: Vec<&ConfigDef> = defs.into_iter().collect();
    defs.sort_by_key(|def| def.name);

    let count_with = |support| defs.iter().filter(|def| def.support == support).count();
    let used = count_with(Support::Used);
    let not_applicable = match count_with(Support::NotApplicable) {
        0 => String::new(),
        count => format!(", {count} not applicable"),
    };

    page.push_str(&format!(
        "\n## {title}\n\n{used} of {} supported{not_applicable}.\n\n",
        defs.len()
    ));

    page.push_str(
        "| key | type | default | allowed | change | Ottla | meaning |\n|-|-|-|-|-|-|-|\n",
    );
    for def in defs {
        page.push_str(&row(def));
    }
}

fn row(def: &ConfigDef) -> String {
    let default = match def.default {
        Default::Required => "(required)".to_owned(),
        Default::Null => "(none)".to_owned(),
        Default::Value("") => "(empty)".to_owned(),
        Default::Value(text) => format!("`{text}`"),
    };
    let allowed = match def.valid {
        Valid::Any => String::new(),
        valid => format!("`{valid}`"),
    };
    let change = match def.update_mode {
        UpdateMode::ReadOnly => "restart",
        UpdateMode::PerBroker => "broker",
        UpdateMode::ClusterWide => "cluster",
    };
    let support = match def.support {
        Support::Used => "**supported**",
        Support::NotApplicable => "n/a",
        Support::Accepted => "accepted",
    };

    let kind = def.kind.name().to_lowercase();
    let mark = if def.internal { "*" } else { "" };
    let name = def.name;
    format!(
        "| `{name}`{mark} | {kind} | {default} | {allowed} | {change} | {support} | {} |\n",
        def.doc
    )
}

#[test]
fn supported_keys_are_read() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("the crate is in src/core");
    let mut sources = String::new();
    collect_sources(src, &mut sources);
    let usage = KeyUsage::of(&sources);

    let mut unread = Vec::new();
    for (scope, def) in all_definitions() {
        if def.support == Support::Used && !usage.has_effect(scope, def.name) {
            unread.push((scope, def.name));
        }
    }

    assert!(
        unread.is_empty(),
        "documented as supported, but never read: {unread:?}"
    );
}

/// Returns every key on the page, except those of the balancer, with its resource type.
fn all_definitions() -> Vec<(Scope, &'static ConfigDef)> {
    let mut definitions = Vec::new();
    for scope in [
        Scope::Topic,
        Scope::Broker,
        Scope::Group,
        Scope::ClientMetrics,
    ] {
        for def in defs::all(scope) {
            definitions.push((scope, def));
        }
    }
    for def in defs::DYNAMIC_ONLY.iter().chain(defs::OTTLA) {
        definitions.push((Scope::Broker, def));
    }

    definitions
}

/// Finds out which keys the source code uses.
struct KeyUsage<'a> {
    /// All identifiers and Rust paths in the source code.
    paths: HashSet<&'a str>,
}

impl<'a> KeyUsage<'a> {
    fn of(sources: &'a str) -> Self {
        let is_path_char = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
        let paths = sources.split(|c: char| !is_path_char(c)).collect();
        Self { paths }
    }

    /// Returns whether the code reads the key, or a key that inherits its default from it.
    fn has_effect(&self, scope: Scope, name: &str) -> bool {
        self.is_read(scope, name) || (scope == Scope::Broker && self.is_read_as_default(name))
    }

    fn is_read(&self, scope: Scope, name: &str) -> bool {
        self.paths.contains(constant_path(scope, name).as_str())
    }

    /// Returns whether the code reads a topic or group key that inherits from this broker key.
    fn is_read_as_default(&self, broker_key: &str) -> bool {
        let is_topic_default = defs::all(Scope::Topic)
            .filter(|def| synonyms::topic_default(def.name) == Some(broker_key))
            .any(|def| self.is_read(Scope::Topic, def.name));
        let is_group_default = defs::all(Scope::Group)
            .filter(|def| synonyms::group_default(def.name).as_deref() == Some(broker_key))
            .any(|def| self.is_read(Scope::Group, def.name));

        is_topic_default || is_group_default
    }
}

/// The files of this crate that apply settings. The others only validate or describe them.
const APPLYING_FILES: &[&str] = &[
    "authorizer.rs",
    "broker.rs",
    "client.rs",
    "console.rs",
    "group_rules.rs",
    "kerberos.rs",
    "peer_connections.rs",
    "listeners.rs",
    "oauth/mod.rs",
    "client_tokens.rs",
    "sasl/mod.rs",
    "settings.rs",
    "tiered.rs",
    "tls/mod.rs",
];

/// Appends the text of the source files that may apply settings: all files of other crates, and
/// [`APPLYING_FILES`].
fn collect_sources(folder: &Path, sources: &mut String) {
    let entries = std::fs::read_dir(folder).expect("a folder of sources");
    for path in entries.map(|entry| entry.expect("an entry").path()) {
        if path.is_dir() {
            collect_sources(&path, sources);
            continue;
        }

        let is_in_this_crate = path.starts_with(env!("CARGO_MANIFEST_DIR"));
        let is_listed = APPLYING_FILES.iter().any(|file| path.ends_with(file));
        let is_rust = path.extension().is_some_and(|extension| extension == "rs");
        if is_rust && (is_listed || !is_in_this_crate) {
            sources.push_str(&std::fs::read_to_string(&path).expect("a source"));
        }
    }
}

/// Returns the path of the constant of a key, such as `keys::topic::RETENTION_MS`.
fn constant_path(scope: Scope, name: &str) -> String {
    let module = match scope {
        Scope::Broker => "keys",
        Scope::Topic => "keys::topic",
        Scope::Group => "keys::group",
        Scope::ClientMetrics => "keys::client_metrics",
    };
    format!("{module}::{}", name.to_uppercase().replace('.', "_"))
}
