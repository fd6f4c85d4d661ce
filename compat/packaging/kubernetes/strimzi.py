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
CLUSTER_ID = "-Gs4gNwrQNCQxbCw9sKi-w"
METADATA_VERSION = "4.3-IV0"
CONFIG_DIR = "/opt/kafka/custom-config"
COMBINED = "broker,controller"
VOLUMES_PER_NODE = 2


class Cluster:
    """The secrets, volumes and pods of a cluster. `roles` has the roles of the nodes 0, 1, ...

    `namespace` is a kubernetes.Release, which runs commands in a Kubernetes namespace.
    """

    def __init__(self, ctx, namespace, roles):
        self.ctx = ctx
        self.namespace = namespace
        self.namespace_name = namespace.namespace
        self.roles = roles
        self.domain = f"c-kafka-brokers.{self.namespace_name}.svc"
        # Additional settings and environment variables for the pods that are launched from now on.
        self.settings = {}
        self.env = {}

        # The trailing dash removes the label, which would only admit restricted pods.
        namespace.kubectl(
            "label", "namespace", self.namespace_name, "pod-security.kubernetes.io/enforce-"
        )

        self.ca = ctx.work_dir / "ca.crt"
        self._create_authority()
        self.operator = ctx.work_dir / "operator.pem"
        key, chain = self.certificate("cluster-operator")
        self.operator.write_text(key + chain)
        namespace.secret("c-trustbundle", {"cluster-ca.crt": self.ca.read_text()})

        self._create_service_account()
        self._create_headless_service()
        for node in range(len(roles)):
            self._create_secret_and_volumes(node)

        # The settings of a client that authenticates as the operator.
        self.client = ctx.work_dir / "client.properties"
        self.client.write_text(
            f"security.protocol=SSL\nssl.keystore.type=PEM\nssl.keystore.location={self.operator}\n"
            f"ssl.truststore.type=PEM\nssl.truststore.location={self.ca}\n"
        )

    def _create_authority(self):
        self.ctx.sh(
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

    def _create_service_account(self):
        """Creates the account of the pods, with which they read their certificates from secrets."""
        self.namespace.kubectl(
            "create",
            "role",
            "c-kafka",
            "--verb=get",
            "--resource=secrets",
            "--resource-name=c-trustbundle",
            *(f"--resource-name=c-pool-{node}" for node in range(len(self.roles))),
        )
        self.namespace.kubectl("create", "serviceaccount", "c-kafka")
        self.namespace.kubectl(
            "create",
            "rolebinding",
            "c-kafka",
            "--role=c-kafka",
            f"--serviceaccount={self.namespace_name}:c-kafka",
        )

    def _create_headless_service(self):
        """Creates the service that gives each pod its DNS name."""
        spec = {
            "clusterIP": "None",
            "publishNotReadyAddresses": True,
            "selector": {"cluster": "c"},
            "ports": [{"port": 9090}],
        }
        self.create("Service", "c-kafka-brokers", spec=spec)

    def _create_secret_and_volumes(self, node):
        pod = f"c-pool-{node}"
        key, chain = self.certificate("c-kafka")
        self.namespace.secret(pod, {f"{pod}.key": key, f"{pod}.crt": chain})

        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        for volume in range(VOLUMES_PER_NODE):
            self.create("PersistentVolumeClaim", f"data-{volume}-{node}", spec=claim)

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
        key = (self.ctx.work_dir / "new.key").read_text()
        certificate = (self.ctx.work_dir / "new.crt").read_text()
        return key, certificate + self.ca.read_text()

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
        """Returns the broker settings of a node."""
        roles = self.roles[node]
        ports = {}
        if "controller" in roles:
            ports |= {"CONTROLPLANE-9090": 9090}
        if "broker" in roles:
            ports |= {"REPLICATION-9091": 9091, "PLAIN-9092": 9092}

        voters = [
            f"{voter}@{self.host(voter)}:9090"
            for voter, voter_roles in enumerate(self.roles)
            if "controller" in voter_roles
        ]
        log_dirs = [
            f"/var/lib/kafka/data-{volume}/kafka-log{node}" for volume in range(VOLUMES_PER_NODE)
        ]

        config = {
            "node.id": node,
            "process.roles": roles,
            "controller.listener.names": "CONTROLPLANE-9090",
            "controller.quorum.voters": ",".join(voters),
            "metadata.log.dir": log_dirs[0],
            "log.dirs": ",".join(log_dirs),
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
        return config | self._tls_config(node) | self.settings

    def _tls_config(self, node):
        def from_secret(secret, entry):
            """Returns a reference that the config provider `strimzisecrets` resolves."""
            return "${" + f"strimzisecrets:{self.namespace_name}/{secret}:{entry}" + "}"

        pod = f"c-pool-{node}"
        tls = {
            "keystore.certificate.chain": from_secret(pod, f"{pod}.crt"),
            "keystore.key": from_secret(pod, f"{pod}.key"),
            "keystore.type": "PEM",
            "truststore.certificates": from_secret("c-trustbundle", "cluster-ca.crt"),
            "truststore.type": "PEM",
            "client.auth": "required",
        }

        config = {}
        for listener in ("controlplane-9090", "replication-9091"):
            config |= {f"listener.name.{listener}.ssl.{key}": value for key, value in tls.items()}
        return config

    def write_config_map(self, node, level="INFO"):
        text = "".join(f"{key}={value}\n" for key, value in self.config(node).items())
        loggers = (
            "rootLogger.level = INFO\n"
            "logger.requests.name = kafka.request.logger\n"
            f"logger.requests.level = {level}\n"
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
        self.create("Pod", name, spec=self._pod_spec(node, is_kafka))

    def _pod_spec(self, node, is_kafka):
        name = f"c-pool-{node}"
        sources_by_path = {
            CONFIG_DIR: {"configMap": {"name": name}},
            "/tmp": {"emptyDir": {"medium": "Memory", "sizeLimit": "5Mi"}},
        }
        for volume in range(VOLUMES_PER_NODE):
            claim = {"claimName": f"data-{volume}-{node}"}
            sources_by_path[f"/var/lib/kafka/data-{volume}"] = {"persistentVolumeClaim": claim}

        if is_kafka:
            container, host_paths = _kafka_container()
            for path in map(str, host_paths):
                sources_by_path[path] = {"hostPath": {"path": path}}
        else:
            container = _ottla_container()

        volumes = []
        mounts = []
        for number, (path, source) in enumerate(sources_by_path.items()):
            volumes.append({"name": f"v{number}", **source})
            mounts.append({"name": f"v{number}", "mountPath": path})

        variables = {"KAFKA_CLUSTER_NAME": "c", "KAFKA_HEAP_OPTS": "-Xms128M", **self.env}
        container |= {
            "name": "kafka",
            "imagePullPolicy": "Never",
            "env": [{"name": key, "value": value} for key, value in variables.items()],
            "volumeMounts": mounts,
        }
        return {
            "hostname": name,
            "subdomain": "c-kafka-brokers",
            "serviceAccountName": "c-kafka",
            "securityContext": {"runAsUser": 1001, "fsGroup": 0},
            "containers": [container],
            "volumes": volumes,
        }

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
        """Returns the broker state from the endpoint of Strimzi's Kafka agent."""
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


def _ottla_container():
    """Returns a container that runs Ottla through the scripts that Strimzi expects in an image."""

    def probe(script):
        return {"exec": {"command": [script]}, "periodSeconds": 2, "timeoutSeconds": 5}

    return {
        "image": STRIMZI_IMAGE,
        "args": ["/opt/kafka/kafka_run.sh"],
        "livenessProbe": probe("/opt/kafka/kafka_liveness.sh"),
        "readinessProbe": probe("/opt/kafka/kafka_readiness.sh"),
    }


def _kafka_container():
    """Returns a container that runs Apache Kafka 4.3 with the Java of this machine, and the
    directories that it needs.
    """
    java = Path(shutil.which("java")).resolve()
    jars = [
        toolchains.older_kafka("4.3"),
        build.maven_jars("strimzi-provider", HERE / "provider.pom.xml"),
    ]
    class_path = ":".join(f"{directory}/*" for directory in jars)
    jvm = f"{java} -Xmx256m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp '{class_path}'"

    config = f"{CONFIG_DIR}/server.config"
    format_options = f"-t={CLUSTER_ID} -r={METADATA_VERSION} -c={config} -g"
    steps = [
        f"{jvm} kafka.tools.StorageTool format {format_options}",
        "rm -f /var/lib/kafka/*/*/__cluster_metadata-0/quorum-state",
        f"exec {jvm} kafka.Kafka {config}",
    ]
    script = " && ".join(steps)
    container = {
        "image": "localhost/busybox:test",
        "args": ["sh", "-c", script],
        "readinessProbe": {"tcpSocket": {"port": 9092}, "periodSeconds": 2},
    }
    return container, ["/usr", "/lib", "/lib64", *Path("/etc").glob("java-*"), *jars]
