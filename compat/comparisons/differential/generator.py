"""Generates a sequence of requests from the message schemas of Apache Kafka.

A step is one request, with its number, API, version, node and user. A sequence has three parts:

1. Fixed steps create two topics, and the configs and ACLs that later steps need.
2. Random steps follow, whose APIs are weighted by a theme. Each field first gets one of its usual
   values from fields.py. Some requests then get one mutation: an unusual or a malformed value in
   one field. In the second case, the step has the mark `is_malformed`.
3. Fixed steps read the state of the cluster, which reveals differences that no response has shown.

Most requests are only valid with ids and epochs that the broker has assigned. The generator
therefore simulates group members and producers, and updates them from the answers of Apache Kafka.
"""

import itertools
import re
from copy import deepcopy
from dataclasses import dataclass, field
from functools import cache
from typing import NamedTuple

from compat.comparisons.differential.codes import (
    AclResource,
    ConfigResource,
    Error,
    Operation,
    Pattern,
    Permission,
)
from compat.comparisons.differential.fields import (
    FIELDS,
    GROUPS,
    TIME_MS,
    TOPICS,
    TRANSACTIONS,
    Values,
)
from compat.comparisons.differential.record_batches import DEFECTS, GZIP
from compat.comparisons.differential.settings import PROMPT_GROUPS, definitions
from compat.lib.batches import CONTROL, TRANSACTIONAL
from compat.lib.kafka_codec import Layout

# The weights of APIs, by a regular expression for their names.

OFFSETS = {"Offset(Commit|Fetch)": 3, "OffsetDelete|(Describe|List|Delete)Groups": 1}
CLASSIC = {"JoinGroup": 10, "SyncGroup": 6, "Heartbeat|LeaveGroup": 2, **OFFSETS}
CONSUMER = {"ConsumerGroupHeartbeat": 14, "ConsumerGroupDescribe": 2, **OFFSETS}
TRANSACTION = {
    "Produce": 8,
    "InitProducerId|Add.*ToTxn|EndTxn|TxnOffsetCommit": 4,
    ".*Transactions|DescribeProducers|Fetch|ListOffsets|OffsetFetch": 1,
}
# Each sequence concentrates on the APIs of one theme, so that it reaches deep states.
THEMES = [
    {
        "Produce|Fetch": 10,
        "ListOffsets": 5,
        (
            "DeleteRecords|InitProducerId|OffsetForLeaderEpoch|DescribeProducers"
            "|.*LogDirs|WriteTxnMarkers"
        ): 1,
    },
    {".*Topics|.*Partitions|Metadata|.*Reassignments|ElectLeaders|Produce": 3},
    {".*Configs": 8, "ListConfigResources|CreateTopics|Produce": 2},
    {".*(Acls|Quotas|Credentials|Token)": 3},
    {".*ShareGroupState.*": 5},
    {
        "ShareGroupHeartbeat|ShareFetch": 8,
        "Produce|ShareAcknowledge": 5,
        "ShareGroupDescribe|.*ShareGroupOffsets|DeleteGroups": 1,
    },
    {"StreamsGroupHeartbeat": 14, "StreamsGroupDescribe": 3, **OFFSETS},
    TRANSACTION,
    TRANSACTION | CONSUMER,
    CLASSIC,
    CONSUMER,
    CLASSIC | CONSUMER,
    {},
]
WEIGHT_OUTSIDE_THEME = 0.05

# The APIs that a client sends to the leader of a partition.
FOR_LEADERS = (
    "Produce",
    "Fetch",
    "ListOffsets",
    "DeleteRecords",
    "OffsetForLeaderEpoch",
    "DescribeProducers",
    "ShareFetch",
    "ShareAcknowledge",
)
# Valid values of dynamic settings. Those of topics and groups come from settings.py.
DYNAMIC_SETTINGS = {
    ConfigResource.BROKER: {
        "log.retention.ms": ["-1", "86400000"],
        "message.max.bytes": ["4000"],
        "log.cleanup.policy": ["compact", "delete"],
        "num.partitions": ["2"],
        "log.message.timestamp.type": ["LogAppendTime"],
        "log.retention.hours": ["1"],
        "leader.replication.throttled.rate": ["1000000"],
        "log.segment.bytes": ["2000000"],
        "transaction.partition.verification.enable": ["false"],
        "producer.id.expiration.ms": ["86400001"],
    },
    ConfigResource.CLIENT_METRICS: {
        "metrics": ["*", "a,b"],
        "interval.ms": ["60000"],
        "match": ["client_id=compat", "client_id=other"],
    },
}


