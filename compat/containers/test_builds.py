"""Builds the Testcontainers programs. This is a separate module, so that it can run before or beside the other container checks.

Skips the Java program, because its build holds the Maven lock that other checks need.
"""

import _programs
import pytest


@pytest.mark.containers
@pytest.mark.ottla
@pytest.mark.timeout(2700)
def test_build_programs():
    """Build the Testcontainers programs."""
    for build in (_programs.rust, _programs.go, _programs.python, _programs.node):
        build()
