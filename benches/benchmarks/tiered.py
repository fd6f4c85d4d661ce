"""Tiered storage, compared with curl as a plain client of the same store.

The stores run on this machine: MinIO, and the emulator in
benches/lib/object_store.py, which needs little CPU time and can add a latency.

    benches/run tiered              1 GB of records and a million segments, three rounds
    benches/run tiered --smoke      100 MB and 10,000 segments, one round

The rows of the result table:

    upload            CPU time of the broker while it copies all segments. curl uploads the same
                      files, and openssl adds the hash that a signed request needs.
    cold read         One consumer after a restart. curl downloads the objects in ranges of 4 MiB,
                      16 at a time, and discards them. The floor, which is the same work without a
                      broker, downloads them in one thread, computes checksums and sends the bytes
                      (benches/driver/src/floor/download.rs).
    link of 100 MB/s  The same consumer, with 50 ms to the first byte and 25 MB/s for each
                      connection. The column "floor" is curl.
    first record      Round trips to the store for a record in the middle of a segment, after a
                      restart.
    short readers     Ten consumers that each read 5 MB at different offsets.
    many readers      100 consumers at different offsets. Memory is the growth of the anonymous
                      resident set.
    beside an upload  The p99 of Produce while the broker uploads another topic.
    metadata          Time and memory of a start with many segments in `__remote_log_metadata`.

The p99 of Produce is measured as in benches/lib/background.py, with the store at idle priority. As
a control (column "floor"), curl makes the transfers at idle priority instead of the broker.
"""

import argparse
import json
import os
import re
import resource
import shlex
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from urllib.request import urlopen

from benches.lib import plot, report, rows
from benches.lib.background import beside
from benches.lib.cluster import run_with_librdkafka, wait_until
from benches.lib.object_store import Network
from benches.lib.side_by_side import BenchBroker, Figures, build, cpu, drive, driver_command
from compat.lib import minio_server
from compat.lib.paths import ROOT, TARGET
from compat.lib.ports import free_ports

TOPIC = "tiered"
# The topic that is uploaded while the p99 of Produce is measured.
SECOND_TOPIC = "second"
METADATA_TOPIC = "__remote_log_metadata"
# With these settings, the broker uploads a topic and deletes its local segments.
REMOTE_ONLY = ("remote.storage.enable=true", "local.retention.ms=1")
RECORD_BYTES = 1024
RANGE_BYTES = 4 << 20
LATENCY_S = 0.05
# Long enough to make the number of round trips independent of the load of the machine.
LONG_LATENCY_S = 0.4
# Like a cloud service. One connection gets much less than the link, so a reader needs several.
CLOUD = Network(LATENCY_S, connection_bytes_per_s=25e6, link_bytes_per_s=100e6)
READERS = 100
STORES = ("MinIO", "emulator")

# The figure "share" is a ratio. The unit of each row names its divisor.
THROUGHPUT = rows.Figure(
    "share", "x curl", rows.Target(0.8, at_least=True), name="throughput", smoke=rows.NOISY
)
P99 = rows.Figure(
    "times_quiet", "x its quiet p99", rows.at_most(2), name="Produce", smoke=rows.NOISY
)
ROWS = {
    "upload": (
        rows.Figure("share", "x curl and openssl", rows.at_most(1.5), name="CPU", smoke=rows.NOISY),
    ),
    "beside an upload": (P99,),
    "cold read": (THROUGHPUT, rows.Figure("cpu", rows.CPU, rows.at_most(1.5, "floor"), name="CPU")),
    "cold read, 50 ms per request": (THROUGHPUT,),
    "cold read, link of 100 MB/s": (replace(THROUGHPUT, unit="x the link"),),
    "first record": (
        rows.Figure(
            "round_trips", "round trips", rows.at_most(3), name="latency", smoke=rows.NOISY
        ),
    ),
    "short readers": (
        rows.Figure("share", "x the bytes read", rows.at_most(1.3), name="downloads"),
    ),
    "many readers": (P99, rows.Figure("mib", "MiB", rows.at_most(256), name="memory")),
    "metadata": (
        rows.Figure("seconds", "s", rows.at_most(5), name="load"),
        rows.Figure("mb", "MB", rows.at_most(300), name="memory"),
    ),
}


