"""The page Balance, and the controls of the balancer on the pages of brokers and topics. These
checks move replicas, so each has its own cluster.
"""

import os
import re
from contextlib import closing

import pytest

from compat.lib.cluster.base import COMBINED
from compat.lib.cluster.mixed import MixedCluster
from compat.lib.ports import free_ports
from compat.system.console.shop import PASSWORD
from compat.system.console.visitor import DESKTOP, PHONE, Visitor, expect, route

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(900)]

# With small fetches, a throttle takes effect although the partitions are small.
SETTINGS = {"replica.fetch.max.bytes": 20000, "broker.session.timeout.ms": 18000}
RATE = "follower.replication.throttled.rate"


class Shop:
    """The brokers 1 to 3 have all replicas, and broker 4 is new. Its two log directories are
    empty.
    """

    def __init__(self, ctx, browser, width):
        self.ctx, (port,) = ctx, free_ports(1)
        console = {
            "ottla.console.listeners": f"127.0.0.1:{port}",
            "ottla.console.login.listeners": "INTERNAL",
        }
        self.cluster = MixedCluster(
            ctx, kind="ottla", role=COMBINED, settings={**SETTINGS, **console}
        )
        for node_id in (2, 3):
            self.cluster.broker("ottla", node_id, settings=SETTINGS)
        self.cluster.wait_for_broker_count(3)
        self.ottla("topic", "create", "orders", "--partitions", 12, "--replicas", 3)
        self.ottla("topic", "create", "carts", "--partitions", 4, "--replicas", 2)
        for partition in range(12):
            self.ottla(
                "produce",
                "orders",
                "-p",
                partition,
                "-X",
                "batch.size=16384",
                input=("x" * 999 + "\n") * 300,
            )
        self.cluster.broker("ottla", 4, log_dirs=2, settings=SETTINGS)
        self.cluster.wait_for_broker_count(4)
        self.ottla("user", "create", "admin", input=PASSWORD)
        self.ottla("acl", "allow", "admin", "all", "topic:*", "cluster")
        self.visitor = Visitor(browser, f"http://localhost:{port}/", width).log_in("admin")

    def ottla(self, *arguments, input=None):
        return self.ctx.sh(
            os.environ["OTTLA_BIN"],
            *arguments,
            input=input,
            env={"OTTLA_BROKERS": self.cluster.brokers[0].bootstrap},
        )

    def look(self, name):
        assert self.visitor.faults() == []
        self.visitor.page.screenshot(path=self.ctx.work_dir / f"{name}.png", full_page=True)

    def apply(self, name, button, *preview):
        expect(self.visitor.dialog.get_by_role("button", name=button, exact=True)).to_be_enabled()
        self.visitor.page.screenshot(path=self.ctx.work_dir / f"{name}.png")
        self.visitor.apply(button, *preview)

    def expect_state(self, state):
        expect(self.visitor.main.locator(".page-title .badge").first).to_have_text(
            state, timeout=120_000
        )


@pytest.fixture(params=[DESKTOP, PHONE])
def shop(request, ctx, browser):
    shop = Shop(ctx, browser, request.param)
    with closing(shop.visitor.context):
        yield shop
        shop.visitor.page.screenshot(path=ctx.work_dir / "last.png", full_page=True)


def test_fill_pause_and_stop(shop):
    """An operator's throttle on the new broker holds the copies up."""
    admin = shop.visitor
    shop.ottla("config", "set", "broker/4", f"{RATE}=1")
    admin.open(route("balance"))
    shop.expect_state("Idle")
    expect(admin.main).to_contain_text("Above the tolerance of 5%")
    shop.look("idle")

    admin.click(admin.button("Balance now"))
    shop.apply("balance", "Start", "broker 4", "0 replicas", "ottla balance run")
    assert admin.steps <= 2
    shop.expect_state("Moving")
    expect(admin.main.get_by_role("table", name="Running moves")).to_contain_text("orders-")
    shop.look("moving")
    admin.button("Pause").click()
    admin.apply("Pause", "Running moves continue")
    shop.expect_state("Paused")
    admin.button("Stop").click()
    shop.apply("stop", "Stop", "Cancel the request: even out the brokers", "running move")
    shop.expect_state("Idle")
    expect(admin.main.get_by_role("table", name="Running moves")).to_have_count(0)

    shop.ottla("config", "unset", "broker/4", RATE)
    admin.button("Balance now").click()
    admin.choose(admin.dialog.get_by_label("Goal"), "Fill selected brokers")
    admin.dialog.get_by_label("Brokers", exact=True).fill("4")
    admin.dialog.get_by_label("Maximum rate").fill("100MB")
    admin.apply("Start", "--to=4 --rate=100000000")
    expect(admin.row("Broker 4").locator("[data-label=Replicas]")).to_have_text(
        re.compile(r"^\s*(9|1\d)\s*$"), timeout=120_000
    )
    shop.expect_state("Idle")

    admin.button("Edit the automation").click()
    admin.dialog.get_by_label("Dead brokers").check()
    shop.apply("automation", "Apply", "ottla balance enable dead-brokers")
    expect(admin.main.locator(".stat").filter(has_text="Automation")).to_contain_text(
        "Dead brokers"
    )


