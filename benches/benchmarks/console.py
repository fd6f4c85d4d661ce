"""Speed of the web console, and its effect on producers.

There is one broker, and the requests are those of the browser.

    benches/run console                 10,000 topics and 1,000 groups; 1 GB to search; 50 searches
                                        and 50 tails
    benches/run console --smoke         small sizes; fails only if a result is wrong
    benches/run console --only search   one of lists, search, interference; may be repeated

lists         Time until the complete response, for the first request and as the median of ten.
search        Megabytes of records per second of broker CPU (user + system), to find the oldest
              record of a topic. The physical limit is a substring search over the same segment
              files in the page cache.
interference  Produce latency at 1,000 records/s, alternately without and with 50 searches and 50
              tails. The tails follow the producer's topic. The HTTP clients run on the same
              machine, with the lowest priority.
"""

import argparse
import json
import os
import random
import shutil
import statistics
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from benches.lib.console_broker import ConsoleBroker
from benches.lib.side_by_side import build, drive
from compat.lib.paths import TARGET

NEEDLE = "ORD-FIRST"
LISTS = (
    "topics",
    "topics?sort=size_bytes&order=desc",
    "topics?sort=lag_max&order=desc",
    "topics?filter=t-99",
    "groups",
    "groups?sort=lag&order=desc",
    "search?q=t-99",
)


class Console(ConsoleBroker):
    def items(self, path, body):
        with self.request(path, body) as response:
            for line in map(json.loads, response):
                if line["type"] == "error":
                    raise SystemExit(f"{path}: {line['error']}")
                if line["type"] == "item":
                    yield line["item"]

    def command(self, *words):
        return [os.environ["OTTLA_BIN"], *map(str, words), "-b", self.broker.bootstrap]

    def ottla(self, *words):
        return subprocess.run(
            self.command(*words), check=True, capture_output=True, text=True
        ).stdout

    def fill(self, topic, megabytes):
        """Writes orders of about 300 bytes to six partitions. Only the first one contains
        NEEDLE.
        """
        self.ottla("topic", "create", topic, "--partitions", 6)
        self.ottla("produce", topic, json.dumps({"order": NEEDLE, "customer": {"id": -1}}))

        rng = random.Random(1)
        orders = (random_order(rng) for _ in range(10_000))
        lines = "".join(json.dumps(order) + "\n" for order in orders).encode()

        with subprocess.Popen(
            self.command("produce", topic, "-z", "none"),
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
        ) as producer:
            for _ in range(megabytes * 10**6 // len(lines)):
                producer.stdin.write(lines)
        if producer.returncode != 0:
            raise SystemExit(f"cannot fill {topic}")


def random_order(rng):
    return {
        "order": f"ORD-{rng.randrange(10**9)}",
        "customer": {"id": rng.randrange(10**6), "country": rng.choice(["DE", "FR", "US"])},
        "items": [
            {
                "sku": rng.randbytes(8).hex(),
                "quantity": rng.randrange(9),
                "price": rng.randrange(9999) / 100,
            }
            for _ in range(3)
        ],
        "status": "PAID",
    }


def create_topics_and_groups(console, topics, groups):
    """Creates topics in ten batches, and groups that each have offsets in one topic."""
    # The names begin with "t-09" to "t-99", so the filter "t-99" in LISTS matches one batch.
    for batch in range(10):
        drive(
            "create",
            console.broker,
            prefix=f"t-{batch}9",
            topics=topics // 10,
            partitions=1,
            fill=True,
        )

    def create_group(number):
        topic = f"t-{number % 10}9-{number // 10}"
        console.ottla("group", "seek", f"g-{number}", "--to", 0, "--topic", topic, "--yes")

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(create_group, range(groups)))


def check_list(path, page, expected_total):
    # The console cannot track all topics of the one principal that has written to them, so it is
    # expected to report incomplete client data.
    has_omissions = any(
        omission["subject"] != "complete client data" for omission in page["omissions"]
    )
    has_wrong_total = expected_total is not None and page.get("total") != expected_total
    if not page["items"] or has_omissions or has_wrong_total:
        raise SystemExit(
            f"{path} is incomplete: {page.get('total')} rows, omissions {page['omissions']}"
        )