CONFIG_RESOURCES = [
    ConfigResource.TOPIC,
    ConfigResource.BROKER,
    ConfigResource.CLIENT_METRICS,
    ConfigResource.GROUP,
]
# After these errors, a member has to join its group again.
MEMBERSHIP_ERRORS = (Error.UNKNOWN_MEMBER_ID, Error.FENCED_INSTANCE_ID, Error.FENCED_MEMBER_EPOCH)

# Attributes of a record batch.
LOG_APPEND_TIME = 8
DELETE_HORIZON = 64


@dataclass
class Member:
    """A simulated member of a group of any type."""

    name: str
    instance: str | None  # the instance id of a static member
    id: str = ""
    epoch: int = 0  # the member epoch, or the generation of a classic group
    session_epoch: int = 0  # of the next request in its share session
    owned: list = field(default_factory=list)  # partitions, or the tasks of a streams member


@dataclass
class Producer:
    """A simulated producer."""

    name: str | None  # the transactional id
    id: int | str = -1  # a symbol of session.py once the broker has assigned an id
    epoch: int = -1
    sequences: dict = field(default_factory=dict)  # the next one, by topic and partition


class FetchSession(NamedTuple):
    id: int | str = 0
    epoch: int = 0


class Origin(NamedTuple):
    """A random step, with the member and the producer that it was generated for."""

    step: dict
    member: Member
    producer: Producer


class Mutation(NamedTuple):
    """A field of the current request, with the other values that it can get."""

    struct: dict
    name: str
    unusual: list
    malformed: list


