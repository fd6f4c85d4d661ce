"""The requests with which tests operate a ProductionCluster: administration, records, offsets and
transactions.

Requests and responses are dicts with the field names of Kafka's message schemas. eventually() calls
a function until it returns a true value, for a timeout in seconds, and returns that value. It also
retries after a failed expect() or succeeded(), so inside such a function these mean "not yet".
`via` selects the broker whose metadata is read, because brokers apply changes at different times.
"""

import os
import subprocess
import time
from collections import namedtuple

from compat.lib import text_batches
from compat.lib.harness import eventually, expect, expect_eq

TOPIC_RESOURCE = 2
BROKER_RESOURCE = 4

# The operations of IncrementalAlterConfigs.
SET_CONFIG = 0
DELETE_CONFIG = 1

# The types of ElectLeaders.
PREFERRED_ELECTION = 0
UNCLEAN_ELECTION = 1

UNKNOWN_TOPIC_OR_PARTITION = 3
NOT_LEADER_OR_FOLLOWER = 6
REQUEST_TIMED_OUT = 7
COORDINATOR_LOAD_IN_PROGRESS = 14
COORDINATOR_NOT_AVAILABLE = 15
NOT_COORDINATOR = 16
NOT_ENOUGH_REPLICAS = 19
CONCURRENT_TRANSACTIONS = 51
UNSTABLE_OFFSET_COMMIT = 88
# The errors with which a broker rejects a batch before it appends it.
NOT_APPENDED = (UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER, NOT_ENOUGH_REPLICAS)
RETRIED_AT_COORDINATOR = (
    REQUEST_TIMED_OUT,
    COORDINATOR_LOAD_IN_PROGRESS,
    COORDINATOR_NOT_AVAILABLE,
    NOT_COORDINATOR,
    CONCURRENT_TRANSACTIONS,
    UNSTABLE_OFFSET_COMMIT,
)

# The key types of FindCoordinator.
GROUP = 0
TRANSACTION = 1

# The special timestamps of ListOffsets.
EARLIEST_TIMESTAMP = -2
LATEST_TIMESTAMP = -1

# The metadata of a partition. `elr` has the eligible leader replicas (KIP-966).
State = namedtuple("State", "leader epoch replicas isr elr offline")


