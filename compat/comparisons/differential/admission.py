"""Tries good and bad credentials on Apache Kafka and on $OTTLA_BIN, with generated security
settings.

Ottla must admit no client that Apache Kafka refuses, give it the same permissions, and log each
denial that Kafka's authorizer logs.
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

from compat.comparisons.differential.cluster import schemas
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

TOPIC, BROKER = 2, 4
LITERAL, ALLOW, DESCRIBE_CONFIGS = 3, 3, 10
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
        self.markers = 0

    def write_properties(self, path=None):
        own = super().properties()
        own["listeners"] += "".join(
            f",{name}://127.0.0.1:{port}" for name, port in self.ports.items()
        )
        own["listener.security.protocol.map"] += "".join(
            f" , {name} : {protocol.lower()}" for name, protocol in self.settings.protocols.items()
        )

        def escape(value):
            return "".join(
                char if " " < char <= "~" and char != "\\" else f"\\u{ord(char):04x}"
                for char in value
            )

        self.properties_path.write_text(
            "".join(
                f"{key}={escape(value)}\n"
                for key, value in (own | BASE | self.settings.properties).items()
            )
        )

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
        options = " ".join(self.env.get(name, "") for name in JVM_VARIABLES[2:-1]).split()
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

    def refusal(self):
        """Starts the node. Returns the end of its log if it exits instead."""
        try:
            self.start()
        except BrokerError as error:
            if self.process.returncode < 0:
                raise
            return str(error)
        return None

    def call(self, api, version, message):
        with closing(Connection(self.schemas, self.bootstrap)) as connection:
            return connection.call(api, version, message)

    def allow(self, grants):
        creations = [
            {
                "ResourceType": TOPIC,
                "ResourceName": topic,
                "ResourcePatternType": LITERAL,
                "Principal": f"User:{user}",
                "Host": "*",
                "Operation": DESCRIBE_CONFIGS,
                "PermissionType": ALLOW,
            }
            for topic, user in grants
        ]
        results = self.call("CreateAcls", 3, {"Creations": creations})["Results"]
        assert not any(result["ErrorCode"] for result in results), results

    def alter(self, key, value):
        """Returns whether the node accepts the dynamic value."""
        resource = {
            "ResourceType": BROKER,
            "ResourceName": "1",
            "Configs": [{"Name": key, "ConfigOperation": 0, "Value": value}],
        }
        return (
            self.call("IncrementalAlterConfigs", 1, {"Resources": [resource]})["Responses"][0][
                "ErrorCode"
            ]
            == 0
        )

    def settle(self):
        """Waits until the node has applied all earlier changes, which precede a new ACL in the
        metadata log.
        """
        self.markers += 1
        topic = f"marker-{self.markers}"
        self.allow([(topic, "marker")])
        query = {
            "ResourceTypeFilter": TOPIC,
            "ResourceNameFilter": topic,
            "PatternTypeFilter": LITERAL,
            "Operation": 1,
            "PermissionType": 1,
        }
        eventually(
            lambda: self.call("DescribeAcls", 3, query)["Resources"],
            "the node applies the ACL",
            interval_s=0.03,
        )

    def restart_from_snapshot(self):
        def snapshots():
            return set((self.data_dir / "__cluster_metadata-0").glob("*.checkpoint"))

        # Only the second snapshot from now on is certain to have started after the last change.
        for _ in range(2 if self.kind == "kafka" else 0):
            before = snapshots()
            self.settle()
            eventually(lambda known=before: snapshots() - known, "a snapshot")
        self.stop()
        self.start_as_configured()
        self.settle()


class Comparison:
    def __init__(self, credentials, directory):
        self.credentials, self.directory = credentials, directory
        self.counts, self.differences = Counter(), []

    def test(self, seed, listeners, is_doubtful=False, restarts=False):
        """Compares one configuration: after the start, after the dynamic changes, and optionally
        after a restart.
        """
        random = Random(seed)
        directory = self.directory / f"seed-{seed}"
        directory.mkdir()
        settings = Generator(random, self.credentials.dir, directory / "jaas.conf").generate(
            listeners, is_doubtful
        )
        (directory / "jaas.conf").write_text(settings.jaas_file, encoding="utf-8")
        if restarts:
            # At a start, Apache Kafka reads the dynamic settings from a snapshot.
            settings.properties["metadata.log.max.snapshot.interval.ms"] = "2000"

        attempts = []
        for name, protocol in settings.protocols.items():
            attempts += clients(
                name,
                protocol,
                self.credentials.tokens if name in settings.token_listeners else [],
                random,
            )

        nodes = [Node(kind, directory, settings) for kind in ("kafka", "ottla")]
        self.counts["configurations"] += 1
        try:
            if not self._start(seed, nodes, settings):
                return
            self._compare(f"seed {seed}", nodes, attempts)

            # Only values that Apache Kafka has stored can be in the metadata log of a cluster that
            # moves to Ottla.
            for key, value in settings.dynamic:
                if nodes[0].alter(key, value):
                    self.counts["dynamic values"] += 1
                    if not nodes[1].alter(key, value):
                        self._report(
                            "refused dynamic values", f"seed {seed}: Ottla refuses {key}={value!a}"
                        )
            for node in nodes:
                node.settle()
            self._compare(f"seed {seed} with dynamic values", nodes, attempts)

            if restarts:
                for node in nodes:
                    node.restart_from_snapshot()
                self._compare(f"seed {seed} after a restart", nodes, attempts)
        except AssertionError as error:
            self._report("failures", f"seed {seed}: {error}")
        finally:
            for node in nodes:
                node.kill9()

    def _start(self, seed, nodes, settings):
        """Returns whether both nodes run."""
        kafka, ottla = nodes
        if refusal := ottla.refusal():
            # A node that does not start admits no client.
            if settings.doubtful:
                self.counts["refused starts"] += 1
            else:
                self._report("wrongly refused starts", f"seed {seed}: {refusal}")
            return False
        if refusal := kafka.refusal():
            self._report(
                "starts only with Ottla",
                f"seed {seed}: Ottla starts with {settings.doubtful}, but {refusal}",
            )
            return False

        for node in nodes:
            node.allow(zip(TOPICS, PRINCIPALS, strict=False))
            node.settle()
        return True

    def _compare(self, phase, nodes, attempts):
        logs = [Denials(node) for node in nodes]
        for log in logs:
            log.new()

        for client in attempts:
            expected, actual = (
                client.attempt(node.ports[client.listener], node.schemas, self.credentials)
                for node in nodes
            )
            self.counts["admitted" if expected else "refused"] += 1
            if actual != expected:
                kind = (
                    "admitted only by Ottla"
                    if not expected
                    else "other permissions"
                    if actual
                    else "admitted only by Apache Kafka"
                )
                self._report(kind, f"{phase}: {client!a}: Apache Kafka {expected}, Ottla {actual}")

        # Ottla escapes control characters in its log.
        denials = {denial for denial in logs[0].new() if min(denial[0]) >= " "}
        self.counts["kinds of denials"] += len(denials)
        for denial in logs[1].missing(denials, 0 if self.differences else 30):
            self._report("unlogged denials", f"{phase}: {denial!a}")

    def _report(self, kind, text):
        self.counts[kind] += 1
        self.differences.append(f"{kind}: {text}")
        print(self.differences[-1])


def main():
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
    if not os.access(binary := os.environ.get("OTTLA_BIN", ""), os.X_OK):
        parser.error(f"OTTLA_BIN: {binary} is not an executable file")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.stdout.reconfigure(line_buffering=True)

    directory = Path(tempfile.mkdtemp(prefix="admission-"))
    with closing(Credentials(directory)) as credentials:
        comparison = Comparison(credentials, directory)
        for index in range(options.configs + options.doubtful):
            seed = options.seed + index
            known = len(comparison.differences)
            comparison.test(
                seed,
                options.listeners,
                is_doubtful=index >= options.configs,
                restarts=index < options.configs,
            )
            print(
                f"seed {seed}: "
                + ", ".join(f"{count} {name}" for name, count in comparison.counts.items())
            )
            if len(comparison.differences) == known:
                shutil.rmtree(directory / f"seed-{seed}")

    if comparison.differences:
        print(f"The files and logs of the seeds with differences are in {directory}")
        return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
