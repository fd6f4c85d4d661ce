"""Everyday tasks, each from the overview and within its number of steps. A step is a click or a
completed field.
"""

import re
from datetime import UTC, datetime, timedelta

import pytest

from compat.lib.harness import eventually
from compat.lib.jvm import table
from compat.system.console.deployment import Program
from compat.system.console.shop import FIRST_ORDER, POISON_OFFSET
from compat.system.console.visitor import expect

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(1800)]

# Enough for a search through a million records with a debug build, and for the 5 minutes after
# which a group counts as stuck.
LONG_MS = 600_000


@pytest.mark.parametrize(
    ("topic", "search"),
    [("orders", f"{FIRST_ORDER}"), ("orders-avro", f"value.number == {FIRST_ORDER}")],
    ids=["json", "avro"],
)
def test_find_the_oldest_order(admin, visit, topic, search):
    """The search covers all brokers and keeps each digit. The link leads a colleague through the
    login to the record.
    """
    admin.context.grant_permissions(["clipboard-read", "clipboard-write"])
    admin.click(admin.link(topic))
    admin.search_records(search)
    expect(admin.main).to_contain_text("1 match in the whole range", timeout=LONG_MS)
    admin.click(admin.row(str(FIRST_ORDER)).get_by_role("button", name="Copy the link"))
    assert admin.steps <= 3
    link = eventually(
        lambda: admin.page.evaluate("navigator.clipboard.readText()"),
        "the link is in the clipboard",
    )
    colleague = visit(admin.width)
    colleague.page.goto(link)
    colleague.submit_login("billing")
    expect(colleague.record).to_contain_text(str(FIRST_ORDER))
    assert colleague.faults() == []


def test_see_the_producers(admin):
    """The page also says that it has no data from Apache Kafka."""
    admin.click(
        admin.main.get_by_role("table", name="Largest topics").get_by_role(
            "link", name="carts", exact=True
        )
    )
    admin.click(
        admin.main.get_by_role("navigation", name="Topic").get_by_role("link", name="Producers")
    )
    producer = (
        admin.main.get_by_role("table", name="Producers")
        .get_by_role("row")
        .filter(has_text="web-shop")
    )
    for text in ("checkout", re.compile(r"confluent-kafka-python \d+\.\d+"), "MESSAGE_TOO_LARGE"):
        expect(producer.get_by_text(text)).to_be_visible()
    expect(
        admin.main.locator(".notice").filter(has_text=re.compile("broker 4", re.IGNORECASE)).first
    ).to_be_visible()
    assert admin.steps <= 2


def test_open_the_record_of_a_stuck_group(admin):
    problem = admin.link("Group billing is stuck")
    expect(problem).to_be_visible(timeout=LONG_MS)
    admin.click(problem)
    expect(admin.main).to_contain_text("assigned to invoicing")
    admin.click(admin.link("Open the record"))
    expect(admin.record).to_contain_text(f"offset {POISON_OFFSET}")
    expect(admin.record).to_contain_text("not a number")
    assert admin.steps <= 2


def test_group_of_an_apache_kafka_coordinator(admin):
    """The group has stopped at the same record as the stuck one. Without samples, the page reports
    the lag and names what it lacks.
    """
    admin.find("shipping")
    expect(admin.link("broker 4")).to_be_visible()
    expect(admin.main.locator(".notice").filter(has_text="Behind.")).to_contain_text(
        "unknown whether the group is stuck"
    )
    figure = lambda label: (
        admin.main.locator("dt").filter(has_text=re.compile(f"^{label}$")).locator("+ dd")
    )
    expect(figure("Lag")).to_have_text(str(50 - POISON_OFFSET))
    expect(figure("Time lag")).to_have_text(re.compile(r"^[1-9][\d.]* (second|minute|hour)"))
    expect(figure("Trend")).to_have_text("unknown")
    expect(admin.main.get_by_role("heading", name="History")).to_have_count(0)
    assert admin.faults() == []


