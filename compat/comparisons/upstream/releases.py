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
POM = HERE / "pom.xml"
ADAPTER = HERE / "adapter"


@dataclass(frozen=True, eq=False)
class Release:
    """The test jars of one release of Apache Kafka, which a profile of pom.xml lists."""

    profile: str
    version: str
    # The family of tests in each artifact.
    families: dict

    def path(self, part):
        return TARGET / f"upstream-{self.profile}-{part}"

    def class_path(self, peer):
        """Patched classes precede the jars. With `peer`, the nodes remain those of Apache Kafka."""
        servers = [] if peer else [self.path("patched") / "servers"]
        entries = [
            *servers,
            self.path("patched") / "hooks",
            self.path("adapter"),
            self.path("jars") / "*",
        ]
        return ":".join(map(str, entries))

    def install(self):
        """Returns the tests. Each step is repeated only if its inputs have changed."""
        jars = self.path("jars")
        once(jars.name, [POM, VERSIONS], self._download_jars)

        adapter_class_path = java_classes(self.path("adapter").name, ADAPTER, jars)
        java = ["java", *LOW_CPU_OPTIONS, "-cp", adapter_class_path]
        self._patch_classes(java)
        return self._discover_tests(java)

    def _download_jars(self):
        shutil.rmtree(self.path("jars"), ignore_errors=True)
        copy_dependencies(
            POM,
            self.path("jars"),
            f"-P{self.profile}",
            f"-Dkafka.version={self.version}",
            f"-Dprevious.version={PREVIOUS.version}",
        )
        # The adapter must be compiled against the new jars, but its stamp only covers its sources.
        (TARGET / f"{self.path('adapter').name}.stamp").unlink(missing_ok=True)

    def _patch_classes(self, java):
        output_dir = self.path("patched")

        def patch():
            shutil.rmtree(output_dir, ignore_errors=True)
            run([*java, "upstream.Patcher", output_dir])

        once(output_dir.name, [POM, VERSIONS, ADAPTER / "Patcher.java"], patch)

    def _discover_tests(self, java):
        jars = self.path("jars")
        listing = self.path("tests")
        family_by_jar = {
            jars / f"{artifact}-{self.version}-test.jar": family
            for artifact, family in self.families.items()
        }

        def write_listing():
            run([*java, "upstream.Discovery", listing, *family_by_jar.keys()])

        once(listing.name, [POM, VERSIONS, ADAPTER / "Discovery.java", __file__], write_listing)

        tests = []
        for line in listing.read_text().splitlines():
            jar, name = line.split()
            tests.append(Test(name, family_by_jar[jars / jar], self))
        return tests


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
    """Returns a property of the pom VERSIONS. `{*}` matches any XML namespace."""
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
