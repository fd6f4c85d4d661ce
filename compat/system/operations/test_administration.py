"""Decisions of the controller: placement, reassignments, elections, quotas, large requests and
voters.
"""

import base64
import hashlib
import hmac
from contextlib import closing

import pytest

from compat.lib.cluster import inter_node
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import stays, succeeded
from compat.lib.harness import eventually, expect_eq
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME
from compat.lib.text_batches import numbered
from compat.system.operations.quorum import (
    METADATA,
    SHORT_METADATA_LOG,
    add_voter,
    expect_working,
    remove_voter,
    voters,
)

INVALID_REPLICATION_FACTOR, INVALID_REPLICA_ASSIGNMENT, THROTTLING_QUOTA_EXCEEDED = 38, 39, 89
# Values in ACLs and their filters.
ANY, TOPIC, LITERAL, ALL, ALLOW = 1, 2, 3, 2, 3
SMALL_FETCHES = {
    "controller.quorum.fetch.max.bytes": 4096,
    "controller.quorum.fetch.snapshot.max.bytes": 4096,
}


def create_placed(cluster, topic, partitions, replicas, user=None):
    """Creates a topic without an assignment, and returns the response."""
    topics = [{"Name": topic, "NumPartitions": partitions, "ReplicationFactor": replicas}]
    return cluster.any.call("CreateTopics", user=user, Topics=topics, timeoutMs=25000)


def partitions_of(node, topic, user=None, may_create=False):
    return node.call(
        "Metadata", user=user, Topics=[{"Name": topic}], AllowAutoTopicCreation=may_create
    )["Topics"][0]["Partitions"]


def wait_for_partitions(cluster, topic, count):
    return eventually(
        lambda: len(partitions := partitions_of(cluster.any, topic)) == count and partitions,
        f"{topic} has {count} partitions",
        30,
    )


def try_reassign(cluster, topic, replicas, **fields):
    """Returns the error code for partition 0."""
    topics = [{"Name": topic, "Partitions": [{"PartitionIndex": 0, "Replicas": replicas}]}]
    return succeeded(
        cluster.any.call("AlterPartitionReassignments", version=1, Topics=topics, **fields)
    )["Responses"][0]["Partitions"][0]["ErrorCode"]


def create_acls(cluster, user, topics):
    acl = {
        "ResourceType": TOPIC,
        "ResourcePatternType": LITERAL,
        "Principal": f"User:{user}",
        "Host": "*",
        "Operation": ALL,
        "PermissionType": ALLOW,
    }
    for result in cluster.any.call(
        "CreateAcls", Creations=[{**acl, "ResourceName": topic} for topic in topics]
    )["Results"]:
        succeeded(result)


def acl_filter(**fields):
    return {
        "ResourceTypeFilter": ANY,
        "ResourceNameFilter": None,
        "PatternTypeFilter": ANY,
        "PrincipalFilter": None,
        "HostFilter": None,
        "Operation": ANY,
        "PermissionType": ANY,
        **fields,
    }


def count_acls(call):
    return len(succeeded(call("DescribeAcls", **acl_filter()))["Resources"])


def exhaust_mutation_quota(cluster):
    """Allows alice and bob to create topics, and uses up the quota of alice for several minutes."""
    for user in ("alice", "bob"):
        create_acls(cluster, user, ["*"])
    quota = {
        "Entity": [{"EntityType": "user", "EntityName": "alice"}],
        "Ops": [{"Key": "controller_mutation_rate", "Value": 0.01}],
    }
    succeeded(cluster.any.call("AlterClientQuotas", Entries=[quota])["Entries"][0])
    cluster.wait_for_metadata()
    eventually(
        lambda: (
            create_placed(cluster, cluster.ctx.unique(), 5, 1, "alice")["Topics"][0]["ErrorCode"]
            == THROTTLING_QUOTA_EXCEEDED
        ),
        "alice is throttled",
    )


def without_third_controller(ctx):
    """Returns a cluster with three static voters, of which 103 has never started."""
    cluster = ProductionCluster(ctx, 1, 3, start=False)
    del cluster.nodes[103]
    cluster.start()
    return cluster


