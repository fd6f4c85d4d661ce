"""A cluster that grows node by node, with brokers and controllers of both Apache Kafka and
Ottla.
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
        """Starts a controller that is not a voter yet, and returns it when it responds. Requires
        voters in the log.
        """
        self.is_dynamic = True
        node = self.add(role, node_id, kind)
        node.format_options = ["--no-initial-controllers"]
        node.start(settings)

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
        node.jars = older_kafka(self.release)

        # Several log directories need 3.8.
        if self.release < "3.8":
            node.overrides["metadata.log.dir"] = str(node.work_dir / "metadata")
        elif node.is_controller:
            node.log_dirs.append(node.work_dir / "data-1")

        # SCRAM needs 3.5.
        if self.release < "3.5":
            node.format_options = []
            node.overrides.update(inter_node.WITHOUT_SCRAM)
