"""A cluster as operators run it. Each node has its own host name, address and /etc/hosts, which
requires user namespaces.

By default it has more brokers than replicas, a dedicated controller, TLS and SASL between the
nodes, and an authorizer.

`ctx` is the context of the test, which stops the nodes at its end. A scenario is such a test.
eventually() polls a condition, and treats the exception CheckFailed as false.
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
        # All of 127.0.0.0/8 is loopback, so each node can have its own address.
        self.address = f"127.0.1.{self.id}"
        (self.apps_port,) = free_ports(1)
        # The directory id with which a dynamic quorum (KIP-853) lists this node as an initial
        # voter.
        self.initial_directory_id = new_id()

        # A command prefix, with which the node runs inside its mount namespace.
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
                # Applied again, so that the settings of a scenario can replace these two.
                **self.cluster.settings,
            }
        return properties

    def format(self, *options):
        """Formats the directories that have no meta.properties yet."""
        # Scenarios change the role of a node and the kind of quorum, so the options are chosen
        # anew.
        self.format_options = ["--ignore-formatted", *self.credential_options()]
        # An initial voter gets `--initial-controllers` in `options`. Any other node joins an
        # existing quorum.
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
        # Run the node with its own /etc/hosts (`$0`) and host name. As with a Kubernetes pod, other
        # nodes cannot resolve that host name. `$@` is the command of the node.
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
        # Up to three replicas for internal topics. Unless there is only one broker, at least one
        # has no replica of a given partition.
        replicas = min(3, max(1, brokers - 1))
        self.settings |= {
            **SETTINGS,
            "offsets.topic.replication.factor": replicas,
            "transaction.state.log.replication.factor": replicas,
        }
        self.settings |= settings or {}

        self.is_proxied = is_proxied
        self.is_advertised = is_advertised or is_proxied
        # Additional lines for the /etc/hosts of all nodes.
        self.more_hosts = []
        # The proxies, by source id, target id and port.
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
        """Waits until every broker lists all brokers, which implies that the quorum works."""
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
            # truncated. The padding overwrites the rest of a longer previous content.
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

        # Each pair of nodes has its own address, so that a scenario can break one direction alone.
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