def scram_keys(password):
    return {
        "Salt": b"salt",
        "Iterations": 4096,
        "SaltedPassword": hashlib.pbkdf2_hmac("sha256", password.encode(), b"salt", 4096),
    }


def can_log_in(node, user, password, extensions=""):
    """Authenticates with SCRAM-SHA-256 on the listener APPS."""
    with closing(
        Connection(Schemas(KAFKA_HOME / "libs"), f"127.0.0.1:{node.apps_port}")
    ) as connection:
        connection.call("SaslHandshake", 1, {"Mechanism": "SCRAM-SHA-256"})
        first = f"n={user},r=nonce{extensions}"
        challenge = connection.call("SaslAuthenticate", 2, {"AuthBytes": f"n,,{first}".encode()})
        if not challenge or challenge["ErrorCode"]:
            return False
        challenge = challenge["AuthBytes"].decode()
        fields = dict(field.split("=", 1) for field in challenge.split(","))
        salted = hashlib.pbkdf2_hmac(
            "sha256", password.encode(), base64.b64decode(fields["s"]), int(fields["i"])
        )
        key, final = hmac.digest(salted, b"Client Key", "sha256"), f"c=biws,r={fields['r']}"
        signature = hmac.digest(
            hashlib.sha256(key).digest(), f"{first},{challenge},{final}".encode(), "sha256"
        )
        proof = base64.b64encode(
            bytes(a ^ b for a, b in zip(key, signature, strict=False))
        ).decode()
        response = connection.call(
            "SaslAuthenticate", 2, {"AuthBytes": f"{final},p={proof}".encode()}
        )
        return bool(response) and not response["ErrorCode"]


# Placement


@pytest.mark.ci
def test_placement_during_maintenance(ctx):
    """Topics and partitions get all their replicas while a broker is stopped for maintenance."""
    cluster = ProductionCluster(ctx, 2)
    cluster.create("old", [2, 1])
    cluster[2].stop()
    cluster.wait_for_brokers([1])
    succeeded(create_placed(cluster, "new", 2, 2)["Topics"][0])
    succeeded(
        cluster.any.call(
            "CreatePartitions",
            Topics=[{"Name": "old", "Count": 2, "Assignments": None}],
            TimeoutMs=25000,
        )["Results"][0]
    )
    for topic in ("new", "old"):
        cluster.wait_for(topic, 1, replicas=[1, 2], isr=[1])


@pytest.mark.ci
@pytest.mark.slow
def test_leaders_in_racks(ctx):
    """All brokers of all racks lead partitions of a new topic."""
    cluster = ProductionCluster(ctx, start=False)
    for broker in cluster.brokers:
        broker.overrides["broker.rack"] = f"rack-{broker.id % 2}"
    cluster.start()
    succeeded(create_placed(cluster, "t", 80, 2)["Topics"][0])
    assignments = [partition["ReplicaNodes"] for partition in wait_for_partitions(cluster, "t", 80)]
    assert all(first % 2 != second % 2 for first, second in assignments), (
        f"replicas share a rack: {assignments}"
    )
    assert sorted({replicas[0] for replicas in assignments}) == [1, 2, 3, 4], "preferred leaders"


@pytest.mark.ci
@pytest.mark.slow
def test_spread_failover(ctx):
    """The partitions of a failed broker are taken over by all other brokers."""
    cluster = ProductionCluster(ctx, 3)
    succeeded(create_placed(cluster, "t", 75, 2)["Topics"][0])
    led = {
        partition["PartitionIndex"]
        for partition in wait_for_partitions(cluster, "t", 75)
        if partition["LeaderId"] == 3
    }
    cluster[3].kill9()

    def successors():
        leaders = {
            partition["LeaderId"]
            for partition in partitions_of(cluster.any, "t")
            if partition["PartitionIndex"] in led
        }
        return 3 not in leaders and sorted(leaders)

    assert eventually(successors, "the partitions have new leaders", 30) == [1, 2], "new leaders"


# Quotas


