"""Details of the layout, with the data of `ottla demo`. These checks do not need the shared
deployment.
"""

import os
import re
from contextlib import closing

import pytest

from compat.lib import toolchains
from compat.lib.harness import Ctx, eventually
from compat.system.console.deployment import Program
from compat.system.console.visitor import DESKTOP, PHONE, Visitor, expect, route

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(600)]

# Keeps each text that a chart draws beyond the right edge of its canvas, and counts all texts.
RECORD_LABELS = """{
    const original = CanvasRenderingContext2D.prototype.fillText;
    globalThis.labels = {drawn: 0, cut: []};
    CanvasRenderingContext2D.prototype.fillText = function (text, x, y) {
        labels.drawn += text.includes(":");
        if (x + this.measureText(text).actualBoundingBoxRight > this.canvas.width) \
labels.cut.push(text);
        original.call(this, text, x, y);
    };
}"""


@pytest.fixture(scope="module")
def demo_url(suite):
    with closing(Ctx(suite, "demo")) as ctx:
        demo = Program(
            ctx, "demo", [os.environ["OTTLA_BIN"], "demo", "--port=0", "--console-port=0"]
        )
        yield (
            eventually(
                lambda: re.search(r"console +(http://\S+)", demo.log_path.read_text()),
                "the demo is ready",
                timeout_s=120,
            )[1]
            + "/"
        )


@pytest.fixture
def visitor(browser, demo_url):
    visitor = Visitor(browser, demo_url, DESKTOP)
    with closing(visitor.context):
        visitor.open()
        visitor.submit_login("demo", "demo")
        expect(visitor.page.locator(".shell")).to_be_visible()
        yield visitor


def test_chart_of_latencies(visitor):
    """The last sample is at a full minute, where the time axis has a label."""
    times = [str(1_800_000_000_000 - 10_000 * age) for age in range(30, -1, -1)]
    series = [{"metric": "node_produce_p99_ms", "broker": 1, "values": [1500] * len(times)}]
    visitor.page.route(
        "**/api/v1/history?*",
        lambda request: request.fulfill(
            json={"times_ms": times, "series": series, "omissions": []}
        ),
    )
    visitor.context.add_init_script(RECORD_LABELS)
    visitor.open()
    expect(visitor.main.locator(".legend").last).to_contain_text("1.5 s")
    eventually(lambda: visitor.page.evaluate("labels.drawn"), "the charts have a time axis")
    assert visitor.page.evaluate("labels.cut") == []


def test_each_broker_takes_one_line(visitor):
    visitor.open(route("cluster"))
    table = visitor.main.get_by_role("table", name="Brokers")
    expect(table.get_by_role("cell", name="Ottla")).to_have_count(4)
    expect(table.get_by_role("cell", name="Yes")).to_have_count(4)
    assert all(row.bounding_box()["height"] < 50 for row in table.get_by_role("row").all())


def test_cards_have_aligned_columns(visitor):
    visitor.page.set_viewport_size({"width": PHONE, "height": 844})
    visitor.open(route("cluster"))
    left = lambda label: visitor.main.locator(f"td[data-label='{label}']").first.bounding_box()["x"]
    assert left("Safe to stop?") == left("Rack")


def test_an_edge_ends_at_the_middle_of_its_node(visitor):
    visitor.open(route("lineage") + "?topic=page-views&steps=1")
    expect(visitor.main.locator(".lineage svg:not(.icon) path")).to_have_count(2)
    edge, node = (
        visitor.main.locator(selector).first.bounding_box()
        for selector in (".lineage svg:not(.icon) path", ".lineage .centre")
    )
    assert edge["y"] + edge["height"] / 2 == pytest.approx(node["y"] + node["height"] / 2, abs=1)


def test_a_toast_is_above_the_record_panel(visitor):
    visitor.page.set_viewport_size({"width": PHONE, "height": 844})
    visitor.open(route("topics", "orders") + "?partition=0&offset=0")
    expect(visitor.dialog).to_contain_text("order_id")
    visitor.page.evaluate(
        "import('./ui/toast.js').then(({toast}) => toast('Stays until it is dismissed.', 'bad'))"
    )
    visitor.page.get_by_role("button", name="Dismiss").click()
    expect(visitor.page.locator(".toast")).to_have_count(0)
    assert visitor.faults() == []


def test_dead_letters_show_their_failure(visitor):
    visitor.open(route("topics", "orders.DLT"))
    expect(visitor.main.get_by_role("table", name="Records")).to_contain_text(
        "The payment provider"
    )


def test_clients_with_problems_come_first(visitor):
    visitor.open(route("topics", "orders"))
    visitor.open(route("clients"))
    expect(visitor.main.get_by_role("rowheader").first).to_contain_text("review-service")
    expect(visitor.row("ottla-console").filter(has_text="for this console").first).to_be_visible()


def test_a_user_links_to_its_quota(visitor):
    visitor.open(route("access", "users"))
    visitor.link("Edit the quota of storefront").click()
    expect(visitor.dialog.get_by_label("Produce")).to_have_value("1048576")


def test_charts_have_a_placeholder_while_they_load(visitor):
    visitor.page.route("**/api/v1/history?*", lambda request: None)
    visitor.page.reload()
    expect(visitor.main.locator(".chart .loading")).to_have_count(2)
    expect(visitor.main).not_to_contain_text("No samples yet")


def test_a_client_logs_in_with_the_shown_configuration(ctx, visitor):
    for choice in ("SHOP", "SCRAM-SHA-256", "librdkafka"):
        visitor.button(choice).click()
    shown = visitor.main.locator(".command code").filter(has_text="sasl.username")
    lines = re.sub("USER|PASSWORD", "demo", shown.inner_text()).splitlines()
    settings = dict(line.split("=", 1) for line in lines)
    program = (
        "import confluent_kafka;"
        f" print(confluent_kafka.Producer({settings}).list_topics(timeout=50).topics)"
    )
    assert "orders" in ctx.sh(toolchains.python_interpreter(), "-c", program).out
    assert visitor.faults() == []
