"""The procedures of docs/operating/backup.md: restores of backups that were taken node by node, and
the loss of all controllers.
"""

import shutil

import pytest

from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import TransactionalProducer, ottla, stays, succeeded
from compat.lib.harness import eventually

pytestmark = pytest.mark.ottla
METADATA_LOG = "__cluster_metadata-0"


def back_up(*nodes):
    """Copies the files of running nodes, like snapshots of their volumes."""
    for node in nodes:
        node.pause()
        shutil.copytree(node.data_dir, node.work_dir / "backup")
        node.resume()


def restore(cluster):
    for node in cluster.nodes.values():
        node.kill9()
    for node in cluster.nodes.values():
        shutil.rmtree(node.data_dir)
        (node.work_dir / "backup").rename(node.data_dir)


def prepare(*nodes):
    for node in nodes:
        code, output = ottla("repair-metadata", "--config", node.properties_path, "--after-restore")
        assert code == 0, output


def with_records(ctx, brokers, controllers, **options):
    cluster = ProductionCluster(ctx, brokers, controllers, **options)
    cluster.create("t", [1, 2, 3], min_insync_replicas=2)
    cluster.write("t", "a", "b")
    cluster.commit("g", "t", 1)
    return cluster


def expect_working(cluster, values):
    """Each replica has the records, also one that misses a change of the leader."""
    cluster.wait_for("t", isr=[1, 2, 3])
    cluster.expect_values("t", values)
    assert cluster.committed("g", "t") == 1, "committed offset"
    for leader, others in ((1, [2, 3]), (2, [3, 1]), (3, [1, 2])):
        cluster.move("t", [leader, *others])
        values = [*values, f"leader {leader}"]
        cluster.write("t", values[-1])
        cluster.roll([cluster[others[0]]])
        cluster.expect_values("t", values)
    eventually(
        lambda: all(cluster[node_id].stored("t") == values for node_id in (1, 2, 3)),
        "the replicas are equal",
    )
    code, output = ottla("scrub", "-b", cluster.any.bootstrap)
    assert code == 0, output


def test_without_changes_during_the_backup(ctx):
    """Brokers whose backup only has more NoOpRecords than that of the controllers start without a
    command.
    """
    cluster = with_records(ctx, 4, 3)
    back_up(*cluster.voters)
    end = cluster.quorum()["HighWatermark"]
    eventually(
        lambda: (
            min(observer["LogEndOffset"] for observer in cluster.quorum()["Observers"]) > end + 2
        ),
        "the brokers commit more records",
    )
    back_up(*cluster.brokers)
    restore(cluster)
    cluster.launch()
    expect_working(cluster, ["a", "b"])


@pytest.mark.ci
@pytest.mark.slow
def test_controllers_last(ctx):
    """With the recommended order, the cluster has the latest records of any replica, and the latest
    topics.
    """
    cluster = with_records(ctx, 4, 3)
    back_up(cluster[1], cluster[2], cluster[4])
    cluster.move("t", [2, 3, 1])
    cluster.write("t", "c")
    back_up(cluster[3])
    cluster.create("new", [4])
    back_up(*cluster.voters)
    restore(cluster)
    prepare(*cluster.nodes.values())
    cluster.launch()
    cluster.wait_for("new", leader=4)
    expect_working(cluster, ["a", "b", "c"])


