"""The Helm chart on a real Kubernetes. The checks print the longest write of each step; `-s` shows
it.
"""

import json
import os
import re
import subprocess

import pytest

from compat.lib import previous
from compat.lib.harness import eventually, expect, expect_eq, expect_in
from compat.packaging.kubernetes.kubernetes import CHART, IMAGE, NODE_IP
from compat.system.tiered import stores

pytestmark = [
    pytest.mark.ottla,
    pytest.mark.containers,
    pytest.mark.alone,
    pytest.mark.timeout(1800),
]
# Shows that no step waits for a session timeout or for DNS. It is not a benchmark.
GAP_S_MAX = 8


def install(release, **values):
    release.deploy(**values)
    release.ottla("topic", "create", "load", "-p", 30)


def replicas_by_broker(release):
    metadata = release.ottla("topic", "describe", "load", "-o", "json")
    replicas = [
        broker
        for found in re.findall(r'"replicas": (\[[^\]]*\])', metadata)
        for broker in json.loads(found)
    ]
    return {broker: replicas.count(broker) for broker in set(replicas)}


def replace_pod(release, pod, remove):
    before = release.pods()[pod]
    remove()
    eventually(
        lambda: (
            release.pods().get(pod, before) != before and release.probe(pod, "/ready")[0] == 200
        ),
        f"{pod} is replaced",
        120,
        interval_s=1,
    )
    release.wait_until_ready()


def evict(release, pod, rc=0):
    eviction = {
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"name": pod, "namespace": release.namespace},
    }
    return release.kubectl(
        "create",
        "--raw",
        f"/api/v1/namespaces/{release.namespace}/pods/{pod}/eviction",
        "-f",
        "-",
        input=json.dumps(eviction),
        rc=rc,
    )


def test_default_values(release):
    """The commands of the notes work, the logs have no misleading hint, and an upgrade without a
    change restarts no pod.
    """
    notes = release.deploy().out
    results = [release.run(*line.split()).out for line in notes.splitlines() if " exec " in line]
    expect_eq(results[-1], "world\n")
    release.helm("test", "ottla")
    log = release.kubectl("logs", "ottla-0").out
    expect(
        "is ready" in log and not re.search("Ctrl-C|localhost|KAFKA_|failed to lookup", log), log
    )
    expect_in(
        "kafka_server_", release.http(f"ottla-0.ottla-nodes.{release.domain}", 9404, "/metrics")[1]
    )
    expect_eq(release.http(f"ottla-console.{release.domain}", 9644, "/")[0], 200)
    release.ottla("ready", "--container")
    pods = release.pods()
    release.deploy()
    expect_eq(release.pods(), pods)
    expect_eq(*(release.helm("template", "ottla", CHART).out for _ in range(2)))


@pytest.mark.parametrize("is_dedicated", [False, True])
def test_restarts(release, is_dedicated):
    """An upgrade, the deletion of a pod, an eviction and the loss of a volume lose no record."""
    install(release, controllers={"dedicated": is_dedicated})
    pods = release.pods()
    with release.load("upgrade", GAP_S_MAX):
        release.deploy(config={"log.retention.bytes": 10_000_000_000})
    expect(not set(pods.values()) & set(release.pods().values()), "a pod has not restarted")
    expect_in("10000000000", release.ottla("config", "get", "broker/0"))
    expect(
        not any("recover" in release.kubectl("logs", pod).out for pod in pods),
        "a node has recovered its logs",
    )
    with release.load("deletion of a pod", GAP_S_MAX):
        replace_pod(release, "ottla-1", lambda: release.kubectl("delete", "pod", "ottla-1"))
    with release.load("eviction", GAP_S_MAX):
        replace_pod(
            release,
            "ottla-2",
            lambda: (
                evict(release, "ottla-2"),
                expect_in("disruption budget", evict(release, "ottla-1", rc=1).err),
            ),
        )
    for pod in ("ottla-0", "ottla-controller-0")[: 1 + is_dedicated]:
        with release.load(f"lost volume of {pod}"):
            replace_pod(
                release,
                pod,
                lambda pod=pod: release.kubectl("delete", f"pvc/data-{pod}", f"pod/{pod}"),
            )
    release.helm("test", "ottla")


