//! One run of a broker and its clients, with one crash.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{GroupId, ListTransactionsRequest, OffsetFetchRequest};
use kafka_protocol::protocol::StrBytes;
use ottla_base::{Clock, ErrorCode, ManualClock, SystemClock};
use ottla_broker::Environment;
use ottla_storage::disk::{DiskOp, Faults};

use super::super::producer::{Producer, TxnProtocol, is_retriable};
use super::super::{Client, Node, TIMEOUT, fetch, state, topic_name, visible};
use super::Step::{self, Begin, End, Fenced, Move, Send, TimeOut};
use super::history::{History, Outcome, Seen};
use super::{COMMIT, LIFE, New, Old, PARTITIONS, SETTINGS, Successor, Who};

const TIMEOUT_MS: i32 = 60_000;
/// Number of disk changes before the crash that no run reaches, so the broker does not crash.
pub const NEVER: usize = 1 << 40;

/// Whether clients reconnect after the crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clients {
    ComeBack,
    AreGone,
}

/// One run: the node, its producers, and the history of the acknowledged steps.
pub struct Life {
    node: Node,
    clock: Arc<ManualClock>,
    faults: Arc<DiesAfter>,
    clients: Clients,
    /// Whether the broker has crashed, which happens at most once per run.
    pub died: bool,
    /// Number of disk changes that remained until the simulated crash when the last step completed.
    pub changes_left: usize,
    /// The producer that has not received the response to its commit and will not retry.
    in_doubt: Option<Who>,
    /// The level of `transaction.version`.
    level: i16,
    producers: BTreeMap<Who, Producer>,
    history: History,
    /// Description of the run, for failure messages.
    name: String,
}

/// Error: the process has crashed and the clients do not reconnect.
struct Lost;

impl Life {
    /// Starts a copy of `template` that crashes at the disk change with the number `changes`.
    pub fn begin(template: &Node, level: i16, clients: Clients, changes: usize) -> Self {
        let clock = Arc::new(ManualClock::at(SystemClock.now_ms()));
        let faults = DiesAfter::changes(changes);
        let environment = Environment {
            clock: clock.clone(),
            faults: Some(faults.clone()),
            ..Environment::default()
        };

        Self {
            node: template.copy(&SETTINGS, environment),
            clock,
            faults,
            clients,
            died: false,
            changes_left: 0,
            in_doubt: None,
            level,
            producers: BTreeMap::new(),
            history: History::default(),
            name: format!("change {changes}, transaction.version {level}, clients {clients:?}"),
        }
    }

    /// Executes all steps with a crash in between, and checks the result.
    pub fn live(&mut self) {
        // The crash can happen during startup.
        if !self.node.is_up() {
            assert!(
                self.faults.is_dead(),
                "{}: the node does not start",
                self.name
            );
            self.restart();
        }

        for step in LIFE {
            if self.take(*step).is_err() {
                self.in_doubt = self.history.note_lost(*step);
                self.restart();
                break;
            }
            self.history.note(*step);
        }

        self.changes_left = self.faults.heal();
        if self.is_dying() {
            self.restart();
        }

        // The checks use clients that reconnect and retry.
        self.clients = Clients::ComeBack;
        self.check();
        self.check_that_all_goes_on();
    }

    /// Executes a step and checks its result.
    fn take(&mut self, step: Step) -> Result<(), Lost> {
        match step {
            Begin(who) => {
                let producer = Producer::new(
                    self.node.client(),
                    who.id(),
                    self.txn_protocol(who),
                    TIMEOUT_MS,
                );
                self.producers.insert(who, producer);
                self.run_step(step, who, Producer::ask_to_begin)
            }
            Send(who, partition, value) => self.run_step(step, who, |producer| {
                producer.ask_to_send(partition, &[value])
            }),
            Move(who, offset) => {
                self.run_step(step, who, |producer| producer.ask_to_move(who.id(), offset))
            }
            End(who, committed) => {
                self.run_step(step, who, |producer| producer.ask_to_end(committed))?;

                let completion = self.until(|life| life.state(who.id()).starts_with("Complete"));
                if completion.is_err() && self.clients == Clients::AreGone {
                    // The commit or abort was acknowledged and is therefore final, even if the
                    // broker crashes before it has written the markers.
                    self.history.note(step);
                    return Err(Lost);
                }
                Ok(())
            }
            TimeOut(who) => {
                self.clock.advance(i64::from(TIMEOUT_MS) + 1);
                self.until(|life| life.state(who.id()) == "CompleteAbort")
            }
            Fenced(who) => {
                for ask in [
                    |producer: &mut Producer| producer.ask_to_send(0, &["never"]),
                    |producer: &mut Producer| producer.ask_to_end(COMMIT),
                ] {
                    let response = self.try_step(step, who, ask)?;
                    assert!(response.is_err(), "{}: {step:?} is taken", self.name);
                }
                Ok(())
            }
        }
    }

