//! Adds partitions to topics.

use ottla_base::ErrorCode;
use ottla_base::limits::PARTITIONS_PER_REQUEST_MAX;

use super::topics::{check_assignment, new_partition};
use super::{Controller, Draft, Outcome, Permit, Problem};
use crate::image::{Image, Topic};
use crate::records::Record;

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
        let additional = requests.iter().filter_map(|request| {
            additional_partitions(image.topics.by_name(&request.topic)?, request).ok()
        });
        if additional.fold(0, usize::saturating_add) > PARTITIONS_PER_REQUEST_MAX {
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
        let records = if validate_only {
            Vec::new()
        } else {
            draft.records
        };
        Outcome { records, response }
    }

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
        let replication_factor = topic
            .partitions
            .values()
            .next()
            .map_or(1, |partition| partition.replicas.len());
        let first = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        let placed = match &request.assignments {
            None => self.place(image, additional, replication_factor)?,
            Some(assignments) => {
                check_assignments(image, first, replication_factor, assignments)?;
                assignments.clone()
            }
        };
        self.check_replica_limits(image, &placed)?;
        permit(additional)?;
        let states = self.replica_states();
        let records = (first..).zip(placed).map(|(index, replicas)| {
            new_partition(image, &states, topic.id, index, replicas).into()
        });
        Ok(records.collect())
    }
}

fn additional_partitions(topic: &Topic, request: &CreatePartitions) -> Result<usize, Problem> {
    let now = topic.partitions.len();
    let refuse = |message: String| Err(Problem::new(ErrorCode::InvalidPartitions, message));
    match usize::try_from(request.count) {
        Ok(count) if count == now => refuse(format!("Topic already has {now} partition(s).")),
        Ok(count) if count > now => Ok(count - now),
        _ => refuse(format!(
            "The topic {} currently has {now} partition(s); {} would not be an increase.",
            topic.name, request.count
        )),
    }
}

fn check_count(additional: usize, assignments: &[Vec<i32>]) -> Result<(), Problem> {
    if assignments.len() == additional {
        return Ok(());
    }
    let assignments = assignments.len();
    Err(Problem::new(
        ErrorCode::InvalidReplicaAssignment,
        format!(
            "Attempted to add {additional} additional partition(s), but only {assignments} \
             assignment(s) were specified."
        ),
    ))
}

fn check_assignments(
    image: &Image,
    first: i32,
    replication_factor: usize,
    assignments: &[Vec<i32>],
) -> Result<(), Problem> {
    (first..).zip(assignments).try_for_each(|(id, replicas)| {
        check_assignment(image, id, replicas, Some(replication_factor))
    })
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
            let requests = ["a", "b", "unknown"].into_iter().zip(counts);
            let requests = requests.map(|(name, count)| CreatePartitions {
                topic: name.to_owned(),
                count,
                assignments: None,
            });
            let requests: Vec<_> = requests.collect();
            let outcome =
                harness
                    .controller
                    .create_partitions(&image, &requests, false, &mut unlimited);
            let results = outcome.response.into_iter();
            let codes: Vec<_> = results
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