def test_reset_a_group_to_yesterday_noon(ctx, deployment, admin):
    """Apache Kafka's tools confirm the new offsets."""
    group, broker = ctx.unique("analytics"), deployment.brokers[1]
    deployment.ottla("group", "seek", group, "--topic", "orders", "--to", "end", "--yes")
    noon = (datetime.now(UTC) - timedelta(days=1)).replace(
        hour=12, minute=0, second=0, microsecond=0
    )
    admin.find(group)
    admin.click(admin.button("Reset offsets"))
    admin.fill(admin.dialog.get_by_label("Time (UTC)"), f"{noon:%Y-%m-%dT%H:%M}")
    admin.apply("Reset offsets", "again", f"ottla group seek {group}")
    assert admin.steps <= 5
    at_noon = ctx.tool(
        "kafka-get-offsets",
        "--topic",
        "orders",
        "--time",
        int(noon.timestamp()) * 1000,
        broker=broker,
    ).lines
    rows = table(
        ctx.tool("kafka-consumer-groups", "--describe", "--group", group, broker=broker).out,
        "GROUP",
    )
    assert sorted(f"orders:{row['PARTITION']}:{row['CURRENT-OFFSET']}" for row in rows) == sorted(
        at_noon
    )
    assert len(at_noon) == 8


def test_allow_a_refused_client(ctx, deployment, admin):
    user, topic = ctx.unique("reporter"), deployment.new_topic("reports")
    client_id = f"reports-{admin.width}px"
    deployment.add_user(user)
    Program(ctx, user, deployment.application(user, client_id, "write", topic))
    admin.click(admin.link(f"Client {client_id} is refused"))
    refusal = admin.row(user).filter(has_text=f"Lacks the permission Describe on topic {topic}")
    admin.click(refusal.get_by_role("link", name="Allow"))
    admin.choose(admin.dialog.get_by_label("Allow", exact=True), "Everything that a producer needs")
    admin.apply("Allow", "ottla acl allow")
    assert admin.steps <= 4
    eventually(lambda: deployment.values(topic), "the client writes")


def test_restart_a_failed_task(ctx, deployment, admin):
    connector, file = ctx.unique("export"), ctx.work_dir / "missing" / "payments.txt"
    with deployment.sink(connector, file, "payments"):
        deployment.wait_for_failed_task(connector)
        admin.click(admin.link(f"Connector {connector} has failed"))
        expect(
            admin.main.get_by_role("heading", name="Task 0 failed: NoSuchFileException")
        ).to_be_visible()
        expect(admin.main).to_contain_text(str(file))
        file.parent.mkdir()
        admin.click(admin.button("Restart failed tasks"))
        admin.apply("Restart failed tasks")
        assert admin.steps <= 3
        expect(admin.main).to_contain_text("None failed")
        eventually(
            lambda: file.exists() and "not a number" in file.read_text(), "the task writes its file"
        )
        admin.page.goto("about:blank")


def test_shorten_a_retention(deployment, admin):
    """The change deletes records, so it needs the name. It reaches Apache Kafka, and the audit line
    names the user.
    """
    topic = deployment.new_topic("sessions")
    admin.find(topic)
    admin.fill(admin.main.get_by_role("textbox", name="Retention"), "3 days", then_enter=True)
    expect(admin.dialog).to_contain_text("can delete records")
    expect(admin.dialog.get_by_role("button", name="Apply")).to_be_disabled()
    admin.fill(admin.dialog.get_by_label("to confirm"), topic)
    admin.apply("Apply", "7 days", "3 days", "retention.ms=259200000")
    assert admin.steps <= 5
    expect(admin.main.get_by_role("textbox", name="Retention")).to_have_value("3 days")
    describe = lambda: (
        deployment.ctx.tool(
            "kafka-configs", "--describe", "--topic", topic, broker=deployment.brokers[4]
        ).out
    )
    eventually(lambda: "retention.ms=259200000" in describe(), "the topic has the new retention")
    audit = (
        f'principal="User:admin" address=127.0.0.1 resource="topic/{topic}" values=["retention.ms:'
        ' 604800000 -> 259200000"] result="applied"'
    )
    assert audit in deployment.brokers[2].log_text()


def test_return_dead_letters(ctx, deployment, admin):
    """Kafka Connect writes the dead letters."""
    topic, queue = deployment.new_topic("events"), deployment.new_topic("failed-events")
    deployment.ottla("produce", topic, "{broken", '"valid"', "[cut")
    settings = {
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter.schemas.enable": "false",
        "errors.tolerance": "all",
        "errors.deadletterqueue.topic.name": queue,
        "errors.deadletterqueue.context.headers.enable": "true",
    }
    with deployment.sink(ctx.unique("strict"), ctx.work_dir / "events.txt", topic, **settings):
        eventually(
            lambda: len(deployment.values(queue)) == 2,
            "the dead letters are in their queue",
            timeout_s=40,
            interval_s=1,
        )
    admin.find(queue)
    admin.click(admin.button("Return dead letters"))
    admin.apply("Return", "2 ", topic)
    assert admin.steps <= 5
    assert deployment.values(topic) == ["{broken", '"valid"', "[cut", "{broken", "[cut"]
