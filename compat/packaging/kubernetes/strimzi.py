"""The objects that Strimzi 1.2 creates for a cluster `c`. The operator itself is in no package
registry.
"""

import json
import shutil
from pathlib import Path

from compat.lib import build, toolchains
from compat.lib.harness import eventually
from compat.packaging.kubernetes.kubernetes import HERE, STRIMZI_IMAGE

METRICS_CONFIG = {
    "rules": [
        {
            "pattern": "<>(current-state): (.+)",
            "name": "own_state",
            "value": 1,
            "labels": {"$1": "$2"},
        },
        {"pattern": "type=raft-(channel)?-?metrics><>(.+):", "name": "own_raft$1metrics_$2"},
    ]
}
CLUSTER_ID, METADATA_VERSION = "-Gs4gNwrQNCQxbCw9sKi-w", "4.3-IV0"
CONFIG_DIR, COMBINED = "/opt/kafka/custom-config", "broker,controller"


class Cluster:
    """`roles` has the roles of the nodes 0, 1, ... Each has two volumes."""

    def __init__(self, ctx, namespace, roles):
        self.ctx, self.namespace, self.roles, self.settings, self.env = (
            ctx,
            namespace,
            roles,
            {},
            {},
        )
        self.domain = f"c-kafka-brokers.{namespace.namespace}.svc"
        namespace.kubectl(
            "label", "namespace", namespace.namespace, "pod-security.kubernetes.io/enforce-"
        )
        ctx.sh(
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-subj",
            "/O=io.strimzi/CN=cluster-ca",
            "-keyout",
            "ca.key",
            "-out",
            "ca.crt",
        )
        self.ca, self.operator = ctx.work_dir / "ca.crt", ctx.work_dir / "operator.pem"
        self.operator.write_text("".join(self.certificate("cluster-operator")))
        namespace.secret("c-trustbundle", {"cluster-ca.crt": self.ca.read_text()})
        namespace.kubectl(
            "create",
            "role",
            "c-kafka",
            "--verb=get",
            "--resource=secrets",
            "--resource-name=c-trustbundle",
            *(f"--resource-name=c-pool-{node}" for node in range(len(roles))),
        )
        namespace.kubectl("create", "serviceaccount", "c-kafka")
        namespace.kubectl(
            "create",
            "rolebinding",
            "c-kafka",
            "--role=c-kafka",
            f"--serviceaccount={namespace.namespace}:c-kafka",
        )
        self.create(
            "Service",
            "c-kafka-brokers",
            spec={
                "clusterIP": "None",
                "publishNotReadyAddresses": True,
                "selector": {"cluster": "c"},
                "ports": [{"port": 9090}],
            },
        )
        for node in range(len(roles)):
            namespace.secret(
                f"c-pool-{node}",
                dict(
                    zip(
                        (f"c-pool-{node}.key", f"c-pool-{node}.crt"),
                        self.certificate("c-kafka"),
                        strict=True,
                    )
                ),
            )
            for volume in range(2):
                self.create(
                    "PersistentVolumeClaim",
                    f"data-{volume}-{node}",
                    spec={
                        "accessModes": ["ReadWriteOnce"],
                        "resources": {"requests": {"storage": "1Gi"}},
                    },
                )
        self.client = ctx.work_dir / "client.properties"
        self.client.write_text(
            f"security.protocol=SSL\nssl.keystore.type=PEM\nssl.keystore.location={self.operator}\n"
            f"ssl.truststore.type=PEM\nssl.truststore.location={self.ca}\n"
        )

    def certificate(self, name):
        """Returns a key and its chain."""
        self.ctx.sh(
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-subj",
            f"/O=io.strimzi/CN={name}",
            "-keyout",
            "new.key",
            "-out",
            "new.crt",
            "-CA",
            "ca.crt",
            "-CAkey",
            "ca.key",
            "-addext",
            f"subjectAltName=DNS:*.{self.domain},DNS:*.{self.domain}.cluster.local",
            "-addext",
            "basicConstraints=CA:FALSE",
        )
        return (self.ctx.work_dir / "new.key").read_text(), (
            self.ctx.work_dir / "new.crt"
        ).read_text() + self.ca.read_text()

    def create(self, kind, name, **fields):
        self.namespace.apply(
            {
                "apiVersion": "v1",
                "kind": kind,
                "metadata": {"name": name, "labels": {"cluster": "c"}},
                **fields,
            }
        )

    def host(self, node):
        return f"c-pool-{node}.{self.domain}"

    def config(self, node):
        roles, pod, secrets = (
            self.roles[node],
            f"c-pool-{node}",
            f"${{strimzisecrets:{self.namespace.namespace}",
        )
        ports = {"CONTROLPLANE-9090": 9090} if "controller" in roles else {}
        ports |= {"REPLICATION-9091": 9091, "PLAIN-9092": 9092} if "broker" in roles else {}
        config = {
            "node.id": node,
            "process.roles": roles,
            "controller.listener.names": "CONTROLPLANE-9090",
            "controller.quorum.voters": ",".join(
                f"{voter}@{self.host(voter)}:9090"
                for voter, found in enumerate(self.roles)
                if "controller" in found
            ),
            "metadata.log.dir": f"/var/lib/kafka/data-0/kafka-log{node}",
            "log.dirs": ",".join(
                f"/var/lib/kafka/data-{volume}/kafka-log{node}" for volume in range(2)
            ),
            "listener.security.protocol.map": (
                "CONTROLPLANE-9090:SSL,REPLICATION-9091:SSL,PLAIN-9092:SASL_PLAINTEXT"
            ),
            "listeners": ",".join(f"{name}://0.0.0.0:{port}" for name, port in ports.items()),
            "advertised.listeners": ",".join(
                f"{name}://{self.host(node)}:{port}" for name, port in ports.items()
            ),
            "inter.broker.listener.name": "REPLICATION-9091",
            "sasl.enabled.mechanisms": "",
            "listener.name.plain-9092.sasl.enabled.mechanisms": "SCRAM-SHA-512",
            "listener.name.plain-9092.scram-sha-512.sasl.jaas.config": (
                "org.apache.kafka.common.security.scram.ScramLoginModule required;"
            ),
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:CN=c-kafka,O=io.strimzi;User:CN=cluster-operator,O=io.strimzi",
            "config.providers": "strimzienv,strimzisecrets",
            "config.providers.strimzienv.class": (
                "org.apache.kafka.common.config.provider.EnvVarConfigProvider"
            ),
            "config.providers.strimzienv.param.allowlist.pattern": ".*",
            "config.providers.strimzisecrets.class": (
                "io.strimzi.kafka.KubernetesSecretConfigProvider"
            ),
        }
        for listener in ("controlplane-9090", "replication-9091"):
            tls = {
                "keystore.certificate.chain": f"{secrets}/{pod}:{pod}.crt}}",
                "keystore.key": f"{secrets}/{pod}:{pod}.key}}",
                "keystore.type": "PEM",
                "truststore.certificates": f"{secrets}/c-trustbundle:cluster-ca.crt}}",
                "truststore.type": "PEM",
                "client.auth": "required",
            }
            config |= {f"listener.name.{listener}.ssl.{key}": value for key, value in tls.items()}
        return config | self.settings

    def write_config_map(self, node, level="INFO"):
        text = "".join(f"{key}={value}\n" for key, value in self.config(node).items())
        loggers = (
            "rootLogger.level = INFO\nlogger.requests.name ="
            f" kafka.request.logger\nlogger.requests.level = {level}\n"
        )
        self.create(
            "ConfigMap",
            f"c-pool-{node}",
            data={
                "server.config": text,
                "cluster.id": CLUSTER_ID,
                "metadata.version": METADATA_VERSION,
                "log4j2.properties": loggers,
                "metrics-config.json": json.dumps(METRICS_CONFIG),
            },
        )

    def launch(self, node, is_kafka=False):
        """Replaces the pod of a node."""
        name = f"c-pool-{node}"
        self.namespace.kubectl("delete", "pod", name, "--ignore-not-found")
        self.write_config_map(node)
        volumes = {
            CONFIG_DIR: {"configMap": {"name": name}},
            "/tmp": {"emptyDir": {"medium": "Memory", "sizeLimit": "5Mi"}},
        }
        volumes |= {
            f"/var/lib/kafka/data-{volume}": {
                "persistentVolumeClaim": {"claimName": f"data-{volume}-{node}"}
            }
            for volume in range(2)
        }
        container = {
            "image": STRIMZI_IMAGE,
            "args": ["/opt/kafka/kafka_run.sh"],
            **{
                f"{probe}Probe": {
                    "exec": {"command": [f"/opt/kafka/kafka_{probe}.sh"]},
                    "periodSeconds": 2,
                    "timeoutSeconds": 5,
                }
                for probe in ("liveness", "readiness")
            },
        }
        if is_kafka:
            container, host_paths = _kafka_container()
            volumes |= {str(path): {"hostPath": {"path": str(path)}} for path in host_paths}
        env = [
            {"name": key, "value": value}
            for key, value in {
                "KAFKA_CLUSTER_NAME": "c",
                "KAFKA_HEAP_OPTS": "-Xms128M",
                **self.env,
            }.items()
        ]
        mounts = [{"name": f"v{number}", "mountPath": path} for number, path in enumerate(volumes)]
        self.create(
            "Pod",
            name,
            spec={
                "hostname": name,
                "subdomain": "c-kafka-brokers",
                "serviceAccountName": "c-kafka",
                "securityContext": {"runAsUser": 1001, "fsGroup": 0},
                "containers": [
                    {
                        "name": "kafka",
                        "imagePullPolicy": "Never",
                        "env": env,
                        "volumeMounts": mounts,
                        **container,
                    }
                ],
                "volumes": [
                    {"name": f"v{number}", **volume}
                    for number, volume in enumerate(volumes.values())
                ],
            },
        )

    def start(self, is_kafka=False):
        for node in range(len(self.roles)):
            self.launch(node, is_kafka)
        self.wait_until_healthy()

    def wait_until_healthy(self):
        self.namespace.kubectl(
            "wait", "pods", "--all", "--for=condition=Ready", "--timeout=5m", timeout=300
        )
        eventually(
            lambda: self.ottla("cluster", "health", rc=None).rc == 0,
            "the cluster is healthy",
            180,
            interval_s=2,
        )

    def brokers(self, port):
        return ",".join(
            f"{self.host(node)}:{port}"
            for node, roles in enumerate(self.roles)
            if "broker" in roles
        )

    def ottla(self, *arguments, **options):
        return self.namespace.client(
            *arguments, "-b", self.brokers(9091), "--config", self.client, **options
        )

    def agent(self, node, has_certificate=True):
        certificate = ("--cert", self.operator) if has_certificate else ()
        return self.namespace.run(
            "curl",
            "-s",
            "--cacert",
            self.ca,
            *certificate,
            f"https://{self.host(node)}.cluster.local:8443/v1/broker-state/",
            rc=None,
        ).out


def _kafka_container():
    """Returns a container that runs Apache Kafka 4.3 with the Java of this machine, and the
    directories that it needs.
    """
    java, jars = (
        Path(shutil.which("java")).resolve(),
        [
            toolchains.older_kafka("4.3"),
            build.maven_jars("strimzi-provider", HERE / "provider.pom.xml"),
        ],
    )
    run = (
        f"{java} -Xmx256m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp"
        f" '{':'.join(f'{path}/*' for path in jars)}'"
    )
    script = (
        f"{run} kafka.tools.StorageTool format -t={CLUSTER_ID} -r={METADATA_VERSION}"
        f" -c={CONFIG_DIR}/server.config -g && rm -f"
        f" /var/lib/kafka/*/*/__cluster_metadata-0/quorum-state && exec {run} kafka.Kafka"
        f" {CONFIG_DIR}/server.config"
    )
    container = {
        "image": "localhost/busybox:test",
        "args": ["sh", "-c", script],
        "readinessProbe": {"tcpSocket": {"port": 9092}, "periodSeconds": 2},
    }
    return container, ["/usr", "/lib", "/lib64", *Path("/etc").glob("java-*"), *jars]
