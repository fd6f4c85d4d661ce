"""Runs the training load of profile-guided optimization with an instrumented binary (decision 51).
Usage: packaging/train BINARY

The compiler optimizes the code that does not run here for size, so the load must include all work
whose speed matters. Its clients are librdkafka and the tools in the binary. It must not use
benches/driver, with which the benchmarks measure the result.
"""

import itertools
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path
from urllib.request import urlopen

from benches.lib.cluster import BenchCluster, wait_until
from benches.lib.console_broker import ConsoleBroker
from benches.lib.replicated_tls import tls_settings
from benches.lib.side_by_side import BenchBroker
from compat.lib import minio_server
from compat.lib.paths import ROOT
from compat.lib.ports import free_ports

# confluent_kafka is imported inside the functions, because restart_with_librdkafka() installs it.

CODECS = ("none", "lz4", "zstd", "snappy", "gzip")
# The numbers of records that a producer sends at once: many small bursts, and then a large one.
BURST_SIZES = (1, 1, 1, 5, 30) * 100 + (3000,)
TRANSACTIONS = 300
RECORDS_PER_TRANSACTION = 5
ABORT_ONE_IN = 10
TIMEOUT_S = 120
WORK_DIR = ROOT / "target/pgo"
# Clients with a certificate are not super users, so the ACLs apply to them.
AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
    "super.users": "User:ANONYMOUS",
    "ssl.client.auth": "required",
}


def ottla(nodes, command):
    """Runs a command of the binary against a broker or a cluster, and returns its output."""
    words = [os.environ["OTTLA_BIN"], *command.split(), "--bootstrap-server", nodes.bootstrap]
    return subprocess.run(
        words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, check=True, timeout=TIMEOUT_S
    ).stdout


def stop(node):
    """Stops a node and checks its exit code. A process writes its profile only when it exits
    normally.
    """
    if code := node.stop():
        sys.exit(f"packaging/train: a node exited with code {code}; see {node.log_path}")


def send(producer, topic, count):
    """Writes `count` random orders, and waits until they are acknowledged."""
    errors = []

    def on_delivery(error, _record):
        if error:
            errors.append(error)

    for _ in range(count):
        order = {
            "id": random.getrandbits(48),
            "items": [
                {"sku": random.randrange(1000), "status": "reserved"}
                for _ in range(random.randrange(16))
            ],
        }
        producer.produce(
            topic,
            json.dumps(order),
            f"customer-{random.randrange(10_000)}",
            headers={"source": "shop"},
            on_delivery=on_delivery,
        )

    unsent = producer.flush(TIMEOUT_S)
    if unsent or errors:
        sys.exit(f"packaging/train: the records for {topic} were not acknowledged: {errors[:1]}")


def receive(consumer, count):
    while count:
        events = consumer.consume(count, TIMEOUT_S)
        if not events:
            sys.exit("packaging/train: a consumer did not receive all records")
        count -= sum(not event.error() for event in events)


def applications(client):
    """Runs producers, and a group of each protocol that follows them and commits its offsets."""
    from confluent_kafka import Consumer, Producer

    group = {**client, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumers = [
        Consumer({**group, "group.id": protocol, "group.protocol": protocol})
        for protocol in ("classic", "consumer")
    ]
    for consumer in consumers:
        consumer.subscribe(["orders"])

    for codec, acks in itertools.product(CODECS, (1, -1)):
        producer = Producer(
            {**client, "compression.type": codec, "acks": acks, "enable.idempotence": acks == -1}
        )
        for count in BURST_SIZES:
            send(producer, "orders", count)
            for consumer in consumers:
                receive(consumer, count)
                consumer.commit(asynchronous=False)

    producer = Producer({**client, "transactional.id": "billing", "retry.backoff.ms": 1})
    committed_records = transactions(producer, consumers[-1])
    for consumer in consumers:
        receive(consumer, committed_records)
        consumer.close()


def transactions(producer, consumer):
    """Runs transactions that also commit the consumer's offsets. Returns the number of committed
    records.
    """
    producer.init_transactions(TIMEOUT_S)
    committed_records = 0
    for number in range(TRANSACTIONS):
        producer.begin_transaction()
        send(producer, "orders", RECORDS_PER_TRANSACTION)
        offsets = consumer.position(consumer.assignment())
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), TIMEOUT_S)

        if number % ABORT_ONE_IN == 0:
            producer.abort_transaction(TIMEOUT_S)
        else:
            producer.commit_transaction(TIMEOUT_S)
            committed_records += RECORDS_PER_TRANSACTION
    return committed_records


