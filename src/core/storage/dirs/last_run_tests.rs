//! Tests of the proof that the crash of a process has lost no record. Dropping the directories is
//! such a crash.

use std::fs;
use std::time::SystemTime;

use nix::errno::Errno;

use super::tests::{Node, append, create};
use super::*;
use crate::disk::DiskOp;
use crate::tests::{Exhausted, change_file};

const EPOCH: i64 = 362;

/// Runs a broker with two logs, of which the first one is older than its registration.
fn run(node: &Node) -> LogDirs {
    let dirs = node.start();
    append(&create(&dirs, 0), 1);
    dirs.record_run(EPOCH);

    let log = create(&dirs, 1);
    append(&log, 1);
    log.record_end();
    dirs
}

fn previous_epoch(node: &Node) -> Option<i64> {
    node.start().dirs()[0].previous_broker_epoch()
}

/// Returns whether the platform can identify the page cache of the log directory.
fn is_provable(node: &Node) -> bool {
    ottla_base::platform::page_cache_id(&fs::File::open(&node.paths[0]).unwrap()).is_some()
}

#[test]
fn the_next_process_knows_the_broker_epoch_and_the_ends_of_the_logs() {
    let node = Node::new(1);
    let changed = |dirs: LogDirs| {
        Vec::from_iter(
            dirs.logs()
                .iter()
                .map(|log| dirs.has_changed_since_crash(log)),
        )
    };

    drop(run(&node));
    if !is_provable(&node) {
        return assert_eq!(previous_epoch(&node), None);
    }

    assert_eq!(previous_epoch(&node), Some(EPOCH));
    assert_eq!(changed(node.start()), [false, false]);

    for name in ["t-0", "t-1"] {
        change_file(
            &node.paths[0].join(name).join("00000000000000000000.log"),
            Vec::clear,
        );
    }
    assert_eq!(changed(node.start()), [true, true]);
}

#[test]
fn another_boot_and_a_restored_directory_prove_nothing() {
    let changes: [fn(&Path); 3] = [
        |dir| {
            change_file(&dir.join(".lock"), |bytes| {
                bytes.iter_mut().skip(4).take(1).for_each(|byte| *byte ^= 1)
            })
        },
        |dir| {
            let lock = fs::File::open(dir.join(".lock")).unwrap();
            lock.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        },
        |dir| {
            fs::copy(dir.join("meta.properties"), dir.join("copy")).unwrap();
            fs::rename(dir.join("copy"), dir.join("meta.properties")).unwrap();
        },
    ];

    for change in changes {
        let node = Node::new(1);
        drop(run(&node));
        change(&node.paths[0]);
        assert_eq!(previous_epoch(&node), None);
    }
}

#[test]
fn a_restore_in_place_within_one_broker_epoch_appears_intact_but_proves_nothing() {
    let node = Node::new(1);
    let lock = node.paths[0].join(".lock");
    let intact = |epoch| {
        let dirs = node.start();
        dirs.appears_intact_since_crash(&dirs.logs()[0], epoch)
    };

    drop(run(&node));
    if !is_provable(&node) || lock.metadata().unwrap().created().is_err() {
        return;
    }

    // Like `chown`, this leaves a change time that differs from the modification time.
    fs::write(&lock, fs::read(&lock).unwrap()).unwrap();
    let file = fs::File::open(&lock).unwrap();
    file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    assert_eq!(previous_epoch(&node), None);
    assert!(intact(EPOCH));
    assert!(!intact(EPOCH + 1));

    let copy = node.paths[0].join("copy");
    fs::copy(&lock, &copy).unwrap();
    fs::rename(&copy, &lock).unwrap();
    assert!(!intact(EPOCH));
}

#[test]
fn a_failed_sync_revokes_the_proof() {
    let faults = Arc::new(Exhausted::default());
    let node = Node::with_faults(1, faults.clone());
    let dirs = run(&node);

    faults.set(DiskOp::Sync, Errno::EIO);
    dirs.logs()[0].flush().unwrap_err();
    faults.clear();
    drop(dirs);

    assert_eq!(previous_epoch(&node), None);
}

#[test]
fn a_failure_before_the_registration_revokes_the_proof() {
    let node = Node::new(1);
    drop(run(&node));

    let dirs = node.start();
    let cause = crate::StorageError::Directory("a write has failed".to_owned());
    dirs.dirs()[0].disk().go_offline(&cause);
    drop(dirs);

    assert_eq!(previous_epoch(&node), None);
}
