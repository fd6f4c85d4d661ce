"""Many partitions in topics with a hundred each: creation with one request, resources at rest, and
startup after a clean stop and after a kill.

Creation ends when every partition responds, not with the response to CreateTopics. Each partition
then gets a record, so that recovery has to read every log. The first acknowledgement after a start
is measured on a partition of the last topic.

`drive` runs the load generator benches/driver, and returns its measurements by phase. `kind` is
"kafka", "ottla" or "floor". The floor is a lower bound for the creation: it only creates the
directories and writes a topic id into each. `bench.wants` returns whether the command line selects
any of the given rows of the result table.
"""

import time

from benches.lib.side_by_side import cpu, drive

KINDS = ("floor", "kafka", "ottla")
SMOKE_KINDS = ("floor", "ottla")
PER_TOPIC = 100


def measure(bench, kind):
    topics = bench.sizes.partitions // PER_TOPIC
    if kind == "floor":
        if bench.wants("partitions", "create"):
            phases = drive("floor-create", dir=bench.part_dir, topics=topics, partitions=PER_TOPIC)
            add_phase(bench, kind, "create", phases["floor-create"])
        return

    last = f"many-{topics - 1}"
    with bench.broker(kind) as broker:
        broker.start()
        phase = drive(
            "create", broker, prefix="many", topics=topics, partitions=PER_TOPIC, fill=True
        )["create"]
        add_phase(bench, kind, "create", phase)

        time.sleep(bench.sizes.rest_seconds)
        bench.add("partitions", "rss", kind, rss_mb=broker.rss_mb())
        if not bench.wants("partitions", "restart-clean", "restart-kill", "stop"):
            return

        bench.add("partitions", "stop", kind, seconds=broker.timed_stop())
        # first_ack() starts the broker, and measures until it acknowledges a record.
        add_phase(bench, kind, "restart-clean", broker.first_ack(last))

        if bench.wants("partitions", "restart-kill"):
            time.sleep(bench.sizes.rest_seconds)
            broker.kill9()
            add_phase(bench, kind, "restart-kill", broker.first_ack(last))


def add_phase(bench, kind, key, phase):
    bench.add("partitions", key, kind, seconds=phase["seconds"], cpu_s=cpu(phase))