    /// Below level 2 of `transaction.version`, no producer uses the protocol of KIP-890.
    fn txn_protocol(&self, who: Who) -> TxnProtocol {
        match self.level {
            2 if who != Old => TxnProtocol::Since890,
            _ => TxnProtocol::Before890,
        }
    }

    /// Like [`Self::try_step`], for a request that must succeed.
    fn run_step(
        &mut self,
        step: Step,
        who: Who,
        ask: impl FnMut(&mut Producer) -> Result<(), ErrorCode>,
    ) -> Result<(), Lost> {
        let response = self.try_step(step, who, ask)?;
        response.unwrap_or_else(|error| panic!("{}: {step:?}: {}", self.name, error.name()));
        Ok(())
    }

    /// Repeats a request while it fails with a retriable error or because of the crash, and returns
    /// the final result.
    fn try_step(
        &mut self,
        step: Step,
        who: Who,
        mut ask: impl FnMut(&mut Producer) -> Result<(), ErrorCode>,
    ) -> Result<Result<(), ErrorCode>, Lost> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let producer = self.producers.get_mut(&who).expect("it has begun");
            let response = ask(producer);
            if response.is_err() && self.is_dying() {
                self.die()?;
                continue;
            }

            match response {
                Err(error) if is_retriable(error) => {
                    assert!(
                        Instant::now() < deadline,
                        "{}: {step:?}: {}",
                        self.name,
                        error.name()
                    );
                    sleep(Duration::from_millis(1));
                }
                response => return Ok(response),
            }
        }
    }

    /// Waits until the condition holds, and handles a crash in the meantime.
    fn until(&mut self, holds: impl Fn(&mut Self) -> bool) -> Result<(), Lost> {
        let deadline = Instant::now() + TIMEOUT;
        while !holds(self) {
            assert!(Instant::now() < deadline, "{}: it never comes", self.name);
            if self.is_dying() {
                self.die()?;
            }
            sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Returns whether the crash point has been reached and the node has not been restarted yet.
    fn is_dying(&self) -> bool {
        !self.died && self.faults.is_dead()
    }

    /// Restarts the node if the clients reconnect. Otherwise, leaves the restart to [`Self::live`].
    fn die(&mut self) -> Result<(), Lost> {
        if self.clients == Clients::AreGone {
            return Err(Lost);
        }
        self.restart();
        Ok(())
    }

    /// Starts a new process on the same data, with a working disk.
    fn restart(&mut self) {
        self.died = true;
        let was_up = self.node.is_up();
        self.node.close();

        // A node deletes the clean shutdown file when it starts, and cannot write it again after
        // the crash. If the file exists, there was no crash.
        let was_clean = was_up && self.node.data().join(".kafka_cleanshutdown").exists();
        assert!(!was_clean, "{}: it was no crash", self.name);

        self.node.restart_in(Environment {
            clock: self.clock.clone(),
            ..Environment::default()
        });
        for producer in self.producers.values_mut() {
            producer.client = self.node.client();
        }
    }

    fn state(&mut self, transactional_id: &'static str) -> String {
        state(&self.node, transactional_id)
            .transaction_state
            .to_string()
    }

    /// Checks that consumers read the data that the history predicts.
    fn check(&mut self) {
        // Let all open transactions time out.
        self.clock.advance(i64::from(TIMEOUT_MS) + 1);
        let settled = self.until(Self::is_settled);
        assert!(settled.is_ok(), "{}: it dies once", self.name);

        let seen = self.seen();
        let possible =
            [Outcome::Aborted, Outcome::Committed].map(|outcome| self.history.seen(outcome));
        assert!(
            possible.contains(&seen),
            "{}: {seen:?} is none of {possible:?}",
            self.name
        );

        // A repeated commit succeeds exactly if the records of the transaction are visible.
        if let Some(who) = self.in_doubt {
            let result = self.try_step(End(who, COMMIT), who, |producer| {
                producer.ask_to_end(COMMIT)
            });
            let is_confirmed = result.is_ok_and(|result| result.is_ok());
            assert_eq!(
                is_confirmed,
                seen == possible[1],
                "{}: asked once more",
                self.name
            );
        }
    }

    fn is_settled(&mut self) -> bool {
        let listed = self
            .node
            .client()
            .call(1, &ListTransactionsRequest::default());
        if listed.error_code != 0 {
            return false;
        }

        listed.transaction_states.iter().all(|transaction| {
            let state = transaction.transaction_state.as_str();
            state == "Empty" || state.starts_with("Complete")
        })
    }

    /// Checks that nothing hangs: each transactional id can commit another transaction, and
    /// consumers read its records.
    fn check_that_all_goes_on(&mut self) {
        let mut expected = self.seen();

        for (who, last) in [(Successor, 1000), (Old, 2000)] {
            for step in [
                Begin(who),
                Send(who, 0, "last"),
                Send(who, 1, "last"),
                Move(who, last),
                End(who, COMMIT),
            ] {
                let taken = self.take(step);
                assert!(taken.is_ok(), "{}: it dies once", self.name);
            }

            for partition in 0..PARTITIONS {
                expected
                    .values
                    .entry(partition)
                    .or_default()
                    .push("last".to_owned());
            }
            expected.offsets.insert(who.id(), last);
        }

        assert_eq!(self.seen(), expected, "{}: in the end", self.name);
    }

    /// Reads the committed data. No transaction may be open.
    fn seen(&self) -> Seen {
        let mut seen = Seen::default();
        let mut client = self.node.client();

        for partition in 0..PARTITIONS {
            let data = fetch(&mut client, partition);
            assert_eq!(
                data.last_stable_offset, data.high_watermark,
                "{}: something hangs in {partition}",
                self.name
            );

            let values = visible(&data);
            if !values.is_empty() {
                seen.values.insert(partition, values);
            }
        }

        for group in [New.id(), Old.id()] {
            let (error, offset) = fetch_offset_when_loaded(&mut client, group);
            assert_eq!(error, 0, "{}: the offset of {group}", self.name);
            if offset >= 0 {
                seen.offsets.insert(group, offset);
            }
        }

        seen
    }
}

/// Like [`fetch_offset`], but waits until the coordinator of a restarted broker has loaded the
/// group.
fn fetch_offset_when_loaded(client: &mut Client, group: &'static str) -> (i16, i64) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let (error, offset) = fetch_offset(client, group);
        if error != ErrorCode::CoordinatorLoadInProgress.code() || Instant::now() >= deadline {
            return (error, offset);
        }
        sleep(Duration::from_millis(1));
    }
}

