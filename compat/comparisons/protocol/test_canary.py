"""Latency of an ordinary client while another client attacks the broker.

Each attack consists of small requests that earlier versions needed many seconds or gigabytes of
memory for. The 99th percentile of the latency must stay below three times its value without the
attack. docs/operating/request-limits.md lists the limits that the broker applies.
"""

import base64
import os
import threading
import time
import zlib

import pytest

from compat.comparisons.protocol.canary import Canary, produce
from compat.lib.batches import batch, record, with_header
from compat.lib.harness import eventually, expect

pytestmark = [pytest.mark.ottla, pytest.mark.alone, pytest.mark.timeout(900)]

CPU_MAX_S = 4
GZIP = 1


def _member_id():
    return base64.urlsafe_b64encode(os.urandom(16)).decode().rstrip("=")


def test_regular_expression_of_a_group(ctx):
    """A regular expression in a heartbeat does not delay other clients."""
    canary = Canary(ctx)
    canary.create(["a" * 240 + f"{number:06}" for number in range(300)])
    canary.coordinator("group")

    def subscribe(**subscription):
        member = {
            "GroupId": "group",
            "MemberId": _member_id(),
            "MemberEpoch": 0,
            "RebalanceTimeoutMs": 60_000,
            "TopicPartitions": [],
        }
        return canary.call_coordinator("ConsumerGroupHeartbeat", 1, {**member, **subscription})

    subscribe(SubscribedTopicNames=["canary"])
    canary.attack(
        "heartbeats with regular expressions",
        lambda: [
            subscribe(SubscribedTopicNames=[], SubscribedTopicRegex="(?:.?){5000}x" + "y" * number)
            for number in range(3)
        ],
    )


def test_regular_expression_of_transactions(ctx):
    """A regular expression in ListTransactions does not delay other clients."""
    canary = Canary(ctx)
    for number in range(6):
        transactional_id = "a" * 30_000 + str(number)
        canary.coordinator(transactional_id, 1)
        canary.call_coordinator(
            "InitProducerId",
            4,
            {
                "TransactionalId": transactional_id,
                "TransactionTimeoutMs": 60_000,
                "ProducerId": -1,
                "ProducerEpoch": -1,
            },
        )
    request = {
        "TransactionalIdPattern": "(?:.?){9000}[b-z]",
        "StateFilters": [],
        "ProducerIdFilters": [],
        "DurationFilter": -1,
    }
    # In versions with this fault, each request took 3 to 5 s.
    canary.attack(
        "ListTransactions with a regular expression",
        lambda: [canary.connection.call("ListTransactions", 2, request) for _ in range(3)],
    )


def _compressed_batch(megabytes, timestamp):
    """One gzip batch with one record of 1 MiB of zeros per megabyte. The timestamps of the records
    are 1 ms apart.
    """
    compressor, records = zlib.compressobj(9, wbits=31), b""
    for delta in range(megabytes):
        records += compressor.compress(record(delta, bytes(1 << 20), timestamp_delta=delta))
    records += compressor.flush()
    return with_header(records, megabytes, GZIP, timestamp, timestamp + megabytes - 1)