class Generator:
    """Generates one sequence. `versions` has the range of versions of each API."""

    def __init__(self, random, config, schemas, versions):
        self.random = random
        self.schemas = schemas
        self.versions = versions
        self.settings = config.get("settings", {})
        self.nodes = range(1, config.get("nodes", 1) + 1)
        self.has_authorizer = "super.users" in self.settings
        # Groups rebalance without a delay unless the configuration overrides these settings.
        self.has_prompt_groups = PROMPT_GROUPS.keys().isdisjoint(self.settings)

        # The clients and the choices that apply to the whole sequence.
        names = ["member-1", "member-2", "member-3"][: random.randint(1, 3)]
        instance_ids = [None, None, None, "static"]
        self.members = {
            group: [Member(name, random.choice(instance_ids)) for name in names] for group in GROUPS
        }
        self.producers = [Producer(name) for name in (*TRANSACTIONS, None)]
        self.changelogs = random.choice([[], [{"Name": "$c"}]]) if len(self.nodes) == 1 else []
        self.leader = random.choice(self.nodes)

        self.step_numbers = itertools.count(1)
        self.origins = {}  # by the number of the step, as a string

        # The state that `learn` collects, apart from that of the members and the producers.
        self.fetch_session = FetchSession()
        self.assigned_share_groups = set()
        self.response_fields = {}

        # The state of the current request, which `_begin_request` resets.
        self.group = None
        self.member = None
        self.producer = None
        self.version = None
        self.topics = None  # an endless iterator, like the next two
        self.partitions = None
        self.resources = None
        self.mutations = []
        self.is_malformed = False
        self.next_sequences = {}  # those of the producer if its batches are accepted

        # The values of preceding fields, on which later fields depend.
        self.topic = None
        self.partition = None
        self.resource = None
        self.setting_values = None

    def steps(self, count):
        """Yields the steps of a sequence. The caller passes the answers of each to `learn`."""
        theme = self.random.choice(THEMES)
        apis = list(self.versions)
        if not self.has_prompt_groups:
            apis = [api for api in apis if not re.search("JoinGroup|GroupHeartbeat", api)]
        weights = [weight_of(api, theme) for api in apis]

        yield from self._set_up(theme)
        for api in self.random.choices(apis, weights, k=count):
            yield self._random_step(api)
        yield from self._read_state()

    def learn(self, answers):
        """Updates the simulated clients from the responses of Apache Kafka to random steps."""
        for number, response in answers.items():
            # A string, such as "timeout", stands for a missing response.
            if number in self.origins and not isinstance(response, str):
                self._learn_from(response, self.origins[number])

    def _learn_from(self, response, origin):
        step, member, producer = origin
        api = step["api"]
        error = response.get("ErrorCode")
        has_left = response.get("MemberEpoch", 0) < 0

        if error in MEMBERSHIP_ERRORS or has_left:
            member.id = ""
            member.epoch = 0
            member.owned = []
        elif error in (Error.NONE, Error.MEMBER_ID_REQUIRED) and response.get("MemberId"):
            self._learn_membership(response, step, member)
        elif api in ("ShareFetch", "ShareAcknowledge"):
            member.session_epoch = 0 if error else step["request"]["ShareSessionEpoch"] + 1
        elif "SessionId" in response:
            session_id = response["SessionId"]
            epoch = step["request"]["SessionEpoch"] + 1 if session_id else 0
            self.fetch_session = FetchSession(session_id, epoch)
        elif error == Error.NONE and response.get("ProducerId", -1) != -1:
            producer.id = response["ProducerId"]
            producer.epoch = response["ProducerEpoch"]
            producer.sequences = {}
        elif api == "Produce" and are_all_batches_accepted(response):
            producer.sequences |= self.next_sequences
        elif error == Error.NONE:
            self.response_fields |= response

    def _learn_membership(self, response, step, member):
        member.id = response["MemberId"]
        member.epoch = max(0, response.get("MemberEpoch", response.get("GenerationId")))

        if step["api"] == "ConsumerGroupHeartbeat" and response["Assignment"]:
            member.owned = response["Assignment"]["TopicPartitions"]
        elif step["api"] == "ShareGroupHeartbeat" and "<id $a>" in str(response):
            self.assigned_share_groups.add(step["request"]["GroupId"])
        elif response.get("ActiveTasks") is not None:
            member.owned = response["ActiveTasks"]

    def _set_up(self, theme):
        topics = [{"Name": name, **self._placement()} for name in TOPICS[:2]]
        yield self._step("CreateTopics", {"Topics": topics}, version=4)

        # By default, a share group skips the records that precede its first fetch.
        has_share_fetch = any("ShareFetch" in pattern for pattern in theme)
        if has_share_fetch and self._chance(0.7):
            earliest = {"Name": "share.auto.offset.reset", "Value": "earliest"}
            group = {
                "ResourceType": ConfigResource.GROUP,
                "ResourceName": "$g",
                "Configs": [earliest],
            }
            yield self._step("IncrementalAlterConfigs", {"Resources": [group]})

        if self.has_authorizer:
            yield self._step("CreateAcls", {"Creations": self._random_acls()})

    def _random_acls(self):
        """Returns ACLs that allow the user alice an operation on some of the resources."""
        resources = [
            (AclResource.TOPIC, "$a"),
            (AclResource.TOPIC, "$b"),
            (AclResource.TOPIC, "$c"),
            (AclResource.GROUP, "$g"),
            (AclResource.TRANSACTIONAL_ID, "$x"),
            (AclResource.CLUSTER, "kafka-cluster"),
        ]
        operations = [
            Operation.ALL,
            Operation.ALL,
            Operation.READ,
            Operation.WRITE,
            Operation.DESCRIBE,
        ]
        return [
            {
                "ResourceType": resource_type,
                "ResourceName": name,
                "Principal": "User:alice",
                "Host": "*",
                "Operation": self.random.choice(operations),
                "PermissionType": Permission.ALLOW,
            }
            for resource_type, name in self.random.sample(resources, 4)
        ]

    def _random_step(self, api):
        self.group = self.random.choices(GROUPS, weights=[9, 1])[0]
        self.producer = self.random.choices(self.producers, weights=[6, 1, 2])[0]
        self.member = self.random.choice(self.members[self.group])

        # Before a share partition is assigned, a race decides whether Apache Kafka returns an error
        # or nothing.
        if api == "ShareFetch" and self.group not in self.assigned_share_groups:
            api = "ShareGroupHeartbeat" if self.has_prompt_groups else "ShareAcknowledge"

        self._begin_request(api)
        request = self._random_request(api)
        node = self._choose_node(api)
        # The request shares lists with the tables of fields.py and with the members.
        step = self._step(api, deepcopy(request), self.version, node)
        if self._chance(self._login_probability(api)):
            step["user"] = "alice"
        if self.is_malformed:
            step["is_malformed"] = True

        self.origins[str(step["n"])] = Origin(step, self.member, self.producer)
        return step

    def _begin_request(self, api):
        """Chooses the version of a request and the order of its topics and resources."""
        versions = self.versions[api]
        newest = versions[-1]
        self.version = self.random.choice([newest, *self.random.choices(versions, k=2)])

        is_shuffled = api.endswith("Topics") or self._chance(0.2)
        self.topics = itertools.cycle(self._shuffled(TOPICS) if is_shuffled else TOPICS)
        self.partitions = itertools.cycle([0, 1])
        self.resources = itertools.cycle(self._shuffled(CONFIG_RESOURCES))
        self.resource = ConfigResource.TOPIC
        self.mutations = []
        self.is_malformed = False
        self.next_sequences = {}

        # A consumer owns partitions and a streams member owns tasks. Neither fits into the
        # heartbeat of another protocol.
        if api.endswith("GroupHeartbeat") and self.member.owned:
            owns_partitions = "TopicId" in self.member.owned[0]
            if owns_partitions != api.startswith("Consumer"):
                self.member.owned = []

    def _random_request(self, api):
        schema = self.schemas[api + "Request"]
        request = self._struct(schema["fields"], api, Layout(schema, self.version))

        has_other_form = api in ("CreateTopics", "DeleteTopics", "Metadata")
        if has_other_form and request.get("Topics") and self._chance(0.4):
            self._use_other_form(api, request["Topics"])

        if self.mutations and self._chance(0.3):
            mutation = self.random.choice(self.mutations)
            value = self.random.choice(mutation.unusual + mutation.malformed)
            mutation.struct[mutation.name] = value
            self.is_malformed = value in mutation.malformed

        # A producer receives its id and its epoch together.
        if api == "TxnOffsetCommit":
            self.is_malformed |= (request["ProducerId"] == -1) != (request["ProducerEpoch"] == -1)

        # Without assignments, the controllers would place the partitions on different brokers.
        may_place_partitions = len(self.nodes) > 1 and api in ("CreateTopics", "CreatePartitions")
        if may_place_partitions and not all(topic["Assignments"] for topic in request["Topics"]):
            request["validateOnly" if api == "CreateTopics" else "ValidateOnly"] = True
        return request

    def _use_other_form(self, api, topics):
        """Gives new topics explicit assignments, and refers to other topics by their ids."""
        for topic in topics:
            if api == "CreateTopics":
                topic.update(self._placement())
            elif "TopicId" in topic:
                topic.update(Name=None, TopicId=f"<id {topic['Name']}>")

    def _choose_node(self, api):
        if self._chance(0.15):
            return self.random.choice(self.nodes)
        # Node 1 is the coordinator of all groups and transactions.
        return self.leader if api in FOR_LEADERS else 1

    def _login_probability(self, api):
        # Requests for delegation tokens need an authenticated connection.
        if "Token" in api:
            return 0.9
        return 0.3 if self.has_authorizer else 0

    def _struct(self, specs, path, layout):
        """Returns a struct with usual values, and adds the others to `mutations`."""
        struct = {}
        for spec in specs:
            if not layout.includes(spec["versions"]):
                continue

            name = spec["name"]
            values = values_of(f"{path}.{name}", element_type(spec))
            usual = self._candidates(values.usual)
            unusual = self._candidates(values.unusual)
            malformed = list(values.malformed)
            if not usual:
                continue

            value = self._field_value(spec, f"{path}.{name}", layout, usual)
            struct[name] = value

            # Any list can be empty or repeat an entry, and any nullable field can be null. Clients
            # send no repeated entries, and no entries with empty lists.
            if value and isinstance(value, list):
                is_nested = "." in path
                (malformed if is_nested else unusual).append([])
                malformed.append([*value, value[0]])
            if layout.includes(spec.get("nullableVersions")):
                unusual.append(None)
            if unusual or malformed:
                self.mutations.append(Mutation(struct, name, unusual, malformed))
        return struct

    def _candidates(self, values):
        return list(values(self) if callable(values) else values)

    def _field_value(self, spec, path, layout, candidates):
        """Chooses a value. For a field of structs, an integer stands for that many new structs."""
        value = self.random.choice(candidates)
        type_name = element_type(spec)
        if not (is_struct(type_name) and isinstance(value, int)):
            return value

        if spec["type"].startswith("[]"):
            return [
                self._struct(layout.fields_of(spec, type_name), path, layout) for _ in range(value)
            ]
        return self._struct(layout.fields_of(spec, type_name), path, layout)

    def _read_state(self):
        partitions = [{"Partition": index, "PartitionMaxBytes": 1 << 20} for index in (0, 1)]
        topics = [{"Topic": name, "Partitions": partitions} for name in TOPICS]
        # Version 12 is the last one with topic names.
        yield self._step("Fetch", {"Topics": topics}, version=12, node=self.leader)

        topics = [{"Name": name, "PartitionIndexes": [0, 1]} for name in TOPICS]
        yield self._step("DescribeProducers", {"Topics": topics}, node=self.leader)
        yield self._step("DescribeTransactions", {"TransactionalIds": TRANSACTIONS})
        yield self._step("DescribeGroups", {"Groups": GROUPS})

        all_acls = {
            "ResourceTypeFilter": AclResource.ANY,
            "PatternTypeFilter": Pattern.ANY,
            "Operation": Operation.ANY,
            "PermissionType": Permission.ANY,
        }
        yield self._step("DescribeAcls", all_acls)

        resource_type, name = self.random.choice(
            [
                (ConfigResource.TOPIC, "$a"),
                (ConfigResource.TOPIC, "$c"),
                (ConfigResource.TOPIC, "__consumer_offsets"),
                (ConfigResource.BROKER, ""),
                (ConfigResource.BROKER, "1"),
                (ConfigResource.GROUP, "$g"),
            ]
        )
        resource = {"ResourceType": resource_type, "ResourceName": name}
        yield self._step("DescribeConfigs", {"Resources": [resource], "IncludeSynonyms": True})

        for api in "ConsumerGroupDescribe", "ShareGroupDescribe", "StreamsGroupDescribe":
            yield self._step(api, {"GroupIds": GROUPS})
        for api in "OffsetFetch", "DescribeShareGroupOffsets":
            yield self._step(api, {"Groups": [{"GroupId": group} for group in GROUPS]})
        for api in (
            "DescribeTopicPartitions",
            "ListGroups",
            "DescribeClientQuotas",
            "DescribeUserScramCredentials",
        ):
            yield self._step(api, {})

    def _step(self, api, request, version=None, node=1):
        """Returns the next step. By default, it has the newest version of the API."""
        step = {
            "n": next(self.step_numbers),
            "api": api,
            "version": self.versions[api][-1] if version is None else version,
            "request": request,
        }
        if node != 1:
            step["node"] = node
        return step

    def _placement(self):
        """Returns the fields of a new topic with two partitions that `self.leader` leads."""
        followers = [node for node in self.replicas() if node != self.leader]
        replicas = [self.leader, *followers]
        return {
            "NumPartitions": -1,
            "ReplicationFactor": -1,
            "Assignments": [{"PartitionIndex": index, "BrokerIds": replicas} for index in (0, 1)],
        }

    def _chance(self, probability):
        return self.random.random() < probability

    def _shuffled(self, items):
        return self.random.sample(items, len(items))

    # The tables of fields.py call the remaining methods.

    def last_seen(self, name, default):
        """Returns a list with the value of this field in the last successful response."""
        return [self.response_fields.get(name, default)]

    def replicas(self):
        count = self.random.choice(self.nodes)
        return self.random.sample(self.nodes, count)

    def next_topic(self):
        self.topic = next(self.topics)
        self.partitions = itertools.cycle(self.random.choice([[0, 1], [0, 1], [1, 0]]))
        return self.topic

    def next_partition(self):
        self.partition = next(self.partitions)
        return self.partition

    def next_resource(self):
        self.resource = next(self.resources)
        return self.resource

    def next_setting(self):
        """Returns the name of a setting of the current resource, and selects its values."""
        if self.resource in DYNAMIC_SETTINGS:
            table = DYNAMIC_SETTINGS[self.resource]
        else:
            table = definitions("topic" if self.resource == ConfigResource.TOPIC else "group")

        # These settings would delay rebalances.
        names = [
            name for name in table if not re.search("assignment.interval|rebalance.delay", name)
        ]
        name = self.random.choice(names)
        self.setting_values = table[name]
        return name

    def batch(self):
        """Returns the arguments of `encode_batch` for the current producer and partition, and adds
        the others to `mutations`.
        """
        batch = {
            "count": self.random.choice([1, 2, 3]),
            "size": 5,
            "key": True,
            "timestamp": TIME_MS + self.random.choice([0, 10, 20]),
            "attributes": self.random.choice([0, 0, GZIP]),
        }
        unusual = {"size": [5000], "key": [False], "timestamp": [-1, 9 * TIME_MS]}
        malformed = {
            "count": [0],
            "timestamp": [-5],
            "attributes": [0, LOG_APPEND_TIME, TRANSACTIONAL, CONTROL, DELETE_HORIZON],
            "defect": list(DEFECTS),
        }

        producer = self.producer
        if producer.id != -1:
            sequence = producer.sequences.get((self.topic, self.partition), 0)
            self.next_sequences[self.topic, self.partition] = sequence + batch["count"]
            batch |= {"producer": producer.id, "epoch": producer.epoch, "sequence": sequence}
            if producer.name:
                batch["attributes"] |= TRANSACTIONAL
            unusual["epoch"] = [producer.epoch - 1, producer.epoch + 1]
            unusual["sequence"] = [0, sequence + 1, sequence - batch["count"]]
            malformed["sequence"] = [-1]

        for name in unusual | malformed:
            mutation = Mutation(batch, name, unusual.get(name, []), malformed.get(name, []))
            self.mutations.append(mutation)
        return batch


def weight_of(api, theme):
    for pattern, weight in theme.items():
        if re.fullmatch(pattern, api):
            return weight
    return WEIGHT_OUTSIDE_THEME


def are_all_batches_accepted(produce_response):
    return all(
        partition["ErrorCode"] == Error.NONE
        for topic in produce_response["Responses"]
        for partition in topic["PartitionResponses"]
    )


@cache
def values_of(path, type_name):
    """Returns the candidates for a field: its first entry in FIELDS, or those of its type."""
    for patterns, values in FIELDS.items():
        any_pattern = patterns.replace(" ", "|")
        # A pattern starts at a segment of the path, and may omit the type.
        if re.search(rf"(^|\.)({any_pattern})(:\w+)?$", f"{path}:{type_name}"):
            return values

    if is_struct(type_name):
        return Values([1, 1, 2])
    if type_name == "bool":
        return Values([False, True])
    return Values([])


def element_type(spec):
    """Returns the type of a field, or of its elements if it is a list."""
    return spec["type"].removeprefix("[]")


def is_struct(type_name):
    # The schemas write primitive types in lower case.
    return type_name[0].isupper()
