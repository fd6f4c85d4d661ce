"""Changes of the voters, for scenarios about the quorum."""

import base64

from compat.lib.cluster.requests import succeeded
from compat.lib.harness import eventually

METADATA = "__cluster_metadata"
SHORT_METADATA_LOG = {
    "metadata.log.max.record.bytes.between.snapshots": 2000,
    "metadata.log.segment.ms": 1000,
    "metadata.max.retention.bytes": 1,
    "metadata.max.retention.ms": 1,
}


def voters(cluster):
    return {
        voter["ReplicaId"]: voter["ReplicaDirectoryId"]
        for voter in cluster.quorum()["CurrentVoters"]
    }


def add_voter(cluster, node):
    lines = (node.data_dir / "meta.properties").read_text().splitlines()
    directory_id = base64.urlsafe_b64decode(
        next(line for line in lines if line.startswith("directory.id=")).split("=")[1] + "=="
    )
    listeners = [{"Name": "CONTROLLER", "Host": node.name, "Port": node.controller_port}]

    def is_added():
        if node.id not in voters(cluster):
            succeeded(
                cluster.any.call(
                    "AddRaftVoter",
                    ClusterId=cluster.id,
                    TimeoutMs=10000,
                    VoterId=node.id,
                    VoterDirectoryId=directory_id,
                    Listeners=listeners,
                )
            )
        return True

    eventually(is_added, f"node {node.id} becomes a voter", 30)


def remove_voter(cluster, node_id):
    def is_removed():
        if directory_id := voters(cluster).get(node_id):
            succeeded(
                cluster.any.call(
                    "RemoveRaftVoter",
                    ClusterId=cluster.id,
                    VoterId=node_id,
                    VoterDirectoryId=directory_id,
                )
            )
        return True

    eventually(is_removed, f"node {node_id} is no voter any more", 30)


def expect_working(cluster, replicas):
    topic = cluster.ctx.unique()
    eventually(lambda: cluster.create(topic, replicas) or True, "a topic is created", 30)
    cluster.write(topic, "v")