class ClusterRequests:
    """The methods of ProductionCluster that send requests."""

    @property
    def any(self):
        """A broker that responds to requests."""
        return next(node for node in self.brokers if _is_responsive(node))

    def roll(self, nodes, settings=None):
        """Restarts the nodes one by one, and waits for full ISRs after each."""

        def all_in_sync():
            topics = self.any.call("Metadata", Topics=None)["Topics"]
            return all(
                len(partition["IsrNodes"]) == len(partition["ReplicaNodes"])
                for topic in topics
                for partition in topic["Partitions"]
            )

        for node in nodes:
            node.restart(settings)
            eventually(
                all_in_sync,
                f"all replicas are in sync after the restart of node {node.id}",
                timeout_s=30,
            )

    def _is_live(self, node):
        """Returns whether the broker responds to requests and is in the metadata for clients."""
        return _is_responsive(node) and node.id in self.any.live_brokers()

    # Metadata

    def wait_for_brokers(self, ids, via=None):
        def are_registered():
            expect_eq((via or self.any).live_brokers(), sorted(ids), "live brokers")
            return True

        eventually(are_registered, "the brokers are registered", timeout_s=30)

    def state(self, topic, partition=0, via=None):
        """Returns the State of a partition in the metadata of the broker `via`, or of any."""
        response = (via or self.any).call("DescribeTopicPartitions", Topics=[{"Name": topic}])
        partitions = response["Topics"][0]["Partitions"]
        entry = next((entry for entry in partitions if entry["PartitionIndex"] == partition), None)
        expect(entry, f"{topic}-{partition} does not exist")

        return State(
            leader=entry["LeaderId"],
            epoch=entry["LeaderEpoch"],
            replicas=entry["ReplicaNodes"],
            isr=sorted(entry["IsrNodes"]),
            elr=sorted(entry["EligibleLeaderReplicas"] or []),
            offline=entry["OfflineReplicas"],
        )

    def wait_for(self, topic, partition=0, via=None, **fields):
        """Waits until the State of the partition has these values."""

        def matches():
            state = self.state(topic, partition, via)
            expect(fields.items() <= state._asdict().items(), str(state))
            return state

        return eventually(matches, f"{topic}-{partition} has {fields}", timeout_s=20)

    def leader(self, topic, partition=0):
        """Waits until the partition has a leader, and returns that node."""
        return eventually(
            lambda: self.nodes.get(self.state(topic, partition).leader),
            f"{topic}-{partition} has a leader",
            timeout_s=20,
        )

    def quorum(self):
        """Waits until the metadata quorum has a leader, and returns its description."""

        def described():
            response = self.any.call(
                "DescribeQuorum",
                Topics=[{"TopicName": "__cluster_metadata", "Partitions": [{"PartitionIndex": 0}]}],
            )
            if response["ErrorCode"]:
                return None

            partition = first_partition(response)
            return None if partition["ErrorCode"] else partition

        return eventually(described, "the quorum has a leader", timeout_s=30)

    def active_controller(self):
        return self[self.quorum()["LeaderId"]]

    # Administration

    def create(self, topic, *assignments, **configs):
        """Creates a topic with one list of replicas per partition. Underscores in the names of
        settings stand for dots.
        """
        request = {
            "Name": topic,
            # Both must be -1 with explicit assignments.
            "NumPartitions": -1,
            "ReplicationFactor": -1,
            "Assignments": [
                {"PartitionIndex": index, "BrokerIds": replicas}
                for index, replicas in enumerate(assignments)
            ],
            "Configs": [
                {"Name": name.replace("_", "."), "Value": str(value)}
                for name, value in configs.items()
            ],
        }
        # The schema of this request spells the field with a lowercase letter.
        response = self.any.call("CreateTopics", Topics=[request], timeoutMs=25000)
        succeeded(response["Topics"][0])

        # The controller responds before the brokers know the topic. Wait for the replicas of the
        # last partition, whose record is the last one, unless they are stopped, paused or fenced.
        last_partition = len(assignments) - 1
        for node in self.brokers:
            if node.id in assignments[-1] and self._is_live(node):
                self.wait_for(topic, last_partition, via=node, replicas=assignments[-1])

    def delete(self, topic):
        response = self.any.call("DeleteTopics", TopicNames=[topic], TimeoutMs=25000)
        succeeded(response["Responses"][0])

    def alter(self, resource, **configs):
        """Changes settings of a topic (a name), a broker (an id) or all brokers (None). The value
        None deletes a setting.
        """
        changes = [
            {
                "Name": name.replace("_", "."),
                "ConfigOperation": DELETE_CONFIG if value is None else SET_CONFIG,
                "Value": None if value is None else str(value),
            }
            for name, value in configs.items()
        ]
        request = {
            "ResourceType": TOPIC_RESOURCE if isinstance(resource, str) else BROKER_RESOURCE,
            "ResourceName": str(resource or ""),
            "Configs": changes,
        }

        # The settings of one broker must be sent to that broker. Any broker takes the others.
        node = self.nodes.get(resource, self.any)
        response = node.call("IncrementalAlterConfigs", Resources=[request])
        succeeded(response["Responses"][0])
        self.wait_for_metadata()

    def wait_for_metadata(self):
        """Waits until all live brokers have applied all earlier changes of the metadata.

        Brokers apply the metadata log in order, so a broker that knows a new, temporary topic has
        applied everything before it.
        """
        live = [node for node in self.brokers if self._is_live(node)]
        expect(live, "no broker is live")

        topic = self.ctx.unique("barrier")
        self.create(topic, [live[0].id])
        for node in live:
            self.wait_for(topic, via=node, replicas=[live[0].id])
        self.delete(topic)

    def reassign(self, topic, replicas, partition=0):
        """Starts a reassignment. None cancels it."""
        topics = [
            {"Name": topic, "Partitions": [{"PartitionIndex": partition, "Replicas": replicas}]}
        ]
        response = succeeded(self.any.call("AlterPartitionReassignments", Topics=topics))
        succeeded(response["Responses"][0]["Partitions"][0])

    def move(self, topic, replicas, partition=0):
        """Reassigns a partition, and makes the first replica its leader."""
        self.reassign(topic, replicas, partition)
        self.wait_for(topic, partition, replicas=replicas, isr=sorted(replicas))

        def is_elected():
            # Repeat the election: the controller does not prefer a replica that was repaired after
            # damage until the next heartbeat of its broker.
            self.elect(topic, partition)
            return self.state(topic, partition).leader == replicas[0]

        eventually(is_elected, f"broker {replicas[0]} leads {topic}-{partition}", timeout_s=20)

        # Both the new leader and the broker that later lookups use must know the result.
        self.wait_for(topic, partition, via=self[replicas[0]], leader=replicas[0])
        self.wait_for(topic, partition, leader=replicas[0])

    def elect(self, topic, partition=0, is_unclean=False):
        """Returns the error code of the election."""
        response = self.any.call(
            "ElectLeaders",
            ElectionType=UNCLEAN_ELECTION if is_unclean else PREFERRED_ELECTION,
            TopicPartitions=[{"Topic": topic, "Partitions": [partition]}],
        )
        return succeeded(response)["ReplicaElectionResults"][0]["PartitionResult"][0]["ErrorCode"]

    # Records

    def write(self, topic, *batches, partition=0):
        """Writes one batch per argument with acks=all. An argument is a record or a list of
        records.
        """
        for records in batches:
            batch = text_batches.encode(records if isinstance(records, list) else [records])
            self.append(topic, batch, partition)

    def append(self, topic, batch, partition=0, **fields):
        """Returns the offset of the batch. Only retries requests that were not executed."""

        def executed():
            response = self.leader(topic, partition).produce(topic, batch, partition, **fields)
            expect(response["ErrorCode"] not in NOT_APPENDED, str(response))
            return response

        response = eventually(
            executed, f"the leader of {topic}-{partition} accepts the batch", timeout_s=20
        )
        return succeeded(response)["BaseOffset"]

    def expect_values(self, topic, values, partition=0, offset=0):
        """Waits until a consumer of committed records reads exactly these values."""

        def has_values():
            actual = self.leader(topic, partition).read(topic, partition, offset)
            expect_eq(actual, (values, 0), "values and error code")
            return True

        eventually(has_values, f"{topic}-{partition} has the expected records", timeout_s=15)

    def offsets(self, topic, partition=0):
        """Returns the log start offset and the high watermark."""

        def offset(timestamp):
            requested = {"PartitionIndex": partition, "Timestamp": timestamp}
            topics = [{"Name": topic, "Partitions": [requested]}]
            response = self.leader(topic, partition).call(
                "ListOffsets", ReplicaId=-1, Topics=topics
            )
            return succeeded(first_partition(response))["Offset"]

        return eventually(
            lambda: (offset(EARLIEST_TIMESTAMP), offset(LATEST_TIMESTAMP)),
            f"the leader of {topic}-{partition} lists its offsets",
        )

    # Coordinators

    def coordinate(self, key_type, key, api, result=lambda response: response, **fields):
        """Sends a request to a coordinator. `result` selects the part of the response that has the
        error code, and which is returned.
        """

        def executed():
            lookup = succeeded(self.any.call("FindCoordinator", Key=key, KeyType=key_type))
            coordinator = self[lookup["NodeId"]]

            response = coordinator.call(api, **fields)
            # An error of the whole request takes precedence, because the response may then lack the
            # part.
            part = response if response.get("ErrorCode") else result(response)
            expect(part["ErrorCode"] not in RETRIED_AT_COORDINATOR, str(part))
            return part

        return eventually(executed, f"the coordinator executes {api}", timeout_s=30)

    def commit(self, group, topic, offset):
        topics = [{"Name": topic, "Partitions": [{"CommittedOffset": offset}]}]
        partition = self.coordinate(
            GROUP, group, "OffsetCommit", first_partition, GroupId=group, Topics=topics
        )
        succeeded(partition)

    def committed(self, group, topic):
        topics = [{"Name": topic, "PartitionIndexes": [0]}]
        partition = self.coordinate(
            GROUP,
            group,
            "OffsetFetch",
            first_partition,
            GroupId=group,
            Topics=topics,
            RequireStable=True,
        )
        return succeeded(partition)["CommittedOffset"]


