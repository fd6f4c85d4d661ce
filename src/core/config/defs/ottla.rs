//! Keys that only Ottla has. They all start with `ottla.`. Apache Kafka ignores unknown keys, so
//! the same `server.properties` works with both.
//!
//! The keys are sorted by name. `config_defs!` in [`crate::def`] describes the format of an entry.

use crate::def::config_defs;

config_defs! { OTTLA for Broker:
    OTTLA_AUTO_CREATE_TOPICS_WAIT_ENABLE
        "ottla.auto.create.topics.wait.enable" Boolean = "false",
        Any, Low ReadOnly Used,
        "Whether a Metadata response waits up to 5 s for the topics that its request creates. \
         Otherwise, it has UNKNOWN_TOPIC_OR_PARTITION, which KafkaJS consumers do not retry. The \
         default is `true` in test brokers, and in containers that expect ZooKeeper.";

    OTTLA_BROKER_EARLY_FENCING_ENABLE
        "ottla.broker.early.fencing.enable" Boolean = "true",
        Any, Medium ReadOnly Used,
        "Whether the active controller moves partitions away from a broker that refuses \
         connections, before its session expires. It only moves partitions that keep \
         `min.insync.replicas` in-sync replicas. Set it on the controllers.";

    OTTLA_BROKER_MAX_REPLICAS
        "ottla.broker.max.replicas" Int = null,
        AtLeast(1), Medium ReadOnly Used,
        "Number of replicas on this broker beyond which an Ottla controller refuses new topics and \
         partitions. Reassignments are not limited. The default is one for each 16 KiB of the \
         memory of the machine or container.";

    OTTLA_CLIENT_TELEMETRY_ENABLE
        "ottla.client.telemetry.enable" Boolean = "false",
        Any, Low ReadOnly Used,
        "Whether clients can push their metrics (KIP-714). They push only the metrics of matching \
         `client-metrics` subscriptions, and `ottla client list` shows them.";

    OTTLA_CONSOLE_ALLOWED_HOSTS
        "ottla.console.allowed.hosts" List = "",
        Distinct, Low ReadOnly Used,
        "Additional host names that requests to the console can use, for example the name of a \
         reverse proxy.";

    OTTLA_CONSOLE_ANONYMOUS_CHANGES_ENABLE
        "ottla.console.anonymous.changes.enable" Boolean = "false",
        Any, Medium ReadOnly Used,
        "Whether every client that reaches the console of a cluster without authentication and \
         ACLs can make changes. Otherwise, changes without a login need a console on a loopback \
         address, which a container cannot publish.";

    OTTLA_CONSOLE_CLUSTER_COLOR
        "ottla.console.cluster.color" String = "auto",
        OneOf(&["auto", "red", "orange", "yellow", "green", "teal", "blue", "purple", "pink"]),
        Low ReadOnly Used,
        "Colour that marks this cluster on every page of the console. `auto` derives it from the \
         cluster id.";

    OTTLA_CONSOLE_CLUSTER_NAME
        "ottla.console.cluster.name" String = null,
        Any, Medium ReadOnly Used,
        "Name of this cluster on every page of the console and in every confirmation, such as \
         `production`. The default contains the start of the cluster id.";

    OTTLA_CONSOLE_CONNECT_NAME_EDIT
        "ottla.console.connect.NAME.edit" Boolean = "false",
        Any, Low ReadOnly Used,
        "Whether the console may create, edit and validate connectors of this Kafka Connect \
         cluster. Connector settings can run code on the workers.";

    OTTLA_CONSOLE_CONNECT_NAME_PASSWORD
        "ottla.console.connect.NAME.password" Password = null,
        Any, Low ReadOnly Used,
        "Password for basic authentication at this Kafka Connect cluster.";

    OTTLA_CONSOLE_CONNECT_NAME_URL
        "ottla.console.connect.NAME.url" String = null,
        Any, Medium ReadOnly Used,
        "URL of the REST API of a Kafka Connect cluster that the console shows as NAME. The `ssl.` \
         keys of a client, with the same prefix, set its trust store and key store.";

    OTTLA_CONSOLE_CONNECT_NAME_USERNAME
        "ottla.console.connect.NAME.username" String = null,
        Any, Low ReadOnly Used,
        "User name for basic authentication at this Kafka Connect cluster.";

    OTTLA_CONSOLE_EXPORT_ENABLE
        "ottla.console.export.enable" Boolean = "true",
        Any, Low ReadOnly Used,
        "Whether the console offers records as downloads.";

    OTTLA_CONSOLE_LISTENERS
        "ottla.console.listeners" List = "",
        HostPorts, Medium ReadOnly Used,
        "Addresses of the web console and `/metrics`, as `host:port`. Empty disables the console. \
         If a port is in use, the broker logs a warning and starts without it.";

    OTTLA_CONSOLE_LOGIN_LISTENERS
        "ottla.console.login.listeners" List = "",
        Distinct, Low ReadOnly Used,
        "Names of the listeners whose PLAIN and SCRAM users can log in to the console. Empty means \
         all listeners except those of controllers and those that require client certificates.";

    OTTLA_CONSOLE_MEMORY_BYTES
        "ottla.console.memory.bytes" Long = "268435456",
        Between(67108864, 68719476736), Low ReadOnly Used,
        "Memory for the requests of the console, including searches, tails and exports. One \
         principal can use at most half of it.";

    OTTLA_CONSOLE_OIDC_CLIENT_ID
        "ottla.console.oidc.client.id" String = null,
        Any, Medium ReadOnly Used,
        "Client id of the console at the OpenID provider.";

    OTTLA_CONSOLE_OIDC_CLIENT_SECRET
        "ottla.console.oidc.client.secret" Password = null,
        Any, Medium ReadOnly Used,
        "Client secret of the console at the OpenID provider. Leave it out for a public client.";

    OTTLA_CONSOLE_OIDC_ISSUER_URL
        "ottla.console.oidc.issuer.url" String = null,
        Any, Medium ReadOnly Used,
        "Issuer URL of an OpenID provider whose users can log in to the console. \
         `sasl.oauthbearer.sub.claim.name` names the claim with the user name. The `ssl.` keys of \
         a client, with the prefix `ottla.console.oidc.`, set the trust store.";

    OTTLA_CONSOLE_OIDC_SCOPES
        "ottla.console.oidc.scopes" List = "openid",
        NonEmptyDistinct, Low ReadOnly Used,
        "Scopes that the console requests from the OpenID provider.";

    OTTLA_CONSOLE_PRINCIPAL
        "ottla.console.principal" String = null,
        Any, Medium ReadOnly Used,
        "Principal with whose permissions the console shows data without a login, for example \
         `User:console`. It cannot make changes. If clients must authenticate or ACLs are enabled, \
         the console requires a login unless this is set.";

    OTTLA_CONSOLE_PROTOBUF_DESCRIPTOR_SET
        "ottla.console.protobuf.descriptor.set" String = null,
        Any, Low ReadOnly Used,
        "File with the output of `protoc --include_imports --descriptor_set_out`, for records \
         without a schema id. The console reads it at startup.";

    OTTLA_CONSOLE_PROTOBUF_KEY_TYPES
        "ottla.console.protobuf.key.types" List = "",
        Distinct, Low ReadOnly Used,
        "Like `ottla.console.protobuf.value.types`, for keys.";

    OTTLA_CONSOLE_PROTOBUF_VALUE_TYPES
        "ottla.console.protobuf.value.types" List = "",
        Distinct, Low ReadOnly Used,
        "Message types of the descriptor set by topic, such as \
         `orders:shop.Order,events-*:shop.Event`. The first matching entry applies.";

    OTTLA_CONSOLE_READ_ONLY
        "ottla.console.read.only" Boolean = "false",
        Any, Medium ReadOnly Used,
        "Whether the console refuses all changes, also after a login.";

    OTTLA_CONSOLE_RECORDS_ENABLE
        "ottla.console.records.enable" Boolean = "true",
        Any, Low ReadOnly Used,
        "Whether the console shows and searches records.";

    OTTLA_CONSOLE_SCHEMA_REGISTRY_PASSWORD
        "ottla.console.schema.registry.password" Password = null,
        Any, Low ReadOnly Used,
        "Password for basic authentication at the schema registry.";

    OTTLA_CONSOLE_SCHEMA_REGISTRY_URL
        "ottla.console.schema.registry.url" String = null,
        Any, Medium ReadOnly Used,
        "URL of the schema registry with which the console decodes records. The `ssl.` keys of a \
         client, with the same prefix, set its trust store and key store.";

    OTTLA_CONSOLE_SCHEMA_REGISTRY_USERNAME
        "ottla.console.schema.registry.username" String = null,
        Any, Low ReadOnly Used,
        "User name for basic authentication at the schema registry.";

    OTTLA_CONSOLE_TLS_LISTENER
        "ottla.console.tls.listener" String = null,
        Any, Medium ReadOnly Used,
        "Name of a listener whose TLS settings the console uses to serve HTTPS. If it is an SSL \
         listener that requests client certificates, they log users in.";

    OTTLA_CONSOLE_TRUSTED_PROXIES
        "ottla.console.trusted.proxies" List = "",
        Distinct, Low ReadOnly Used,
        "IP addresses or ranges, such as `10.1.0.0/16`, of reverse proxies whose \
         `X-Forwarded-For`, `X-Forwarded-Host` and `X-Forwarded-Proto` headers the console \
         believes.";

    OTTLA_CONSOLE_URL
        "ottla.console.url" String = null,
        Any, Low ReadOnly Used,
        "URL under which browsers reach the console, including the path prefix of a proxy. Only \
         OpenID Connect requires it.";

    OTTLA_FIRST_ELECTION_REQUIRES_ALL_VOTERS
        "ottla.first.election.requires.all.voters" Boolean = "false",
        Any, Medium ReadOnly Used,
        "Whether a controller with an empty metadata log needs the consent of all voters to become \
         the leader, instead of a majority. Voters with new disks then cannot start a new cluster \
         while a voter with data is down. The default is `true` in containers, which format empty \
         volumes.";

    OTTLA_METRICS_ALLOWLIST
        "ottla.metrics.allowlist" List = "",
        Any, Low ReadOnly Used,
        "Regular expressions for the names of the `kafka_*` metrics that are served, with or \
         without the suffix `_total` or `_info`. If it is empty, all are served.";

    OTTLA_METRICS_EXPORTER_FILE
        "ottla.metrics.exporter.file" String = "",
        Any, Medium ReadOnly Used,
        "Configuration file of Prometheus' JMX exporter, whose rules then replace \
         `ottla.metrics.names`. Changes of the file apply to the next scrape. The default is the \
         file of the exporter's `-javaagent` option.";

    OTTLA_METRICS_EXPORTER_VERSION
        "ottla.metrics.exporter.version" String = "1",
        OneOf(&["0", "1"]), Low ReadOnly Used,
        "Major version of the JMX exporter. Version 1 adds `_total` to the names of counters, and \
         removes it from other names. With a `-javaagent` option, the default is the version of \
         its jar.";

    OTTLA_METRICS_LISTENERS
        "ottla.metrics.listeners" List = "",
        HostPorts, Medium ReadOnly Used,
        "Addresses that serve only `/metrics`, as `host:port`, for a Prometheus on another \
         machine. If a port is in use, the broker logs a warning and starts without it.";

    OTTLA_METRICS_NAMES
        "ottla.metrics.names" String = "jmx_exporter",
        OneOf(&["jmx_exporter", "confluent", "strimzi_reporter"]), Low ReadOnly Used,
        "Exporter whose names the metrics have, unless a scrape selects one with the parameter \
         `names`.";

    OTTLA_PROBE_LISTENERS
        "ottla.probe.listeners" List = "",
        HostPorts, Medium ReadOnly Used,
        "Addresses that serve the HTTP probes `/live`, `/started` and `/ready` from the start of \
         the process, as `host:port`. A broker is ready once it has been in the ISR of each of its \
         partitions, and a controller once it has caught up with the leader.";

    OTTLA_QUARANTINE_RETENTION_BYTES
        "ottla.quarantine.retention.bytes" Long = "21474836480",
        AtLeast(0), Low ReadOnly Used,
        "Maximum size of the quarantine in each log directory, which keeps the segment files that \
         repairs and recoveries have replaced. The oldest files are deleted first, and also when \
         the disk is almost full.";

    OTTLA_QUARANTINE_RETENTION_MS
        "ottla.quarantine.retention.ms" Long = "604800000",
        AtLeast(0), Low ReadOnly Used,
        "Time for which the quarantine keeps a file.";

    OTTLA_SCRUB_ENABLE
        "ottla.scrub.enable" Boolean = null,
        Any, Medium ReadOnly Used,
        "Whether the broker regularly reads all logs from the disk to find damage. By default, it \
         does if the cluster has more than one broker. `ottla scrub` works in either case.";

    OTTLA_SCRUB_INTERVAL_MS
        "ottla.scrub.interval.ms" Long = "604800000",
        AtLeast(1), Low ReadOnly Used,
        "Time between the starts of two passes of the scrubber over a log directory. A pass is \
         spread over half of this time, but reads at least 1 MiB per second.";

    OTTLA_SCRUB_IO_MAX_BYTES_PER_SECOND
        "ottla.scrub.io.max.bytes.per.second" Long = "52428800",
        AtLeast(65536), Low ReadOnly Used,
        "Maximum rate at which the scrubber reads each log directory. `ottla scrub` reads at this \
         rate.";

    OTTLA_SSL_CRL_LOCATION
        "ottla.ssl.crl.location" String = null,
        NonEmpty, Medium ReadOnly Used,
        "File with certificate revocation lists, in PEM or DER. Certificates of clients and other \
         nodes then need a current list of their issuer that does not revoke them. The file is \
         reloaded when it changes. The key can have a listener prefix.";

    OTTLA_TIERED_MEMORY_BYTES
        "ottla.tiered.memory.bytes" Long = "268435456",
        Between(67108864, 68719476736), Low ReadOnly Used,
        "Memory for uploads, downloaded records and indexes of remote segments. The list of remote \
         segments is not included.";

    OTTLA_TIERED_URL
        "ottla.tiered.url" String = null,
        NonEmpty, Medium ReadOnly Used,
        "Enables tiered storage, which is a preview, and sets the place of the remote segments: \
         `s3://bucket/prefix`, `gs://bucket/prefix`, `az://container/prefix` or `file:///path`.";

    OTTLA_UNCLEAN_RECOVERY_TIMEOUT_MS
        "ottla.unclean.recovery.timeout.ms" Long = "300000",
        AtLeast(0), Medium ReadOnly Used,
        "Maximum time for which the controller waits for the other replicas, after all eligible \
         replicas of a partition have crashed and the last leader has returned. They may have \
         records that the last leader has lost. Set it on the controllers.";
}
