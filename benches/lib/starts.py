"""An empty broker: time until its first acknowledged record, resources at rest and with idle
connections, and the duration of its stop. Its directory is formatted before the run.

`drive` runs the load generator benches/driver, and returns its measurements by phase. `bench.add`
records values in a row of the result table, for the `kind` "kafka" or "ottla".
"""

import time

from benches.lib.side_by_side import cpu, drive

KINDS = ("kafka", "ottla")
SMOKE_KINDS = ("ottla",)


def measure(bench, kind):
    with bench.broker(kind) as broker:
        phase = broker.first_ack("first", create=True)
        bench.add("starts", "start", kind, ms=phase["seconds"] * 1e3, cpu_s=cpu(phase))

        time.sleep(bench.sizes.rest_seconds)
        idle = broker.rss_mb()
        bench.add("starts", "rss-idle", kind, rss_mb=idle)

        if bench.wants("starts", "connections"):
            count = bench.sizes.connections
            phase = drive(
                "connections", broker, count=count, rest_seconds=bench.sizes.rest_seconds
            )["connections"]
            # The additional memory per connection.
            bench.add("starts", "connections", kind, kib=(phase["rss_mb"] - idle) * 1024 / count)

        bench.add("starts", "stop", kind, ms=broker.timed_stop() * 1e3)
