//! Adds partitions to topics.

use ottla_base::ErrorCode;
use ottla_base::limits::PARTITIONS_PER_REQUEST_MAX;

use super::topics::{check_assignment, new_partition};
use super::{Controller, Draft, Outcome, Permit, Problem};
use crate::image::{Image, Topic};
use crate::records::Record;

/// One topic of a CreatePartitions request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CreatePartitions {
    pub topic: String,
    /// New total number of partitions.
    pub count: i32,
    /// The replicas of each added partition; `None` if the controller chooses them.
    pub assignments: Option<Vec<Vec<i32>>>,
}

impl Controller {
    /// Adds partitions. Each topic succeeds or fails independently, unless the request as a whole
    /// adds too many.
    pub fn create_partitions(
        &mut self,
        image: &Image,
        requests: &[CreatePartitions],
        validate_only: bool,
        permit: Permit<'_>,
    ) -> Outcome<Vec<(String, Result<(), Problem>)>> {
        // Invalid topics add nothing to the total. They get their own errors below.
        let total = requests
            .iter()
            .filter_map(|request| {
                let topic = image.topics.by_name(&request.topic)?;
                additional_partitions(topic, request).ok()
            })
            .fold(0, usize::saturating_add);
        if total > PARTITIONS_PER_REQUEST_MAX {
            let message = "Excessively large number of additional partitions per request.";
            let refusal = Problem::new(ErrorCode::PolicyViolation, message);
            let refuse = |request: &CreatePartitions| (request.topic.clone(), Err(refusal.clone()));
            return Outcome::nothing(requests.iter().map(refuse).collect());
        }

        let mut draft = Draft::new(image);
        let mut response = Vec::with_capacity(requests.len());
        for request in requests {
            let result = self
                .new_partitions(&draft.image, request, permit)
                .and_then(|records| draft.extend(records));
            response.push((request.topic.clone(), result));
        }

        if validate_only {
            return Outcome::nothing(response);
        }
        draft.into_outcome(response)
    }

    /// Validates the request for one topic, and returns the records of its new partitions.
    fn new_partitions(
        &mut self,
        image: &Image,
        request: &CreatePartitions,
        permit: Permit<'_>,
    ) -> Result<Vec<Record>, Problem> {
        let topic = image
            .topics
            .by_name(&request.topic)
            .ok_or_else(|| Problem::new(ErrorCode::UnknownTopicOrPartition, ""))?;
        let additional = additional_partitions(topic, request)?;
        super::remote_log_metadata::check_new_partitions(&topic.name)?;
        if let Some(assignments) = &request.assignments {
            check_count(additional, assignments)?;
        }

        // The new partitions get as many replicas as the first one has.
        let first_partition = topic.partitions.values().next();
        let replication_factor = first_partition.map_or(1, |partition| partition.replicas.len());
        let first_new_index = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        let placed = match &request.assignments {
            None => self.place(image, additional, replication_factor)?,
            Some(assignments) => {
                for (index, replicas) in (first_new_index..).zip(assignments) {
                    check_assignment(image, index, replicas, Some(replication_factor))?;
                }
                assignments.clone()
            }
        };

        // `permit` charges the client's quota of partition changes (KIP-599). It comes last, so
        // that an invalid request does not consume the quota.
        self.check_replica_limits(image, &placed)?;
        permit(additional)?;

        let states = self.replica_states();
        let records = (first_new_index..).zip(placed).map(|(index, replicas)| {
            new_partition(image, &states, topic.id, index, replicas).into()
        });
        Ok(records.collect())
    }
}

/// Returns the number of partitions to add, or an error if the request is not an increase.
fn additional_partitions(topic: &Topic, request: &CreatePartitions) -> Result<usize, Problem> {
    let current = topic.partitions.len();
    let refuse = |message: String| Err(Problem::new(ErrorCode::InvalidPartitions, message));

    match usize::try_from(request.count) {
        Ok(count) if count > current => Ok(count - current),
        Ok(count) if count == current => {
            refuse(format!("Topic already has {current} partition(s)."))
        }
        _ => refuse(format!(
            "The topic {} currently has {current} partition(s); {} would not be an increase.",
            topic.name, request.count
        )),
    }
}

/// Checks that a manual assignment has one entry for each new partition.
fn check_count(additional: usize, assignments: &[Vec<i32>]) -> Result<(), Problem> {
    let assignments = assignments.len();
    if assignments == additional {
        return Ok(());
    }

    let message = format!(
        "Attempted to add {additional} additional partition(s), but only {assignments} \
         assignment(s) were specified."
    );
    Err(Problem::new(ErrorCode::InvalidReplicaAssignment, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::tests::{TestController, topic};
    use crate::controller::unlimited;

    #[test]
    fn a_request_that_adds_too_many_partitions_fails_for_all_topics() {
        let mut harness = TestController::started();
        for name in ["a", "b"] {
            harness.create(topic(name, 1)).unwrap();
        }
        let image = harness.image();

        let mut create = |counts: [i32; 3]| {
            let requests: Vec<_> = ["a", "b", "unknown"]
                .into_iter()
                .zip(counts)
                .map(|(name, count)| CreatePartitions {
                    topic: name.to_owned(),
                    count,
                    assignments: None,
                })
                .collect();
            let outcome =
                harness
                    .controller
                    .create_partitions(&image, &requests, false, &mut unlimited);
            let codes: Vec<_> = outcome
                .response
                .into_iter()
                .map(|(_, result)| result.err().map(|problem| problem.code))
                .collect();
            (outcome.records.len(), codes)
        };

        let unknown = Some(ErrorCode::UnknownTopicOrPartition);
        assert_eq!(
            create([2, 10_000, 50_000]),
            (10_000, vec![None, None, unknown])
        );
        assert_eq!(
            create([2, 10_001, 1]),
            (0, vec![Some(ErrorCode::PolicyViolation); 3])
        );
    }
}
