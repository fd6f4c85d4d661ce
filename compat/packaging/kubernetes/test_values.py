"""The values of the Helm chart, and mistakes in them."""

import json
from contextlib import closing

import pytest

from compat.lib import toolchains
from compat.lib.harness import expect, expect_eq, expect_in
from compat.lib.provider import Provider
from compat.packaging.kubernetes.kubernetes import CHART, NODE_IP

pytestmark = [
    pytest.mark.ottla,
    pytest.mark.containers,
    pytest.mark.alone,
    pytest.mark.timeout(1800),
]
SASL = {"enabled": True, "nodePasswordSecret": {"name": "nodes"}}
# Arguments: the brokers and a token.
OAUTH_PRODUCER = """
import sys, time
from confluent_kafka import Producer
login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER", \
"oauth_cb": lambda _: (sys.argv[2], time.time() + 600)}
producer = Producer({"bootstrap.servers": sys.argv[1], **login})
producer.produce("orders", "from alice")
sys.exit(producer.flush(50))
"""


def render(release, values):
    """Returns the resources by kind and name, as the API server accepts them."""
    manifests = release.helm(
        "template", "ottla", CHART, "--values", "-", input=json.dumps(values)
    ).out
    lines = release.kubectl(
        "create", "--dry-run=server", "-f", "-", "-o", 'jsonpath={@}{"\\n"}', input=manifests
    ).lines
    return {f"{item['kind']}/{item['metadata']['name']}": item for item in map(json.loads, lines)}


@pytest.mark.parametrize(
    ("values", "name"),
    [
        ({"brokers": 0}, "brokers"),
        ({"broker": 3}, "broker"),
        ({"storage": {"size": "20GB"}}, "size"),
        ({"controllers": {"count": 2}}, "count"),
        ({"brokers": 2, "controllers": {"count": 3}}, "brokers"),
        ({"auth": {"enabled": True}}, "tls.enabled"),
        ({"config": {"log.dirs": "/x"}}, "log.dirs"),
        ({"external": {"type": "LoadBalancer"}}, "external.host"),
        ({"tiered": {"url": "bucket"}}, "url"),
        ({"config": {"log.roll.ms": 2**63 - 1}}, "log.roll.ms"),
        ({"external": {"type": "LoadBalancer", "host": "kafka-{id}"}}, "loadBalancerSourceRanges"),
        ({"external": {"tlsSecretName": "a"}}, "tls.enabled"),
        ({"topics": [{"name": "t", "replicationFactor": 4}]}, "replicationFactor"),
        ({"brokers": 2, "storage": {"ephemeral": True}}, "storage.ephemeral"),
        ({"auth": {**SASL, "users": [{"name": "app"}]}}, "passwordSecret"),
        ({"auth": {**SASL, "oauth": {"jwksUrl": "file:/keys"}}}, "auth.oauth.issuer"),
    ],
)
def test_wrong_value(release, values, name):
    """The installation fails with the name of the value, and creates nothing."""
    expect_in(name, release.deploy(rc=1, **values).err.partition("Error")[2])
    expect_eq(release.get("statefulsets")["items"], [])


@pytest.mark.usefixtures("each_helm")
def test_hook_shows_the_mistake(release):
    """Helm prints the reason before any node starts, and the corrected values repair the failed
    installation.
    """
    release.secret("nodes", {"password": "secret"})
    for values, reason in [
        ({"config": {"log.retention.hours": "abc"}}, "log.retention.hours"),
        ({"config": {"log.retention.hour": 1}}, "did you mean log.retention.hours?"),
        ({"config": {"ssl.client.auth": "requird"}}, "ssl.client.auth"),
        ({"tls": {"enabled": True}}, "/tls"),
        (
            {"auth": {**SASL, "users": [{"name": "app", "passwordSecret": {"name": "missing"}}]}},
            "cannot read /passwords/missing/password",
        ),
        (
            {
                "auth": {
                    **SASL,
                    "users": [
                        {
                            "name": "app",
                            "passwordSecret": {"name": "nodes"},
                            "allow": ["prodce topic:t"],
                        }
                    ],
                }
            },
            "prodce is not an operation",
        ),
    ]:
        expect_in(reason, release.deploy(rc=1, **values).err)
    expect_eq(release.get("statefulsets")["items"], [])
    release.deploy(brokers=1)


