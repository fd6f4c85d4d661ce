//! Reads the *activity* of a broker: which applications write and read, which requests the broker
//! has refused, and its history of the last day.
//!
//! Only Ottla's brokers have this request, and announce it in their ApiVersions response.

use std::time::Duration;

use ottla_activity::{Query, Report};
use ottla_peers::PeerError;
use ottla_wire::activity::{ActivityRequest, KEY};

use crate::{Client, ClientError, check};

impl Client {
    /// Returns the activity of one broker, or `None` if it is not an Ottla broker. Such a broker
    /// receives no request.
    ///
    /// Requires Describe on the cluster. Does not retry; `limit` includes the time for connecting.
    pub async fn activity(
        &self,
        broker: i32,
        query: &Query,
        limit: Duration,
    ) -> Result<Option<Report>, ClientError> {
        let request = ActivityRequest(query);
        match self.broker_within(broker, &request, limit).await {
            Ok(response) => {
                check(response.error_code, None)?;
                Ok(Some(response.report))
            }
            // The broker has not announced the request, so the connection has not sent it.
            Err(ClientError::Peer(PeerError::UnsupportedVersion { key: KEY, .. })) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
