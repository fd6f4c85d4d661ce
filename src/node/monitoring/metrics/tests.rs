//! Tests of the rules and of the check of queries. `compat/comparisons/monitoring` compares the
//! rules with the real exporter.

use std::collections::BTreeSet;
use std::path::Path;

use super::exporter::{Dialect, Exporter};
use super::families::*;
use super::queries::example_page;
use super::*;

/// Returns the sample lines of a scrape.
fn scrape(exporter: &mut Exporter, write: impl FnOnce(&mut Page<'_>)) -> Vec<String> {
    let mut rates = Rates::default();
    rates.start_scrape(Duration::from_secs(10));

    let mut page = Page::new(exporter, &mut rates);
    write(&mut page);

    let text = page.into_text(&MetricsAllowlist::default());
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .map(str::to_owned)
        .collect()
}

fn catalog(mut exporter: Exporter) -> Catalog {
    let page = example_page(&mut exporter, ALL, &MetricsAllowlist::default());
    Catalog::of_page(&page).unwrap()
}

#[test]
fn the_version_of_the_exporter_decides_suffixes_and_duplicates() {
    let rules = "rules: [{pattern: LeaderCount, name: a, type: COUNTER}, {pattern: \
                 PartitionCount, name: b_total}, {pattern: current-, name: c}]";
    let write = |page: &mut Page<'_>| {
        for family in [
            &LEADER_COUNT,
            &PARTITION_COUNT,
            &RAFT_EPOCH,
            &RAFT_VOTE,
            &BROKERS,
        ] {
            page.one(family, 1);
        }
    };
    let lines = |dialect| scrape(&mut Exporter::parse(rules, dialect).unwrap(), write);

    assert_eq!(lines(Dialect::Version0), ["a 1", "b_total 1", "c 1"]);

    let duplicate =
        |name| format!(r#"c{{_objectname="kafka.server<type=raft-metrics><>current-{name}"}} 1"#);
    assert_eq!(
        lines(Dialect::Version1),
        ["a_total 1", "b 1", &duplicate("epoch"), &duplicate("vote")]
    );
}

#[test]
fn rules_that_read_the_value_are_not_cached() {
    let rules = concat!(
        "rules: [{pattern: 'Value: 3', name: running}, ",
        r"{pattern: 'Value..(\d\d)', name: large, value: $1, valueFactor: 2}, ",
        "{pattern: Value, name: other}]",
    );
    let mut exporter = Exporter::parse(rules, Dialect::Version1).unwrap();

    for (value, expected) in [
        (6, "other 6"),
        (3, "running 3"),
        (10, "large 20"),
        (11, "large 22"),
        (7, "other 7"),
    ] {
        assert_eq!(
            scrape(&mut exporter, |page| page.one(&BROKER_STATE, value)),
            [expected]
        );
    }
}

#[test]
fn only_rule_files_see_tags_in_the_encoding_of_kafka() {
    let write = |page: &mut Page<'_>| page.family(&FETCH_QUOTA_RATE).with(&["CN=a b", "\"\n"], 7);

    let built_in = scrape(&mut Exporter::built_in(Names::JmxExporter).unwrap(), write);
    assert_eq!(
        built_in,
        [r#"kafka_server_fetch_byte_rate{user="CN=a b",client_id="\"\n"} 7"#]
    );

    let from_file = scrape(&mut Exporter::parse("", Dialect::Version1).unwrap(), write);
    assert_eq!(
        from_file,
        [r#"kafka_server_Fetch_byte_rate{client_id="\"\\\"\\n\"",user="CN%3Da%20b"} 7"#]
    );
}

#[test]
fn invalid_and_unsupported_files_are_rejected() {
    for (text, expected) in [
        ("rules:\n- pattern: a\n- pattern: '('", "invalid pattern ("),
        ("\nlowercaseOutputName: [", "line 2"),
        ("excludeObjectNames: [kafka]", "no colon"),
        (
            "httpServer: {authentication: {basic: {password: secret}}}",
            "httpServer.authentication",
        ),
        ("httpServer: {ssl: }", "httpServer.ssl"),
    ] {
        let error = Exporter::parse(text, Dialect::Version1)
            .err()
            .unwrap()
            .to_string();
        assert!(
            error.contains(expected) && !error.contains("secret"),
            "{error}"
        );
    }
}

#[test]
fn rates_do_not_depend_on_the_scrape_interval() {
    for interval_s in [1, 15, 60] {
        let mut rates = Rates::default();
        let mut last = [0.0; 4];

        // 100 events per second for a minute, and then none.
        for uptime_s in (60..=120).step_by(interval_s) {
            rates.start_scrape(Duration::from_secs(uptime_s));
            last = rates.update("meter", &[], 6000.0);
        }

        // The mean rate, and the rates over 1, 5 and 15 minutes.
        assert_eq!(last.map(f64::round), [50.0, 37.0, 82.0, 94.0]);
    }
}

#[test]
fn queries_without_series_are_reported() {
    let alerts = concat!(
        r#"
data:
  alerts.yml: |
    - alert: Works
      expr: sum by (kafka_cluster_id) "#,
        r#"(rate(kafka_log_Log_Value{name=~"Size|X", topic="t", job="${job}"}"#,
        r#"[$__interval] offset 5m)) > 1e3
    - {alert: Name, expr: 'up and on (job) jvm_threads / {__name__="kafka_server_x"}'}
    - {alert: Label, expr: 'kafka_server_ReplicaManager_Value{job="}", name="Unknown"}'}
"#,
    );

    let report = catalog(Exporter::parse("", Dialect::Version1).unwrap())
        .check(alerts)
        .unwrap();

    let expected = concat!(
        r#"[("alert Name", {"jvm_threads", "kafka_server_x"}), "#,
        r#"("alert Label", {"kafka_server_ReplicaManager_Value{name=\"Unknown\"}"})]"#,
    );
    assert_eq!(format!("{:?}", report.without_data), expected);
    assert_eq!(
        (report.checked, report.other_metrics),
        (3, ["up".to_owned()].into())
    );
}

#[test]
fn selectors_are_compared_with_names_and_labels() {
    let catalog = catalog(Exporter::built_in(Names::JmxExporter).unwrap());
    for (query, has_data) in [
        (
            r#"kafka_network_requestmetrics_errors_total{error="NONE"}"#,
            false,
        ),
        (
            r#"kafka_server_replicamanager_leadercount{topic="t"}"#,
            false,
        ),
        (r#"{__name__=~"jvm_.*"}"#, false),
        (r#"{__name__=~"kafka_log_.*"}"#, true),
        (r#"{"cp_kafka_server_x"}"#, false),
        ("kafka_server_recorded", true),
    ] {
        let report = catalog
            .check(&format!(
                "[{{record: kafka_server_recorded, expr: up}}, {{expr: '{query}'}}]"
            ))
            .unwrap();
        assert_eq!(report.without_data.is_empty(), has_data, "{query}");
    }

    assert!(catalog.check("{expr: up, alerts.yml: 'expr: ['}").is_err());
}

#[test]
fn our_alerts_and_our_dashboard_have_data() {
    let catalog = catalog(Exporter::built_in(Names::JmxExporter).unwrap());
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/operating/prometheus");

    for file in ["alerts.yml", "dashboard.json"] {
        let report = catalog.check_file(&dir.join(file)).unwrap();
        let is_from_prometheus = |name: &String| name == "up" || name == "ALERTS";
        assert!(report.without_data.is_empty(), "{report:?}");
        assert!(
            report.other_metrics.iter().all(is_from_prometheus),
            "{report:?}"
        );
    }
}

#[test]
fn metrics_page_matches_the_table() {
    const BEGIN: &str = "<!-- metrics: begin -->\n";
    const END: &str = "<!-- metrics: end -->";

    let mut exporter = Exporter::built_in(Names::JmxExporter).unwrap();
    let mut all_names = BTreeSet::new();
    let mut table = "| default name and type | labels | MBean | meaning |\n|-|-|-|-|\n".to_owned();

    for family in ALL {
        let page = example_page(&mut exporter, &[family], &MetricsAllowlist::default());
        let declared = page
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
        let names: Vec<_> = declared
            .map(|(name, metric_type)| format!("`{name}` {metric_type}"))
            .collect();
        assert!(
            !names.is_empty() && names.iter().all(|name| all_names.insert(name.clone())),
            "{family:?}"
        );

        let labels: Vec<_> = family
            .labels
            .iter()
            .filter(|key| !key.contains('='))
            .map(|key| format!("`{}`", exporter.label_name(key)))
            .collect();
        let mbean = if family.name.contains(':') {
            &format!("`{}`", family.name)
        } else {
            ""
        };

        table += &format!(
            "| {} | {} | {mbean} | {} |\n",
            names.join(", "),
            labels.join(", "),
            family.help
        );
    }

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/operating/metrics.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (head, rest) = page.split_once(BEGIN).unwrap();
    let (old, tail) = rest.split_once(END).unwrap();

    if std::env::var_os("OTTLA_WRITE_DOCS").is_some() {
        std::fs::write(&path, format!("{head}{BEGIN}{table}{END}{tail}")).unwrap();
    } else {
        assert!(
            old == table,
            "docs/operating/metrics.md is out of date: OTTLA_WRITE_DOCS=1 cargo test metrics_page"
        );
    }
}