def test_unreachable_store(release):
    """The installation and `helm test` fail."""
    config = {
        "rsm.config.storage.s3.endpoint.url": f"http://{NODE_IP}:1",
        "rsm.config.storage.aws.access.key.id": "id",
        "rsm.config.storage.aws.secret.access.key": "key",
    }
    expect_in(
        "remote storage cannot be used",
        release.deploy(brokers=1, tiered={"url": "s3://bucket"}, config=config, rc=1).err,
    )
    expect_in("remote storage cannot be used", release.helm("test", "ottla", rc=1).err)


@pytest.mark.usefixtures("each_helm")
def test_empty_values(release):
    """A key without a value, such as `config:`, is an empty map or list."""
    keys = (
        "config",
        "podLabels",
        "podAnnotations",
        "commonLabels",
        "affinity",
        "nodeSelector",
        "tolerations",
        "resources",
        "env",
        "envFrom",
        "extraVolumes",
        "extraVolumeMounts",
        "sidecars",
        "topics",
        "global",
    )
    expect_in("StatefulSet/ottla", render(release, dict.fromkeys(keys)))


@pytest.mark.usefixtures("each_helm")
def test_common_values(release):
    """The values that most charts have reach the resources."""
    affinity = {
        "requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": [{"matchExpressions": [{"key": "disk", "operator": "Exists"}]}]
        }
    }
    resources = render(
        release,
        {
            "global": {
                "imageRegistry": "mirror.example.com",
                "storageClass": "fast",
                "imagePullSecrets": ["login"],
            },
            "image": {"repository": "example.com/team/ottla", "tag": "1"},
            "fullnameOverride": "kafka",
            "commonLabels": {"team": "a"},
            "serviceAccount": {"create": False, "name": "own"},
            "updateStrategy": {"type": "OnDelete"},
            "affinity": {"nodeAffinity": affinity},
            "nodeSelector": {"pool": "large"},
            "controllers": {"dedicated": True, "nodeSelector": {"pool": "small"}},
            "external": {
                "type": "LoadBalancer",
                "host": "kafka-{id}",
                "loadBalancerSourceRanges": ["10.0.0.0/8"],
            },
        },
    )
    for name, resource in resources.items():
        spec = resource.get("spec", {})
        expect(
            "/kafka" in name
            and "ServiceAccount" not in name
            and resource["metadata"]["labels"]["team"] == "a",
            name,
        )
        if "external" in name:
            expect_eq(spec["loadBalancerSourceRanges"], ["10.0.0.0/8"])
        if pod := spec.get("template", {}).get("spec"):
            expect_eq(
                (pod["containers"][0]["image"], pod["imagePullSecrets"]),
                ("mirror.example.com/team/ottla:1", [{"name": "login"}]),
            )
            expect_eq(
                (pod["affinity"]["nodeAffinity"], pod["nodeSelector"]["pool"]),
                (affinity, "small" if name == "StatefulSet/kafka-controller" else "large"),
            )
    brokers = resources["StatefulSet/kafka"]["spec"]
    expect_eq(
        (
            brokers["updateStrategy"]["type"],
            brokers["volumeClaimTemplates"][0]["spec"]["storageClassName"],
        ),
        ("OnDelete", "fast"),
    )
    expect_eq(brokers["template"]["spec"]["serviceAccountName"], "own")
    expect_in("podAntiAffinity", brokers["template"]["spec"]["affinity"])


def test_alert_for_missing_pods(release):
    """The rule expects a target for each broker and each dedicated controller."""
    manifests = release.helm(
        "template",
        "ottla",
        CHART,
        "--set",
        "monitoring.enabled=true,brokers=4,controllers.dedicated=true",
    ).out
    expect_in(f'count(up{{job="{release.namespace}/ottla"}}) < 7', manifests)


