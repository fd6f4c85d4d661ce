//! Keys that only Ottla has. They all start with `ottla.`. Apache Kafka ignores unknown keys, so the same
//! `server.properties` works with both.

use crate::def::config_defs;

config_defs! { OTTLA for Broker:
    OTTLA_BROKER_EARLY_FENCING_ENABLE "ottla.broker.early.fencing.enable" Boolean = "true", Any, Medium ReadOnly Used,
        "Whether the active controller moves partitions away from a broker that refuses connections, before its session \
         expires. It only moves partitions that keep `min.insync.replicas` in-sync replicas. Set it on the controllers.";
    OTTLA_CLIENT_TELEMETRY_ENABLE "ottla.client.telemetry.enable" Boolean = "false", Any, Low ReadOnly Used,
        "Whether clients can push their metrics (KIP-714). They push only the metrics of matching `client-metrics` \
         subscriptions, and `ottla client list` shows them.";
    OTTLA_CONSOLE_ALLOWED_HOSTS "ottla.console.allowed.hosts" List = "", Distinct, Low ReadOnly Used,
        "Additional host names that requests to the console can use, for example the name of a reverse proxy.";
    OTTLA_CONSOLE_LISTENERS "ottla.console.listeners" List = "", HostPorts, Medium ReadOnly Used,
        "Addresses of the web console and `/metrics`, as `host:port`. Empty disables the console. If a port is in use, the broker logs \
         a warning and starts without it.";
    OTTLA_CONSOLE_PRINCIPAL "ottla.console.principal" String = null, Any, Medium ReadOnly Used,
        "Principal of the web console for authorization, for example `User:console`. If clients must authenticate or ACLs are \
         enabled, the console shows only metrics unless this is set.";
    OTTLA_FIRST_ELECTION_REQUIRES_ALL_VOTERS
        "ottla.first.election.requires.all.voters" Boolean = "false", Any, Medium ReadOnly Used,
        "Whether a controller with an empty metadata log needs the consent of all voters to become the leader, instead of \
         a majority. Voters with new disks then cannot start a new cluster while a voter with data is down. The default \
         is `true` in containers, which format empty volumes.";
    OTTLA_METRICS_LISTENERS "ottla.metrics.listeners" List = "", HostPorts, Medium ReadOnly Used,
        "Addresses that serve only `/metrics`, as `host:port`, for a Prometheus on another machine. If a port is in use, the \
         broker logs a warning and starts without it.";
}
