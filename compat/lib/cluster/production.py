"""A cluster as operators run it. Each node has its own host name, address and /etc/hosts, which
requires user namespaces.

By default it has more brokers than replicas, a dedicated controller, TLS and SASL between the
nodes, and an authorizer.
"""

from compat.lib.cluster import inter_node
from compat.lib.cluster.base import (
    BROKER,
    COMBINED,
    CONTROLLER,
    FIRST_CONTROLLER,
    CheckCluster,
    Node,
)
from compat.lib.cluster.broker import new_id
from compat.lib.cluster.node_requests import NodeRequests
from compat.lib.cluster.proxy import Link
from compat.lib.cluster.requests import ClusterRequests
from compat.lib.harness import eventually
from compat.lib.ports import free_ports

SESSION_TIMEOUT_S = 6
SETTINGS = {
    "listener.security.protocol.map": (
        "PLAINTEXT:PLAINTEXT,APPS:SASL_PLAINTEXT,INTERNAL:SASL_SSL,CONTROLLER:SASL_SSL"
    ),
    "listener.name.apps.plain.sasl.jaas.config": (
        f'{inter_node.PLAIN} user_alice="alice" user_bob="bob";'
    ),
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    "transaction.state.log.min.isr": 1,
    "auto.create.topics.enable": "false",
    "auto.leader.rebalance.enable": "false",
    # The remaining settings shorten the scenarios.
    "broker.session.timeout.ms": SESSION_TIMEOUT_S * 1000,
    "broker.heartbeat.interval.ms": 500,
    "replica.lag.time.max.ms": 5000,
    "group.initial.rebalance.delay.ms": 0,
    "log.initial.task.delay.ms": 0,
    "log.retention.check.interval.ms": 500,
    "log.cleaner.backoff.ms": 500,
    "log.segment.delete.delay.ms": 500,
    "log.cleaner.dedupe.buffer.size": 4 << 20,
}


class ProductionNode(Node, NodeRequests):
    """Brokers have the listeners PLAINTEXT (for a super user), APPS (SASL/PLAIN) and INTERNAL (TLS
    and SCRAM).
    """

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.name = f"node-{self.id}.{inter_node.DOMAIN}"
        self.address = f"127.0.1.{self.id}"
        (self.apps_port,) = free_ports(1)
        self.initial_directory_id = new_id()

        # A command that runs the node, inside its mount namespace.
        self.wrapper = []
        # By default, the JVM caches addresses for 30 s.
        self.env = {"KAFKA_OPTS": "-Dsun.net.inetaddr.ttl=1 -Dsun.net.inetaddr.negative.ttl=1"}

    @property
    def hosts_path(self):
        return self.work_dir / "hosts"

    def client_listeners(self):
        return {**super().client_listeners(), "APPS": f"localhost:{self.apps_port}"}

    def default_properties(self):
        properties = super().default_properties()
        if self.cluster.is_advertised:
            properties |= {
                "listeners": self.listeners(self.address),
                "advertised.listeners": self.listeners(self.name),
                **self.cluster.settings,
            }
        return properties

    def format(self, *options):
        """Formats the directories that have no meta.properties yet."""
        # Scenarios change the role of a node and the kind of quorum, so the options are chosen
        # anew.
        self.format_options = ["--ignore-formatted", *self.credential_options()]
        if self.cluster.is_dynamic and not options:
            self.format_options.append("--no-initial-controllers")
        return super().format(*options)

    def start(self, overrides=None):
        """Starts the node without formatting it, as after the loss of a disk."""
        self.configure(overrides)
        self.launch()
        self.wait_until_serving()
        return self

    def launch(self):
        self.write_properties()
        self.cluster.update_dns()
        return super().launch()

    def wait_until_serving(self):
        def serves():
            # Not a CheckFailed, which eventually() would retry.
            assert self.running(), (
                f"node {self.id} exited with {self.process.returncode}:\n{self.log_text()[-2000:]}"
            )

            if self.is_broker:
                return self.id in self.live_brokers()
            return self.call_controller("DescribeQuorum", Topics=[])

        eventually(serves, f"node {self.id} serves requests; see {self.log_path}", timeout_s=40)

    def _command(self):
        # As with a pod, other nodes cannot resolve the name of the machine.
        prepare = f'mount --bind "$0" /etc/hosts && hostname pod-{self.id} && exec "$@"'
        return [
            "unshare",
            "--map-root-user",
            "--mount",
            "--uts",
            "sh",
            "-c",
            prepare,
            str(self.hosts_path),
            *self.wrapper,
            *super()._command(),
        ]


