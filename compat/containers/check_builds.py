"""Builds the Testcontainers programs. This is a separate module, so that it can run before or beside the other container checks.

The program for Java is missing, because its build would hold the Maven lock, for which other checks wait.
"""

import _programs
from harness import check


@check("containers: build the Testcontainers programs", tags=("containers", "ottla"), own_broker=True, timeout_s=900)
def build_programs(_ctx):
    for build in (_programs.rust, _programs.go, _programs.python, _programs.node):
        build()