def test_readiness(release):
    """A node without a quorum is live and not ready. A broker is not ready while a replica is
    outside the ISR, and no other one restarts.
    """
    install(release)
    release.kubectl("scale", "statefulset/ottla", "--replicas", 0)
    eventually(lambda: not release.pods(), "all pods have stopped", 120, interval_s=1)
    release.kubectl("scale", "statefulset/ottla", "--replicas", 1)
    eventually(
        lambda: release.probe("ottla-0", "/live")[0] == 200, "the node is live", 60, interval_s=1
    )
    expect_in("quorum", release.probe("ottla-0", "/ready")[1])
    release.kubectl("scale", "statefulset/ottla", "--replicas", 3)
    release.wait_until_ready()
    for partition in range(3):
        release.client(
            "produce",
            "load",
            "-p",
            partition,
            "-b",
            release.bootstrap,
            input=("x" * 500_000 + "\n") * 10,
        )
    release.ottla("config", "set", "topic/load", "follower.replication.throttled.replicas=*")
    release.ottla("config", "set", "broker/2", "follower.replication.throttled.rate=1")
    release.kubectl("delete", "pvc/data-ottla-2", "pod/ottla-2")
    eventually(
        lambda: "outside the ISR" in release.probe("ottla-2", "/ready")[1],
        "the broker reports its lag",
        120,
        interval_s=1,
    )
    expect_in("disruption budget", evict(release, "ottla-1", rc=1).err)
    pods = release.pods()
    expect_in("would restart ready pods", release.deploy(rc=1, config={"num.partitions": 2}).err)
    expect_eq(release.pods(), pods)
    release.ottla("config", "set", "broker/2", "follower.replication.throttled.rate=1000000000")
    release.wait_until_ready()


def test_scaling(release):
    """From 3 to 5 brokers and back: the new ones are filled and drained, and the others do not
    restart.
    """
    install(release)
    pods = release.pods()
    with release.load("3 to 5 brokers", GAP_S_MAX):
        release.deploy(brokers=5)
        # The balancer waits for five minutes.
        eventually(
            lambda: len(found := replicas_by_broker(release)) == 5 and max(found.values()) < 24,
            "the new brokers are filled",
            480,
            interval_s=10,
        )
    with release.load("5 to 3 brokers", GAP_S_MAX):
        release.deploy(brokers=3)
    expect_eq(replicas_by_broker(release), {0: 30, 1: 30, 2: 30})
    expect_eq(release.pods(), pods)
    release.helm("test", "ottla")


@pytest.mark.parametrize("brokers", [1, 4])
def test_memory_limit(release, brokers):
    """Brokers with 128 MiB accept a burst of large requests, and compact more keys than fit into
    their offset map (decision 36).
    """
    config = {"log.cleaner.backoff.ms": 100, "message.max.bytes": 9_000_000}
    release.deploy(
        brokers=brokers,
        resources={"limits": {"memory": "128Mi"}, "requests": {"memory": "128Mi"}},
        config=config,
    )
    pods, address = release.pods(), ("-b", release.bootstrap)
    release.client(
        "topic",
        "create",
        "keys",
        "-c",
        "cleanup.policy=compact",
        "-c",
        "min.cleanable.dirty.ratio=0",
        *address,
    )
    release.client("topic", "create", "large", "-p", 8, *address)
    keys = "".join(f"{number}:\n" for number in range(6_000_000))
    # Only the last pass of the cleaner sees the second value.
    release.client(
        "produce",
        "keys",
        "--key-separator",
        ":",
        *address,
        input=f"first:old\n{keys}first:new\n",
        timeout=600,
    )
    release.client("topic", "alter", "keys", "-c", "segment.ms=1", *address)
    release.client("produce", "keys", "--key-separator", ":", *address, input="last:\n")
    eventually(
        lambda: release.client("consume", "keys", "-c", 1, *address).out == "\n",
        "the first value is removed",
        600,
        interval_s=5,
    )
    expect_eq(release.pods(), pods, "pods after the compaction")
    for producers, size in ((24, 8_000_000), (100, 900_000)):
        produce = (
            f'head -c {5 * size} /dev/zero | tr "\\0" x | fold -w {size} | "$OTTLA_BIN" produce'
            ' large -X max.request.size=9000000 "$@"'
        )
        script = (
            f"for i in $(seq {producers}); do {produce} & pids+=($!); done; for pid in"
            ' "${pids[@]}"; do wait $pid || exit; done'
        )
        release.run("bash", "-c", script, "burst", *address, timeout=600)
        expect_eq(release.pods(), pods, f"pods after requests of {size} bytes")


