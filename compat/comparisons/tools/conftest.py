"""Fixtures of several modules in this directory."""

import pytest

from compat.comparisons.tools.stopped import Stopped


@pytest.fixture(scope="module")
def stopped(module_ctx):
    return Stopped(module_ctx)
