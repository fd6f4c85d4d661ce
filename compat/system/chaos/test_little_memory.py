"""A broker in a control group with little memory. Requires root."""

import os
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from random import Random

import pytest

from compat.system.chaos import limits

UNAVAILABLE = limits.missing_controller("memory")
pytestmark = [pytest.mark.ottla, pytest.mark.skipif(bool(UNAVAILABLE), reason=str(UNAVAILABLE))]

KIB = 1 << 10
MIB = 1 << 20
CONNECTIONS = 150
REQUESTS_PER_CONNECTION = 8
SIZES_BYTES = [100 * KIB, 300 * KIB, 450 * KIB, 900 * KIB, 3 * MIB, 7 * MIB]
ZEROS = memoryview(bytes(8 * MIB))


def produce_prefix(records_bytes):
    """Returns a Produce request of version 7 for one partition, up to the start of its records."""
    header = struct.pack(">hhih", 0, 7, 1, -1)
    body = struct.pack(">hhiih1siii", -1, 1, 1000, 1, 1, b"t", 1, 0, records_bytes)
    return struct.pack(">i", len(header) + len(body) + records_bytes) + header + body


def send_large_requests(port, seed):
    """Pauses within each request, so that many are incomplete. Returns the number of responses."""
    random = Random(seed)
    responses = 0

    # The broker may close connections while its memory for requests is used up.
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
        for _ in range(REQUESTS_PER_CONNECTION):
            half = ZEROS[: (random.choice(SIZES_BYTES) + random.randrange(50 * KIB)) // 2]
            connection.sendall(produce_prefix(2 * len(half)))
            connection.sendall(half)
            time.sleep(0.05)
            connection.sendall(half)
            responses += bool(connection.recv(4096))
    return responses


def test_burst_of_large_requests(ctx):
    """The allocator must not keep the freed buffers, or the kernel kills the broker."""
    broker = ctx.new_broker()

    with limits.memory_group(128 * MIB) as group:
        broker.program = ctx.work_dir / "limited"
        broker.program.write_text(
            f'#!/bin/sh\necho $$ >{group}/cgroup.procs\nexec {os.environ["OTTLA_BIN"]} "$@"\n'
        )
        broker.program.chmod(0o755)

        try:
            broker.restart()
            with ThreadPoolExecutor(CONNECTIONS) as pool:
                ports = [broker.port] * CONNECTIONS
                responses = sum(pool.map(send_large_requests, ports, range(CONNECTIONS)))

            assert broker.running(), "the broker has run out of memory"
            assert responses >= CONNECTIONS
        finally:
            broker.kill9()
