"""Tolerances that Apache Kafka shows with tiered storage."""

import time
from pathlib import Path

import pytest

from compat.comparisons.tolerances.kafka import HOUR_MS, OBSERVATION_S, stale_metadata, two_brokers
from compat.lib import build, text_batches
from compat.lib.cluster.requests import stays, succeeded
from compat.lib.harness import eventually

pytestmark = pytest.mark.slow

METADATA_TOPIC = "__remote_log_metadata"
TASK_INTERVAL = "remote.log.manager.task.interval.ms"
SETTINGS = {
    "log.flush.start.offset.checkpoint.interval.ms": HOUR_MS,
    "remote.log.storage.system.enable": "true",
    "remote.log.storage.manager.class.name": "GatedStore",
    TASK_INTERVAL: 500,
    "remote.log.metadata.manager.listener.name": "PLAINTEXT",
    "rlmm.config.remote.log.metadata.topic.num.partitions": 1,
    "rlmm.config.remote.log.metadata.topic.replication.factor": 1,
    "rlmm.config.remote.log.metadata.topic.min.isr": 1,
}


@pytest.fixture(scope="module")
def cluster(module_ctx):
    """Two brokers that share the directory `cluster.store`. Each has its own `gate`."""
    class_path = build.java_classes("gated-store", Path(__file__).parent / "java")
    cluster = two_brokers(module_ctx, SETTINGS)
    cluster.store = module_ctx.work_dir / "store"
    cluster.store.mkdir()
    for node in cluster.brokers:
        node.gate = node.work_dir / "gate"
        plugin = {
            # Without Kafka's jars, which the plugin's class loader would load a second time.
            "remote.log.storage.manager.class.path": class_path.split(":")[-1],
            "rsm.config.directory": cluster.store,
            "rsm.config.gate": node.gate,
        }
        node.configure(plugin)
    cluster.start()

    # The faults of broker 2 must not affect the remote log metadata.
    cluster.leader(METADATA_TOPIC)
    cluster.move(METADATA_TOPIC, [1])
    return cluster


def create_with_closed_segment(cluster, replicas):
    topic = cluster.ctx.unique()
    cluster.create(topic, replicas, remote_storage_enable="true", segment_ms=60_000)
    # The second batch rolls the segment, because the first one is older than `segment.ms`.
    cluster.append(topic, text_batches.encode(["old"], timestamp=int(time.time() - 120) * 1000))
    cluster.write(topic, "new")
    return topic


def objects(cluster, topic):
    return list(cluster.store.glob(f"{topic}.*"))


def test_objects_outlive_interrupted_deletion(cluster):
    """A leader that crashes during the deletion of remote segments does not resume it."""
    leader = cluster[2]
    topic = create_with_closed_segment(cluster, [2])
    eventually(lambda: objects(cluster, topic), "the segment is uploaded", timeout_s=30)
    eventually(lambda: "to remote storage with segment-id" in leader.log_text(), "the copy ends")

    leader.gate.touch()
    cluster.delete(topic)
    eventually(leader.gate.read_text, "the leader begins to delete the object")
    leader.kill9()
    leader.gate.unlink()

    leader.start()
    cluster.wait_for_brokers([1, 2])
    cluster.wait_for_metadata()
    stays(lambda: objects(cluster, topic), "the object exists", OBSERVATION_S)


def test_objects_outlive_late_upload(cluster):
    """An object remains if a former leader uploads it after the new one has deleted the topic."""
    former = cluster[2]
    former.gate.touch()
    topic = create_with_closed_segment(cluster, [2, 1])
    eventually(former.gate.read_text, "the upload begins", timeout_s=30)

    with stale_metadata(cluster):
        cluster.move(topic, [1, 2])
        eventually(lambda: objects(cluster, topic), "the new leader uploads a copy", timeout_s=30)
        cluster.delete(topic)
        eventually(lambda: not objects(cluster, topic), "the new leader deletes the objects")

        former.gate.unlink()
        eventually(lambda: objects(cluster, topic), "the former leader completes its upload")

    eventually(lambda: not former.replica_dir(topic), "the former leader deletes its replica")
    stays(lambda: objects(cluster, topic), "the object exists", OBSERVATION_S)


def test_divergence_before_first_epoch(ctx, cluster):
    """After a crash, a leader has its old log start offset but not the epochs that retention has
    removed. A follower with a divergent record before the first epoch keeps it and joins the ISR.
    """
    leader, follower = cluster[1], cluster[2]
    topic = ctx.unique()
    cluster.create(
        topic, [2, 1], remote_storage_enable="true", segment_ms=HOUR_MS, retention_ms=HOUR_MS
    )

    # Only broker 2 has offset 0 in epoch 0.
    (replication,) = cluster.links(1, 2)
    replication.drop()
    succeeded(follower.produce(topic, text_batches.encode(["divergent"]), acks=1))
    follower.kill9()
    replication.heal()
    cluster.wait_for(topic, leader=1, epoch=1)

    # Broker 1 commits offsets 0 and 1 in epoch 1, and retention deletes the first of them.
    expired = text_batches.encode(["expired"], timestamp=int(time.time()) * 1000 - 2 * HOUR_MS)
    assert cluster.append(topic, expired) == 0
    cluster.write(topic, "new")
    epochs = leader.replica_dir(topic) / "leader-epoch-checkpoint"
    eventually(lambda: cluster.offsets(topic) == (1, 2), "retention applies", timeout_s=30)
    eventually(lambda: leader.stored(topic) == ["new"], "the local segment is deleted")
    eventually(lambda: epochs.read_text().splitlines()[2:] == ["1 1"], "the epochs are truncated")

    # The task that restores the log start offset first runs before the remote log metadata is
    # loaded. Its second run follows after this interval, by default 30 s.
    leader.kill9()
    leader.start({TASK_INTERVAL: HOUR_MS})
    try:
        assert cluster.offsets(topic) == (0, 2)

        follower.start()
        cluster.wait_for(topic, leader=1, isr=[1, 2])
        assert follower.stored(topic) == ["divergent", "new"]
        eventually(
            lambda: follower.read(topic) == (["divergent", "new"], 0),
            "a consumer reads the divergent record from the follower",
        )
    finally:
        leader.restart({TASK_INTERVAL: SETTINGS[TASK_INTERVAL]})
