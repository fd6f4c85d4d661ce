"""The record viewer, and the partitions of new records, on one broker. librdkafka writes the
existing records.
"""

import json
import os
from contextlib import closing
from pathlib import Path

import pytest

from compat.lib import toolchains
from compat.lib.harness import Ctx, eventually
from compat.lib.ports import free_ports
from compat.system.console.visitor import PHONE, Visitor, expect, route

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(600)]

WIDE = 1440
COMPACTED = ("--partitions", 6, "-c", "cleanup.policy=compact")
CUSTOMERS = [{"key": f"customer-{number}", "value": "old"} for number in range(20)]
NUMBERS = [{"key": number.to_bytes(8, "big"), "value": "old"} for number in range(20)]
ORDERS = [
    {
        "key": f"order-{number}",
        "headers": {"source": "web"},
        "value": json.dumps(
            {"order": number, "customer": {"name": "Müller", "city": "Lund"}, "total": 19.9}
        ),
    }
    for number in range(120)
]
POST = """([path, body]) => import("./lib/api.js").then(({post}) => post(path, body))\
.catch(({code, message}) => ({code, message}))"""
at_both_widths = pytest.mark.parametrize("visitor", [WIDE, PHONE], indirect=True)


class Node:
    def __init__(self, ctx):
        (port,) = free_ports(1)
        self.ctx, self.url = ctx, f"http://localhost:{port}/"
        self.broker = ctx.new_broker(
            {"ottla.console.listeners": f"localhost:{port}", "message.max.bytes": 30_000_000}
        )

    def ottla(self, *arguments, **options):
        return self.ctx.sh(
            os.environ["OTTLA_BIN"], *arguments, "-b", self.broker.bootstrap, **options
        )

    def topic(self, records, *options):
        topic = self.ctx.unique("orders")
        self.ottla("topic", "create", topic, *(options or ("--partitions", 1)))
        self.write(topic, records)
        return topic

    def write(self, topic, records, *transactional_id):
        program = Path(__file__).with_name("write_records.py")
        self.ctx.sh(
            toolchains.python_interpreter(),
            program,
            self.broker.bootstrap,
            topic,
            *transactional_id,
            input=repr(records),
        )

    def state(self, topic):
        """Returns the last value by key and partition, which is the one that compaction keeps."""
        records = map(json.loads, self.ottla("consume", topic, "-e", "-o", "json").lines)
        return {
            (record.get("key", record.get("key_base64")), record["partition"]): record["value"]
            for record in records
        }


@pytest.fixture(scope="module")
def node(suite):
    with closing(Ctx(suite, "records")) as ctx:
        yield Node(ctx)


@pytest.fixture
def visitor(request, browser, node):
    visitor = Visitor(browser, node.url, getattr(request, "param", WIDE))
    with closing(visitor.context):
        visitor.page.set_viewport_size({"width": visitor.width, "height": 900})
        visitor.open(route("topics"))
        yield visitor


@pytest.fixture
def inspect(ctx, visitor):
    """Returns a function that checks the screen in both themes, and saves its screenshots."""

    def inspect(name):
        for theme in ("light", "dark"):
            visitor.page.emulate_media(color_scheme=theme)
            visitor.page.screenshot(
                path=ctx.work_dir / f"{name}-{visitor.width}-{theme}.png", animations="disabled"
            )
            assert visitor.faults() == []

    return inspect


def preview(visitor, name, **change):
    return visitor.page.evaluate(POST, [f"changes/{name}/preview", {"change": change}])


def apply(visitor, name, seen=None, **change):
    seen = seen or preview(visitor, name, **change)
    return visitor.page.evaluate(
        POST,
        [
            f"changes/{name}/apply",
            {"change": change, "confirm": seen["confirm"], "fingerprint": seen["fingerprint"]},
        ],
    )


@pytest.mark.ci
@pytest.mark.parametrize(
    ("records", "prefix"), [(CUSTOMERS, "customer-"), (NUMBERS, "")], ids=["text", "integer"]
)
def test_tombstones_reach_their_keys(node, visitor, records, prefix):
    by_console, by_command = node.topic(records, *COMPACTED), node.topic(records, *COMPACTED)
    before = node.state(by_console)
    for number, record in enumerate(records):
        partition = dict(before.keys())[record["key"] if prefix else record["key"].decode()]
        key, encoding = f"{prefix}{number}", "text" if prefix else "int64"
        result = apply(
            visitor,
            "produce-record",
            topic=by_console,
            key={"text": key, "encoding": encoding},
            partitioner="crc32",
        )
        assert f"to partition {partition} of" in result["summary"]
        node.ottla(
            "produce",
            by_command,
            "-k",
            key,
            "--tombstone",
            "--key-encoding",
            encoding,
            "--partitioner",
            "crc32",
        )
    assert node.state(by_console) == node.state(by_command) == dict.fromkeys(before)


