"""Healthy but unusual workloads raise nothing in the console, in `ottla health` and in Prometheus.
Each real problem appears once.
"""

import itertools
import json
import os
import re
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from compat.lib import toolchains
from compat.lib.batches import batch
from compat.lib.cluster.base import COMBINED
from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import eventually, expect_eq
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME, ROOT
from compat.lib.ports import free_ports
from compat.system.console.deployment import HERE, Program
from compat.system.console.shop import PASSWORD
from compat.system.console.visitor import DESKTOP, PHONE, Visitor, expect, route

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(1800)]

SETTINGS = {
    "offsets.topic.replication.factor": 3,
    "transaction.state.log.replication.factor": 3,
    "default.replication.factor": 3,
    "min.insync.replicas": 2,
    "broker.session.timeout.ms": 18000,
    "transaction.partition.verification.enable": "false",
}
TOPICS = {
    "events": ("-p", 6),
    "compacted": ("-c", "cleanup.policy=compact"),
    "idle": ("-c", "max.message.bytes=2000"),
    "single": (),
    "markers": (),
    "long": (),
    "hanging": (),
}
HEALTHY_GROUPS = {"rare_commits", "batch_job", "idle", "behind_markers", "behind_transaction"}
# The rules fire four times as soon as they would in production.
RULE_MINUTE_S = 15
# With the default allowed delay, these groups would be reported only after 5 minutes or more.
IMPATIENT_GROUPS = ("prefetching", "slow")


