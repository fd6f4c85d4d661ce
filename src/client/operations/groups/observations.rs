//! The observations of Ottla's brokers about groups, as input for a *verdict*: whether a group
//! keeps up with its topics, and if not, why.
//!
//! Coordinators periodically *sample* the offsets and the members of their groups, so the caller
//! need not watch a group over time itself.
//!
//! Brokers count fetches by *application*, which is a principal with a client id, and record each
//! delay by a quota as a *refusal*.

use std::collections::{BTreeMap, HashMap};

use ottla_activity::{
    Application, Cause, GroupProgress, Membership, Position, Progress, Query, Rebalance, Refetch,
    Refusal, application_id,
};
use ottla_base::TopicPartition;

use super::{AllowedDelay, Diagnosis, Facts, GroupView, MemberView, Throttle, diagnose};
use crate::clients::{BrokerRefusal, ClusterActivity, OWN_CLIENT_IDS};

/// A client counts as throttled for this long after its last delayed request.
const THROTTLED_MS: i64 = 60_000;

/// Progress, rebalances and fetches. Empty for the groups of Apache Kafka's coordinators.
#[derive(Debug, Default)]
pub struct Observations {
    /// The values of the config, by group id.
    pub allowed_delays_ms: BTreeMap<String, i64>,
    /// The latest first.
    pub refusals: Vec<BrokerRefusal>,

    progress: HashMap<String, GroupProgress>,
    /// The latest first.
    rebalances: HashMap<String, Vec<Rebalance>>,
    /// The applications that have used only one group, by its id. The fetches of a shared client
    /// id, such as `rdkafka`, cannot be attributed.
    applications: HashMap<String, Vec<Application>>,
    /// The brokers that have reported.
    brokers: Vec<i32>,
}

impl From<ClusterActivity> for Observations {
    fn from(mut activity: ClusterActivity) -> Self {
        let mut observations = Self {
            allowed_delays_ms: activity.allowed_delays_ms,
            refusals: activity.refusals,
            brokers: Vec::from_iter(activity.brokers.iter().map(|report| report.broker)),
            ..Self::default()
        };

        for entry in activity.applications {
            let application = entry.application;
            if application.groups.len() == 1
                && let Some(group) = application.groups.first()
            {
                let of_group = observations.applications.entry(group.clone());
                of_group.or_default().push(application);
            }
        }

        // After a change of the coordinator, the newer samples replace the older ones.
        activity
            .progress
            .sort_by_key(|progress| progress.sampled_ms);
        for progress in activity.progress {
            let group = progress.group.clone();
            observations.progress.insert(group, progress);
        }

        for rebalance in activity.rebalances {
            let of_group = observations.rebalances.entry(rebalance.group.clone());
            of_group.or_default().push(rebalance);
        }
        observations
    }
}

impl Observations {
    /// Returns the query whose result converts to observations.
    pub fn query() -> Query {
        Query {
            applications: true,
            progress: true,
            rebalances: true,
            refusals: true,
            ..Query::default()
        }
    }

    /// Returns the latest rebalances of a group, the latest first.
    pub fn rebalances(&self, group: &str) -> &[Rebalance] {
        self.rebalances.get(group).map_or(&[], Vec::as_slice)
    }

    /// Returns the lag of the last 10 minutes, the oldest first. An inactive group has at most one.
    pub fn recent_lags(&self, group: &str) -> Vec<i64> {
        match self.progress.get(group) {
            Some(progress) => progress.lags.iter().copied().collect(),
            None => Vec::new(),
        }
    }

    /// Samples descriptions of groups as a coordinator would, for the groups without samples.
    /// `views` has the oldest first.
    pub fn add_own_samples(&mut self, views: &[GroupView]) {
        let mut progress = Progress::default();
        for view in views {
            let membership = Membership {
                has_members: !view.members.is_empty(),
                ..Membership::default()
            };
            let positions = view.partitions.iter().filter_map(|partition| {
                Some(Position {
                    topic: &partition.topic,
                    partition: partition.partition,
                    offset: partition.offset?,
                    end: partition.end,
                    stable: None,
                })
            });
            progress.record(
                &view.group,
                &membership,
                &Vec::from_iter(positions),
                view.time_ms,
            );
        }

        for sampled in progress.latest(None) {
            self.progress
                .entry(sampled.group.clone())
                .or_insert(sampled);
        }
    }

    /// Returns the verdict as [`diagnose`] does.
    pub fn diagnose(&self, group: &mut GroupView) -> Diagnosis {
        let facts = self.facts(group);
        diagnose(group, &facts)
    }

    pub(super) fn facts<'a>(&'a self, group: &GroupView) -> Facts<'a> {
        let progress = self.progress.get(&group.group);
        let allowed_delay_ms = self.allowed_delays_ms.get(&group.group).copied();
        Facts {
            allowed_delay: AllowedDelay::from_config(allowed_delay_ms),
            progress,
            is_observed: self.brokers.contains(&group.coordinator_id),
            throttle: self.throttle(group),
            refetches: self.refetches(group),
        }
    }

    /// Returns the repeated fetches of the group's applications. A Fetch request names no group, so
    /// the client id must connect them.
    fn refetches(&self, group: &GroupView) -> HashMap<TopicPartition, Refetch> {
        let applications = self.applications.get(&group.group).into_iter().flatten();
        let reads = applications
            .filter(|application| fetches_for_group(application, group))
            .flat_map(|application| &application.reads);

        let mut refetches = HashMap::new();
        for reads in reads {
            let Some(topic) = &reads.topic else { continue };
            for refetch in &reads.refetches {
                refetches.insert(
                    TopicPartition::new(topic.as_str(), refetch.partition),
                    *refetch,
                );
            }
        }
        refetches
    }

    /// Returns the throttle of a member whose fetches a quota has recently delayed.
    fn throttle(&self, group: &GroupView) -> Option<Throttle> {
        let refusal = self
            .refusals
            .iter()
            .map(|merged| &merged.refusal)
            .take_while(|refusal| group.time_ms.saturating_sub(refusal.last_ms) <= THROTTLED_MS)
            .filter(|refusal| is_throttled_fetch(refusal))
            .find(|refusal| {
                group
                    .members
                    .iter()
                    .any(|member| is_refusal_of_member(refusal, member))
            })?;

        let principal = refusal.client.principal.as_ref()?;
        let client_id = refusal.client.client_id.as_ref()?;
        Some(Throttle {
            entity: format!("{principal} with client id {client_id}"),
        })
    }
}

/// Returns whether the fetches of an application that has used the group can be attributed to it.
fn fetches_for_group(application: &Application, group: &GroupView) -> bool {
    let Some(client_id) = &application.client_id else {
        return false;
    };
    // Ottla's own clients fetch the first unread record each time they describe a group.
    if OWN_CLIENT_IDS.contains(&client_id.as_str()) {
        return false;
    }

    // Without members, there are no client ids to compare. The fetches still count, because a
    // consumer that keeps crashing on a record leaves its group empty.
    let has_client_id = |member: &MemberView| application_id(&member.client_id) == client_id;
    group.members.is_empty() || group.members.iter().any(has_client_id)
}

fn is_throttled_fetch(refusal: &Refusal) -> bool {
    matches!(&refusal.cause, Cause::Quota { api } if api == "Fetch" || api == "ShareFetch")
}

/// Returns whether the refused client has the client id and the host of a member.
fn is_refusal_of_member(refusal: &Refusal, member: &MemberView) -> bool {
    refusal.client.client_id.as_deref() == Some(application_id(&member.client_id))
        && member.host.parse() == Ok(refusal.client.host)
}