class Store:
    """A running object store of one of the kinds in STORES, and the curl commands for it."""

    def __init__(self, kind, directory, emulator_port):
        self.kind = kind
        self.directory = directory
        directory.mkdir(parents=True)
        self.set_network(Network())

        if kind == "MinIO":
            minio = minio_server.Minio(directory)
            self.process = minio.process
            self.address = minio.address
        else:
            script = ROOT / "benches/lib/object_store.py"
            self.process = subprocess.Popen([sys.executable, script, directory, str(emulator_port)])
            self.address = f"127.0.0.1:{emulator_port}"
        self.url = f"http://{self.address}"

    def set_network(self, network):
        """Sets the delay and the rates of the emulator. MinIO ignores them."""
        # The rename keeps the emulator from reading an incomplete file.
        (self.directory / "new").write_text(json.dumps(network._asdict()))
        (self.directory / "new").replace(self.directory / "network.json")

    def lower_priority(self):
        pid = str(self.process.pid)
        subprocess.run(["chrt", "--all-tasks", "--idle", "--pid", "0", pid], check=True)

    def segment_sizes(self):
        """Returns the sizes of the segments of TOPIC, by the path of their URL."""
        sizes = {}
        for path in self.directory.glob(f"bucket/prefix/{TOPIC}-*/*/*.log"):
            key = str(path.relative_to(self.directory))
            sizes[key] = int(urlopen(f"{self.url}/{key}").headers["Content-Length"])
        return sizes

    def upload_command(self, file):
        return ["curl", "-sf", "-H", "Expect:", "-T", str(file), f"{self.url}/bucket/plain"]

    def download_command(self, passes=1):
        """Returns the command that downloads all segments of TOPIC this many times."""
        transfers = []
        for key, size_bytes in self.segment_sizes().items():
            for first in range(0, size_bytes, RANGE_BYTES):
                last = first + RANGE_BYTES - 1
                transfers.append(
                    f'url = "{self.url}/{key}"\nrange = {first}-{last}\noutput = /dev/null\n'
                )

        config = self.directory.parent / "curl.config"
        config.write_text("next\n".join(passes * transfers))
        parallel = ["-Z", "--parallel-immediate", "--parallel-max", "16"]
        return ["curl", "--no-progress-meter", *parallel, "-K", str(config)]

    def time_download(self):
        """Returns the seconds in which curl downloads all segments of TOPIC."""
        command = self.download_command()
        return timed(lambda: subprocess.run(command, check=True))


class Bench:
    """A store and a broker that uses it. `stack` kills both."""

    def __init__(self, stack, work_dir, megabytes, store_kind):
        emulator_port, self.metrics_port = free_ports(2)
        self.topic_bytes = megabytes * 1_000_000

        self.store = Store(store_kind, work_dir / "store", emulator_port)
        stack.callback(self.store.process.kill)

        settings = {
            **minio_server.settings(self.store.address),
            "ottla.console.listeners": f"127.0.0.1:{self.metrics_port}",
            "rlmm.config.remote.log.metadata.topic.num.partitions": 1,
            "log.segment.bytes": self.topic_bytes // 4,
            "log.initial.task.delay.ms": 0,
            "log.retention.check.interval.ms": 200,
            "remote.log.manager.task.interval.ms": 200,
        }
        self.broker = BenchBroker("ottla", work_dir / "broker", None, settings)
        stack.callback(self.broker.kill9)
        self.broker.start()

    def ottla_command(self, *arguments):
        return [os.environ["OTTLA_BIN"], *map(str, arguments), "-b", self.broker.bootstrap]

    def ottla(self, *arguments):
        command = self.ottla_command(*arguments)
        return subprocess.run(command, capture_output=True, check=True, timeout=300).stdout

    def fill(self, topic):
        drive(
            "produce",
            self.broker,
            topic=topic,
            bytes=self.topic_bytes,
            acks=1,
            record_bytes=RECORD_BYTES,
            batch_records=15,
            in_flight=5,
        )
        subprocess.run(["sync"], check=True)

    def local_segments(self, topic):
        return sorted(self.broker.partition_dir(topic).glob("*.log"))

    def wait_until_remote(self):
        def is_only_remote():
            status = json.loads(self.ottla("tier", "status", "-o", "json"))
            return any(
                topic["local_bytes"] == 0 and topic["remote_bytes"] > 0
                for topic in status["topics"]
            )

        wait_until(is_only_remote)

    def restart(self):
        """Restarts the broker, which empties its caches."""
        self.broker.restart()
        self.wait_until_remote()

    def anonymous_bytes(self):
        status = Path(f"/proc/{self.broker.pid}/status").read_text()
        anonymous_kib = int(re.search(r"RssAnon:\s*(\d+)", status)[1])
        return anonymous_kib << 10

    def reader_options(self, consumers, size_bytes):
        """Returns the driver's options for consumers that start at evenly spaced offsets."""
        return {
            "topic": TOPIC,
            "consumers": consumers,
            "bytes": size_bytes,
            "spacing": self.topic_bytes // RECORD_BYTES // consumers,
        }


