//! Broker lifecycle: heartbeats, fencing, controlled shutdown, and their effects on partitions.
//!
//! A broker registers as fenced, and is unfenced when a heartbeat shows that it has caught up with
//! the metadata log. It is fenced again when its session expires or it shuts down. A broker that
//! leads partitions first goes through a controlled shutdown, in which other brokers take them
//! over.
//!
//! Ottla adds two things to Kafka's protocol. A heartbeat can carry a *report* about the broker's
//! logs, disks and replica limit, for which elections and reassignments may wait. A broker that
//! refuses connections is *suspected* until its next heartbeat, and elections avoid it.

use std::sync::Arc;

use ottla_base::{ErrorCode, Uuid};
use ottla_config::{Settings as _, keys};

use super::{Controller, Draft, Outcome, PartitionChange, Problem, ReplicaReport};
use crate::image::{Broker, Image, Partition, Topic};
use crate::records::{BrokerRegistrationChangeRecord, Record};

/// Time that a broker needs to reach a new controller besides the request timeout: the wait of a
/// fetch (500 ms), a request to another voter, and new connections.
const CONTROLLER_DISCOVERY_MS: i64 = 2_000;

/// Broker state that is not stored in the metadata log.
#[derive(Clone, Debug)]
pub(super) struct Session {
    last_contact_ms: i64,
    /// Offset up to which the broker has applied the metadata log; -1 before its first heartbeat.
    metadata_offset: i64,
    /// The controlled shutdown completes when every active broker has applied the log up to this
    /// offset.
    shutdown_offset: Option<i64>,
    /// The broker has refused a connection since its last heartbeat.
    pub(super) is_suspected: bool,
    pub(super) last_event: SessionEvent,
}

/// An event that starts or renews a broker session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionEvent {
    /// This controller was elected while the broker was unfenced.
    Election,
    /// The broker has registered, but has not sent a heartbeat to this controller.
    Registration,
    Heartbeat,
}

impl Session {
    pub(super) fn new(last_event: SessionEvent, now_ms: i64) -> Self {
        Self {
            last_contact_ms: now_ms,
            metadata_offset: -1,
            shutdown_offset: None,
            is_suspected: false,
            last_event,
        }
    }

    /// Returns whether the session has not expired.
    pub(super) fn is_valid(&self, now_ms: i64, timeout_ms: i64) -> bool {
        now_ms - self.last_contact_ms < timeout_ms
    }
}

/// A BrokerHeartbeat request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Heartbeat {
    pub broker_id: i32,
    pub broker_epoch: i64,
    pub current_metadata_offset: i64,
    pub want_fence: bool,
    pub want_shut_down: bool,
    pub offline_log_dirs: Vec<Uuid>,
    /// `None` until the broker has caught up with the metadata log.
    pub cordoned_log_dirs: Option<Vec<Uuid>>,
    /// `None` from brokers of Apache Kafka, and during a shutdown.
    pub report: Option<ReplicaReport>,
}

/// A BrokerHeartbeat response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatResponse {
    pub is_caught_up: bool,
    pub is_fenced: bool,
    pub should_shut_down: bool,
}

/// State of a broker in the heartbeat protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Fenced,
    Unfenced,
    /// The broker keeps running until the other brokers have taken over its partitions.
    ControlledShutdown,
    /// The broker may stop. The metadata log records it as fenced.
    ShutdownNow,
}

/// The events in a heartbeat that may allow waiting partition changes to proceed.
struct Unblocked {
    /// Elections or reassignments may have waited for the broker's report.
    by_report: bool,
    /// The broker was suspected until this heartbeat, so elections may have avoided it.
    by_end_of_suspicion: bool,
}

/// Rejects a broker epoch that is not the one of the latest registration.
pub(super) fn check_epoch(
    image: &Image,
    broker_id: i32,
    broker_epoch: i64,
) -> Result<&Broker, Problem> {
    let Some(broker) = image.brokers.get(&broker_id) else {
        let message = format!("No broker registration found for broker id {broker_id}");
        return Err(Problem::new(ErrorCode::StaleBrokerEpoch, message));
    };
    if broker.epoch != broker_epoch {
        let message = format!(
            "Expected broker epoch {}, but got broker epoch {broker_epoch}",
            broker.epoch
        );
        return Err(Problem::new(ErrorCode::StaleBrokerEpoch, message));
    }
    Ok(broker)
}

