"""Builds the Testcontainers programs. This is a separate module, so that it can run before or
beside the other container checks.

Skips the Java program, because its build holds the Maven lock that other checks need.
"""

import pytest

from compat.packaging.containers import programs


@pytest.mark.containers
@pytest.mark.ottla
@pytest.mark.timeout(2700)
def test_build_programs():
    """Build the Testcontainers programs."""
    for build in (programs.rust, programs.go, programs.python, programs.node):
        build()
