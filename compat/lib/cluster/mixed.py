"""A cluster that grows node by node, with brokers and controllers of both Apache Kafka and Ottla.

The `kind` of a node is "kafka" or "ottla", and `ctx` is the context of the test, which kills the
nodes at its end. A static quorum lists its voters in a setting. A dynamic one stores them in the
metadata log (KIP-853).
"""

from compat.lib.cluster import inter_node
from compat.lib.cluster.base import BROKER, COMBINED, CONTROLLER, FIRST_CONTROLLER, CheckCluster
from compat.lib.cluster.broker import BASE_PROPERTIES
from compat.lib.toolchains import older_kafka


class MixedCluster(CheckCluster):
    """Starts the controllers, with `settings` as their overrides. With the role COMBINED, they are
    also the first brokers.

    `controllers` is their number, or a list with the kind of each. The quorum is static with
    several controllers or with `is_static`. `release` is that of an older Apache Kafka.
    """

    def __init__(
        self,
        ctx,
        controllers=1,
        kind="kafka",
        role=CONTROLLER,
        settings=None,
        is_static=False,
        release=None,
    ):
        kinds = [kind] * controllers if isinstance(controllers, int) else controllers
        # A dynamic quorum is formatted with `--standalone`, which allows only one initial voter.
        super().__init__(ctx, kind, is_dynamic=not is_static and len(kinds) <= 1)
        self.settings = {**BASE_PROPERTIES, **self.settings}
        self.release = release

        first_id = 1 if role == COMBINED else FIRST_CONTROLLER
        for node_id, node_kind in enumerate(kinds, first_id):
            self.add_voter(role, node_id, node_kind).configure(settings)
        self.start()

    def broker(self, kind, node_id, log_dirs=1, settings=None):
        """Starts a broker, and returns it when it is in the metadata for clients."""
        return self.add(BROKER, node_id, kind, log_dirs).start(settings)

    def controller(self, kind, node_id, role=COMBINED, settings=None):
        """Starts a controller that is not a voter yet, and returns it when it responds. The quorum
        must be dynamic by now, even if it was static at the start.
        """
        self.is_dynamic = True
        node = self.add(role, node_id, kind)
        node.format_options = ["--no-initial-controllers"]
        node.start(settings)

        # Later nodes get its address as a bootstrap server. This does not add it to the quorum.
        self.voters.append(node)
        return node

    def controller_options(self, node):
        """Returns the options with which a tool connects to this controller."""
        path = self.ctx.work_dir / "controller-client.properties"
        settings = inter_node.controller_client(self.authority)
        path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        return "--bootstrap-controller", node.controller, "--command-config", path

    def prepare(self, node):
        super().prepare(node)
        if self.release:
            self._use_older_release(node)

    def _use_older_release(self, node):
        """Runs the node with the jars of `release`, and with settings that it supports."""
        node.jars = older_kafka(self.release)

        # Give the node more than one directory. Several log directories need 3.8, so earlier
        # releases get a separate metadata directory instead.
        if self.release < "3.8":
            node.overrides["metadata.log.dir"] = str(node.work_dir / "metadata")
        elif node.is_controller:
            node.log_dirs.append(node.work_dir / "data-1")

        # SCRAM needs 3.5, so earlier releases store no credential and use PLAIN.
        if self.release < "3.5":
            node.format_options = []
            node.overrides.update(inter_node.WITHOUT_SCRAM)