def tools(cluster):
    """Runs the perf tools, which use the newest versions of the requests, as the Java clients
    do.
    """
    ottla(cluster, "topic create events -p 6 -r 3")
    cluster.settle("events")

    produce = "kafka-producer-perf-test --topic events --record-size 300"
    ottla(cluster, f"{produce} --num-records 300000 --throughput -1")
    ottla(cluster, f"{produce} --num-records 30000 --throughput -1 --command-property batch.size=0")
    ottla(
        cluster, f"{produce} --num-records 10000 --throughput 2000 --command-property linger.ms=0"
    )
    ottla(cluster, f"{produce} --num-records 5000 --throughput 1000 --transaction-duration-ms 1")

    ottla(cluster, "config set group/queue share.auto.offset.reset=earliest --yes")
    ottla(
        cluster, "kafka-share-consumer-perf-test --topic events --group queue --num-records 100000"
    )
    for size_bytes in (4096, 1 << 20):
        ottla(
            cluster,
            "kafka-consumer-perf-test --topic events --num-records 300000 --fetch-size"
            f" {size_bytes}",
        )


def replication(work_dir, is_secured):
    """Runs the clients against a cluster. With `is_secured`, it has TLS, ACLs and quotas."""
    work_dir.mkdir()
    settings = {**tls_settings(work_dir), **AUTHORIZER} if is_secured else {}
    with closing(BenchCluster("ottla", work_dir, None, settings)) as cluster:
        client = {"bootstrap.servers": cluster.bootstrap, "log_level": 3}
        ottla(cluster, "topic create orders -p 6 -r 3")
        cluster.settle("orders")
        if is_secured:
            ottla(cluster, "acl allow User:CN=node all topic:orders")
            ottla(
                cluster,
                "quota set --client-defaults producer_byte_rate=1GiB consumer_byte_rate=1GiB"
                " request_percentage=1000",
            )
            client |= {
                "bootstrap.servers": cluster.brokers[0].tls_bootstrap,
                "security.protocol": "SSL",
                "ssl.key.location": str(work_dir / "key.pem"),
                "ssl.ca.location": str(work_dir / "certificate.pem"),
                "ssl.certificate.location": str(work_dir / "certificate.pem"),
            }

        applications(client)
        tools(cluster)

        # Restart a broker that has many partitions.
        cluster.create_topic("wide", 300)
        cluster.settle("wide")
        cluster.brokers[-1].restart()
        cluster.settle("wide")
        for node in cluster.brokers:
            stop(node)


def storage(stack, work_dir):
    """Runs recompressions, a recovery, a scrub, lookups by timestamp, compactions, uploads and
    remote reads.
    """
    broker = start_tiered_broker(stack, work_dir)
    write_with_each_codec(broker)

    # The restart after a kill recovers the logs.
    broker.kill9()
    broker.start()
    ottla(broker, "scrub")
    ottla(broker, "kafka-get-offsets --time 1")

    # The cleaner adds a topic to its checkpoint when it has compacted it.
    checkpoint = broker.data_dir / "cleaner-offset-checkpoint"
    for topic in CODECS:
        ottla(broker, f"config set topic/{topic} cleanup.policy=compact --yes")
        wait_until(lambda topic=topic: checkpoint.exists() and topic in checkpoint.read_text())

    def is_only_remote():
        status = json.loads(ottla(broker, "tier status -o json"))
        return any(topic["local_bytes"] == 0 for topic in status["topics"])

    ottla(broker, "config set topic/history remote.storage.enable=true local.retention.ms=1 --yes")
    wait_until(is_only_remote)
    ottla(broker, "consume history --from start --exit")
    stop(broker)


