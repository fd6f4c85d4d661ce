//! Tests for the rules of the source tree: the size of files and lines, documentation at the start
//! of every file, the order of the crates, and the texts that
//! `compat/comparisons/protocol/test_deliberate_bugs.py` replaces. Clippy limits the length of
//! functions.
//!
//! A violation prints the rule, the file and the line. The `Cargo.toml` of each crate lists the
//! crates that it may use.

// This whole file is test code, so helper functions may panic too.
#![allow(clippy::expect_used)]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use regex::Regex;

/// Maximum number of lines with code in a file. Blank lines and comments do not count, and the
/// tests of a file have a limit of their own.
const CODE_LINES_MAX: usize = 1000;
/// The width of rustfmt, which does not apply it to comments, strings and most macros.
const COLUMNS_MAX: usize = 100;

/// The folders of `src`, each with the other groups that its crates may use.
const GROUPS: &[(&str, &[&str])] = &[
    ("core", &[]),
    ("protocol", &["core"]),
    ("node", &["core", "protocol"]),
    ("client", &["core", "protocol"]),
    ("apps", &["core", "protocol", "node", "client"]),
];

/// Crates that use neither a clock, nor tokio, nor kafka-protocol.
const PURE_FOLDERS: &[&str] = &["src/core/", "src/client/filter/"];

fn is_pure(path: &str) -> bool {
    PURE_FOLDERS.iter().any(|folder| path.starts_with(folder))
}

/// A file that the rules apply to.
struct Source {
    path: PathBuf,
    /// The path relative to the root of the repository.
    name: String,
    lines: Vec<String>,
    /// For each line, whether it is test code, to which the rules for production code do not apply.
    is_test: Vec<bool>,
}

impl Source {
    fn is_generated(&self) -> bool {
        self.lines
            .iter()
            .take(3)
            .any(|line| line.contains("`generate.py`"))
    }

    /// Returns the lines of production code with their numbers, which start at 1.
    fn production(&self) -> impl Iterator<Item = (usize, &str)> {
        self.lines
            .iter()
            .enumerate()
            .filter(|(i, _)| !self.is_test[*i])
            .map(|(i, line)| (i + 1, line.as_str()))
    }
}

fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut paths = Vec::new();
    for folder in ["src", "tests", "benches"] {
        collect(&root.join(folder), "rs", &mut paths);
    }
    paths.sort();
    paths.into_iter().map(|path| read(root, path)).collect()
}

/// Appends the paths of all files below `folder` that have this extension.
fn collect(folder: &Path, extension: &str, into: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(folder) else {
        return;
    };
    for entry in entries.flatten() {
        let path = entry.path();
        if path.is_dir() {
            collect(&path, extension, into);
        } else if path.extension().is_some_and(|e| e == extension) {
            into.push(path);
        }
    }
}

fn read(root: &Path, path: PathBuf) -> Source {
    let text = fs::read_to_string(&path).expect("a source file is text");
    let lines: Vec<String> = text.lines().map(str::to_owned).collect();

    let name = path
        .strip_prefix(root)
        .expect("below the root")
        .to_string_lossy()
        .into_owned();
    let is_test_file =
        name.starts_with("tests/") || name.contains("/tests") || name.ends_with("_tests.rs");
    let is_test = if is_test_file {
        vec![true; lines.len()]
    } else {
        test_lines(&text)
    };

    Source {
        path,
        name,
        lines,
        is_test,
    }
}

/// Marks the lines of the items with `#[cfg(test)]`. The code is formatted by rustfmt, so an item
/// ends at the first line with its own indentation that ends a statement, a field or a block.
fn test_lines(text: &str) -> Vec<bool> {
    let mut is_test = Vec::new();
    // The indentation of the test item that contains the current line, if there is one.
    let mut item_indent = None;

    for line in text.lines() {
        let code = line.trim_start();
        let indent = line.len() - code.len();
        if code == "#[cfg(test)]" && item_indent.is_none() {
            item_indent = Some(indent);
        }
        is_test.push(item_indent.is_some());

        let ends_item = item_indent == Some(indent)
            && !code.starts_with("//")
            && code.ends_with([';', ',', '}']);
        if ends_item {
            item_indent = None;
        }
    }
    is_test
}

