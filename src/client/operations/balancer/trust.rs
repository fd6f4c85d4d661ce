//! Decides whether the stored requests come from principals that may make them (decision 30).
//!
//! A *request* asks the balancer for work, such as the decommission of a broker, and is stored as a
//! dynamic broker config. The balancer executes it with its own principal, so the author must have
//! Alter on the cluster, as for a reassignment.
//!
//! Ottla's controller checks that, but Apache Kafka's controller stores any broker config for a
//! user with AlterConfigs. The current ACLs prove nothing about the author of a request, because
//! they may have changed since. Ottla's controller therefore marks the requests that it inherits
//! with `Directive::Unconfirmed`, until an operator confirms them.

use ottla_balancer::Cluster;
use ottla_base::ErrorCode;
use ottla_client::acls::{AclFilter, CLUSTER, Operation, PatternType, Permission, ResourceType};
use ottla_client::{Client, ClientError};
use ottla_config::balancer::{Directive, needs_confirmation};

use crate::maintenance::is_enforced;

/// Whether the active controller checks the permission for new requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Enforcement {
    /// The cluster has no authorizer.
    NotNeeded,
    /// Ottla's controller is active in this leader epoch.
    Enforced { epoch: i32 },
    /// Apache Kafka's controller is active.
    Missing,
    /// The principal lacks Alter or AlterConfigs on the cluster, so it can neither test the
    /// controller nor execute moves.
    Unknown,
}

impl Enforcement {
    /// Tests the active controller. Call this before the requests are read, and [`Self::verify`]
    /// afterwards.
    pub async fn read(client: &Client) -> Result<Self, ClientError> {
        if !has_authorizer(client).await? {
            return Ok(Self::NotNeeded);
        }

        // Without these permissions, each call of `is_enforced` would add a denial to the
        // authorizer log.
        let required = [Operation::Alter, Operation::AlterConfigs];
        if !client.may_on_cluster(&required).await? {
            return Ok(Self::Unknown);
        }

        // `is_enforced` validates a config change that only Ottla's controller rejects. The epoch
        // is read first, so that `verify` also detects a change of the controller during this test.
        let epoch = client.describe_quorum().await?.leader_epoch;
        if is_enforced(client).await? {
            Ok(Self::Enforced { epoch })
        } else {
            Ok(Self::Missing)
        }
    }

    /// Fails with a retriable error if another controller may have stored requests since
    /// [`Self::read`].
    pub async fn verify(self, client: &Client) -> Result<(), ClientError> {
        let Self::Enforced { epoch } = self else {
            return Ok(());
        };

        let quorum = client.describe_quorum().await?;
        if quorum.leader_epoch != epoch {
            return Err(ClientError::NoController);
        }
        Ok(())
    }

    /// Returns why the requests may lack authorization, as a clause without a final period.
    pub fn distrust(self, cluster: &Cluster) -> Option<&'static str> {
        if self == Self::Missing {
            return Some(
                "the active controller is Apache Kafka, which stores requests without checking \
                 for Alter on the cluster",
            );
        }
        is_unconfirmed(cluster).then_some(
            "the requests from the time of Apache Kafka's controller need `ottla balance confirm`",
        )
    }
}

/// Returns whether Ottla's controller has found requests or automation that Apache Kafka's
/// controller may have stored.
pub fn is_unconfirmed(cluster: &Cluster) -> bool {
    cluster.directives.contains(&Directive::Unconfirmed)
        && cluster.defaults.keys().any(|name| needs_confirmation(name))
}

/// Returns whether the cluster has an authorizer. Without one, DescribeAcls fails with
/// SECURITY_DISABLED. The ACLs in the response do not matter.
async fn has_authorizer(client: &Client) -> Result<bool, ClientError> {
    let filter = AclFilter {
        resource_type: ResourceType::Cluster,
        name: Some(CLUSTER.to_owned()),
        pattern_type: PatternType::Literal,
        principal: None,
        host: None,
        operation: Operation::AlterConfigs,
        permission: Permission::Any,
    };

    match client.describe_acls(&filter).await {
        Ok(_) => Ok(true),
        Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => Ok(false),
        Err(error) => Err(error),
    }
}
