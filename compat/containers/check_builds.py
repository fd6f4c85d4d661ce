"""Builds the Testcontainers programs. This is a separate module, so that it can run before or beside the other container checks.

Skips the Java program, because its build holds the Maven lock that other checks need.
"""

import _programs
from harness import check


@check("containers: build the Testcontainers programs", tags=("containers", "ottla"), own_broker=True, timeout_s=900)
def build_programs(_ctx):
    for build in (_programs.rust, _programs.go, _programs.python, _programs.node):
        build()
