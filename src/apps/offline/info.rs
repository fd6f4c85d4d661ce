//! `ottla info`: shows the metadata of the log directories, like `kafka-storage.sh info`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Result, ensure};
use ottla_broker::Preflight;
use ottla_config::properties;

use super::config;

#[derive(clap::Args)]
pub struct Info {
    /// Configuration file of the node. Default: Ottla's built-in configuration.
    #[arg(long, short)]
    config: Option<PathBuf>,
}

pub fn run(arguments: &Info) -> ExitCode {
    let (config, mut start) = match config::load_for_tool(arguments.config.as_deref()) {
        Ok(loaded) => loaded,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    };
    let config = Arc::new(config);
    if start.problems.is_empty()
        && let Ok(runtime) = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
    {
        let refusals = runtime.block_on(Preflight::run(&config)).refusals;
        start
            .problems
            .extend(refusals.iter().map(ToString::to_string));
    }
    // Print the problems that would prevent a start, but do not fail: the service may have
    // environment variables, such as KAFKA_OPTS, that this shell lacks.
    for problem in &start.problems {
        eprintln!("a start would be refused: {problem}");
    }
    for line in config
        .notices()
        .iter()
        .map(String::as_str)
        .chain(config.ignored_settings_note())
    {
        eprintln!("{line}");
    }
    let report = inspect(&config::directories(&config));
    print!("{}", report.text());
    if report.problems.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

#[derive(Default)]
struct Report {
    found: Vec<String>,
    /// Contents of the first `meta.properties` found.
    metadata: Option<BTreeMap<String, String>>,
    problems: Vec<String>,
}

fn inspect(directories: &[PathBuf]) -> Report {
    let mut report = Report::default();
    for directory in directories {
        let shown = directory.display();
        if !directory.is_dir() {
            let what = if directory.exists() {
                "is not a directory"
            } else {
                "does not exist"
            };
            report.problems.push(format!("{shown} {what}"));
            continue;
        }
        report.found.push(shown.to_string());
        let path = directory.join("meta.properties");
        if !path.exists() {
            report.problems.push(format!("{shown} is not formatted."));
            continue;
        }
        match read(&path) {
            Ok(metadata) => report.add(metadata),
            Err(why) => report
                .problems
                .push(format!("Error loading {}: {why}", path.display())),
        }
    }
    report
}

fn read(path: &Path) -> Result<BTreeMap<String, String>> {
    let bytes = std::fs::read(path)?;
    let entries = properties::parse(&properties::latin1(&bytes))?;
    let metadata: BTreeMap<_, _> = entries
        .into_iter()
        .map(|entry| (entry.key, entry.value))
        .collect();
    ensure!(
        metadata.contains_key("version"),
        "No version property found."
    );
    Ok(metadata)
}

impl Report {
    fn add(&mut self, metadata: BTreeMap<String, String>) {
        let Some(first) = &self.metadata else {
            self.metadata = Some(metadata);
            return;
        };
        if first.get("cluster.id") != metadata.get("cluster.id") {
            self.problems
                .push("Mismatched cluster IDs between storage directories.".to_owned());
        } else if first.get("node.id") != metadata.get("node.id") {
            self.problems
                .push("Mismatched node IDs between storage directories.".to_owned());
        }
    }

    fn text(&self) -> String {
        let mut text = section("Found log director", ["y", "ies"], &self.found);
        if let Some(metadata) = &self.metadata {
            let pairs: Vec<String> = metadata
                .iter()
                .map(|(key, value)| format!("{key}={value}"))
                .collect();
            text.push_str(&format!("Found metadata: {{{}}}\n\n", pairs.join(", ")));
        }
        text.push_str(&section("Found problem", ["", "s"], &self.problems));
        text
    }
}

/// Formats a headline (singular or plural) and the indented lines below it. Returns an empty string
/// if there are no lines.
fn section(headline: &str, [one, several]: [&str; 2], lines: &[String]) -> String {
    let ending = match lines.len() {
        0 => return String::new(),
        1 => one,
        _ => several,
    };
    let lines: String = lines.iter().map(|line| format!("  {line}\n")).collect();
    format!("{headline}{ending}:\n{lines}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_equals_kafka_storage() {
        let root = tempfile::tempdir().expect("a directory");
        let (one, two, three) = (
            root.path().join("a"),
            root.path().join("b"),
            root.path().join("c"),
        );
        std::fs::create_dir(&one).expect("created");
        std::fs::create_dir(&two).expect("created");
        std::fs::write(
            one.join("meta.properties"),
            "#\nversion=1\nnode.id=1\ncluster.id=x\n",
        )
        .expect("written");
        let clean = inspect(std::slice::from_ref(&one));
        assert_eq!(
            clean.text(),
            format!(
                "Found log directory:\n  {}\n\nFound metadata: {{cluster.id=x, node.id=1, \
                 version=1}}\n\n",
                one.display()
            )
        );
        std::fs::write(
            two.join("meta.properties"),
            "version=1\nnode.id=1\ncluster.id=y\n",
        )
        .expect("written");
        let report = inspect(&[one, two, three.clone()]);
        assert!(report.text().ends_with(&format!(
            "Found problems:\n  Mismatched cluster IDs between storage directories.\n  {} does \
             not exist\n\n",
            three.display()
        )));
    }

    #[test]
    fn a_directory_without_metadata_is_a_problem() {
        let root = tempfile::tempdir().expect("a directory");
        let report = inspect(&[root.path().to_owned()]);
        assert_eq!(
            report.problems,
            [format!("{} is not formatted.", root.path().display())]
        );
    }
}
