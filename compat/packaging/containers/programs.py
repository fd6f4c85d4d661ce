"""Builds the programs that use the Kafka modules of Testcontainers. Each function returns the
command of its program.
"""

import shutil
import sys
from pathlib import Path

from compat.lib.build import java_classes, locked, maven_jars, need, once, run, rust_program
from compat.lib.jvm import java_command
from compat.lib.paths import TARGET

HERE = Path(__file__).resolve().parent
ENVIRONMENT = {
    # Ryuk removes containers after a test, but its image would have to be pulled.
    "TESTCONTAINERS_RYUK_DISABLED": "true",
    "TESTCONTAINERS_CHECKS_DISABLE": "true",
    # If the checks themselves run in a container, the modules would pull an image to find the
    # address of the host.
    "TESTCONTAINERS_HOST_OVERRIDE": "localhost",
    "TESTCONTAINERS_CONNECTION_MODE": "docker_host",
    "NODE_PATH": str(TARGET / "testcontainers-node" / "node_modules"),
}


def java_jars():
    return maven_jars("testcontainers-jars", HERE / "java" / "pom.xml")


def java():
    return java_command(
        "-Xmx256m",
        "-cp",
        java_classes("testcontainers-java", HERE / "java", java_jars()),
        "FirstRecord",
    )


def python():
    venv, requirements = TARGET / "testcontainers-python", HERE / "python" / "requirements.txt"

    def install():
        run([sys.executable, "-m", "venv", "--clear", venv])
        run(
            [
                venv / "bin" / "pip",
                "install",
                "--quiet",
                "--no-compile",
                "--only-binary",
                ":all:",
                "-r",
                requirements,
            ]
        )

    once(venv.name, [requirements], install)
    return [venv / "bin" / "python", HERE / "python" / "first_record.py"]


def node():
    need("node", "npm")
    home = TARGET / "testcontainers-node"
    manifests = [HERE / "node" / name for name in ("package.json", "package-lock.json")]

    def install():
        home.mkdir(exist_ok=True)
        for manifest in manifests:
            shutil.copy(manifest, home)
        run(["npm", "ci", "--no-audit", "--no-fund", "--ignore-scripts"], cwd=home)

    once(home.name, manifests, install)
    return ["node", HERE / "node" / "first_record.js"]


def go():
    need("go")
    program = TARGET / "testcontainers-go"
    # With the same versions and flags as compat/comparisons/clients/go, the two programs share the
    # compiled client. GOGC makes the compiler faster.
    with locked(program.name):
        run(
            ["go", "build", "-ldflags=-s -w", "-o", program, "."],
            cwd=HERE / "go",
            env={"CGO_ENABLED": "0", "GOGC": "800"},
        )
    return [program]


def rust():
    return [rust_program("first-record", "ottla-compat-testcontainers", HERE / "rust")]
