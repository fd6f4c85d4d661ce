"""The name of the cluster, the client configuration, and the screens of a new broker. These checks
do not need the shared deployment.
"""

import os
from contextlib import ExitStack, closing

import pytest

from compat.lib import toolchains
from compat.lib.ports import free_ports
from compat.system.console.deployment import Program
from compat.system.console.visitor import DESKTOP, PHONE, Visitor, expect, route

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(600)]

LOOK = "(label) => [label.textContent, getComputedStyle(label).backgroundColor]"


@pytest.fixture
def start(ctx, browser):
    """Returns a function that starts a broker, and returns a Visitor at its overview."""
    with ExitStack() as contexts:

        def new_visitor(settings=None, width=DESKTOP):
            address = f"localhost:{free_ports(1)[0]}"
            ctx.new_broker({"ottla.console.listeners": address, **(settings or {})})
            visitor = Visitor(
                browser,
                f"http://{address}/",
                width,
                permissions=["clipboard-read", "clipboard-write"],
            )
            contexts.enter_context(closing(visitor.context))
            visitor.open()
            return visitor

        yield new_visitor


def label(visitor):
    return visitor.page.get_by_role("banner").locator(".cluster-name:visible")


@pytest.mark.parametrize("width", [DESKTOP, PHONE])
def test_pages_and_confirmations_name_the_cluster(start, width):
    name = "production of the payment systems in eu-central-1"
    visitor = start(
        {"ottla.console.cluster.name": name, "ottla.console.cluster.color": "red"}, width
    )
    expect(label(visitor)).to_have_text(name)
    expect(visitor.page).to_have_title(f"Overview · {name} · Ottla")
    assert visitor.faults() == []
    look = label(visitor).evaluate(LOOK)
    visitor.open(route("topics") + "?dialog=create")
    assert visitor.dialog.locator(".cluster-name").evaluate(LOOK) == look
    assert visitor.faults() == []


def test_the_default_look_depends_only_on_the_cluster_id(start):
    """The ids are stand-ins, because two random ids can have the same colour."""
    visitor = start()
    session = visitor.page.request.get(visitor.url + "api/v1/session").json()
    expect(label(visitor)).to_have_text(f"Cluster {session['node']['cluster_id'][:8]}")
    visitor.page.route("**/api/v1/session", lambda request: request.fulfill(json=session))

    def look(cluster_id, node_id):
        session["node"] |= {"cluster_id": cluster_id, "id": node_id}
        visitor.open()
        return set(label(visitor).evaluate(LOOK))

    first = look("A" * 22, 1)
    assert first == look("A" * 22, 2) and first.isdisjoint(look("Q" * 22, 1))


def test_a_client_connects_with_the_copied_configuration(ctx, start):
    visitor = start()
    expect(visitor.main).to_contain_text("No topics yet")
    expect(visitor.main.locator(".chart")).to_have_count(0)
    visitor.button("Copy the configuration").click()
    expect(visitor.button("Copied")).to_be_visible()
    (ctx.work_dir / "client.properties").write_text(
        visitor.page.evaluate("navigator.clipboard.readText()") + "\n"
    )
    ctx.sh(*toolchains.kcat(), "-F", "client.properties", "-P", "-t", "first", input="hello\n")
    expect(visitor.link("first")).to_be_visible(timeout=60_000)


def test_the_first_command_works(ctx, start):
    command = start().main.locator(".command code").filter(has_text="OTTLA_BROKERS").inner_text()
    ctx.sh("sh", "-c", command.replace(" ottla ", ' "$OTTLA_BIN" '))


def test_a_node_on_all_addresses_has_the_host_of_the_page(ctx, browser):
    """The host name of a container is unknown outside of it."""
    port, controller, console = free_ports(3)
    settings = [
        f"listeners=PLAINTEXT://:{port},CONTROLLER://localhost:{controller}",
        f"ottla.console.listeners=127.0.0.1:{console}",
        f"log.dirs={ctx.work_dir}/data",
    ]
    Program(
        ctx,
        "ottla",
        [os.environ["OTTLA_BIN"], *(f"--override={setting}" for setting in settings)],
        port=console,
    )
    visitor = Visitor(browser, f"http://127.0.0.1:{console}/", DESKTOP)
    with closing(visitor.context):
        visitor.open()
        expect(visitor.main).to_contain_text(f"bootstrap.servers=127.0.0.1:{port}")


def test_screens_without_their_service_name_the_setting(start):
    visitor = start()
    for screen, setting in (
        ("schemas", "ottla.console.schema.registry.url="),
        ("connect", "ottla.console.connect.main.url="),
    ):
        visitor.open(route(screen))
        expect(visitor.main).to_contain_text(setting)
        assert visitor.faults() == []