@pytest.mark.ci
def test_copies_and_lines_replace_their_keys(node, visitor):
    source, target = (
        node.topic([{**record, "value": "copy"} for record in CUSTOMERS]),
        node.topic(CUSTOMERS, *COMPACTED),
    )
    before = node.state(target)
    apply(
        visitor,
        "send-again",
        topic=source,
        to=target,
        partitioner="crc32",
        records=[{"partition": 0, "offset": str(offset)} for offset in range(20)],
    )
    assert node.state(target) == dict.fromkeys(before, "copy")
    node.ottla(
        "produce",
        target,
        "-K",
        ":",
        "--partitioner",
        "crc32",
        input="".join(f"{key}:line\n" for key, _ in before),
    )
    assert node.state(target) == dict.fromkeys(before, "line")


@at_both_widths
def test_delete_a_key_in_its_partition(node, visitor, inspect):
    topic = node.topic(
        [{**NUMBERS[17], "partition": partition} for partition in (1, 4)], *COMPACTED
    )
    visitor.open(route("topics", topic) + "?partition=4&offset=0")
    visitor.button("Delete this key").click()
    visitor.page.get_by_label("to confirm").fill(topic)
    expect(visitor.dialog.last).to_contain_text("| OTTLA_BROKERS=")
    inspect("delete")
    visitor.apply("Delete the key", "partition 4 of")
    assert {partition: value for (_, partition), value in node.state(topic).items()} == {
        1: "old",
        4: None,
    }


@at_both_widths
def test_an_edited_record_keeps_its_key_and_partition(node, visitor, inspect):
    topic = node.topic([{**NUMBERS[17], "partition": 4}], *COMPACTED)
    visitor.open(route("topics", topic) + "?partition=4&offset=0")
    visitor.button("Edit and send").click()
    expect(visitor.dialog.get_by_role("textbox", name="Key")).to_have_value("17")
    visitor.dialog.get_by_role("textbox", name="Value").fill("new")
    expect(visitor.button("Produce").last).to_be_enabled()
    inspect("edit")
    visitor.apply("Produce", "partition 4 of", '"new"')
    assert list(node.state(topic).values()) == ["new"]


@at_both_widths
def test_keyboard_and_layout(node, visitor, inspect):
    visitor.open(route("topics", node.topic(ORDERS)))
    top = visitor.row("order-119").bounding_box()["y"]
    inspect("list")
    assert top < (340 if visitor.width == WIDE else 430)
    visitor.page.keyboard.press("j")
    expect(visitor.record).to_contain_text("offset 119")
    visitor.page.keyboard.press("ArrowDown")
    expect(visitor.record).to_contain_text("order-118")
    expect(visitor.dialog).to_have_count(int(visitor.width == PHONE))
    inspect("record")
    visitor.page.keyboard.press("Escape")
    visitor.row("order-70").get_by_role("link").click()
    expect(visitor.record).to_contain_text("offset 70")
    # The first and the last step cross the end of a page.
    for key, offset in (("ArrowDown", 69), ("j", 68), ("k", 69), ("ArrowUp", 70)):
        visitor.page.keyboard.press(key)
        expect(visitor.record).to_contain_text(f"order-{offset}")
    visitor.button("Previous record").click()
    expect(visitor.record).to_contain_text("order-71")
    visitor.page.keyboard.press("x")
    visitor.page.keyboard.press("Escape")
    expect(visitor.row("order-71").get_by_role("link")).to_be_focused()
    expect(visitor.row("order-71").get_by_role("checkbox")).to_be_checked()


