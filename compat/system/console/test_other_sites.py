"""A page of another origin attacks the console, in the browser of a user that may change
everything.
"""

import json
import os
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import pytest

from compat.lib.cluster.inter_node import DOMAIN
from compat.lib.ports import free_ports
from compat.system.console.visitor import Visitor, expect, route

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(1800)]

CREATE = "api/v1/changes/create-topic/apply"
# The encoding text/plain joins name and value with "=", which lets a form send JSON.
FORM = """([action, topic]) => {
    const form = Object.assign(document.createElement("form"), \
{action, method: "POST", enctype: "text/plain"});
    const name = `{"change": {"topic": "${topic}"}, "confirm": "`;
    form.append(Object.assign(document.createElement("input"), {name, value: '"}'}));
    document.body.appendChild(form).submit();
}"""
FETCH = """([url, options]) => fetch(url, {credentials: "include", ...options})\
.then((response) => response.status, () => "blocked")"""
FRAME = """(src) => new Promise((onload) => document.body.append(\
Object.assign(document.createElement("iframe"), {src, onload}))).then(() => {})"""


class EmptyPage(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><title>Attacker</title><body>")

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def attacker_port():
    with ThreadingHTTPServer(("127.0.0.1", 0), EmptyPage) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port
        server.shutdown()


@dataclass
class Victim:
    visitor: Visitor
    bootstrap: str
    # A host name for which the browser considers the attacker's page the same site as the console.
    sibling: str


@pytest.fixture(params=["logged in", "open cluster"])
def victim(request, ctx, deployment, visit):
    if request.param == "logged in":
        return Victim(visit().log_in("admin"), deployment.brokers[1].bootstrap, f"wiki.{DOMAIN}")
    (port,) = free_ports(1)
    broker = ctx.new_broker({"ottla.console.listeners": f"127.0.0.1:{port}"})
    visitor = visit(url=f"http://localhost:{port}/")
    visitor.open()
    return Victim(visitor, broker.bootstrap, "localhost")


def test_form_fetch_and_frame(ctx, victim, attacker_port):
    """Nothing changes and nothing can be read, even if the attacker knows the CSRF token. The same
    request from the console succeeds.
    """
    page, url, topic = victim.visitor.page, victim.visitor.url, ctx.unique("forged")
    topics = lambda: ctx.sh(os.environ["OTTLA_BIN"], "topic", "list", "-b", victim.bootstrap).out
    headers = {
        "Content-Type": "application/json",
        "X-CSRF-Token": json.loads(victim.visitor.api("session")[1])["csrf_token"],
    }
    create = {
        "method": "POST",
        "headers": headers,
        "body": json.dumps({"change": {"topic": topic}}),
    }
    for host in ("evil.test", victim.sibling):
        page.goto(f"http://{host}:{attacker_port}/")
        for path, options in (
            ("api/v1/session", {}),
            (CREATE, create),
            (CREATE, {**create, "mode": "no-cors"}),
        ):
            assert page.evaluate(FETCH, [url + path, options]) == "blocked", (host, path, options)
        page.evaluate(FRAME, url + route("topics"))
        assert page.frames[1].url.startswith("chrome-error:"), "the frame shows the console"
        with page.expect_response(url + CREATE) as submitted:
            page.evaluate(FORM, [url + CREATE, topic])
        assert submitted.value.status in (401, 403)
        page.wait_for_url(url + CREATE)
    assert topic not in topics()
    victim.visitor.open()
    assert page.evaluate(FETCH, [CREATE, create]) == 200
    ctx.sh(os.environ["OTTLA_BIN"], "topic", "delete", topic, "--yes", "-b", victim.bootstrap)


def test_rebound_name(victim):
    """An attacker's name that resolves to the console has its own origin, so only the check of the
    host name protects the console.
    """
    page, url = victim.visitor.page, victim.visitor.url
    # Without its policy, the error page equals an attacker's page that was loaded before the name
    # changed.
    page.context.new_cdp_session(page).send("Page.setBypassCSP", {"enabled": True})
    assert page.goto(url.replace(urlsplit(url).hostname, "evil.test")).status == 421
    expect(page.locator("body")).to_contain_text("Unknown host name")
    change = {
        "method": "POST",
        "headers": {"Content-Type": "application/json"},
        "body": json.dumps({"change": {"topic": "rebound"}}),
    }
    for path, options in (
        ("api/v1/session", {}),
        ("api/v1/topics", {}),
        ("metrics", {}),
        (CREATE, change),
    ):
        assert page.evaluate(FETCH, [path, options]) == 421, path
