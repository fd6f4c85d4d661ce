//! Compares `docs/using/compatibility.md` with the API table, and the tests named in tables of the
//! documentation with the existing tests.
//!
//! This command updates the API table in `docs/using/compatibility.md`:
//!
//! ```text
//! OTTLA_WRITE_DOCS=1 cargo test -p ottla --test coverage
//! ```

// This whole file is test code, so helper functions may panic too.
#![allow(clippy::expect_used)]

use std::fs;
use std::path::Path;

use ottla_api::table::{Row, Scope, rows};

const BEGIN: &str = "<!-- coverage: begin -->\n";
const END: &str = "<!-- coverage: end -->";

/// The folders that contain the tests to which the documentation may refer.
const TEST_FOLDERS: [&str; 7] = [
    "src",
    "tests",
    "compat/comparisons/clients",
    "compat/comparisons/cluster",
    "compat/system/operations",
    "compat/comparisons/protocol",
    "compat/system/tiered",
];
/// The tables have at least this many rows. Fewer rows show that a page was not parsed correctly.
const TABLE_ROWS_MIN: usize = 16;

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

    let new = render_api_table();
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

/// The page lists known pitfalls of transactions.
#[test]
fn every_trap_has_the_tests_that_the_table_names() {
    assert_tests_exist("docs/developing/traps.md");
}

/// The page lists the states in which Ottla waits or refuses to continue, to protect records.
#[test]
fn every_wait_has_the_tests_that_the_table_names() {
    assert_tests_exist("docs/operating/waits.md");
}

/// Every test that is named in the last column of a table on this page must exist.
fn assert_tests_exist(page: &str) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut definitions = String::new();
    for folder in TEST_FOLDERS {
        collect_definitions(&root.join(folder), &mut definitions);
    }

    let text = fs::read_to_string(root.join(page)).expect("the page exists");
    let table_rows: Vec<&str> = text.lines().filter(|line| is_data_row(line)).collect();
    assert!(
        table_rows.len() >= TABLE_ROWS_MIN,
        "the table is read: {}",
        table_rows.len()
    );

    for row in table_rows {
        let tests = test_names(row);
        assert!(!tests.is_empty(), "no test in {row}");
        for test in tests {
            assert!(
                is_defined(test, &definitions),
                "{page} names a test that is not there: {test}"
            );
        }
    }
}

/// Returns whether a line is a row of a Markdown table other than its header.
fn is_data_row(line: &str) -> bool {
    let is_header = line.ends_with("| tests |");
    line.starts_with("| ") && !is_header
}

/// Returns the names between backticks in the last column of a row.
fn test_names(row: &str) -> Vec<&str> {
    let columns = row.trim_end_matches(" |");
    let last_column = columns.rsplit(" | ").next().unwrap_or_default();
    last_column.split('`').skip(1).step_by(2).collect()
}

/// Returns whether a test exists as a Rust function, as a case in a text file, or in Python.
fn is_defined(test: &str, definitions: &str) -> bool {
    // A Python test may be named as `file::function`.
    let python_name = test.rsplit("::").next().unwrap_or_default();

    let rust_function = format!("fn {test}()");
    let case_title = format!("== {test}\n");
    let python_function = format!("def {python_name}(");
    definitions.contains(&rust_function)
        || definitions.contains(&case_title)
        || definitions.contains(&python_function)
}

/// Appends the lines below a folder that may define a test. The other lines are left out, because
/// searching all of them for each test would take seconds.
fn collect_definitions(folder: &Path, definitions: &mut String) {
    for entry in fs::read_dir(folder).expect("the folder is there") {
        let path = entry.expect("it is listed").path();
        if path.is_dir() {
            collect_definitions(&path, definitions);
            continue;
        }

        let extension = path.extension().and_then(|extension| extension.to_str());
        if matches!(extension, Some("rs" | "txt" | "py")) {
            let text = fs::read_to_string(&path).expect("it is text");
            let lines = text.split_inclusive('\n');
            definitions.extend(lines.filter(|line| may_define_test(line)));
        }
    }
}

fn may_define_test(line: &str) -> bool {
    let line = line.trim_start();
    let starts = ["fn ", "async ", "pub", "def ", "== "];
    starts.iter().any(|start| line.starts_with(start))
}

/// Returns the generated part of the compatibility page.
fn render_api_table() -> String {
    let mut text = render_summary();
    text.push_str("| key | API | Apache Kafka 4.4.0 | Ottla |\n|---|---|---|---|\n");

    for row in rows().iter().filter(|row| row.scope != Scope::Gone) {
        let kafka = render_versions(*row.versions.start(), *row.versions.end());
        let ottla = match row.supported_versions() {
            Some(supported) => render_versions(*supported.start(), *supported.end()),
            None => render_unsupported(row),
        };
        text.push_str(&format!(
            "| {} | {} | {kafka} | {ottla} |\n",
            row.key, row.name
        ));
    }
    text
}

fn render_summary() -> String {
    let client_apis: Vec<&Row> = rows()
        .iter()
        .filter(|row| matches!(row.scope, Scope::Broker | Scope::Both))
        .collect();
    let supported_count = client_apis
        .iter()
        .filter(|row| row.supported_versions().is_some())
        .count();

    format!(
        "{supported_count} of the {} APIs that a broker offers to clients work.\n\n",
        client_apis.len()
    )
}

fn render_versions(first: i16, last: i16) -> String {
    if first == last {
        first.to_string()
    } else {
        format!("{first}-{last}")
    }
}

fn render_unsupported(row: &Row) -> String {
    match row.scope {
        Scope::Controller => "- (between brokers and controllers)".to_owned(),
        Scope::Broker | Scope::Both | Scope::Gone => "-".to_owned(),
    }
}
