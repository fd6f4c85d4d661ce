"""The history checker on a cluster with the faults of faults.py, while replicas are moved and
leaders elected. `soak` runs it for hours.

$CHECKER_SECONDS sets the duration, $CHECKER_SEED repeats the random choices of another run.
The cluster has three dedicated controllers and four brokers.
"""

import os
import random

import pytest

from compat.system.chaos.plan import Plan
from compat.system.chaos.sandbox import Sandbox

SECONDS = int(os.environ.get("CHECKER_SECONDS", "35"))
NODES = 7
# Longer than the session timeout, so that some faults cause a failover.
LONGEST_FAULT_S = 4


@pytest.mark.timeout(3 * SECONDS + 1200)
def test_judged(ctx):
    """Exactly once despite faults of processes, networks, disks and clocks."""
    seed = int(os.environ.get("CHECKER_SEED", random.randrange(1 << 32)))
    print(f"{SECONDS} s, seed {seed}", flush=True)
    sandbox = Sandbox(
        Plan(
            seed,
            SECONDS,
            [ctx.suite.kind] * NODES,
            is_realistic=True,
            longest_fault_s=LONGEST_FAULT_S,
        ),
        ctx.work_dir / "run",
    )
    ctx.processes.append(sandbox)
    report = sandbox.report()
    print(f"{report.faults}, {sum(report.operations.values())} operations", flush=True)
    for name, reason in report.unavailable.items():
        print(f"{name} was not injected: it {reason}", flush=True)
    assert not report.findings, "\n".join(report.findings)
