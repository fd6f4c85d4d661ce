"""The measurements of the benchmark `steady`. Each returns the figures by kind of broker."""

import math
import sys
import time
from dataclasses import dataclass, replace
from statistics import mean

from benches.lib.hot import touch_memory
from benches.lib.side_by_side import Unfinished
from benches.lib.steady.workloads import P99_MAX_MS, PERCENTILES, RECORD_BYTES

# A broker is warm when it has run under load for this time,
FIRST_WARM_UP_S = 180
# its CPU time has fallen by less than this share since the previous window,
CPU_DECLINE_MAX = 0.05
# and its JIT compiler has used less than this share of it.
COMPILER_SHARE_MAX = 0.02
WARM_UP_MAX_S = 900
# A broker sustains a rate if the consumers receive this share of it.
SUSTAINED_SHARE = 0.98
# On a machine with less idle time, the CPU time of a broker shows what it gets, not what it needs.
IDLE_SHARE_MIN = 0.1


@dataclass(frozen=True)
class Durations:
    """The lengths of the phases in seconds, and the effort for the highest rate."""

    window_s: float  # one step of a warm-up, or of the search for the highest rate
    measurement_s: float
    backlog_s: float  # the backlog has the records of this time
    rate_factor_max: float  # limits the highest rate, relative to that of the workload
    bisections: int
    # Whether the brokers must be warm, and must sustain the rate.
    is_strict: bool


FULL = Durations(
    window_s=15,
    measurement_s=60,
    backlog_s=120,
    rate_factor_max=math.inf,
    bisections=3,
    is_strict=True,
)
SMOKE = Durations(
    window_s=2, measurement_s=3, backlog_s=4, rate_factor_max=2, bisections=0, is_strict=False
)


def measure(testbed, workload, durations):
    measurement = {"fixed rate": fixed_rate, "backlog": backlog, "highest rate": highest_rate}
    return measurement[workload.measurement](testbed, workload, durations)


def fixed_rate(testbed, workload, durations):
    """Measures the CPU time and the latency at the rate of the workload. Returns no figures if the
    cluster does not sustain it.
    """
    with testbed.load(workload) as load:
        start_s = time.monotonic()
        previous = warm_up(load, durations, start_s)
        while workload.is_at_retention_limit and not load.has_deleted_segments():
            previous = observe(load, durations.window_s, start_s)

        # A broker can look warm for one short window, so the measurement must confirm it.
        while True:
            warm_up_s = time.monotonic() - start_s
            prepare_page_cache(load, durations.measurement_s)
            window = observe(load, durations.measurement_s, start_s)
            if not durations.is_strict or is_warm(load, previous, window):
                break
            previous = window

        is_saturated = window.idle_s < IDLE_SHARE_MIN * window.seconds
        if durations.is_strict and (is_saturated or not is_sustained(window, workload)):
            brokers = " and ".join(testbed.kinds)
            message = f"{workload.name}: the rate is too high for {brokers} here; see --scale"
            print(message, file=sys.stderr)
            return {}
        return figures_by_kind(testbed, window, warm_up_s=warm_up_s)


def backlog(testbed, workload, durations):
    """Measures the latency while another consumer reads older records from the disk. One pass over
    the backlog takes only seconds, so the result is the sum of many.
    """
    records = int(workload.records_per_s * durations.backlog_s)
    replayed_bytes = []

    def replay(load):
        load.evict_from_page_cache()
        load.window_of(1)
        return load.window(
            lambda: replayed_bytes.append(load.clients.call("replay", records=records)["bytes"])
        )

    with testbed.load(workload) as load:
        start_s = time.monotonic()
        warm_up(load, durations, start_s)
        load.window_of(max(start_s + durations.backlog_s - time.monotonic(), 0))

        # The first pass warms up the code for old records.
        replay(load)
        replayed_bytes.clear()

        window = replay(load)
        while window.seconds < durations.measurement_s:
            window += replay(load)

        return figures_by_kind(
            testbed,
            window,
            mb_per_s=sum(replayed_bytes) / 1e6 / window.seconds,
            disk_mb=sum(usage.disk_read_bytes for usage in window.usages.values()) / 1e6,
        )


