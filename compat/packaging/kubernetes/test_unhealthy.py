"""Upgrades and rollbacks of the Helm chart while the cluster is unhealthy, with Helm 3 and Helm
4.
"""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from compat.lib.harness import eventually, expect, expect_eq, expect_in

pytestmark = [
    pytest.mark.ottla,
    pytest.mark.containers,
    pytest.mark.alone,
    pytest.mark.timeout(1800),
    pytest.mark.usefixtures("each_helm"),
]
TOPICS = [{"name": "load", "partitions": 12}]
# The node exits at its start.
CRASHING = {"config": {"ssl.client.auth": "requird"}, "preUpgradeChecks": False}


@contextmanager
def missing(release, pod):
    """Deletes a pod, and keeps the StatefulSet from creating it during the block."""
    common = {
        "apiVersion": "admissionregistration.k8s.io/v1",
        "metadata": {"name": release.namespace},
    }
    rule = {
        "apiGroups": [""],
        "apiVersions": ["v1"],
        "operations": ["CREATE"],
        "resources": ["pods"],
    }
    validation = {
        "expression": (
            f"request.namespace != '{release.namespace}' || object.metadata.name != '{pod}'"
        )
    }
    release.apply(
        {
            **common,
            "kind": "ValidatingAdmissionPolicy",
            "spec": {"matchConstraints": {"resourceRules": [rule]}, "validations": [validation]},
        }
    )
    release.apply(
        {
            **common,
            "kind": "ValidatingAdmissionPolicyBinding",
            "spec": {"policyName": release.namespace, "validationActions": ["Deny"]},
        }
    )
    manifest = json.dumps(release.get("pod", pod))

    def is_denied():
        return (
            "denied"
            in release.kubectl("create", "--dry-run=server", "-f", "-", input=manifest, rc=None).err
        )

    eventually(is_denied, "the policy is in effect", 60, interval_s=1)
    release.kubectl("delete", "pod", pod)
    yield
    expect(pod not in release.pods(), f"{pod} has returned")
    release.kubectl(
        "delete", "validatingadmissionpolicybinding,validatingadmissionpolicy", release.namespace
    )
    eventually(lambda: not is_denied(), "the policy is removed", 60, interval_s=1)
    # A change ends the backoff of the StatefulSet controller.
    release.kubectl("annotate", "statefulset/ottla", f"missing={pod}")
    release.wait_until_ready()


def brokers(release):
    return {
        broker["id"]: broker
        for broker in json.loads(release.ottla("cluster", "brokers", "-o", "json"))
    }


def crash(release, pod):
    """Runs an upgrade that fails, because it leaves a crashing pod."""
    release.upgrade("--no-hooks", "--wait", "--timeout", "10s", rc=1, **CRASHING)
    eventually(
        lambda: "requird" in json.dumps(release.get("pod", pod)["status"]),
        f"{pod} has crashed",
        120,
        interval_s=1,
    )


def expect_repaired(release):
    expect_eq(release.status(), "deployed")
    expect(
        "requird" not in json.dumps(release.get("statefulset", "ottla")["spec"]),
        "the StatefulSet still has the wrong setting",
    )
    release.wait_until_ready()


def test_crashing_pod(release):
    """An automatic rollback, a manual one and an upgrade with the previous values each repair the
    pod, and restart no other one.
    """
    release.deploy(topics=TOPICS)
    pods = release.pods()
    with release.load("crashing pod"):
        option = "--atomic" if release.helm_program == "helm3" else "--rollback-on-failure"
        expect_in(
            "has been rolled back",
            release.upgrade(option, "--timeout", "90s", rc=1, **CRASHING).err,
        )
        expect_repaired(release)
        crash(release, "ottla-2")
        # The rollback then starts from a revision that was never applied.
        expect_in(
            "unknown settings", release.deploy(config={"ssl.client.aut": "required"}, rc=1).err
        )
        release.helm("rollback", "ottla", 1, "--wait")
        expect_repaired(release)
        crash(release, "ottla-2")
        release.deploy()
        expect_repaired(release)
    expect_eq([name for name, pod in release.pods().items() if pod != pods[name]], ["ottla-2"])


