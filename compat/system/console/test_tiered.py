"""A tiered topic in the console."""

import os
from contextlib import closing

import pytest

from compat.lib.harness import eventually
from compat.lib.ports import free_ports
from compat.system.console.visitor import DESKTOP, Visitor, expect, route

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.alone]


def test_remote_records(ctx, browser):
    """The page of the topic has the remote size, finds a remote record, and shows a stalled copy
    with its lag.
    """
    (port,), store = free_ports(1), ctx.work_dir / "store"
    broker = ctx.new_broker(
        {
            "ottla.tiered.url": f"file://{store}",
            "ottla.console.listeners": f"localhost:{port}",
            "log.initial.task.delay.ms": 0,
            "log.retention.check.interval.ms": 100,
            "remote.log.manager.task.interval.ms": 200,
        }
    )

    def ottla(*arguments):
        return ctx.sh(os.environ["OTTLA_BIN"], *arguments, "-b", broker.bootstrap).out

    ottla(
        "topic",
        "create",
        "orders",
        "-c",
        "remote.storage.enable=true",
        "-c",
        "local.retention.ms=1",
    )
    ottla("produce", "orders", "needle")
    eventually(
        lambda: ottla("tier", "status").split()[-8:-4] == ["0", "B", "74", "B"],
        "the record is only remote",
    )
    visitor = Visitor(browser, f"http://localhost:{port}/", DESKTOP)
    with closing(visitor.context):
        visitor.open(route("topics", "orders"))
        remote = visitor.main.locator(".topic-figures > div").filter(has_text="Remote size")
        expect(remote).to_contain_text("74 B")
        visitor.search_records("needle")
        expect(visitor.row("needle")).to_be_visible()
        store.rename(ctx.work_dir / "unmounted")
        ottla("produce", "orders", "x")
        expect(visitor.main.get_by_role("alert")).to_contain_text("is not available")
        expect(remote).to_contain_text("Copy lag: 69 B")
        visitor.page.screenshot(path=ctx.work_dir / "tiered.png")
        assert visitor.faults() == []
