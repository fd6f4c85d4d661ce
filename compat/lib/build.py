"""Builds and installs programs below compat/target/. A build is repeated only if its inputs have
changed.
"""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from compat.lib.jvm import LOW_CPU_OPTIONS, SYSTEM_PROPERTIES, clip
from compat.lib.paths import KAFKA_HOME, TARGET

# Compiled third-party crates of the Rust clients, shared by all clones of the repository.
CARGO_CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "ottla-compat"


def need(*programs):
    """Fails unless all programs are installed. An argument such as "cmake or make" accepts both."""
    missing = [p for p in programs if not any(shutil.which(name) for name in p.split(" or "))]
    assert not missing, f"not on this machine: {', '.join(missing)}"


@contextmanager
def locked(name, directory=TARGET):
    """Lock for one build or download, shared by all processes. Not reentrant."""
    directory.mkdir(parents=True, exist_ok=True)
    with open(directory / f"{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield lock


def once(name, inputs, build):
    """Runs `build` unless it has already succeeded with the same content of the files `inputs`. A
    stamp file stores their hash.
    """
    stamp = TARGET / f"{name}.stamp"
    digest = hashlib.sha256(b"".join(Path(p).read_bytes() for p in inputs)).hexdigest()
    with locked(name):
        if stamp.exists() and stamp.read_text() == digest:
            return

        # If the build fails halfway, the stamp must not match the earlier inputs either.
        stamp.unlink(missing_ok=True)
        print(f"Preparing {name}", file=sys.stderr, flush=True)
        build()
        stamp.write_text(digest)


def old_java_command(heap, *rest):
    """Like `java_command`, with Java 17. On current JVMs, SASL fails in Kafka before 3.9.1."""
    prefix = TARGET / "java-17"

    def install():
        need("micromamba")
        run(["micromamba", "create", "-y", "-p", prefix, "-c", "conda-forge", "openjdk=17"])

    once(prefix.name, [], install)
    return [str(prefix / "bin" / "java"), heap, *LOW_CPU_OPTIONS, *SYSTEM_PROPERTIES, *rest]


def java_classes(name, source_dir, jars=KAFKA_HOME / "libs", shared=()):
    """Returns the class path of the Java program in `source_dir`: its classes and the jars, by
    default Apache Kafka's. `shared` contains additional source files.
    """
    need("javac", "java")
    classes = TARGET / name
    sources = sorted([*source_dir.glob("*.java"), *shared])

    def build():
        shutil.rmtree(classes, ignore_errors=True)
        run(
            [
                "javac",
                *(f"-J{option}" for option in LOW_CPU_OPTIONS),
                "-proc:none",
                "-Xlint:all,-classfile,-serial,-path,-try",
                "-Werror",
                "-cp",
                f"{jars}/*",
                "-d",
                classes,
                *sources,
            ]
        )

    once(name, sources, build)
    return f"{jars}/*:{classes}"


def rust_program(name, package, package_dir, env=None, not_resumable=()):
    """Builds the program `name` of a Cargo package and returns its path. Reuses the compiled
    dependencies in CARGO_CACHE. `not_resumable` lists the dependencies that cannot continue an
    interrupted build.
    """
    need("cargo")
    program = TARGET / name
    target = CARGO_CACHE / name
    env = {"CARGO_TARGET_DIR": str(target), **(env or {})}

    def build():
        program.unlink(missing_ok=True)
        # This file exists during a build, so finding it means that the last one did not finish.
        incomplete = CARGO_CACHE / f"{name}.incomplete"
        with locked(name, CARGO_CACHE) as lock:
            # Always clean the package: Cargo compares modification times, so it could reuse the
            # program of another clone.
            outdated = [package, *(not_resumable if incomplete.exists() else ())]

            incomplete.touch()
            run(
                ["cargo", "clean", "--locked", *(f"--package={crate}" for crate in outdated)],
                cwd=package_dir,
                env=env,
            )

            # Child processes that outlive this one keep the lock.
            run(["cargo", "build", "--locked"], cwd=package_dir, env=env, pass_fds=[lock.fileno()])
            incomplete.unlink()
            shutil.copy(target / "debug" / name, program)

    sources = sorted(package_dir.glob("*.rs"))
    once(name, [package_dir / "Cargo.toml", package_dir / "Cargo.lock", *sources], build)
    return str(program)


def maven_jars(name, pom, *options):
    """Returns a directory with the jars of a pom and their dependencies."""
    jars = TARGET / name

    def fetch():
        shutil.rmtree(jars, ignore_errors=True)
        copy_dependencies(pom, jars, *options)

    once(name, [pom], fetch)
    return jars


def copy_dependencies(pom, directory, *options):
    need("mvn")
    # Maven 3.8 does not lock its local repository.
    with locked("maven"):
        run(
            [
                "mvn",
                "-q",
                "-B",
                "-f",
                pom,
                "dependency:copy-dependencies",
                f"-DoutputDirectory={directory}",
                "-DincludeScope=runtime",
                *options,
            ]
        )


def run(command, cwd=None, env=None, pass_fds=()):
    """Runs a command, and fails with its output unless it succeeds."""
    done = subprocess.run(
        [str(part) for part in command],
        cwd=cwd,
        env={**os.environ, **(env or {})},
        capture_output=True,
        text=True,
        stdin=subprocess.DEVNULL,
        pass_fds=pass_fds,
        check=False,
    )
    assert done.returncode == 0, (
        f"{' '.join(map(str, command))} ended with"
        f" {done.returncode}\n{clip(done.stdout)}\n{clip(done.stderr)}"
    )
