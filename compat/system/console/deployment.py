"""The deployment that the checks of the console share.

    Chromium -> nginx (TLS, path prefix) -> console of broker 2
        -> Kafka Connect, Apicurio Registry, OpenID provider
    Chromium -> console of broker 1 (its own TLS, client certificates)

Broker 1 is also the controller, and broker 4 is Apache Kafka. Topics have three replicas, so no
broker has all partitions. Applications use SASL_SSL and need ACLs. The checks prepare and verify
data through the listener PLAINTEXT, as a super user.
"""

import os
import socket
import subprocess
from contextlib import contextmanager
from pathlib import Path

from compat.comparisons.connect.workers import Connect
from compat.lib import toolchains
from compat.lib.beside import Beside
from compat.lib.cluster.base import COMBINED
from compat.lib.cluster.inter_node import DOMAIN, SCRAM
from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import eventually
from compat.lib.ports import free_ports
from compat.system.console.shop import PASSWORD, POISON_OFFSET, payload

HERE = Path(__file__).parent
PREFIX = "/tools/kafka/"
EVERYTHING = ("all", "topic:*", "group:*", "transactional-id:*", "cluster")
# Arguments of `ottla acl allow`, by user.
USERS = {
    "admin": EVERYTHING,
    "connect": EVERYTHING,
    "alice": ("read", "topic:orders"),
    "checkout": ("write", "topic:*"),
    "billing": ("read", "topic:*", "group:*"),
}
# Arguments of `ottla topic create`, by topic.
TOPICS = {
    "orders": ("--partitions", 8),
    "orders-avro": ("--partitions", 8),
    "carts": ("--partitions", 4, "-c", "max.message.bytes=2000"),
    "hostile": ("--partitions", 1),
    # Each broker has the only replica of one partition.
    "cache": ("--partitions", 4, "--replicas", 1),
}
# Replicas of each partition, with the leader first. Only Ottla's coordinators can recognize a stuck
# group, so the placement is fixed: `billing` belongs to partition 1 of __consumer_offsets, and
# `shipping` to partition 2.
OFFSETS_REPLICAS = "3:1:4,1:3:4,4:1:3,3:1:4"
PAYMENTS_REPLICAS = "4:1:3"
NGINX = """
daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
http {{
    access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; \
uwsgi_temp_path .; scgi_temp_path .;
    server {{
        listen 127.0.0.1:{port} ssl; ssl_certificate {key_store}; ssl_certificate_key {key_store};
        location {prefix} {{
            proxy_pass http://127.0.0.1:{console_port}/;
            proxy_http_version 1.1;
            proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
            proxy_set_header X-Forwarded-Host $http_host;
            proxy_set_header X-Forwarded-Proto $scheme;
        }}
    }}
}}
"""


