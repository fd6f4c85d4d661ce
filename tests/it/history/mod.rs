//! Tests on data directories that older releases of Apache Kafka wrote.
//! `tests/golden/history/README.md` describes them.

mod kraft_3_3;
mod zookeeper_born;

use std::fs;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use tempfile::TempDir;

use crate::node::Node;
use crate::program;

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/history");

/// Extracts a `.tar.gz` file into a directory.
pub fn extract(archive: &str, into: &Path) {
    let file = fs::File::open(archive).unwrap();
    tar::Archive::new(GzDecoder::new(file))
        .unpack(into)
        .unwrap();
}

/// An unpacked archive. It must outlive the nodes that run on it.
pub struct Archive {
    root: PathBuf,
    _folder: TempDir,
}

impl Archive {
    /// Unpacks `NAME.tar.gz` into a temporary directory.
    pub fn unpack(name: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        extract(&format!("{GOLDEN}/{name}.tar.gz"), folder.path());
        Self {
            root: folder.path().join(name),
            _folder: folder,
        }
    }

    /// Returns the absolute path of a file or directory of the archive.
    pub fn path(&self, relative: &str) -> String {
        self.root.join(relative).to_string_lossy().into_owned()
    }

    /// Starts a node with the settings of a properties file of the archive, and then with
    /// `overrides`.
    fn start(&self, properties: &str, overrides: &[(&str, &str)]) -> Node {
        let text = fs::read_to_string(self.path(properties)).unwrap();
        let settings: Vec<_> = text
            .lines()
            .filter_map(|line| line.split_once('='))
            .collect();
        Node::start_on_existing(&[&settings, overrides].concat()).unwrap()
    }
}

/// Runs one of Apache Kafka's tools, whose arguments are separated by spaces. Returns the standard
/// output, or the standard error if it fails.
fn try_tool(node: &Node, arguments: &str) -> Result<String, String> {
    let mut command = program::ottla();
    command.args(arguments.split_whitespace());
    command.args(["--bootstrap-server", &node.address().to_string()]);
    let output = command.output().unwrap();

    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() {
        Ok(text(output.stdout))
    } else {
        Err(text(output.stderr))
    }
}

/// Checks that the scrubber finds nothing in the logs of a node.
#[track_caller]
fn assert_intact(node: &Node) {
    let report = tool(node, "scrub");
    assert!(report.contains("found no damage"), "{report}");
}

#[track_caller]
fn tool(node: &Node, arguments: &str) -> String {
    try_tool(node, arguments).unwrap_or_else(|error| panic!("{arguments}: {error}"))
}

/// Returns the first `count` committed records of partition 0, each with its timestamp, offset and
/// key.
fn consume(node: &Node, topic: &str, count: usize) -> Vec<String> {
    let fields = ["timestamp", "offset", "key"]
        .map(|field| format!("--formatter-property print.{field}=true"));
    let arguments = format!(
        "kafka-console-consumer --topic {topic} --partition 0 --offset earliest --isolation-level \
         read_committed --max-messages {count} --timeout-ms 30000 {}",
        fields.join(" ")
    );
    tool(node, &arguments).lines().map(str::to_owned).collect()
}

/// Returns the contents of all segments of a partition, such as `t-0`, or `None` if the log
/// directory does not have it.
fn segments(log_dir: &Path, partition: &str) -> Option<Vec<u8>> {
    let files = fs::read_dir(log_dir.join(partition)).ok()?;
    let mut paths: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|suffix| suffix == "log"));
    paths.sort();

    Some(
        paths
            .iter()
            .flat_map(|path| fs::read(path).unwrap())
            .collect(),
    )
}
