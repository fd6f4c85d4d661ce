"""Tries good and bad credentials on Apache Kafka and on $OTTLA_BIN, with generated security
settings.

Ottla must admit no client that Apache Kafka refuses, give it the same permissions, and log each
denial that Kafka's authorizer logs.

Each seed generates the settings of one node with many listeners (security_settings.py). Both
brokers start with them, and the same clients try each listener (credentials.py). The comparison is
repeated after dynamic changes of the settings, and after a restart. A doubtful configuration has a
setting that may prevent the start, so Ottla is allowed to refuse it.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import closing
from pathlib import Path
from random import Random
from typing import NamedTuple

from compat.comparisons.differential.cluster import schemas
from compat.comparisons.differential.codes import (
    AclResource,
    ConfigOperation,
    ConfigResource,
    Error,
    Operation,
    Pattern,
    Permission,
)
from compat.comparisons.differential.credentials import (
    PRINCIPALS,
    SECRET,
    TOPICS,
    Credentials,
    clients,
)
from compat.comparisons.differential.security_settings import JVM_VARIABLES, Generator
from compat.lib.cluster.broker import Broker, BrokerError
from compat.lib.denials import Denials
from compat.lib.harness import eventually
from compat.lib.jvm import java_command
from compat.lib.kafka_codec import Connection
from compat.lib.ports import free_ports

# The variables that only Kafka's start scripts read. The JVM reads the others itself.
SCRIPT_VARIABLES = [name for name in JVM_VARIABLES if "JAVA" not in name]
DENIAL_TIMEOUT_S = 30
# The settings of every node, unless the generated ones replace them.
BASE = {
    "controller.listener.names": "CONTROLLER,CONTROLLER2",
    "inter.broker.listener.name": "PLAINTEXT",
    "num.network.threads": "1",
    "num.io.threads": "2",
    "connection.failed.authentication.delay.ms": "0",
    "log.cleaner.enable": "false",
    "controlled.shutdown.enable": "false",
    "controller.quorum.append.linger.ms": "0",
}


class Node(Broker):
    """A combined node with the generated settings. The listener PLAINTEXT is for the
    administrator.
    """

    def __init__(self, kind, directory, settings):
        super().__init__(kind, directory / kind, None)
        self.settings = settings
        self.env = settings.variables
        self.ports = dict(zip(settings.protocols, free_ports(len(settings.protocols)), strict=True))
        self.schemas = schemas()
        self.marker_count = 0

    def write_properties(self, path=None):
        properties = super().properties()
        for name, protocol in self.settings.protocols.items():
            properties["listeners"] += f",{name}://127.0.0.1:{self.ports[name]}"
            # Both brokers must accept the spaces and the lower case.
            properties["listener.security.protocol.map"] += f" , {name} : {protocol.lower()}"

        properties = properties | BASE | self.settings.properties
        lines = [f"{key}={escape_property(value)}\n" for key, value in properties.items()]
        self.properties_path.write_text("".join(lines))

    def format(self):
        """Formats with Ottla for both kinds, which saves a JVM, and without the generated settings,
        which may be invalid.
        """
        path = self.work_dir / "format.properties"
        super().write_properties(path)
        user = f"SCRAM-SHA-256=[name=alice,password={SECRET}]"
        subprocess.run(
            [
                os.environ["OTTLA_BIN"],
                "format",
                "-t",
                self.cluster_id,
                "--standalone",
                "--add-scram",
                user,
                "-c",
                path,
            ],
            capture_output=True,
            check=True,
        )

    def _command(self):
        if self.kind == "ottla":
            return super()._command()

        options = []
        for name in SCRIPT_VARIABLES:
            options += self.env.get(name, "").split()
        return java_command(
            self.heap,
            *options,
            "-cp",
            f"{self.jars}/*",
            "-Dfile.encoding=UTF-8",
            "-Dkafka.loglevel=INFO",
            "kafka.Kafka",
            self.properties_path,
        )

    def try_start(self):
        """Starts the node. Returns the end of its log if it exits instead."""
        try:
            self.start()
        except BrokerError as error:
            # A node that a signal has ended has not refused its settings.
            if self.process.returncode < 0:
                raise
            return str(error)
        return None

    def call(self, api, version, message):
        with closing(Connection(self.schemas, self.bootstrap)) as connection:
            return connection.call(api, version, message)

    def allow(self, users_by_topic):
        """Allows each user to describe the configs of its topic."""
        creations = [
            {
                "ResourceType": AclResource.TOPIC,
                "ResourceName": topic,
                "ResourcePatternType": Pattern.LITERAL,
                "Principal": f"User:{user}",
                "Host": "*",
                "Operation": Operation.DESCRIBE_CONFIGS,
                "PermissionType": Permission.ALLOW,
            }
            for topic, user in users_by_topic.items()
        ]
        results = self.call("CreateAcls", 3, {"Creations": creations})["Results"]
        assert not any(result["ErrorCode"] for result in results), results

    def try_alter(self, key, value):
        """Sets a dynamic value, and returns whether the node accepts it."""
        resource = {
            "ResourceType": ConfigResource.BROKER,
            "ResourceName": "1",
            "Configs": [{"Name": key, "ConfigOperation": ConfigOperation.SET, "Value": value}],
        }
        response = self.call("IncrementalAlterConfigs", 1, {"Resources": [resource]})
        return response["Responses"][0]["ErrorCode"] == Error.NONE

    def wait_for_changes(self):
        """Waits until the node has applied all earlier changes.

        It creates an ACL as a marker. The node applies the metadata log in order, so the earlier
        changes are in effect once the marker is visible.
        """
        self.marker_count += 1
        topic = f"marker-{self.marker_count}"
        self.allow({topic: "marker"})

        query = {
            "ResourceTypeFilter": AclResource.TOPIC,
            "ResourceNameFilter": topic,
            "PatternTypeFilter": Pattern.LITERAL,
            "Operation": Operation.ANY,
            "PermissionType": Permission.ANY,
        }
        eventually(
            lambda: self.call("DescribeAcls", 3, query)["Resources"],
            "the node applies the ACL",
            interval_s=0.03,
        )

    def restart_from_snapshot(self):
        if self.kind == "kafka":
            # Only the second snapshot from now on is certain to have started after the last change.
            self._wait_for_new_snapshot()
            self._wait_for_new_snapshot()

        self.stop()
        self.start_as_configured()
        self.wait_for_changes()

    def _wait_for_new_snapshot(self):
        def snapshots():
            return set((self.data_dir / "__cluster_metadata-0").glob("*.checkpoint"))

        before = snapshots()
        # The marker is a new record, without which the node would write no further snapshot.
        self.wait_for_changes()
        eventually(lambda: snapshots() - before, "a snapshot")


def escape_property(value):
    """Escapes spaces, backslashes and all but printable ASCII for a Java properties file."""
    text = ""
    for char in value:
        is_plain = " " < char <= "~" and char != "\\"
        text += char if is_plain else f"\\u{ord(char):04x}"
    return text


class Nodes(NamedTuple):
    kafka: Node
    ottla: Node


class Comparison:
    """Compares configurations, and collects the differences of all of them."""

    def __init__(self, credentials, directory):
        self.credentials = credentials
        self.directory = directory
        self.counts = Counter()
        self.differences = []

    def test(self, seed, listeners, is_doubtful=False, restarts=False):
        """Compares one configuration: after the start, after the dynamic changes, and optionally
        after a restart.
        """
        random = Random(seed)
        directory = self.directory / f"seed-{seed}"
        directory.mkdir()

        jaas_path = directory / "jaas.conf"
        generator = Generator(random, self.credentials.dir, jaas_path)
        settings = generator.generate(listeners, is_doubtful)
        jaas_path.write_text(settings.jaas_file, encoding="utf-8")
        if restarts:
            # At a start, Apache Kafka reads the dynamic settings from a snapshot.
            settings.properties["metadata.log.max.snapshot.interval.ms"] = "2000"

        all_clients = self._clients(settings, random)
        nodes = Nodes(Node("kafka", directory, settings), Node("ottla", directory, settings))
        self.counts["configurations"] += 1
        try:
            if not self._start(seed, nodes, settings):
                return
            self._compare(f"seed {seed}", nodes, all_clients)

            self._apply_dynamic_values(seed, nodes, settings)
            self._compare(f"seed {seed} with dynamic values", nodes, all_clients)

            if restarts:
                for node in nodes:
                    node.restart_from_snapshot()
                self._compare(f"seed {seed} after a restart", nodes, all_clients)
        except AssertionError as error:
            self._report("failures", f"seed {seed}: {error}")
        finally:
            for node in nodes:
                node.kill9()

    def _clients(self, settings, random):
        """Returns the clients of all listeners."""
        all_clients = []
        for listener, protocol in settings.protocols.items():
            tokens = self.credentials.tokens if listener in settings.token_listeners else []
            all_clients += clients(listener, protocol, tokens, random)
        return all_clients

    def _start(self, seed, nodes, settings):
        """Starts both nodes and creates the ACLs. Returns whether both nodes run."""
        refusal = nodes.ottla.try_start()
        if refusal:
            # A node that does not start admits no client.
            if settings.doubtful:
                self.counts["refused starts"] += 1
            else:
                self._report("wrongly refused starts", f"seed {seed}: {refusal}")
            return False

        refusal = nodes.kafka.try_start()
        if refusal:
            self._report(
                "starts only with Ottla",
                f"seed {seed}: Ottla starts with {settings.doubtful}, but {refusal}",
            )
            return False

        # The last topic has no principal, and so gets no ACL.
        users_by_topic = dict(zip(TOPICS, PRINCIPALS, strict=False))
        for node in nodes:
            node.allow(users_by_topic)
            node.wait_for_changes()
        return True

    def _apply_dynamic_values(self, seed, nodes, settings):
        for key, value in settings.dynamic:
            # Only values that Apache Kafka has stored can be in the metadata log of a cluster that
            # moves to Ottla.
            if not nodes.kafka.try_alter(key, value):
                continue

            self.counts["dynamic values"] += 1
            if not nodes.ottla.try_alter(key, value):
                self._report(
                    "refused dynamic values", f"seed {seed}: Ottla refuses {key}={value!a}"
                )

        for node in nodes:
            node.wait_for_changes()

    def _compare(self, phase, nodes, all_clients):
        """Tries each client on both nodes, and compares the results and the logged denials."""
        kafka_log = Denials(nodes.kafka)
        ottla_log = Denials(nodes.ottla)
        # Skip the denials of earlier phases.
        kafka_log.new()
        ottla_log.new()

        for client in all_clients:
            expected = self._attempt(client, nodes.kafka)
            actual = self._attempt(client, nodes.ottla)
            self.counts["admitted" if expected else "refused"] += 1
            if actual != expected:
                kind = kind_of_difference(expected, actual)
                self._report(kind, f"{phase}: {client!a}: Apache Kafka {expected}, Ottla {actual}")

        # Ottla escapes control characters in its log, so such denials cannot be compared.
        denials = {denial for denial in kafka_log.new() if has_printable_principal(denial)}
        self.counts["kinds of denials"] += len(denials)
        # After a difference, denials are expected to be missing, so waiting is pointless.
        timeout_s = 0 if self.differences else DENIAL_TIMEOUT_S
        for denial in ottla_log.missing(denials, timeout_s):
            self._report("unlogged denials", f"{phase}: {denial!a}")

    def _attempt(self, client, node):
        return client.attempt(node.ports[client.listener], node.schemas, self.credentials)

    def _report(self, kind, text):
        self.counts[kind] += 1
        self.differences.append(f"{kind}: {text}")
        print(self.differences[-1])


def kind_of_difference(kafka_result, ottla_result):
    if not kafka_result:
        return "admitted only by Ottla"
    if not ottla_result:
        return "admitted only by Apache Kafka"
    return "other permissions"


def has_printable_principal(denial):
    principal = denial[0]
    return all(char >= " " for char in principal)


def parse_options():
    parser = argparse.ArgumentParser(
        prog="just admission",
        description=__doc__,
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    parser.add_argument(
        "--seed",
        type=int,
        default=1,
        help="seed of the first configuration; the others use the following numbers",
    )
    parser.add_argument("--configs", type=int, default=40, help="number of configurations")
    parser.add_argument(
        "--doubtful",
        type=int,
        default=200,
        help="number of further configurations, each with a setting that may prevent the start",
    )
    parser.add_argument("--listeners", type=int, default=16, help="listeners of each configuration")
    options = parser.parse_args()

    binary = os.environ.get("OTTLA_BIN", "")
    if not os.access(binary, os.X_OK):
        parser.error(f"OTTLA_BIN: {binary} is not an executable file")
    return options


def main():
    options = parse_options()
    # On SIGTERM, stop the nodes.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.stdout.reconfigure(line_buffering=True)

    directory = Path(tempfile.mkdtemp(prefix="admission-"))
    with closing(Credentials(directory)) as credentials:
        comparison = Comparison(credentials, directory)
        for index in range(options.configs + options.doubtful):
            seed = options.seed + index
            is_doubtful = index >= options.configs
            differences_before = len(comparison.differences)
            comparison.test(seed, options.listeners, is_doubtful, restarts=not is_doubtful)

            progress = ", ".join(f"{count} {name}" for name, count in comparison.counts.items())
            print(f"seed {seed}: {progress}")
            if len(comparison.differences) == differences_before:
                shutil.rmtree(directory / f"seed-{seed}")

    if comparison.differences:
        print(f"The files and logs of the seeds with differences are in {directory}")
        return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