impl Controller {
    /// Handles a heartbeat: renews the session and moves the broker to the state that it requests.
    pub fn heartbeat(
        &mut self,
        image: &Image,
        request: &Heartbeat,
        now_ms: i64,
    ) -> Result<Outcome<HeartbeatResponse>, Problem> {
        let broker = check_epoch(image, request.broker_id, request.broker_epoch)?;
        let unblocked = self.record_liveness(image, broker, request, now_ms);

        let current = state_of(broker);
        let next = self.next_state(image, broker, current, request);
        let mut draft = Draft::new(image);
        if next != current {
            self.change_state(&mut draft, broker, next)?;
        }
        self.apply_directories(&mut draft, request)?;
        if next == State::Unfenced {
            self.resume_changes(&mut draft, &unblocked)?;
        }

        if next == State::ShutdownNow {
            // End the session now, so that the restarted broker can register without waiting for
            // the session timeout.
            self.sessions.remove(&broker.id);
        } else {
            self.renew_session(request, now_ms);
        }

        Ok(draft.into_outcome(HeartbeatResponse {
            is_caught_up: is_caught_up(broker, request),
            is_fenced: matches!(next, State::Fenced | State::ShutdownNow),
            should_shut_down: next == State::ShutdownNow,
        }))
    }

    /// Records that the broker is running: starts its session if it has none, ends a suspicion, and
    /// stores its report.
    fn record_liveness(
        &mut self,
        image: &Image,
        broker: &Broker,
        request: &Heartbeat,
        now_ms: i64,
    ) -> Unblocked {
        let session = self
            .sessions
            .entry(broker.id)
            .or_insert_with(|| Session::new(SessionEvent::Heartbeat, now_ms));
        if state_of(broker) == State::ControlledShutdown {
            // An earlier heartbeat has started the shutdown, so the image already has the new
            // leaders of this broker's partitions. The other brokers know them once they have
            // applied the log up to here.
            session.shutdown_offset.get_or_insert(image.offset);
        }

        let elapsed_ms = now_ms - session.last_contact_ms;
        let was_suspected = session.is_suspected;
        session.is_suspected = false;

        // A broker that stops or starts sends no report. Keep the previous one, because the replica
        // limit in it still applies.
        let is_starting_or_stopping = request.want_shut_down || request.want_fence;
        let keeps_previous_report = request.report.is_none() && is_starting_or_stopping;
        let may_end_waits = if keeps_previous_report {
            false
        } else {
            self.record_report(image, broker, request.report.as_ref(), elapsed_ms)
        };

        Unblocked {
            by_report: may_end_waits,
            by_end_of_suspicion: was_suspected,
        }
    }

    /// Adds the records of the changes that no longer have to wait.
    fn resume_changes(&self, draft: &mut Draft, unblocked: &Unblocked) -> Result<(), Problem> {
        if unblocked.by_report {
            draft.extend(self.delayed_changes(&draft.image))?;
        }
        if unblocked.by_end_of_suspicion {
            draft.extend(self.elect_missing_leaders(&draft.image))?;
        }
        Ok(())
    }

    fn renew_session(&mut self, request: &Heartbeat, now_ms: i64) {
        if let Some(session) = self.sessions.get_mut(&request.broker_id) {
            session.last_contact_ms = now_ms;
            session.last_event = SessionEvent::Heartbeat;
            session.metadata_offset = request.current_metadata_offset;
        }
    }

    /// Fences one broker whose session has expired. Call it again until the response is `None`.
    ///
    /// The broker of this process is fenced too: it may need minutes to recover its logs, and other
    /// brokers can lead its partitions meanwhile. If it is the only broker, it is not fenced,
    /// because no other broker could take over.
    pub fn fence_stale(
        &mut self,
        image: &Image,
        now_ms: i64,
    ) -> Result<Outcome<Option<i32>>, Problem> {
        let is_only_and_local = |id| image.brokers.len() == 1 && self.local_broker() == Some(id);
        let stale = image.brokers.values().find(|broker| {
            !broker.fenced && !is_only_and_local(broker.id) && self.has_expired(broker.id, now_ms)
        });
        let Some(broker) = stale else {
            return Ok(Outcome::nothing(None));
        };

        let fenced = self.fence(image, broker)?;
        Ok(Outcome::new(fenced.records, Some(broker.id)))
    }

