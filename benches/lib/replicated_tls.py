"""Part of the benchmark `replication`: TLS between the clients and the brokers, and between the
brokers.

The clients are those of the load generator benches/driver, which `drive` runs. They use plaintext,
so they connect through a proxy that adds TLS. All connections use TLS 1.3 with AES-GCM.

The floor is a lower bound: servers that move the same bytes without a protocol, with one pass of
that cipher for each connection that the records cross.
"""

import subprocess
from contextlib import ExitStack, closing, contextmanager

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
# The rows of the result table. The key of each is the load generator's command for its floor.
ROWS = SINGLE, PRODUCE, CONSUME = tuple(
    rows.Row(
        "tls", key, f"TLS: {name}", (CPU,), floor, guarantees, also=("mb_per_s",), in_smoke=False
    )
    for key, name, floor, guarantees in (
        (
            "floor-produce",
            "produce 1 KiB, requests of 256 KB, one replica",
            "recv, decrypt, crc32c, pwritev",
            "acks=all, page cache",
        ),
        (
            "floor-replicated",
            "produce 1 KiB, requests of 256 KB",
            "the same in three processes, and encrypt, send",
            rows.REPLICATED,
        ),
        ("floor-consume", "consume 1 KiB", "read, encrypt, send", rows.REPLICATED),
    )
)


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
    with cluster_with_proxy(kind, work_dir, tools) as (cluster, bootstrap):
        # The first topics warm up the JVMs.
        warm_ups = [(f"warm-{number}", 3, None) for number in range(WARM_UPS[kind])]
        for topic, replicas, row in (*warm_ups, ("single", 1, SINGLE), ("measured", 3, PRODUCE)):
            cluster.create_topic(topic, 1, replicas)
            wait_until(lambda topic=topic: cluster.leaders(topic))
            # Memory that the machine has never used is more expensive, so use it once before the
            # run.
            touch_memory(work_dir, replicas * size_bytes)

            target = {
                "bootstrap": bootstrap,
                "topic": topic,
                # Count the CPU time of the nodes with a replica, which are the first ones.
                "pid": ",".join(str(node.pid) for node in cluster.brokers[:replicas]),
            }
            produced = drive("produce", **target, bytes=size_bytes, **BATCHES)
            consumed = drive("consume", **target, bytes=PASSES * size_bytes)
            if row:
                add(figures, row, kind, produced)
    # The read of the last topic, which has three replicas.
    add(figures, CONSUME, kind, consumed)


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
