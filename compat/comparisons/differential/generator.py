"""Generates a sequence of requests from the message schemas. It learns ids and epochs from the
answers of Apache Kafka.
"""

import itertools
import re
from copy import deepcopy
from dataclasses import dataclass, field
from functools import cache

from compat.comparisons.differential.fields import FIELDS, GROUPS, TIME, TOPICS, TRANSACTIONS
from compat.comparisons.differential.record_batches import DEFECTS, GZIP
from compat.comparisons.differential.settings import PROMPT_GROUPS, definitions
from compat.lib.batches import CONTROL, TRANSACTIONAL
from compat.lib.kafka_codec import Layout

OFFSETS = {"Offset(Commit|Fetch)": 3, "OffsetDelete|(Describe|List|Delete)Groups": 1}
CLASSIC = {"JoinGroup": 10, "SyncGroup": 6, "Heartbeat|LeaveGroup": 2, **OFFSETS}
CONSUMER = {"ConsumerGroupHeartbeat": 14, "ConsumerGroupDescribe": 2, **OFFSETS}
TRANSACTION = {
    "Produce": 8,
    "InitProducerId|Add.*ToTxn|EndTxn|TxnOffsetCommit": 4,
    ".*Transactions|DescribeProducers|Fetch|ListOffsets|OffsetFetch": 1,
}
# Each sequence has a theme, so that it reaches deep states: the weights of its APIs. All other APIs
# have a small weight.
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
DYNAMIC_SETTINGS = {
    4: {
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
    16: {
        "metrics": ["*", "a,b"],
        "interval.ms": ["60000"],
        "match": ["client_id=compat", "client_id=other"],
    },
}


@dataclass
class Member:
    name: str
    instance: str | None
    id: str = ""
    epoch: int = 0
    session: int = 0
    owned: list = field(default_factory=list)


@dataclass
class Producer:
    name: str | None
    id: int | str = -1
    epoch: int = -1
    sequences: dict = field(default_factory=dict)


@cache
def rule(path, type_name):
    matches = (
        values
        for key, values in FIELDS.items()
        if re.search(rf"(^|\.)({key.replace(' ', '|')})(:\w+)?$", f"{path}:{type_name}")
    )
    return next(matches, None)


class Generator:
    def __init__(self, random, config, schemas, versions):
        self.random, self.schemas, self.versions = random, schemas, versions
        self.settings, self.nodes = config.get("settings", {}), range(1, config.get("nodes", 1) + 1)
        self.has_prompt_groups, self.sharing = (
            not PROMPT_GROUPS.keys() & self.settings.keys(),
            set(),
        )
        names = ["member-1", "member-2", "member-3"][: random.randint(1, 3)]
        self.members = {
            group: [Member(name, random.choice([None, None, None, "static"])) for name in names]
            for group in GROUPS
        }
        self.producers = [Producer(name) for name in (*TRANSACTIONS, None)]
        self.changelogs = random.choice([[], [{"Name": "$c"}]]) if len(self.nodes) == 1 else []
        self.leader, self.fetch_session, self.ids, self.origins, self.numbers = (
            random.choice(self.nodes),
            (0, 0),
            {},
            {},
            itertools.count(1),
        )

    def steps(self, count):
        """Yields the steps of a sequence. The caller passes the answers of each to `learn`."""
        theme, random = self.random.choice(THEMES), self.random
        apis = [
            api
            for api in self.versions
            if self.has_prompt_groups or not re.search("JoinGroup|GroupHeartbeat", api)
        ]
        weights = [
            next((weight for pattern, weight in theme.items() if re.fullmatch(pattern, api)), 0.05)
            for api in apis
        ]
        yield self._step(
            "CreateTopics",
            {"Topics": [{"Name": name, **self._placement()} for name in TOPICS[:2]]},
            4,
        )
        earliest = [{"Name": "share.auto.offset.reset", "Value": "earliest"}]
        if "ShareFetch" in str(theme) and random.random() < 0.7:
            yield self._step(
                "IncrementalAlterConfigs",
                {"Resources": [{"ResourceType": 32, "ResourceName": "$g", "Configs": earliest}]},
            )
        if "super.users" in self.settings:
            resources = (2, "$a"), (2, "$b"), (2, "$c"), (3, "$g"), (5, "$x"), (4, "kafka-cluster")
            yield self._step(
                "CreateAcls",
                {
                    "Creations": [
                        {
                            "ResourceType": kind,
                            "ResourceName": name,
                            "Principal": "User:alice",
                            "Host": "*",
                            "Operation": random.choice([2, 2, 3, 4, 8]),
                            "PermissionType": 3,
                        }
                        for kind, name in random.sample(resources, 4)
                    ]
                },
            )
        for api in random.choices(apis, weights, k=count):
            yield self._random_step(api)
        yield from self._read_state()

    def learn(self, answers):
        for number, response in answers.items():
            if number not in self.origins or isinstance(response, str):
                continue
            step, member, producer = self.origins[number]
            api, error = step["api"], response.get("ErrorCode")
            if (
                error in (25, 82, 110) or response.get("MemberEpoch", 0) < 0
            ):  # The member is unknown, is fenced, or has left.
                member.id, member.epoch, member.owned = "", 0, []
            elif error in (0, 79) and response.get("MemberId"):  # MEMBER_ID_REQUIRED
                member.id, member.epoch = (
                    response["MemberId"],
                    max(0, response.get("MemberEpoch", response.get("GenerationId"))),
                )
                if api == "ConsumerGroupHeartbeat" and response["Assignment"]:
                    member.owned = response["Assignment"]["TopicPartitions"]
                elif api == "ShareGroupHeartbeat" and "<id $a>" in str(response):
                    self.sharing.add(step["request"]["GroupId"])
                elif response.get("ActiveTasks") is not None:
                    member.owned = response["ActiveTasks"]
            elif api in ("ShareFetch", "ShareAcknowledge"):
                member.session = 0 if error else step["request"]["ShareSessionEpoch"] + 1
            elif "SessionId" in response:
                self.fetch_session = (
                    response["SessionId"],
                    step["request"]["SessionEpoch"] + 1 if response["SessionId"] else 0,
                )
            elif error == 0 and response.get("ProducerId", -1) != -1:
                producer.id, producer.epoch, producer.sequences = (
                    response["ProducerId"],
                    response["ProducerEpoch"],
                    {},
                )
            elif api == "Produce" and all(
                part["ErrorCode"] == 0
                for topic in response["Responses"]
                for part in topic["PartitionResponses"]
            ):
                producer.sequences |= self.next_sequences
            elif error == 0:
                self.ids |= response

    def seen(self, name, default):
        return [self.ids.get(name, default)]

    def replicas(self):
        return self.random.sample(self.nodes, self.random.choice(self.nodes))

    def next_topic(self):
        self.topic, self.partitions = (
            next(self.topics),
            itertools.cycle(self.random.choice([[0, 1], [0, 1], [1, 0]])),
        )
        return self.topic

    def next_partition(self):
        self.partition = next(self.partitions)
        return self.partition

    def next_resource(self):
        self.resource = next(self.resources)
        return self.resource

    def next_setting(self):
        table = DYNAMIC_SETTINGS.get(self.resource) or definitions(
            "topic" if self.resource == 2 else "group"
        )
        name = self.random.choice(
            [name for name in table if not re.search("assignment.interval|rebalance.delay", name)]
        )
        self.setting_values = table[name]
        return name

    def batch(self):
        choice, producer = self.random.choice, self.producer
        batch = {
            "count": choice([1, 2, 3]),
            "size": 5,
            "key": True,
            "timestamp": TIME + choice([0, 10, 20]),
            "attributes": choice([0, 0, GZIP]),
        }
        unusual = {
            "count": [0],
            "size": [5000],
            "key": [False],
            "timestamp": [-1, -5, 9 * TIME],
            "attributes": [0, 8, TRANSACTIONAL, CONTROL, 64],
            "defect": DEFECTS,
        }
        if producer.id != -1:
            sequence = producer.sequences.get((self.topic, self.partition), 0)
            self.next_sequences[self.topic, self.partition] = sequence + batch["count"]
            batch |= {"producer": producer.id, "epoch": producer.epoch, "sequence": sequence}
            batch["attributes"] |= TRANSACTIONAL if producer.name else 0
            unusual |= {
                "epoch": [producer.epoch - 1, producer.epoch + 1],
                "sequence": [0, -1, sequence + 1, sequence - batch["count"]],
            }
        self.mutations += [(batch, name, values) for name, values in unusual.items()]
        return batch

    def _step(self, api, request, version=None, node=1):
        step = {
            "n": next(self.numbers),
            "api": api,
            "version": self.versions[api][-1] if version is None else version,
            "request": request,
        }
        return step | ({"node": node} if node != 1 else {})

    def _placement(self):
        replicas = [self.leader, *(node for node in self.replicas() if node != self.leader)]
        return {
            "NumPartitions": -1,
            "ReplicationFactor": -1,
            "Assignments": [{"PartitionIndex": index, "BrokerIds": replicas} for index in (0, 1)],
        }

    def _random_step(self, api):
        random = self.random
        self.group, self.producer = (
            random.choices(GROUPS, [9, 1])[0],
            random.choices(self.producers, [6, 1, 2])[0],
        )
        self.member = random.choice(self.members[self.group])
        # Before a share partition is assigned, a race decides whether Apache Kafka returns an error
        # or nothing.
        if api == "ShareFetch" and self.group not in self.sharing:
            api = "ShareGroupHeartbeat" if self.has_prompt_groups else "ShareAcknowledge"
        self.version = random.choice(
            [self.versions[api][-1], *random.choices(self.versions[api], k=2)]
        )
        self.topics = itertools.cycle(
            random.sample(TOPICS, 3) if api.endswith("Topics") or random.random() < 0.2 else TOPICS
        )
        self.resources = itertools.cycle(random.sample([2, 4, 16, 32], 4))
        self.partitions, self.resource, self.mutations, self.next_sequences = (
            itertools.cycle([0, 1]),
            2,
            [],
            {},
        )
        if (
            api.endswith("GroupHeartbeat")
            and self.member.owned
            and ("TopicId" in self.member.owned[0]) != api.startswith("Consumer")
        ):
            self.member.owned = []
        schema = self.schemas[api + "Request"]
        request = self._struct(schema["fields"], api, Layout(schema, self.version))
        for topic in (
            request["Topics"]
            if api in ("CreateTopics", "DeleteTopics", "Metadata")
            and request.get("Topics")
            and random.random() < 0.4
            else []
        ):
            topic |= (
                self._placement()
                if api == "CreateTopics"
                else (
                    {"Name": None, "TopicId": f"<id {topic['Name']}>"} if "TopicId" in topic else {}
                )
            )
        if self.mutations and random.random() < 0.3:
            struct, name, values = random.choice(self.mutations)
            struct[name] = random.choice(values)
        # The controllers would place these partitions on different brokers.
        if (
            len(self.nodes) > 1
            and api in ("CreateTopics", "CreatePartitions")
            and not all(topic["Assignments"] for topic in request["Topics"])
        ):
            request["validateOnly" if api == "CreateTopics" else "ValidateOnly"] = True
        node = (
            random.choice(self.nodes)
            if random.random() < 0.15
            else self.leader
            if api in FOR_LEADERS
            else 1
        )
        step = self._step(api, deepcopy(request), self.version, node)
        if random.random() < (
            0.9 if "Token" in api else 0.3 if "super.users" in self.settings else 0
        ):
            step["user"] = "alice"
        self.origins[str(step["n"])] = step, self.member, self.producer
        return step

    def _struct(self, fields, path, layout):
        """Returns a struct with usual values, and adds the unusual ones to `mutations`."""
        struct = {}
        for spec in (spec for spec in fields if layout.includes(spec["versions"])):
            name, type_name, is_list = (
                spec["name"],
                spec["type"].removeprefix("[]"),
                spec["type"].startswith("[]"),
            )
            is_struct = type_name[0].isupper()
            values = rule(f"{path}.{name}", type_name) or (
                [1, 1, 2] if is_struct else [False, True] if type_name == "bool" else [],
                [],
            )
            usual, unusual = (list(part(self) if callable(part) else part) for part in values)
            if not usual:
                continue
            value = self.random.choice(usual)
            if is_struct and isinstance(value, int):
                items = [
                    self._struct(layout.fields_of(spec, type_name), f"{path}.{name}", layout)
                    for _ in range(value if is_list else 1)
                ]
                value = items if is_list else items[0]
            struct[name] = value
            unusual += [[], value + value[:1]] if value and isinstance(value, list) else []
            unusual += [None] if layout.includes(spec.get("nullableVersions")) else []
            self.mutations += [(struct, name, unusual)] if unusual else []
        return struct

    def _read_state(self):
        partitions = [{"Partition": index, "PartitionMaxBytes": 1 << 20} for index in (0, 1)]
        yield self._step(
            "Fetch",
            {"Topics": [{"Topic": name, "Partitions": partitions} for name in TOPICS]},
            12,
            self.leader,
        )
        yield self._step(
            "DescribeProducers",
            {"Topics": [{"Name": name, "PartitionIndexes": [0, 1]} for name in TOPICS]},
            node=self.leader,
        )
        yield self._step("DescribeTransactions", {"TransactionalIds": TRANSACTIONS})
        yield self._step("DescribeGroups", {"Groups": GROUPS})
        yield self._step(
            "DescribeAcls",
            {"ResourceTypeFilter": 1, "PatternTypeFilter": 1, "Operation": 1, "PermissionType": 1},
        )
        kind, name = self.random.choice(
            [(2, "$a"), (2, "$c"), (2, "__consumer_offsets"), (4, ""), (4, "1"), (32, "$g")]
        )
        yield self._step(
            "DescribeConfigs",
            {"Resources": [{"ResourceType": kind, "ResourceName": name}], "IncludeSynonyms": True},
        )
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
