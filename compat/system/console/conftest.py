"""Fixtures of the console's checks."""

from contextlib import closing

import pytest

from compat.lib import toolchains
from compat.lib.harness import Ctx
from compat.system.console.deployment import Deployment
from compat.system.console.visitor import DESKTOP, PHONE, TIMEOUT_MS, Visitor


@pytest.fixture(scope="package")
def deployment(suite):
    with closing(Ctx(suite, "console")) as ctx:
        yield Deployment(ctx)


@pytest.fixture(scope="package")
def browser():
    api = toolchains.playwright()
    api.expect.set_options(timeout=TIMEOUT_MS)
    with api.sync_playwright() as playwright:
        # The names below .test stand for the proxy and for the sites of attackers. No other name
        # except localhost exists.
        names = (
            "--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE localhost,"
            " EXCLUDE 127.0.0.1"
        )
        with closing(
            playwright.chromium.launch(
                executable_path=toolchains.chromium(), args=[names, "--no-proxy-server"]
            )
        ) as browser:
            yield browser


@pytest.fixture
def visit(ctx, browser, deployment):
    """Returns a function that creates a Visitor with a profile of its own."""
    visitors = []

    def new_visitor(width=DESKTOP, url=deployment.url, **options):
        visitors.append(Visitor(browser, url, width, **options))
        return visitors[-1]

    yield new_visitor
    for number, visitor in enumerate(visitors):
        with closing(visitor.context):
            visitor.page.screenshot(path=ctx.work_dir / f"last-{number}.png")


@pytest.fixture(params=[DESKTOP, PHONE])
def admin(request, visit):
    """A user with all permissions, at the overview. The check fails if the page reports an
    error.
    """
    visitor = visit(request.param).log_in("admin")
    yield visitor
    assert visitor.take_errors() == []