def start_tiered_broker(stack, work_dir):
    """Starts a broker and its object store, which are killed when `stack` is closed."""
    store_dir = work_dir / "store"
    (port,) = free_ports(1)
    store_dir.mkdir()
    (store_dir / "network.json").write_text("{}")
    store = subprocess.Popen(
        [sys.executable, ROOT / "benches/lib/object_store.py", store_dir, str(port)]
    )
    stack.callback(store.kill)

    settings = {
        **minio_server.settings(f"127.0.0.1:{port}"),
        "log.segment.bytes": 1 << 20,
        "log.initial.task.delay.ms": 0,
        "log.cleaner.backoff.ms": 100,
        "log.retention.check.interval.ms": 200,
        "remote.log.manager.task.interval.ms": 200,
    }
    broker = BenchBroker("ottla", work_dir / "storage", None, settings)
    stack.callback(broker.kill9)
    broker.start()
    return broker


def write_with_each_codec(broker):
    """Fills one topic that is named after each codec, and the topic `history` with all codecs. Then
    writes uncompressed batches to topics for which the broker compresses them.
    """
    from confluent_kafka import Producer

    client = {"bootstrap.servers": broker.bootstrap, "log_level": 0}
    ottla(broker, f"topic create history {' '.join(CODECS)}")
    for codec in CODECS:
        producer = Producer({**client, "compression.type": codec, "batch.size": 1 << 16})
        for topic in (codec, "history"):
            send(producer, topic, 50_000)

    for codec in CODECS:
        if codec != "none":
            topic = f"recompressed-{codec}"
            ottla(broker, f"topic create {topic} -c compression.type={codec}")
            send(Producer({**client, "batch.size": 1 << 14}), topic, 10_000)


def web_console(stack, work_dir):
    """Runs searches in records, and scrapes the metrics."""
    from confluent_kafka import Producer

    console = ConsoleBroker(work_dir / "console")
    stack.callback(console.broker.kill9)
    ottla(console.broker, "topic create orders")
    send(
        Producer({"bootstrap.servers": console.broker.bootstrap, "log_level": 3}), "orders", 50_000
    )
    for query in ("shipped", "value.id == 17"):
        with console.request("records/search", {"topic": "orders", "filter": query}) as response:
            response.read()
    for _ in range(50):
        urlopen(f"http://127.0.0.1:{console.port}/metrics").read()
    stop(console.broker)


def restart_with_librdkafka():
    """Restarts this script in a virtual environment that has only librdkafka, so that a release
    installs no other test dependencies.
    """
    venv = WORK_DIR / "venv"
    if Path(sys.prefix) != venv:
        subprocess.run([sys.executable, "-m", "venv", venv], check=True)
        subprocess.run(
            [
                venv / "bin/pip",
                "install",
                "--quiet",
                "--no-deps",
                "--only-binary",
                ":all:",
                "confluent-kafka==2.16.1",
            ],
            check=True,
        )
        os.execv(venv / "bin/python", [venv / "bin/python", *sys.orig_argv[1:]])


def main():
    if len(sys.argv) != 2 or not os.access(sys.argv[1], os.X_OK):
        sys.exit(__doc__)
    restart_with_librdkafka()
    os.environ["OTTLA_BIN"] = str(Path(sys.argv[1]).resolve())
    random.seed(0)
    # On SIGTERM, stop the nodes.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    work_dir = Path(tempfile.mkdtemp(prefix="nodes-", dir=WORK_DIR))
    print(
        f"Running the training load in {work_dir}, which keeps the logs after a failure",
        file=sys.stderr,
    )
    with ExitStack() as stack:
        replication(work_dir / "plaintext", is_secured=False)
        replication(work_dir / "secured", is_secured=True)
        storage(stack, work_dir)
        web_console(stack, work_dir)
    shutil.rmtree(work_dir)


if __name__ == "__main__":
    main()