def measure(bench, segment_count):
    """Yields the row, the column and the figures of each measurement."""
    store = bench.store
    bench.fill(TOPIC)
    yield "upload", "ottla", measure_upload(bench)
    yield "cold read", "floor", measure_download_floor(store)
    yield "cold read", "ottla", measure_cold_read(bench, latency_s=0)

    if store.kind == "emulator":
        yield "cold read, 50 ms per request", "ottla", measure_cold_read(bench, LATENCY_S)
        yield "cold read, link of 100 MB/s", "floor", measure_curl_on_link(bench)
        yield "cold read, link of 100 MB/s", "ottla", measure_read_on_link(bench)
        yield "first record", "ottla", measure_first_record(bench)
    yield "short readers", "ottla", measure_short_readers(bench)

    store.lower_priority()
    yield "many readers", "ottla", measure_many_readers(bench)
    yield "many readers", "floor", beside(bench.broker, store.download_command(passes=3))

    store.set_network(Network())
    bench.fill(SECOND_TOPIC)
    yield "beside an upload", "floor", measure_beside_curl_upload(bench)
    yield "beside an upload", "ottla", measure_beside_upload(bench)

    if store.kind == "emulator":
        write_segment_metadata(bench, segment_count)
        yield "metadata", "ottla", measure_metadata_load(bench)


def measure_upload(bench):
    segments = bench.local_segments(TOPIC)
    before_s = children_cpu_s()
    subprocess.run(["openssl", "dgst", "-sha256", *segments], check=True, stdout=subprocess.DEVNULL)
    for segment in segments:
        subprocess.run(bench.store.upload_command(segment), check=True)
    tools_cpu_s = children_cpu_s() - before_s

    before_s = sum(bench.broker.cpu())
    bench.ottla("config", "set", f"topic/{TOPIC}", *REMOTE_ONLY, "--yes")
    bench.wait_until_remote()
    broker_cpu_s = sum(bench.broker.cpu()) - before_s
    return {"share": broker_cpu_s / tools_cpu_s}


def measure_download_floor(store):
    phases = []
    for key, size_bytes in store.segment_sizes().items():
        if size_bytes >= RANGE_BYTES:
            options = {"store": store.address, "object": key, "object_bytes": size_bytes}
            phases.append(drive("floor-download", dir=store.directory, **options)["floor-download"])

    total_bytes = sum(phase["bytes"] for phase in phases)
    seconds = sum(phase["seconds"] for phase in phases)
    return {
        "share": store.time_download() / seconds,
        "mb_per_s": total_bytes / 1e6 / seconds,
        "cpu": sum(map(cpu, phases)) * 1e9 / total_bytes,
    }


def measure_cold_read(bench, latency_s):
    bench.restart()
    bench.store.set_network(Network(latency_s))

    curl_s = bench.store.time_download()
    phase = drive("consume", bench.broker, topic=TOPIC, bytes=bench.topic_bytes)["consume"]
    return {
        "share": curl_s / phase["seconds"],
        "mb_per_s": bench.topic_bytes / 1e6 / phase["seconds"],
        "cpu": cpu(phase) * 1e9 / phase["bytes"],
    }


def measure_curl_on_link(bench):
    bench.store.set_network(CLOUD)
    size_bytes = sum(bench.store.segment_sizes().values())
    return figures_on_link(size_bytes / bench.store.time_download())