@pytest.mark.parametrize("is_ephemeral", [False, True])
def test_storage_and_topics(release, is_ephemeral):
    """Brokers with two volumes and a sidecar keep their records in a rolling restart. Values that
    would detach the volumes are refused.
    """
    sidecar = {
        "name": "sidecar",
        "image": "localhost/busybox:test",
        "command": ["sh", "-c", "trap exit TERM; sleep 3600 & wait"],
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    topics = [
        {
            "name": "load",
            "partitions": 6,
            "replicationFactor": 3,
            "config": {"retention.bytes": 10_000_000_000},
        }
    ]
    release.deploy(storage={"volumes": 2, "ephemeral": is_ephemeral}, topics=topics)
    expect_eq(len(release.get("pvc")["items"]), 0 if is_ephemeral else 6)
    expect_in("/data-1/kafka", release.ottla("log-dirs"))
    with release.load("new sidecar"):
        release.deploy(
            sidecars=[sidecar], topics=[{"name": "load", "config": {"retention.bytes": 1}}]
        )
    release.kubectl("exec", "ottla-0", "-c", "sidecar", "--", "true")
    expect_eq(
        json.loads(release.ottla("topic", "list", "-o", "json")),
        [{"name": "load", "partitions": 6, "replication_factor": 3}],
    )
    expect_in("10000000000", release.ottla("config", "get", "topic/load"))
    expect_in(
        "storage.volumes: cannot change",
        release.deploy(storage={"ephemeral": is_ephemeral}, rc=1).err,
    )
    expect_in("fullnameOverride: cannot change", release.deploy(fullnameOverride="kafka", rc=1).err)


@pytest.mark.parametrize("is_dedicated", [False, True])
def test_sasl_without_tls(ctx, release, is_dedicated):
    """Clients log in with SCRAM or with a token, whose keys are in an extra volume. No port admits
    a client without a login.
    """
    with closing(Provider(ctx)) as provider:
        release.secret("keys", {"keys.json": provider.keys})
        token = provider.token("alice", lifetime_s=3600)
    release.secret("nodes", {"password": "0123abcd", "app": "secret"})
    users = [
        {"name": "alice", "allow": ["produce topic:orders"]},
        {
            "name": "app",
            "passwordSecret": {"name": "nodes", "key": "app"},
            "allow": ["consume topic:orders"],
        },
    ]
    release.deploy(
        auth={
            **SASL,
            "users": users,
            "oauth": {
                "jwksUrl": "file:/keys/keys.json",
                "issuer": "https://provider",
                "audience": "kafka",
            },
        },
        extraVolumes=[{"name": "keys", "secret": {"secretName": "keys"}}],
        extraVolumeMounts=[{"name": "keys", "mountPath": "/keys"}],
        topics=[{"name": "orders"}],
        controllers={"dedicated": is_dedicated},
    )
    release.run(toolchains.python_interpreter(), "-c", OAUTH_PRODUCER, release.bootstrap, token)
    login = [
        f"--set={setting}"
        for setting in (
            "security.protocol=SASL_PLAINTEXT",
            "sasl.mechanism=SCRAM-SHA-512",
            "sasl.username=app",
            "sasl.password=secret",
        )
    ]
    expect_eq(
        release.client("consume", "orders", "--exit", "-b", release.bootstrap, *login).out,
        "from alice\n",
    )
    expect_in(
        "uthorization failed",
        release.client("topic", "create", "other", "-b", release.bootstrap, *login, rc=1).err,
    )
    for port in (9091, 9092):
        expect_in(
            "SASL",
            release.client("topic", "list", "-b", f"ottla.{release.domain}:{port}", rc=None).err,
        )
    expect_in("http on 127.0.0.1:9644", release.kubectl("logs", "ottla-0").out)
    expect_in("auth.enabled: cannot change", release.deploy(auth={}, rc=1).err)
    release.helm("test", "ottla")
