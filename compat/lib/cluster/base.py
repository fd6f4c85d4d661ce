"""Nodes and clusters of Ottla or Apache Kafka. All clusters of the checks (the tests in compat/)
and the benchmarks are built on these classes.

The `kind` of a node is "ottla" or "kafka". `tools` runs Kafka's console tools, and an `authority`
is the certificate authority for TLS between the nodes.
"""

import socket
import time

from compat.lib.beside import PATIENCE
from compat.lib.cluster import inter_node
from compat.lib.cluster.broker import Broker, BrokerError, new_id, serves
from compat.lib.ports import free_ports

# The values of `process.roles`.
BROKER = "broker"
CONTROLLER = "controller"
COMBINED = "broker,controller"
# Brokers and combined nodes have ids from 1. Dedicated controllers have their own range.
FIRST_CONTROLLER = 101


class Node(Broker):
    """A member of a cluster. The cluster's settings replace the node's defaults, and the node's
    overrides replace both.

    Clients use the listener PLAINTEXT. In a cluster with a certificate authority, brokers connect
    to each other's listener INTERNAL.
    """

    def __init__(self, cluster, role, node_id, kind, log_dirs):
        super().__init__(
            kind,
            cluster.node_directory(node_id),
            cluster.tools,
            log_dirs=log_dirs,
            heap=cluster.heap,
        )
        self.cluster = cluster
        self.cluster_id = cluster.id
        self.role = role
        self.id = node_id

        # The host by which other nodes connect. The certificates are only valid for names.
        self.name = "localhost" if cluster.authority else "127.0.0.1"
        (self.internal_port,) = free_ports(1)
        self.format_options = self.credential_options()

    @property
    def is_broker(self):
        return BROKER in self.role

    @property
    def is_controller(self):
        return CONTROLLER in self.role

    @property
    def controller(self):
        return f"{self.name}:{self.controller_port}"

    @property
    def internal(self):
        """Address of the inter-broker listener."""
        return f"{self.name}:{self.internal_port}"

    def client_listeners(self):
        """Returns the addresses of the listeners for clients, by name."""
        return {"PLAINTEXT": self.bootstrap}

    def listeners(self, host):
        """Returns the setting `listeners`. The listeners for other nodes use `host`."""
        addresses = {}
        if self.is_broker:
            addresses |= self.client_listeners()
        if self.is_broker and self.cluster.authority:
            addresses["INTERNAL"] = f"{host}:{self.internal_port}"
        if self.is_controller:
            addresses["CONTROLLER"] = f"{host}:{self.controller_port}"

        return ",".join(f"{name}://{address}" for name, address in addresses.items())

    def default_properties(self):
        return {
            "process.roles": self.role,
            "node.id": self.id,
            "listeners": self.listeners(self.name),
            "log.dirs": ",".join(map(str, self.log_dirs)),
            **self.cluster.quorum_settings(),
            **self.cluster.settings,
        }

    def credential_options(self):
        """Returns the options of `format` that store the SCRAM credential of the brokers in the
        first metadata.
        """
        if self.is_controller and self.cluster.authority:
            return list(inter_node.FORMAT_OPTIONS)
        return []

    def is_serving(self):
        if self.is_broker:
            return super().is_serving()

        # A dedicated controller has no listener for clients, so only test that it accepts
        # connections.
        try:
            socket.create_connection(("127.0.0.1", self.controller_port), timeout=1).close()
        except OSError:
            return False
        return True


class Cluster:
    """A cluster that is empty at first: add the nodes, and call start(). `cluster[id]` is a node.

    `settings` apply to all nodes, and `kind` is the default for new ones. `is_dynamic` stores the
    voters in the metadata log (KIP-853) instead of a setting. With an `authority`, the nodes are
    prepared for the settings of inter_node.py.
    """

    node_class = Node
    heap = "-Xmx256m"

    def __init__(self, kind, directory, tools, settings, is_dynamic=False, authority=None):
        self.kind = kind
        self.directory = directory
        self.tools = tools
        self.settings = settings
        self.is_dynamic = is_dynamic
        self.authority = authority

        self.id = new_id()
        self.nodes = {}
        # The controllers that quorum_settings() lists.
        self.voters = []

    def __getitem__(self, node_id):
        return self.nodes[node_id]

    @property
    def brokers(self):
        return [node for node in self.nodes.values() if node.is_broker]

    @property
    def controllers(self):
        return [node for node in self.nodes.values() if node.is_controller]

    def add(self, role, node_id, kind=None, log_dirs=1):
        """Returns a new node, which is neither formatted nor started. It replaces a node with the
        same id.
        """
        node = self.node_class(self, role, node_id, kind or self.kind, log_dirs)
        self.nodes[node_id] = node
        self.prepare(node)
        return node

    def add_voter(self, role, node_id, kind=None):
        """Like add(), for a member of the initial quorum. A dynamic quorum is founded by a single
        voter.
        """
        node = self.add(role, node_id, kind)
        self.voters.append(node)
        if self.is_dynamic:
            node.format_options.append("--standalone")
        return node

    def prepare(self, node):
        """Lets a subclass adjust each new node."""

    def node_directory(self, node_id):
        return self.directory / f"node-{node_id}"

    def quorum_settings(self):
        if self.is_dynamic:
            addresses = ",".join(node.controller for node in self.voters)
            return {"controller.quorum.bootstrap.servers": addresses}

        voters = ",".join(f"{node.id}@{node.controller}" for node in self.voters)
        return {"controller.quorum.voters": voters}

    def start(self, *format_options):
        """Formats all nodes, and starts them."""
        for node in self.nodes.values():
            self.format_node(node, *format_options)
        self.launch()

    def format_node(self, node, *options):
        """Formats a node for the first start of the cluster."""
        node.format(*options)

    def launch(self):
        """Starts all nodes at the same time, because none serves requests before a majority of the
        voters runs.
        """
        for node in self.nodes.values():
            node.write_properties()
            node.launch()
        self.wait_until_serving()

    def wait_until_serving(self):
        for node in self.nodes.values():
            node.wait_until_serving()

    def wait_for_broker_count(self, count):
        """Waits until every running broker returns this number of brokers."""
        deadline = time.monotonic() + 30 * PATIENCE
        running = [node for node in self.brokers if node.running()]

        while not all(serves(node.port, count) for node in running):
            if time.monotonic() > deadline:
                raise BrokerError(
                    f"not {count} brokers; the end of the last one's"
                    f" log:\n{running[-1].log_text()[-3000:]}"
                )
            time.sleep(0.1)

    def kill(self):
        for node in self.nodes.values():
            node.kill9()


class CheckCluster(Cluster):
    """A cluster with TLS, SASL and an authorizer between its nodes, which are killed when the check
    of `ctx` ends.
    """

    def __init__(self, ctx, kind, is_dynamic):
        self.ctx = ctx
        authority = inter_node.Authority(ctx.work_dir, ctx.unique("authority"))
        super().__init__(kind, ctx.work_dir, ctx.tools, {}, is_dynamic, authority)
        self.settings = self.security()

    def security(self):
        """Returns the settings of the listeners INTERNAL and CONTROLLER, and of the authorizer."""
        return inter_node.settings(self.authority)

    def prepare(self, node):
        self.ctx.register_broker(node)

    def node_directory(self, node_id):
        # A check may have several clusters, or two nodes with the same id.
        return self.directory / self.ctx.unique(f"node-{node_id}")
