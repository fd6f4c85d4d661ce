"""Logins with a password, OpenID Connect and a client certificate, and the end of a session."""

import json

import pytest

from compat.system.console.deployment import PREFIX
from compat.system.console.shop import PASSWORD
from compat.system.console.visitor import DESKTOP, PHONE, expect, route

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(1800)]


def expect_only_orders(visitor, user, method):
    """The visitor is at the list of topics, as a user that may read only one."""
    expect(visitor.main.get_by_role("rowheader")).to_have_text(["orders"])
    assert json.loads(visitor.api("session")[1])["user"] == {
        "principal": f"User:{user}",
        "method": method,
    }


@pytest.mark.parametrize("width", [DESKTOP, PHONE])
def test_password(visit, width):
    """After the login, the user continues at the URL of the link. Scripts cannot read the cookie,
    and it stays below the prefix.
    """
    visitor = visit(width)
    visitor.open(route("topics"))
    assert visitor.faults() == []
    visitor.submit_login("alice", "wrong")
    expect(visitor.page.get_by_role("alert")).to_have_text("Wrong user name or password.")
    visitor.submit_login("alice")
    expect_only_orders(visitor, "alice", "password")
    (cookie,) = visitor.context.cookies()
    assert [cookie[key] for key in ("httpOnly", "secure", "sameSite", "path")] == [
        True,
        True,
        "Strict",
        f"{PREFIX}api/v1",
    ]


def test_logout(visit):
    """The cookie is worthless after the logout."""
    visitor = visit().log_in("alice")
    cookies = visitor.context.cookies()
    visitor.page.get_by_role("button", name="Log out").click()
    expect(visitor.page.get_by_label("Username")).to_be_visible()
    visitor.context.add_cookies(cookies)
    assert visitor.api("topics")[0] == 401


def test_only_input_keeps_the_session_alive(visit):
    """A page that polls does not restart the idle time. A key does."""
    visitor, keep_alives = visit().log_in("alice"), []
    visitor.page.on(
        "request",
        lambda request: request.url.endswith("/keep-alive") and keep_alives.append(request),
    )
    visitor.open(route("topics"))
    visitor.page.wait_for_event("request", lambda request: "api/v1/topics" in request.url)
    assert keep_alives == []
    with visitor.page.expect_response("**/session/keep-alive") as response:
        visitor.page.keyboard.press("Tab")
    assert response.value.ok


def test_deleted_user(ctx, deployment, visit):
    """An open page returns to the login when its user is deleted."""
    user = ctx.unique("leaver")
    deployment.add_user(user, "read", "topic:orders")
    visitor = visit().log_in(user)
    visitor.open(route("topics"))
    expect_only_orders(visitor, user, "password")
    deployment.ottla("user", "delete", user, "--yes")
    expect(visitor.page.get_by_label("Username")).to_be_visible()


def start_single_sign_on(visitor, deployment):
    visitor.open(route("topics"))
    visitor.page.get_by_role("button", name="single sign-on").click()
    visitor.page.wait_for_url(f"{deployment.provider_url}/**")


def test_openid_connect(deployment, visit):
    """The provider is another site, so the cookies must survive the way back from it."""
    visitor = visit()
    start_single_sign_on(visitor, deployment)
    visitor.page.locator("[name=login]").fill("alice")
    visitor.page.locator("[name=password]").fill(PASSWORD)
    visitor.page.get_by_role("button", name="Sign-in").click()
    visitor.page.get_by_role("button", name="Continue").click()
    visitor.page.wait_for_url(deployment.url + route("topics"))
    expect_only_orders(visitor, "alice", "oidc")
    visitor.page.get_by_role("button", name="Log out").click()
    expect(visitor.page.get_by_label("Username")).to_be_visible()
    assert visitor.api("topics")[0] == 401


def test_openid_connect_cancelled(deployment, visit):
    visitor = visit()
    start_single_sign_on(visitor, deployment)
    visitor.page.get_by_role("link", name="Cancel").click()
    expect(visitor.page.get_by_role("alert")).to_have_text(
        "The identity provider denied the login."
    )
    assert visitor.api("topics")[0] == 401


def test_client_certificate(ctx, deployment, visit):
    """A certificate of the cluster's authority logs the user in. Without one, the console shows the
    login.
    """
    url, key, certificate = (
        deployment.certificate_url,
        ctx.work_dir / "alice.key",
        ctx.work_dir / "alice.crt",
    )
    authority = deployment.authority.trust_store
    ctx.sh(
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "rsa:2048",
        "-nodes",
        "-subj",
        "/CN=alice",
        "-addext",
        "basicConstraints=CA:false",
        "-CA",
        authority,
        "-CAkey",
        authority.with_suffix(".key"),
        "-keyout",
        key,
        "-out",
        certificate,
    )
    visitor = visit(
        url=url,
        client_certificates=[{"origin": url.rstrip("/"), "certPath": certificate, "keyPath": key}],
    )
    visitor.open(route("topics"))
    expect_only_orders(visitor, "alice", "certificate")
    # Without an entry for any origin, Chromium would wait for the user to choose a certificate.
    stranger = visit(
        url=url,
        client_certificates=[
            {"origin": "https://other.test", "certPath": certificate, "keyPath": key}
        ],
    )
    stranger.open(route("topics"))
    expect(stranger.page.get_by_label("Username")).to_be_visible()