@pytest.mark.ci
@pytest.mark.slow
def test_forwarded_quota(ctx):
    """The controller mutation quota of one user covers all forwarded changes, and delays no other
    user.
    """
    cluster = ProductionCluster(ctx, 1)
    cluster.create("t", [1])
    exhaust_mutation_quota(cluster)
    changes = (
        (
            "CreatePartitions",
            "Results",
            {"Topics": [{"Name": "t", "Count": 2, "Assignments": None}]},
        ),
        ("DeleteTopics", "Responses", {"TopicNames": ["t"]}),
    )
    for api, results, fields in changes:
        response = cluster[1].call(api, user="alice", TimeoutMs=25000, **fields)
        assert response[results][0]["ErrorCode"] == THROTTLING_QUOTA_EXCEEDED, (
            f"error code of {api}"
        )
        assert response["ThrottleTimeMs"] > 60000, f"the throttle time is too short: {response}"
        succeeded(cluster[1].call(api, user="bob", TimeoutMs=25000, **fields)[results][0])


# Reassignments and elections


@pytest.mark.ci
@pytest.mark.slow
def test_redirected_increase(ctx):
    """A running increase of the replication factor is redirected by a request that must not change
    the factor (KIP-860).
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1])
    cluster.write("t", "v")
    cluster[3].stop()
    cluster.reassign("t", [1, 3])
    assert (
        try_reassign(cluster, "t", [2], AllowReplicationFactorChange=False)
        == INVALID_REPLICATION_FACTOR
    ), "error code for one replica"
    assert try_reassign(cluster, "t", [1, 2], AllowReplicationFactorChange=False) == 0, (
        "error code for two replicas"
    )
    cluster.wait_for("t", replicas=[1, 2], isr=[1, 2])


@pytest.mark.ci
@pytest.mark.slow
def test_lost_broker(ctx):
    """A partition whose only broker is lost and unregistered gets a new replica with an unclean
    election.
    """
    cluster = ProductionCluster(ctx, 2)
    cluster.create("t", [2])
    cluster.write("t", "lost")
    cluster[2].kill9()
    succeeded(cluster.any.call("UnregisterBroker", BrokerId=2))
    assert try_reassign(cluster, "t", [1, 2]) == INVALID_REPLICA_ASSIGNMENT, (
        "error code for the unregistered broker"
    )
    cluster.reassign("t", [1])
    cluster.wait_for("t", replicas=[1, 2], leader=-1)
    assert cluster.elect("t", is_unclean=True) == 0, "error code of the election"
    # The election does not complete the reassignment, and no change of the ISR follows that would.
    cluster.reassign("t", [1])
    cluster.wait_for("t", replicas=[1], leader=1)
    cluster.write("t", "new")
    cluster.expect_values("t", ["new"])


@pytest.mark.slow
def test_unclean_cancellation(ctx):
    """A reassignment whose new replicas are the only ones in sync is cancelled only if unclean
    elections are enabled.
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [2])
    cluster.write("t", "kept")
    cluster[3].stop()
    cluster.reassign("t", [1, 3])
    cluster.wait_for("t", isr=[1, 2])
    cluster[2].stop()
    cluster.write("t", "lost")
    assert try_reassign(cluster, "t", None) == INVALID_REPLICA_ASSIGNMENT, "error code"
    cluster.alter("t", unclean_leader_election_enable="true")
    cluster.reassign("t", None)
    cluster.wait_for("t", replicas=[2], leader=-1)
    cluster[2].start()
    cluster.write("t", "new")
    cluster.expect_values("t", ["kept", "new"])