def test_one_node(release):
    """One node grows to three brokers. More voters, a rollback that would remove replicas, and an
    installation with fewer brokers than volumes are refused.
    """
    release.deploy(brokers=1)
    expect_in(
        'controllers.count: cannot change after the installation. Set it to "1". Only a release'
        " that was installed with controllers.dynamic=true",
        release.deploy(brokers=3, rc=1).err,
    )
    release.deploy(brokers=3, controllers={"count": 1})
    expect(
        re.search(r"min.insync.replicas +2", release.ottla("config", "get", "broker/default")),
        "the minimum ISR is that of one node",
    )
    release.ottla("topic", "create", "replicated")
    expect_in("the request is impossible", release.helm("rollback", "ottla", 1, rc=1).err)
    release.helm("rollback", "ottla", 2)
    expect_eq(release.status(), "deployed")
    expect_eq(len(release.pods()), 3)
    release.helm("uninstall", "ottla", "--wait")
    expect_in(
        "delete the volumes and the ConfigMap", release.deploy(controllers={"count": 3}, rc=1).err
    )
    expect_in("brokers: the previous installation has 3", release.deploy(brokers=2, rc=1).err)
    release.deploy()
    expect_in("replicated", release.ottla("topic", "list"))


@pytest.mark.parametrize(("is_dedicated", "counts"), [(True, (3, 5, 3)), (False, (1, 3, 1))])
def test_dynamic_quorum(release, is_dedicated, counts):
    """Controllers are added and removed under load, with four brokers and three replicas. One with
    a new volume replaces its entry in the voters.
    """

    def voters():
        members = json.loads(release.ottla("cluster", "quorum", "-o", "json"))
        return {
            member["id"]: member["directory"] for member in members if member["role"] != "observer"
        }

    def resize(count, **options):
        return release.deploy(
            controllers={"dynamic": True, "dedicated": is_dedicated, "count": count}, **options
        )

    first_id, pod = (1000, "ottla-controller-0") if is_dedicated else (0, "ottla-0")
    install(
        release,
        brokers=4,
        controllers={"dynamic": True, "dedicated": is_dedicated, "count": counts[0]},
    )
    with release.load(f"{counts[0]} to {counts[1]} controllers", GAP_S_MAX):
        resize(counts[1])
        eventually(
            lambda: len(voters()) == counts[1], "the new controllers are voters", 60, interval_s=1
        )
    with release.load("lost volume of a voter"):
        lost = voters()[first_id]
        replace_pod(
            release, pod, lambda: release.kubectl("delete", f"pvc/data-{pod}", f"pod/{pod}")
        )
        eventually(
            lambda: voters().get(first_id, lost) != lost,
            "the voter has a new directory id",
            60,
            interval_s=1,
        )
    expect_in(
        "controllers.dynamic: cannot change",
        release.deploy(controllers={"dedicated": is_dedicated}, rc=1).err,
    )
    # The API server rejects the label, so this upgrade fails after its hook has removed the voters.
    if not is_dedicated:
        resize(counts[2], podLabels={"a": "not valid"}, rc=1)
        expect_eq(len(voters()), counts[2])
        release.helm("rollback", "ottla", "--wait")
        expect_eq(len(voters()), counts[1])
    with release.load(f"{counts[1]} to {counts[2]} controllers", GAP_S_MAX):
        resize(counts[2], preUpgradeChecks=is_dedicated)
    expect_eq(sorted(voters()), list(range(first_id, first_id + counts[2])))
    release.helm("test", "ottla")
    release.ottla(
        "kafka-cluster",
        "unregister-controller",
        "--bootstrap-server",
        "localhost:9091",
        "--id",
        first_id + counts[2],
    )