@pytest.mark.slow
def test_controllers_first(ctx):
    """Brokers with later metadata stop, name the command, and keep everything that the controllers
    do not know.
    """
    cluster = with_records(ctx, 4, 3)
    back_up(*cluster.voters)
    cluster.create("new", [1])
    cluster.write("new", "v")
    values = ["a", "b"]
    for epoch in range(9):
        cluster.move("t", [[2, 3, 1], [1, 2, 3]][epoch % 2])
        values.append(f"epoch {epoch}")
        cluster.write("t", values[-1])
    producer_id = TransactionalProducer(cluster).producer[0]
    cluster.wait_for_metadata()
    back_up(*cluster.brokers)
    restore(cluster)
    prepare(*cluster.voters)
    for node in cluster.nodes.values():
        node.launch()
    for node in cluster.brokers:
        eventually(lambda node=node: not node.running(), f"broker {node.id} stops", 30)
        assert "--after-restore" in node.log_text(), node.log_text()
    prepare(*cluster.brokers)
    for node in cluster.brokers:
        node.launch()
    expect_working(cluster, values)
    response = eventually(
        lambda: succeeded(cluster.any.call("InitProducerId", TransactionalId=None)),
        "a new producer gets an id",
    )
    assert response["ProducerId"] > producer_id + 1000, "new producer id"
    for name in (METADATA_LOG, "new-0"):
        assert any(
            path.stat().st_size for path in cluster[1].data_dir.glob(f"{name}.*-stray/*.log")
        ), f"copy of {name}"


@pytest.mark.parametrize("is_dynamic", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_combined_nodes(ctx, is_dynamic):
    """The node with the latest backup wins the election, although it starts last."""
    cluster = with_records(ctx, 3, 0, is_dynamic=is_dynamic)
    back_up(cluster[1], cluster[2])
    cluster.create("new", [3])
    producer = TransactionalProducer(cluster)
    producer.write("new", "v")
    producer.end(commit=True)
    cluster.expect_values("new", ["v"])
    back_up(cluster[3])
    restore(cluster)
    prepare(*cluster.brokers)
    for node in (cluster[1], cluster[2]):
        node.launch()
    stays(
        lambda: not any("is ready" in cluster[node_id].log_text() for node_id in (1, 2)),
        "the majority elects no leader",
        6,
    )
    cluster[3].start()
    cluster.expect_values("new", ["v"])
    expect_working(cluster, ["a", "b"])
    assert not any(
        (node.data_dir / METADATA_LOG / "restored").exists() for node in cluster.brokers
    ), "marker of the restore"


@pytest.mark.slow
@pytest.mark.parametrize("is_dynamic", [False, True])
def test_metadata_from_a_broker(ctx, is_dynamic):
    """Controllers with an old backup or with new disks continue with the metadata log of a broker,
    and nothing is lost.
    """
    cluster = with_records(ctx, 4, 3, is_dynamic=is_dynamic)
    back_up(*cluster.voters)
    cluster.create("new", [4])
    cluster.write("new", "v")
    cluster.roll(cluster.voters)
    cluster.wait_for_metadata()
    for node in (*cluster.voters, *cluster.brokers):
        node.kill9()
    for node in cluster.voters:
        if is_dynamic:
            shutil.rmtree(node.data_dir)
            (node.work_dir / "backup").rename(node.data_dir)
        else:
            node.wipe().format()
        shutil.rmtree(node.data_dir / METADATA_LOG, ignore_errors=True)
        shutil.copytree(
            cluster[1].data_dir / METADATA_LOG,
            node.data_dir / METADATA_LOG,
            ignore=shutil.ignore_patterns("quorum-state*"),
        )
    prepare(*cluster.nodes.values())
    cluster.launch()
    cluster.expect_values("new", ["v"])
    expect_working(cluster, ["a", "b"])


@pytest.mark.slow
def test_voter_without_a_backup(ctx):
    """Two of three dynamic voters elect a leader after their markers were deleted."""
    cluster = with_records(ctx, 3, 3, is_dynamic=True)
    cluster.nodes.pop(103).kill9()
    eventually(lambda: cluster.wait_for_metadata() or True, "the quorum works", 30)
    back_up(*cluster.brokers, cluster[101], cluster[102])
    restore(cluster)
    prepare(*cluster.nodes.values())
    for node_id in (101, 102):
        (cluster[node_id].data_dir / METADATA_LOG / "restored").unlink()
    cluster.launch()
    expect_working(cluster, ["a", "b"])
