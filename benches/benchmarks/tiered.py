"""Tiered storage, compared with curl as a plain client of the same store.

The stores run on this machine: MinIO, and the emulator in
benches/lib/object_store.py, which needs little CPU time and can add a latency.

    benches/run tiered              1 GB of records and a million segments, three rounds
    benches/run tiered --smoke      100 MB and 10,000 segments, one round

Upload: CPU time of the broker while it copies all segments. curl uploads the same files, and
openssl adds the hash that a signed request needs. Cold read: one consumer after a restart. curl
downloads the objects in ranges of 4 MiB, 16 at a time, and discards them. The floor of the read
downloads them in one thread, computes checksums and sends the bytes
(benches/driver/src/floor/download.rs). First record: a consumer in the middle of a segment, after a
restart. The time without a latency is subtracted. Short readers: ten consumers that each read 5 MB
at different offsets. Many readers: 100 consumers at different offsets. Memory is the growth of the
anonymous resident set. The p99 of Produce is measured as in benches/lib/background.py, with the
store at idle priority. As a control (column "floor"), curl makes the transfers at idle priority
instead of the broker. Metadata: time and memory of a start with that many remote segments in
`__remote_log_metadata`.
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
from pathlib import Path
from urllib.request import urlopen

from benches.lib import plot, report, rows
from benches.lib.background import beside
from benches.lib.cluster import run_with_librdkafka, wait_until
from benches.lib.side_by_side import BenchBroker, Figures, build, cpu, drive, driver_command
from compat.lib import minio_server
from compat.lib.paths import ROOT, TARGET
from compat.lib.ports import free_ports

TOPIC = "tiered"
RECORD_BYTES = 1024
RANGE_BYTES = 4 << 20
LATENCY_S = 0.05
READERS = 100
STORES = ("MinIO", "emulator")
SHARE = rows.Figure(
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
    "cold read": (SHARE, rows.Figure("cpu", rows.CPU, rows.at_most(1.5, "floor"), name="CPU")),
    "cold read, 50 ms per request": (SHARE,),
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


class Bench:
    """A store and a broker that uses it. `stack` kills both."""

    def __init__(self, stack, work_dir, megabytes, store):
        self.store = work_dir / "store"
        port, self.metrics_port = free_ports(2)
        self.size_bytes = megabytes * 1_000_000
        self.store.mkdir(parents=True)
        self.set_latency(0)

        if store == "MinIO":
            minio = minio_server.Minio(self.store)
            self.server = minio.process
            self.address = minio.address
        else:
            self.server = subprocess.Popen(
                [sys.executable, ROOT / "benches/lib/object_store.py", self.store, str(port)]
            )
            self.address = f"127.0.0.1:{port}"
        stack.callback(self.server.kill)
        self.url = f"http://{self.address}"

        self.broker = BenchBroker(
            "ottla",
            work_dir / "broker",
            None,
            {
                **minio_server.settings(self.address),
                "ottla.console.listeners": f"127.0.0.1:{self.metrics_port}",
                "rlmm.config.remote.log.metadata.topic.num.partitions": 1,
                "log.segment.bytes": self.size_bytes // 4,
                "log.initial.task.delay.ms": 0,
                "log.retention.check.interval.ms": 200,
                "remote.log.manager.task.interval.ms": 200,
            },
        )
        stack.callback(self.broker.kill9)
        self.broker.start()

    def set_latency(self, seconds):
        (self.store / "new").write_text(str(seconds))
        (self.store / "new").replace(self.store / "latency_s")

    def command(self, *arguments):
        return [os.environ["OTTLA_BIN"], *map(str, arguments), "-b", self.broker.bootstrap]

    def ottla(self, *arguments):
        return subprocess.run(
            self.command(*arguments), capture_output=True, check=True, timeout=300
        ).stdout

    def wait_until_remote(self):
        def is_only_remote():
            status = json.loads(self.ottla("tier", "status", "-o", "json"))
            return any(
                topic["local_bytes"] == 0 and topic["remote_bytes"] > 0
                for topic in status["topics"]
            )

        wait_until(is_only_remote)

    def restart(self):
        self.broker.restart()
        self.wait_until_remote()

    def anonymous_bytes(self):
        status = Path(f"/proc/{self.broker.pid}/status").read_text()
        anonymous_kib = int(re.search(r"RssAnon:\s*(\d+)", status)[1])
        return anonymous_kib << 10

    def fill(self, topic):
        drive(
            "produce",
            self.broker,
            topic=topic,
            bytes=self.size_bytes,
            acks=1,
            record_bytes=RECORD_BYTES,
            batch_records=15,
            in_flight=5,
        )
        subprocess.run(["sync"], check=True)

    def upload(self):
        files = sorted(self.broker.partition_dir(TOPIC).glob("*.log"))
        before_s = children_cpu_s()
        subprocess.run(
            ["openssl", "dgst", "-sha256", *files], check=True, stdout=subprocess.DEVNULL
        )
        for command in self.curl_uploads(TOPIC):
            subprocess.run(command, check=True)
        plain_s = children_cpu_s() - before_s

        before_s = sum(self.broker.cpu())
        self.ottla(
            "config",
            "set",
            f"topic/{TOPIC}",
            "remote.storage.enable=true",
            "local.retention.ms=1",
            "--yes",
        )
        self.wait_until_remote()
        return {"share": (sum(self.broker.cpu()) - before_s) / plain_s}

    def objects(self):
        """Returns the sizes of the segments in the store, by bucket and key."""
        keys = [
            str(path.relative_to(self.store))
            for path in self.store.glob(f"bucket/prefix/{TOPIC}-*/*/*.log")
        ]
        return {key: int(urlopen(f"{self.url}/{key}").headers["Content-Length"]) for key in keys}

    def download_floor(self):
        phases = [
            drive(
                "floor-download", dir=self.store, store=self.address, object=key, object_bytes=size
            )["floor-download"]
            for key, size in self.objects().items()
            if size >= RANGE_BYTES
        ]

        size_bytes = sum(phase["bytes"] for phase in phases)
        seconds = sum(phase["seconds"] for phase in phases)
        return {
            "share": self.curl_s() / seconds,
            "mb_per_s": size_bytes / 1e6 / seconds,
            "cpu": sum(map(cpu, phases)) * 1e9 / size_bytes,
        }

    def curl_download(self, passes=1):
        """Returns the command that downloads all segments."""
        ranges = [
            f'url = "{self.url}/{key}"\nrange = {at}-{at + RANGE_BYTES - 1}\noutput = /dev/null\n'
            for key, size in self.objects().items()
            for at in range(0, size, RANGE_BYTES)
        ]
        config = self.store.parent / "curl.config"
        config.write_text("next\n".join(passes * ranges))
        return [
            "curl",
            "--no-progress-meter",
            "-Z",
            "--parallel-immediate",
            "--parallel-max",
            "16",
            "-K",
            str(config),
        ]

    def curl_s(self):
        command = self.curl_download()
        return timed(lambda: subprocess.run(command, check=True))

    def curl_uploads(self, topic):
        """Returns a command for each local segment that uploads it."""
        files = sorted(self.broker.partition_dir(topic).glob("*.log"))
        return [
            ["curl", "-sf", "-H", "Expect:", "-T", str(file), f"{self.url}/bucket/plain"]
            for file in files
        ]

    def cold_read(self, latency_s):
        self.restart()
        self.set_latency(latency_s)
        plain_s = self.curl_s()
        phase = drive("consume", self.broker, topic=TOPIC, bytes=self.size_bytes)["consume"]
        return {
            "share": plain_s / phase["seconds"],
            "mb_per_s": self.size_bytes / 1e6 / phase["seconds"],
            "cpu": cpu(phase) * 1e9 / phase["bytes"],
        }

    def read_at(self, share, count):
        offset = int(share * self.size_bytes / RECORD_BYTES)
        self.ottla("consume", TOPIC, "-p", 0, "--from", offset, "-c", count)

    def first_record(self):
        times = []
        # The longer latency makes the result independent of the load of the machine.
        for latency_s in (0, 0.4):
            self.restart()
            self.set_latency(latency_s)
            times.append(timed(lambda: self.read_at(0.4, 1)))
        return {"round_trips": (times[1] - times[0]) / 0.4}

    def readers(self, count, size_bytes):
        """Empties the broker's memory, and returns the driver's options for consumers at different
        offsets.
        """
        self.set_latency(LATENCY_S)
        self.restart()
        return {
            "topic": TOPIC,
            "consumers": count,
            "bytes": size_bytes,
            "spacing": self.size_bytes // RECORD_BYTES // count,
        }

    def short_readers(self):
        options = self.readers(10, 5_000_000)
        read_bytes = drive("consume", self.broker, **options)["consume"]["bytes"]

        # The read-ahead continues after the consumers have stopped.
        time.sleep(1)
        metrics = urlopen(f"http://127.0.0.1:{self.metrics_port}/metrics").read().decode()
        fetched = re.search(r"^\w+remotefetchbytes_total\S* (\S+)$", metrics, re.MULTILINE)
        return {"share": float(fetched[1]) / read_bytes}

    def lower_priority_of_store(self):
        subprocess.run(
            ["chrt", "--all-tasks", "--idle", "--pid", "0", str(self.server.pid)], check=True
        )

    def many_readers(self):
        options = self.readers(READERS, 3 * self.size_bytes // READERS)
        before = peak = self.anonymous_bytes()
        with ThreadPoolExecutor(1) as pool:
            result = pool.submit(
                beside, self.broker, driver_command("consume", self.broker, **options)
            )
            while not result.done():
                peak = max(peak, self.anonymous_bytes())
                time.sleep(0.1)
        return {**result.result(), "mib": (peak - before) / (1 << 20)}

    def beside_upload(self):
        last = shlex.quote(str(max(self.broker.partition_dir("second").glob("*.log"))))
        return beside(
            self.broker,
            self.command(
                "config",
                "set",
                "topic/second",
                "remote.storage.enable=true",
                "local.retention.ms=1",
                "--yes",
            ),
            ["sh", "-c", f"while [ -e {last} ]; do sleep 0.1; done"],
        )

    def metadata(self, segments):
        from confluent_kafka import Producer

        self.set_latency(0)
        self.ottla(
            "config", "set", "topic/__remote_log_metadata", "flush.messages=1000000000", "--yes"
        )
        producer = Producer({"bootstrap.servers": self.broker.bootstrap, "log_level": 0})

        for number in range(segments):
            ids = struct.pack(">B1s8xqib8xqb", 2, b"t", 1, number % 1000, 0, number, 0)
            start = number // 1000 * 100
            producer.produce(
                "__remote_log_metadata",
                b"\1\0\0"
                + ids
                + struct.pack(">qqiqqBiqbi3x", start, start + 99, 1, 0, 0, 2, 0, start, 0, 1 << 20),
            )
            producer.produce(
                "__remote_log_metadata", b"\1\1\0" + ids + struct.pack(">iqbbb", 1, 0, 0, 1, 0)
            )
            if number % 20_000 == 0:
                producer.flush()
        producer.flush()

        self.broker.stop()
        start_s = time.monotonic()
        self.broker.start()
        self.wait_until_remote()
        seconds = time.monotonic() - start_s

        if "invalid record" in self.broker.log_text():
            raise SystemExit("the broker has ignored the records of the benchmark")
        return {"seconds": seconds, "mb": self.anonymous_bytes() / 1e6}


def measure(bench, store, segments):
    """Yields the row, the column and the figures."""
    bench.fill(TOPIC)
    yield "upload", "ottla", bench.upload()
    yield "cold read", "floor", bench.download_floor()
    yield "cold read", "ottla", bench.cold_read(0)

    if store == "emulator":
        yield "cold read, 50 ms per request", "ottla", bench.cold_read(LATENCY_S)
        yield "first record", "ottla", bench.first_record()
    yield "short readers", "ottla", bench.short_readers()

    bench.lower_priority_of_store()
    yield "many readers", "ottla", bench.many_readers()
    yield "many readers", "floor", beside(bench.broker, bench.curl_download(passes=3))

    bench.set_latency(0)
    bench.fill("second")
    uploads = "; ".join(map(shlex.join, bench.curl_uploads("second")))
    yield "beside an upload", "floor", beside(bench.broker, ["sh", "-ec", uploads])
    yield "beside an upload", "ottla", bench.beside_upload()
    if store == "emulator":
        yield "metadata", "ottla", bench.metadata(segments)


def timed(work):
    start = time.monotonic()
    work()
    return time.monotonic() - start


def children_cpu_s():
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


def main():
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
    rounds, megabytes, segments = (1, 100, 10_000) if options.smoke else (3, 1000, 1_000_000)
    run_with_librdkafka()
    build("ottla-bench-driver", with_kafka=False)

    # On SIGTERM, stop the broker and the store.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    figures = Figures()
    for store in (options.store or STORES) * (options.rounds or rounds):
        with ExitStack() as stack:
            work_dir = Path(tempfile.mkdtemp(prefix="bench-", dir=TARGET))
            stack.callback(shutil.rmtree, work_dir, ignore_errors=True)
            bench = Bench(stack, work_dir, megabytes, store)
            for name, kind, result in measure(bench, store, segments):
                figures.add(f"{store}: {name}", kind, **result)

    measured = [
        rows.Row("tiered", name, name, ROWS[name.split(": ")[1]], also=("mb_per_s", "p99_ms"))
        for name in figures.rows
    ]
    print(report.markdown(figures, measured))
    if options.plot:
        options.plot.write_text(plot.svg(figures, measured))

    bad = list(report.regressions(figures, measured)) if options.smoke else []
    for line in bad:
        print(f"regression: {line}")
    return 1 if bad else 0