def highest_rate(testbed, workload, durations):
    """Searches for the highest rate with a p99 below P99_MAX_MS: doubles the rate until it fails,
    and then bisects. The other figures are those at that rate, and show what has limited it.
    """
    figures_by_rate = {}

    def attempt(records_per_s):
        candidate = replace(workload, records_per_s=records_per_s)
        with testbed.load(candidate) as load:
            prepare_page_cache(load, durations.window_s)
            load.window_of(durations.window_s / 3)
            window = observe(load, durations.window_s, time.monotonic())

        has_passed = is_sustained(window, candidate) and window.latency_ms(99) < P99_MAX_MS
        if has_passed:
            figures = figures_by_kind(testbed, window, highest_per_s=records_per_s)
            figures_by_rate[records_per_s] = figures
        return has_passed

    def passes(records_per_s):
        # A single pause of the machine must not end the search.
        return attempt(records_per_s) or attempt(records_per_s)

    with testbed.load(workload) as load:
        warm_up(load, durations, time.monotonic())

    passed = 0
    failed = workload.records_per_s
    while failed <= durations.rate_factor_max * workload.records_per_s and passes(failed):
        passed = failed
        failed *= 2

    for _ in range(durations.bisections):
        middle = (passed + failed) // 2
        if passes(middle):
            passed = middle
        else:
            failed = middle
    return figures_by_rate.get(passed, {})


def warm_up(load, durations, start_s):
    """Runs the load until the brokers are warm, and returns the last window."""
    window = observe(load, durations.window_s, start_s)
    while durations.is_strict:
        previous = window
        window = observe(load, durations.window_s, start_s)
        if is_warm(load, previous, window):
            break
    return window


def is_warm(load, previous, window):
    def is_steady(kind):
        percent = window.percent(kind)
        is_level = percent >= (1 - CPU_DECLINE_MAX) * previous.percent(kind)
        return is_level and window.percent(kind, "compiler_s") <= COMPILER_SHARE_MAX * percent

    has_run_enough = load.testbed.loaded_s[load.code_path] >= FIRST_WARM_UP_S
    return has_run_enough and all(map(is_steady, load.testbed.kinds))


def prepare_page_cache(load, seconds):
    """Uses the memory that the records of the next `seconds` will need; see touch_memory()."""
    workload = load.workload
    bytes_per_s = workload.records_per_s * RECORD_BYTES * workload.layout.replicas
    touch_memory(load.cluster.directory, int(bytes_per_s * seconds))
    # Lets the clients catch up after that write.
    load.window_of(1)


def observe(load, seconds, start_s):
    """Returns the next window, and prints it. Fails if the warm-up since `start_s` is too long."""
    if time.monotonic() - start_s > WARM_UP_MAX_S:
        raise Unfinished(f"{load.workload.name}: no steady state after {WARM_UP_MAX_S} s")

    window = load.window_of(seconds)
    report_progress(load, window)
    return window


def is_sustained(window, workload):
    return window.records_per_s >= SUSTAINED_SHARE * workload.records_per_s


def figures_by_kind(testbed, window, **common):
    latencies = {f"p{percentile}_ms": window.latency_ms(percentile) for percentile in PERCENTILES}
    figures = {
        kind: {
            "cpu_percent": window.percent(kind),
            "compiler_percent": window.percent(kind, "compiler_s"),
            "clients_percent": 100 * window.clients_cpu_s / window.seconds,
            "idle_percent": 100 * window.idle_s / window.seconds,
            "records_per_s": window.records_per_s,
            **latencies,
            **common,
        }
        for kind in testbed.kinds
    }

    # The memory of a JVM would only reflect the heap that the benchmark gives it.
    if nodes := [node for node in window.usages if node.kind == "ottla"]:
        figures["ottla"]["rss_mb"] = mean(node.rss_mb() for node in nodes)
    return figures


def report_progress(load, window):
    brokers = (
        f"{kind} {window.percent(kind):.1f} % (compiler {window.percent(kind, 'compiler_s'):.1f})"
        for kind in load.testbed.kinds
    )
    print(
        f"  {load.workload.name}: {window.records_per_s:.0f} of {load.workload.records_per_s}"
        f" records/s, p99 {window.latency_ms(99):.1f} ms, {', '.join(brokers)},"
        f" idle {window.idle_s / window.seconds:.0%}",
        file=sys.stderr,
        flush=True,
    )