@at_both_widths
def test_send_the_selected_rows(node, visitor, inspect):
    topic = node.topic(ORDERS[:8])
    visitor.open(route("topics", topic))
    visitor.row("order-5").get_by_role("checkbox").click()
    visitor.row("order-3").get_by_role("checkbox").click(modifiers=["Shift"])
    inspect("selection")
    visitor.button("Export").click()
    inspect("export")
    with visitor.page.expect_download() as download:
        visitor.dialog.get_by_role("button", name="Export").click()
    assert [
        json.loads(line)["offset"] for line in download.value.path().read_text().splitlines()
    ] == [5, 4, 3]
    visitor.button("Send 3 again").click()
    expect(visitor.dialog.get_by_label("To topic")).to_have_value("")
    visitor.button("This topic").click()
    expect(visitor.dialog).to_contain_text("partition 0")
    inspect("send")
    visitor.apply("Send", "3 records")
    assert node.ottla("consume", topic, "-e").lines[8:] == [order["value"] for order in ORDERS[3:6]]


@at_both_widths
def test_menu_and_order_of_settings(node, visitor, inspect):
    visitor.open(route("topics", node.topic([], "-c", "flush.ms=5000"), "settings"))
    for index, name in enumerate(("flush.ms", "cleanup.policy", "retention.ms")):
        expect(visitor.main.get_by_role("rowheader").nth(index).locator("code").first).to_have_text(
            name
        )
    visitor.button("Actions").click()
    inspect("menu")
    visitor.button("Delete").click()
    expect(visitor.dialog).to_contain_text("to confirm")
    visitor.page.keyboard.press("Escape")
    expect(visitor.button("Actions")).to_be_focused()
    visitor.fill(visitor.main.get_by_role("textbox", name="Retention"), "30 days", then_enter=True)
    visitor.apply("Apply", "30 days")


@pytest.mark.ci
def test_search_finds_the_text_on_the_screen(node, visitor):
    values = [
        b'\xef\xbb\xbf{"order": 4713}',
        json.dumps({"name": "测试"}),
        b"\x1b[31mfailed",
        "Herr Müller".encode("latin-1"),
    ]
    topic = node.topic(
        [
            {"value": "stamped", "headers": {"h": (1798699710823).to_bytes(8, "big")}},
            *({"value": value} for value in values),
        ]
    )
    visitor.open(route("topics", topic))
    for search, text in (
        ("1798699710823", "stamped"),
        ("value.order == 4713", "4713"),
        ('headers["h"] == 1798699710823', "stamped"),
        ("测试", "测试"),
        ("failed", "␛[31mfailed"),
        ("müller", "Herr Müller"),
    ):
        visitor.search_records(search)
        expect(visitor.row(text)).to_be_visible()
        expect(visitor.main).to_contain_text("1 match in the whole range")
    node.write(topic, [{"value": "pending"}], topic)
    visitor.search_records("pending")
    expect(visitor.main).to_contain_text("Not found before the open transaction")
    expect(visitor.main).not_to_contain_text("whole range")


def test_download_a_large_value(node, visitor):
    value = bytes(range(256)) + b"0123456789." * 1_700_000
    visitor.open(route("topics", node.topic([{"value": value}])) + "?partition=0&offset=0")
    with visitor.page.expect_download(timeout=120_000) as download:
        visitor.button("Download the value").click()
    assert download.value.path().read_bytes() == value
    expect(visitor.record.get_by_role("button", name="Copy the value")).to_have_count(0)
    eventually(
        lambda: 'range="value of [0:0]"' in node.broker.log_text(), "the audit log has the download"
    )


def test_a_link_shows_a_placeholder(node, visitor):
    screen = route("topics", node.topic(ORDERS))
    visitor.open(f"{screen}?partition=0&offset=1")
    expect(visitor.record).to_contain_text("order-1")
    held = []
    visitor.page.route("**/api/v1/record?*", lambda request: held.append(request))
    visitor.page.goto(f"{node.url}{screen}?partition=0&offset=3")
    eventually(lambda: visitor.record.locator(".loading").count() and held, "the record is loading")
    expect(visitor.record).not_to_contain_text("There is no record")
    held[0].continue_()
    expect(visitor.record).to_contain_text("order-3")


def test_a_record_stays_open_in_the_live_tail(node, visitor):
    topic = node.topic([])
    visitor.open(route("topics", topic) + "?live=true")
    expect(visitor.main.get_by_role("status").filter(has_text="Live")).to_be_visible()
    node.write(topic, ORDERS[:1])
    visitor.row("order-0").get_by_role("link").click()
    node.write(topic, ORDERS[1:3])
    expect(visitor.row("order-2")).to_be_visible()
    visitor.page.keyboard.press("ArrowUp")
    expect(visitor.record).to_contain_text("order-1")