    /// Returns whether the broker has no session, or one that is too old for it to stay unfenced.
    fn has_expired(&self, broker_id: i32, now_ms: i64) -> bool {
        match self.sessions.get(&broker_id) {
            Some(session) => !session.is_valid(now_ms, self.fencing_timeout_ms(session)),
            None => true,
        }
    }

    /// Returns the time without a heartbeat after which the broker is fenced.
    ///
    /// This is the session timeout, except for the first heartbeat after the election of this
    /// controller. If the previous controller hangs, a healthy broker first waits for its request
    /// to time out, and then has to find this controller. The broker gets at least that much time,
    /// even if the session timeout is shorter (decision 40).
    fn fencing_timeout_ms(&self, session: &Session) -> i64 {
        let timeout_ms = i64::from(self.config.get(keys::BROKER_SESSION_TIMEOUT_MS));
        if session.last_event != SessionEvent::Election {
            return timeout_ms;
        }

        let request_timeout_ms = self.config.get(keys::CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS);
        timeout_ms.max(i64::from(request_timeout_ms) + CONTROLLER_DISCOVERY_MS)
    }

    /// Fences a broker and ends its session, even if partitions go offline as a result.
    pub fn fence(&mut self, image: &Image, broker: &Broker) -> Result<Outcome<()>, Problem> {
        let mut draft = Draft::new(image);
        self.change_state(&mut draft, broker, State::Fenced)?;
        self.sessions.remove(&broker.id);
        Ok(draft.into_outcome(()))
    }

    /// Adjusts the sessions after the clock was set forward or back by this amount, so that their
    /// remaining time stays the same.
    pub fn shift_sessions(&mut self, set_by_ms: i64) {
        for session in self.sessions.values_mut() {
            session.last_contact_ms += set_by_ms;
        }
    }

    /// Returns the state to which a heartbeat moves the broker.
    fn next_state(
        &self,
        image: &Image,
        broker: &Broker,
        current: State,
        request: &Heartbeat,
    ) -> State {
        match current {
            State::Fenced | State::ShutdownNow => {
                if request.want_shut_down {
                    State::ShutdownNow
                } else if !request.want_fence && is_caught_up(broker, request) {
                    State::Unfenced
                } else {
                    State::Fenced
                }
            }

            State::Unfenced if request.want_shut_down => {
                // A controlled shutdown is needed only to hand over leaderships. A broker that also
                // requests fencing does not wait for that.
                if !request.want_fence && leads_anything(image, broker.id) {
                    State::ControlledShutdown
                } else {
                    State::ShutdownNow
                }
            }
            State::Unfenced if request.want_fence => State::Fenced,
            State::Unfenced => State::Unfenced,

            State::ControlledShutdown => {
                // `leads_anything` scans the partitions of the broker, which repeats its heartbeat
                // at short intervals during a shutdown. The cheaper check therefore comes first.
                let is_complete = self.others_applied_shutdown(image, broker.id)
                    && !leads_anything(image, broker.id);
                if is_complete {
                    State::ShutdownNow
                } else {
                    State::ControlledShutdown
                }
            }
        }
    }

    /// Returns whether all other active brokers have applied the new leaders of this broker's
    /// partitions. It may stop only then, because until then they direct clients to it.
    fn others_applied_shutdown(&self, image: &Image, broker_id: i32) -> bool {
        let session = self.sessions.get(&broker_id);
        let Some(shutdown_offset) = session.and_then(|session| session.shutdown_offset) else {
            return false;
        };

        image
            .brokers
            .values()
            .filter(|other| other.is_active() && other.id != broker_id)
            .filter_map(|other| self.sessions.get(&other.id))
            .all(|session| session.metadata_offset >= shutdown_offset)
    }

    /// Adds the records for a state change of a broker and of its partitions.
    pub(super) fn change_state(
        &self,
        draft: &mut Draft,
        broker: &Broker,
        state: State,
    ) -> Result<(), Problem> {
        let mut change = empty_change(broker);
        match state {
            State::Unfenced => {
                // The broker can be elected only in an image in which it is unfenced.
                change.fenced = BrokerRegistrationChangeRecord::UNFENCE;
                draft.push(change)?;
                draft.extend(self.elect_missing_leaders(&draft.image))
            }
            State::ControlledShutdown => {
                change.in_controlled_shutdown = BrokerRegistrationChangeRecord::BEGIN_SHUTDOWN;
                draft.push(change)?;
                draft.extend(self.leave_isrs(&draft.image, broker.id))
            }
            State::Fenced | State::ShutdownNow => {
                draft.extend(self.leave_isrs(&draft.image, broker.id))?;
                change.fenced = BrokerRegistrationChangeRecord::FENCE;
                draft.push(change)
            }
        }
    }

