"""Changes of the voters, for scenarios about the quorum."""

import base64

from compat.lib.cluster.requests import succeeded
from compat.lib.harness import eventually

METADATA = "__cluster_metadata"
# Settings with which snapshots soon replace the start of the metadata log.
SHORT_METADATA_LOG = {
    "metadata.log.max.record.bytes.between.snapshots": 2000,
    "metadata.log.segment.ms": 1000,
    "metadata.max.retention.bytes": 1,
    "metadata.max.retention.ms": 1,
}


def voters(cluster):
    """Returns the directory id of each voter, by its node id."""
    return {
        voter["ReplicaId"]: voter["ReplicaDirectoryId"]
        for voter in cluster.quorum()["CurrentVoters"]
    }


def add_voter(cluster, node):
    """Makes the node a voter. Repeats the request until it succeeds or has had its effect."""
    directory_id = _directory_id(node)
    listeners = [{"Name": "CONTROLLER", "Host": node.name, "Port": node.controller_port}]

    def try_to_add():
        if node.id in voters(cluster):
            return True
        response = cluster.any.call(
            "AddRaftVoter",
            ClusterId=cluster.id,
            TimeoutMs=10000,
            VoterId=node.id,
            VoterDirectoryId=directory_id,
            Listeners=listeners,
        )
        return succeeded(response)

    eventually(try_to_add, f"node {node.id} becomes a voter", timeout_s=30)


def remove_voter(cluster, node_id):
    """Removes a voter. Repeats the request until it succeeds or has had its effect."""

    def try_to_remove():
        directory_id = voters(cluster).get(node_id)
        if not directory_id:
            return True
        response = cluster.any.call(
            "RemoveRaftVoter", ClusterId=cluster.id, VoterId=node_id, VoterDirectoryId=directory_id
        )
        return succeeded(response)

    eventually(try_to_remove, f"node {node_id} is no voter any more", timeout_s=30)


def expect_working(cluster, replicas):
    """Checks that the cluster can create a topic with these replicas, and write to it."""
    topic = cluster.ctx.unique()

    def try_to_create():
        cluster.create(topic, replicas)
        return True

    eventually(try_to_create, "a topic is created", timeout_s=30)
    cluster.write(topic, "v")


def _directory_id(node):
    """Returns the id of the node's metadata directory as bytes."""
    lines = (node.data_dir / "meta.properties").read_text().splitlines()
    line = next(line for line in lines if line.startswith("directory.id="))
    # Kafka omits the padding of base64, which Python requires.
    return base64.urlsafe_b64decode(line.removeprefix("directory.id=") + "==")