def test_no_running_broker(release):
    """A rollback and an upgrade need no connection to the cluster before they replace the pods."""
    release.deploy(brokers=1, controllers={"dynamic": True}, topics=TOPICS)
    release.ottla("produce", "load", "kept")
    for repair in (
        lambda: release.helm("rollback", "ottla"),
        lambda: release.deploy(config={"num.partitions": 2}),
    ):
        crash(release, "ottla-0")
        repair()
        expect_repaired(release)
    expect_eq(release.ottla("consume", "load", "--exit"), "kept\n")


def test_missing_broker(release):
    """An upgrade that would restart the other brokers is refused. Other upgrades and a rollback
    work, and so does the removal of that broker.
    """
    release.deploy(brokers=4, topics=TOPICS)
    with release.load("missing broker"), missing(release, "ottla-3"):
        pods = release.pods()
        refusal = release.deploy(config={"num.partitions": 2}, rc=1).err
        expect("fenced" in refusal and "preUpgradeChecks=false" in refusal, refusal)
        release.upgrade(topics=[{"name": "new"}])
        expect_in("new", release.ottla("topic", "list"))
        release.helm("rollback", "ottla", 1)
        release.deploy(brokers=3)
        expect_eq(release.pods(), pods)
    release.helm("test", "ottla")


def test_offline_partition(release):
    """The partition returns with its broker after an upgrade and a rollback. The removal of that
    broker waits for it, also without the checks.
    """
    release.deploy(
        brokers=4,
        topics=[
            {
                "name": "single",
                "partitions": 4,
                "replicationFactor": 1,
                "config": {"min.insync.replicas": 1},
            }
        ],
    )
    for partition in range(4):
        release.ottla("produce", "single", "-p", partition, "kept")
    with missing(release, "ottla-3"):
        eventually(
            lambda: "offline" in release.ottla("cluster", "health", rc=1),
            "a partition is offline",
            60,
            interval_s=1,
        )
        release.upgrade(config={"num.partitions": 2}, preUpgradeChecks=False)
        release.helm("rollback", "ottla", 1)
        release.upgrade("--timeout", "20s", brokers=3, rc=1)
        eventually(
            lambda: "waiting: no-leader" in release.kubectl("logs", "job/ottla-resize").out,
            "the Job waits for the partition",
            60,
            interval_s=1,
        )
        expect_eq(release.get("statefulset", "ottla")["spec"]["replicas"], 4)
    release.ottla("cluster", "health", "--wait", "50s")
    expect_eq(release.ottla("consume", "single", "--exit"), "kept\n" * 4)


def test_restart_during_scale_down(release):
    """A removed broker is unregistered even if it has restarted. When it is added again, a manual
    balance does not wait for the cooldown.
    """

    def add_broker():
        release.deploy(brokers=4)
        release.ottla("balance", "run", "--yes", timeout=300)

    def expect_removed():
        eventually(
            lambda: sorted(brokers(release)) == [0, 1, 2],
            "broker 3 is unregistered",
            60,
            interval_s=1,
        )

    release.deploy(topics=TOPICS)
    add_broker()
    with release.load("restart during a scale-down"), ThreadPoolExecutor() as pool:
        upgrade = pool.submit(release.deploy, brokers=3)
        eventually(
            lambda: upgrade.done() or "marks" in brokers(release)[3], "broker 3 is draining", 120
        )
        release.kubectl("delete", "pod", "ottla-3", "--ignore-not-found")
        upgrade.result()
    expect_removed()
    add_broker()
    # The result of the restart depends on timing. This always leaves the broker registered and
    # fenced.
    release.upgrade("--no-hooks", brokers=3)
    eventually(lambda: brokers(release)[3]["fenced"], "broker 3 is fenced", 60, interval_s=1)
    release.deploy()
    expect_removed()
    release.helm("test", "ottla")
