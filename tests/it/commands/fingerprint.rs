//! Tests of `ottla cluster fingerprint`.

use std::collections::BTreeSet;
use std::fs;

use super::{Commands, start, wait_until};

impl Commands {
    /// Returns the kinds of the differences.
    fn changed_kinds(&self, options: &str) -> BTreeSet<String> {
        let (code, comparison) = self.json(&format!("cluster fingerprint --compare {options}"));
        let differences = comparison["differences"].as_array().unwrap();
        assert_eq!(code == 0, differences.is_empty(), "{comparison}");

        let kinds = differences.iter().map(|row| row["kind"].as_str().unwrap());
        kinds.map(str::to_owned).collect()
    }
}

#[test]
fn each_kind_of_change_is_a_difference() {
    let (_node, ottla) = start();
    ottla.create("");
    ottla.ok("produce t a b");
    ottla.ok("group seek g --topic t --to end --yes");

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("before.json");
    fs::write(&path, ottla.ok("cluster fingerprint")).unwrap();
    let file = path.to_str().unwrap();
    assert!(ottla.changed_kinds(&format!("{file} --exact")).is_empty());

    ottla.ok("produce t c");
    assert!(ottla.changed_kinds(file).is_empty());
    let exact = ottla.changed_kinds(&format!("{file} --exact"));
    assert_eq!(Vec::from_iter(exact), ["end_offsets"]);

    for change in [
        "topic create other",
        "topic alter t -c segment.ms=60000000",
        "config set broker/default message.max.bytes=2000000",
        "group seek g --topic t --to start --yes",
        "acl allow alice read topic:secret",
        "quota set --user alice producer_byte_rate=1000",
    ] {
        ottla.ok(change);
    }
    let mut user = ottla.spawn("user create alice");
    user.write("password\n");
    assert_eq!(user.finish().0, Some(0));

    let kinds = [
        "acls",
        "broker_configs",
        "group_offsets",
        "quotas",
        "replicas",
        "topic_configs",
        "topic_defaults",
        "topics",
        "users",
    ];
    wait_until(|| Vec::from_iter(ottla.changed_kinds(file)) == kinds);

    ottla.ok("topic trim t --before end --yes");
    let (_, comparison) = ottla.json(&format!("cluster fingerprint --compare {file}"));
    assert_eq!(comparison["emptied"][0], "t-0");
}

#[test]
fn a_partial_fingerprint_fails() {
    let (_node, ottla) = start();
    ottla.create("");
    ottla.ok("acl allow ANONYMOUS describe topic:t");

    wait_until(|| !ottla.succeeds("cluster fingerprint"));
    ottla.fails("cluster fingerprint", 1, "the topic configs of t");
    ottla.fails(
        "cluster fingerprint --compare /dev/null",
        2,
        "not a fingerprint",
    );
}
