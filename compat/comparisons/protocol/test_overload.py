"""Memory and latency of the broker while thousands of connections attack it.

docs/operating/request-limits.md lists the limits. $OVERLOAD_FACTOR multiplies the number of
malformed requests and of short connections.
"""

import os
import random
import resource
import socket
import ssl
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from compat.comparisons.protocol.bombs import BOMBS
from compat.comparisons.protocol.canary import Canary, Memory, broker_cpu_s, produce
from compat.lib.cluster.broker import serves
from compat.lib.harness import eventually, expect
from compat.lib.paths import ROOT
from compat.lib.ports import free_ports

pytestmark = pytest.mark.ottla

FACTOR = int(os.environ.get("OVERLOAD_FACTOR", "1"))
CONNECTIONS = 200
MALFORMED = 20_000 * FACTOR
SHORT = 5_000 * FACTOR
PER_SECOND = 1_000
HANDSHAKES = 2_000
INCOMPLETE = 2_000
IDLE, IDLE_TLS = 10_000, 1_000
# Connections may use at least a third of the open file limit (decision 38).
OPEN_FILES_PART = 3
IDLE_KIB, IDLE_TLS_KIB = 20, 60
THREADS = 16
ANNOUNCED_BYTES = 100 << 20
KEY_STORE = ROOT / "tests/golden/tls/ec256.p12"
API_VERSIONS = struct.pack(">ihhih", 10, 18, 0, 1, -1)


def _connect(port, number=0):
    """Opens a connection. The source address depends on `number`, because one address has too few
    ports for all connections.
    """
    return socket.create_connection(("127.0.0.1", port), 60, (f"127.0.0.{2 + number % 200}", 0))


def _paced(count):
    """Yields the numbers below `count`, at most PER_SECOND in a second."""
    for number in range(count):
        if number % 100 == 0:
            time.sleep(100 / PER_SECOND)
        yield number


def _wait_until_closed(sockets):
    for sock in sockets:
        try:
            while sock.recv(1 << 16):
                pass
        except ConnectionResetError:
            pass
        sock.close()


def _malformed(dice):
    """Returns an invalid size, random bytes, or a valid header with a random body."""
    body = dice.randbytes(dice.randrange(200))
    kind = dice.randrange(4)
    if kind == 0:
        return (
            struct.pack(">i", dice.choice([-1, -(1 << 31), (1 << 31) - 1, ANNOUNCED_BYTES + 1]))
            + body
        )
    if kind > 1:
        body = struct.pack(">hhih", dice.randrange(93), dice.randrange(14), 1, -1) + body
    return struct.pack(">i", len(body)) + body


def _send_malformed(port, count):
    dice = random.Random(7)
    for _ in range(0, count, CONNECTIONS):
        sockets = [_connect(port, number) for number in range(CONNECTIONS)]
        for sock in sockets:
            # The broker may already have closed the connection.
            with suppress(OSError):
                sock.sendall(_malformed(dice))
                sock.shutdown(socket.SHUT_WR)
        _wait_until_closed(sockets)


def _send_incomplete(port, count):
    """Announces large requests and sends 1 KiB of each, half of them after a complete request.
    Waits until the broker has closed all connections.
    """
    sockets = [_connect(port, number) for number in range(count)]
    for number, sock in enumerate(sockets):
        complete = API_VERSIONS if number % 2 else b""
        sock.sendall(complete + struct.pack(">i", ANNOUNCED_BYTES) + bytes(1024))
    _wait_until_closed(sockets)


def _open_idle(port, count, tls=None):
    """Opens connections that send one request each. Returns them when the broker has answered."""

    def open_one(number):
        sock = _connect(port, number)
        sock = tls.wrap_socket(sock) if tls else sock
        sock.sendall(API_VERSIONS)
        assert sock.recv(1 << 16), "the broker closed an idle connection"
        return sock

    with ThreadPoolExecutor(THREADS) as pool:
        return [*pool.map(open_one, range(count))]


def _tls():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def _tls_canary(ctx):
    """Returns a canary, and the port of the TLS listener of its broker."""
    (port,) = free_ports(1)
    broker = ctx.new_broker(start=False)
    broker.start(
        {
            "listeners": f"PLAINTEXT://{broker.bootstrap},SSL://127.0.0.1:{port},CONTROLLER://{broker.controller}",
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT",
            "ssl.keystore.type": "PKCS12",
            "ssl.keystore.location": KEY_STORE,
            "ssl.keystore.password": "secret",
        }
    )
    return Canary(ctx, broker), port


