//! Crash tests for transactions. The broker crashes between any two of its disk writes: from one
//! change on, nothing reaches the disk, the process ends, and another process opens the data. The
//! tests try every change of a complete run: the coordinator's records, the data, group offsets,
//! the markers in each partition, the metadata, and the writes during startup.
//!
//! There are two kinds of clients. If clients reconnect and retry unanswered requests, the result
//! must be the same as without a crash. If they are gone for good, acknowledged results remain,
//! open transactions are aborted after their timeout, and a transaction in flight is either
//! complete or absent in both partitions and in the offsets.
//!
//! A run makes 150 to 200 changes and takes a tenth of a second of CPU time in a debug build. At
//! full size and with `transaction.version` 2, each change is tried with one of the two kinds of
//! clients in turn; with 1 and 0, every fifth change is. `OTTLA_CRASH_EVERYWHERE=1` tries all of
//! them with both.

mod history;
mod life;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use campaign_size::campaign_size;
use life::{Clients, Life, NEVER};

use super::{Node, prepare};
use crate::own_process::in_own_process;

const SETTINGS: [(&str, &str); 5] = [
    ("transaction.state.log.num.partitions", "1"),
    ("offsets.topic.num.partitions", "1"),
    (
        "transaction.abort.timed.out.transaction.cleanup.interval.ms",
        "5",
    ),
    // The test advances the clock to let transactions time out, which must not fence the broker.
    ("broker.session.timeout.ms", "100000000"),
    ("log.cleaner.enable", "false"),
];
const PARTITIONS: i32 = 2;
/// Number of parallel runs. Each run spends most of its time waiting for sockets.
const THREADS: usize = 4;
/// Minimum number of disk changes in a complete run, regardless of machine speed.
const CHANGES_MIN: usize = 130;

/// The producers: two with the new protocol and the same transactional id, and one with the old
/// protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Who {
    New,
    Successor,
    Old,
}
use Who::{New, Old, Successor};

impl Who {
    /// The transactional id, which is also the name of the group whose offsets the producer
    /// commits.
    fn id(self) -> &'static str {
        match self {
            New | Successor => "new",
            Old => "old",
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A producer initializes, which fences the previous producer with the same id.
    Begin(Who),
    /// The producer sends a value to a partition.
    Send(Who, i32, &'static str),
    /// The producer commits this group offset in its transaction.
    Move(Who, i64),
    /// The producer ends its transaction with [`COMMIT`] or [`ABORT`].
    End(Who, bool),
    /// The producer's transaction times out.
    TimeOut(Who),
    /// The producer is fenced, and its requests must fail.
    Fenced(Who),
}
use Step::{Begin, End, Fenced, Move, Send, TimeOut};

const COMMIT: bool = true;
const ABORT: bool = false;

/// The steps of every run.
const LIFE: &[Step] = &[
    // Transactions in sequence, each in both partitions and with offsets.
    Begin(New),
    Send(New, 0, "a"),
    Send(New, 1, "a"),
    Move(New, 10),
    End(New, COMMIT),
    Send(New, 0, "never"),
    Send(New, 1, "never"),
    Move(New, 11),
    End(New, ABORT),
    Begin(Old),
    Send(Old, 0, "b"),
    Send(Old, 1, "b"),
    Move(Old, 20),
    End(Old, COMMIT),
    Send(Old, 1, "never"),
    Move(Old, 21),
    End(Old, ABORT),
    // Two concurrent transactions.
    Send(New, 0, "c"),
    Send(Old, 0, "d"),
    Send(New, 1, "c"),
    Send(Old, 1, "d"),
    Move(Old, 22),
    End(Old, COMMIT),
    Move(New, 12),
    End(New, COMMIT),
    // The next producer with the same id aborts the open transaction and continues.
    Send(New, 0, "never"),
    Move(New, 13),
    Begin(Successor),
    Fenced(New),
    Send(Successor, 1, "e"),
    End(Successor, COMMIT),
    // Neither transaction is completed by its producer, so both time out.
    Send(Old, 0, "never"),
    Move(Old, 23),
    Send(Successor, 1, "never"),
    TimeOut(Old),
    TimeOut(Successor),
    Fenced(Old),
    Fenced(Successor),
    Begin(Old),
    Send(Old, 0, "f"),
    End(Old, COMMIT),
];

/// Returns a closed node that has run once and whose topics exist. Each run starts with a copy of
/// it.
fn template(level: i16) -> Node {
    let mut node = Node::start_formatted(&SETTINGS, &[("transaction.version", level)]);
    prepare(&node, PARTITIONS);
    node.close();
    node
}

/// Tries a crash at every change, or at every n-th one, each with one kind of clients. With
/// `OTTLA_CRASH_EVERYWHERE`, tries all changes with both kinds.
fn crash_everywhere(level: i16, every: usize) {
    let template = template(level);

    // A run without a crash counts the changes.
    let mut whole = Life::begin(&template, level, Clients::ComeBack, NEVER);
    whole.live();
    let changes = NEVER - whole.changes_left;
    assert!(
        changes >= CHANGES_MIN,
        "the run made only {changes} changes"
    );

    let lives: Vec<(usize, Clients)> = match std::env::var_os("OTTLA_CRASH_EVERYWHERE") {
        Some(_) => (1..=changes)
            .flat_map(|change| [(change, Clients::ComeBack), (change, Clients::AreGone)])
            .collect(),
        None => (1..=changes)
            .step_by(every)
            .zip([Clients::AreGone, Clients::ComeBack].into_iter().cycle())
            .collect(),
    };

    let next = AtomicUsize::new(0);
    let deaths = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                while let Some((change, clients)) = lives.get(next.fetch_add(1, Ordering::SeqCst)) {
                    let mut life = Life::begin(&template, level, *clients, *change);
                    life.live();
                    deaths.fetch_add(usize::from(life.died), Ordering::SeqCst);
                }
            });
        }
    });

    // Periodic writes add changes to a slow run. If the first run was slow, others end before their
    // crash point.
    let deaths = deaths.into_inner();
    assert!(deaths >= CHANGES_MIN / every, "only {deaths} runs crashed");
}

#[test]
fn transactions_outlive_a_crash_at_any_change_of_the_disk() {
    in_own_process(|| crash_everywhere(2, campaign_size(13, 1)));
}

#[test]
fn transactions_of_version_1_outlive_a_crash_at_any_change_of_the_disk() {
    in_own_process(|| crash_everywhere(1, campaign_size(29, 5)));
}

#[test]
fn transactions_of_version_0_outlive_a_crash_at_any_change_of_the_disk() {
    in_own_process(|| crash_everywhere(0, campaign_size(29, 5)));
}