def lists(console, options):
    topics, groups = (200, 20) if options.smoke else (10_000, 1000)
    create_topics_and_groups(console, topics, groups)

    totals = {"topics": topics, "groups": groups}
    for path in LISTS:
        times_ms = []
        for _ in range(10):
            begun = time.monotonic()
            with console.request(path) as response:
                page = json.load(response)
            times_ms.append((time.monotonic() - begun) * 1000)
            check_list(path, page, totals.get(path))

        yield (
            f"`{path}` with {topics:,} topics and {groups:,} groups",
            f"{statistics.median(times_ms):.0f} ms (first request: {times_ms[0]:.0f} ms)",
        )


def search(console, options):
    console.fill("orders", options.megabytes)
    segments = list(console.broker.data_dir.glob("orders-*/*.log"))
    megabytes = sum(segment.stat().st_size for segment in segments) / 1e6

    begun_s = time.process_time()
    for segment in segments:
        with open(segment, "rb", buffering=0) as file:
            while chunk := file.read(1 << 20):
                # This byte is not valid in UTF-8, so the JSON records do not contain it.
                chunk.find(b"\xff")
    yield (
        "physical limit: `read` and `memchr`",
        f"{megabytes / (time.process_time() - begun_s):.0f} MB per CPU-second",
    )

    for query in (NEEDLE, "value.customer.id == -1"):
        begun_s = sum(console.broker.cpu())
        items = list(console.items("records/search", {"topic": "orders", "filter": query}))
        used_s = sum(console.broker.cpu()) - begun_s
        found = [record for item in items for record in item["records"]]
        if len(found) != 1 or not items[-1]["progress"]["is_complete"]:
            raise SystemExit(
                f"the search for {query} found {len(found)} records: {items[-1]['progress']}"
            )
        yield (
            f"search of {megabytes:.0f} MB for `{query}`",
            f"{megabytes / used_s:.0f} MB per CPU-second",
        )


@contextmanager
def streams(console, count):
    """Keeps `count` searches and `count` tails running."""
    stop = threading.Event()
    started = threading.Semaphore(0)

    def read(path, body):
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
        is_first = True
        while not stop.is_set():
            with console.request(path, body) as response:
                if is_first:
                    started.release()
                    is_first = False
                while not stop.is_set() and response.read1(1 << 20):
                    pass

    requests = [
        ("records/search", {"topic": "orders", "filter": NEEDLE}),
        ("records/tail", {"topic": "live"}),
    ] * count
    with ThreadPoolExecutor(len(requests)) as pool:
        readers = [pool.submit(read, *request) for request in requests]
        try:
            # If a stream has not started, `result` below raises the error of its reader.
            have_all_started = all(started.acquire(timeout=60) for _ in readers)
            if have_all_started:
                yield
        finally:
            stop.set()
            for reader in readers:
                reader.result()


def interference(console, options):
    console.fill("orders", options.megabytes)
    console.ottla("topic", "create", "live", "--partitions", 6)
    count, rounds, seconds = (3, 1, 2) if options.smoke else (50, 3, 10)

    def p99_ms():
        summary = console.ottla(
            "bench",
            "produce",
            "--topic",
            "live",
            "--rate",
            1000,
            "--duration",
            f"{seconds}s",
            "-o",
            "json",
        )
        return json.loads(summary)["latency_ms"]["p99"]

    idle_runs = []
    busy_runs = []
    for _ in range(rounds):
        idle_runs.append(p99_ms())
        with streams(console, count):
            busy_runs.append(p99_ms())

    idle = statistics.median(idle_runs)
    busy = statistics.median(busy_runs)
    yield (
        f"p99 of Produce with {count} searches and {count} tails",
        f"{busy:.2f} ms, {busy / idle:.1f} times that without them ({idle:.2f} ms)",
    )
    yield "RSS afterwards", f"{console.broker.rss_mb():.0f} MB"


def main():
    parts = {part.__name__: part for part in (lists, search, interference)}
    parser = argparse.ArgumentParser(
        prog="benches/run console",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--smoke", action="store_true")
    parser.add_argument("--only", action="append", choices=parts)

    options = parser.parse_args()
    options.megabytes = 20 if options.smoke else 1000
    build("ottla-bench-driver", with_kafka=False)

    print("| measurement | result |\n|-|-|")
    for name in options.only or parts:
        run_dir = Path(tempfile.mkdtemp(prefix="bench-", dir=TARGET))
        console = Console(run_dir)
        try:
            for measurement, result in parts[name](console, options):
                print(f"| {measurement} | {result} |", flush=True)
        finally:
            console.broker.kill9()
            shutil.rmtree(run_dir, ignore_errors=True)
