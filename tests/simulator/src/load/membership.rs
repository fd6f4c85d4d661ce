//! The parts that the members of the share group and of the streams group have in common.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use ottla_base::ErrorCode;
use ottla_client::{Client, CoordinatorKind};
use ottla_wire::PeerRequest;

use crate::cluster::{Cluster, any, connect, one_in};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The connections of one member. No request is retried.
pub struct Connections {
    pub client: Arc<Client>,
    group_id: &'static str,
    /// Stays the same until it fails, so members keep talking to a former coordinator.
    coordinator: Option<i32>,
}

impl Connections {
    pub async fn open(group_id: &'static str) -> Result<Self> {
        Ok(Self {
            client: Arc::new(connect().await?.without_retries(REQUEST_TIMEOUT)),
            group_id,
            coordinator: None,
        })
    }

    /// Sends a request to the coordinator of the group.
    pub async fn call<R: PeerRequest>(&mut self, request: &R) -> Result<R::Response> {
        let coordinator = match self.coordinator.take() {
            Some(id) => id,
            None => {
                let kind = CoordinatorKind::Group;
                self.client.coordinator(kind, self.group_id).await?
            }
        };

        let response = self.client.broker(coordinator, request).await?;
        self.coordinator = Some(coordinator);
        Ok(response)
    }

    /// Interprets the error code in the response to a heartbeat.
    pub fn verdict(&mut self, error_code: i16) -> Verdict {
        match ErrorCode::from_code(error_code) {
            Some(ErrorCode::None) => Verdict::Accepted,
            Some(
                ErrorCode::FencedMemberEpoch
                | ErrorCode::FencedInstanceId
                | ErrorCode::UnknownMemberId
                | ErrorCode::GroupIdNotFound,
            ) => Verdict::Fenced,
            Some(ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable) => {
                self.coordinator = None;
                Verdict::Retry
            }
            _ => Verdict::Retry,
        }
    }
}

/// The result of a heartbeat.
pub enum Verdict {
    Accepted,
    /// The member must give up its assignment, and join again.
    Fenced,
    Retry,
}

/// Returns a random time for which a member runs.
pub fn lifetime() -> Result<Duration> {
    any([6, 18, 60]).map(Duration::from_secs)
}

/// Returns true with a probability of `1 / count`, but never after the load has ended. The groups
/// must converge then.
pub fn misbehaves(cluster: &Cluster, count: u32) -> bool {
    cluster.has_load.get() && one_in(count)
}
