//! `ottla info`: shows the metadata of the log directories, like `kafka-storage.sh info`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Result, ensure};
use ottla_broker::Preflight;
use ottla_config::{BrokerConfig, properties};

use super::config;

#[derive(clap::Args)]
pub struct Info {
    /// Configuration file of the node. Default: Ottla's built-in configuration.
    #[arg(long, short)]
    config: Option<PathBuf>,
}

pub fn run(arguments: &Info) -> ExitCode {
    let (config, start_error) = match config::load_for_tool(arguments.config.as_deref()) {
        Ok(loaded) => loaded,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    };
    let config = Arc::new(config);

    let mut start_problems = start_error.problems;
    if start_problems.is_empty() {
        start_problems = preflight_refusals(&config);
    }
    // Print the problems that would prevent a start, but do not fail: the service may have
    // environment variables, such as KAFKA_OPTS, that this shell lacks.
    for problem in &start_problems {
        eprintln!("a start would be refused: {problem}");
    }

    for notice in config.notices() {
        eprintln!("{notice}");
    }
    if let Some(note) = config.ignored_settings_note() {
        eprintln!("{note}");
    }

    let report = inspect(&config::directories(&config));
    print!("{}", report.text());
    if report.problems.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Runs the checks of a start, and returns the reasons for which it would be refused.
fn preflight_refusals(config: &Arc<BrokerConfig>) -> Vec<String> {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    else {
        return Vec::new();
    };

    let preflight = runtime.block_on(Preflight::run(config));
    preflight.refusals.iter().map(ToString::to_string).collect()
}

/// The state of the log directories of a node.
#[derive(Default)]
struct Report {
    /// The directories that exist.
    directories: Vec<String>,
    /// Contents of the first `meta.properties` found.
    metadata: Option<BTreeMap<String, String>>,
    problems: Vec<String>,
}

fn inspect(directories: &[PathBuf]) -> Report {
    let mut report = Report::default();
    for directory in directories {
        report.add_directory(directory);
    }
    report
}

fn read_meta_properties(path: &Path) -> Result<BTreeMap<String, String>> {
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
    fn add_directory(&mut self, directory: &Path) {
        let name = directory.display();
        if !directory.is_dir() {
            let problem = if directory.exists() {
                "is not a directory"
            } else {
                "does not exist"
            };
            self.problems.push(format!("{name} {problem}"));
            return;
        }
        self.directories.push(name.to_string());

        let path = directory.join("meta.properties");
        if !path.exists() {
            self.problems.push(format!("{name} is not formatted."));
            return;
        }

        match read_meta_properties(&path) {
            Ok(metadata) => self.add_metadata(metadata),
            Err(why) => {
                let problem = format!("Error loading {}: {why}", path.display());
                self.problems.push(problem);
            }
        }
    }

    /// Keeps the metadata of the first directory, and compares that of the others with it.
    fn add_metadata(&mut self, metadata: BTreeMap<String, String>) {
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

    /// Formats the report as `kafka-storage.sh info` does.
    fn text(&self) -> String {
        let mut text = section("Found log director", ["y", "ies"], &self.directories);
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
fn section(headline: &str, [singular, plural]: [&str; 2], lines: &[String]) -> String {
    let ending = match lines.len() {
        0 => return String::new(),
        1 => singular,
        _ => plural,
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
        let one = root.path().join("a");
        let two = root.path().join("b");
        let three = root.path().join("c");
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