def _raise_open_files():
    """Raises the open file limit of this process as far as permitted, and returns it."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return hard


@pytest.mark.timeout(900 * FACTOR)
def test_malformed_requests(ctx):
    """Malformed requests on many connections do not harm the broker."""
    canary = Canary(ctx)
    canary.attack(
        f"{MALFORMED:,} malformed requests",
        lambda: _send_malformed(canary.broker.port, MALFORMED),
        growth_max_mb=16,
    )


@pytest.mark.timeout(900)
def test_incomplete_requests(ctx):
    """Incomplete requests take little memory, and their connections are closed as idle."""
    _raise_open_files()
    broker = ctx.new_broker(start=False)
    broker.start({"connections.max.idle.ms": 30_000})
    canary = Canary(ctx, broker)
    canary.attack(
        f"{INCOMPLETE:,} incomplete requests",
        lambda: _send_incomplete(canary.broker.port, INCOMPLETE),
        growth_max_mb=40,
    )


@pytest.mark.timeout(900)
def test_idle_connections(ctx):
    """Idle connections take little memory."""
    count = min(IDLE, _raise_open_files() // OPEN_FILES_PART - CONNECTIONS)
    canary, tls_port = _tls_canary(ctx)
    canary.attack(
        f"{IDLE_TLS:,} idle TLS connections",
        lambda: _open_idle(tls_port, IDLE_TLS, _tls()),
        growth_max_mb=IDLE_TLS * IDLE_TLS_KIB / 1024,
    )
    canary.attack(
        f"{count:,} idle connections",
        lambda: _open_idle(canary.broker.port, count),
        growth_max_mb=count * IDLE_KIB / 1024,
    )


@pytest.mark.timeout(900 * FACTOR)
def test_short_connections(ctx):
    """Short connections and unfinished TLS handshakes do not delay other clients."""
    _raise_open_files()
    canary, tls_port = _tls_canary(ctx)
    hello = ssl.MemoryBIO()
    try:
        _tls().wrap_bio(ssl.MemoryBIO(), hello).do_handshake()
    except ssl.SSLWantReadError:
        hello = hello.read()

    def attack():
        unfinished = []
        for number in _paced(HANDSHAKES):
            unfinished.append(_connect(tls_port, number))
            unfinished[-1].sendall(hello)
        for number in _paced(SHORT):
            _connect(canary.broker.port, number).close()

    canary.attack(
        f"{SHORT:,} short connections and {HANDSHAKES:,} unfinished TLS handshakes", attack
    )


def test_exhausted_file_descriptors(ctx):
    """A broker without free file descriptors waits, and accepts connections as soon as it has
    some.
    """
    seconds, part_of_core = 3, 0.2
    broker = ctx.new_broker()
    soft, hard = resource.prlimit(broker.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(
        broker.pid, resource.RLIMIT_NOFILE, (len(os.listdir(f"/proc/{broker.pid}/fd")) + 20, hard)
    )
    sockets = [_connect(broker.port, number) for number in range(CONNECTIONS)]
    eventually(
        lambda: "failed to accept connection" in broker.log_text(),
        "the broker has no free file descriptor",
    )
    before_s = broker_cpu_s(broker)
    time.sleep(seconds)
    used_s = broker_cpu_s(broker) - before_s
    assert used_s < part_of_core * seconds, f"the broker used {used_s:.1f} s of CPU in {seconds} s"
    resource.prlimit(broker.pid, resource.RLIMIT_NOFILE, (soft, hard))
    eventually(lambda: serves(broker.port), "the broker serves new connections", timeout_s=1)
    for sock in sockets:
        sock.close()


def _send_bomb(canary, bomb):
    code = produce(canary.connect(), "canary", bomb.batch)
    expect(code == bomb.error, f"{bomb.codec}: error code {code}, expected {bomb.error}")


@pytest.mark.timeout(900)
def test_decompression_bombs(ctx):
    """Decompression bombs of every codec take little memory."""
    canary = Canary(ctx)
    for bomb in (make() for make in BOMBS):
        memory = Memory(canary.broker.pid)
        _send_bomb(canary, bomb)
        print(
            f"{bomb.codec}: {len(bomb.batch) >> 10:,} KiB with {bomb.megabytes:,} MiB of records"
            f" take {memory.growth_mb():.1f} MB",
            flush=True,
        )
        assert memory.growth_mb() < bomb.growth_max_mb, (
            f"{bomb.codec}: {memory.growth_mb():.1f} MB, more than {bomb.growth_max_mb} MB"
        )