def measure_read_on_link(bench):
    bench.restart()
    bench.store.set_network(CLOUD)
    phase = drive("consume", bench.broker, topic=TOPIC, bytes=bench.topic_bytes)["consume"]
    return figures_on_link(phase["bytes"] / phase["seconds"])


def figures_on_link(bytes_per_s):
    return {"share": bytes_per_s / CLOUD.link_bytes_per_s, "mb_per_s": bytes_per_s / 1e6}


def measure_first_record(bench):
    """Derives the number of round trips from the delay that a latency of the store causes."""
    # The topic has about four segments, so this offset is within the second one.
    offset = int(0.4 * bench.topic_bytes / RECORD_BYTES)

    def time_read(latency_s):
        bench.restart()
        bench.store.set_network(Network(latency_s))
        return timed(lambda: bench.ottla("consume", TOPIC, "-p", 0, "--from", offset, "-c", 1))

    without_latency_s = time_read(0)
    with_latency_s = time_read(LONG_LATENCY_S)
    return {"round_trips": (with_latency_s - without_latency_s) / LONG_LATENCY_S}


def measure_short_readers(bench):
    bench.store.set_network(Network(LATENCY_S))
    bench.restart()
    options = bench.reader_options(consumers=10, size_bytes=5_000_000)
    read_bytes = drive("consume", bench.broker, **options)["consume"]["bytes"]

    # The read-ahead continues after the consumers have stopped.
    time.sleep(1)
    metrics = urlopen(f"http://127.0.0.1:{bench.metrics_port}/metrics").read().decode()
    fetched = re.search(r"^\w+remotefetchbytes_total\S* (\S+)$", metrics, re.MULTILINE)
    return {"share": float(fetched[1]) / read_bytes}


