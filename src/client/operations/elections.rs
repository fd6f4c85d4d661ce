//! Elections of the preferred leaders of partitions.

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::{Client, ClientError, Election, Topic};

/// A partition whose first replica is not its leader.
#[derive(Debug)]
pub struct Candidate {
    pub partition: TopicPartition,
    pub leader: Option<i32>,
    pub preferred: i32,
    /// Whether the preferred leader is in the ISR. Only then can it be elected.
    pub is_in_sync: bool,
}

/// The result of [`elect`]. It omits the partitions that already had their preferred leader.
#[derive(Debug, Default)]
pub struct Outcome {
    pub elected: Vec<TopicPartition>,
    /// One message for each partition whose election has failed.
    pub failures: Vec<String>,
}

/// Returns the partitions whose leader an election would try to change. ElectLeaders has no dry
/// run.
pub fn candidates(topics: &[Topic]) -> Vec<Candidate> {
    let mut candidates = Vec::new();
    for (name, partition) in topics.iter().flat_map(Topic::named_partitions) {
        if let Some(&preferred) = partition.replicas.first()
            && partition.leader != Some(preferred)
        {
            candidates.push(Candidate {
                partition: name,
                leader: partition.leader,
                preferred,
                is_in_sync: partition.isr.contains(&preferred),
            });
        }
    }
    candidates
}

/// Elects the preferred leaders of `partitions`, or of all partitions if it is `None`.
pub async fn elect(
    client: &Client,
    partitions: Option<&[TopicPartition]>,
) -> Result<Outcome, ClientError> {
    let results = client
        .elect_leaders(Election::Preferred, partitions)
        .await?;

    let mut outcome = Outcome::default();
    for (partition, result) in results {
        match result {
            Ok(()) => outcome.elected.push(partition),
            Err(error) if error.code == ErrorCode::ElectionNotNeeded => {}
            Err(error) => outcome.failures.push(format!("{partition}: {error}")),
        }
    }
    Ok(outcome)
}