#[test]
fn code_after_a_test_item_is_production_code() {
    let text = "#[cfg(test)]\nmod tests;\nimpl A {\n    #[cfg(test)]\n    fn a() {\n        \
                b();\n    }\n    fn c() {}\n}";

    let marks: String = test_lines(text)
        .iter()
        .map(|is_test| if *is_test { 't' } else { '-' })
        .collect();
    assert_eq!(marks, "tt-tttt--");
}

fn report(rule: &str, offences: &[String]) {
    assert!(offences.is_empty(), "{rule}\n  {}", offences.join("\n  "));
}

#[test]
fn every_file_has_module_documentation() {
    let offences: Vec<String> = sources()
        .iter()
        .filter(|s| !s.lines.first().is_some_and(|line| line.starts_with("//!")))
        .map(|s| s.path.display().to_string())
        .collect();

    report(
        "Every file starts with a //! line that describes its content.",
        &offences,
    );
}

#[test]
fn files_are_not_too_long() {
    let mut offences = Vec::new();
    for source in sources() {
        let lines = source.lines.iter().zip(&source.is_test);
        let (tests, production): (Vec<_>, Vec<_>) = lines
            .filter(|(line, _)| is_code(line))
            .partition(|(_, is_test)| **is_test);

        let count = tests.len().max(production.len());
        if count > CODE_LINES_MAX && !source.is_generated() {
            offences.push(format!("{}: {count} lines of code", source.name));
        }
    }

    report(
        &format!(
            "A file has at most {CODE_LINES_MAX} lines of code. Move a type or a subject into a \
             module of its own."
        ),
        &offences,
    );
}

fn is_code(line: &str) -> bool {
    let line = line.trim_start();
    !line.is_empty() && !line.starts_with("//")
}

#[test]
fn lines_are_not_too_wide() {
    let mut offences = Vec::new();
    for source in sources().iter().filter(|source| !source.is_generated()) {
        for (i, line) in source.lines.iter().enumerate() {
            if line.chars().count() > COLUMNS_MAX && !line.contains("https://") {
                offences.push(format!("{}:{}", source.name, i + 1));
            }
        }
    }

    report(
        &format!("A line has at most {COLUMNS_MAX} columns."),
        &offences,
    );
}

#[test]
fn pure_crates_use_no_clock() {
    let banned = ["SystemTime::now", "Instant::now"];
    // In the second file, the time determines only when a thread yields its core.
    let exempt = ["src/core/base/clock.rs", "src/core/base/background.rs"];

    let mut offences = Vec::new();
    for source in sources()
        .iter()
        .filter(|s| is_pure(&s.name) && !exempt.contains(&s.name.as_str()))
    {
        for (number, line) in source.production() {
            let code = line.split("//").next().unwrap_or("");
            if let Some(word) = banned.iter().find(|word| code.contains(**word)) {
                offences.push(format!("{}:{number}: {word}", source.name));
            }
        }
    }

    report(
        "These crates must not use a clock; the caller passes the time.",
        &offences,
    );
}

#[test]
fn no_unfinished_code() {
    // The words are split, so that this file does not violate the rule itself.
    let banned = [
        concat!("todo", "!("),
        concat!("unimplemented", "!("),
        concat!("dbg", "!("),
        concat!("FIX", "ME"),
        concat!("XX", "X "),
        concat!("HA", "CK:"),
    ];

    let mut offences = Vec::new();
    for source in sources() {
        for (i, line) in source.lines.iter().enumerate() {
            if let Some(word) = banned.iter().find(|word| line.contains(**word)) {
                offences.push(format!("{}:{}: {word}", source.name, i + 1));
            }
        }
    }

    report(
        "Unfinished work belongs into an issue or docs/status.md, not into the code.",
        &offences,
    );
}

