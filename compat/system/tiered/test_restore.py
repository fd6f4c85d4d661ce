"""`ottla tier restore` and `ottla tier check`."""

import json
import shutil

import pytest

from compat.lib import text_batches
from compat.lib.cluster.requests import TransactionalProducer, ottla, stays
from compat.lib.harness import eventually, expect, expect_eq, expect_in
from compat.lib.text_batches import numbered
from compat.system.tiered import stores
from compat.system.tiered.tiered import (
    EARLIEST_LOCAL,
    LATEST,
    TIERED,
    after_unclean_election,
    consume,
    delete_records,
    expect_values,
    objects,
    offset,
    three_segments,
    tier,
    tiered_cluster,
    wait_until_remote,
    with_fragile_metadata,
    write_segments,
)

pytestmark = pytest.mark.ottla
MESSAGE_TOO_LARGE = 10


def destroy(cluster):
    for node in cluster.nodes.values():
        node.kill9()
        shutil.rmtree(node.data_dir)


def restore(cluster, *arguments):
    code, output = tier(cluster, "restore", *arguments)
    expect_eq(code, 0, output)
    return output


@pytest.mark.parametrize("store", [pytest.param("file", marks=pytest.mark.ci), "s3", "azure"])
def test_cluster_is_restored(ctx, store):
    """After the loss of all nodes, a new cluster serves the same records at the same offsets, and
    continues after them.
    """
    settings = {
        "file": dict,
        "s3": lambda: stores.s3_settings(stores.s3(ctx).port),
        "azure": lambda: stores.azure_settings(ctx),
    }[store]()
    old = tiered_cluster(ctx, 3, {**settings, "rsm.config.compression.enabled": "true"})
    old.create("t", [1, 2], [2, 3], **TIERED)
    values, producer = (
        write_segments(old, "t", ["deleted"], numbered(3, "a")),
        TransactionalProducer(old),
    )
    delete_records(old, "t", 1)
    for replicas, commit in (([2, 3], False), ([3, 1], True)):
        old.move("t", replicas)
        producer.write("t", f"commit={commit}")
        producer.end(commit)
        wait_until_remote(old, "t")
    old.write("t", "other partition", partition=1)
    eventually(lambda: not old.leader("t", 1).stored("t", 1), "the second partition is remote", 30)
    eventually(
        lambda: " 0 to" not in tier(old, "restore", "t", "--dry-run")[1].splitlines()[1],
        "the deleted segment is gone",
    )
    records, end = consume(old.leader("t"), "t", 1), offset(old, "t", LATEST)
    destroy(old)

    new = tiered_cluster(ctx, 3, settings)
    expect_in("\nt ", tier(new, "restore")[1])
    restore(new, "t", "-r", 2)
    expect_eq((new.offsets("t"), new.offsets("t", 1)), ((1, end), (0, 1)))
    for replica in new.state("t").replicas:
        expect_eq(consume(new[replica], "t", 1), records)
    new.write("t", "new")
    new.alter("t", local_retention_ms=1)
    wait_until_remote(new, "t")
    new.move("t", [({1, 2, 3} - set(new.state("t").replicas)).pop()])
    expected = [*values[1:], "commit=True", "new", "other partition"]
    # The Java consumer compares the leader epochs of the records with those of the partition.
    found = ctx.consume(
        "t", len(expected), "--isolation-level", "read_committed", "--group", "g", broker=new[1]
    )
    expect_eq(sorted(found), sorted(expected))
    states = [
        (row["is_in_cluster"], row["missing"])
        for row in json.loads(tier(new, "check", "-o", "json")[1])
    ]
    expect_eq(sorted(states), [(False, []), (True, [])])


def test_producers_of_the_lost_cluster(ctx):
    """A transaction whose marker is lost is aborted. New producers with the same ids lose no
    record, on any replica.
    """
    old = tiered_cluster(ctx)
    old.create("t", [1], **TIERED)
    old.append("t", text_batches.encode(["old"], (7000, 0), 0))
    producer = TransactionalProducer(old)
    producer.write("t", "undecided")
    eventually(
        lambda: old[1].segments("t")[-1].stem.endswith("02"), "local retention rolls the segment"
    )
    old.alter("t", local_retention_ms=-2)
    producer.end(True)
    old.alter("t", local_retention_bytes=10)
    eventually(lambda: offset(old, "t", EARLIEST_LOCAL) >= 2, "the transactional record is remote")
    destroy(old)
    for path in objects(old):
        if int(path.name[:20]) >= 2:
            path.unlink()

    new = tiered_cluster(ctx, 3)
    expect_in("Aborted the transaction at offset 1 of t-0", restore(new, "t", "-r", 2))
    new.move("t", new.state("t").replicas[::-1])
    new.append("t", text_batches.encode(["new"], (7000, 0), 0))
    new.append("t", text_batches.encode(["reused"], producer.producer, 0))
    expect_values(new, "t", ["old", "new", "reused"])


