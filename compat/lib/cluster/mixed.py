"""Clusters with brokers and controllers of Apache Kafka and Ottla.

The nodes connect to each other by a host name, with TLS and SASL, and have an authorizer. Clients use a PLAINTEXT listener as a super user.
"""

import socket
import time

from compat.lib.beside import PATIENCE
from compat.lib.cluster import inter_node
from compat.lib.cluster.broker import BASE_PROPERTIES, START_TIMEOUT_S, Broker, BrokerError, serves
from compat.lib.ports import free_ports
from compat.lib.toolchains import older_kafka

FIRST_CONTROLLER = 101
# Combined nodes are brokers and controllers with ids from 1. Separate controllers have their own range of ids.
BOTH, FIRST_BOTH = "broker,controller", 1


class Node(Broker):
    """A node with the roles in `role`: broker, controller or both. Directories, start and stop work as for any broker."""

    def __init__(self, cluster, kind, role, node_id):
        super().__init__(kind, cluster.ctx.work_dir / f"{role.replace(',', '-')}-{node_id}-{kind}", cluster.ctx.tools, heap="-Xmx256m")
        self.cluster, self.role, self.node_id = cluster, role, node_id
        self.cluster_id = cluster.cluster_id
        (self.internal_port,) = free_ports(1)
        self.format_options = []
        if "controller" in role:
            self.format_options = [*inter_node.FORMAT_OPTIONS, *([] if cluster.is_static else ["--standalone"])]
        if cluster.release:
            self.jars = older_kafka(cluster.release)
            # Several log directories need 3.8, and SCRAM needs 3.5.
            if cluster.release >= "3.8":
                self.log_dirs.append(self.work_dir / "data-1")
            else:
                self.overrides["metadata.log.dir"] = str(self.work_dir / "metadata")
            if cluster.release < "3.5":
                self.format_options = []
                self.overrides.update(inter_node.WITHOUT_SCRAM)

    @property
    def controller(self):
        return f"localhost:{self.controller_port}"

    @property
    def internal(self):
        """Address of the inter-broker listener."""
        return f"localhost:{self.internal_port}"

    def properties(self):
        listeners = {"broker": f"PLAINTEXT://{self.bootstrap},INTERNAL://{self.internal}", "controller": f"CONTROLLER://{self.controller}"}
        own = {
            "process.roles": self.role,
            "node.id": str(self.node_id),
            "listeners": ",".join(listeners[role] for role in self.role.split(",")),
            "log.dirs": ",".join(map(str, self.log_dirs)),
        }
        return {**BASE_PROPERTIES, **own, **self.cluster.quorum(), **self.cluster.security(), **self.overrides}

    def _wait_until_serving(self):
        if "broker" in self.role:
            return super()._wait_until_serving()
        deadline = time.monotonic() + START_TIMEOUT_S
        while self.running() and time.monotonic() < deadline:
            try:
                socket.create_connection(("127.0.0.1", self.controller_port), timeout=1).close()
                return None
            except OSError:
                time.sleep(0.1)
        raise BrokerError(f"controller {self.node_id} does not listen; the end of {self.log_path}:\n{self.log_text()[-3000:]}")


class Cluster:
    """A cluster. The controllers are of Apache Kafka unless `kind` or `controllers` (one kind per controller) is set. With several
    controllers or `is_static`, the voters are configured in a setting, otherwise in the log. With the role BOTH, the controller is also the
    first broker. `release` is that of an older Apache Kafka."""

    def __init__(self, ctx, controllers=1, kind="kafka", role="controller", settings=None, is_static=False, release=None):
        self.ctx, self.release = ctx, release
        self.authority = inter_node.Authority(ctx.work_dir, ctx.unique("authority"))
        kinds = [kind] * controllers if isinstance(controllers, int) else controllers
        self.is_static = is_static or len(kinds) > 1
        self.cluster_id = ctx.new_broker(start=False, name="id").cluster_id
        self.brokers = []
        self.controllers = []
        first = FIRST_BOTH if role == BOTH else FIRST_CONTROLLER
        self.controllers = [self._node(kind, role, first + index) for index, kind in enumerate(kinds)]
        if role == BOTH:
            self.brokers += self.controllers
        for controller in self.controllers:
            controller.overrides.update(settings or {})
            controller.write_properties()
            controller._format()
            controller.launch()
        for controller in self.controllers:
            controller._wait_until_serving()

    def quorum(self):
        if self.is_static:
            return {"controller.quorum.voters": ",".join(f"{node.node_id}@{node.controller}" for node in self.controllers)}
        return {"controller.quorum.bootstrap.servers": ",".join(node.controller for node in self.controllers)}

    def security(self):
        """Returns the settings of the listeners INTERNAL and CONTROLLER, and of the authorizer."""
        return inter_node.settings(self.authority)

    def controller_options(self, node):
        """Returns the options with which a tool connects to this controller."""
        path = self.ctx.work_dir / "controller-client.properties"
        path.write_text("".join(f"{key}={value}\n" for key, value in inter_node.controller_client(self.authority).items()))
        return "--bootstrap-controller", node.controller, "--command-config", path

    def broker(self, kind, node_id, log_dirs=1, settings=None):
        """Starts a broker, and returns it when it is in the metadata for clients."""
        node = self._node(kind, "broker", node_id)
        node.overrides.update(settings or {})
        node.log_dirs = [node.work_dir / f"data-{index}" for index in range(log_dirs)]
        self.brokers.append(node)
        node.start()
        return node

    def controller(self, kind, node_id, role=BOTH, settings=None):
        """Starts a controller that is not a voter yet, and returns it when it responds. Requires voters in the log."""
        self.is_static = False
        node = self._node(kind, role, node_id)
        node.format_options = ["--no-initial-controllers"]
        node.start(settings)
        self.controllers.append(node)
        if "broker" in role:
            self.brokers.append(node)
        return node

    def wait_for(self, count):
        """Waits until every running node returns this number of brokers."""
        deadline = time.monotonic() + 30 * PATIENCE
        running = [node for node in self.brokers if node.running()]
        while not all(serves(node.port, count) for node in running):
            if time.monotonic() > deadline:
                raise BrokerError(f"not {count} brokers; the end of the last one's log:\n{running[-1].log_text()[-3000:]}")
            time.sleep(0.1)

    def _node(self, kind, role, node_id):
        return self.ctx.register_broker(Node(self, kind, role, node_id))