class Site:
    """Four brokers with three replicas, and Prometheus. The first three are the controllers, and
    the fourth has the console.
    """

    def __init__(self, ctx, browser):
        self.ctx, (console, self.prometheus, *metrics) = ctx, free_ports(6)
        targets = [f"127.0.0.1:{port}" for port in metrics]
        self.cluster = MixedCluster(ctx, 3, "ottla", COMBINED, SETTINGS)
        self.bootstrap = ",".join(node.bootstrap for node in self.cluster.brokers)
        for node, target in zip(self.cluster.brokers, targets[:3], strict=True):
            node.stop()
            node.start({"ottla.metrics.listeners": target})
        self.cluster.wait_for_broker_count(3)
        for topic, options in TOPICS.items():
            self.ottla("topic", "create", topic, *options)
        for topic in ("idle", "hanging"):
            self.ottla("produce", topic, "first")
        own = {
            "ottla.metrics.listeners": targets[3],
            "ottla.console.listeners": f"127.0.0.1:{console}",
            "ottla.console.login.listeners": "INTERNAL",
        }
        self.bootstrap = self.cluster.broker("ottla", 4, settings={**SETTINGS, **own}).bootstrap
        self.ottla("user", "create", "admin", input=PASSWORD)
        self.ottla("acl", "allow", "admin", "all", "topic:*", "group:*", "cluster")
        self.ottla("health", "--wait")
        self.start_prometheus(targets)
        self.visitor = Visitor(browser, f"http://localhost:{console}/", DESKTOP).log_in("admin")
        self.programs, self.rounds = [], 0

    def start_prometheus(self, targets):
        folder, rules = (
            self.ctx.work_dir,
            (ROOT / "docs/operating/prometheus/alerts.yml").read_text(),
        )
        (folder / "alerts.yml").write_text(
            re.sub(r"for: (\d+)m", lambda match: f"for: {int(match[1]) * RULE_MINUTE_S}s", rules)
        )
        config = {
            "global": {"scrape_interval": "5s", "evaluation_interval": "5s"},
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{"job_name": "kafka", "static_configs": [{"targets": targets}]}],
        }
        (folder / "prometheus.yml").write_text(json.dumps(config))
        options = [
            f"--config.file={folder}/prometheus.yml",
            f"--storage.tsdb.path={folder}/prometheus",
            f"--web.listen-address=127.0.0.1:{self.prometheus}",
        ]
        Program(self.ctx, "prometheus", [*toolchains.prometheus("prometheus"), *options])

    def start(self, workloads):
        self.programs.append(
            Program(
                self.ctx,
                workloads,
                [toolchains.python_interpreter(), HERE / "workloads.py", self.bootstrap, workloads],
            )
        )

    def ottla(self, *arguments, **options):
        return self.ctx.sh(
            os.environ["OTTLA_BIN"],
            *arguments,
            env={"OTTLA_BROKERS": self.bootstrap},
            timeout=300,
            **options,
        )

    def get(self, path):
        status, text = self.visitor.api(path)
        assert status == 200, text
        return json.loads(text)

    def alerts(self):
        """Omits the alerts about faulty groups, the machine's disk and the short-lived certificates
        of the checks.
        """
        with urllib.request.urlopen(
            f"http://127.0.0.1:{self.prometheus}/api/v1/alerts", timeout=30
        ) as response:
            labels = [
                alert["labels"]
                for alert in json.load(response)["data"]["alerts"]
                if alert["state"] == "firing"
            ]
        firing = [
            one["alertname"]
            for one in labels
            if (subject := one.get("subject", one.get("consumergroup"))) is None
            or subject in HEALTHY_GROUPS
        ]
        return [name for name in firing if name not in ("DiskSpaceLow", "CertificateExpires")]

    def problems(self):
        expect(
            self.visitor.main.locator(".problem-title")
            .or_(self.visitor.main.get_by_text("No problems found"))
            .first
        ).to_be_visible()
        expect(self.visitor.main.get_by_text(re.compile("^Checking "))).to_have_count(
            0, timeout=60_000
        )
        titles = self.visitor.main.locator(".problem-title").all_inner_texts()
        assert sum(title.startswith("Disk space") for title in titles) <= 1, (
            "the brokers share one disk"
        )
        return sorted(title for title in titles if not re.match(r"A certificate|Disk space", title))

    def diagnoses(self):
        """Returns the diagnosis of each group, and checks those of the healthy groups."""
        assert all(program.process.poll() is None for program in self.programs), (
            "a workload has failed"
        )
        found = {
            group["name"]: group["diagnosis"]
            for group in self.get("groups")["items"]
            if group["diagnosis"]
        }
        for name in HEALTHY_GROUPS & found.keys():
            assert not found[name]["severity"], (name, found[name])
        return found

    def stay_quiet_until(self, is_done):
        while True:
            self.rounds += 1
            self.ottla("health")
            assert [
                one
                for one in self.get("cluster/health")["problems"]
                if one["kind"] not in ("maintenance", "restarting")
            ] == []
            for client in self.get("clients")["items"]:
                assert not client["errors"] and not client["is_refused"], self.get(
                    f"client?principal={client['principal']}&client_id={client['client_id']}"
                )
            assert (self.problems(), self.alerts()) == ([], [])
            if is_done(self.diagnoses()):
                return
            time.sleep(1)

    def stay_quiet_during(self, operation):
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(operation)
            self.stay_quiet_until(lambda _: running.done())
            running.result()

    def restart(self, node):
        """Takes the steps of `ottla cluster roll` for one node."""
        self.stay_quiet_during(
            lambda: self.ottla("broker", "maintenance", "begin", node.id, "--wait")
        )
        self.stay_quiet_during(node.stop)
        assert f"Node {node.id} is in maintenance" in self.ottla("health").out
        expect(self.visitor.main).to_contain_text(
            f"Node {node.id} is in maintenance", timeout=30_000
        )
        self.ottla("health", "--wait", "1s", rc=1)
        self.stay_quiet_during(node.start)
        self.stay_quiet_during(
            lambda: self.ottla("broker", "maintenance", "end", node.id, "--wait")
        )

    def hang_transaction(self):
        """Writes an old transactional batch that no coordinator knows. Only the leader accepts
        it.
        """
        records = batch([b"open"], 987654, 0, 0, True, timestamp=int(time.time() - 3600) * 1000)
        for node in self.cluster.brokers:
            with closing(Connection(Schemas(KAFKA_HOME / "libs"), node.bootstrap)) as connection:
                data = [{"Name": "hanging", "PartitionData": [{"Index": 0, "Records": records}]}]
                connection.call(
                    "Produce",
                    11,
                    {"TransactionalId": "x", "Acks": -1, "TimeoutMs": 10_000, "TopicData": data},
                )

    def look(self, segments, *texts, skips=0):
        """Checks a page at both widths and in both themes."""
        visitor = self.visitor
        visitor.open(route(*segments))
        for text in texts:
            expect(visitor.main).to_contain_text(text, timeout=60_000)
        expect(visitor.button("Skip the record")).to_have_count(skips)
        self.check_appearance("-".join(segments) or "overview")

    def check_appearance(self, name):
        visitor = self.visitor
        for width, theme in itertools.product((PHONE, 1440), ("dark", "light")):
            visitor.page.set_viewport_size({"width": width, "height": 900})
            visitor.page.emulate_media(color_scheme=theme)
            visitor.page.screenshot(path=self.ctx.work_dir / f"{name}-{width}-{theme}.png")
            assert visitor.faults() == []


