//! Tests of `ottla debug bundle`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;

use flate2::read::GzDecoder;

use super::Commands;
use super::scrub::replicated;

const PROPERTIES: &str = "\
# an old password: hush-1
num.partitions=7
ottla.console.listeners=
ssl.key.password=hush-2
listener.name.x.plain.sasl.jaas.config=Module required user_a=\"hush-3\"
  user_b=\"hush-4\";
hush/5+of+a+private+key
plugin.setting=hush-6
ottla.console.schema.registry.url=http://user:hush-7@registry
";

/// Returns the files of a new bundle by their names.
fn bundle(ottla: &Commands, directory: &Path, options: &str) -> BTreeMap<String, String> {
    let path = directory.join("bundle.tar.gz");
    let command = format!("debug bundle --output {} {options}", path.display());
    ottla.ok(&command);
    ottla.fails(&command, 1, "exists");

    let mut archive = tar::Archive::new(GzDecoder::new(File::open(&path).unwrap()));
    let mut files = BTreeMap::new();
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        let name = entry.path().unwrap().file_name().unwrap().to_owned();
        let text = files.entry(name.into_string().unwrap()).or_default();
        entry.read_to_string(text).unwrap();
    }
    files
}

#[test]
fn a_bundle_of_a_degraded_cluster_has_no_secrets_and_no_records() {
    let (cluster, ottla) = replicated(&[("ssl.keystore.password", "hush-8")]);
    ottla.ok("produce t hush-9");
    cluster.kill(2).unwrap();

    let directory = tempfile::tempdir().unwrap();
    let (node, log) = (directory.path().join("node"), directory.path().join("log"));
    fs::write(&node, PROPERTIES).unwrap();
    fs::write(&log, "INFO started\nWARN login password=hush-10\n").unwrap();
    let options = format!(
        "--node {} --log {} -X sasl.password=hush-11",
        node.display(),
        log.display()
    );
    let files = bundle(&ottla, directory.path(), &options);

    for (name, part) in [
        ("version.txt", "ottla"),
        ("cluster-health.txt", "Something is wrong"),
        ("config-get-broker-1.txt", "offsets.topic.num.partitions"),
        ("server.properties", "num.partitions=7"),
        ("log1-log", "INFO started"),
        ("contents.txt", "no address is known"),
    ] {
        assert!(files[name].contains(part), "{name}: {}", files[name]);
    }
    for (name, text) in &files {
        assert!(!text.contains("hush"), "{name}: {text}");
    }
}

#[test]
fn a_bundle_without_a_cluster_says_what_is_missing() {
    let ottla = Commands(([127, 0, 0, 1], 1).into());
    let directory = tempfile::tempdir().unwrap();
    let files = bundle(&ottla, directory.path(), "--log /missing.log");

    assert!(files["cluster-health.txt"].contains("Is the broker running?"));
    for part in ["exit status: 3", "/missing.log"] {
        assert!(files["contents.txt"].contains(part), "{files:?}");
    }
}
