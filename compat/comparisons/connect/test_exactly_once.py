"""An exactly-once source. It commits records and source offsets in one transaction, so that no line
is repeated even after a kill.
"""

from compat.comparisons.connect.lines import line, of_source
from compat.comparisons.connect.workers import Connect
from compat.lib.harness import eventually, expect, expect_eq

# A new worker first reads the offsets topic to its end, and therefore waits for the transaction of
# the killed worker to end.
SOURCE = {
    "exactly.once.support": "required",
    "transaction.boundary": "poll",
    "producer.override.transaction.timeout.ms": "10000",
}


class Source:
    """A growing file, and its lines as seen by consumers with read_committed."""

    def __init__(self, ctx, connect):
        self.ctx, self.connect, self.count = ctx, connect, 0
        self.name = ctx.unique("once")
        self.file = ctx.work_dir / self.name
        self.file.touch()
        connect.source(self.name, self.file, self.name, **SOURCE)
        connect.wait_for(self.name)

    def write(self, count):
        with self.file.open("a") as file:
            file.writelines(
                f"{line(self.name, n)}\n" for n in range(self.count, self.count + count)
            )
        self.count += count

    def end(self):
        lines = self.ctx.tool(
            "kafka-get-offsets", "--topic", self.name, broker=self.connect.broker, rc=None
        ).lines
        return int(lines[0].split(":")[2]) if lines else 0

    def write_until_in_the_middle(self, count):
        before = self.end()
        self.write(count)
        eventually(lambda: self.end() > before, "the source is in the middle", interval_s=0.02)

    def expect_exact(self):
        def complete():
            numbers = of_source(
                self.name, [value for _, value in self.ctx.read(self.name, self.connect.broker)]
            )
            expect(len(numbers) >= self.count, f"{len(numbers)} committed lines of {self.count}")
            return numbers

        expect_eq(
            eventually(complete, f"{self.count} committed lines", timeout_s=60),
            list(range(self.count)),
            "committed lines",
        )
        position = {
            "partition": {"filename": str(self.file)},
            "offset": {"position": self.file.stat().st_size},
        }
        expect_eq(
            self.connect.rest("GET", f"/connectors/{self.name}/offsets"),
            {"offsets": [position]},
            "the source's offset",
        )


def test_exactly_once(ctx):
    """An exactly-once source survives a killed worker and a killed broker."""
    connect = Connect(ctx, workers=1, **{"exactly.once.source.support": "enabled"})
    source = Source(ctx, connect)
    source.write(1000)
    source.expect_exact()

    source.write_until_in_the_middle(60000)
    connect.kill_worker(connect.workers[0])
    source.write(1000)
    connect.add_worker()
    connect.wait_until_ready()
    source.expect_exact()

    source.write_until_in_the_middle(60000)
    connect.broker.kill9()
    source.write(1000)
    connect.broker.start()
    source.expect_exact()
    assert source.end() > source.count, "the topic holds the markers of transactions"