def check_healthy(site):
    site.start("healthy")
    site.stay_quiet_until(
        lambda groups: (
            groups.keys() >= HEALTHY_GROUPS and int(groups["rare_commits"]["delay_ms"]) > 70_000
        )
    )
    site.look(["groups", "rare_commits"], "Behind.")
    site.look(["groups"], "up to", "Waiting")
    site.visitor.open()
    site.stay_quiet_during(lambda: site.ottla("balance", "run", "--yes"))
    for node in site.cluster.controllers:
        site.restart(node)
    # The group has committed 12 records at its start. More require a commit after 3 minutes.
    site.stay_quiet_until(
        lambda groups: (
            groups.keys() >= HEALTHY_GROUPS
            and sum(
                int(one["offset"] or 0)
                for one in site.get("group?group=rare_commits")["partitions"]
            )
            > 100
        )
    )
    assert any(client["retries"] for client in site.get("clients")["items"])
    print(f"{site.rounds} quiet rounds")


def check_faulty(site):
    site.hang_transaction()
    for group in IMPATIENT_GROUPS:
        site.ottla("group", "allow-delay", group, "1m")
    site.start("faulty")
    expected = [
        "A transaction hangs in hanging-0",
        "Client oversized is refused",
        "Group crashing is stuck",
        "Group prefetching is stuck",
        "Group retrying is stuck",
        "Group slow is late",
    ]
    eventually(
        lambda: site.diagnoses().get("prefetching", {}).get("stuck_partitions") == 6,
        "the hanging application is found",
        240,
        3,
    )
    eventually(
        lambda: expect_eq(site.problems(), expected) or True, "each problem appears once", 30, 1
    )
    assert site.diagnoses()["blocked_without_members"]["verdict"] == "blocked"
    site.look(["groups", "prefetching"], "The allowed delay is", "Several partitions have stopped")
    site.look(
        ["groups", "crashing"], "offset 3 of single-0 repeatedly", "or on a later one", skips=1
    )
    site.visitor.button("Skip the record").click()
    expect(site.visitor.page.get_by_role("dialog")).to_contain_text("at or after offset 3")
    site.check_appearance("skip")
    site.look(["groups", "slow"], "1 member for 1 partition, so more members would be idle")
    site.visitor.button("Allowed delay").click()
    site.visitor.page.get_by_label("Minutes").fill("90")
    expect(site.visitor.page.get_by_role("dialog")).to_contain_text("more than 90 min is an error")
    site.check_appearance("allowed-delay")
    site.look(["clients"], "retries")
    expect(site.visitor.main.get_by_role("row").nth(1)).to_contain_text("oversized")
    expect(site.visitor.main.locator(".badge.bad")).to_have_count(1)
    assert site.alerts() == ["HangingTransactions"]


def check_dead_broker(site):
    site.cluster.brokers[2].kill9()
    site.look([], "Broker 3 is fenced", "under-replicated", "controller is down too")
    # NodeDown and BrokersFenced have a delay of 2 minutes.
    end = time.monotonic() + 4 * RULE_MINUTE_S
    while time.monotonic() < end:
        site.diagnoses()
        assert [
            title for title in site.problems() if not re.match("Group|Client|A transaction", title)
        ] == ["Broker 3 is fenced"]
        (problem,) = json.loads(site.ottla("health", "--cluster-only", "-o", "json", rc=1).out)[
            "problems"
        ]
        assert problem.startswith("Broker 3 is fenced") and "under-replicated" in problem
    assert sorted(site.alerts()) == ["HangingTransactions", "NodeDown"]


def test_only_real_problems_are_reported(ctx, browser):
    site = Site(ctx, browser)
    with closing(site.visitor.context):
        check_healthy(site)
        check_faulty(site)
        check_dead_broker(site)