def test_offsets_of_a_compressed_batch(ctx):
    """ListOffsets by time does not hold a whole decompressed batch."""
    canary = Canary(ctx)
    timestamp = time.time_ns() // 1_000_000
    assert produce(canary.connection, "canary", _compressed_batch(250, timestamp)) == 0, (
        "the batch was refused"
    )
    partition = {"PartitionIndex": 0, "Timestamp": timestamp + 249}
    request = {"ReplicaId": -1, "Topics": [{"Name": "canary", "Partitions": [partition]}]}

    def attack():
        connections = [canary.connect() for _ in range(16)]
        threads = [
            threading.Thread(target=connection.call, args=["ListOffsets", 5, request])
            for connection in connections
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(120)

    # In versions with this fault, the broker used 3.6 GB.
    canary.attack("16 ListOffsets by time into 250 MB", attack)


def test_polls_of_a_fetch_session(ctx):
    """Pipelined polls of a large fetch session take little memory."""
    canary = Canary(ctx)
    canary.create(["wide"], partitions=10_000)
    topic = canary.connection.call("Metadata", 12, {"Topics": [{"Name": "wide"}]})["Topics"][0]
    base = {
        "ReplicaId": -1,
        "MinBytes": 50_000_000,
        "MaxBytes": 55_000_000,
        "ForgottenTopicsData": [],
        "RackId": "",
    }
    partitions = [
        {
            "Partition": number,
            "CurrentLeaderEpoch": -1,
            "FetchOffset": 0,
            "LastFetchedEpoch": -1,
            "LogStartOffset": -1,
            "PartitionMaxBytes": 1000,
        }
        for number in range(10_000)
    ]
    opening = {
        **base,
        "MaxWaitMs": 0,
        "SessionId": 0,
        "SessionEpoch": 0,
        "Topics": [{"TopicId": topic["TopicId"], "Partitions": partitions}],
    }

    def attack():
        pollers = []
        for _ in range(3):
            poller = canary.connect()
            pollers.append(poller)
            session = poller.call("Fetch", 13, opening)["SessionId"]
            polls = (
                {
                    **base,
                    "MaxWaitMs": 600_000,
                    "SessionId": session,
                    "SessionEpoch": epoch,
                    "Topics": [],
                }
                for epoch in range(1, 256)
            )
            poller.socket.sendall(b"".join(poller.frame("Fetch", 13, poll) for poll in polls))
        time.sleep(3)
        for partition in range(3):
            expect(
                produce(canary.connection, "wide", batch([b"x"]), partition) == 0,
                "a record was refused",
            )

    # In versions with this fault, each connection took 450 MB of memory, and each produced record 2
    # to 4 s of CPU time.
    canary.attack("765 polls of 10,000 partitions", attack)


def test_names_of_new_topics(ctx):
    """CreateTopics with many names does not delay other changes."""
    canary = Canary(ctx)
    canary.create([f"t.{number:06}" for number in range(4000)])
    topics = [
        {"Name": f"x.{number:06}", "NumPartitions": 0, "ReplicationFactor": 1}
        for number in range(20_000)
    ]

    def attack():
        answer = canary.connection.call("CreateTopics", 7, {"Topics": topics, "timeoutMs": 60_000})
        expect(
            all(topic["ErrorCode"] != 0 for topic in answer["Topics"]),
            "topics without partitions were created",
        )

    # In versions with this fault, other changes waited for 10 s.
    canary.attack("CreateTopics with 20,000 names", attack)


def test_tasks_of_a_streams_group(ctx):
    """Heartbeats of a streams group at its limit cost little."""
    canary = Canary(ctx)
    canary.create(["wide"], partitions=1000)
    canary.coordinator("application")
    subtopologies = [
        {
            "SubtopologyId": str(number),
            "SourceTopics": ["wide"],
            "SourceTopicRegex": [],
            "StateChangelogTopics": [],
            "RepartitionSinkTopics": [],
            "RepartitionSourceTopics": [],
            "CopartitionGroups": [],
        }
        for number in range(400)
    ]

    def heartbeat(member, epoch, **more):
        return canary.call_coordinator(
            "StreamsGroupHeartbeat",
            0,
            {
                "GroupId": "application",
                "MemberId": member,
                "MemberEpoch": epoch,
                "EndpointInformationEpoch": 0,
                "RebalanceTimeoutMs": 60_000,
                **more,
            },
        )

    def attack():
        members = {}
        for number in range(3):
            joining = {
                "Topology": {"Epoch": 0, "Subtopologies": subtopologies},
                "ActiveTasks": [],
                "StandbyTasks": [],
                "WarmupTasks": [],
                "ProcessId": f"process-{number}",
                "ClientTags": [],
            }
            member = _member_id()
            members[member] = heartbeat(member, 0, **joining)["MemberEpoch"]
        for _ in range(10):
            for member, epoch in members.items():
                heartbeat(member, epoch)

    # In versions with this fault, each heartbeat took 0.5 s of CPU time.
    canary.attack("33 heartbeats of 400,000 tasks", attack, cpu_max_s=CPU_MAX_S)


def test_assignment_of_a_large_streams_group(ctx):
    """The assignment of 10,000 stateful tasks with standby replicas to 200 members does not delay
    other clients.
    """
    canary = Canary(
        ctx,
        ctx.new_broker(
            {"group.streams.num.standby.replicas": 2, "group.streams.initial.rebalance.delay.ms": 0}
        ),
    )
    topics = [f"wide-{number}" for number in range(10)]
    canary.create(topics, partitions=1000)
    canary.coordinator("application")
    subtopologies = [
        {"SubtopologyId": name, "SourceTopics": [name], "StateChangelogTopics": [{"Name": name}]}
        for name in topics
    ]

    def attack():
        group, times_s, tasks = _member_id(), [], []
        for number in range(200):
            start = time.monotonic()
            response = canary.call_coordinator(
                "StreamsGroupHeartbeat",
                0,
                {
                    "GroupId": group,
                    "MemberId": _member_id(),
                    "RebalanceTimeoutMs": 60_000,
                    "Topology": {"Subtopologies": subtopologies},
                    "ActiveTasks": [],
                    "StandbyTasks": [],
                    "WarmupTasks": [],
                    "ProcessId": f"process-{number}",
                    "ClientTags": [],
                },
            )
            times_s.append(time.monotonic() - start)
            expect(response["ErrorCode"] == 0, f"the member has not joined: {response}")
            tasks.append(sum(len(ids["Partitions"]) for ids in response["ActiveTasks"] or []))
            # A group computes at most one assignment per second.
            time.sleep(1.1 if number == 198 else 0.02)
        expect(tasks[0] == 10_000, f"the first member has {tasks[0]} tasks")
        print(f"longest heartbeat: {1000 * max(times_s):.0f} ms", flush=True)

    # The sync of the new partitions would raise the latency before the attack, and thus the limit.
    time.sleep(10)
    os.sync()
    canary.attack("200 members of a group with 10,000 tasks", attack)


def _pipeline(canary, api, version, request, count, connections=4):
    """Sends the request `count` times on each connection at once, and reads all responses."""
    clients = [canary.connect() for _ in range(connections)]
    for client in clients:
        client.socket.sendall(client.frame(api, version, request) * count)
    for client in clients:
        for _ in range(count):
            client.receive_frame()


def test_pipelined_descriptions(ctx):
    """Pipelined requests that read much metadata do not delay other clients."""
    canary = Canary(ctx)
    canary.create([f"t.{number:06}" for number in range(5000)])
    request = {"TimeoutMs": 60_000, "Topics": None}
    # In versions with this fault, each connection occupied a thread for 2 s.
    canary.attack(
        "1,000 ListPartitionReassignments",
        lambda: _pipeline(canary, "ListPartitionReassignments", 0, request, 250),
    )


def test_metadata_of_all_topics(ctx):
    """Large Metadata responses do not delay other clients."""
    canary = Canary(ctx)
    canary.create([f"t.{number:06}" for number in range(3000)], partitions=10)
    canary.attack(
        "200 Metadata of 30,000 partitions",
        lambda: _pipeline(canary, "Metadata", 12, {"Topics": None}, 10, connections=20),
    )


def test_offsets_of_all_groups(ctx):
    """OffsetFetch of all offsets does not delay other clients."""
    partitions, groups = 2000, 100
    canary = Canary(ctx)
    canary.create(["wide"], partitions=partitions)
    canary.coordinator("g0000")
    offsets = [
        {
            "PartitionIndex": number,
            "CommittedOffset": 0,
            "CommittedLeaderEpoch": -1,
            "CommittedMetadata": "",
        }
        for number in range(partitions)
    ]
    commit = {
        "GroupId": "g0000",
        "GenerationIdOrMemberEpoch": -1,
        "MemberId": "",
        "Topics": [{"Name": "wide", "Partitions": offsets}],
    }
    frame = canary.connection.frame("OffsetCommit", 8, commit)
    for number in range(groups):

        def is_committed(group=b"g%04d" % number):
            canary.connection.socket.sendall(frame.replace(b"g0000", group))
            # The error code of the last partition, before the tagged fields of partition, topic and
            # response.
            return canary.connection.receive_frame()[-5:-3] == b"\0\0"

        eventually(is_committed, "the offsets are committed")
    request = {
        "Groups": [{"GroupId": f"g{number:04}", "Topics": None} for number in range(groups)],
        "RequireStable": False,
    }
    # In versions with this fault, other requests waited for 3 s.
    canary.attack(
        "20 OffsetFetch of 200,000 offsets",
        lambda: _pipeline(canary, "OffsetFetch", 8, request, 1, connections=20),
    )


def test_segments_of_a_request(ctx):
    """Produce requests that create many segments do not delay other clients."""
    canary = Canary(ctx)
    topic = {
        "Name": "rolled",
        "NumPartitions": 500,
        "ReplicationFactor": 1,
        "Configs": [{"Name": "segment.ms", "Value": "1"}],
    }
    answer = canary.connection.call("CreateTopics", 7, {"Topics": [topic], "timeoutMs": 60_000})
    assert answer["Topics"][0]["ErrorCode"] == 0, f"the topic was not created: {answer}"

    def attack():
        for _ in range(5):
            records = batch([b"x"], timestamp=time.time_ns() // 1_000_000)
            data = {
                "Name": "rolled",
                "PartitionData": [{"Index": number, "Records": records} for number in range(500)],
            }
            canary.connection.call(
                "Produce", 9, {"Acks": 1, "TimeoutMs": 60_000, "TopicData": [data]}
            )

    # In versions with this fault, other requests waited for 0.7 s.
    canary.attack("5 Produce requests that create 500 segments each", attack)
