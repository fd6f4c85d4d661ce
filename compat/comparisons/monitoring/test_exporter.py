"""Ottla with a file of the JMX exporter serves the same series as Apache Kafka with the real
exporter.
"""

import os
import re
import shutil
import textwrap
import urllib.request
from collections import defaultdict
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from compat.comparisons.monitoring.exporter import HERE, TOPIC, VERSIONS, Judge, series, start
from compat.lib.harness import Ctx, eventually, expect_eq
from compat.lib.ports import free_ports

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.timeout(1200)]

# The values of these keys depend on the directory, on the threads, on retries, and on the requests
# between nodes.
VARIABLE = re.compile(
    r"\b(logDirectory|version|client-id|networkProcessor)=[^,]+|request=\w+(?=,)|error=\w+"
)
# Some rules make these values a part of the name. Kafka does not count the three requests.
VARIABLE_IN_NAME = re.compile(
    r"logdirectory_.*|(adminclient|networkprocessor)_\d+|(?<=request_)(envelope|sasl\w+|metadata)$"
)


class Ottla:
    """A node that has only the -javaagent option of the exporter."""

    def __init__(self, ctx, version):
        self.version, self.file, (self.port,) = (
            version,
            ctx.work_dir / f"rules-{version}.yml",
            free_ports(1),
        )
        self.file.touch()
        self.node = start(
            ctx,
            "ottla",
            f"-javaagent:/missing/jmx_prometheus_javaagent-{version}.jar=127.0.0.1:{self.port}:{self.file}",
        )

    def scrape(self, file):
        shutil.copy(file, self.file)
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/metrics") as response:
            page = response.read().decode()
        assert "keeping the previous rules" not in self.node.log_text()
        return series(page)


@pytest.fixture(scope="module")
def judge(module_ctx):
    return Judge(module_ctx)


@pytest.fixture(scope="module", params=VERSIONS)
def ottla(suite, request):
    with closing(Ctx(suite, f"monitoring-{request.param}")) as ctx:
        yield Ottla(ctx, request.param)


def attributes(found):
    """Returns the object names and attributes in the series of attributes.yml."""
    labels = (dict(labels) for _, _, labels in found)
    return {
        (
            f"{of['domain']}:{of['properties']}".replace(", ", ",").replace('\\"', '"'),
            of["attribute"],
        )
        for of in labels
    }


def compare(judge, ottla, files):
    listing = HERE / "rules/attributes.yml"
    ours, theirs = (
        attributes(ottla.scrape(listing)),
        attributes(judge.scrape(ottla.version, [listing])[0]),
    )
    assert len(ours & theirs) > 1500
    masked = [
        {(VARIABLE.sub(r"\1", name), attribute) for name, attribute in side}
        for side in (ours, theirs)
    ]
    problems = {"unknown attributes": masked[0] - masked[1]}
    shared = defaultdict(list)
    for name, attribute in ours & theirs:
        # Rules copy the version into a label, and Ottla has its own version.
        if "type=app-info" not in name:
            shared[name].append(attribute)
    for file, *pages in zip(
        files,
        judge.scrape(ottla.version, files),
        judge.scrape(ottla.version, files, shared),
        strict=True,
    ):
        served, complete, restricted = ottla.scrape(file), *pages
        if (ottla.version[0], file.stem) == ("0", "example-0.8"):
            # The file gives one name two types. This version takes the first one in the order of a
            # hash map.
            served, complete, restricted = (
                {(name, None, labels): 0 for name, _, labels in found}
                for found in (served, complete, restricted)
            )
        assert len(restricted) > 50, file
        print(
            f"{ottla.version} {file.name}: {len(served)} series,"
            f" {len(restricted.keys() & served.keys())} of {len(restricted)} equal"
        )
        problems[f"{file.name}: missing"] = restricted.keys() - served.keys()
        problems[f"{file.name}: unknown"] = shapes(served) - shapes(complete)
    assert not any(problems.values()), "\n".join(
        f"{what}: {len(found)} {sorted(found, key=str)[:12]}"
        for what, found in problems.items()
        if found
    )


def shapes(found):
    return {
        (VARIABLE_IN_NAME.sub("", name), kind, tuple(dict(labels))) for name, kind, labels in found
    }


def test_own_rules(judge, ottla):
    compare(judge, ottla, [HERE / "rules/default-format.yml", HERE / "rules/features.yml"])


@pytest.mark.outside
def test_public_rules(ctx, judge, ottla):
    """Downloads the files of public_rules.txt, unless $JMX_RULES_DIR has them as NAME.yml."""
    files = []
    for line in (HERE / "public_rules.txt").read_text().splitlines()[1:]:
        name, *location = line.split()
        local = os.environ.get("JMX_RULES_DIR")
        url = (
            Path(local, f"{name}.yml").resolve().as_uri()
            if local
            else "/".join(["https://raw.githubusercontent.com", *location])
        )
        files.append(ctx.work_dir / f"{name}.yml")
        with urllib.request.urlopen(url) as response:
            files[-1].write_text(textwrap.dedent(response.read().decode().split(".yml: |\n")[-1]))
    compare(judge, ottla, files)


def test_values(judge, ottla):
    """The values that depend only on the load are equal."""
    file = HERE / "rules/default-format.yml"
    exact = re.compile(
        rf"(Leader|Partition|Topic|Broker|Controller)Count|NumGroups|NumOffsets|group_count|number_of_voters|MaxLag|(LogEndOffset|ConsumerLag|_Count.*MessagesIn).*{TOPIC}"
    )

    def is_equal():
        ours = {key: value for key, value in ottla.scrape(file).items() if exact.search(str(key))}
        (theirs,) = judge.scrape(ottla.version, [file])
        expect_eq(list(ours.items()), [(key, theirs.get(key)) for key in ours])
        return len(ours) > 40

    eventually(is_equal, "the values are equal")


def test_follower_lag(ctx):
    """A throttled follower reports its lag until it has caught up."""
    ottla = Ottla(ctx, "1.0.1")
    node = ottla.node.restart({"replica.fetch.max.bytes": 1})
    command = partial(ctx.sh, os.environ["OTTLA_BIN"], env={"OTTLA_BROKERS": node.bootstrap})
    ctx.tool(
        "kafka-topics",
        "--create",
        "--topic",
        "t",
        "--replica-assignment",
        2,
        "--config",
        "follower.replication.throttled.replicas=*",
        broker=node,
    )
    ctx.produce("t", ["v" * 50_000] * 100, broker=node)
    plan = ctx.work_dir / "plan.json"
    plan.write_text(
        '{"version": 1, "partitions": [{"topic": "t", "partition": 0, "replicas": [2, 1]}]}'
    )
    command("config", "set", "broker/1", "follower.replication.throttled.rate=10000")
    ctx.tool(
        "kafka-reassign-partitions", "--execute", "--reassignment-json-file", plan, broker=node
    )

    def lag():
        return next(
            value
            for key, value in ottla.scrape(HERE / "rules/default-format.yml").items()
            if ("name", "MaxLag") in key[2]
        )

    eventually(lambda: 0 < lag() < 100, "the follower lags")
    command("config", "set", "broker/1", "follower.replication.throttled.rate=1000000000")
    eventually(lambda: lag() == 0, "the follower has caught up", 60)
