//! Reads and controls the repair of damaged logs on a broker.
//!
//! *Damage* is a range of offsets whose data on the broker's disk is corrupt. A *scrub* reads the
//! logs to find such ranges. If a range cannot be repaired, it is *lost*, and an operator can
//! *accept the loss*, which drops its records.
//!
//! Only Ottla's brokers have these requests, and announce them in their ApiVersions response.

use ottla_peers::PeerError;
use ottla_wire::PeerRequest;
pub use ottla_wire::repair::{
    Action, Damage, DamageState, Finding, Offsets, QuarantinedFile, RemoteTopic, RemoteWait, Scrub,
    Status,
};
use ottla_wire::repair::{DescribeRepairsRequest, StatusResponse};

use crate::{Client, ClientError, check};

impl Client {
    /// Returns the status of one broker, or `None` if it is not an Ottla broker. Such a broker
    /// receives no request.
    ///
    /// Requires Describe on the cluster. Does not retry.
    pub async fn describe_repairs(&self, broker: i32) -> Result<Option<Status>, ClientError> {
        self.repair_status(broker, &DescribeRepairsRequest).await
    }

    /// Like [`Self::describe_repairs`], after the broker has started the action. Requires Alter on
    /// the cluster. To accept a loss, it also requires Delete on the topic, and fails with
    /// OFFSET_OUT_OF_RANGE unless the broker reports that range as lost.
    pub async fn alter_repairs(
        &self,
        broker: i32,
        action: &Action,
    ) -> Result<Option<Status>, ClientError> {
        self.repair_status(broker, action).await
    }

    /// Sends a request that returns the status. Returns `None` if the broker lacks the API.
    async fn repair_status<R: PeerRequest<Response = StatusResponse>>(
        &self,
        broker: i32,
        request: &R,
    ) -> Result<Option<Status>, ClientError> {
        match self.broker(broker, request).await {
            Ok(response) => {
                check(response.error_code, None)?;
                Ok(Some(response.status))
            }
            Err(ClientError::Peer(PeerError::UnsupportedVersion { key, .. })) if key == R::KEY => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
