//! Compares `docs/using/compatibility.md` with the API table, and the tests named in tables of the
//! documentation with the existing tests.
//!
//! `OTTLA_WRITE_DOCS=1 cargo test -p ottla --test
//! coverage` updates the API table in `docs/using/compatibility.md`.

// This whole file is test code, so helper functions may panic too.
#![allow(clippy::expect_used)]

use std::fs;
use std::path::Path;

use ottla_api::table::{Row, Scope, rows};

const BEGIN: &str = "<!-- coverage: begin -->\n";
const END: &str = "<!-- coverage: end -->";

#[test]
fn compatibility_page_matches_the_api_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/using/compatibility.md");
    let page = fs::read_to_string(&path).expect("docs/using/compatibility.md exists");
    let (head, rest) = page
        .split_once(BEGIN)
        .expect("the page marks the start of the table");
    let (old, tail) = rest
        .split_once(END)
        .expect("the page marks the end of the table");

    let new = coverage();
    if std::env::var_os("OTTLA_WRITE_DOCS").is_some() {
        fs::write(&path, format!("{head}{BEGIN}{new}{END}{tail}"))
            .expect("docs/using/compatibility.md is writable");
    } else {
        assert_eq!(
            old, new,
            "the table is out of date: run `OTTLA_WRITE_DOCS=1 cargo test -p ottla --test coverage`"
        );
    }
}

#[test]
fn every_trap_has_the_tests_that_the_table_names() {
    assert_tests_exist("docs/developing/traps.md");
}

#[test]
fn every_wait_has_the_tests_that_the_table_names() {
    assert_tests_exist("docs/operating/waits.md");
}

/// Every test that is named in the last column of a table on this page must exist.
fn assert_tests_exist(page: &str) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut sources = String::new();
    for folder in [
        "src",
        "tests",
        "compat/comparisons/clients",
        "compat/comparisons/cluster",
        "compat/system/operations",
        "compat/comparisons/protocol",
        "compat/system/tiered",
    ] {
        read_all(&root.join(folder), &mut sources);
    }

    let table = fs::read_to_string(root.join(page)).expect("the page exists");
    let rows: Vec<&str> = table
        .lines()
        .filter(|line| line.starts_with("| ") && !line.ends_with("| tests |"))
        .collect();
    assert!(rows.len() > 15, "the table is read: {}", rows.len());

    for row in rows {
        let tests = row
            .trim_end_matches(" |")
            .rsplit(" | ")
            .next()
            .unwrap_or_default();

        let mut named = 0;
        // The names are the parts between backticks.
        for test in tests.split('`').skip(1).step_by(2) {
            let forms = [
                format!("fn {test}()"),
                format!("== {test}\n"),
                format!("def {}(", test.rsplit("::").next().unwrap_or_default()),
            ];
            let is_there = forms.iter().any(|form| sources.contains(form));
            assert!(is_there, "{page} names a test that is not there: {test}");
            named += 1;
        }
        assert!(named > 0, "no test in {row}");
    }
}

fn may_define_test(line: &str) -> bool {
    let line = line.trim_start();
    let starts = ["fn ", "async ", "pub", "def ", "== "];
    starts.iter().any(|start| line.starts_with(start))
}

/// Appends the lines that may define a test. Searching all lines for each test would take seconds.
fn read_all(folder: &Path, into: &mut String) {
    for entry in fs::read_dir(folder).expect("the folder is there") {
        let path = entry.expect("it is listed").path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        match extension {
            _ if path.is_dir() => read_all(&path, into),
            Some("rs" | "txt" | "py") => {
                let text = fs::read_to_string(&path).expect("it is text");
                into.extend(
                    text.split_inclusive('\n')
                        .filter(|line| may_define_test(line)),
                );
            }
            _ => {}
        }
    }
}

/// Returns the generated part of the compatibility page.
fn coverage() -> String {
    let mut text = summary();
    text.push_str("| key | API | Apache Kafka 4.4.0 | Ottla |\n|---|---|---|---|\n");

    for row in rows().iter().filter(|row| row.scope != Scope::Gone) {
        let kafka = range(*row.versions.start(), *row.versions.end());
        let ottla = match row.supported_versions() {
            Some(supported) => range(*supported.start(), *supported.end()),
            None => absence(row),
        };
        text.push_str(&format!(
            "| {} | {} | {kafka} | {ottla} |\n",
            row.key, row.name
        ));
    }
    text
}

fn summary() -> String {
    let clients: Vec<&Row> = rows()
        .iter()
        .filter(|row| matches!(row.scope, Scope::Broker | Scope::Both))
        .collect();
    let works = clients
        .iter()
        .filter(|row| row.supported_versions().is_some())
        .count();

    format!(
        "{works} of the {} APIs that a broker offers to clients work.\n\n",
        clients.len()
    )
}

fn range(first: i16, last: i16) -> String {
    if first == last {
        first.to_string()
    } else {
        format!("{first}-{last}")
    }
}

fn absence(row: &Row) -> String {
    match row.scope {
        Scope::Controller => "- (between brokers and controllers)".to_owned(),
        Scope::Broker | Scope::Both | Scope::Gone => "-".to_owned(),
    }
}
