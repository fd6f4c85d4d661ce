//! API table: one row per API key of Apache Kafka 4.4.0.
//!
//! A row has two lines. The first one has these columns:
//!
//! - The key and the name of the API.
//! - The versions of Kafka's latest stable release. Removed APIs have the empty range `0..=-1`.
//! - The listeners on which Kafka serves it.
//! - The resource and the operation of the required permission, or `Nothing Any` if there is none.
//! - The request class.
//! - The first version whose response has a `throttle_time_ms`, or the position of that field if it
//!   is not the first one: `Second`, `Third` or `Last` (see [`ThrottleField`]). A hyphen means that
//!   the response has no such field.
//!
//! The second line has the handler as `[family::file]`, followed by the [`Forwarding`] of requests
//! that a broker forwards to the active controller. A hyphen means that there is none.
//!
//! ApiVersions advertises the APIs that have a handler. Requests for other APIs are answered as
//! Kafka answers requests with an unsupported version.

use std::ops::RangeInclusive;

use bytes::Bytes;
use ottla_config::Listener;
use ottla_wire::ThrottleField;

use super::authorizer::{Operation, Resource};
use super::{Ctx, MaybeReady, Response, dispatch};

/// Listeners on which Kafka serves an API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Broker,
    Controller,
    Both,
    /// Removed API from the ZooKeeper era. The key is reserved, but has no versions.
    Gone,
}

impl Scope {
    pub fn is_served_on(self, listener: &Listener) -> bool {
        match self {
            Self::Broker => !listener.is_controller,
            Self::Controller => listener.is_controller,
            Self::Both => true,
            Self::Gone => false,
        }
    }
}

/// Kind of work that a request does. Dispatch, quotas and metrics treat the classes differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Produce,
    Fetch,
    /// Requests with which clients connect and locate data, such as ApiVersions and Metadata.
    /// Clients cannot do anything else before them.
    Client,
    /// Metrics of clients (KIP-714). Kafka serves these APIs, but advertises them only if a metrics
    /// plugin is configured. Ottla advertises them with `ottla.client.telemetry.enable`.
    Metrics,
    Group,
    Txn,
    Admin,
    /// Requests from other brokers and controllers.
    Peer,
}

impl Class {
    /// Returns whether this is Produce or Fetch. They are the most frequent requests, and the only
    /// ones that may overlap with others of the same connection.
    pub fn is_data(self) -> bool {
        matches!(self, Self::Produce | Self::Fetch)
    }
}

/// How a broker forwards the requests of clients to the active controller (KIP-590).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forwarding {
    /// Unchanged, without calling the handler.
    Forwarded,
    /// By the handler, after its own checks: configuration changes are validated and split, and
    /// delegation token requests are rejected if the client's authentication method does not allow
    /// them.
    ForwardedByHandler,
}

/// Uniform type of all handlers: decodes the request, handles it, and encodes the response.
pub type Handler = fn(&Ctx, Bytes) -> MaybeReady<Response>;

/// The properties of one API.
pub struct Row {
    pub key: i16,
    pub name: &'static str,
    /// Empty for removed APIs.
    pub versions: RangeInclusive<i16>,
    pub scope: Scope,
    /// Required permission. Some APIs check additional permissions or accept an alternative one.
    pub needs: Option<(Operation, Resource)>,
    pub class: Class,
    pub throttle_field: ThrottleField,
    /// `None` if the API is never forwarded.
    pub forwarding: Option<Forwarding>,
    pub handler: Option<Handler>,
}

impl Row {
    /// Returns the versions that this node supports, if there is a handler.
    pub fn supported_versions(&self) -> Option<RangeInclusive<i16>> {
        self.handler.map(|_| self.versions.clone())
    }
}

/// Returns the row of an API key; `None` if Kafka 4.4.0 does not have the key.
pub fn row(key: i16) -> Option<&'static Row> {
    usize::try_from(key).ok().and_then(|key| ROWS.get(key))
}

/// Returns all rows, sorted by key.
pub fn rows() -> &'static [Row] {
    ROWS
}

macro_rules! handler {
    (-) => {
        None
    };
    ($family:ident::$file:ident) => {
        Some(|ctx, body| dispatch::run(ctx, body, super::$family::$file::handle))
    };
}