#[test]
fn unsafe_blocks_have_a_safety_comment() {
    let mut offences = Vec::new();
    for source in sources() {
        for (number, line) in source.production() {
            let code = line.split("//").next().unwrap_or("");
            let is_unsafe = code.contains("unsafe {")
                || code.contains("unsafe impl")
                || code.contains("unsafe fn");
            let nearby = &source.lines[number.saturating_sub(6)..number];
            if is_unsafe && !nearby.iter().any(|line| line.contains("SAFETY")) {
                offences.push(format!("{}:{number}: {}", source.name, line.trim()));
            }
        }
    }

    report(
        "Every unsafe block has a SAFETY comment right above it.",
        &offences,
    );
}

/// Files with unsafe code: system calls, memory maps and symbols for which no dependency has a safe
/// interface.
const UNSAFE_FILES: &[&str] = &[
    "src/apps/program/write_errors.rs",
    "src/core/base/platform/linux.rs",
    "src/core/base/platform/mod.rs",
    "src/core/storage/index_file.rs",
    "src/core/storage/reads.rs",
    "src/main.rs",
    "src/node/net/page_residency.rs",
];

#[test]
fn unsafe_code_is_limited_to_few_files() {
    let is_unsafe = |source: &&Source| {
        source
            .production()
            .any(|(_, line)| line.contains("allow(unsafe_code)"))
    };
    let files: Vec<String> = sources()
        .iter()
        .filter(is_unsafe)
        .map(|s| s.name.clone())
        .collect();

    assert_eq!(
        files, UNSAFE_FILES,
        "Use a safe function instead, or add the file to UNSAFE_FILES."
    );
}

/// Words that turn processes into people, or replace a technical term. CONTRIBUTING.md has the
/// rules for texts.
const UNCLEAR_WORDS: &[&str] = &["whoever", "whomever", "nobody", "somebody", "anybody"];

#[test]
fn comments_use_plain_english() {
    let mut offences = Vec::new();
    for source in sources()
        .iter()
        .filter(|source| source.name != "tests/tidy.rs")
    {
        for (i, line) in source.lines.iter().enumerate() {
            let Some((_, comment)) = line.split_once("//") else {
                continue;
            };

            let mut words = comment.split(|c: char| !c.is_alphanumeric());
            let unclear = words.find(|word| UNCLEAR_WORDS.contains(&word.to_lowercase().as_str()));
            if let Some(word) = unclear {
                offences.push(format!("{}:{}: {word}", source.name, i + 1));
            }
        }
    }

    report(
        "Name the component: client, broker, thread, request.",
        &offences,
    );
}

/// Words that users must not see, and their replacements. The JSON fields `verdict` and `driver`
/// keep their names.
const RETIRED_WORDS: &[(&str, &str)] = &[
    ("verdicts?", "status"),
    ("driver", "the broker that runs the balancer"),
    ("denials?", "refusal, or Deny ACL"),
    ("too slow", "falling behind"),
    ("of all types", "the names of the types"),
    (
        "spread partitions|rebalance the (brokers|cluster|partitions)",
        "balance",
    ),
    ("[0-9]*[kmgt]b", "KiB, MiB, GiB or TiB"),
];

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("a valid pattern")
}

/// Returns the guides, and the code of the console and of the commands.
fn user_facing_sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut paths = vec![root.join("README.md"), root.join("docs/status.md")];
    for (folder, extension) in [
        ("docs/using", "md"),
        ("docs/operating", "md"),
        ("src/apps/console/web", "js"),
        ("src/apps/console/api", "rs"),
        ("src/apps/commands", "rs"),
        ("src/client/operations", "rs"),
    ] {
        collect(&root.join(folder), extension, &mut paths);
    }

    // `units.rs` is exempt, because decimal units remain valid as input.
    paths
        .into_iter()
        .map(|path| read(root, path))
        .filter(|source| !source.name.contains("/vendor/") && !source.name.ends_with("/units.rs"))
        .collect()
}

/// Extracts the texts that users see from the lines of a file.
struct VisibleTexts {
    /// A string literal, or the text of an HTML paragraph.
    text_in_code: Regex,
    /// An identifier, which need not follow the vocabulary: a name in backticks, a placeholder in
    /// braces, or a string of one lower-case word.
    identifier: Regex,
}

