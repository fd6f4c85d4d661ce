"""`ottla test-cluster`, and the packages for test suites in packaging/test-brokers: each is built,
installed, and runs the tests of its example.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from compat.lib import toolchains
from compat.lib.build import locked, maven_jars, need
from compat.lib.harness import expect, expect_in
from compat.lib.paths import ROOT

pytestmark = pytest.mark.ottla

PACKAGES = ROOT / "packaging" / "test-brokers"


def build_package(ctx, language, *options):
    return ctx.sh(
        sys.executable,
        PACKAGES / "build",
        language,
        os.environ["OTTLA_BIN"],
        "--out",
        ctx.work_dir,
        *options,
    ).lines[-1]


@pytest.mark.ci
def test_cleanup(ctx):
    """test-cluster removes its data when its input closes or a signal arrives."""
    command, log = (
        [os.environ["OTTLA_BIN"], "test-cluster", "--nodes", "3"],
        ctx.work_dir / "test-cluster.log",
    )
    for end in (
        lambda process: process.stdin.close(),
        lambda process: process.send_signal(signal.SIGTERM),
    ):
        with (
            log.open("w") as errors,
            subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors
            ) as process,
        ):
            line = process.stdout.readline()
            expect(line, "the cluster did not start", log.read_text())
            started = json.loads(line)
            assert len(started["bootstrap_servers"].split(",")) == 3, "number of bootstrap servers"
            assert Path(started["data_dir"], "node-3").is_dir(), (
                "the log directory of broker 3 does not exist"
            )
            end(process)
            assert process.wait() == 0, "exit code"
            assert not Path(started["data_dir"]).exists(), "the data directory still exists"


@pytest.mark.timeout(1800)
def test_python(ctx):
    """The Python example passes with the wheel."""
    interpreter, site = toolchains.python_interpreter(), ctx.work_dir / "site"
    ctx.sh(
        interpreter,
        "-m",
        "pip",
        "install",
        "--no-index",
        "--target",
        site,
        build_package(ctx, "python"),
    )
    environment = {"PYTHONPATH": str(site)}
    expect_in("ottla ", ctx.sh(site / "bin" / "ottla", "--version", env=environment).out, "version")
    ctx.sh(
        interpreter,
        "-m",
        "pytest",
        "-p",
        "no:cacheprovider",
        "--strict-markers",
        PACKAGES / "python" / "example",
        env=environment,
    )


@pytest.mark.ci
@pytest.mark.timeout(1800)
def test_node(ctx):
    """The Node.js example passes with the npm package."""
    # Makes KafkaJS available through NODE_PATH.
    toolchains.kafkajs()
    project = shutil.copytree(PACKAGES / "node" / "example", ctx.work_dir / "example")
    ctx.sh(
        "npm",
        "install",
        "--offline",
        "--no-audit",
        "--prefix",
        project,
        "--cache",
        ctx.work_dir / "npm-cache",
        build_package(ctx, "node"),
    )
    ctx.sh("node", "--test", "orders.test.js", cwd=project)


@pytest.mark.timeout(1800)
def test_go(ctx):
    """The Go example passes with the module."""
    need("go")
    ctx.sh(
        "go",
        "test",
        "-count=1",
        "-vet=off",
        "-timeout=3m",
        cwd=PACKAGES / "go" / "example",
        env={"CGO_ENABLED": "0"},
        timeout=180,
    )


@pytest.mark.timeout(1800)
def test_java(ctx):
    """The JUnit and Spring Boot examples pass with the jar and Maven."""
    need("mvn")
    project = shutil.copytree(PACKAGES / "java" / "example", ctx.work_dir / "example")
    jar = build_package(
        ctx, "java", "--junit-jars", maven_jars("testing-junit", PACKAGES / "java" / "pom.xml")
    )
    quick_jvm = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
    maven = partial(ctx.sh, "mvn", "-B", env={"MAVEN_OPTS": quick_jvm}, timeout=180)
    with locked("maven"):
        maven(
            "install:install-file",
            f"-Dfile={jar}",
            "-DgroupId=ottla",
            "-DartifactId=ottla-testing",
            "-Dversion=local",
            "-Dpackaging=jar",
        )
        result = maven("test", f"-DargLine={quick_jvm}", cwd=project)
    expect_in("Tests run: 4, Failures: 0, Errors: 0, Skipped: 0", result.out, result)