def measure_many_readers(bench):
    bench.store.set_network(Network(LATENCY_S))
    bench.restart()
    # Together, the consumers read three times the size of the topic.
    options = bench.reader_options(READERS, size_bytes=3 * bench.topic_bytes // READERS)
    readers = driver_command("consume", bench.broker, **options)

    before_bytes = bench.anonymous_bytes()
    peak_bytes = before_bytes
    with ThreadPoolExecutor(1) as pool:
        latencies = pool.submit(beside, bench.broker, readers)
        while not latencies.done():
            peak_bytes = max(peak_bytes, bench.anonymous_bytes())
            time.sleep(0.1)
    return {**latencies.result(), "mib": (peak_bytes - before_bytes) / (1 << 20)}


def measure_beside_curl_upload(bench):
    uploads = [bench.store.upload_command(file) for file in bench.local_segments(SECOND_TOPIC)]
    script = "; ".join(map(shlex.join, uploads))
    return beside(bench.broker, ["sh", "-ec", script])


def measure_beside_upload(bench):
    start = bench.ottla_command("config", "set", f"topic/{SECOND_TOPIC}", *REMOTE_ONLY, "--yes")

    # The upload has ended when the broker deletes the last local segment.
    last_segment = shlex.quote(str(bench.local_segments(SECOND_TOPIC)[-1]))
    wait_for_end = ["sh", "-c", f"while [ -e {last_segment} ]; do sleep 0.1; done"]
    return beside(bench.broker, start, wait_for_end)


def write_segment_metadata(bench, segment_count):
    """Writes the records of this many copied segments. The segments themselves do not exist."""
    # Imported late: the package only exists after run_with_librdkafka().
    from confluent_kafka import Producer

    bench.store.set_network(Network())
    bench.ottla("config", "set", f"topic/{METADATA_TOPIC}", "flush.messages=1000000000", "--yes")

    producer = Producer({"bootstrap.servers": bench.broker.bootstrap, "log_level": 0})
    for number in range(segment_count):
        producer.produce(METADATA_TOPIC, copy_started_record(number))
        producer.produce(METADATA_TOPIC, copy_finished_record(number))
        # The queue of the producer is limited.
        if number % 20_000 == 0:
            producer.flush()
    producer.flush()


def measure_metadata_load(bench):
    bench.broker.stop()
    start_s = time.monotonic()
    bench.broker.start()
    bench.wait_until_remote()
    seconds = time.monotonic() - start_s

    if "invalid record" in bench.broker.log_text():
        raise SystemExit("the broker has ignored the records of the benchmark")
    return {"seconds": seconds, "mb": bench.anonymous_bytes() / 1e6}


# The records of `__remote_log_metadata`, as src/node/tier/format/records.rs defines them. The
# segments belong to the partitions of one topic in turn.
SEGMENT_PARTITIONS = 1000
SEGMENT_RECORDS = 100
NO_TAGS = b"\0"
NO_CUSTOM_METADATA = b"\0"


def copy_started_record(number):
    """Encodes a RemoteLogSegmentMetadataRecord."""
    start_offset = number // SEGMENT_PARTITIONS * SEGMENT_RECORDS
    end_offset = start_offset + SEGMENT_RECORDS - 1
    fields = [
        b"\1\0\0",  # frame version, record type, message version
        segment_id(number),
        struct.pack(">qq", start_offset, end_offset),
        struct.pack(">iqq", 1, 0, 0),  # broker id, maximum timestamp, event timestamp
        b"\2",  # a compact array with one leader epoch
        struct.pack(">iq", 0, start_offset) + NO_TAGS,  # that epoch, and its start
        struct.pack(">i", 1 << 20),  # size in bytes
        NO_CUSTOM_METADATA,
        b"\0",  # COPY_SEGMENT_STARTED
        NO_TAGS,
    ]
    return b"".join(fields)


def copy_finished_record(number):
    """Encodes a RemoteLogSegmentMetadataUpdateRecord."""
    fields = [
        b"\1\1\0",  # frame version, record type, message version
        segment_id(number),
        struct.pack(">iq", 1, 0),  # broker id, event timestamp
        NO_CUSTOM_METADATA,
        b"\1",  # COPY_SEGMENT_FINISHED
        NO_TAGS,
    ]
    return b"".join(fields)


def segment_id(number):
    topic_name = b"\2t"  # the compact string "t"
    topic_id = (1).to_bytes(16, "big")
    partition = struct.pack(">i", number % SEGMENT_PARTITIONS)
    segment_uuid = number.to_bytes(16, "big")
    return topic_name + topic_id + partition + NO_TAGS + segment_uuid + NO_TAGS


def timed(work):
    start = time.monotonic()
    work()
    return time.monotonic() - start


def children_cpu_s():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def parse_options():
    parser = argparse.ArgumentParser(
        prog="benches/run tiered",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--smoke", action="store_true")
    parser.add_argument("--rounds", type=int)
    parser.add_argument("--store", choices=STORES, action="append", help="may be repeated")
    parser.add_argument(
        "--plot",
        type=Path,
        metavar="FILE",
        help="write the comparison with the targets to this SVG file",
    )
    options = parser.parse_args()

    options.rounds = options.rounds or (1 if options.smoke else 3)
    options.store = options.store or STORES
    options.megabytes = 100 if options.smoke else 1000
    options.segments = 10_000 if options.smoke else 1_000_000
    return options


def table_row(title):
    """Returns the row for a title such as "MinIO: upload"."""
    _store, name = title.split(": ")
    return rows.Row("tiered", title, title, ROWS[name], also=("mb_per_s", "p99_ms"))


def main():
    options = parse_options()
    run_with_librdkafka()
    build("ottla-bench-driver", with_kafka=False)

    # On SIGTERM, stop the broker and the store.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    figures = Figures()
    for store in options.store * options.rounds:
        with ExitStack() as stack:
            work_dir = Path(tempfile.mkdtemp(prefix="bench-", dir=TARGET))
            stack.callback(shutil.rmtree, work_dir, ignore_errors=True)
            bench = Bench(stack, work_dir, options.megabytes, store)
            for name, kind, result in measure(bench, options.segments):
                figures.add(f"{store}: {name}", kind, **result)

    measured = [table_row(title) for title in figures.rows]
    print(report.markdown(figures, measured))
    if options.plot:
        options.plot.write_text(plot.svg(figures, measured))

    bad = list(report.regressions(figures, measured)) if options.smoke else []
    for line in bad:
        print(f"regression: {line}")
    return 1 if bad else 0
