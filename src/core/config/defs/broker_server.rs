//! Broker keys for the network server and the process: listeners, sockets, threads, limits, quotas
//! and metrics.
//!
//! A test in [`super`] compares names, types, defaults and ranges with Apache Kafka 4.4.0.

use crate::def::config_defs;

config_defs! { SERVER for Broker:
    ADVERTISED_LISTENERS
        "advertised.listeners" List = null,
        NonEmptyDistinct, High ReadOnly Used,
        "Addresses that the broker publishes to clients and other brokers. Each name must be one \
         of `listeners`; 0.0.0.0 is rejected.";

    ALTER_CONFIG_POLICY_CLASS_NAME
        "alter.config.policy.class.name" Class = null,
        Any, Low ReadOnly Accepted,
        "Java class that validates config changes. Ottla runs no Java plugins and refuses to start \
         with one.";

    ALTER_LOG_DIRS_REPLICATION_QUOTA_WINDOW_NUM
        "alter.log.dirs.replication.quota.window.num" Int = "11",
        AtLeast(1), Low ReadOnly Used,
        "Number of samples over which the throttle of moves between log directories is measured.";

    ALTER_LOG_DIRS_REPLICATION_QUOTA_WINDOW_SIZE_SECONDS
        "alter.log.dirs.replication.quota.window.size.seconds" Int = "1",
        AtLeast(1), Low ReadOnly Used,
        "Length of one sample of the throttle of moves between log directories.";

    BACKGROUND_THREADS
        "background.threads" Int = "10",
        AtLeast(1), High ClusterWide NotApplicable,
        "Number of Kafka's background threads; Ottla sizes its own pools.";

    BROKER_ID
        "broker.id" Int = "-1",
        Any, High ReadOnly Used,
        "Deprecated name of `node.id`. If both are set, they must be equal.";

    BROKER_RACK
        "broker.rack" String = null,
        Any, Medium ReadOnly Used,
        "Rack of this broker, used for replica placement and for fetching from the closest \
         replica.";

    CLIENT_QUOTA_CALLBACK_CLASS
        "client.quota.callback.class" Class = null,
        Any, Low ReadOnly Accepted,
        "Java class that computes client quotas; Ottla runs no Java plugins and refuses to start \
         with one.";

    CONFIG_PROVIDERS
        "config.providers" List = "",
        Distinct, Low ClusterWide Used,
        "Names of the config providers for `${name:path:key}` references. Ottla supports the \
         environment, file and directory providers.";

    CONNECTION_FAILED_AUTHENTICATION_DELAY_MS
        "connection.failed.authentication.delay.ms" Int = "100",
        AtLeast(0), Low ReadOnly Used,
        "Delay before a connection that failed authentication is closed.";

    CONNECTIONS_MAX_IDLE_MS
        "connections.max.idle.ms" Long = "600000",
        Any, Medium ReadOnly Used,
        "Connections without traffic for this long are closed; a negative value disables the \
         limit.";

    CONTROLLER_QUOTA_WINDOW_NUM
        "controller.quota.window.num" Int = "11",
        AtLeast(1), Low ReadOnly Used,
        "Number of samples over which the quota on topic and partition changes is measured.";

    CONTROLLER_QUOTA_WINDOW_SIZE_SECONDS
        "controller.quota.window.size.seconds" Int = "1",
        AtLeast(1), Low ReadOnly Used,
        "Length of one sample of the quota on topic and partition changes.";

    CREATE_TOPIC_POLICY_CLASS_NAME
        "create.topic.policy.class.name" Class = null,
        Any, Low ReadOnly Accepted,
        "Java class that validates topic creation. Ottla runs no Java plugins and refuses to start \
         with one.";

    DELETE_TOPIC_ENABLE
        "delete.topic.enable" Boolean = "true",
        Any, High ReadOnly Used,
        "Allow the deletion of topics.";

    EARLY_START_LISTENERS
        "early.start.listeners" List = null,
        Distinct, High ReadOnly NotApplicable,
        "Listeners that open before the authorizer is ready. Ottla opens the controller listeners \
         early and the others when the node is ready.";

    FETCH_MAX_BYTES
        "fetch.max.bytes" Int = "57671680",
        AtLeast(1024), Medium ReadOnly Used,
        "Maximum size of a Fetch response, regardless of the limits in the request.";

    INTER_BROKER_LISTENER_NAME
        "inter.broker.listener.name" String = null,
        Any, Medium ReadOnly Used,
        "Listener for communication between brokers.";

    KAFKA_METRICS_POLLING_INTERVAL_SECS
        "kafka.metrics.polling.interval.secs" Int = "10",
        AtLeast(1), Low ReadOnly NotApplicable,
        "Polling interval of Kafka's own CSV and similar metric reporters; Ottla has none.";

    KAFKA_METRICS_REPORTERS
        "kafka.metrics.reporters" List = "",
        Distinct, Low ReadOnly Accepted,
        "Java classes of Kafka's old metric reporters; Ottla runs no Java plugins.";

    LISTENER_SECURITY_PROTOCOL_MAP
        "listener.security.protocol.map" String =
            "SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT",
        Any, Low PerBroker Used,
        "Security protocol of each listener name, as `NAME:PROTOCOL` pairs.";

    LISTENERS
        "listeners" List = "PLAINTEXT://:9092",
        NonEmptyDistinct, High PerBroker Used,
        "Addresses to listen on, as `NAME://host:port`; an empty host means every interface.";

    MAX_CONNECTION_CREATION_RATE
        "max.connection.creation.rate" Int = "2147483647",
        AtLeast(0), Medium ClusterWide Used,
        "Maximum number of new connections per second. A listener prefix sets it for a single \
         listener.";

    MAX_CONNECTIONS
        "max.connections" Int = "2147483647",
        AtLeast(0), Medium ClusterWide Used,
        "Maximum number of connections. A listener prefix sets it for a single listener. When \
         connections use 80 to 90 % of the open file limit (less of a limit below 10,240), each \
         new connection closes the one that has been idle for longest.";

    MAX_CONNECTIONS_PER_IP
        "max.connections.per.ip" Int = "2147483647",
        AtLeast(0), Medium ClusterWide Used,
        "Maximum number of connections per IP address; 0 is allowed only together with overrides.";

    MAX_CONNECTIONS_PER_IP_OVERRIDES
        "max.connections.per.ip.overrides" String = "",
        Any, Medium ClusterWide Used,
        "Exceptions to `max.connections.per.ip`, as `host:count` pairs.";

    MAX_INCREMENTAL_FETCH_SESSION_CACHE_SLOTS
        "max.incremental.fetch.session.cache.slots" Int = "1000",
        AtLeast(0), Medium ReadOnly Used,
        "Maximum number of incremental fetch sessions.";

    MAX_REQUEST_PARTITION_SIZE_LIMIT
        "max.request.partition.size.limit" Int = "2000",
        AtLeast(1), Medium ReadOnly Used,
        "Maximum number of partitions in a DescribeTopicPartitions response.";

    MESSAGE_MAX_BYTES
        "message.max.bytes" Int = "1048588",
        AtLeast(0), High ClusterWide Used,
        "Default of the topic configuration `max.message.bytes`.";

    METRIC_REPORTERS
        "metric.reporters" List = "org.apache.kafka.common.metrics.JmxReporter",
        Distinct, Low ClusterWide Accepted,
        "Java classes that report metrics. Ottla has its own metrics endpoint and runs no Java \
         plugins.";

    METRICS_NUM_SAMPLES
        "metrics.num.samples" Int = "2",
        AtLeast(1), Low ReadOnly NotApplicable,
        "Number of samples Kafka keeps for a metric's rate.";

    METRICS_RECORDING_LEVEL
        "metrics.recording.level" String = "INFO",
        Any, Low ReadOnly NotApplicable,
        "Detail of Kafka's metrics: INFO, DEBUG or TRACE.";

    METRICS_SAMPLE_WINDOW_MS
        "metrics.sample.window.ms" Long = "30000",
        AtLeast(1), Low ReadOnly NotApplicable,
        "Length of one sample of a metric's rate.";

    NUM_IO_THREADS
        "num.io.threads" Int = "8",
        AtLeast(1), High ClusterWide NotApplicable,
        "Size of Kafka's request handler pool; Ottla sizes its own pools from the number of cores.";

    NUM_NETWORK_THREADS
        "num.network.threads" Int = "3",
        AtLeast(1), High ClusterWide NotApplicable,
        "Number of Kafka's network threads per listener; Ottla sizes its own pools from the number \
         of cores.";

    QUEUED_MAX_REQUEST_BYTES
        "queued.max.request.bytes" Long = "-1",
        Any, Medium ReadOnly Used,
        "Maximum memory for the requests of all connections. When it is reached, the broker stops \
         reading from connections. In Ottla, -1 means a quarter of the memory of the machine or \
         container, and requests of up to 64 KiB are not counted.";

    QUEUED_MAX_REQUESTS
        "queued.max.requests" Int = "500",
        AtLeast(1), High ReadOnly NotApplicable,
        "Size of Kafka's request queue. Ottla has no such queue and limits the requests of each \
         connection instead.";

    QUOTA_WINDOW_NUM
        "quota.window.num" Int = "11",
        AtLeast(1), Low ReadOnly Used,
        "Number of samples over which client quotas are measured.";

    QUOTA_WINDOW_SIZE_SECONDS
        "quota.window.size.seconds" Int = "1",
        AtLeast(1), Low ReadOnly Used,
        "Length of one sample of a client quota.";

    REPLICATION_QUOTA_WINDOW_NUM
        "replication.quota.window.num" Int = "11",
        AtLeast(1), Low ReadOnly Used,
        "Number of samples over which replication throttles are measured.";

    REPLICATION_QUOTA_WINDOW_SIZE_SECONDS
        "replication.quota.window.size.seconds" Int = "1",
        AtLeast(1), Low ReadOnly Used,
        "Length of one sample of a replication throttle.";

    REQUEST_TIMEOUT_MS
        "request.timeout.ms" Int = "30000",
        Any, High ReadOnly Used,
        "Timeout of the requests that this broker sends to other nodes.";

    SECURITY_INTER_BROKER_PROTOCOL
        "security.inter.broker.protocol" String = "PLAINTEXT",
        OneOf(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]), Medium ReadOnly Used,
        "Security protocol between brokers if `inter.broker.listener.name` is not set. Only one of \
         the two may be set.";

    SOCKET_CONNECTION_SETUP_TIMEOUT_MAX_MS
        "socket.connection.setup.timeout.max.ms" Long = "30000",
        Any, Medium ReadOnly Accepted,
        "Maximum connection setup timeout after repeated failures.";

    SOCKET_CONNECTION_SETUP_TIMEOUT_MS
        "socket.connection.setup.timeout.ms" Long = "10000",
        Any, Medium ReadOnly Accepted,
        "Initial connection setup timeout.";

    SOCKET_LISTEN_BACKLOG_SIZE
        "socket.listen.backlog.size" Int = "50",
        AtLeast(1), Medium ReadOnly Used,
        "Maximum number of pending connections in the backlog of a listener.";

    SOCKET_RECEIVE_BUFFER_BYTES
        "socket.receive.buffer.bytes" Int = "102400",
        Any, High ReadOnly Used,
        "Receive buffer of client sockets; -1 uses the default of the operating system.";

    SOCKET_REQUEST_MAX_BYTES
        "socket.request.max.bytes" Int = "104857600",
        AtLeast(1), High ReadOnly Used,
        "Maximum size of a request.";

    SOCKET_SEND_BUFFER_BYTES
        "socket.send.buffer.bytes" Int = "102400",
        Any, High ReadOnly Used,
        "Send buffer of client sockets; -1 uses the default of the operating system.";

    TELEMETRY_MAX_BYTES
        "telemetry.max.bytes" Int = "1048576",
        AtLeast(1), Low ReadOnly Used,
        "Maximum size of a client's telemetry push, after compression.";

    UNSTABLE_API_VERSIONS_ENABLE
        "unstable.api.versions.enable" Boolean = "false",
        Any, High ReadOnly Accepted internal,
        "Enable API versions that are still in development.";

    UNSTABLE_FEATURE_VERSIONS_ENABLE
        "unstable.feature.versions.enable" Boolean = "false",
        Any, High ReadOnly Accepted internal,
        "Enable feature versions that are still in development.";
}
