//! Broker keys for replication and for Kafka's purgatories.
//!
//! A test in [`super`] compares names, types, defaults and ranges with Apache Kafka 4.4.0.

use crate::def::config_defs;

config_defs! { REPLICATION for Broker:
    AUTO_LEADER_REBALANCE_ENABLE
        "auto.leader.rebalance.enable" Boolean = "true",
        Any, High ReadOnly Used,
        "Periodically move leadership back to the preferred replicas.";

    CONTROLLER_SOCKET_TIMEOUT_MS
        "controller.socket.timeout.ms" Int = "30000",
        Any, Medium ReadOnly Used,
        "Time after which a broker repeats a request to the active controller on a new connection.";

    DEFAULT_REPLICATION_FACTOR
        "default.replication.factor" Int = "1",
        Any, Medium ReadOnly Used,
        "Replication factor of a topic that is created without one.";

    DELETE_RECORDS_PURGATORY_PURGE_INTERVAL_REQUESTS
        "delete.records.purgatory.purge.interval.requests" Int = "1",
        Any, Medium ReadOnly NotApplicable,
        "How many finished DeleteRecords requests Kafka keeps before it purges them; Ottla has no \
         purgatory.";

    FETCH_PURGATORY_PURGE_INTERVAL_REQUESTS
        "fetch.purgatory.purge.interval.requests" Int = "1000",
        Any, Medium ReadOnly NotApplicable,
        "How many finished fetches Kafka keeps before it purges them; Ottla has no purgatory.";

    FOLLOWER_FETCH_LAST_TIERED_OFFSET_ENABLE
        "follower.fetch.last.tiered.offset.enable" Boolean = "false",
        Any, Medium ClusterWide Used,
        "With tiered storage, let a new follower start at the last tiered offset.";

    LEADER_IMBALANCE_CHECK_INTERVAL_SECONDS
        "leader.imbalance.check.interval.seconds" Long = "300",
        AtLeast(1), High ReadOnly Used,
        "How often leaders are checked against the preferred replicas.";

    NUM_REPLICA_ALTER_LOG_DIRS_THREADS
        "num.replica.alter.log.dirs.threads" Int = null,
        Any, High ReadOnly NotApplicable,
        "Threads that move replicas between log directories. Ottla has no separate threads for it.";

    NUM_REPLICA_FETCHERS
        "num.replica.fetchers" Int = "1",
        AtLeast(1), High ClusterWide Used,
        "Number of fetchers per leader; each has its own connection.";

    PRODUCER_PURGATORY_PURGE_INTERVAL_REQUESTS
        "producer.purgatory.purge.interval.requests" Int = "1000",
        Any, Medium ReadOnly NotApplicable,
        "How many finished produce requests Kafka keeps before it purges them; Ottla has no \
         purgatory.";

    REPLICA_FETCH_BACKOFF_MS
        "replica.fetch.backoff.ms" Int = "1000",
        AtLeast(0), Medium ReadOnly Used,
        "Backoff of a replica fetcher after an error.";

    REPLICA_FETCH_MAX_BYTES
        "replica.fetch.max.bytes" Int = "1048576",
        AtLeast(0), Medium ReadOnly Used,
        "Maximum bytes per partition in the Fetch requests of followers.";

    REPLICA_FETCH_MIN_BYTES
        "replica.fetch.min.bytes" Int = "1",
        Any, High ReadOnly Used,
        "Minimum bytes of the response to a follower's Fetch request.";

    REPLICA_FETCH_RESPONSE_MAX_BYTES
        "replica.fetch.response.max.bytes" Int = "10485760",
        AtLeast(0), Medium ReadOnly Used,
        "Maximum size of the response to a follower's Fetch request.";

    REPLICA_FETCH_WAIT_MAX_MS
        "replica.fetch.wait.max.ms" Int = "500",
        Any, High ReadOnly Used,
        "Maximum wait time of a follower's Fetch request; at most `replica.lag.time.max.ms`.";

    REPLICA_HIGH_WATERMARK_CHECKPOINT_INTERVAL_MS
        "replica.high.watermark.checkpoint.interval.ms" Long = "5000",
        Any, High ReadOnly Used,
        "Interval at which high watermarks are checkpointed.";

    REPLICA_LAG_TIME_MAX_MS
        "replica.lag.time.max.ms" Long = "30000",
        Any, High ReadOnly Used,
        "Time after which a follower that has not caught up with the leader is removed from the \
         ISR.";

    REPLICA_SELECTOR_CLASS
        "replica.selector.class" String = null,
        Any, Medium ReadOnly Used,
        "Selects the replica that a consumer fetches from: Kafka's RackAwareReplicaSelector, or \
         none for the leader.";

    REPLICA_SOCKET_RECEIVE_BUFFER_BYTES
        "replica.socket.receive.buffer.bytes" Int = "65536",
        Any, High ReadOnly NotApplicable,
        "Receive buffer of replica fetchers. Ottla uses the automatic buffer size of the kernel.";

    REPLICA_SOCKET_TIMEOUT_MS
        "replica.socket.timeout.ms" Int = "30000",
        Any, High ReadOnly Used,
        "Timeout of a follower's Fetch request; at least `replica.fetch.wait.max.ms`.";

    UNCLEAN_LEADER_ELECTION_INTERVAL_MS
        "unclean.leader.election.interval.ms" Long = "300000",
        AtLeast(1), Medium ReadOnly Used internal,
        "Interval at which the controller checks for partitions that need an unclean leader \
         election.";
}