impl VisibleTexts {
    fn new() -> Self {
        Self {
            text_in_code: regex(r#""[^"]*"|<p>[^<]*"#),
            identifier: regex(r#"`[\w.]+`|\{[^}]*\}|^"[a-z_]+"$"#),
        }
    }

    /// Returns the texts in a line of `source`, without their identifiers.
    fn in_line(&self, source: &Source, line: &str) -> Vec<String> {
        let without_identifiers = |text: &str| self.identifier.replace_all(text, "").into_owned();
        if source.name.ends_with(".md") {
            return vec![without_identifiers(line)];
        }

        self.text_in_code
            .find_iter(line)
            .map(|text| without_identifiers(text.as_str()))
            .collect()
    }
}

/// Returns a message for each of the `retired` words that occurs in `text`.
fn find_retired_words(retired: &[(Regex, &str)], text: &str) -> Vec<String> {
    let mut messages = Vec::new();
    for (pattern, replacement) in retired {
        if let Some(word) = pattern.find(text) {
            messages.push(format!("{}; use {replacement}", word.as_str()));
        }
    }
    messages
}

#[test]
fn users_see_one_vocabulary() {
    let visible_texts = VisibleTexts::new();
    let retired: Vec<(Regex, &str)> = RETIRED_WORDS
        .iter()
        .map(|&(words, replacement)| (regex(&format!(r"(?i)\b({words})\b")), replacement))
        .collect();

    let mut offences = Vec::new();
    for source in user_facing_sources() {
        for (number, line) in source.production() {
            let texts = visible_texts.in_line(&source, line);
            let messages = texts
                .iter()
                .flat_map(|text| find_retired_words(&retired, text));
            offences.extend(messages.map(|message| format!("{}:{number}: {message}", source.name)));
        }
    }

    report(
        "The console, the commands and the guides use the same words.",
        &offences,
    );
}

#[test]
fn deliberate_bugs_match_the_source() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read_list = |path: &Path| -> Vec<serde_json::Value> {
        let text = fs::read_to_string(path).expect("the list exists");
        serde_json::from_str(&text).expect("the list is valid")
    };

    // A bug of the history checker is one edit, and a fault of the simulator has a list of them.
    let mut edits = Vec::new();
    for bug in read_list(&root.join("compat/comparisons/protocol/deliberate_bugs.json")) {
        edits.push((bug["name"].clone(), bug));
    }
    for entry in fs::read_dir(root.join("tests/simulator/mutations")).expect("the folder exists") {
        let path = entry.expect("the folder is readable").path();
        if path.extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        for fault in read_list(&path) {
            let of_fault = fault["edits"].as_array().expect("edits");
            edits.extend(
                of_fault
                    .iter()
                    .map(|edit| (fault["name"].clone(), edit.clone())),
            );
        }
    }

    let mut offences = Vec::new();
    for (name, edit) in &edits {
        let [file, text] = ["file", "text"].map(|key| edit[key].as_str().expect(key));
        let source = fs::read_to_string(root.join(file)).unwrap_or_default();
        if source.matches(text).count() != 1 {
            offences.push(format!("{name}: {file}: {text}"));
        }
    }

    report(
        "The text of each deliberate bug must occur exactly once in its file.",
        &offences,
    );
}

/// Returns the output of a Cargo command.
fn cargo(arguments: &str) -> String {
    let mut command = Command::new(env!("CARGO"));
    let output = command
        .arg("--offline")
        .args(arguments.split(' '))
        .output()
        .expect("cargo starts");

    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn packages() -> Vec<serde_json::Value> {
    let metadata: serde_json::Value =
        serde_json::from_str(&cargo("metadata --no-deps --format-version=1")).expect("JSON");
    metadata["packages"]
        .as_array()
        .expect("a list of packages")
        .clone()
}

#[test]
fn crates_use_only_the_groups_below_them() {
    fn relative(path: &serde_json::Value) -> Option<&str> {
        path.as_str()?
            .strip_prefix(concat!(env!("CARGO_MANIFEST_DIR"), "/"))
    }
    fn group_of(path: &str) -> Option<&str> {
        path.strip_prefix("src/")?.split('/').next()
    }

    let mut offences = Vec::new();
    for package in packages() {
        let manifest = relative(&package["manifest_path"]).unwrap();
        let Some(group) = group_of(manifest) else {
            continue;
        };

        let (_, below) = GROUPS
            .iter()
            .find(|(name, _)| *name == group)
            .expect("the group is in GROUPS");
        for dependency in package["dependencies"].as_array().unwrap() {
            let name = dependency["name"].as_str().unwrap();
            // The tests of the client libraries start clusters.
            if group == "client" && name == "ottla-testing" && dependency["kind"] == "dev" {
                continue;
            }

            // A crate from outside of `src` has no group, and only pure crates restrict those.
            let dependency_group = relative(&dependency["path"]).and_then(group_of);
            let is_allowed = match dependency_group {
                Some(used) => used == group || below.contains(&used),
                None if is_pure(manifest) => !["tokio", "kafka-protocol"].contains(&name),
                None => true,
            };
            if !is_allowed {
                offences.push(format!("{manifest}: {name}"));
            }
        }
    }

    report(
        "See GROUPS and PURE_FOLDERS. Move the code, or let the higher crate pass in a trait.",
        &offences,
    );
}

/// Returns whether the documentation has a code block without a language, or one in Rust.
fn has_doc_tests(source: &Source) -> bool {
    let fences = source.lines.iter().filter_map(|line| {
        let line = line.trim_start();
        let text = line.strip_prefix("///").or(line.strip_prefix("//!"))?;
        text.trim_start().strip_prefix("```")
    });

    // Every second fence closes a block.
    let mut languages = fences.step_by(2);
    languages.any(|language| language != "text")
}

/// Cargo starts rustdoc for each library, which takes seconds even if there is nothing to test.
#[test]
fn doc_tests_are_enabled_where_they_exist() {
    let mut documented = sources();
    documented.retain(has_doc_tests);

    let mut offences = Vec::new();
    for package in packages() {
        let targets = package["targets"].as_array().unwrap();
        let Some(library) = targets.iter().find(|target| target["kind"][0] == "lib") else {
            continue;
        };

        let manifest = Path::new(package["manifest_path"].as_str().unwrap());
        let folder = manifest.parent().unwrap();
        let has_tests = documented
            .iter()
            .any(|source| source.path.starts_with(folder));
        if library["doctest"] != has_tests {
            offences.push(format!("{}: doctest = {has_tests}", manifest.display()));
        }
    }

    report(
        "A library has `doctest = false` unless it has doc tests. Mark other code blocks as \
         `text`.",
        &offences,
    );
}

#[test]
fn users_of_ottla_testing_do_not_compile_the_console() {
    let tree = cargo("tree --package=ottla-testing --edges=normal,build");
    for name in ["ottla-console", "ottla-client-serdes"] {
        assert!(!tree.contains(name), "ottla-testing depends on {name}");
    }
}

/// Returns each crate of a build with its enabled features. `edges` lists the kinds of dependencies
/// that the build includes.
fn crates_with_features(edges: &str) -> BTreeSet<String> {
    let tree = cargo(&format!(
        "tree --prefix=none --format={{p}}:{{f}} --edges={edges}"
    ));
    // Cargo marks the repeated occurrences of a crate with an asterisk.
    tree.lines()
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect()
}

#[test]
fn cargo_run_and_cargo_test_share_one_build() {
    let run_build = crates_with_features("normal,build");
    let test_build = crates_with_features("normal,build,dev");
    // The tests use all crates of `cargo run`, so a missing entry means that its features differ.
    let compiled_twice: Vec<String> = run_build.difference(&test_build).cloned().collect();

    report(
        "The tests enable more features of these crates. Enable them in tests/features/Cargo.toml \
         too.",
        &compiled_twice,
    );
}

#[test]
fn cargo_run_selects_the_broker() {
    let packages = packages();
    let defaults: Vec<_> = packages
        .iter()
        .filter_map(|package| package["default_run"].as_str())
        .collect();
    assert_eq!(
        defaults,
        ["ottla"],
        "the workspace has several binaries, so Cargo.toml must set default-run"
    );
}