macro_rules! needs {
    (Nothing Any) => {
        None
    };
    ($resource:ident $operation:ident) => {
        Some((Operation::$operation, Resource::$resource))
    };
}

macro_rules! throttle_field {
    (-) => {
        ThrottleField::Missing
    };
    ($since:literal) => {
        ThrottleField::Since($since)
    };
    ($position:ident) => {
        ThrottleField::$position
    };
}

macro_rules! forwarding {
    () => {
        None
    };
    ($forwarding:ident) => {
        Some(Forwarding::$forwarding)
    };
}

macro_rules! rows {
    ($(
        $key:literal $name:ident $min:literal..=$max:literal $scope:ident
        $resource:ident $operation:ident $class:ident $throttle:tt
        [$($handler:tt)*] $($forwarding:ident)?;
    )*) => {
        pub(super) const ROWS: &[Row] = &[$(Row {
            key: $key,
            name: stringify!($name),
            versions: RangeInclusive::new($min, $max),
            scope: Scope::$scope,
            needs: needs!($resource $operation),
            class: Class::$class,
            throttle_field: throttle_field!($throttle),
            forwarding: forwarding!($($forwarding)?),
            handler: handler!($($handler)*),
        },)*];
    };
}

// The documentation of this module describes the columns:
//
//  key name                     versions listeners resource        operation       class   throttle
//     [handler] forwarding
rows! {
     0 Produce                      3..=13 Broker     Topic           Write           Produce 0
       [data::produce];
     1 Fetch                        4..=18 Both       Topic           Read            Fetch   0
       [data::fetch];
     2 ListOffsets                  1..=11 Broker     Topic           Describe        Client  2
       [data::list_offsets];
     3 Metadata                     0..=13 Broker     Topic           Describe        Client  3
       [topics::metadata];
     4 LeaderAndIsr                 0..=-1 Gone       Cluster         ClusterAction   Peer    -
       [-];
     5 StopReplica                  0..=-1 Gone       Cluster         ClusterAction   Peer    -
       [-];
     6 UpdateMetadata               0..=-1 Gone       Cluster         ClusterAction   Peer    -
       [-];
     7 ControlledShutdown           0..=-1 Gone       Cluster         ClusterAction   Peer    -
       [-];
     8 OffsetCommit                 2..=10 Broker     Group           Read            Group   3
       [groups::offset_commit];
     9 OffsetFetch                  1..=10 Broker     Group           Describe        Group   3
       [groups::offset_fetch];
    10 FindCoordinator              0..=6  Broker     Group           Describe        Group   1
       [groups::find_coordinator];
    11 JoinGroup                    0..=9  Broker     Group           Read            Group   2
       [groups::join_group];
    12 Heartbeat                    0..=4  Broker     Group           Read            Group   1
       [groups::heartbeat];
    13 LeaveGroup                   0..=5  Broker     Group           Read            Group   1
       [groups::leave_group];
    14 SyncGroup                    0..=5  Broker     Group           Read            Group   1
       [groups::sync_group];
    15 DescribeGroups               0..=6  Broker     Group           Describe        Group   1
       [groups::describe_groups];
    16 ListGroups                   0..=5  Broker     Group           Describe        Group   1
       [groups::list_groups];
    17 SaslHandshake                0..=1  Both       Nothing         Any             Client  -
       [sasl::sasl_handshake];
    18 ApiVersions                  0..=5  Both       Nothing         Any             Client  Third
       [cluster::api_versions];
    19 CreateTopics                 2..=7  Both       Topic           Create          Admin   0
       [topics::create_topics] Forwarded;
    20 DeleteTopics                 1..=6  Both       Topic           Delete          Admin   0
       [topics::delete_topics] Forwarded;
    21 DeleteRecords                0..=2  Broker     Topic           Delete          Admin   0
       [data::delete_records];
    22 InitProducerId               0..=5  Broker     TransactionalId Write           Txn     0
       [txn::init_producer_id];
    23 OffsetForLeaderEpoch         2..=4  Broker     Topic           Describe        Client  0
       [data::offset_for_leader_epoch];
    24 AddPartitionsToTxn           0..=5  Broker     TransactionalId Write           Txn     0
       [txn::add_partitions_to_txn];
    25 AddOffsetsToTxn              0..=4  Broker     TransactionalId Write           Txn     0
       [txn::add_offsets_to_txn];
    26 EndTxn                       0..=5  Broker     TransactionalId Write           Txn     0
       [txn::end_txn];
    27 WriteTxnMarkers              1..=2  Broker     Cluster         ClusterAction   Peer    -
       [txn::write_txn_markers];
    28 TxnOffsetCommit              0..=6  Broker     TransactionalId Write           Txn     0
       [txn::txn_offset_commit];
    29 DescribeAcls                 1..=3  Both       Cluster         Describe        Admin   0
       [acls::describe_acls];
    30 CreateAcls                   1..=3  Both       Cluster         Alter           Admin   0
       [acls::create_acls] Forwarded;
    31 DeleteAcls                   1..=3  Both       Cluster         Alter           Admin   0
       [acls::delete_acls] Forwarded;
    32 DescribeConfigs              1..=4  Both       Topic           DescribeConfigs Admin   0
       [configs::describe_configs];
    33 AlterConfigs                 0..=2  Both       Topic           AlterConfigs    Admin   0
       [configs::alter_configs] ForwardedByHandler;
    34 AlterReplicaLogDirs          1..=2  Broker     Cluster         Alter           Admin   0
       [data::alter_replica_log_dirs];
    35 DescribeLogDirs              1..=5  Broker     Cluster         Describe        Admin   0
       [data::describe_log_dirs];
    36 SaslAuthenticate             0..=2  Both       Nothing         Any             Client  -
       [sasl::sasl_authenticate];
    37 CreatePartitions             0..=3  Both       Topic           Alter           Admin   0
       [topics::create_partitions] Forwarded;
    38 CreateDelegationToken        1..=3  Both       User            CreateTokens    Admin   Last
       [tokens::create_delegation_token] ForwardedByHandler;
    39 RenewDelegationToken         1..=2  Both       Nothing         Any             Admin   Last
       [tokens::renew_delegation_token] ForwardedByHandler;
    40 ExpireDelegationToken        1..=2  Both       Nothing         Any             Admin   Last
       [tokens::expire_delegation_token] ForwardedByHandler;
    41 DescribeDelegationToken      1..=3  Both       DelegationToken Describe        Admin   Last
       [tokens::describe_delegation_token];
    42 DeleteGroups                 0..=3  Broker     Group           Delete          Group   0
       [groups::delete_groups];
    43 ElectLeaders                 0..=2  Both       Cluster         Alter           Admin   0
       [topics::elect_leaders] Forwarded;
    44 IncrementalAlterConfigs      0..=1  Both       Topic           AlterConfigs    Admin   0
       [configs::incremental_alter_configs] ForwardedByHandler;
    45 AlterPartitionReassignments  0..=1  Both       Cluster         Alter           Admin   0
       [topics::alter_partition_reassignments] Forwarded;
    46 ListPartitionReassignments   0..=0  Both       Cluster         Describe        Admin   0
       [topics::list_partition_reassignments] Forwarded;
    47 OffsetDelete                 0..=0  Broker     Group           Delete          Group   Second
       [groups::offset_delete];
    48 DescribeClientQuotas         0..=1  Broker     Cluster         DescribeConfigs Admin   0
       [quotas::describe_client_quotas];
    49 AlterClientQuotas            0..=1  Both       Cluster         AlterConfigs    Admin   0
       [quotas::alter_client_quotas] Forwarded;
    50 DescribeUserScramCredentials 0..=0  Both       Cluster         Describe        Admin   0
       [users::describe_user_scram_credentials];
    51 AlterUserScramCredentials    0..=0  Both       Cluster         Alter           Admin   0
       [users::alter_user_scram_credentials] Forwarded;
    52 Vote                         0..=2  Controller Cluster         ClusterAction   Peer    -
       [quorum::vote];
    53 BeginQuorumEpoch             0..=1  Controller Cluster         ClusterAction   Peer    -
       [quorum::begin_quorum_epoch];
    54 EndQuorumEpoch               0..=1  Controller Cluster         ClusterAction   Peer    -
       [quorum::end_quorum_epoch];
    55 DescribeQuorum               0..=2  Both       Cluster         Describe        Admin   -
       [cluster::describe_quorum] Forwarded;
    56 AlterPartition               2..=3  Controller Cluster         ClusterAction   Peer    -
       [brokers::alter_partition];
    57 UpdateFeatures               0..=2  Both       Cluster         Alter           Admin   0
       [cluster::update_features] Forwarded;
    58 Envelope                     0..=0  Controller Cluster         ClusterAction   Peer    -
       [brokers::envelope];
    59 FetchSnapshot                0..=1  Controller Cluster         ClusterAction   Peer    -
       [quorum::fetch_snapshot];
    60 DescribeCluster              0..=2  Both       Cluster         Describe        Client  0
       [cluster::describe_cluster];
    61 DescribeProducers            0..=0  Broker     Topic           Read            Admin   0
       [data::describe_producers];
    62 BrokerRegistration           0..=4  Controller Cluster         ClusterAction   Peer    -
       [brokers::broker_registration];
    63 BrokerHeartbeat              0..=2  Controller Cluster         ClusterAction   Peer    -
       [brokers::broker_heartbeat];
    64 UnregisterBroker             0..=0  Both       Cluster         Alter           Admin   0
       [cluster::unregister_broker] Forwarded;
    65 DescribeTransactions         0..=0  Broker     TransactionalId Describe        Admin   0
       [txn::describe_transactions];
    66 ListTransactions             0..=2  Broker     TransactionalId Describe        Admin   0
       [txn::list_transactions];
    67 AllocateProducerIds          0..=0  Controller Cluster         ClusterAction   Peer    -
       [brokers::allocate_producer_ids];
    68 ConsumerGroupHeartbeat       0..=1  Broker     Group           Read            Group   0
       [groups::consumer_group_heartbeat];
    69 ConsumerGroupDescribe        0..=1  Broker     Group           Describe        Group   0
       [groups::consumer_group_describe];
    70 ControllerRegistration       0..=0  Controller Cluster         ClusterAction   Peer    -
       [quorum::controller_registration];
    71 GetTelemetrySubscriptions    0..=0  Broker     Nothing         Any             Metrics 0
       [telemetry::get_telemetry_subscriptions];
    72 PushTelemetry                0..=0  Broker     Nothing         Any             Metrics 0
       [telemetry::push_telemetry];
    73 AssignReplicasToDirs         0..=0  Controller Cluster         ClusterAction   Peer    -
       [brokers::assign_replicas_to_dirs];
    74 ListConfigResources          0..=1  Broker     Cluster         DescribeConfigs Admin   0
       [configs::list_config_resources];
    75 DescribeTopicPartitions      0..=0  Broker     Topic           Describe        Client  0
       [topics::describe_topic_partitions];
    76 ShareGroupHeartbeat          1..=1  Broker     Group           Read            Group   0
       [share::share_group_heartbeat];
    77 ShareGroupDescribe           1..=1  Broker     Group           Describe        Group   0
       [share::share_group_describe];
    78 ShareFetch                   1..=2  Broker     Group           Read            Group   0
       [share::share_fetch];
    79 ShareAcknowledge             1..=2  Broker     Group           Read            Group   0
       [share::share_acknowledge];
    80 AddRaftVoter                 0..=1  Both       Cluster         Alter           Admin   0
       [quorum::add_raft_voter] Forwarded;
    81 RemoveRaftVoter              0..=0  Both       Cluster         Alter           Admin   0
       [quorum::remove_raft_voter] Forwarded;
    82 UpdateRaftVoter              0..=0  Controller Cluster         ClusterAction   Peer    -
       [quorum::update_raft_voter];
    83 InitializeShareGroupState    0..=0  Broker     Cluster         ClusterAction   Peer    -
       [share::initialize_share_group_state];
    84 ReadShareGroupState          0..=0  Broker     Cluster         ClusterAction   Peer    -
       [share::read_share_group_state];
    85 WriteShareGroupState         0..=1  Broker     Cluster         ClusterAction   Peer    -
       [share::write_share_group_state];
    86 DeleteShareGroupState        0..=0  Broker     Cluster         ClusterAction   Peer    -
       [share::delete_share_group_state];
    87 ReadShareGroupStateSummary   0..=1  Broker     Cluster         ClusterAction   Peer    -
       [share::read_share_group_state_summary];
    88 StreamsGroupHeartbeat        0..=1  Broker     Group           Read            Group   0
       [groups::streams_group_heartbeat];
    89 StreamsGroupDescribe         0..=1  Broker     Group           Describe        Group   0
       [groups::streams_group_describe];
    90 DescribeShareGroupOffsets    0..=1  Broker     Group           Describe        Group   0
       [share::describe_share_group_offsets];
    91 AlterShareGroupOffsets       0..=0  Broker     Group           Read            Group   0
       [share::alter_share_group_offsets];
    92 DeleteShareGroupOffsets      0..=0  Broker     Group           Delete          Group   0
       [share::delete_share_group_offsets];
    93 StreamsGroupTopologyDescriptionUpdate 0..=0 Broker Group      Read            Group   0
       [groups::streams_group_topology_description_update];
    94 UnregisterController         0..=0  Both       Cluster         Alter           Admin   0
       [cluster::unregister_controller] Forwarded;
}

