"""Records of Confluent's Python serializers and their subjects, with Apicurio Registry."""

import json
from urllib.parse import urlencode

import pytest

from compat.lib import toolchains
from compat.system.console.visitor import expect, route

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(1800)]

# By format: the partition that confluent_schemas.py writes, a search that matches only its first
# record, and a decoded text of that record.
RECORDS = {
    "Avro": (0, 'value.customer.friend.name == "Bo"', "-12345678901234567890.10"),
    "Protobuf": (1, 'value.customer.address.city == "Lund"', str(2**64 - 1)),
    "JSON Schema": (2, "value.total == 1.5", "green tea"),
}
# By format: two versions of a schema. The second adds the field `coupon`.
VERSIONS = {
    "Avro": [
        json.dumps(
            {
                "type": "record",
                "name": "Cart",
                "fields": [{"name": name, "type": "string", "default": ""} for name in names],
            }
        )
        for names in (["item"], ["item", "coupon"])
    ],
    "Protobuf": [
        f'syntax = "proto3";\nmessage Cart {{\n  string item = 1;\n{more}}}'
        for more in ("", "  string coupon = 2;\n")
    ],
    "JSON Schema": [
        json.dumps({"type": "object", "properties": {name: {"type": "string"} for name in names}})
        for names in (["item"], ["item", "coupon"])
    ],
}


@pytest.fixture(scope="module")
def topic(deployment):
    """A topic with one partition for each format. All three schemas refer to other subjects."""
    topic = deployment.new_topic("formats", "--partitions", 3)
    deployment.ctx.sh(
        *toolchains.python("confluent_schemas.py"),
        deployment.brokers[1].bootstrap,
        topic,
        deployment.registry_url,
        timeout=60,
    )
    return topic


def test_find_and_decode(topic, admin):
    for kind, (partition, search, text) in RECORDS.items():
        admin.open(route("topics", topic))
        admin.search_records(search)
        expect(admin.main).to_contain_text("1 match in the whole range")
        query = urlencode({"partition": partition, "offset": 0})
        admin.open(f"{route('topics', topic, 'records')}?{query}")
        value = admin.record.locator("section").filter(
            has=admin.page.get_by_role("heading", name="Value")
        )
        expect(value.locator("small").first).to_contain_text(kind)
        expect(value).to_contain_text(text)
        assert admin.faults() == []


def test_subjects_of_the_serializers(topic, admin):
    admin.open(f"{route('schemas')}?filter={topic}")
    for kind, (partition, _, _) in RECORDS.items():
        expect(admin.row(f"{topic}-{partition}-0-value")).to_contain_text(kind)
    admin.link(f"{topic}-0-0-value").click()
    admin.link("customer, version 1").click()
    expect(admin.main.get_by_role("group", name="Schema", exact=True)).to_contain_text('"friend"')


@pytest.mark.parametrize("kind", VERSIONS)
def test_versions_and_differences(deployment, visit, kind):
    """Registers two versions, compares them, and writes a record with the second."""
    topic, visitor, (first, second) = (
        deployment.new_topic("versioned"),
        visit().log_in("admin"),
        VERSIONS[kind],
    )
    schema = visitor.dialog.get_by_label("Schema", exact=True)
    visitor.open(route("topics", topic, "schema"))
    visitor.button("Register a schema").click()
    visitor.choose(visitor.dialog.get_by_label("Type"), kind)
    schema.fill(first)
    visitor.apply("Register", f"Create subject {topic}-value")
    visitor.button("New version").click()
    schema.fill(second)
    visitor.apply("Register", "Add a version")
    expect(visitor.main).to_contain_text("Latest of 2 versions")
    changes = visitor.main.get_by_role("group", name="Changes from version 1 to 2")
    expect(changes.locator("ins").filter(has_text="coupon")).to_have_count(1)
    assert visitor.faults() == []

    visitor.open(route("topics", topic))
    visitor.main.get_by_role("button", name="Produce").first.click()
    visitor.dialog.get_by_label("Value", exact=True).fill('{"item": "tea", "coupon": "spring"}')
    visitor.apply("Produce")
    (value,) = deployment.ottla(
        "consume", topic, "-e", "--schema-registry", deployment.registry_url
    ).lines
    assert value == '{"item":"tea","coupon":"spring"}'