class Program(Beside):
    """A program that runs until `ctx` is closed. With `port`, the constructor waits until it
    listens.
    """

    def __init__(self, ctx, name, command, port=None, env=None):
        self.log_path = ctx.work_dir / f"{ctx.unique(name)}.log"
        with open(self.log_path, "wb") as log:
            self.process = subprocess.Popen(
                [*map(str, command)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={**os.environ, **(env or {})},
            )
        ctx.processes.append(self)
        if port:
            eventually(
                lambda: self._listens(port), f"{name} listens; see {self.log_path}", timeout_s=30
            )

    def _listens(self, port):
        assert self.process.poll() is None, self.log_path.read_text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0


class ShopCluster(MixedCluster):
    """Each broker also has the listener CLIENTS, with SASL_SSL, and CERTIFIED, with client
    certificates.
    """

    def security(self):
        base = super().security()
        return {
            **base,
            "listener.security.protocol.map": (
                f"{base['listener.security.protocol.map']},CLIENTS:SASL_SSL,CERTIFIED:SSL"
            ),
            "listener.name.clients.sasl.enabled.mechanisms": "SCRAM-SHA-512",
            "listener.name.clients.scram-sha-512.sasl.jaas.config": f"{SCRAM};",
            "listener.name.certified.ssl.client.auth": "requested",
            "ssl.principal.mapping.rules": "RULE:^CN=(.*)$/$1/",
            "delegation.token.secret.key": PASSWORD,
            "default.replication.factor": 3,
            "offsets.topic.replication.factor": 3,
            "auto.create.topics.enable": "false",
            # A busy machine must not fence a broker.
            "broker.session.timeout.ms": 18000,
        }

    def prepare(self, node):
        super().prepare(node)
        clients_port, certified_port = free_ports(2)
        # The address to which the applications connect.
        node.clients = f"localhost:{clients_port}"

        listeners = [
            f"PLAINTEXT://{node.bootstrap}",
            f"INTERNAL://{node.internal}",
            f"CLIENTS://{node.clients}",
            f"CERTIFIED://localhost:{certified_port}",
        ]
        if node.is_controller:
            listeners.append(f"CONTROLLER://{node.controller}")
        node.overrides["listeners"] = ",".join(listeners)

        if node.kind == "ottla":
            node.overrides["ottla.client.telemetry.enable"] = "true"


class Deployment:
    """Starts all programs of the deployment, and the applications of a shop that use it."""

    def __init__(self, ctx):
        self.ctx = ctx
        proxy_port, self.console_port, tls_port, provider_port, registry_port = free_ports(5)
        self.url = f"https://console.{DOMAIN}:{proxy_port}{PREFIX}"
        self.certificate_url = f"https://localhost:{tls_port}/"
        self.provider_url = f"http://localhost:{provider_port}"
        self.registry_url = f"http://127.0.0.1:{registry_port}/apis/ccompat/v6"

        self.registry = self._start_registry(registry_port)

        # The console of broker 2 needs the address of the Connect worker, and the worker needs a
        # cluster, so the other brokers start first.
        self.cluster = self._start_first_broker(tls_port)
        self.authority = self.cluster.authority
        self.brokers = {
            1: self.cluster.brokers[0],
            3: self.cluster.broker("ottla", 3),
            4: self.cluster.broker("kafka", 4),
        }
        self.cluster.wait_for_broker_count(3)

        self.place_topic(
            "__consumer_offsets", OFFSETS_REPLICAS, "--config", "cleanup.policy=compact"
        )
        for user, permissions in USERS.items():
            self.add_user(user, *permissions)

        self.connect = self._start_connect()
        self.brokers[2] = self.cluster.broker("ottla", 2, settings=self._console_settings())
        self.cluster.wait_for_broker_count(4)

        self._start_proxy(proxy_port)
        self._start_openid_provider(provider_port)
        self._start_shop()

    def ottla(self, *arguments, input=None, rc=0):
        """Runs a command of `ottla` as a super user."""
        return self.ctx.sh(
            os.environ["OTTLA_BIN"],
            *arguments,
            input=input,
            rc=rc,
            env={"OTTLA_BROKERS": self.brokers[1].bootstrap},
        )

    def new_topic(self, prefix, *options):
        topic = self.ctx.unique(prefix)
        self.ottla("topic", "create", topic, *options)
        return topic

    def place_topic(self, topic, replicas, *options):
        """Creates a topic on the brokers that `replicas` names, in the syntax of
        --replica-assignment.
        """
        self.ctx.tool(
            "kafka-topics",
            "--create",
            "--topic",
            topic,
            "--replica-assignment",
            replicas,
            *options,
            broker=self.brokers[1],
        )
        return topic

    def values(self, topic):
        return self.ottla("consume", topic, "-e").lines

    @contextmanager
    def sink(self, name, file, topic, **settings):
        """Runs a connector that writes the topic to a file."""
        self.connect.sink(name, file, [topic], consumers={}, **settings)
        try:
            yield
        finally:
            self.connect.rest("DELETE", f"/connectors/{name}")

    def wait_for_failed_task(self, connector):
        def has_failed():
            tasks = self.connect.status(connector)["tasks"]
            return [task["state"] for task in tasks] == ["FAILED"]

        eventually(has_failed, f"the task of {connector} has failed", timeout_s=40)

    def add_user(self, name, *permissions):
        self.ottla("user", "create", name, input=PASSWORD)
        if permissions:
            self.ottla("acl", "allow", name, *permissions)

    def application(self, user, client_id, *arguments):
        """Returns the command for applications.py."""
        return [
            *toolchains.python_module("compat.system.console.applications"),
            self.brokers[1].clients,
            self.authority.trust_store,
            user,
            client_id,
            *arguments,
        ]

    def java_login(self, user):
        """Returns the settings with which a Java client logs in."""
        return {
            "security.protocol": "SASL_SSL",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": self.authority.trust_store,
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.jaas.config": f'{SCRAM} username="{user}" password="{PASSWORD}";',
        }

    def _start_registry(self, port):
        command = toolchains.apicurio("quarkus.http.host=127.0.0.1", f"quarkus.http.port={port}")
        return Program(self.ctx, "apicurio", command, port)

    def _start_first_broker(self, console_tls_port):
        """Returns a cluster of broker 1, whose console serves TLS itself."""
        settings = {
            "ottla.console.listeners": f"127.0.0.1:{console_tls_port}",
            "ottla.console.tls.listener": "CERTIFIED",
        }
        return ShopCluster(self.ctx, kind="ottla", role=COMBINED, settings=settings)

    def _start_openid_provider(self, port):
        callback_url = f"{self.url}api/v1/login/callback"
        command = ["node", HERE / "provider.js", port, "console", PASSWORD, callback_url]
        Program(self.ctx, "provider", command, port, env={"NODE_PATH": str(node_modules())})

    def _start_connect(self):
        # The worker and each kind of its clients have their own security settings.
        login = {
            prefix + key: value
            for prefix in ("", "admin.", "producer.", "consumer.")
            for key, value in self.java_login("connect").items()
        }
        replicas = {
            f"{kind}.storage.replication.factor": 3 for kind in ("config", "offset", "status")
        }
        intervals = {
            "session.timeout.ms": 30000,
            "heartbeat.interval.ms": 3000,
            "offset.flush.interval.ms": 5000,
            "consumer.metadata.max.age.ms": 30000,
        }
        settings = {"bootstrap.servers": self.brokers[1].clients, **login, **replicas, **intervals}
        return Connect(self.ctx, 1, self.brokers[1], **settings)

    def _console_settings(self):
        settings = {
            "listeners": f"127.0.0.1:{self.console_port}",
            "url": self.url,
            "trusted.proxies": "127.0.0.1",
            "oidc.issuer.url": self.provider_url,
            "oidc.client.id": "console",
            "oidc.client.secret": PASSWORD,
            "schema.registry.url": self.registry_url,
            "connect.shop.url": f"http://{self.connect.workers[0].id}",
            "connect.shop.edit": "true",
        }
        return {f"ottla.console.{key}": value for key, value in settings.items()}

    def _start_proxy(self, port):
        directory = self.ctx.work_dir / "nginx"
        directory.mkdir()
        (directory / "nginx.conf").write_text(
            NGINX.format(
                port=port,
                key_store=self.authority.key_store,
                prefix=PREFIX,
                console_port=self.console_port,
            )
        )
        Program(
            self.ctx,
            "nginx",
            [*toolchains.nginx(), "-p", directory, "-c", "nginx.conf", "-e", "stderr"],
            port,
        )

    def _start_shop(self):
        for topic, options in TOPICS.items():
            self.ottla("topic", "create", topic, *options)
        self.place_topic("payments", PAYMENTS_REPLICAS)

        # One application writes the history of the shop, and another one keeps adding orders.
        self.ctx.sh(*self.application("checkout", "import", "fill", self.registry_url), timeout=300)
        web_shop = self.application("checkout", "web-shop", "sell", self.registry_url)
        Program(self.ctx, "checkout", web_shop)

        self._start_stuck_consumer("invoicing", "billing", "payments", POISON_OFFSET)
        self._start_stuck_consumer("labels", "shipping", "payments", POISON_OFFSET)
        # The client id and the group id of this consumer contain HTML.
        self._start_stuck_consumer(payload("client"), payload("group"), "hostile", offset=1)

        self.connect.sink(
            "archive",
            self.ctx.work_dir / "archive.txt",
            ["carts"],
            consumers={},
            **{"archive.password": PASSWORD},
        )
        self.connect.wait_for("archive")

    def _start_stuck_consumer(self, client_id, group, topic, offset):
        user = "billing"
        Program(self.ctx, user, self.application(user, client_id, "stall", group, topic, offset))


def node_modules():
    return toolchains.node_modules("console-node", HERE)