#[cfg(test)]
mod tests {
    use ottla_wire::schema::every::{default_response, print_response};
    use ottla_wire::{Body, schema};

    use super::*;

    #[test]
    fn rows_are_sorted_by_key() {
        for (index, row) in rows().iter().enumerate() {
            assert_eq!(usize::try_from(row.key), Ok(index), "{}", row.name);
        }
        assert_eq!(rows().len(), 95);
    }

    #[test]
    fn names_and_versions_equal_kafkas_schemas() {
        for row in rows() {
            let Some(message) = schema::message(row.key) else {
                assert_eq!(
                    (row.scope, row.versions.is_empty()),
                    (Scope::Gone, true),
                    "{}",
                    row.name
                );
                continue;
            };

            assert_eq!(message.name, row.name);

            // The schema contains a newer version of InitProducerId that is not stable in 4.4.0.
            let last = if row.name == "InitProducerId" {
                5
            } else {
                message.last
            };
            assert_eq!(row.versions, message.first..=last, "{}", row.name);
        }
    }

    /// Writes a throttle time into a response of each version, and checks that exactly the versions
    /// from the table decode it as `throttle_time_ms`.
    ///
    /// The time is also written into versions that should lack the field. The decoder may then read
    /// it as the length of an array and allocate that much memory, so the time is only 1 ms.
    ///
    /// Requests of other nodes are not throttled, and `produce_response` tests Produce.
    #[test]
    fn every_response_with_the_field_contains_the_throttle_time() {
        let mut with_field = 0;
        let is_tested = |row: &&Row| !matches!(row.class, Class::Peer | Class::Produce);
        for row in rows().iter().filter(is_tested) {
            // The position to write to in every version, and the first version that has the field.
            let (field, first_version) = match row.throttle_field {
                ThrottleField::Missing => (ThrottleField::Since(0), i16::MAX),
                ThrottleField::Since(first) => (ThrottleField::Since(0), first),
                ThrottleField::Third => (ThrottleField::Third, 1),
                field => (field, 0),
            };

            for version in row.versions.clone() {
                let Some(response) = default_response(row.key, version) else {
                    continue;
                };

                let mut body = Body::from(Bytes::from(response));
                field.set(&mut body, version, 1);

                let text = print_response(row.key, version, &body.into_bytes().unwrap());
                let text = text.unwrap().unwrap_or_default();
                let has_field = text.contains("throttle_time_ms: 1");

                assert_eq!(
                    has_field,
                    version >= first_version,
                    "{} {version}: {text}",
                    row.name
                );
                with_field += usize::from(has_field);
            }
        }

        assert!(with_field > 100);
    }

    #[test]
    fn a_handler_is_in_the_file_that_has_its_name() {
        let source = include_str!("table.rs");
        let mut handlers = 0;
        for row in rows().iter().filter(|row| row.handler.is_some()) {
            let start_of_row = format!(" {} {} ", row.key, row.name);
            let (_, rest) = source.split_once(&start_of_row).unwrap();
            let path = rest.split(['[', ']']).nth(1).unwrap();
            let (_family, file) = path.split_once("::").unwrap();

            assert_eq!(file, snake_case(row.name), "{}", row.name);
            handlers += 1;
        }

        assert!(handlers > 0);
    }

    fn snake_case(name: &str) -> String {
        let mut out = String::new();
        for (at, c) in name.char_indices() {
            if c.is_uppercase() && at > 0 {
                out.push('_');
            }
            out.push(c.to_ascii_lowercase());
        }
        out
    }
}
