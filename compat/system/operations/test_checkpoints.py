"""Replicas with damage in the files that have no checksum."""

import pytest

from compat.lib import text_batches
from compat.lib.cluster.production import ProductionCluster
from compat.lib.harness import eventually, expect_eq
from compat.lib.text_batches import numbered

pytestmark = pytest.mark.ottla


def replace(name, old, new):
    def damage(directory):
        text = (directory / name).read_text()
        assert old in text, text
        (directory / name).write_text(text.replace(old, new, 1))

    return damage


def flip_last_epoch(directory):
    segment = max(directory.glob("*.log"))
    data = bytearray(segment.read_bytes())
    data[list(text_batches.decode(data))[-1].position + 14] ^= 1
    segment.write_bytes(data)


DAMAGES = [
    replace("../log-start-offset-checkpoint", "t 0 1", "t 0 5"),
    replace("../recovery-point-offset-checkpoint", "t 0 ", "t 0 9"),
    replace("leader-epoch-checkpoint", " 3\n", " 2\n"),
    lambda directory: (directory / "leader-epoch-checkpoint").unlink(),
    replace("partition.metadata", "version: 0", "version: 1"),
    flip_last_epoch,
]


@pytest.mark.parametrize("stop", ["stop", "kill9"])
@pytest.mark.parametrize("victim", ["leader", "follower"])
def test_damaged_file(ctx, victim, stop):
    """After each damage, the broker starts, and both replicas get the same batches with all
    acknowledged records.
    """
    intervals = {
        f"log.flush.{name}.checkpoint.interval.ms": 100 for name in ("offset", "start.offset")
    }
    cluster, values = ProductionCluster(ctx, 3, settings=intervals), numbered(6)
    cluster.create("t", [2, 1])
    cluster.write("t", *values[:3])
    cluster.move("t", [1, 2])
    cluster.write("t", *values[3:])
    cluster[1].call(
        "DeleteRecords",
        Topics=[{"Name": "t", "Partitions": [{"PartitionIndex": 0, "Offset": 1}]}],
        TimeoutMs=20000,
    )
    directory = cluster[1].replica_dir("t")
    for index, damage in enumerate(DAMAGES):
        cluster.move("t", [1, 2])
        eventually(
            lambda: (
                "t 0 1" in (directory / "../log-start-offset-checkpoint").read_text()
                or damage is not DAMAGES[0]  # noqa: B023
            ),
            "the checkpoint",
        )
        if victim == "leader":
            cluster[2].stop()
        values.append(f"w{index}")
        cluster.write("t", values[-1])
        getattr(cluster[1], stop)()
        if victim == "follower":
            cluster.wait_for("t", leader=2)
        damage(directory)
        cluster[1].start()
        if victim == "leader":
            cluster[2].start()
        cluster.wait_for("t", isr=[1, 2])
        eventually(
            lambda: (
                expect_eq(
                    *(
                        b"".join(segment.read_bytes() for segment in cluster[n].segments("t"))
                        for n in (1, 2)
                    ),
                    "batches",
                )
                or True
            ),
            "the replicas are equal",
        )
        cluster.move("t", [1, 2])
        cluster.expect_values("t", values[1:], offset=1)
