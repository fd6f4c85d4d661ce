"""Installs the programs that build the packages."""

import pytest

import build
from harness import COMPAT


@pytest.fixture(scope="session", autouse=True)
def packaging_tools():
    build.need("go")
    with build.locked("packaging-tools"):
        build.run([COMPAT.parent / "packaging/install-tools"])
