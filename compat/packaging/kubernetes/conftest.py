"""Fixtures of the checks on Kubernetes."""

from contextlib import closing

import pytest

from compat.lib.harness import Ctx
from compat.packaging.kubernetes.kubernetes import Kubernetes, Release


@pytest.fixture(scope="package")
def kubernetes(suite):
    with closing(Ctx(suite, "kubernetes")) as ctx, closing(Kubernetes(ctx)) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def release(ctx, kubernetes):
    """A release that is not installed yet, in a namespace of its own with the Pod Security level
    `restricted`.
    """
    with closing(Release(ctx, kubernetes)) as created:
        yield created


@pytest.fixture(params=["helm3", "helm"], ids=["helm3", "helm4"])
def each_helm(release, request):
    """Runs the check once with each major version of Helm."""
    release.helm_program = request.param