class TransactionalProducer:
    """A producer that adds its partitions to the transaction explicitly, and writes to partition 0
    of each topic.
    """

    def __init__(self, cluster, transactional_id="txn", timeout_s=600):
        self.cluster = cluster
        self.id = transactional_id
        self.sequences = {}  # the next sequence number, by topic

        response = self._call_coordinator(
            "InitProducerId", TransactionalId=self.id, TransactionTimeoutMs=timeout_s * 1000
        )
        self.producer = response["ProducerId"], response["ProducerEpoch"]

        self.identity = {
            "TransactionalId": self.id,
            "ProducerId": response["ProducerId"],
            "ProducerEpoch": response["ProducerEpoch"],
        }

    def add(self, topic):
        request = {**self.identity, "Topics": [{"Name": topic, "Partitions": [0]}]}
        # Version 4 batches several transactions, so the schema has a prefix on the older fields.
        fields = {f"V3AndBelow{name}": value for name, value in request.items()}

        def result(response):
            partition = response["ResultsByTopicV3AndBelow"][0]["ResultsByPartition"][0]
            return {"ErrorCode": partition["PartitionErrorCode"]}

        self._call_coordinator("AddPartitionsToTxn", result=result, **fields)

    def batch(self, topic, *records):
        """Encodes the next batch for the topic without sending it."""
        sequence = self.sequences.get(topic, 0)
        self.sequences[topic] = sequence + len(records)
        return text_batches.encode(records, self.producer, sequence, is_transactional=True)

    def write(self, topic, *records):
        self.add(topic)
        batch = self.batch(topic, *records)

        def append():
            self.cluster.append(topic, batch, TransactionalId=self.id)
            return True

        eventually(append, "the transactional batch is written", timeout_s=30)

    def send_offset(self, group, topic, offset):
        self._call_coordinator("AddOffsetsToTxn", GroupId=group, **self.identity)

        topics = [{"Name": topic, "Partitions": [{"CommittedOffset": offset}]}]
        partition = self.cluster.coordinate(
            GROUP,
            group,
            "TxnOffsetCommit",
            first_partition,
            GroupId=group,
            Topics=topics,
            **self.identity,
        )
        succeeded(partition)

    def end(self, commit):
        self._call_coordinator("EndTxn", Committed=commit, **self.identity)

    def _call_coordinator(self, api, **arguments):
        """Sends a request that must succeed to the transaction coordinator."""
        return succeeded(self.cluster.coordinate(TRANSACTION, self.id, api, **arguments))


def ottla(*arguments):
    """Returns the exit code and the output of a command."""
    result = subprocess.run(
        [os.environ["OTTLA_BIN"], *map(str, arguments)],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=90,
        check=False,
    )
    return result.returncode, result.stdout


def _is_responsive(node):
    return node.running() and not node.is_paused


def first_partition(response):
    return response["Topics"][0]["Partitions"][0]


def succeeded(response):
    expect(not response["ErrorCode"], f"the request failed: {response}")
    return response


def stays(condition, what, seconds):
    """Checks repeatedly that the condition holds, for events that must not occur."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        expect(condition(), f"no longer true: {what}")
        time.sleep(0.2)