@pytest.mark.slow
def test_throttle_and_isr(ctx):
    """An exhausted throttle holds back a new replica, but not the in-sync replicas on the same
    brokers.
    """
    cluster = ProductionCluster(ctx, 2, settings={"replica.fetch.max.bytes": 20000})
    throttled = {
        "leader_replication_throttled_replicas": "*",
        "follower_replication_throttled_replicas": "*",
    }
    cluster.create("moved", [1], **throttled)
    cluster.create("live", [1, 2], min_insync_replicas=2, **throttled)
    cluster.write("moved", *(value.ljust(10000) for value in numbered(60)))
    cluster.write("live", "v")
    for node_id in (1, 2):
        cluster.alter(
            node_id, leader_replication_throttled_rate=100, follower_replication_throttled_rate=100
        )
    cluster.reassign("moved", [2])
    eventually(lambda: cluster[2].stored("moved"), "the new replica has records", 30)
    stays(
        lambda: cluster.write("live", "v" * 1000) or cluster.state("live").isr == [1, 2],
        "the follower is in sync",
        8,
    )
    assert cluster.state("moved").isr == [1], "ISR of the moved partition"
    for node_id in (1, 2):
        cluster.alter(
            node_id,
            leader_replication_throttled_rate=None,
            follower_replication_throttled_rate=None,
        )
    cluster.wait_for("moved", replicas=[2], leader=2)


@pytest.mark.slow
def test_many_reassignments(ctx):
    """Hundreds of reassignments survive a crash of the controller, and one request elects all their
    preferred leaders.
    """
    cluster, count = (
        ProductionCluster(
            ctx, 2, settings={"broker.session.timeout.ms": 30000, "replica.lag.time.max.ms": 30000}
        ),
        300,
    )
    cluster.create("t", *[[1]] * count)
    topics = [
        {
            "Name": "t",
            "Partitions": [{"PartitionIndex": index, "Replicas": [2, 1]} for index in range(count)],
        }
    ]
    for partition in succeeded(cluster.any.call("AlterPartitionReassignments", Topics=topics))[
        "Responses"
    ][0]["Partitions"]:
        succeeded(partition)
    cluster[101].kill9()
    cluster[101].start()
    eventually(
        lambda: (
            not succeeded(cluster.any.call("ListPartitionReassignments", Topics=None))["Topics"]
        ),
        "all reassignments complete",
        60,
    )
    results = succeeded(cluster.any.call("ElectLeaders", ElectionType=0, TopicPartitions=None))[
        "ReplicaElectionResults"
    ]
    assert [
        partition["ErrorCode"] for topic in results for partition in topic["PartitionResult"]
    ] == [0] * count, "error codes"
    eventually(
        lambda: {partition["LeaderId"] for partition in partitions_of(cluster[2], "t")} == {2},
        "broker 2 leads all partitions",
        30,
    )
    cluster.write("t", "v", partition=count - 1)


# Requests to controllers, and large requests


@pytest.mark.ci
@pytest.mark.slow
def test_address_of_absent_voter(ctx):
    """The description of the quorum has the address of a voter that has never started."""
    cluster = without_third_controller(ctx)

    def addresses():
        nodes = cluster.any.call(
            "DescribeQuorum",
            Topics=[{"TopicName": METADATA, "Partitions": [{"PartitionIndex": 0}]}],
        )["Nodes"]
        return sorted(
            f"{listener['Host']}:{listener['Port']}"
            for node in nodes
            for listener in node["Listeners"]
        )

    eventually(
        lambda: (
            expect_eq(addresses(), [node.controller for node in cluster.voters], "addresses")
            or True
        ),
        "all voters are listed",
        5,
    )


@pytest.mark.slow
def test_many_acls(ctx):
    """Thousands of ACLs are created in a batch above the fetch size, and deleted with filters that
    overlap.
    """
    cluster = ProductionCluster(ctx, 1, settings=SMALL_FETCHES)
    create_acls(cluster, "alice", numbered(6000))
    eventually(lambda: count_acls(cluster[1].call) == 6000, "the broker has all ACLs", 30)
    results = cluster[1].call(
        "DeleteAcls",
        Filters=[acl_filter(PrincipalFilter="User:alice"), acl_filter(ResourceTypeFilter=TOPIC)],
    )["FilterResults"]
    assert [(result["ErrorCode"], len(result["MatchingAcls"])) for result in results] == [
        (0, 6000)
    ] * 2, "error codes and matches"
    eventually(lambda: count_acls(cluster[1].call) == 0, "the broker has no ACLs", 30)