/// Returns the error code and the committed offset of partition 0. Fails while an open transaction
/// has a pending offset.
fn fetch_offset(client: &mut Client, group: &'static str) -> (i16, i64) {
    let topic = OffsetFetchRequestTopics::default()
        .with_name(topic_name())
        .with_partition_indexes(vec![0]);
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(GroupId(StrBytes::from_static_str(group)))
        .with_topics(Some(vec![topic]));
    let request = OffsetFetchRequest::default()
        .with_groups(vec![group])
        .with_require_stable(true);

    let response = client.call(8, &request);
    let group = &response.groups[0];
    let partition = group
        .topics
        .first()
        .and_then(|topic| topic.partitions.first());
    let Some(partition) = partition else {
        return (group.error_code, -1);
    };

    let error = group.error_code.max(partition.error_code);
    (error, partition.committed_offset)
}

/// Simulates a crash: the disk operation at which `left` reaches 0 and all later ones fail.
struct DiesAfter {
    left: AtomicUsize,
}

impl DiesAfter {
    fn changes(left: usize) -> Arc<Self> {
        Arc::new(Self {
            left: AtomicUsize::new(left),
        })
    }

    /// Prevents a crash that has not happened yet, and returns the number of changes that were
    /// left.
    fn heal(&self) -> usize {
        let healed = |left| (left > 0).then_some(NEVER);
        let before = self
            .left
            .try_update(Ordering::SeqCst, Ordering::SeqCst, healed);
        before.unwrap_or(0)
    }

    fn is_dead(&self) -> bool {
        self.left.load(Ordering::SeqCst) == 0
    }
}

impl Faults for DiesAfter {
    fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
        // A successful change leaves the counter at 1 or more, so a value of 0 shows that a change
        // was refused.
        let taken = self
            .left
            .try_update(Ordering::SeqCst, Ordering::SeqCst, |left| {
                left.checked_sub(1)
            });
        match taken {
            Ok(2..) => Ok(()),
            _ => Err(io::Error::other("the process is gone")),
        }
    }
}