def test_drill_beside_the_source(ctx):
    """A restored topic is independent of its source: either one can be deleted."""
    cluster, values = three_segments(ctx)
    before = objects(cluster)
    expect_in("exists already", tier(cluster, "restore", "t")[1])
    for name in ("a", "b"):
        restore(cluster, "t", "--as", name, "-p", 2, "-r", 2)
        expect_values(cluster, name, values)
    cluster.write("a", "in an empty partition", partition=1)
    cluster.delete("a")
    eventually(
        lambda: len(objects(cluster)) == 2 * len(before),
        "the objects of the first copy are deleted",
    )
    expect_values(cluster, "t", values)
    cluster.delete("t")
    eventually(
        lambda: len(objects(cluster)) == len(before), "the objects of the source are deleted"
    )
    restore(cluster, "b", "--as", "c")
    expect_values(cluster, "c", values)


def test_interrupted_restore(ctx):
    """An incomplete topic rejects records. The same command continues, also after the death of the
    leader.
    """
    proxy = stores.Proxy(ctx, stores.s3(ctx).port)
    settings = stores.s3_settings(proxy.port)
    old, values = three_segments(ctx, store=settings)
    destroy(old)
    new = tiered_cluster(ctx, 3, settings)
    proxy.fault = lambda method, path: (
        403 if method == "PUT" and "00000000000000000000-" in path else None
    )
    code, output = tier(new, "restore", "t", "-r", 2, "--concurrency", 1)
    expect(code == 1 and "is incomplete" in output, output)
    leader = new.leader("t")
    expect_eq(
        leader.produce("t", text_batches.encode(["early"]), 0)["ErrorCode"], MESSAGE_TOO_LARGE
    )
    expect_eq(new.offsets("t"), (0, 0))
    expect_in("rejects all records", tier(new, "status")[1])
    expect_in("interrupted restore", tier(new, "restore")[1])
    leader.kill9()
    leader.start()
    proxy.fault = lambda method, path: None
    eventually(lambda: tier(new, "restore", "t")[0] == 0, "the restore is finished", 60)
    new.write("t", "new")
    expect_values(new, "t", [*values, "new"])
    expect(
        all(
            row["orphaned"] == []
            for row in json.loads(tier(new, "check", "-o", "json")[1])
            if row["is_in_cluster"]
        ),
        "objects are left over",
    )


def test_source_expires_during_the_restore(ctx):
    """The oldest segment is deleted before it is copied. The new topic starts after it."""
    proxy = stores.Proxy(ctx, stores.s3(ctx).port)
    cluster, values = three_segments(ctx, store=stores.s3_settings(proxy.port))

    def expire(method, path):
        if method == "PUT" and path.endswith("incomplete"):
            delete_records(cluster, "t", 3)
            eventually(
                lambda: " 0 to" not in tier(cluster, "restore", "t", "--dry-run")[1],
                "the first segment is deleted",
            )

    proxy.fault = expire
    expect_in("Restored a part of r", tier(cluster, "restore", "t", "--as", "r")[1])
    expect_eq(cluster.offsets("r"), (3, 9))
    expect_values(cluster, "r", values[3:], 3)


@pytest.mark.ci
def test_lost_segment(ctx):
    """A restore names the offsets of a truncated object, and restores the others. Consumers do not
    skip the gap.
    """
    cluster, values = three_segments(ctx)
    for path in objects(cluster, "log"):
        if 3 <= int(path.name[:20]) < 6:
            path.write_bytes(path.read_bytes()[:-1])
    code, output = tier(cluster, "restore", "t", "--as", "r")
    expect(
        code == 1
        and "0 to 2, 6 to 8" in output
        and "lacks segments before offset 6" in output
        and "Restored a part of r" in output,
        output,
    )
    eventually(lambda: cluster.leader("r").fetch("r", 3)["ErrorCode"] == -1, "the fetch fails")
    eventually(
        lambda: "has no segment with offset 3" in tier(cluster, "status", "r")[1],
        "the status has the gap",
    )
    expect_values(cluster, "r", values[6:], 6)