@pytest.mark.ci
@pytest.mark.slow
def test_credentials(ctx):
    """A restarted broker applies the changes of SCRAM users and delegation tokens that it has
    missed.
    """
    cluster = ProductionCluster(
        ctx,
        2,
        settings={
            "delegation.token.secret.key": "secret",
            "metadata.log.max.record.bytes.between.snapshots": 200,
            "listener.name.apps.sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256",
            "listener.name.apps.scram-sha-256.sasl.jaas.config": f"{inter_node.SCRAM};",
        },
    )

    def set_password(password):
        upsertions = [{"Name": "carol", "Mechanism": 1, **scram_keys(password)}]
        succeeded(
            cluster[1].call("AlterUserScramCredentials", version=0, Upsertions=upsertions)[
                "Results"
            ][0]
        )

    def accepted():
        logins = [
            (token["TokenId"], base64.b64encode(token["Hmac"]).decode(), ",tokenauth=true")
            for token in tokens
        ]
        return [
            can_log_in(cluster[2], *login)
            for login in (*logins, ("carol", "old"), ("carol", "new"))
        ]

    set_password("old")
    tokens = [
        succeeded(
            cluster[1].call("CreateDelegationToken", user="alice", version=2, MaxLifetimeMs=-1)
        )
        for _ in range(2)
    ]
    eventually(
        lambda: accepted() == [True, True, True, False],
        "broker 2 accepts the tokens and the old password",
    )
    cluster[2].stop()
    cluster[101].restart()
    eventually(
        lambda: succeeded(
            cluster[1].call(
                "RenewDelegationToken",
                user="alice",
                version=2,
                Hmac=tokens[0]["Hmac"],
                RenewPeriodMs=600000,
            )
        ),
        "a token is renewed",
    )
    succeeded(
        cluster[1].call(
            "ExpireDelegationToken",
            user="alice",
            version=2,
            Hmac=tokens[1]["Hmac"],
            ExpiryTimePeriodMs=-1,
        )
    )
    set_password("new")
    cluster[2].start()
    assert accepted() == [True, False, False, True], (
        "logins with the renewed token, the expired token, the old and the new password"
    )


# Voters


@pytest.mark.ci
@pytest.mark.slow
def test_removal_without_majority(ctx):
    """The active controller is removed while another voter is down, and the quorum recovers when
    that returns.
    """
    cluster = ProductionCluster(ctx, 1, 3, is_dynamic=True)
    active, directories = cluster.active_controller(), voters(cluster)
    absent = next(node for node in cluster.voters if node is not active)
    absent.kill9()
    response = active.call_controller(
        "RemoveRaftVoter",
        ClusterId=cluster.id,
        VoterId=active.id,
        VoterDirectoryId=directories[active.id],
    )
    assert response["ErrorCode"], "the change was committed without a majority of the new voters"
    absent.start()
    remove_voter(cluster, active.id)
    eventually(
        lambda: cluster.active_controller() is not active, "another controller is active", 30
    )
    active.stop()
    expect_working(cluster, [1])


@pytest.mark.slow
def test_removed_voter_with_snapshot(ctx):
    """A voter that was removed while it was down fetches a snapshot in many parts, and becomes the
    only voter.
    """
    cluster = ProductionCluster(
        ctx, 1, 3, is_dynamic=True, settings={**SHORT_METADATA_LOG, **SMALL_FETCHES}
    )
    absent = next(node for node in cluster.voters if node is not cluster.active_controller())
    others = [node for node in cluster.voters if node is not absent]
    absent.stop()
    missed = cluster.quorum()["HighWatermark"]
    remove_voter(cluster, absent.id)
    create_acls(cluster, "alice", numbered(2000))
    eventually(
        lambda: all(int(node.segments(METADATA)[0].stem) > missed for node in others),
        "the controllers delete the start of their logs",
        90,
    )
    absent.start()
    add_voter(cluster, absent)
    for node in others:
        remove_voter(cluster, node.id)
    eventually(lambda: cluster.active_controller() is absent, "the remaining voter is active", 30)
    assert count_acls(absent.call_controller) == 2000, "number of ACLs"
    expect_working(cluster, [1])
