//! Generates `docs/operating/configs.md` from the setting definitions; the test fails if the page
//! is out of date.
//!
//! `OTTLA_WRITE_DOCS=1 cargo test -p ottla-config docs_page` updates the page.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use super::balancer::{Automation, BalancerSettings, PREFIX};
use super::broker::NO_FILE;
use super::def::{ConfigDef, Default, Kind, Support, UpdateMode, Valid};
use super::defs::{self, Scope};
use super::synonyms;

const HEAD: &str = "# Configuration

Generated from `src/core/config/defs`. Ottla reads the `server.properties` of Apache Kafka and \
                    knows every setting of Apache Kafka
4.4.0, with the same types, defaults and limits. The column *Ottla* shows what a setting does:

- **supported**: Ottla applies the value.
- **n/a**: the setting concerns a part that Ottla does not have, such as the JVM or its thread \
                    pools. It has no effect.
- **accepted**: the value is checked, stored and returned to clients, but has no effect yet. Ottla \
                    logs a warning if it is not the default.

Ottla refuses to start with settings that it cannot ignore safely: custom authorizers and \
                    policies, other storage plugins, TLS without a key,
and SASL without a supported mechanism.

The column *change* shows whether a setting can be changed at runtime: *restart* (no), *broker* \
                    (for a single broker), *cluster* (for a
single broker or all). Internal settings are marked with `*`.

The first value that exists applies: topic or group, dynamic broker setting, dynamic default of \
                    all brokers, `--override`,
`server.properties`, default.

- Settings that begin with `ottla.` exist only in Ottla. Apache Kafka ignores them.
- Unknown settings are ignored with a warning.
- Of the JVM options in `KAFKA_OPTS` and [the other variables](security.md#options-of-the-jvm), \
                    these have an effect:
  `-Djava.security.auth.login.config` and the properties that its file refers to, \
                    `-Djava.security.krb5.conf`,
  `-Djava.security.krb5.realm`, `-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls`, \
                    `-Djavax.net.ssl.trustStore` and
  `-Djavax.net.ssl.trustStorePassword` (where the settings name no trust store), and the \
                    `-javaagent` of the
  [JMX exporter](kafka-dashboards.md). Options that restrict access prevent the start if Ottla \
                    cannot apply them.
- Of the settings for TLS and SASL, only key stores and trust stores change at runtime
  ([dynamic security settings](security.md#dynamic-settings)).
";

fn page() -> String {
    let mut page = HEAD.to_owned();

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

    for (title, defs) in [
        ("Topics", defs::all(Scope::Topic).collect::<Vec<_>>()),
        ("Brokers", defs::all(Scope::Broker).collect()),
        (
            "Brokers, dynamic settings only",
            defs::DYNAMIC_ONLY.iter().collect(),
        ),
        ("Groups", defs::all(Scope::Group).collect()),
        ("Client metrics", defs::all(Scope::ClientMetrics).collect()),
        ("Ottla", defs::OTTLA.iter().collect()),
    ] {
        section(&mut page, title, defs);
    }
    balancer_section(&mut page);

    page
}

const BALANCER: &str = "
## Balancer

These settings exist only as dynamic defaults of all brokers: `ottla config set broker/default \
                        ottla.balancer.rate=100000000`.
They have no effect in `server.properties`. Rates are in bytes per second, for each broker and \
                        direction.

Other keys with the prefix `ottla.balancer.` hold the state of running operations; `ottla \
                        balance`, `ottla broker` and `ottla cluster roll`
write and delete them. A change of any key with this prefix needs Alter and AlterConfigs on the \
                        cluster.

Tools that manage configs leave these keys alone. DescribeConfigs lists them only for `ottla \
                        config get`, the console, and requests that name them.
The old AlterConfigs request keeps them, and fails if it contains a new value for one.

Apache Kafka stores these keys, but does not validate them, needs only AlterConfigs, and hides \
                        their values. Ottla ignores invalid values.

| key | default | meaning |
|-|-|-|
";

fn balancer_section(page: &mut String) {
    let BalancerSettings {
        auto,
        cooldown_ms,
        repair_delay_ms,
        disk_max_percent,
        rate,
        tolerance_percent,
        exclude_topics,
    } = BalancerSettings::default();
    let auto: Vec<_> = auto.into_iter().map(Automation::name).collect();
    let kinds = Automation::ALL.map(Automation::name).join("`, `");
    let kinds = format!("Work that starts without a command: any of `{kinds}`.");

    let rows = [
        ("auto", auto.join(","), kinds.as_str()),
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

    page.push_str(BALANCER);
    for (name, default, meaning) in rows {
        let name = format!("{PREFIX}{name}");
        super::balancer::validate(&name, &default, false).expect("a setting");
        let default = match default.as_str() {
            "" => "(empty)".to_owned(),
            default => format!("`{default}`"),
        };
        page.push_str(&format!("| `{name}` | {default} | {meaning} |\n"));
    }
}

fn section(page: &mut String, title: &str, mut defs: Vec<&'static ConfigDef>) {
    defs.sort_by_key(|def| def.name);

    let count = |support| defs.iter().filter(|def| def.support == support).count();
    let used = count(Support::Used);
    let not_applicable = match count(Support::NotApplicable) {
        0 => String::new(),
        not_applicable => format!(", {not_applicable} not applicable"),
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
    let kind = if def.kind == Kind::Password {
        "password"
    } else {
        &def.kind.name().to_lowercase()
    };

    let mark = if def.internal { "*" } else { "" };
    let name = def.name;
    format!(
        "| `{name}`{mark} | {kind} | {default} | {allowed} | {change} | {support} | {} |\n",
        def.doc
    )
}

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

#[test]
fn supported_keys_are_read() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("the crate is in src/core");
    let mut sources = String::new();
    collect_sources(src, &mut sources);
    let words: HashSet<&str> = sources
        .split(|c: char| !c.is_ascii_alphanumeric() && !"_:".contains(c))
        .collect();

    let is_read = |scope: Scope, name: &str| words.contains(constant_path(scope, name).as_str());
    // A broker key is also in use if a topic or group key that inherits from it is read.
    let is_inherited = |key: &str| {
        let mut topics =
            defs::all(Scope::Topic).filter(|def| synonyms::topic_default(def.name) == Some(key));
        let mut groups = defs::all(Scope::Group)
            .filter(|def| synonyms::group_default(def.name).as_deref() == Some(key));
        topics.any(|def| is_read(Scope::Topic, def.name))
            || groups.any(|def| is_read(Scope::Group, def.name))
    };

    let scopes = [
        Scope::Topic,
        Scope::Broker,
        Scope::Group,
        Scope::ClientMetrics,
    ];
    let others = defs::DYNAMIC_ONLY.iter().chain(defs::OTTLA);
    let unread: Vec<_> = scopes
        .into_iter()
        .flat_map(|scope| defs::all(scope).map(move |def| (scope, def)))
        .chain(others.map(|def| (Scope::Broker, def)))
        .filter(|(_, def)| def.support == Support::Used)
        .map(|(scope, def)| (scope, def.name))
        .filter(|&(scope, name)| !is_read(scope, name))
        .filter(|&(scope, name)| scope != Scope::Broker || !is_inherited(name))
        .collect();

    assert!(
        unread.is_empty(),
        "documented as supported, but never read: {unread:?}"
    );
}
