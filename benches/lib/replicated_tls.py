"""Part of benches/replication: TLS between the clients and the brokers, and between the brokers.

The clients are the perf tools in the Ottla binary, which work with both brokers. All connections use TLS 1.3 with AES-GCM."""

import os
import subprocess
import time
from contextlib import closing

import rows
from combined_nodes import Cluster
from hot import touch_memory

RECORD_BYTES = 1024
PRODUCE = rows.Row("tls", "produce", "TLS: produce 1 KiB, requests of 256 KB", (rows.Figure("cpu", rows.CPU, smoke=rows.STEADY),),
                   guarantees=rows.REPLICATED, clients="Ottla's perf tools", also=("mb_per_s",), in_smoke=False)
CONSUME = rows.Row("tls", "consume", "TLS: consume 1 KiB", (rows.Figure("cpu", rows.CPU, rows.at_most(1 / 3, "kafka"), smoke=rows.STEADY),),
                   guarantees=rows.REPLICATED, clients="Ottla's perf tools", also=("mb_per_s",), in_smoke=False)
ROWS = (PRODUCE, CONSUME)


def measure(figures, kind, options, work_dir, tools):
    work_dir.mkdir()
    trust = create_certificate(work_dir)
    settings = {**trust, "ssl.keystore.type": "PEM", "ssl.keystore.location": work_dir / "keystore.pem", "inter.broker.listener.name": "SSL"}
    client = work_dir / "client.properties"
    client.write_text("".join(f"{key}={value}\n" for key, value in {**trust, "security.protocol": "SSL", "batch.size": 262144}.items()))
    records = options.megabytes * 1_000_000 // RECORD_BYTES
    with closing(Cluster(kind, work_dir, tools, settings)) as cluster:
        # The first topic warms up the JVMs.
        for topic in ("warm", "measured"):
            cluster.create_topic(topic, 1)
            touch_memory(work_dir, len(cluster.nodes) * records * RECORD_BYTES)
            common = ("--bootstrap-server", cluster.nodes[0].tls_bootstrap, "--command-config", client, "--topic", topic, "--num-records", records)
            produced = run(cluster, records, "kafka-producer-perf-test", *common, "--record-size", RECORD_BYTES, "--throughput", -1)
            consumed = run(cluster, records, "kafka-consumer-perf-test", *common)
    figures.add(PRODUCE.name, kind, **produced)
    figures.add(CONSUME.name, kind, **consumed)


def create_certificate(directory):
    """Writes `keystore.pem` with a self-signed certificate for all nodes. Returns the settings that trust it."""
    key, certificate = directory / "key.pem", directory / "certificate.pem"
    subprocess.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=node", "-addext", "subjectAltName=IP:127.0.0.1",
                    "-addext", "basicConstraints=CA:false", "-keyout", key, "-out", certificate], check=True, capture_output=True)
    (directory / "keystore.pem").write_text(key.read_text() + certificate.read_text())
    return {"ssl.truststore.type": "PEM", "ssl.truststore.location": certificate}


def run(cluster, records, *arguments):
    start, cpu_before_s = time.monotonic(), cluster.cpu_s()
    output = subprocess.run([os.environ["OTTLA_BIN"], *map(str, arguments)], check=True, stdout=subprocess.PIPE, text=True).stdout
    # The consumer exits with 0 after a timeout.
    if "Exiting before consuming the expected number of records" in output:
        raise SystemExit(output)
    gigabytes = records * RECORD_BYTES / 1e9
    return {"cpu": (cluster.cpu_s() - cpu_before_s) / gigabytes, "mb_per_s": 1000 * gigabytes / (time.monotonic() - start)}
