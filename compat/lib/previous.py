"""The previous version of Ottla: the latest tag `v*` before this commit. Requires the history of
the repository.
"""

import os
import shutil
import subprocess
from functools import cache

from compat.lib import build
from compat.lib.paths import COMPAT, ROOT, TARGET

# Stands for the previous version until there is a tag: the first commit with the Helm chart and its
# checks.
BEFORE_FIRST_TAG = "6c811d04"


@cache
def source():
    """Returns the directory with the source."""
    described = subprocess.run(
        ["git", "describe", "--tags", "--abbrev=0", "--match=v*", "HEAD^"],
        cwd=COMPAT,
        capture_output=True,
        text=True,
        check=False,
    )
    revision = described.stdout.strip() or BEFORE_FIRST_TAG
    directory = TARGET / f"ottla-{revision}"

    def extract():
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
        script = 'git archive "$0" | tar -x -C "$1"'
        build.run(["bash", "-o", "pipefail", "-c", script, revision, directory], cwd=ROOT)

    build.once(directory.name, [], extract)
    return directory


@cache
def binary():
    """Returns $OTTLA_PREVIOUS_BIN, or else a debug build."""
    if "OTTLA_PREVIOUS_BIN" in os.environ:
        return os.path.abspath(os.environ["OTTLA_PREVIOUS_BIN"])

    target = source() / "target"
    with build.locked("previous"):
        build.run(
            ["cargo", "build", "--locked", "--bin", "ottla"],
            cwd=source(),
            env={
                "CARGO_TARGET_DIR": str(target),
                "CARGO_PROFILE_DEV_DEBUG": "0",
                "CARGO_INCREMENTAL": "0",
            },
        )
    return str(target / "debug/ottla")
