"""Compiles the Testcontainers program for Rust. It has its own module, so that it can run before or beside the other container checks."""

import _programs
from harness import check


@check("containers: compile the Testcontainers program for Rust", tags=("containers", "ottla"), own_broker=True, timeout_s=900)
def compile_rust(_ctx):
    _programs.rust()
