"""Faulty Java consumers are reported and stay so, and healthy ones are not (decision 54).

The applications are in consumers/Consumers.java. They have the default timeouts, so the check takes
a quarter of an hour.
"""

import json
import re
import subprocess
import time
import urllib.request
from pathlib import Path

import pytest

from compat.lib.build import java_classes
from compat.lib.cluster.production import ProductionCluster
from compat.lib.harness import eventually, expect_eq
from compat.lib.jvm import java_command
from compat.lib.ports import free_ports
from compat.system.operations.balancing import run

pytestmark = [pytest.mark.slow, pytest.mark.ottla, pytest.mark.timeout(1800)]

TOPICS = {"single": 1, "trimmed": 1, "uneven": 2, "replayed": 1, "jobs": 1, "long": 1}
HEALTHY = {
    "defaults",
    "defaults_new_protocol",
    "rare_commits",
    "old_timestamps",
    "long_transactions",
    "changed_subscription",
    "uneven_commits",
    "long_jobs",
    "delaying",
    "checkpoints",
    "declared_batch_job",
}
# Without an allowed delay, a broker cannot tell this group from `closed`.
AMBIGUOUS = "batch_job"
# The severity that each faulty group must reach.
FAULTY = {
    "retrying": "error",
    "retrying_first": "error",
    "undeserializable": "error",
    "paused": "error",
    "slow": "warning",
    "hanging": "error",
    "hanging_new_protocol": "error",
    "hanging_share": "error",
    "closed": "warning",
    "crash_loop": "error",
    "overlong_polls": "error",
    "killed": "error",
}
# The problems must stay for longer than max.poll.interval.ms after the last one has appeared.
STAY_S = 330


class Site:
    """Three combined nodes with metrics, and the applications."""

    def __init__(self, ctx):
        self.ctx = ctx
        settings = {
            "share.coordinator.state.topic.replication.factor": 2,
            "share.coordinator.state.topic.min.isr": 1,
            # As in Apache Kafka, this check deletes a group without members and offsets.
            "offsets.retention.check.interval.ms": 3_600_000,
        }
        self.cluster = ProductionCluster(ctx, 3, controllers=0, settings=settings)
        self.metrics_ports = free_ports(3)
        for node, port in zip(self.cluster.brokers, self.metrics_ports, strict=True):
            node.stop()
            node.start({"ottla.metrics.listeners": f"127.0.0.1:{port}"})

        self.ottla("health", "--wait")
        for topic, partitions in TOPICS.items():
            self.ottla("topic", "create", topic, "-p", partitions, "-r", 2)

    def start(self, *applications):
        classes = java_classes("consumers", Path(__file__).parent / "consumers")
        bootstrap = ",".join(node.bootstrap for node in self.cluster.brokers)
        command = java_command("-Xmx512m", "-cp", classes, "Consumers", bootstrap, *applications)
        with (self.ctx.work_dir / f"{applications[0]}.log").open("wb") as log:
            return subprocess.Popen([*map(str, command)], stdout=log, stderr=log)

    def ottla(self, *arguments, **options):
        return run(self.cluster, *arguments, **options)

    def json(self, *arguments, **options):
        return json.loads(self.ottla(*arguments, "-o", "json", **options).out)

    def diagnoses(self):
        return {row["group"]: row["diagnosis"] for row in self.json("group", "list")}

    def severities(self):
        """Returns the severity of each group that is a problem, from `ottla group list`."""
        diagnoses = self.diagnoses().items()
        return {group: found["severity"] for group, found in diagnoses if found["severity"]}

    def in_health(self):
        health = self.json("health", rc=None)
        return {
            match[1]: severity
            for severity, key in (("error", "problems"), ("warning", "warnings"))
            for text in health[key]
            if (match := re.match(r"Group (\w+) ", text))
        }

    def in_top(self):
        statuses = {row["group"]: row["status"] for row in self.json("top")["groups"]}
        return {
            group: match[1]
            for group, status in statuses.items()
            if (match := re.search(r"\((error|warning)\)", status))
        }

    def in_metrics(self):
        found = {}
        for port in self.metrics_ports:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=30) as page:
                series = re.findall(r"^ottla_problems\{(.*)\}", page.read().decode(), re.MULTILINE)
            for text in series:
                labels = dict(re.findall(r'(\w+)="([^"]*)"', text))
                found[labels["subject"]] = labels["severity"]
        return found


