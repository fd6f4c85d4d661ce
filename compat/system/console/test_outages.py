"""A part of the deployment is down. The console says what is missing, and the other pages work."""

import re
import signal

import pytest

from compat.lib.harness import eventually
from compat.system.console.visitor import expect, route

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(1800)]


def test_stopped_broker(deployment, visit):
    """The search does not claim that a record is absent, and finds it when the broker is back."""
    visitor, broker = visit().log_in("admin"), deployment.brokers[3]
    (partition,) = [
        directory.name.removeprefix("cache-") for directory in broker.data_dir.glob("cache-*")
    ]
    entry = f"entry {40 + int(partition)}"
    # The brokers share a certificate that expires soon.
    expect(visitor.main.get_by_role("link", name="A certificate of broker")).to_have_count(1)
    broker.stop()
    try:
        expect(visitor.main.get_by_role("list", name="Problems")).to_contain_text(
            re.compile("broker 3", re.IGNORECASE)
        )
        visitor.open(route("topics"))
        expect(visitor.main).to_contain_text("Some figures are missing.")
        expect(visitor.row("cache").locator("[data-label=Records]")).to_have_text("unknown")
        visitor.link("cache").click()
        visitor.search_records(entry)
        expect(visitor.main).to_contain_text("1 partition cannot be read.")
        expect(visitor.main).to_contain_text("Not found in the partitions that could be read")
        assert visitor.faults() == []
    finally:
        broker.start()
        eventually(
            lambda: deployment.ottla("cluster", "health", "--cluster-only", rc=None).rc == 0,
            "the cluster is healthy",
            timeout_s=40,
            interval_s=1,
        )
    visitor.button("Continue").click()
    expect(visitor.row(entry)).to_be_visible()
    expect(visitor.main).to_contain_text("1 match in the whole range of up to 50 records")


def test_hanging_connect_worker(deployment, visit):
    """The overview has its other findings and figures, and the page of Connect names the
    cluster.
    """
    visitor, worker = visit().log_in("admin"), deployment.connect.workers[0].process.process
    worker.send_signal(signal.SIGSTOP)
    try:
        visitor.open()
        expect(visitor.link("carts")).to_be_visible()
        visitor.open(route("connect"))
        expect(
            visitor.main.locator(".notice, [role=alert]").filter(has_text="shop").first
        ).to_be_visible()
        expect(visitor.main).not_to_contain_text("No connectors")
    finally:
        worker.send_signal(signal.SIGCONT)
    expect(visitor.row("archive")).to_be_visible()


def test_hanging_registry(deployment, visit):
    """Topics without a schema are readable, and the page of the schemas does not claim that there
    are none.
    """
    visitor, registry = visit().log_in("admin"), deployment.registry.process
    registry.send_signal(signal.SIGSTOP)
    try:
        visitor.open(route("topics", "payments"))
        expect(visitor.row("amount").first).to_be_visible()
        visitor.open(route("schemas"))
        expect(visitor.main.get_by_role("alert")).to_contain_text("schema registry")
        expect(visitor.main).not_to_contain_text("No subjects")
    finally:
        registry.send_signal(signal.SIGCONT)
    # The console skips a registry for some seconds after a timeout.
    eventually(
        lambda: visitor.api("subjects")[0] == 200,
        "the console uses the registry again",
        timeout_s=30,
        interval_s=1,
    )
