"""Debug builds of packaging/build, and their packages. Each build takes about 15 minutes of CPU
time.
"""

import json
import os
import re
import tarfile
import zipfile

import pytest

from compat.lib.paths import ROOT

pytestmark = [
    pytest.mark.containers,
    pytest.mark.ottla,
    pytest.mark.slow,
    pytest.mark.timeout(7200),
]
PACKAGING = ROOT / "packaging"


def build_binary(ctx, target):
    directory = ROOT / "target"
    ctx.sh(PACKAGING / "build", target, "--target-dir", directory, timeout=5400)
    return directory / target / "debug/ottla"


def test_old_glibc(ctx):
    """The binary for Linux needs nothing but glibc 2.26."""
    binary = build_binary(ctx, f"{os.uname().machine}-unknown-linux-gnu")
    versions = re.findall(
        r"Name: (\w+)\.(\d+)", ctx.sh("readelf", "--version-info", binary, env={"LC_ALL": "C"}).out
    )
    assert {library for library, _ in versions} == {"GLIBC_2"}
    assert max(int(minor) for _, minor in versions) <= 26
    # Zig has its own versions of these functions, which would replace those that glibc selects for
    # the processor.
    imported = set(re.findall(r" U (\w+)", ctx.sh("nm", "--dynamic", binary).out))
    assert {"memcpy", "memmove", "memset", "memcmp"} <= imported
    assert ".symtab" in ctx.sh("readelf", "--sections", binary).out, "stack traces need the symbols"
    ctx.sh(binary, "--version")


@pytest.mark.parametrize(
    ("machine", "apple_name", "node_name"),
    [("aarch64", "arm64", "arm64"), ("x86_64", "x86_64", "x64")],
)
def test_macos(ctx, machine, apple_name, node_name):
    """The binary for macOS links, and its packages have the names that the installers look for. The
    binary does not run here.
    """
    binary = build_binary(ctx, f"{machine}-apple-darwin")
    ctx.sh(
        PACKAGING / "release",
        "--binary",
        os.environ["OTTLA_BIN"],
        binary,
        "--out",
        ".",
        timeout=600,
    )
    uname = f'uname() {{ [ "$1" = -s ] && echo Darwin || echo {apple_name}; }}'
    installed = ctx.sh("bash", "-c", f"{uname}; . ./install.sh --prefix prefix --from .", rc=1)
    assert "the binary does not run on this system; it needs macOS" in installed.err

    wheel, npm, jar = (
        ctx.work_dir
        / ctx.sh(PACKAGING / "test-brokers/build", language, binary, timeout=600).lines[-1]
        for language in ("python", "node", "java")
    )
    assert wheel.name.endswith(f"-macosx_13_0_{apple_name}.whl")
    with tarfile.open(npm) as archive:
        manifest = json.load(archive.extractfile("package/package.json"))
    assert (manifest["os"], manifest["cpu"]) == (["darwin"], [node_name])
    with zipfile.ZipFile(jar) as archive:
        assert f"ottla/testing/MacOSX-{machine}/ottla" in archive.namelist()


def test_training_load(ctx):
    """The training load of profile-guided optimization completes. Otherwise, only a release would
    run it.
    """
    ctx.sh(PACKAGING / "train", os.environ["OTTLA_BIN"], timeout=3600)
