"""The recipes of the release workflow in their order, from $OTTLA_BIN. Requires root, just and
micromamba.
"""

import json
import os
import re
import shutil
import urllib.request
from pathlib import Path

import pytest

from compat.lib import build
from compat.lib.harness import expect_eq, expect_in
from compat.lib.paths import ROOT, TARGET
from compat.lib.ports import free_ports
from compat.lib.toolchains import install_if_missing
from compat.packaging.containers import docker
from compat.system.tiered import stores

pytestmark = [pytest.mark.containers, pytest.mark.ottla, pytest.mark.timeout(2700)]
WORKFLOWS = ROOT / ".github/workflows"


@pytest.fixture(scope="module")
def path():
    """Returns a PATH with actionlint, Helm and cosign."""
    build.need("micromamba")
    tools = TARGET / "release-tools"
    programs = ["actionlint", "shellcheck", "kubernetes-helm", "cosign=3.0"]
    build.once(
        tools.name,
        [Path(__file__)],
        lambda: build.run(
            ["micromamba", "create", "-y", "-p", tools, "-c", "conda-forge", *programs]
        ),
    )
    return f"{os.environ['PATH']}:{tools}/bin"


def test_workflows(ctx, path):
    ctx.sh("actionlint", *WORKFLOWS.glob("*.yml"), cwd=ROOT, env={"PATH": path})
    scripts = [
        "build",
        "chart",
        "images",
        "install-tools",
        "install.sh",
        "publish",
        "round-trip",
        "try",
        "rpm/pre",
        "rpm/post",
        "rpm/preun",
    ]
    ctx.sh("shellcheck", *scripts, cwd=ROOT / "packaging", env={"PATH": path})


def test_recipes(ctx, path):
    """The files of a release are built and pushed to a registry, from which the image and the chart
    can be used.
    """
    build.need("just")
    docker.start_daemon(ctx)
    docker.import_base(ctx)
    (port,) = free_ports(1)
    registry = f"localhost:{port}/example"
    # test_targets.py covers `just binaries`, and test_qualify.py `just qualify`.
    packages, ran = ctx.work_dir / "packages", ["binaries", "qualify", "package-test"]
    env = {"PATH": path, "PACKAGES": str(packages), "DOCKER_BUILDKIT": "0", "COSIGN_PASSWORD": ""}
    # The workflow signs with its identity and a public transparency log instead.
    ctx.sh("cosign", "generate-key-pair", env=env)
    signing = [
        "--key",
        ctx.work_dir / "cosign.key",
        "--use-signing-config=false",
        "--tlog-upload=false",
    ]
    verifying = ["--key", "cosign.pub", "--insecure-ignore-tlog"]

    def just(recipe, *arguments, rc=0):
        ran.append(recipe)
        return ctx.sh("just", recipe, *arguments, cwd=ROOT, env=env, timeout=600, rc=rc)

    version = ctx.sh(os.environ["OTTLA_BIN"], "--version").out.split()[1]
    just("package", "--binary", os.environ["OTTLA_BIN"])
    mounts = {ROOT: "/src", packages: "/packages", shutil.which("just"): "/usr/bin/just"}
    ctx.sh(
        "docker",
        "run",
        "--rm",
        *(f"--volume={host}:{inner}:ro" for host, inner in mounts.items()),
        "--workdir=/src",
        "--env=PACKAGES=/packages",
        docker.BASE,
        "just",
        "package-test",
        timeout=200,
    )
    just("images", "--network=host", "--build-arg", f"BASE={docker.BASE}")
    just("chart", registry)
    just("checksums", "v99.0.0", rc=2)
    just("checksums", f"v{version}")
    just("sign", *signing)
    for file, rc in (("SHA256SUMS", 0), ("install.sh", 1)):
        ctx.sh(
            "cosign",
            "verify-blob",
            *verifying,
            "--bundle",
            packages / "SHA256SUMS.sigstore.json",
            packages / file,
            env=env,
            rc=rc,
        )
    expect_eq(
        set(re.findall(r"run:.* just ([\w-]+)", (WORKFLOWS / "release.yml").read_text())),
        set(ran),
        "the recipes of the workflow",
    )

    install_if_missing("docker-registry", lambda: shutil.which("docker-registry"))
    config = {
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": str(ctx.work_dir / "registry")}},
        "http": {"addr": f"127.0.0.1:{port}"},
    }
    (ctx.work_dir / "registry.yml").write_text(json.dumps(config))
    stores.Server(ctx, port, "docker-registry", "serve", ctx.work_dir / "registry.yml")
    expect_in("does not use the image", just("publish", f"{registry}-other", rc=1).err)
    just("publish", registry, *signing)
    images = [f"{registry}/ottla:{version}{suffix}" for suffix in ("", "-tools", "-strimzi")]
    ctx.sh("cosign", "verify", *verifying, *images, f"{registry}/charts/ottla:{version}", env=env)
    for image in images:
        expect_labels_and_licenses(ctx, image, version)
    with urllib.request.urlopen(f"http://localhost:{port}/v2/example/ottla/tags/list") as response:
        assert {version, f"{version}-tools", f"{version}-strimzi"} < set(
            json.load(response)["tags"]
        )
    expect_in(
        version,
        ctx.sh(
            "docker", "run", "--rm", "--pull=always", f"{registry}/ottla:{version}", "--version"
        ).out,
    )
    manifests = ctx.sh(
        "helm",
        "template",
        "--plain-http",
        f"oci://{registry}/charts/ottla",
        "--version",
        version,
        env=env,
    )
    expect_in(f"{registry}/ottla:{version}", manifests.out)


def expect_labels_and_licenses(ctx, image, version):
    container = ctx.sh("docker", "create", image).out.strip()
    try:
        labels = json.loads(
            ctx.sh("docker", "inspect", "--format={{json .Config.Labels}}", container).out
        )
        assert {
            f"org.opencontainers.image.{name}"
            for name in ("title", "description", "licenses", "revision")
        } < set(labels)
        assert labels["org.opencontainers.image.version"] == version
        for file in (
            "doc/ottla/LICENSE",
            "doc/ottla/THIRD-PARTY-LICENSES",
            "common-licenses/LGPL-2.1",
        ):
            ctx.sh("docker", "cp", f"{container}:/usr/share/{file}", ".")
    finally:
        ctx.sh("docker", "rm", "--volumes", container)
