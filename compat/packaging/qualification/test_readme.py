"""The commands at the top of the README in a fresh Debian, as an ordinary user and without network
access. Only the programs that the README names are installed. Requires root.
"""

import os
import shutil
from pathlib import Path

import pytest

from compat.lib.build import run
from compat.lib.debian import debian_archive
from compat.lib.paths import ROOT
from compat.packaging.packages.machine import machine

pytestmark = [pytest.mark.containers, pytest.mark.ottla, pytest.mark.timeout(3600)]
# Git is needed for the clone.
PREREQUISITES = "gcc g++ make git"
USER = "developer"


def new_root(ctx):
    """Returns a root file system with the prerequisites and the user."""
    root = ctx.work_dir / "root"
    root.mkdir()
    run(["tar", "--numeric-owner", "-xf", debian_archive(ctx), "-C", root])

    shutil.copy("/etc/resolv.conf", root / "etc")
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n")
    setup = f"apt-get update && apt-get install --yes {PREREQUISITES} && useradd -m {USER}"
    run(["chroot", root, "sh", "-c", setup])
    return root


def add_rust(ctx, root):
    """Copies the toolchain and the downloaded crates of this machine, in place of rustup."""
    sysroot = Path(ctx.sh("rustc", "--print=sysroot", cwd=ROOT).out.strip())
    for part in ("bin", "lib"):
        shutil.copytree(sysroot / part, root / "usr" / part, dirs_exist_ok=True)

    ctx.sh("cargo", "fetch", "--locked", cwd=ROOT, timeout=600)
    registry = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo")) / "registry"
    for part in ("index", "cache"):
        shutil.copytree(registry / part, root / "home" / USER / ".cargo/registry" / part)


def test_both_commands(ctx):
    root = new_root(ctx)
    add_rust(ctx, root)
    run(["git", "clone", "--no-hardlinks", ROOT, root / "home" / USER / "ottla"])
    run(["chroot", root, "chown", "-R", f"{USER}:", f"/home/{USER}"])

    with machine(ctx, ROOT / "packaging", disk=root) as debian:
        # The script runs `cargo run`, and writes and reads a record.
        for command in (".ci/cargo-run", "cargo test"):
            script = f"cd ottla; CARGO_NET_OFFLINE=true {command}"
            ctx.sh(*debian.command(script, USER), timeout=1200)
