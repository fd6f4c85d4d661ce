"""Each screen with its tabs: no errors or CSP reports, no sideways scrolling, no findings of
axe-core, and no secrets.
"""

import re

import pytest

from compat.system.console.shop import PASSWORD
from compat.system.console.visitor import DESKTOP, expect, route

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(1800)]

SIDEBAR = [
    route(name)
    for name in (
        "",
        "topics",
        "groups",
        "clients",
        "lineage",
        "connect",
        "schemas",
        "cluster",
        "balance",
        "access",
    )
]
DETAILS = [
    route("topics", "orders-avro"),
    route("groups", "billing"),
    route("clients") + "?principal=User:checkout&client_id=web-shop",
    route("lineage") + "?topic=carts",
    route("connect", "shop", "archive"),
    route("schemas", "orders-avro-value"),
    route("cluster", "brokers", 1),
    route("cluster", "brokers", 4),
]
# Keeps the body of each response, except those of streams, which may never end.
RECORD_RESPONSES = """{
    const original = fetch;
    globalThis.responses = [];
    globalThis.fetch = (...parameters) => {
        const response = original(...parameters);
        const isJson = ({headers}) => headers.get("content-type") === "application/json";
        responses.push(response.then((head) => (isJson(head) ? head.clone().text() : ""))\
.catch(() => ""));
        return response;
    };
}"""


def tour(visitor, screens):
    """Opens each screen and each of its tabs, and yields their names."""
    for screen in screens:
        visitor.open(screen)
        yield screen
        for tab in visitor.main.locator(".tabs a").all()[1:]:
            tab.click()
            expect(tab).to_have_attribute("aria-current", "page")
            visitor.wait_until_loaded()
            yield tab.get_attribute("href")


@pytest.mark.ci
def test_the_list_of_screens_is_complete(visit):
    links = (
        visit(DESKTOP)
        .log_in("admin")
        .page.get_by_role("navigation", name="Console")
        .get_by_role("link")
    )
    assert sorted(link.get_attribute("href") for link in links.all()) == sorted(SIDEBAR)


@pytest.mark.ci
def test_each_screen(ctx, admin):
    faults = {}
    for name in tour(admin, SIDEBAR + DETAILS):
        faults[name] = admin.faults()
        admin.page.screenshot(
            path=ctx.work_dir / f"{re.sub(r'[^a-z0-9]+', '-', name).strip('-') or 'overview'}.png",
            full_page=True,
        )
    assert not any(faults.values()), "\n".join(
        f"{name}: {fault}" for name, found in faults.items() for fault in found
    )


@pytest.mark.ci
def test_no_password_reaches_the_browser(visit):
    """The connector and the console's own settings contain the password."""
    visitor = visit().log_in("admin")
    for path, key in (
        ("connector?cluster=shop&connector=archive", "archive.password"),
        ("cluster/settings?broker=2", "sasl.jaas.config"),
    ):
        _, text = visitor.api(path)
        assert key in text and PASSWORD not in text and "node-secret" not in text, path


@pytest.mark.ci
def test_hidden_names(visit):
    """A user that may read one topic receives no name of another topic, group, client or
    connector.
    """
    visitor = visit().log_in("alice")
    visitor.context.add_init_script(RECORD_RESPONSES)
    hidden, seen = re.compile("carts|payments|orders-avro|billing|invoicing|web-shop|archive"), ""
    for name in tour(visitor, [*SIDEBAR, route("topics", "orders")]):
        text = visitor.page.evaluate("Promise.all(responses).then((texts) => texts.join())")
        assert not hidden.findall(text), name
        seen += text
    assert "orders" in seen
    for letter in "aei":
        assert not hidden.findall(visitor.api(f"search?q={letter}")[1])
    assert visitor.page.goto(visitor.url + "metrics").status == 403


def test_denials_in_the_console_are_no_problems(visit):
    """They are listed as refusals, but the overview does not report them."""
    assert visit().log_in("alice").api("refusals")[0] == 403
    admin = visit().log_in("admin")
    assert "ottla-console" in admin.api("refusals?only_denials=true&filter=alice")[1]
    admin.wait_until_loaded()
    expect(admin.main).not_to_contain_text("User:alice lacks")


def test_size_of_the_first_page(visit):
    """The files of the overview, with its charts, have at most 100 kB."""
    visitor, first_visit = visit().log_in("admin"), visit()
    first_visit.context.add_cookies(visitor.context.cookies())
    first_visit.open()
    expect(first_visit.main.locator("canvas").first).to_be_visible()
    sizes = first_visit.page.evaluate(
        """performance.getEntries().filter((entry) => entry.encodedBodySize \
&& !entry.name.includes("/api/"))
        .map((entry) => entry.encodedBodySize)"""
    )
    assert 30_000 < sum(sizes) <= 100_000