def test_unclean_election_in_the_source(ctx):
    """Records that an unclean election has discarded do not return, although they have the highest
    offsets.
    """
    cluster, values = after_unclean_election(ctx)
    values += write_segments(cluster, "t", ["new"])
    restore(cluster, "t", "--as", "r", "-r", 2)
    cluster.write("r", "next")
    expect_values(cluster, "r", [*values, "next"])
    expect_in(" 0 to 1\n", tier(cluster, "restore", "t", "--dry-run")[1])
    cluster.alter("r", local_retention_ms=1)
    wait_until_remote(cluster, "r")
    delete_records(cluster, "r", 2)
    stays(
        lambda: cluster.offsets("r") == (2, 3), "the log does not continue after another segment", 1
    )
    cluster.delete("r")
    cluster.alter("t", retention_ms=1)
    eventually(lambda: not objects(cluster), "retention also deletes the discarded segments")


@pytest.mark.ci
def test_check(ctx):
    """The check names missing and orphaned objects, and only the missing ones make it fail."""
    cluster, lose_metadata = with_fragile_metadata(ctx)
    code, output = tier(cluster, "check")
    expect(code == 0 and output.endswith(" ok\n"), output)
    path = objects(cluster, "indexes")[0]
    orphan = shutil.copy(path, path.with_name(f"{0:020}-{'A' * 22}.indexes"))
    code, output = tier(cluster, "check", "t")
    expect(code == 0 and f"orphaned: {orphan.relative_to(cluster.root)}" in output, output)
    path.unlink()
    code, output = tier(cluster, "check")
    expect(
        code == 1 and f"missing: {path.relative_to(cluster.root)} (offsets 0 to" in output, output
    )
    lose_metadata()
    eventually(lambda: "has no segment" in tier(cluster, "status")[1], "the metadata is lost")
    code, output = tier(cluster, "check")
    expect(code == 1 and "metadata is missing" in output and "orphaned" not in output, output)
    code, output = tier(
        cluster, "check", "--override", f"ottla.tiered.url=file://{cluster.root}-typo"
    )
    expect(code == 2 and not cluster.root.with_name("store-typo").exists(), output)


def test_restore_into_the_wrong_store(ctx):
    """A restore whose objects the brokers cannot find fails, and continues with their store. It
    leaves no file after the topic's deletion.
    """
    cluster, values = three_segments(ctx)
    before, backup = objects(cluster), shutil.copytree(cluster.root, ctx.work_dir / "backup")
    expect_in(
        "The brokers must use",
        tier(
            cluster, "restore", "t", "--as", "r", "--override", f"ottla.tiered.url=file://{backup}"
        )[1],
    )
    restore(cluster, "t", "--as", "r")
    expect_values(cluster, "r", values)
    cluster.delete("r")
    eventually(lambda: objects(cluster) == before, "only the source has objects")


@pytest.mark.ci
def test_check_during_copies_and_deletions(ctx):
    """Segments that are copied or deleted during the check are no findings."""
    proxy = stores.Proxy(ctx, stores.s3(ctx).port)
    cluster, _ = three_segments(ctx, store=stores.s3_settings(proxy.port))
    changes = []

    def change_before_the_listing(method, path):
        if "list-type" in path and "delimiter" not in path and not changes:
            changes.extend(write_segments(cluster, "t", ["new"]))
            delete_records(cluster, "t", 3)
            eventually(
                lambda: " 0 to" not in tier(cluster, "restore", "t", "--dry-run")[1],
                "the first segment is deleted",
            )

    proxy.fault = change_before_the_listing
    code, output = tier(cluster, "check")
    expect(changes and code == 0 and output.endswith(" ok\n"), output)


def test_wrong_store(ctx):
    """The commands name a missing bucket and a refused connection."""
    for port, bucket, message in (
        (stores.s3(ctx).port, "other", "bucket"),
        (1, "bucket", "Connection refused"),
    ):
        settings = {**stores.s3_settings(port), "ottla.tiered.url": f"s3://{bucket}"}
        overrides = [f"--override={key}={value}" for key, value in settings.items()]
        for command in (("tier", "restore"), ("check",)):
            code, output = ottla(*command, *overrides)
            expect(code == 1 and message in output, output)
