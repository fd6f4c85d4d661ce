"""HTML in everything that clients control. The page must show it as text, without an element, an
alert or a CSP report.
"""

from contextlib import closing
from urllib.parse import urlencode

import pytest

from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME
from compat.system.console.shop import payload
from compat.system.console.visitor import expect, route

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(1800)]

RECORDS = route("topics", "hostile", "records")
INVALID_REQUEST = 42


def expect_text(visitor, screen, *places):
    visitor.open(screen)
    for place in places:
        # JSON escapes the quotation mark at the start of a payload.
        expect(visitor.page.locator("body")).to_contain_text(place)
        expect(visitor.page.locator("body")).to_contain_text(payload(place).split('"')[1])
    assert visitor.faults() == [], screen


def test_records(admin):
    expect_text(admin, RECORDS, "key", "value")
    for offset, places in enumerate(
        (["avro"], ["name", "json"], ["key", "value", "header", "header value"])
    ):
        expect_text(admin, f"{RECORDS}?partition=0&offset={offset}", *places)
    expect_text(admin, f"{RECORDS}?{urlencode({'q': '<img src=x data-injected'})}", "value")


def test_group_and_client_id(admin):
    expect_text(admin, route("groups"), "group")
    expect_text(admin, route("groups", payload("group")), "group", "client")
    expect_text(admin, route("topics", "hostile", "consumers"), "group")
    expect_text(admin, route("clients"), "client")
    query = urlencode({"principal": "User:billing", "client_id": payload("client")})
    expect_text(admin, f"{route('clients')}?{query}", "client", "group")
    expect_text(admin, f"{route('lineage')}?topic=hostile", "group")
    admin.find("data-injected")
    assert admin.faults() == []


def test_software_name(deployment, admin):
    """As in Apache Kafka, the broker refuses a name with special characters. The console must not
    show it either.
    """
    with closing(
        Connection(
            Schemas(KAFKA_HOME / "libs"), deployment.brokers[1].bootstrap, payload("scanner")
        )
    ) as connection:
        software = {
            "ClientSoftwareName": payload("software"),
            "ClientSoftwareVersion": payload("version"),
        }
        assert connection.call("ApiVersions", 3, software)["ErrorCode"] == INVALID_REQUEST
        connection.call("Metadata", 12, {"Topics": []})
        expect_text(admin, route("clients") + "?filter=scanner", "scanner")
        expect(admin.main).not_to_contain_text(payload("software"))


def test_schema(admin):
    expect_text(admin, route("schemas"), "subject")
    expect_text(admin, route("schemas", payload("subject")), "subject", "schema", "field")
    expect_text(admin, route("topics", "hostile", "schema"), "schema", "field")


def test_stack_trace(ctx, deployment, admin):
    connector = ctx.unique("hostile")
    with deployment.sink(connector, ctx.work_dir / "missing" / payload("trace"), "hostile"):
        deployment.wait_for_failed_task(connector)
        for screen in (
            route(),
            route("connect"),
            route("connect", "shop", connector),
            route("connect", "shop", connector, "settings"),
        ):
            expect_text(admin, screen, "trace")
        admin.page.goto("about:blank")
