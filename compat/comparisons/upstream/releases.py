"""Installs the test jars of Apache Kafka, builds the adapter for them, and finds their integration
tests.
"""

import shutil
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from compat.lib.build import copy_dependencies, java_classes, once, run
from compat.lib.jvm import LOW_CPU_OPTIONS
from compat.lib.paths import LIB, TARGET

HERE = Path(__file__).resolve().parent
VERSIONS = LIB / "kafka-home.pom.xml"


@dataclass(frozen=True, eq=False)
class Release:
    """One class path, which is a profile of pom.xml."""

    profile: str
    version: str
    # The family of tests in each artifact.
    families: dict

    def path(self, part):
        return TARGET / f"upstream-{self.profile}-{part}"

    def class_path(self, peer):
        """Patched classes precede the jars. With `peer`, the nodes remain those of Apache Kafka."""
        servers = [] if peer else [self.path("patched") / "servers"]
        return ":".join(
            map(
                str,
                [
                    *servers,
                    self.path("patched") / "hooks",
                    self.path("adapter"),
                    self.path("jars") / "*",
                ],
            )
        )

    def install(self):
        """Returns the tests. Each step is repeated only if its inputs have changed."""
        jars, patched, listing = self.path("jars"), self.path("patched"), self.path("tests")
        poms, adapter = [HERE / "pom.xml", VERSIONS], HERE / "adapter"

        def fetch():
            shutil.rmtree(jars, ignore_errors=True)
            copy_dependencies(
                poms[0],
                jars,
                f"-P{self.profile}",
                f"-Dkafka.version={self.version}",
                f"-Dprevious.version={PREVIOUS.version}",
            )
            (TARGET / f"{self.path('adapter').name}.stamp").unlink(missing_ok=True)

        def patch():
            shutil.rmtree(patched, ignore_errors=True)
            run([*java, "upstream.Patcher", patched])

        once(jars.name, poms, fetch)
        java = [
            "java",
            *LOW_CPU_OPTIONS,
            "-cp",
            java_classes(self.path("adapter").name, adapter, jars),
        ]
        once(patched.name, [*poms, adapter / "Patcher.java"], patch)
        family_of = {
            str(jars / f"{artifact}-{self.version}-test.jar"): family
            for artifact, family in self.families.items()
        }
        once(
            listing.name,
            [*poms, adapter / "Discovery.java", __file__],
            lambda: run([*java, "upstream.Discovery", listing, *family_of]),
        )
        return [
            Test(name, family_of[str(jars / jar)], self)
            for jar, name in map(str.split, listing.read_text().splitlines())
        ]


@dataclass(frozen=True)
class Test:
    """A test method, named `package.Class#method`. It has one run for each set of parameters."""

    name: str
    family: str
    release: Release

    @property
    def class_name(self):
        return self.name.partition("#")[0]


def version(name):
    return ElementTree.parse(VERSIONS).findtext(f"{{*}}properties/{{*}}{name}")


REFERENCE = Release(
    "reference",
    version("kafka.version"),
    {
        "kafka_2.13": "core",
        "kafka-server": "server",
        "kafka-storage": "storage",
        "kafka-tools": "tools",
        "connect-runtime": "Connect",
    },
)
# These artifacts were not available for the reference release.
PREVIOUS = Release(
    "previous",
    version("mirror.version"),
    {
        "kafka-clients-integration-tests": "clients",
        "connect-file": "file connectors",
        "connect-mirror": "MirrorMaker 2",
        "kafka-streams-integration-tests": "Streams",
        "kafka-test-common-runtime": "test kit",
    },
)
