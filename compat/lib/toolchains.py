"""Installs the pinned clients and other programs that the tests in compat/ need, mostly below
compat/target/. once() repeats a step only if its input files have changed.

Unless documented otherwise, a function that is named after a client or program returns the command
that runs it. It raises an AssertionError that names what the machine lacks.
"""

import importlib
import os
import shutil
import sys
from functools import cache
from pathlib import Path

from compat.lib.build import (
    copy_dependencies,
    java_classes,
    locked,
    maven_jars,
    need,
    once,
    run,
    rust_program,
)
from compat.lib.jvm import java_command
from compat.lib.paths import COMPARISONS, COMPAT, KAFKA_HOME, ROOT, TARGET

OLDER_VERSIONS = (
    "2.4.1",
    "2.8.2",
    "3.3.2",
    "3.4.1",
    "3.5.2",
    "3.6.2",
    "3.7.2",
    "3.8.1",
    "3.9.1",
    "4.0.1",
    "4.1.1",
    "4.2.0",
)
CLIENTS = COMPARISONS / "clients"
KARAPACE = "3.16.0"


@cache
def rust():
    need("cmake or make", "gcc")
    # Optimizing librdkafka takes longer than all checks that use it.
    environment = {"CFLAGS": "-O0 -g0", "CXXFLAGS": "-O0 -g0"}
    return [
        rust_program(
            "rdkafka-client",
            "ottla-compat-rdkafka",
            CLIENTS / "rust",
            environment,
            # The build of librdkafka cannot continue after an interruption, so it is then cleaned.
            not_resumable=["rdkafka-sys"],
        )
    ]


@cache
def go(package="."):
    need("go")
    program = TARGET / ("go-client" if package == "." else f"{package}-client")
    with locked(program.name):
        # With cgo, gcc would compile parts of Go's standard library.
        run(
            ["go", "build", "-o", program, f"./{package}"],
            cwd=CLIENTS / "go",
            env={"CGO_ENABLED": "0"},
        )
    return [str(program)]


@cache
def java(release=None):
    """Builds the program for the Java clients. It also runs with the clients of the previous
    `release`.
    """
    class_path = java_classes("java-client", CLIENTS / "java")
    if release:
        class_path = f"{older_kafka(release)}/*:{TARGET / 'java-client'}"
    return java_command("-Xmx256m", "-cp", class_path, "Main")


@cache
def java_oldest(release=None):
    """Builds the program for the Java clients of Kafka 2.1. It also runs with the clients of a
    `release` before 4.0.
    """
    here = CLIENTS / "java-oldest"
    shared = [CLIENTS / "java" / f"{name}.java" for name in ("Check", "Steps")]
    jars = maven_jars("kafka-2.1", here / "pom.xml")
    class_path = java_classes("java-oldest-client", here, jars, shared)
    if release:
        class_path = f"{older_kafka(release)}/*:{TARGET / 'java-oldest-client'}"
    return java_command("-Xmx128m", "-cp", class_path, "Oldest")


@cache
def older_kafka(release):
    """Returns the directory with the jars of the broker and the clients of a release such as "3.9".
    Those of 4.3 include Kafka Connect.
    """
    # This release has its own pom, which adds Kafka Connect.
    if release == "4.3":
        return maven_jars("kafka-4.3", COMPARISONS / "tools" / "kafka-4.3.pom.xml")
    version = next(version for version in OLDER_VERSIONS if version.startswith(f"{release}."))
    return maven_jars(
        f"kafka-{version}",
        COMPARISONS / "tools" / "older-kafka.pom.xml",
        f"-Dkafka.version={version}",
    )


@cache
def java_consumer():
    shared = [CLIENTS / "java" / f"{name}.java" for name in ("Check", "Kafka", "Steps")]
    class_path = java_classes("java-consumer-client", CLIENTS / "java-consumer", shared=shared)
    return java_command("-Xmx256m", "-cp", class_path, "ConsumerProtocol")


@cache
def java_transactions(version=None):
    """Builds the program for the clients of Apache Kafka 4.4.0, or of 3.5, which do not support
    KIP-890.
    """
    shared = [CLIENTS / "java" / f"{name}.java" for name in ("Check", "Steps")]
    name = "java-transactions-client"
    jars = KAFKA_HOME / "libs"
    if version == "3.5":
        name = f"{name}-3.5"
        jars = maven_jars("kafka-3.5", COMPARISONS / "streams" / "kafka-3.5.pom.xml")

    class_path = java_classes(name, CLIENTS / "java-transactions", jars, shared)
    return java_command("-Xmx128m", "-cp", class_path, "Transactions")


def python(program):
    """Returns the command for a program of comparisons/clients/python."""
    return [python_interpreter(), str(CLIENTS / "python" / program)]


def python_module(name):
    """Returns the command that runs a module of this repository with the Python clients."""
    return ["env", f"PYTHONPATH={ROOT}", python_interpreter(), "-B", "-m", name]


@cache
def python_interpreter():
    """Returns the interpreter of a virtual environment with the pinned requirements."""
    venv = TARGET / "python-clients"
    requirements = CLIENTS / "python" / "requirements.txt"

    def install():
        shutil.rmtree(venv, ignore_errors=True)
        run([sys.executable, "-m", "venv", venv])
        options = ["--quiet", "--no-compile", "--only-binary", ":all:"]
        run([venv / "bin" / "pip", "install", *options, "-r", requirements])

    once(venv.name, [requirements], install)
    return str(venv / "bin" / "python")


