"""Options and fixtures of all checks (README.md)."""

import shutil
import signal
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from compat.lib.harness import Ctx, Suite
from compat.lib.paths import TARGET


def pytest_addoption(parser):
    group = parser.getgroup("compat")
    group.addoption(
        "--peer",
        action="store_true",
        help="test Apache Kafka instead of Ottla, to validate the checks",
    )
    group.addoption(
        "--record",
        action="store_true",
        help="with --peer: update the expected output in comparisons/tools",
    )
    group.addoption(
        "--keep",
        action="store_true",
        help="keep the directories and logs of the brokers even if all checks pass",
    )


def pytest_configure(config):
    if config.getoption("record") and not config.getoption("peer"):
        raise pytest.UsageError("--record needs --peer")

    # Treat SIGTERM like Ctrl-C, so that the fixtures stop their processes.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_collection_modifyitems(config, items):
    if config.getoption("peer"):
        only_ottla = [item for item in items if item.get_closest_marker("ottla")]
        config.hook.pytest_deselected(items=only_ottla)
        items[:] = [item for item in items if not item.get_closest_marker("ottla")]


@pytest.fixture(scope="session")
def suite(request):
    """The shared broker and the JVM of the tools. Each worker of pytest-xdist has its own."""
    config = request.config
    run_dir = Path(tempfile.mkdtemp(prefix="run-", dir=TARGET))

    def remove_unless_needed():
        if not request.session.testsfailed and not config.getoption("keep"):
            shutil.rmtree(run_dir, ignore_errors=True)

    # Runs after the last teardown, which can fail too.
    config.add_cleanup(remove_unless_needed)

    kind = "kafka" if config.getoption("peer") else "ottla"
    with closing(Suite(kind, run_dir, config.getoption("record"))) as suite:
        yield suite


@pytest.fixture(scope="module")
def module_ctx(suite, request):
    """The context for fixtures that the checks of a module share. Its processes stop after the last
    check of the module.
    """
    with closing(Ctx(suite, f"{request.path.parent.name}-{request.path.stem}")) as ctx:
        yield ctx
    suite.tools.close_if_clients_remain()


@pytest.fixture
def ctx(suite, module_ctx, request):
    """The context of a check. Its processes stop when the check ends."""
    with closing(Ctx(suite, f"{module_ctx.work_dir.name}-{request.node.name}")) as ctx:
        print(f"directories and logs: {ctx.work_dir}")
        yield ctx
    suite.verify_shared_broker()
