"""A broker on a system whose calls behave differently: an older kernel, a seccomp filter, or a
limit on threads. strace changes the results of the calls. Requires root.
"""

import contextlib
import shutil
import subprocess

import pytest

from compat.lib import toolchains
from compat.lib.batches import batch
from compat.lib.build import need
from compat.lib.harness import eventually, expect, expect_eq
from compat.system.disks.raw_client import Client, Rejected, now_ms

pytestmark = [pytest.mark.ci, pytest.mark.ottla]

PARTITION = ("orders", 0)
BATCHES = 50


@contextlib.contextmanager
def injected(broker, calls, result, *filters):
    """Replaces the result of these system calls. Fails if the broker has made none of them."""
    toolchains.install_if_missing("strace", lambda: shutil.which("strace"))
    need("strace")

    trace = broker.work_dir / "trace"
    options = [f"--trace={calls}", f"--inject={calls}:{result}", f"--output={trace}"]
    command = ["strace", "--follow-forks", f"--attach={broker.pid}", *options, *filters]
    messages = broker.work_dir / "strace.log"
    with messages.open("w") as stderr, subprocess.Popen(command, stderr=stderr) as strace:
        try:
            eventually(lambda: "attached" in messages.read_text(), "strace has attached")
            yield
        finally:
            strace.terminate()

    expect("INJECTED" in trace.read_text(), f"the broker has not called {calls}")


def broker_with_records(ctx, first_timestamp):
    """Returns a broker that has to read its files, because it was restarted."""
    broker = ctx.new_broker()
    with Client(broker) as client:
        client.create_topic(PARTITION[0])
        for offset in range(BATCHES):
            client.produce(PARTITION, batch([bytes(1000)], timestamp=first_timestamp + offset))

    broker.restart()
    with Client(broker) as client:
        client.fetch(PARTITION, 0)
    return broker


@pytest.mark.parametrize("result", ["retval=0", "error=EPERM"], ids=["linux-5.10", "seccomp"])
def test_reads_without_preadv2(ctx, result):
    first_timestamp = now_ms()
    broker = broker_with_records(ctx, first_timestamp)

    with injected(broker, "preadv2", result), Client(broker) as client:
        for offset in range(BATCHES):
            expect_eq(client.offset_at(PARTITION, first_timestamp + offset), offset, "the offset")
            expect_eq(len(client.fetch(PARTITION, offset).batches), BATCHES - offset, "batches")

    expect_eq(broker.stop(), 0, "the exit code")
    log = broker.log_text()
    expect("WARN ottla_storage" not in log, f"a warning about intact files:\n{log}")


def test_a_failed_read_is_logged(ctx):
    broker = broker_with_records(ctx, now_ms())
    segment = f"--trace-path={broker.partition_dir(*PARTITION)}/{0:020}.log"

    with injected(broker, "preadv2,pread64", "error=EACCES", segment), Client(broker) as client:
        client.wait_s = 0
        with pytest.raises(Rejected):
            client.fetch(PARTITION, BATCHES // 2)

    eventually(lambda: "Permission denied" in broker.log_text(), "the log names the cause")


def test_new_partitions_without_new_threads(ctx):
    broker = ctx.new_broker(log_dirs=2)

    with injected(broker, "clone,clone3", "error=EAGAIN"), Client(broker) as client:
        client.create_topic(PARTITION[0], replicas=[(1,)] * 50)
        eventually(
            lambda: sum(len(list(path.glob("orders-*"))) for path in broker.log_dirs) == 50,
            "the logs are created",
        )

    with Client(broker) as client:
        expect_eq(client.produce(PARTITION, batch([b"x"], timestamp=now_ms())), 0, "the offset")
    expect("panicked" not in broker.log_text(), f"a panic:\n{broker.log_text()}")