    /// Removes replicas in failed log directories from the ISRs and records the cordoned
    /// directories.
    fn apply_directories(&self, draft: &mut Draft, request: &Heartbeat) -> Result<(), Problem> {
        let version = draft.image.features.metadata_version();
        let Some(broker) = draft.image.brokers.get(&request.broker_id).cloned() else {
            return Ok(());
        };

        let is_offline = |id: &Uuid| request.offline_log_dirs.contains(id);
        if version.has_directories() && broker.directories.iter().any(is_offline) {
            // The record lists the directories that remain online, not the failed ones.
            let online = broker.directories.iter().filter(|id| !is_offline(id));
            draft.push(BrokerRegistrationChangeRecord {
                log_dirs: online.copied().collect(),
                ..empty_change(&broker)
            })?;
            draft.extend(self.leave_isrs_in_directories(&draft.image, broker.id, is_offline))?;
        }

        if version.has_cordoned_dirs()
            && let Some(mut cordoned) = request.cordoned_log_dirs.clone()
        {
            // The list in the image is sorted too.
            cordoned.sort();
            if broker.cordoned_directories.as_ref() != Some(&cordoned) {
                draft.push(BrokerRegistrationChangeRecord {
                    cordoned_log_dirs: Some(cordoned),
                    ..empty_change(&broker)
                })?;
            }
        }
        Ok(())
    }

    /// Elects leaders for partitions without one, where that is possible now.
    pub(super) fn elect_missing_leaders(&self, image: &Image) -> Vec<Record> {
        self.pending_changes(image, |partition| !partition.has_leader())
    }

    /// Removes the broker from all ISRs and elects other leaders.
    pub(super) fn leave_isrs(&self, image: &Image, broker_id: i32) -> Vec<Record> {
        let is_selected = |partition: &Partition| partition.isr.contains(&broker_id);
        self.changes_on_broker(image, broker_id, is_selected, |change| {
            change.remove_from_isr(broker_id)
        })
    }

    /// Like [`Self::leave_isrs`], and also removes the broker from all ELRs, because it may have
    /// lost data.
    pub(super) fn leave_isrs_and_elrs(&self, image: &Image, broker_id: i32) -> Vec<Record> {
        let is_selected = |partition: &Partition| {
            partition.isr.contains(&broker_id) || partition.elr.contains(&broker_id)
        };
        self.changes_on_broker(image, broker_id, is_selected, |change| {
            change.remove_from_isr(broker_id);
            change.unclean_shutdown = Some(broker_id);
        })
    }

    /// Removes the broker from the ISRs of its replicas in these log directories.
    pub(super) fn leave_isrs_in_directories(
        &self,
        image: &Image,
        broker_id: i32,
        is_affected: impl Fn(&Uuid) -> bool,
    ) -> Vec<Record> {
        let is_selected = |partition: &Partition| {
            let directory = partition.directory_of(broker_id);
            partition.isr.contains(&broker_id) && directory.is_some_and(|id| is_affected(&id))
        };
        self.changes_on_broker(image, broker_id, is_selected, |change| {
            change.remove_from_isr(broker_id)
        })
    }