@cache
def karapace():
    """Installs Karapace, which is only in its own repository. $KARAPACE_SRC can name a copy of its
    release; otherwise pip downloads it.
    """
    venv = TARGET / "karapace"
    here = CLIENTS / "karapace"
    source = os.environ.get(
        "KARAPACE_SRC",
        f"https://github.com/Aiven-Open/karapace/archive/refs/tags/{KARAPACE}.tar.gz",
    )

    def install():
        need("micromamba")
        shutil.rmtree(venv, ignore_errors=True)
        # The packages that this release pins have no builds for a current Python.
        run(["micromamba", "create", "-y", "-p", venv, "-c", "conda-forge", "python=3.11", "pip"])
        run([venv / "bin" / "pip", "install", "--quiet", "-r", here / "requirements.txt"])
        run(
            [venv / "bin" / "pip", "install", "--quiet", "--no-deps", source],
            env={"KARAPACE_VERSION": KARAPACE},
        )

    once("karapace", [here / "requirements.txt"], install)
    return [str(venv / "bin" / "python"), "-m", "karapace.karapace_all"]


@cache
def apicurio(*properties):
    """Returns the command for Apicurio Registry with in-memory storage, and with these system
    properties.
    """
    home = TARGET / "apicurio"
    pom = COMPAT / "system" / "console" / "apicurio.pom.xml"

    def install():
        shutil.rmtree(home, ignore_errors=True)
        copy_dependencies(pom, home)
        (archive,) = home.glob("*.tar.gz")
        run(["tar", "-xzf", archive], cwd=home)
        archive.unlink()

    once(home.name, [pom], install)
    return java_command(
        "-Xmx256m", *(f"-D{setting}" for setting in properties), "-jar", *home.glob("*-runner.jar")
    )


@cache
def kafkajs():
    os.environ["NODE_PATH"] = str(node_modules("kafkajs", CLIENTS / "kafkajs"))
    os.environ["KAFKAJS_NO_PARTITIONER_WARNING"] = "1"
    return ["node", str(CLIENTS / "kafkajs" / "client.js")]


@cache
def node_modules(name, directory):
    """Installs the npm packages of the lock file in `directory`, and returns their directory."""
    need("node", "npm")
    home = TARGET / name
    manifests = [directory / "package.json", directory / "package-lock.json"]

    def install():
        shutil.rmtree(home, ignore_errors=True)
        home.mkdir(parents=True)
        for manifest in manifests:
            shutil.copy(manifest, home)
        run(["npm", "ci", "--no-audit", "--no-fund"], cwd=home)

    once(name, manifests, install)
    return home / "node_modules"


@cache
def playwright():
    """Returns the module playwright.sync_api. It is not in ../requirements.txt, because it is large
    and only the browser scenarios use it.
    """
    home = TARGET / "playwright"
    requirements = COMPAT / "system" / "console" / "requirements.txt"

    def install():
        shutil.rmtree(home, ignore_errors=True)
        options = ["--quiet", "--only-binary", ":all:", "--target", home]
        run([sys.executable, "-m", "pip", "install", *options, "-r", requirements])

    once(home.name, [requirements], install)
    sys.path.append(str(home))
    return importlib.import_module("playwright.sync_api")


@cache
def chromium():
    """Installs Chromium from the system's packages, because Playwright's own browsers are in no
    package registry.
    """
    install_if_missing("chromium", lambda: shutil.which("chromium"))
    need("chromium")
    return shutil.which("chromium")


@cache
def kcat():
    """Installs kcat from the system's packages, because it is in no package registry."""
    install_if_missing("kcat", lambda: shutil.which("kcat"))
    need("kcat")
    return ["kcat"]


def prometheus(program):
    """Returns the command for "prometheus" or "promtool"."""
    return _server_program("prometheus", f"usr/bin/{program}")


def nginx():
    return _server_program("nginx", "usr/sbin/nginx")


@cache
def _server_program(package, path):
    """Returns the system's program, or extracts it from the package, whose installation would start
    a server.
    """
    if installed := shutil.which(Path(path).name):
        return [installed]

    home = TARGET / package

    def install():
        need("apt-get", "dpkg-deb")
        shutil.rmtree(home, ignore_errors=True)
        home.mkdir(parents=True)
        if os.geteuid() == 0:
            _update_package_lists()
        run(["apt-get", "download", package], cwd=home)
        run(["dpkg-deb", "--extract", *home.glob("*.deb"), home])

    once(package, [], install)
    return [str(home / path)]


@cache
def fault_injection():
    """Installs the system's packages that compat/system/chaos requires."""
    install_if_missing("nftables", lambda: shutil.which("nft"))
    install_if_missing("libfaketime", libfaketime)
    need("nft", "ip", "tc", "unshare", "nsenter", "mkfs.ext4")
    assert libfaketime(), "not on this machine: libfaketime"


def libfaketime():
    """Returns the path of the library for programs with several threads, or None."""
    return next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)


def install_if_missing(package, find):
    """Installs a system package unless `find()` is true. Does nothing without root or apt-get."""
    if find() or os.geteuid() != 0 or not shutil.which("apt-get"):
        return
    with locked("apt"):
        # Another process may have installed it while this one waited for the lock.
        if not find():
            _update_package_lists()
            run(
                ["apt-get", "install", "-y", "-qq", package],
                env={"DEBIAN_FRONTEND": "noninteractive"},
            )


@cache
def _update_package_lists():
    run(["apt-get", "update", "-qq"])
