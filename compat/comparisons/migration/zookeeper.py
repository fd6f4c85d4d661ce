"""Clusters of older releases with ZooKeeper. All have a chroot, an authorizer, SASL between the
brokers, and two log directories.
"""

import os
import re
import subprocess
from pathlib import Path

from compat.lib.beside import Beside
from compat.lib.build import java_classes
from compat.lib.cluster.broker import Broker, serves
from compat.lib.cluster.inter_node import PLAIN, SCRAM, Authority
from compat.lib.harness import eventually
from compat.lib.jvm import java_command
from compat.lib.kdc import Kdc
from compat.lib.ports import free_ports, is_free
from compat.lib.toolchains import older_kafka

DIGEST = "org.apache.zookeeper.server.auth.DigestLoginModule required"
NODE_LOGIN = f'{PLAIN} username="node" password="node-secret" user_node="node-secret"'

# The records that a transaction of Application.java writes to the topics `events` and `moving`.
RECORDS_PER_COMMIT = 20


def write(path, settings):
    """Writes a properties file, and returns its path."""
    path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    return path


def program(name, *arguments, options=()):
    """Returns the command for a class in java/, or of Apache Kafka 3.9."""
    class_path = java_classes("migration", Path(__file__).parent / "java", older_kafka("3.9"))
    return java_command("-Xmx256m", *options, "-cp", class_path, name, *map(str, arguments))


class ZooKeeper(Beside):
    """The ZooKeeper server that comes with a release of Apache Kafka. `security` may contain "tls",
    and "digest" or "kerberos".

    To connect, a broker needs the properties in `settings` and the JVM options in `options`.
    """

    def __init__(self, ctx, release, security=()):
        (self.port,) = free_ports(1)
        self.address = f"localhost:{self.port}"
        self.data_dir = ctx.work_dir / "zookeeper"
        self.log_path = ctx.work_dir / "zookeeper.log"

        self.settings = {"zookeeper.connect": f"{self.address}/kafka/main"}
        self.options = []
        self._zoo_cfg = {
            "dataDir": self.data_dir,
            "admin.enableServer": "false",
            "forceSync": "no",
            "tickTime": 1000,
        }
        if "tls" in security:
            self._enable_tls(ctx)
        else:
            self._zoo_cfg |= {"clientPort": self.port, "clientPortAddress": "127.0.0.1"}
        if "kerberos" in security:
            self._enable_kerberos(ctx)
        elif "digest" in security:
            self._enable_sasl(
                ctx,
                server_login=f'{DIGEST} user_kafka="zk-secret";',
                client_login=f'{DIGEST} username="kafka" password="zk-secret";',
            )

        self.command = java_command(
            "-Xmx256m",
            *self.options,
            "-cp",
            f"{older_kafka(release)}/*",
            "org.apache.zookeeper.server.ZooKeeperServerMain",
            write(ctx.work_dir / "zoo.cfg", self._zoo_cfg),
        )
        ctx.processes.append(self)
        self.start()

    def _enable_tls(self, ctx):
        authority = Authority(ctx.work_dir, "zookeeper")
        self._zoo_cfg |= {
            "secureClientPort": self.port,
            "serverCnxnFactory": "org.apache.zookeeper.server.NettyServerCnxnFactory",
            "ssl.keyStore.location": authority.key_store,
            "ssl.trustStore.location": authority.trust_store,
        }
        self.settings |= {
            "zookeeper.ssl.client.enable": "true",
            "zookeeper.clientCnxnSocket": "org.apache.zookeeper.ClientCnxnSocketNetty",
            "zookeeper.ssl.keystore.location": authority.key_store,
            "zookeeper.ssl.truststore.location": authority.trust_store,
        }

    def _enable_kerberos(self, ctx):
        server, client = "zookeeper/localhost", "kafka"
        kdc = Kdc(ctx)
        kdc.add(server, client)
        self.options.append(kdc.java)
        self._enable_sasl(
            ctx,
            server_login=kdc.login(server, kdc.keytab(server)),
            client_login=kdc.login(client, kdc.keytab(client)),
        )

    def _enable_sasl(self, ctx, server_login, client_login):
        jaas = ctx.work_dir / "jaas.conf"
        jaas.write_text(f"Server {{ {server_login} }};\nClient {{ {client_login} }};\n")
        self.options.append(f"-Djava.security.auth.login.config={jaas}")
        self.settings["zookeeper.set.acl"] = "true"
        self._zoo_cfg["authProvider.1"] = (
            "org.apache.zookeeper.server.auth.SASLAuthenticationProvider"
        )

    def start(self):
        with open(self.log_path, "ab") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)
        eventually(lambda: not is_free(self.port), "ZooKeeper listens", timeout_s=60)


