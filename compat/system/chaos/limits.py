"""Temporary limits on the resources of a running process. The process may end while a limit
applies.
"""

import os
import re
import resource
import uuid
from contextlib import contextmanager, suppress
from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")
CPU_PERIOD_US = 200_000
# Standard input, output and error.
STANDARD_DESCRIPTORS = 3


def missing_controller(controller):
    """Returns why a controller of cgroup v1 cannot be used, or None if it can."""
    if os.access(CGROUPS / controller / "tasks", os.W_OK):
        return None
    return f"requires the {controller} controller of cgroup v1"


def cpu(pid, percent):
    """Limits the process to this percentage of one core."""
    settings = {
        # Few shares, because `nice` has no effect between control groups.
        "cpu.shares": 100,
        "cpu.cfs_period_us": CPU_PERIOD_US,
        "cpu.cfs_quota_us": CPU_PERIOD_US * percent // 100,
    }
    return _cgroup(pid, "cpu", settings)


def disk_writes(pid, path, per_second):
    """Limits the number of writes to the device that has `path`."""
    device = os.stat(path).st_dev
    limit = f"{os.major(device)}:{os.minor(device)} {per_second}"
    return _cgroup(pid, "blkio", {"blkio.throttle.write_iops_device": limit})


def memory(pid):
    """Makes every allocation fail that requires more memory from the kernel."""
    # The kernel ignores a limit of 0.
    return _rlimit(pid, resource.RLIMIT_DATA, 1)


@contextmanager
def memory_group(limit_bytes):
    """Yields a new control group with a memory limit. Its processes must end within the block."""
    group = _current_cgroup(os.getpid(), "memory") / f"ottla-chaos-{uuid.uuid4().hex[:8]}"
    group.mkdir()
    try:
        (group / "memory.limit_in_bytes").write_text(str(limit_bytes))
        yield group
    finally:
        group.rmdir()


def file_descriptors(pid):
    """Makes every call fail that opens a file or a socket."""
    return _rlimit(pid, resource.RLIMIT_NOFILE, STANDARD_DESCRIPTORS)


@contextmanager
def _rlimit(pid, limit, value):
    soft, hard = resource.prlimit(pid, limit)
    resource.prlimit(pid, limit, (value, hard))
    try:
        yield
    finally:
        with suppress(ProcessLookupError):
            resource.prlimit(pid, limit, (soft, hard))


@contextmanager
def _cgroup(pid, controller, settings):
    """Moves the process to a new child of its control group for the duration of the block."""
    parent = _current_cgroup(pid, controller)
    group = parent / f"ottla-chaos-{uuid.uuid4().hex[:8]}"
    group.mkdir()
    try:
        for name, value in settings.items():
            (group / name).write_text(str(value))
        (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        # A group can only be removed when it is empty, and the threads of an ending process cannot
        # be moved.
        while (group / "tasks").read_text():
            with suppress(ProcessLookupError):
                (parent / "cgroup.procs").write_text(str(pid))
        group.rmdir()


def _current_cgroup(pid, controller):
    # Each line has the form "id:controller,controller:/path".
    lines = Path(f"/proc/{pid}/cgroup").read_text()
    match = re.search(rf"[:,]{controller}(?:,[^:]*)?:/(?P<path>.*)", lines)
    return CGROUPS / controller / match["path"]
