"""Fixtures that pytest loads when the package is installed. Each test gets its own cluster."""

import pytest

from . import Cluster


def pytest_configure(config):
    config.addinivalue_line(
        "markers",
        "kafka_settings(dict): keys of server.properties for kafka_broker and kafka_cluster",
    )


@pytest.fixture
def kafka_broker(request):
    """An `ottla.Cluster` with one broker."""
    with Cluster(1, _settings(request)) as cluster:
        yield cluster


@pytest.fixture
def kafka_cluster(request):
    """An `ottla.Cluster` with three brokers."""
    with Cluster(3, _settings(request)) as cluster:
        yield cluster


def _settings(request):
    """Merges the markers of the test, its class and its module. The closest one takes
    precedence.
    """
    settings = {}
    for marker in request.node.iter_markers("kafka_settings"):
        settings = {**dict(*marker.args, **marker.kwargs), **settings}
    return settings