class Node(Broker):
    """A broker that starts with the properties file `config`. At first this is `old_config`, which
    uses ZooKeeper. `new_config` is the path for its KRaft configuration.
    """

    def __init__(self, ctx, release, zookeeper, node_id, settings):
        super().__init__(
            "kafka", ctx.work_dir / f"node-{node_id}", ctx.tools, log_dirs=2, heap="-Xmx256m"
        )
        self.ctx = ctx
        self.id = node_id
        self.jars = older_kafka(release)
        self.internal = f"localhost:{free_ports(1)[0]}"
        self.env = {"KAFKA_OPTS": " ".join(zookeeper.options)}
        self.settings = {
            "broker.id": node_id,
            "log.dirs": ",".join(map(str, self.log_dirs)),
            **zookeeper.settings,
            "zookeeper.session.timeout.ms": 8000,
            "zookeeper.connection.timeout.ms": 60000,
            "listeners": f"PLAINTEXT://{self.bootstrap},INTERNAL://{self.internal}",
            "inter.broker.listener.name": "INTERNAL",
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,INTERNAL:SASL_PLAINTEXT",
            "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256",
            "sasl.mechanism.inter.broker.protocol": "PLAIN",
            "listener.name.internal.plain.sasl.jaas.config": f"{NODE_LOGIN};",
            "listener.name.internal.scram-sha-256.sasl.jaas.config": f"{SCRAM};",
            "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
            "super.users": "User:node;User:ANONYMOUS",
            "password.encoder.secret": "encoder-secret",
            "delegation.token.master.key": "token-secret",
            "offsets.topic.num.partitions": 3,
            "offsets.topic.replication.factor": 2,
            "transaction.state.log.num.partitions": 3,
            "transaction.state.log.replication.factor": 2,
            "transaction.state.log.min.isr": 1,
            "log.cleaner.backoff.ms": 500,
            "log.cleaner.dedupe.buffer.size": 8 << 20,
            **settings,
        }

        self.old_config = write(self.work_dir / "server.properties", self.settings)
        self.config = self.old_config
        self.new_config = self.work_dir / "kraft.properties"
        ctx.register_broker(self)

    @property
    def properties_path(self):
        return self.config

    def zookeeper(self, *arguments, rc=0, env=None):
        """Runs `ottla zookeeper` as on the machine of this node."""
        return self.ctx.sh(
            os.environ["OTTLA_BIN"], "zookeeper", *arguments, rc=rc, env=env or self.env
        )


def start(brokers, controllers=()):
    for node in [*controllers, *brokers]:
        if not node.running():
            node.launch()
    for node in brokers:
        node.wait_until_serving()
    eventually(
        lambda: all(serves(node.port, len(brokers)) for node in brokers),
        "all brokers are registered",
        timeout_s=60,
    )


def wait_in_sync(ctx, node):
    def is_in_sync():
        description = ctx.tool("kafka-topics", "--describe", broker=node).out
        rows = re.findall(r"Leader: (\S+)\s+Replicas: ([\d,]+)\s+Isr: ([\d,]*)", description)
        for leader, replicas, isr in rows:
            if leader == "none" or sorted(replicas.split(",")) != sorted(isr.split(",")):
                return False
        return bool(rows)

    eventually(is_in_sync, "all replicas are in sync", timeout_s=60, interval_s=1)


class Application(Beside):
    """The process of java/Application.java."""

    def __init__(self, ctx, brokers):
        config = write(
            ctx.work_dir / "application.properties",
            {
                "bootstrap.servers": ",".join(node.internal for node in brokers),
                "security.protocol": "SASL_PLAINTEXT",
                "sasl.mechanism": "PLAIN",
                "sasl.jaas.config": f"{NODE_LOGIN};",
                "transactional.id": "application",
                "transaction.timeout.ms": 900_000,
                "isolation.level": "read_committed",
                "compression.type": "lz4",
            },
        )
        with open(ctx.work_dir / "application.log", "wb") as log:
            self.process = subprocess.Popen(
                program("Application", config),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )
        ctx.processes.append(self)
        self.commits = 0
        self.run("create")

    def run(self, *commands):
        """Executes the commands, and returns their output. That of each ends with "done"."""
        lines = []
        for command in commands:
            print(command, file=self.process.stdin, flush=True)
            for line in iter(self.process.stdout.readline, "done\n"):
                assert line, "\n".join([f"{command} has failed", *lines])
                lines.append(line.strip())
        self.commits += commands.count("commit")
        return lines

    def read(self):
        """Returns the records and offsets once each committed transaction is visible."""

        def read_if_complete():
            lines = self.run("read")
            records = [line for line in lines if line.startswith(("events ", "moving "))]
            if len(records) != RECORDS_PER_COMMIT * self.commits:
                return None
            # The other topic and the offsets may get their transaction markers later.
            is_stable = lines == self.run("read")
            return lines if is_stable else None

        return eventually(
            read_if_complete, "exactly the committed records are visible", timeout_s=30
        )
