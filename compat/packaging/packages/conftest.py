"""Installs the programs that build the packages."""

import pytest

from compat.lib import build
from compat.lib.paths import ROOT


@pytest.fixture(scope="session", autouse=True)
def packaging_tools():
    build.need("go")
    with build.locked("packaging-tools"):
        build.run([ROOT / "packaging/install-tools"])
