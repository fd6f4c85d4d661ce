"""The Grafana dashboard in docs/operating/prometheus, against a Prometheus that scrapes a
cluster.
"""

import json
import math
import re
import socket
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request

import pytest

from compat.lib import toolchains
from compat.lib.beside import Beside
from compat.lib.cluster.base import COMBINED
from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import CheckFailed, eventually, expect
from compat.lib.paths import ROOT
from compat.lib.ports import free_ports

DASHBOARD = ROOT / "docs/operating/prometheus" / "dashboard.json"
JOB, TOPIC = "kafka", "orders"
RANGE_S = 60


class Prometheus(Beside):
    """A server that scrapes the targets every second."""

    def __init__(self, ctx, targets):
        (self.port,) = free_ports(1)
        config = ctx.work_dir / "prometheus.yml"
        config.write_text(
            json.dumps(
                {
                    "scrape_configs": [
                        {
                            "job_name": JOB,
                            "scrape_interval": "1s",
                            "static_configs": [{"targets": targets}],
                        }
                    ]
                }
            )
        )
        options = [
            f"--config.file={config}",
            f"--storage.tsdb.path={ctx.work_dir / 'prometheus'}",
            f"--web.listen-address=127.0.0.1:{self.port}",
        ]
        with open(ctx.work_dir / "prometheus.log", "wb") as log:
            self.process = subprocess.Popen(
                [*toolchains.prometheus("prometheus"), *options], stdout=log, stderr=log
            )
        ctx.processes.append(self)

    def get(self, path, parameters):
        """Returns the data of a response. An invalid query fails the check immediately; other
        errors can be retried.
        """
        try:
            with urllib.request.urlopen(
                f"http://127.0.0.1:{self.port}/api/v1/{path}?{urllib.parse.urlencode(parameters)}",
                timeout=30,
            ) as response:
                return json.load(response)["data"]
        except urllib.error.HTTPError as error:
            assert error.code == 503, f"{parameters}: {error.read().decode()}"
            raise CheckFailed("Prometheus is starting") from None
        except OSError as error:
            raise CheckFailed(f"Prometheus does not respond: {error}") from None

    def has_numbers(self, query, is_instant):
        """Whether the query returns a value other than NaN."""
        if is_instant:
            points = [series["value"] for series in self.get("query", {"query": query})["result"]]
        else:
            now = time.time()
            result = self.get(
                "query_range", {"query": query, "start": now - RANGE_S, "end": now, "step": 1}
            )["result"]
            points = [point for series in result for point in series["values"]]
        return any(math.isfinite(float(value)) for _, value in points)


def interpolate(query, variables):
    """Replaces the variables as Grafana does. Raises KeyError for an unknown variable."""
    values = {"__rate_interval": "10s", "__range": f"{RANGE_S}s", **variables}
    return re.sub(r"\$(\w+)", lambda match: values[match[1]], query)


def start_cluster(ctx):
    """Starts three brokers, one of which is the controller. Returns the first broker, and the
    addresses of the metrics.
    """
    targets = [f"127.0.0.1:{port}" for port in free_ports(3)]
    cluster = MixedCluster(
        ctx, kind="ottla", role=COMBINED, settings={"ottla.metrics.listeners": targets[0]}
    )
    for node_id, target in enumerate(targets[1:], start=2):
        cluster.broker("ottla", node_id, settings={"ottla.metrics.listeners": target})
    cluster.wait_for_broker_count(3)
    return cluster.brokers[0], targets


def start_traffic(ctx, broker):
    """Starts a producer and a group. Also causes an error, throttling and a failed handshake, whose
    series appear with the first event.
    """
    ctx.tool(
        "kafka-topics",
        "--create",
        "--topic",
        TOPIC,
        "--partitions",
        3,
        "--replication-factor",
        3,
        broker=broker,
    )
    ctx.tool("kafka-topics", "--create", "--topic", TOPIC, broker=broker, rc=1)
    ctx.tool(
        "kafka-configs",
        "--alter",
        "--entity-type",
        "clients",
        "--entity-name",
        "limited",
        "--add-config",
        "producer_byte_rate=5000",
        broker=broker,
    )
    with socket.create_connection(("localhost", broker.internal_port)) as connection:
        connection.sendall(b"not a TLS handshake")
    ctx.tool_start(
        "kafka-console-consumer",
        "--topic",
        TOPIC,
        "--group",
        "billing",
        "--from-beginning",
        broker=broker,
    )
    ctx.tool_start(
        "kafka-producer-perf-test",
        "--topic",
        TOPIC,
        "--num-records",
        1_000_000,
        "--record-size",
        200,
        "--throughput",
        200,
        "--command-property",
        "client.id=limited",
        "batch.size=1000",
        broker=broker,
    )


@pytest.mark.ottla
@pytest.mark.slow
def test_dashboard_queries(ctx):
    """Each query of a variable or a panel is valid and returns data, for all nodes and topics and
    for one of each.
    """
    dashboard = json.loads(DASHBOARD.read_text())
    broker, targets = start_cluster(ctx)
    prometheus = Prometheus(ctx, targets)
    start_traffic(ctx, broker)

    variables = {
        variable["name"]: variable
        for variable in dashboard["templating"]["list"]
        if variable["type"] == "query"
    }
    selected = {"job": JOB, "instance": targets[0], "topic": TOPIC}
    everything = {
        name: variable.get("allValue", selected[name]) for name, variable in variables.items()
    }

    def check_variables():
        for name, variable in variables.items():
            series, label = re.fullmatch(r"label_values\((.+), (\w+)\)", variable["query"]).groups()
            values = prometheus.get(
                f"label/{label}/values", {"match[]": interpolate(series, everything)}
            )
            expect(selected[name] in values, f"the variable {name} offers {values}")
        return True

    queries = [
        (panel["title"], interpolate(target["expr"], values), target.get("instant", False))
        for panel in dashboard["panels"]
        if panel["type"] != "row"
        for target in panel["targets"]
        for values in (everything, selected)
    ]
    assert queries, "the dashboard has queries"

    def check_panels():
        empty = [
            f"{title}: {query}"
            for title, query, is_instant in queries
            if not prometheus.has_numbers(query, is_instant)
        ]
        expect(not empty, "queries without data:\n" + "\n".join(empty))
        return True

    eventually(check_variables, "the variables have values", timeout_s=30, interval_s=1)
    eventually(check_panels, "all queries return data", timeout_s=30, interval_s=2)
