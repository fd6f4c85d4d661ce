"""The Dockerfile's build from the source. It is a release build, which takes about half an hour of
CPU time.
"""

import os
import shutil
from pathlib import Path

import pytest

from compat.lib.harness import eventually, expect_eq
from compat.lib.paths import ROOT
from compat.packaging.containers import docker

pytestmark = [
    pytest.mark.containers,
    pytest.mark.ottla,
    pytest.mark.slow,
    pytest.mark.timeout(7200),
]
BUILDER, IMAGE = "ottla-compat-builder", "ottla-compat:source"
# Replaces the image `rust` with the toolchain of this machine, and with the crates that Cargo has
# downloaded.
BUILDER_FILE = f"""
FROM {docker.BASE}
RUN apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev make
COPY toolchain /usr/local
ENV CARGO_HOME=/cargo CARGO_NET_OFFLINE=true
COPY registry $CARGO_HOME/registry
"""


def test_source_build(ctx):
    docker.start_daemon(ctx)
    docker.import_base(ctx)
    ctx.sh("cargo", "fetch", "--locked", cwd=ROOT, timeout=600)
    sysroot, context = (
        Path(ctx.sh("rustc", "--print=sysroot", cwd=ROOT).out.strip()),
        ctx.work_dir / "builder",
    )
    for part in ("bin", "lib"):
        shutil.copytree(sysroot / part, context / "toolchain" / part)
    for part in ("index", "cache"):
        shutil.copytree(
            Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo")) / "registry" / part,
            context / "registry" / part,
        )
    (context / "Dockerfile").write_text(BUILDER_FILE)
    build, env = ("docker", "build", "--network=host", "--force-rm"), {"DOCKER_BUILDKIT": "0"}
    ctx.sh(*build, "-t", BUILDER, context, env=env, timeout=600)
    ctx.sh(
        *build,
        "-t",
        IMAGE,
        "-f",
        "docker/Dockerfile",
        "--build-arg",
        f"BASE={docker.BASE}",
        "--build-arg",
        f"BUILDER={BUILDER}",
        ".",
        cwd=ROOT,
        env=env,
        timeout=5400,
    )
    container = ctx.sh("docker", "run", "--detach", "--rm", IMAGE).out.strip()
    try:
        ottla = ("docker", "exec", container, "/ottla")
        eventually(lambda: ctx.sh(*ottla, "ready", "--container"), "the broker is ready", 60)
        ctx.sh(*ottla, "topic", "create", "greetings")
        ctx.sh(*ottla, "produce", "greetings", "hello")
        expect_eq(ctx.sh(*ottla, "consume", "greetings", "--exit").out, "hello\n")
    finally:
        ctx.sh("docker", "stop", container)
