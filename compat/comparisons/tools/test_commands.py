"""Ottla's commands for people: mistakes are reported, and scripts get the changes as JSON."""

import json
import os
import subprocess
from urllib.request import urlopen

import pytest

from compat.lib.harness import expect, expect_in

pytestmark = [pytest.mark.ci, pytest.mark.ottla]

# Commands with their exit code and a part of standard error. Their standard input is a plan that
# moves a partition to an unknown broker.
MISTAKES = [
    ("bench produce --topic {topic}x", 1, "topic {topic}x does not exist"),
    ("topic list -X bootstrap.server=example:9092", 0, "did you mean bootstrap.servers?"),
    ("topic list -X key.serializer=a -X fetch.min.bytes=1", 0, ""),
    ("topic delete --regex {topic}y.*", 1, "no topic matches {topic}y.*"),
    ("config set broker/default nosuch=5 --dry-run", 0, "brokers have no config nosuch"),
    ("reassign apply - --dry-run", 1, "broker 77 is not running"),
    ("group seek {topic} --topic {topic} --to 1798126020000 --yes", 2, "use @1798126020000"),
    ("consume {topic} --exit --from 1798126020000", 2, "use @1798126020000"),
    ("consume {topic}* --exit", 2, "use --regex"),
    ("log-dirs --broker 7", 1, "broker 7 is not running"),
    ("ready --bootstrap-server localhost:1", 3, "no broker responds at localhost:1"),
]
# Commands that change something, with the document that they print.
CHANGES = [
    ("topic create {topic}-new --partitions 2", [{"topic": "{topic}-new", "created": True}]),
    (
        "topic alter {topic}-new --partitions 3",
        {"topic": "{topic}-new", "partitions": 3, "configs": {}},
    ),
    (
        "config set topic/{topic}-new retention.ms=5 --yes",
        [{"key": "retention.ms", "value": "5", "source": "topic"}],
    ),
    (
        "config unset topic/{topic}-new retention.ms",
        [{"key": "retention.ms", "value": None, "source": "default"}],
    ),
    ("topic elect-leaders {topic}-new", []),
    (
        "group seek {topic} --to 0 --topic {topic}-new:1 --yes",
        [
            {
                "topic": "{topic}-new",
                "partition": 1,
                "old_offset": None,
                "new_offset": 0,
                "skipped": None,
                "read_again": None,
                "note": None,
            }
        ],
    ),
    ("topic trim {topic}-new --before end --yes", []),
    ("group delete {topic} --yes", [{"group": "{topic}"}]),
    (
        "topic delete --regex {topic}-n.* --dry-run",
        [{"topic": "{topic}-new", "partitions": 3, "records_max": 0}],
    ),
    (
        "topic delete --regex {topic}-n.* --yes",
        [{"topic": "{topic}-new", "partitions": 3, "records_max": 0}],
    ),
]


def run(ctx, command, rc=0, brokers=None, **options):
    env = {"OTTLA_BROKERS": ctx.broker.bootstrap if brokers is None else brokers}
    return ctx.sh(os.environ["OTTLA_BIN"], *command.split(), rc=rc, env=env, **options)


def test_mistakes(ctx):
    """Mistakes are reported."""
    topic = ctx.topic()
    plan = json.dumps({"partitions": [{"topic": topic, "partition": 0, "replicas": [77]}]})
    for command, rc, message in MISTAKES:
        result = run(ctx, command.format(topic=topic), rc, input=plan)
        expect_in(message.format(topic=topic), result.err, result)
        expect(message or not result.err, f"{command} prints an unexpected message", result)
    listed = run(ctx, "topic list").lines
    assert not any(f"{topic}x" in line for line in listed), (
        f"a command has created a misspelled topic: {listed}"
    )
    # An empty variable counts as unset.
    run(ctx, f"topic list -X bootstrap.servers={ctx.broker.bootstrap}", brokers="")


def test_rejected(ctx):
    """Produce names the error with which the broker rejects its attempts."""
    program, pipes = (
        os.environ["OTTLA_BIN"],
        {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True},
    )
    with subprocess.Popen([program, "test-cluster"], **pipes) as cluster:
        started = json.loads(cluster.stdout.readline())

        def control(**command):
            urlopen(started["control_url"], json.dumps(command).encode()).close()

        run(ctx, "topic create orders", brokers=started["bootstrap_servers"])
        control(command="inject", api="Produce", error="KAFKA_STORAGE_ERROR", always=True)
        with subprocess.Popen(
            [program, "produce", "orders", "tea", "-b", started["bootstrap_servers"]],
            stderr=subprocess.PIPE,
            **pipes,
        ) as producer:
            warning = producer.stderr.readline()
            control(command="clear_faults")
            assert producer.wait() == 0, "exit code after the fault"
        assert "The broker responds with KAFKA_STORAGE_ERROR" in warning


def test_changes(ctx):
    """Changes are printed as JSON."""
    topic = ctx.topic()
    for command, document in CHANGES:
        result = run(ctx, command.replace("{topic}", topic) + " --output json")
        assert json.loads(result.out) == json.loads(
            json.dumps(document).replace("{topic}", topic)
        ), command