def test_maintenance_decommission_and_replication_factor(shop):
    admin = shop.visitor
    admin.open(route("cluster", "brokers", 2))
    admin.button("Begin maintenance").click()
    shop.apply("maintenance", "Begin", "can then be stopped")
    expect(admin.main).to_contain_text("In maintenance.")
    shop.look("in-maintenance")
    admin.button("End maintenance").click()
    admin.apply("End maintenance")
    expect(admin.button("Begin maintenance")).to_be_visible()

    admin.button("Decommission").click()
    admin.dialog.get_by_label("to confirm").fill("2")
    shop.apply("decommission", "Decommission", "ottla broker decommission 2")
    expect(admin.main).to_contain_text("Broker 2 is empty. Stop the broker.", timeout=120_000)
    shop.look("drained")

    admin.open(route("cluster", "brokers", 3))
    admin.button("Decommission").click()
    expect(admin.dialog.get_by_role("alert")).to_contain_text("This request is impossible.")
    expect(admin.dialog.get_by_role("button", name="Decommission")).to_be_disabled()
    admin.page.screenshot(path=shop.ctx.work_dir / "refused.png")
    assert all("400" in error for error in admin.take_errors())

    admin.open(route("cluster", "brokers", 2))
    admin.button("Cancel decommission").click()
    admin.apply("Keep it in use")
    expect(admin.button("Decommission")).to_be_visible()

    admin.open(route("cluster", "brokers", 4))
    admin.main.get_by_role("button", name=re.compile("Decommission .*data-1")).click()
    admin.dialog.get_by_label("to confirm").fill("4")
    admin.apply("Decommission", "--log-dir")
    expect(admin.main).to_contain_text("from log.dirs", timeout=120_000)
    shop.look("drained-directory")
    admin.open(route("cluster", "brokers", 4))
    expect(admin.row("data-1")).to_contain_text("Decommissioning")
    shop.look("directories")

    admin.open(route("topics", "carts", "partitions"))
    admin.button("Actions").click()
    admin.button("Change the replication factor").click()
    admin.dialog.get_by_label("Replication factor", exact=True).fill("3")
    admin.apply("Apply", "ottla topic alter carts --replication-factor=3")
    expect(admin.page.locator("h1")).to_have_text("Balance")
    admin.open(route("topics", "carts", "partitions"))
    expect(admin.main).to_contain_text("Replication factor3", timeout=120_000)


def large_status():
    """Returns the status of 200 brokers with 50,000 moves, of which some are blocked."""
    load = lambda replicas: {
        "replicas": replicas,
        "leaders": replicas // 3,
        "size_bytes": replicas * 1_100_000_000,
        "written_bytes_per_s": replicas * 9000,
        "deviation_percent": replicas / 30 - 100,
        "deviation_of": "replicas",
    }
    brokers = [
        {
            "broker": n,
            "rack": f"eu-west-1{'abc'[n % 3]}",
            "state": {7: "draining", 9: "fenced"}.get(n, "active"),
            "before": load(0 if n > 195 else 3000 + n),
            "after": load(0 if n == 7 else 3020),
        }
        for n in range(1, 201)
    ]
    moves = [
        {
            "topic": "payments.settlement.events.v2",
            "partition": n,
            "from": [1, 2, 7],
            "to": [1, 2, 196 + n % 5],
            "cause": "drain",
            "dirs": [],
            "is_own": n != 3,
            "total_bytes": 9e9,
            "copied_bytes": n % 10 * 9e8,
        }
        for n in range(500)
    ]
    blocked = [
        {
            "reason": "no-space",
            "message": "No suitable log directory would stay below 80 %. Add a broker or a disk.",
            "partitions": 812,
            "examples": ["orders-1", "orders-7"],
        },
        {
            "reason": "foreign-move",
            "message": "Wait for it, or cancel it with `ottla reassign cancel`.",
            "partitions": 0,
            "examples": [],
        },
    ]
    return {
        "driver": 1,
        "driver_error": "Topic authorization failed.",
        "is_idle": False,
        "is_paused": False,
        "automation": ["new-brokers", "dead-brokers", "disks"],
        "requests": ["even out the brokers", "decommission broker 7"],
        "remaining_moves": 50_500,
        "remaining_bytes": 5.5e13,
        "duration_ms": 55_000_000,
        "deviation_percent": 100,
        "tolerance_percent": 5,
        "throttles": {"196": 2e8},
        "drained": [],
        "brokers": brokers,
        "warnings": ["An operator has set a throttle."],
        "running": {"items": moves, "total": 500},
        "planned": {"items": moves, "total": 50_000},
        "blocked": {"items": blocked, "total": 30},
        "omissions": [{"code": "unavailable", "message": "Broker 12 has not returned its sizes."}],
    }


def test_large_stuck_and_unavailable(shop):
    """The responses are stand-ins. The controls remain usable without a status."""
    admin = shop.visitor
    admin.page.route("**/api/v1/balance", lambda request: request.fulfill(json=large_status()))
    admin.open(route("balance"))
    shop.expect_state("Failing")
    for text in (
        "The balancer on broker 1 fails",
        "Not enough disk space",
        "812 partitions, such as orders-1",
        "And 28 more",
    ):
        expect(admin.main.get_by_role("list", name="Problems")).to_contain_text(text)
    expect(admin.main).to_contain_text("The first 500 of 50,000")
    brokers = admin.main.get_by_role("table", name="Load of the brokers")
    expect(brokers.get_by_role("rowheader").first).to_have_text("Broker 196")
    expect(brokers.get_by_role("row").nth(1)).to_contain_text("−100% replicas")
    shop.look("large")
    admin.main.get_by_label("Filter brokers").fill("fenced")
    expect(brokers.get_by_role("rowheader")).to_have_text(["Broker 9"])

    error = {"error": {"code": "unavailable", "message": "There is no active controller."}}
    admin.page.route("**/api/v1/balance", lambda request: request.fulfill(status=503, json=error))
    admin.open(route("balance"))
    expect(admin.main.get_by_role("alert")).to_contain_text("There is no active controller.")
    expect(admin.button("Stop")).to_be_enabled()