class ProductionCluster(CheckCluster, ClusterRequests):
    """Brokers with ids from 1 and controllers with ids from 101. Without controllers, the brokers
    are combined nodes.

    `is_proxied` puts a proxy between each pair of nodes: see links(). With that or with
    `is_advertised`, the nodes listen on IP addresses and have `advertised.listeners`.
    """

    node_class = ProductionNode

    def __init__(
        self,
        ctx,
        brokers=4,
        controllers=1,
        settings=None,
        log_dirs=1,
        is_dynamic=False,
        is_proxied=False,
        is_advertised=False,
        start=True,
    ):
        super().__init__(ctx, ctx.suite.kind, is_dynamic)
        replicas = min(3, max(1, brokers - 1))
        self.settings |= {
            **SETTINGS,
            "offsets.topic.replication.factor": replicas,
            "transaction.state.log.replication.factor": replicas,
        }
        self.settings |= settings or {}

        self.is_proxied = is_proxied
        self.is_advertised = is_advertised or is_proxied
        self.more_hosts = []
        self._links = {}
        ctx.processes.append(_Closing(self._links))

        for index in range(controllers):
            self.add(CONTROLLER, FIRST_CONTROLLER + index)
        for index in range(brokers):
            self.add(BROKER if controllers else COMBINED, 1 + index, log_dirs=log_dirs)
        self.voters = self.controllers

        if start:
            self.start()

    def format_node(self, node, *options):
        if self.is_dynamic and node in self.voters:
            initial = ",".join(
                f"{voter.id}@{voter.controller}:{voter.initial_directory_id}"
                for voter in self.voters
            )
            options = (*options, "--initial-controllers", initial)
        node.format(*options)

    def wait_until_serving(self):
        for node in self.brokers:
            node.wait_until_serving()
        for node in self.brokers:
            self.wait_for_brokers([broker.id for broker in self.brokers], node)

    def update_dns(self):
        """Writes the current addresses of the nodes to the /etc/hosts of each."""
        for source in self.nodes.values():
            lines = ["127.0.0.1 localhost", f"{source.address} pod-{source.id}", *self.more_hosts]
            lines += [
                f"{self._address(source, target)} {target.name}" for target in self.nodes.values()
            ]

            # The file is a mount point and is read at any time, so it is neither replaced nor
            # truncated.
            source.hosts_path.touch()
            with open(source.hosts_path, "r+") as file:
                file.write("\n".join(lines).ljust(2000) + "\n")

    def links(self, source=None, target=None):
        """Returns the proxies from one node to another, by their ids. None selects all nodes."""
        return [
            link
            for (from_id, to_id, _), link in self._links.items()
            if source in (None, from_id) and target in (None, to_id)
        ]

    def _address(self, source, target):
        """Returns the address at which `source` reaches `target`, and starts missing proxies."""
        if not self.is_proxied:
            return target.address

        address = f"127.1.{source.id}.{target.id}"
        for role, port in ((BROKER, target.internal_port), (CONTROLLER, target.controller_port)):
            key = (source.id, target.id, port)
            if role in target.role and key not in self._links:
                self._links[key] = Link((address, port), (target.address, port))
        return address


class _Closing:
    """Closes the proxies when the check ends."""

    def __init__(self, links):
        self.links = links

    def stop(self):
        for link in self.links.values():
            link.close()
