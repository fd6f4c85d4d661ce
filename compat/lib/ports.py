"""Assigns ports to processes started by checks."""

import os
import random
import socket
from pathlib import Path

FIRST_PORT = 10_000
LINUX_FIRST_EPHEMERAL_PORT = 32768

_assigned_ports = set()


def _first_ephemeral_port():
    """Returns the first port of the range that the system uses for outgoing connections."""
    try:
        return int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    except OSError:
        return LINUX_FIRST_EPHEMERAL_PORT


def _ports_of_this_worker():
    """Each worker of pytest-xdist ("gw0", "gw1", ...) takes every Nth port, so that no two workers
    choose the same one.
    """
    worker_index = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    worker_count = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))

    # The ports end where those for outgoing connections begin. If that is below 20,000, they
    # overlap, so that enough ports remain.
    end = max(_first_ephemeral_port(), 2 * FIRST_PORT)
    return range(FIRST_PORT + worker_index, end, worker_count)


_CANDIDATES = _ports_of_this_worker()


def free_ports(count):
    """Free ports that this run has not used yet and that the system does not assign to outgoing
    connections. Otherwise, while a broker is down, a client's connection could occupy the broker's
    port.
    """
    ports = []
    while len(ports) < count:
        port = random.choice(_CANDIDATES)
        if port not in _assigned_ports and is_free(port):
            _assigned_ports.add(port)
            ports.append(port)
    return ports


def is_free(port):
    with socket.socket() as sock:
        try:
            sock.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
