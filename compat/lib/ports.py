"""Assigns ports to processes started by checks."""

import os
import random
import socket
from pathlib import Path

FIRST_PORT = 10_000


def first_of_clients():
    """Returns the first port of the range that the system uses for outgoing connections."""
    try:
        return int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    except OSError:
        # The default of Linux.
        return 32768


# Each worker of pytest-xdist ("gw0", "gw1", ...) takes every Nth port, so that no two workers
# choose the same one. The ports end where those for outgoing connections begin. If that is below
# 20,000, they overlap, so that enough ports remain.
_worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
_mine = range(FIRST_PORT + _worker, max(first_of_clients(), 2 * FIRST_PORT), _workers)
_given = set()


def free_ports(count):
    """Free ports that this run has not used yet and that the system does not assign to outgoing
    connections. Otherwise, while a broker is down, a client's connection could occupy the broker's
    port.
    """
    ports = []
    while len(ports) < count:
        port = random.choice(_mine)
        if port not in _given and is_free(port):
            _given.add(port)
            ports.append(port)
    return ports


def is_free(port):
    with socket.socket() as sock:
        try:
            sock.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
