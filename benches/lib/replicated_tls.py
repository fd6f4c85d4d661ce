"""Part of the benchmark `replication`: TLS between the clients and the brokers, and between the
brokers.

The clients are those of the load generator benches/driver, which `drive` runs. They use plaintext,
so they connect through a proxy that adds TLS. All connections use TLS 1.3 with AES-GCM.

The floor is a lower bound: servers that move the same bytes without a protocol, with one pass of
that cipher for each connection that the records cross.
"""

import subprocess
from contextlib import ExitStack, closing, contextmanager
from typing import NamedTuple

from benches.lib import rows
from benches.lib.cluster import BenchCluster, wait_until
from benches.lib.hot import touch_memory
from benches.lib.side_by_side import cpu, drive, driver_command

BATCHES = {"batch_records": 250, "acks": -1}
# The consumer reads each topic this many times.
PASSES = 4
# The number of unmeasured runs. The JVM needs more, to compile its hot code.
WARM_UPS = {"kafka": 4, "ottla": 1}
CPU = rows.Figure("cpu", rows.CPU, rows.at_most(1.2, "floor"), smoke=rows.STEADY)


def tls_row(floor_command, name, floor, guarantees):
    """Returns a row of the result table. Its key is the load generator's command for its floor."""
    return rows.Row(
        part="tls",
        key=floor_command,
        name=f"TLS: {name}",
        figures=(CPU,),
        floor=floor,
        guarantees=guarantees,
        also=("mb_per_s",),
        in_smoke=False,
    )


SINGLE = tls_row(
    floor_command="floor-produce",
    name="produce 1 KiB, requests of 256 KB, one replica",
    floor="recv, decrypt, crc32c, pwritev",
    guarantees="acks=all, page cache",
)
PRODUCE = tls_row(
    floor_command="floor-replicated",
    name="produce 1 KiB, requests of 256 KB",
    floor="the same in three processes, and encrypt, send",
    guarantees=rows.REPLICATED,
)
CONSUME = tls_row(
    floor_command="floor-consume",
    name="consume 1 KiB",
    floor="read, encrypt, send",
    guarantees=rows.REPLICATED,
)
ROWS = (SINGLE, PRODUCE, CONSUME)


class TopicRun(NamedTuple):
    """The phases of writing a topic, and of reading it."""

    produce: dict
    consume: dict


def measure_floor(figures, options, work_dir):
    work_dir.mkdir()
    for row in ROWS:
        batches = {} if row is CONSUME else BATCHES
        size_bytes = options.megabytes * 1_000_000
        phases = drive(row.key, dir=work_dir, tls=True, bytes=size_bytes, **batches)
        add(figures, row, "floor", phases)


@contextmanager
def cluster_with_proxy(kind, work_dir, tools):
    """Yields a cluster with TLS, and the address of the proxy for its first node."""
    work_dir.mkdir(parents=True)
    settings = tls_settings(work_dir)
    with closing(BenchCluster(kind, work_dir, tools, settings)) as cluster, ExitStack() as stack:
        command = driver_command(
            "tls-proxy",
            to=cluster.brokers[0].tls_bootstrap,
            certificate=settings["ssl.truststore.location"],
        )
        proxy = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        stack.callback(proxy.kill)
        # The proxy prints its address when it listens.
        yield cluster, proxy.stdout.readline().strip()


def measure(figures, kind, options, work_dir, tools):
    size_bytes = options.megabytes * 1_000_000
    with cluster_with_proxy(kind, work_dir, tools) as (cluster, proxy):
        for number in range(WARM_UPS[kind]):
            write_and_read(cluster, proxy, f"warm-{number}", size_bytes, replicas=3)

        single = write_and_read(cluster, proxy, "single", size_bytes, replicas=1)
        add(figures, SINGLE, kind, single.produce)

        replicated = write_and_read(cluster, proxy, "measured", size_bytes, replicas=3)
        add(figures, PRODUCE, kind, replicated.produce)
    add(figures, CONSUME, kind, replicated.consume)


def write_and_read(cluster, proxy, topic, size_bytes, replicas):
    """Creates a topic, and writes and reads it through the proxy at this address."""
    cluster.create_topic(topic, partitions=1, replication_factor=replicas)
    wait_until(lambda: cluster.leaders(topic))
    # Memory that the machine has never used is more expensive, so use it once before the run.
    touch_memory(cluster.directory, replicas * size_bytes)

    target = {
        "bootstrap": proxy,
        "topic": topic,
        # Count the CPU time of the nodes with a replica, which are the first ones.
        "pid": ",".join(str(node.pid) for node in cluster.brokers[:replicas]),
    }
    produce = drive("produce", **target, bytes=size_bytes, **BATCHES)
    consume = drive("consume", **target, bytes=PASSES * size_bytes)
    return TopicRun(produce, consume)


def tls_settings(directory):
    """Writes `keystore.pem` with a self-signed certificate for all nodes. Returns the settings of
    nodes that use it.
    """
    key = directory / "key.pem"
    certificate = directory / "certificate.pem"
    subprocess.run(
        [
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-subj",
            "/CN=node",
            "-addext",
            "subjectAltName=IP:127.0.0.1",
            "-addext",
            "basicConstraints=CA:false",
            "-keyout",
            key,
            "-out",
            certificate,
        ],
        check=True,
        capture_output=True,
    )

    (directory / "keystore.pem").write_text(key.read_text() + certificate.read_text())
    return {
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": certificate,
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": directory / "keystore.pem",
        "inter.broker.listener.name": "SSL",
    }


def add(figures, row, kind, phases):
    """Records the CPU seconds per GB and the throughput of a run that has a single phase."""
    (phase,) = phases.values()
    figures.add(
        row.name,
        kind,
        cpu=cpu(phase) * 1e9 / phase["bytes"],
        mb_per_s=phase["bytes"] / 1e6 / phase["seconds"],
    )
