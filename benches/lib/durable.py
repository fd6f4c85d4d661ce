"""Durable acknowledgements: each of many producers waits until its record is synced.

The load generator benches/driver runs the producers (benches/driver/src/durable.rs). The `work` of
a row of the result table names the generator's command and options.

`kind` is "kafka", "ottla" or "floor". The floor uses no broker: it writes a record and syncs it,
repeatedly. A broker that syncs once for several producers is faster.
"""

from benches.lib.side_by_side import cpu, drive

KINDS = ("floor", "kafka", "ottla")
SMOKE_KINDS = ("floor", "ottla")
# The duration of the warm-up, as a fraction of the measured time.
WARM_UP = 0.5


def measure(bench, kind):
    rows = bench.wanted("durable")
    seconds = bench.sizes.seconds

    if kind == "floor":
        for row in rows:
            phases = drive(row.work.floor, dir=bench.part_dir, seconds=seconds, **row.work.options)
            add(bench, row, kind, phases[row.work.floor])
        return

    with bench.broker(kind) as broker:
        broker.start()
        for row in rows:
            work = row.work
            warm_up_options = {**work.options, "partitions": 1}
            drive(work.command, broker, topic="warm", seconds=seconds * WARM_UP, **warm_up_options)

            phases = drive(work.command, broker, topic=row.key, seconds=seconds, **work.options)
            add(bench, row, kind, phases[work.command])


def add(bench, row, kind, phase):
    bench.add(
        "durable",
        row.key,
        kind,
        requests_per_s=phase["operations"] / phase["seconds"],
        p50_ms=phase["p50_ms"],
        p99_ms=phase["p99_ms"],
        us_per_request=cpu(phase) * 1e6 / phase["operations"],
    )
