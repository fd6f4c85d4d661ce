"""`ottla test-cluster`, and the packages for test suites in packaging/test-brokers: each is built, installed, and runs the tests of its example."""

import json
import os
import shutil
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import toolchains
from build import locked, maven_jars, need
from harness import check, expect, expect_eq, expect_in
from jvm import COMPAT

PACKAGES = COMPAT.parent / "packaging" / "test-brokers"


def build_package(ctx, language, *options):
    return ctx.sh(sys.executable, PACKAGES / "build", language, os.environ["OTTLA_BIN"], "--out", ctx.work_dir, *options).lines[-1]


@check("testing: test-cluster removes its data when its input closes or a signal arrives", tags=["ottla"], own_broker=True)
def cleanup(ctx):
    command, log = [os.environ["OTTLA_BIN"], "test-cluster", "--nodes", "3"], ctx.work_dir / "test-cluster.log"
    for end in (lambda process: process.stdin.close(), lambda process: process.send_signal(signal.SIGTERM)):
        with log.open("w") as errors, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors) as process:
            line = process.stdout.readline()
            expect(line, "the cluster did not start", log.read_text())
            started = json.loads(line)
            expect_eq(len(started["bootstrap_servers"].split(",")), 3, "number of bootstrap servers")
            expect(Path(started["data_dir"], "node-3").is_dir(), "the log directory of broker 3 does not exist")
            end(process)
            expect_eq(process.wait(), 0, "exit code")
            expect(not Path(started["data_dir"]).exists(), "the data directory still exists")


@check("testing: the Python example passes with the wheel", tags=["ottla"], own_broker=True, timeout_s=600)
def python(ctx):
    interpreter, site = toolchains.python_interpreter(), ctx.work_dir / "site"
    ctx.sh(interpreter, "-m", "pip", "install", "--no-index", "--target", site, build_package(ctx, "python"))
    environment = {"PYTHONPATH": str(site)}
    expect_in("ottla ", ctx.sh(site / "bin" / "ottla", "--version", env=environment).out, "version")
    ctx.sh(interpreter, "-m", "pytest", "-p", "no:cacheprovider", "--strict-markers", PACKAGES / "python" / "example", env=environment)


@check("testing: the Node.js example passes with the npm package", tags=["ottla"], own_broker=True, timeout_s=600)
def node(ctx):
    # Makes KafkaJS available through NODE_PATH.
    toolchains.kafkajs()
    project = shutil.copytree(PACKAGES / "node" / "example", ctx.work_dir / "example")
    ctx.sh("npm", "install", "--offline", "--no-audit", "--prefix", project, "--cache", ctx.work_dir / "npm-cache", build_package(ctx, "node"))
    ctx.sh("node", "--test", "orders.test.js", cwd=project)


@check("testing: the Go example passes with the module", tags=["ottla"], own_broker=True, timeout_s=600)
def go(ctx):
    need("go")
    ctx.sh("go", "test", "-count=1", "-vet=off", "-timeout=3m", cwd=PACKAGES / "go" / "example", env={"CGO_ENABLED": "0"}, timeout=180)


@check("testing: the JUnit and Spring Boot examples pass with the jar and Maven", tags=["ottla"], own_broker=True, timeout_s=600)
def java(ctx):
    need("mvn")
    project = shutil.copytree(PACKAGES / "java" / "example", ctx.work_dir / "example")
    jar = build_package(ctx, "java", "--junit-jars", maven_jars("testing-junit", PACKAGES / "java" / "pom.xml"))
    quick_jvm = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
    maven = partial(ctx.sh, "mvn", "-B", env={"MAVEN_OPTS": quick_jvm}, timeout=180)
    with locked("maven"):
        maven("install:install-file", f"-Dfile={jar}", "-DgroupId=ottla", "-DartifactId=ottla-testing", "-Dversion=local", "-Dpackaging=jar")
        result = maven("test", f"-DargLine={quick_jvm}", cwd=project)
    expect_in("Tests run: 4, Failures: 0, Errors: 0, Skipped: 0", result.out, result)