    /// Returns the records that apply `edit` to the selected partitions of a broker.
    pub(super) fn changes_on_broker(
        &self,
        image: &Image,
        broker_id: i32,
        is_selected: impl Fn(&Partition) -> bool,
        edit: impl Fn(&mut PartitionChange<'_>),
    ) -> Vec<Record> {
        let topics = image
            .topics
            .iter()
            .map(|topic| (topic, topic.partitions_on(broker_id)));
        self.build_changes(image, topics, is_selected, edit)
    }

    /// Returns the elections and completed reassignments that are possible now. `is_selected`
    /// chooses among the partitions of the topics that are partly offline or being reassigned.
    pub(super) fn pending_changes(
        &self,
        image: &Image,
        is_selected: impl Fn(&Partition) -> bool,
    ) -> Vec<Record> {
        let topics = image
            .topics
            .offline_or_reassigning()
            .map(|topic| (topic, topic.partitions.iter()));

        // Building a change runs the election and completes the reassignment, so no edit is needed.
        self.build_changes(image, topics, is_selected, |_| {})
    }

    /// Returns the records that apply `edit` to the selected partitions. `topics` yields each topic
    /// with those of its partitions that are to be considered.
    fn build_changes<'a, Partitions>(
        &self,
        image: &Image,
        topics: impl Iterator<Item = (&'a Arc<Topic>, Partitions)>,
        is_selected: impl Fn(&Partition) -> bool,
        edit: impl Fn(&mut PartitionChange<'_>),
    ) -> Vec<Record>
    where
        Partitions: Iterator<Item = (&'a i32, &'a Arc<Partition>)>,
    {
        let rules = self.rules(image);
        let mut records = Vec::new();

        for (topic, partitions) in topics {
            // Look up the configs of a topic only if it has a selected partition.
            let mut selected = partitions
                .filter(|(_, partition)| is_selected(partition))
                .peekable();
            if selected.peek().is_none() {
                continue;
            }

            let rules = rules.for_topic(image, topic);
            for (partition_id, partition) in selected {
                let mut change = rules.change(image, topic, *partition_id, partition);
                edit(&mut change);
                records.extend(change.build().map(Record::from));
            }
        }
        records
    }
}

fn state_of(broker: &Broker) -> State {
    if broker.fenced {
        State::Fenced
    } else if broker.in_controlled_shutdown {
        State::ControlledShutdown
    } else {
        State::Unfenced
    }
}

/// Returns whether the broker has applied its own registration, whose offset is its broker epoch.
fn is_caught_up(broker: &Broker, request: &Heartbeat) -> bool {
    request.current_metadata_offset >= broker.epoch
}

fn leads_anything(image: &Image, broker_id: i32) -> bool {
    image
        .topics
        .partitions_on(broker_id)
        .any(|partition| partition.leader == broker_id)
}

/// Returns a change record for the broker in which no field is set yet.
fn empty_change(broker: &Broker) -> BrokerRegistrationChangeRecord {
    BrokerRegistrationChangeRecord {
        broker_id: broker.id,
        broker_epoch: broker.epoch,
        ..BrokerRegistrationChangeRecord::default()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ottla_config::{BrokerConfig, Source};

    use super::*;
    use crate::controller::tests::cluster;

    /// Returns the configuration of broker 1.
    fn config(session_timeout_ms: i32) -> Arc<BrokerConfig> {
        let source = Source {
            file: None,
            overrides: &[(
                "broker.session.timeout.ms".into(),
                session_timeout_ms.to_string(),
            )],
            environment: &|_| None,
        };
        Arc::new(BrokerConfig::load(&source).expect("a configuration"))
    }

    #[test]
    fn a_short_session_starts_when_the_broker_has_found_the_new_controller() {
        let image = cluster(&[(2, false), (3, false)]);
        let mut controller = Controller::new(config(1_000), 1);
        controller.activate(&image, 0);

        let heartbeat = Heartbeat {
            broker_id: 3,
            broker_epoch: image.brokers[&3].epoch,
            ..Heartbeat::default()
        };
        controller.heartbeat(&image, &heartbeat, 2_500).unwrap();

        for (now_ms, fenced) in [(3_499, None), (3_500, Some(3)), (4_000, Some(2))] {
            assert_eq!(
                controller.fence_stale(&image, now_ms).unwrap().response,
                fenced
            );
        }
    }

    #[test]
    fn the_broker_of_this_process_is_fenced_where_others_can_lead() {
        let config = config(9_000);
        for (brokers, fenced) in [
            (&[(1, false)][..], None),
            (&[(1, false), (2, false)], Some(1)),
        ] {
            let image = cluster(brokers);
            let mut controller = Controller::new(config.clone(), 1);
            controller.activate(&image, 0);
            let mut fence = |now_ms| {
                controller
                    .fence_stale(&image, now_ms)
                    .expect("an outcome")
                    .response
            };

            assert_eq!(fence(8_999), None);
            assert_eq!(fence(9_000), fenced);
        }
    }
}