class Watch:
    """Checks repeatedly that no healthy group is reported, and that no problem disappears."""

    def __init__(self, site, applications):
        self.site = site
        self.applications = applications
        self.start_s = time.monotonic()
        self.reported = {}

    def until(self, is_done, timeout_s):
        end_s = time.monotonic() + timeout_s
        while not is_done(self.sample()):
            assert time.monotonic() < end_s, f"the problems are {self.reported}"
            time.sleep(5)

    def sample(self):
        assert self.applications.poll() is None, "an application has failed"
        found = self.site.severities()
        for group in found.keys() | self.reported.keys():
            if found.get(group) != self.reported.get(group):
                print(f"{time.monotonic() - self.start_s:4.0f} s: {group}: {found.get(group)}")

        assert found.get(AMBIGUOUS) != "error"
        assert not HEALTHY & (found.keys() | self.site.in_metrics().keys()), self.site.diagnoses()
        assert found.keys() >= self.reported.keys() - {AMBIGUOUS}, self.site.diagnoses()
        self.reported = found
        return without_ambiguous(found)


def without_ambiguous(severities):
    return {group: severity for group, severity in severities.items() if group != AMBIGUOUS}


def check_all_views(site, expected):
    for view in (site.severities, site.in_health, site.in_top, site.in_metrics):
        eventually(
            lambda view=view: expect_eq(without_ambiguous(view()), expected) or True,
            f"{view.__name__} has the problems",
            timeout_s=40,
        )


def test_faulty_consumers_stay_reported(ctx, request):
    site = Site(ctx)
    site.ottla("group", "allow-delay", "declared_batch_job", "10m")
    groups = sorted({*HEALTHY, AMBIGUOUS, *FAULTY} - {"killed"})
    applications = site.start("writer", "transactions", *groups)
    killed = site.start("killed")
    request.addfinalizer(applications.kill)
    request.addfinalizer(killed.kill)
    watch = Watch(site, applications)

    def has_committed(_):
        diagnosis = site.diagnoses().get("killed")
        return diagnosis and diagnosis["known_lag"] is not None

    watch.until(has_committed, timeout_s=180)
    killed.kill()
    watch.until(lambda found: found == FAULTY, timeout_s=720)
    site.ottla("topic", "trim", "trimmed", "--before", "end", "--yes")

    end_s = time.monotonic() + STAY_S
    watch.until(lambda _: time.monotonic() > end_s, timeout_s=2 * STAY_S)
    check_all_views(site, FAULTY)

    explanations = {group: found["explanation"] for group, found in site.diagnoses().items()}
    print(site.ottla("health", rc=1).out)
    assert "its reason: consumer poll timeout has expired" in explanations["hanging"]
    assert re.search("session .* expired.* unread records have been del", explanations["killed"])

    # The problems of applications delay no restart.
    site.ottla("health", "--cluster-only")
    site.ottla("health", "--wait", "1s")

    site.ottla("group", "allow-delay", "closed", "1m")
    site.ottla("group", "mute", "paused")
    expected = {**FAULTY, "closed": "error"}
    del expected["paused"]
    check_all_views(site, expected)


def test_a_lost_majority_is_one_problem(ctx):
    cluster = ProductionCluster(ctx, 3, controllers=0)
    cluster.create("orders", [1, 2, 3])
    cluster.wait_for_metadata()
    cluster[2].kill9()
    cluster[3].kill9()

    def problems():
        found = json.loads(run(cluster, "health", "-o", "json", rc=1).out)["problems"]
        return "majority" in found[0] and found

    (problem,) = eventually(problems, "the loss of the majority is reported", timeout_s=60)
    assert "Nodes 2 and 3 are down" in problem
    assert "acks=all" in problem
    assert "Start one of them." in problem
