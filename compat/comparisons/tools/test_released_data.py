"""The log directories of each released version, from tests/golden/releases. An archive also has
what clients have read from that version.

`test_this_version` leaves such an archive in its directory, if the checks run with `--keep`.
"""

import os
import tarfile

import pytest

from compat.comparisons.tools.test_takeover import AUTHORIZER, SETTINGS, Swap, finish_transaction
from compat.lib.paths import ROOT

pytestmark = pytest.mark.ottla
RELEASES = ROOT / "tests/golden/releases"
FACTS = "facts.txt"
INT32_MAX = 2**31 - 1
NEVER_EXPIRES = {
    "log.retention.ms": -1,
    "offsets.retention.minutes": INT32_MAX,
}


def new_node(ctx, name):
    """Defaults are not compared, because later versions have more configuration keys."""
    settings = SETTINGS | AUTHORIZER | NEVER_EXPIRES
    broker = ctx.new_broker(settings, log_dirs=2, name=name, start=False)
    return Swap(ctx, broker, with_defaults=False)


def expect_same_data(ctx, archive):
    node = new_node(ctx, "restored")
    directory = node.broker.work_dir
    with tarfile.open(archive) as files:
        files.extractall(directory)

    node.broker.start()
    assert node.see() == (directory / FACTS).read_text().splitlines()
    node.write("more", 1)
    assert node.see()


@pytest.mark.ci
@pytest.mark.parametrize("version", ["0.1.0"])
def test_released_version(ctx, version):
    expect_same_data(ctx, RELEASES / f"{version}.tar.gz")


def test_this_version(ctx):
    node = new_node(ctx, "original")
    broker = node.broker.start()
    node.write("seed")
    node.write("seed-security")
    # An open transaction would expire.
    finish_transaction(node)
    node.write("more", 0)

    (broker.work_dir / FACTS).write_text("\n".join(node.see()) + "\n")
    broker.stop()

    version = ctx.sh(os.environ["OTTLA_BIN"], "--version").out.split()[1]
    archive = ctx.work_dir / f"{version}.tar.gz"
    names = [FACTS, *(directory.name for directory in broker.log_dirs)]
    ctx.sh("tar", "--owner=0", "--group=0", "-czSf", archive, "-C", broker.work_dir, *names)
    expect_same_data(ctx, archive)