def test_previous_version(kubernetes, release):
    """An upgrade from the previous chart and image, the rollback, and the steps that enlarge the
    volumes lose no record.
    """
    kubernetes.add_images(f"{IMAGE['repository']}:previous", binary=previous.binary())
    install(
        release,
        chart=previous.source() / "packaging/helm/ottla",
        image={**IMAGE, "tag": "previous"},
    )
    with release.load("upgrade from the previous version", GAP_S_MAX):
        release.deploy(image=IMAGE)
    with release.load("rollback", GAP_S_MAX):
        release.helm("rollback", "ottla", 1, "--wait")
        release.wait_until_ready()
    with release.load("larger volumes", GAP_S_MAX):
        expect_in("storage.size", release.deploy(storage={"size": "30Gi"}, rc=1).err)
        release.kubectl("delete", "statefulset", "ottla", "--cascade=orphan")
        release.deploy(storage={"size": "30Gi"})


def test_tiered_storage(ctx, release):
    """The brokers copy segments to S3 with the credentials of a Secret, and a consumer reads them
    after the local ones are deleted.
    """
    endpoint = f"http://{NODE_IP}:9000"
    command = [
        *release.kubernetes.node,
        "timeout",
        "600",
        stores.python(),
        "-m",
        "moto.server",
        "-H",
        NODE_IP,
        "-p",
        "9000",
    ]
    # The store ends with the Kubernetes node.
    subprocess.Popen(
        command,
        env={**os.environ, **release.kubernetes.env},
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    eventually(
        lambda: release.run("curl", "-sf", "-X", "PUT", f"{endpoint}/bucket"),
        "the bucket is created",
        60,
        interval_s=1,
    )
    release.secret("s3", {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret"})
    config = {
        "rsm.config.storage.s3.endpoint.url": endpoint,
        "remote.log.manager.task.interval.ms": 500,
        "log.retention.check.interval.ms": 500,
        "log.initial.task.delay.ms": 0,
    }
    release.deploy(
        tiered={"url": "s3://bucket/prefix"},
        envFrom=[{"secretRef": {"name": "s3"}}],
        config=config,
        controllers={"dedicated": True},
    )
    release.ottla(
        "topic",
        "create",
        "t",
        "-p",
        1,
        "-c",
        "remote.storage.enable=true",
        "-c",
        "segment.ms=1",
        "-c",
        "local.retention.ms=1",
    )
    for value in ("first", "second"):
        release.ottla("produce", "t", value)
    volumes = [
        volume["spec"]["local"]["path"]
        for volume in release.get("pv")["items"]
        if volume["spec"].get("claimRef", {}).get("namespace") == release.namespace
    ]
    eventually(
        lambda: not any(os.path.exists(f"{volume}/kafka/t-0/{0:020}.log") for volume in volumes),
        "the first segment is only remote",
        120,
        interval_s=1,
    )
    expect_in(f"{0:020}", release.run("curl", "-sf", f"{endpoint}/bucket").out)
    expect_eq(release.ottla("consume", "t", "--exit"), "first\nsecond\n")
    pods = release.pods()
    expect_in(
        "remote storage cannot be used", release.deploy(tiered={"url": "s3://missing"}, rc=1).err
    )
    expect_eq(release.pods(), pods)


class Authority:
    def __init__(self, ctx, name):
        self.ctx, self.key, self.certificate = (
            ctx,
            ctx.work_dir / f"{name}.key",
            ctx.work_dir / f"{name}.crt",
        )
        ctx.sh(
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-subj",
            f"/CN={name}",
            "-keyout",
            self.key,
            "-out",
            self.certificate,
        )

    def secret(self, release, serial, trusted, secret="ottla-tls", subject=None):
        """Writes the Secret as cert-manager does."""
        subject = subject or f"/O={release.namespace}/CN=ottla"
        self.ctx.sh(
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-subj",
            subject,
            "-keyout",
            "tls.key",
            "-out",
            "tls.crt",
            "-days",
            90,
            "-CA",
            self.certificate,
            "-CAkey",
            self.key,
            "-set_serial",
            serial,
            "-addext",
            f"subjectAltName=DNS:*.{release.domain}",
            "-addext",
            "basicConstraints=CA:FALSE",
            "-addext",
            "extendedKeyUsage=serverAuth,clientAuth",
        )
        entries = {name: (self.ctx.work_dir / name).read_text() for name in ("tls.crt", "tls.key")}
        release.secret(
            secret,
            {
                **entries,
                "ca.crt": "".join(authority.certificate.read_text() for authority in trusted),
            },
        )
        # The kubelet would otherwise update the volumes only after a minute.
        release.kubectl("annotate", "pods", "--all", "--overwrite", f"serial={serial}")


def wait_for_serial(release, serial):
    def served(pod, port):
        return release.run(
            "bash",
            "-c",
            f"openssl s_client -connect {pod}.{release.domain}:{port} </dev/null | openssl x509"
            " -noout -serial",
            rc=None,
        ).out

    eventually(
        lambda: all(
            served(pod, port) == f"serial={serial:02}\n"
            for pod in release.pods()
            for port in (9090, 9091, 9092)
        ),
        f"all listeners serve certificate {serial}",
        120,
        interval_s=2,
    )


def test_tls_and_users(ctx, release):
    """Users have only their ACLs. The certificate and its authority are replaced under load,
    without a restart.
    """
    old, new = Authority(ctx, "old"), Authority(ctx, "new")
    old.secret(release, 1, [old])
    release.secret("app", {"password": "secret"})
    users = [
        {
            "name": "app",
            "passwordSecret": {"name": "app"},
            "allow": ["produce topic:load", "consume topic:load group:*"],
        }
    ]
    install(release, tls={"enabled": True}, auth={"enabled": True, "users": users})
    bundle, pods = ctx.work_dir / "bundle.crt", release.pods()
    bundle.write_text(old.certificate.read_text() + new.certificate.read_text())
    login = {
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "app",
        "sasl.password": "secret",
    }
    trust = ("-X", "ssl.truststore.type=PEM", "-X", f"ssl.truststore.location={bundle}")
    options = [part for key, value in login.items() for part in ("-X", f"{key}={value}")]
    expect_in(
        "uthorization failed",
        release.client(
            "topic", "create", "other", "-b", release.bootstrap, *options, *trust, rc=1
        ).err,
    )
    expect_in(
        "ertificate",
        release.client(
            "topic",
            "list",
            "-b",
            f"ottla.{release.domain}:9091",
            "-X",
            "security.protocol=SSL",
            *trust,
            rc=None,
        ).err,
    )
    console = f"https://ottla-console.{release.domain}:9644"
    curl = ("curl", "-s", "--cacert", bundle, "-o", "/dev/null", "-w", "%{http_code}")
    expect_eq(release.run(*curl, f"{console}/api/v1/topics").out, "401")
    token = json.loads(release.run(*curl[:4], f"{console}/api/v1/session").out)["csrf_token"]
    expect_eq(
        release.run(
            *curl,
            "-H",
            f"Origin: {console}",
            "-H",
            f"X-CSRF-Token: {token}",
            "--json",
            '{"username": "app", "password": "secret"}',
            f"{console}/api/v1/login",
        ).out,
        "200",
    )
    with release.load(
        "new certificate authority", GAP_S_MAX, **login, **{"ssl.ca.location": str(bundle)}
    ):
        for serial, (authority, trusted) in enumerate(
            ((old, [old, new]), (new, [old, new]), (new, [new])), 2
        ):
            authority.secret(release, serial, trusted)
            wait_for_serial(release, serial)
        expect_eq(release.pods(), pods)
        replace_pod(release, "ottla-1", lambda: release.kubectl("delete", "pod", "ottla-1"))
    release.deploy()
    release.helm("test", "ottla")


def test_external_certificate(ctx, release):
    """External clients get another certificate than the nodes. A subject in the wrong order is
    found before any node starts.
    """
    private, public = Authority(ctx, "private"), Authority(ctx, "public")
    public.secret(release, 2, [], secret="public")
    private.secret(release, 1, [private], subject=f"/CN=ottla/O={release.namespace}")
    release.secret("admin", {"password": "secret"})
    host = f"ottla-external-{{id}}.{release.domain}"
    release.values |= {
        "tls": {"enabled": True},
        "auth": {
            "enabled": True,
            "users": [{"name": "admin", "passwordSecret": {"name": "admin"}, "superUser": True}],
        },
        "external": {"type": "LoadBalancer", "host": host, "tlsSecretName": "public"},
    }
    expect_in(f"as User:O={release.namespace},CN=ottla", release.deploy(rc=1).err)
    private.secret(release, 1, [private])
    # Helm would wait for the addresses of the load balancers.
    release.upgrade()
    release.wait_until_ready()
    settings = (
        "security.protocol=SASL_SSL",
        "sasl.mechanism=SCRAM-SHA-512",
        "sasl.username=admin",
        "sasl.password=secret",
        "ssl.truststore.type=PEM",
        f"ssl.truststore.location={public.certificate}",
    )
    release.client(
        "cluster",
        "health",
        "--wait",
        "30s",
        "-b",
        f"{host.format(id='bootstrap')}:9094",
        *(f"--set={setting}" for setting in settings),
    )


def test_external_access_and_racks(release):
    """A client uses only the node ports. The brokers have the zone of their Kubernetes node, and
    run with the user ids of OpenShift.
    """
    ids = {"runAsUser": 1000680000, "runAsGroup": 0, "fsGroup": 1000680000}
    install(
        release,
        external={"type": "NodePort"},
        rack={"enabled": True},
        podSecurityContext=ids,
        networkPolicy={"enabled": True},
        hooks={
            "podLabels": {"sidecar.istio.io/inject": "false"},
            "resources": {"limits": {"memory": "128Mi"}},
        },
        console={"ingress": {"host": "console.example.com"}},
    )
    info = release.client("cluster", "brokers", "-b", f"{NODE_IP}:30092").out
    for broker in range(3):
        expect(re.search(rf"{NODE_IP}\W+{30093 + broker}.*zone-a", info), info)
    with release.load("node ports", GAP_S_MAX, **{"bootstrap.servers": f"{NODE_IP}:30092"}):
        replace_pod(release, "ottla-1", lambda: release.kubectl("delete", "pod", "ottla-1"))
    expect_eq(
        release.http(
            f"ottla-console.{release.domain}", 9644, "/", "-H", "Host: console.example.com"
        )[0],
        200,
    )


def test_secret_provider(release):
    """Strimzi's providers read a Secret and a ConfigMap with the service account. Without the
    permission, the pod's status has the reason.
    """
    release.secret("settings", {"rack": "from-secret"})
    # The chart mounts the service account token only if `rack` is enabled.
    release.deploy(brokers=1, rack={"enabled": True})
    release.kubectl("create", "configmap", "settings", "--from-literal=rack=from-map")
    rack = f"${{s:{release.namespace}/settings:r*}}-${{m:settings:rack}}"
    variables = {
        "KAFKA_CONFIG_PROVIDERS": "s,m",
        "KAFKA_CONFIG_PROVIDERS_S_CLASS": "io.strimzi.kafka.KubernetesSecretConfigProvider",
        "KAFKA_CONFIG_PROVIDERS_M_CLASS": "io.strimzi.kafka.KubernetesConfigMapConfigProvider",
        # The chart sets the rack in this variable, which overrides KAFKA_BROKER_RACK.
        "OTTLA_PROPERTIES": f"broker.rack={rack}",
    }
    release.kubectl(
        "set", "env", "statefulset/ottla", *(f"{name}={value}" for name, value in variables.items())
    )
    eventually(
        lambda: "403 Forbidden" in json.dumps(release.get("pod", "ottla-0")["status"]),
        "the status has the error",
        60,
        interval_s=1,
    )
    release.kubectl("create", "role", "read", "--verb", "get", "--resource", "secrets,configmaps")
    release.kubectl(
        "create",
        "rolebinding",
        "read",
        "--role",
        "read",
        "--serviceaccount",
        f"{release.namespace}:ottla",
    )
    release.wait_until_ready()
    eventually(
        lambda: "from-secret-from-map" in release.ottla("cluster", "brokers"),
        "the broker has the rack",
        interval_s=1,
    )
