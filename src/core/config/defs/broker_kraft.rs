//! Broker keys for process roles, the controller quorum and the metadata log.
//!
//! A test in [`super`] compares names, types, defaults and ranges with Apache Kafka 4.4.0.

use crate::def::config_defs;

config_defs! { KRAFT for Broker:
    BROKER_HEARTBEAT_INTERVAL_MS
        "broker.heartbeat.interval.ms" Int = "2000",
        Any, Medium ReadOnly Used,
        "Interval between two heartbeats of a broker to the controller.";

    BROKER_SESSION_TIMEOUT_MS
        "broker.session.timeout.ms" Int = "9000",
        Any, Medium ReadOnly Used,
        "Time without a heartbeat after which the controller fences a broker.";

    CONTROLLED_SHUTDOWN_ENABLE
        "controlled.shutdown.enable" Boolean = "true",
        Any, Medium ReadOnly Used,
        "Move leadership to other brokers before stopping.";

    CONTROLLER_LISTENER_NAMES
        "controller.listener.names" List = required,
        NonEmptyDistinct, High ReadOnly Used,
        "Names of the controller listeners. Brokers connect to the first one.";

    CONTROLLER_PERFORMANCE_ALWAYS_LOG_THRESHOLD_MS
        "controller.performance.always.log.threshold.ms" Long = "2000",
        AtLeast(0), Medium ReadOnly Accepted internal,
        "Controller events that take longer than this are always logged.";

    CONTROLLER_PERFORMANCE_SAMPLE_PERIOD_MS
        "controller.performance.sample.period.ms" Long = "60000",
        AtLeast(100), Medium ReadOnly Accepted internal,
        "Interval between two log lines with controller event times.";

    CONTROLLER_QUORUM_APPEND_LINGER_MS
        "controller.quorum.append.linger.ms" Int = "25",
        AtLeast(0), Medium ReadOnly NotApplicable,
        "How long the quorum leader collects records before it writes them.";

    CONTROLLER_QUORUM_AUTO_JOIN_ENABLE
        "controller.quorum.auto.join.enable" Boolean = "false",
        Any, Low ReadOnly Used,
        "Add this controller to the voters automatically.";

    CONTROLLER_QUORUM_BOOTSTRAP_SERVERS
        "controller.quorum.bootstrap.servers" List = "",
        HostPorts, High ReadOnly Used,
        "Addresses for the discovery of the controllers, as `host:port`.";

    CONTROLLER_QUORUM_ELECTION_BACKOFF_MAX_MS
        "controller.quorum.election.backoff.max.ms" Int = "1000",
        AtLeast(0), High ReadOnly Used,
        "Maximum random backoff before a new election after a split vote.";

    CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS
        "controller.quorum.election.timeout.ms" Int = "1000",
        AtLeast(0), High ReadOnly Used,
        "How long a candidate waits for votes before the next election.";

    CONTROLLER_QUORUM_FETCH_MAX_BYTES
        "controller.quorum.fetch.max.bytes" Int = "1048576",
        AtLeast(1), Low ReadOnly Used,
        "Maximum bytes of metadata records in a Fetch response between controllers.";

    CONTROLLER_QUORUM_FETCH_SNAPSHOT_MAX_BYTES
        "controller.quorum.fetch.snapshot.max.bytes" Int = "1048576",
        AtLeast(1), Low ReadOnly Used,
        "Maximum bytes of a metadata snapshot in a FetchSnapshot response.";

    CONTROLLER_QUORUM_FETCH_TIMEOUT_MS
        "controller.quorum.fetch.timeout.ms" Int = "2000",
        AtLeast(0), High ReadOnly Used,
        "Time without a successful fetch from the leader after which a voter starts an election.";

    CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS
        "controller.quorum.request.timeout.ms" Int = "2000",
        AtLeast(0), Medium ReadOnly Used,
        "Timeout of requests between controllers.";

    CONTROLLER_QUORUM_RETRY_BACKOFF_MS
        "controller.quorum.retry.backoff.ms" Int = "20",
        AtLeast(0), Low ReadOnly Used,
        "Backoff before a failed request between controllers is sent again.";

    CONTROLLER_QUORUM_VOTERS
        "controller.quorum.voters" List = "",
        Voters, High ReadOnly Used,
        "Static voters, as `id@host:port`. Empty if the voters are stored in the metadata log.";

    INITIAL_BROKER_REGISTRATION_TIMEOUT_MS
        "initial.broker.registration.timeout.ms" Int = "60000",
        Any, Medium ReadOnly Used,
        "Time within which a starting broker must be registered; otherwise the process exits.";

    INTERNAL_METADATA_DELETE_DELAY_MILLIS
        "internal.metadata.delete.delay.millis" Long = "60000",
        Any, Low ReadOnly Accepted internal,
        "Delay before the files of deleted metadata segments and snapshots are removed.";

    INTERNAL_METADATA_LOG_SEGMENT_BYTES
        "internal.metadata.log.segment.bytes" Int = null,
        Any, Low ReadOnly Accepted internal,
        "Metadata segment size below the normal minimum, for Kafka's own tests.";

    INTERNAL_METADATA_MAX_BATCH_SIZE_IN_BYTES
        "internal.metadata.max.batch.size.in.bytes" Int = "8388608",
        Any, Low ReadOnly Accepted internal,
        "Maximum size of a batch of metadata records, for Kafka's own tests.";

    METADATA_LOG_DIR
        "metadata.log.dir" String = null,
        Any, High ReadOnly Used,
        "Directory of the metadata log; the first log directory if not set.";

    METADATA_LOG_MAX_RECORD_BYTES_BETWEEN_SNAPSHOTS
        "metadata.log.max.record.bytes.between.snapshots" Long = "20971520",
        AtLeast(1), High ReadOnly Used,
        "Bytes of metadata records after which a new snapshot is generated.";

    METADATA_LOG_MAX_SNAPSHOT_INTERVAL_MS
        "metadata.log.max.snapshot.interval.ms" Long = "3600000",
        AtLeast(0), High ReadOnly Used,
        "Maximum time between two metadata snapshots while records are written; 0 means no limit.";

    METADATA_LOG_SEGMENT_BYTES
        "metadata.log.segment.bytes" Int = "1073741824",
        AtLeast(8_388_608), High ReadOnly Used,
        "Size at which the metadata log rolls to a new segment.";

    METADATA_LOG_SEGMENT_MS
        "metadata.log.segment.ms" Long = "604800000",
        Any, High ReadOnly Used,
        "Age at which the metadata log rolls to a new segment.";

    METADATA_MAX_IDLE_INTERVAL_MS
        "metadata.max.idle.interval.ms" Int = "500",
        AtLeast(0), Low ReadOnly Used,
        "Interval at which the active controller appends no-op records when it is idle; 0 disables \
         them.";

    METADATA_MAX_RETENTION_BYTES
        "metadata.max.retention.bytes" Long = "104857600",
        Any, High ReadOnly Used,
        "Total size of metadata segments and snapshots above which the oldest are deleted.";

    METADATA_MAX_RETENTION_MS
        "metadata.max.retention.ms" Long = "604800000",
        Any, High ReadOnly Used,
        "Age above which metadata segments and snapshots are deleted.";

    NODE_ID
        "node.id" Int = required,
        AtLeast(0), High ReadOnly Used,
        "Id of this node, unique in the cluster.";

    PROCESS_ROLES
        "process.roles" List = required,
        NonEmptyListOf(&["broker", "controller"]), High ReadOnly Used,
        "Roles of this node: `broker`, `controller` or both.";

    SASL_MECHANISM_CONTROLLER_PROTOCOL
        "sasl.mechanism.controller.protocol" String = "GSSAPI",
        Any, High ReadOnly Used,
        "SASL mechanism for connections to the controller: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, \
         OAUTHBEARER or GSSAPI.";

    SERVER_MAX_STARTUP_TIME_MS
        "server.max.startup.time.ms" Long = "9223372036854775807",
        AtLeast(0), Medium ReadOnly Used internal,
        "Maximum startup time; the process exits if it takes longer.";
}
