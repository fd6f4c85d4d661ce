"""Producers, transactional copiers and readers on a broker that is killed at random. All responses
that they received must be consistent with a single log.

The clients and the checker are in `tests/checker`. $CHECKER_SECONDS sets the duration of the long
run, $CHECKER_SEED repeats the random choices of another run. If a violation is found, the history
stays in the check's directory, and `ottla-checker judge FILE` evaluates it again.
"""

import os
import random

import pytest

from compat.lib import history

SECONDS = int(os.environ.get("CHECKER_SECONDS", "120"))
LIFE_S = (1.0, 5.0)
# Minimum number of operations. It is far below what a slow machine achieves, and makes a run
# without any operations fail.
LEAST = {
    "send ok": 50,
    "transactional send ok": 50,
    "commit ok": 20,
    "abort ok": 2,
    "commit failed": 1,
    "poll ok": 100,
    "read of offsets ok": 100,
    "commit of offsets outside of transactions ok": 10,
}
# Rules that are violated if transaction markers are never written (first set), or if the high
# watermark is lower after a restart (second set).
OF_FORGOTTEN_MARKERS = {"Hanging", "Lost", "Torn", "Aborted", "OffsetBack", "Copy"}
OF_LOWER_LIMITS = {"WatermarkBack", "BeyondStable"}


@pytest.mark.parametrize(
    "seconds",
    [pytest.param(40, id="short", marks=pytest.mark.ci), pytest.param(SECONDS, id="long")],
)
@pytest.mark.timeout(3 * SECONDS + 720)
def test_killed_at_random(ctx, seconds):
    """Exactly once despite kill -9 at random times."""
    broker = ctx.new_broker(history.SETTINGS)
    seed = int(os.environ.get("CHECKER_SEED", random.randrange(1 << 32)))
    run = history.run(broker, ctx.work_dir / "run", seconds, seed, LIFE_S)
    print(
        f"{seconds} s, seed {seed}: {run.kills} kills, {sum(run.counts.values())} operations",
        flush=True,
    )
    known = ctx.peer and not run.is_clean and kafkas_own(set(run.rules), broker)
    if known:
        print(f"Apache Kafka's own, and the run proves nothing: {known}", flush=True)
        return
    assert run.is_clean, f"the clients were told what is not true: {run.text}"
    assert run.kills >= 2, run.text
    idle = {
        name: run.counts.get(name, 0)
        for name, least in LEAST.items()
        if run.counts.get(name, 0) < least
    }
    assert not idle, f"hardly anything was done: {idle}\n{run.text}"


def kafkas_own(rules, broker):
    """Returns the violated rules that Apache Kafka 4.3.1 is known to violate. Returns nothing if
    others are violated as well.
    """
    # KIP-207: a leader starts with the high watermark from its checkpoint, which is seconds old.
    if rules <= OF_LOWER_LIMITS and "WatermarkBack" in rules:
        return "the high watermark went back at a restart"
    # If a coordinator loads before the node knows the leaders, it assumes that the partitions of a
    # decided transaction were deleted, and never writes their markers. Consumers with
    # read_committed can then never read the records after it.
    logs = (log.read_text(errors="replace") for log in broker.work_dir.glob("broker-*.log"))
    if rules <= OF_FORGOTTEN_MARKERS | OF_LOWER_LIMITS and any(
        "Couldn't find leader endpoint for partitions" in log for log in logs
    ):
        return "a decided transaction is left hanging, as the log says"
    return None
