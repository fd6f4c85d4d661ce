//! Mistakes, and the habits of other tools, get a result or a hint.

use super::start;
use crate::program;

#[test]
fn misspelled_names_get_a_suggestion() {
    let (_node, ottla) = start();
    ottla.ok("topic create orders");
    super::wait_until(|| ottla.succeeds("consume orders -e"));

    for command in [
        "consume ordres",
        "topic describe ordres",
        "reassign plan ordres",
    ] {
        ottla.fails(command, 1, "did you mean orders?");
    }

    for command in [
        "topic create x -c retension.ms=1d",
        "topic alter orders -c retension.ms=1d",
        "config unset topic/orders retension.ms",
    ] {
        ottla.fails(command, 1, "did you mean retention.ms?");
    }
}

#[test]
fn habits_of_other_tools_work_or_get_a_hint() {
    let (_node, ottla) = start();
    ottla.create("");

    ottla.ok("topic produce t a b");
    assert_eq!(ottla.ok("consume -t t -c 1"), "a\n");
    ottla.fails("tail t", 2, "ottla consume TOPIC --from end");
    ottla.fails(
        "topic alter t --set retention.ms=1d",
        2,
        "use -c retention.ms=1d",
    );

    ottla.fails("acl allow alice consume topic:x", 0, "consume group:NAME");
    assert_eq!(
        ottla.fails("acl allow alice consume topic:x group:g", 0, ""),
        ""
    );
    ottla.fails("acl deny alice all topic:x --host 10.2.*", 2, "10.2.0.0/16");
}

#[test]
fn an_offset_out_of_range_is_reported() {
    let (_node, ottla) = start();
    ottla.create("");
    ottla.ok("produce t a b c");
    ottla.ok("topic trim t --before 1 -y");

    let range = "the offsets of t-0 start at 1 and end at 3";
    ottla.fails("consume t -p 0 --from 4 -e", 2, range);
    ottla.fails("consume t -p 0 --from 0 -e", 0, range);
    assert_eq!(ottla.ok("consume t -p 0 --from 3 -e"), "");
}

#[test]
fn only_kafka_storage_prints_the_bootstrap_metadata() {
    for (command, first_word) in [
        ("format", "Formatting"),
        ("kafka-storage format", "Bootstrap"),
    ] {
        let folder = tempfile::tempdir().expect("a directory");
        let mut format = program::ottla();
        format.current_dir(folder.path()).args(command.split(' '));
        let output = format
            .args(["-s", "-t", "JEXY6aqzQY-32P5TStzaFg"])
            .output()
            .expect("the binary runs");

        assert!(
            output.stdout.starts_with(first_word.as_bytes()),
            "{output:?}"
        );
    }
}
