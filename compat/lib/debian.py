"""A minimal Debian, installed by debootstrap and kept below compat/target/. Requires root."""

import os
import shutil

from compat.lib.build import need, once, run
from compat.lib.harness import expect
from compat.lib.paths import TARGET
from compat.lib.toolchains import install_if_missing


def debian_archive(ctx):
    """Returns a tar archive of the root file system."""
    archive = TARGET / "debian-bookworm.tar"

    def bootstrap():
        need("debootstrap")
        expect(os.geteuid() == 0, "debootstrap requires root")

        root = ctx.work_dir / "debian"
        run(["debootstrap", "--variant=minbase", "bookworm", root])

        unused = (
            "var/cache/apt/*",
            "var/lib/apt/lists/*",
            "usr/share/doc/*",
            "usr/share/locale/*",
            "usr/share/man/*",
        )
        run(["tar", "-cf", archive, "-C", root, *(f"--exclude=./{path}" for path in unused), "."])
        shutil.rmtree(root)

    install_if_missing("debootstrap", lambda: shutil.which("debootstrap"))
    once("debian-bookworm", [], bootstrap)
    return archive
