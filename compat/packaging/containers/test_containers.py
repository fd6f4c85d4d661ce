"""Builds the container images, and runs them with Docker, Docker Compose and Testcontainers
(docs/operating/containers.md).

All checks are in one module, so that they run one after another and share a Docker daemon.
"""

import os
import time

import pytest

from compat.comparisons.migration.zookeeper import ZooKeeper, write
from compat.lib.cluster.inter_node import PLAIN, SCRAM, Authority
from compat.lib.harness import eventually, expect, expect_eq, expect_in, expect_match, expect_not_in
from compat.lib.paths import ROOT
from compat.lib.ports import free_ports
from compat.packaging.containers import docker, programs
from compat.packaging.containers.docker import (
    SCRATCH,
    TOOLS,
    TOOLS_VERSIONED,
    logs,
    variables,
    volume,
)

pytestmark = [pytest.mark.containers, pytest.mark.ottla]

READY = "Kafka Server started"
CLUSTER_ID, OTHER_CLUSTER_ID = "b3R0bGEtY29tcGF0LTAwMQ", "b3R0bGEtY29tcGF0LTAwMg"
NODE = {
    "NODE_ID": 1,
    "PROCESS_ROLES": "broker,controller",
    "LISTENERS": "PLAINTEXT://:9092,CONTROLLER://:9093",
    "ADVERTISED_LISTENERS": "PLAINTEXT://localhost:9092",
    "CONTROLLER_LISTENER_NAMES": "CONTROLLER",
    "CONTROLLER_QUORUM_VOTERS": "1@localhost:9093",
}
APACHE = {
    f"KAFKA_{name}": value
    for name, value in {
        **NODE,
        "OFFSETS_TOPIC_REPLICATION_FACTOR": 1,
        "HEAP_OPTS": "-Xmx1g",
    }.items()
}
BITNAMI = {
    f"KAFKA_CFG_{name}": value for name, value in NODE.items() if name != "CONTROLLER_QUORUM_VOTERS"
}
SERVER = ("--bootstrap-server", "localhost:9092")


@pytest.fixture(scope="module")
def images(module_ctx):
    docker.prepare(module_ctx)


@pytest.fixture(autouse=True)
def containers(ctx, images):
    yield
    docker.remove_containers(ctx)


@pytest.mark.timeout(1800)
def test_scratch(ctx):
    """The image without a shell serves the host, is healthy, and keeps its data. Mounted
    certificates do not move the data.
    """
    data, started = volume(ctx), time.monotonic()
    container = start(
        ctx,
        "-v",
        f"{data}:/data",
        "-v",
        f"{volume(ctx)}:/bitnami/kafka/config/certs",
        SCRATCH,
        ready="is ready",
    )
    inside(ctx, container, "/ottla", "produce", "--create", "first", "kept")
    assert inside(ctx, container, "/ottla", "consume", "first", "--exit").lines == ["kept"], (
        "records"
    )
    report("docker run", time.monotonic() - started)
    assert inspect(ctx, container, ".Config.User") == "65532:65532", "user"
    eventually(
        lambda: inspect(ctx, container, ".State.Health.Status") == "healthy",
        "the container is healthy",
    )
    stop(ctx, container)
    (port,) = free_ports(1)
    advertised = f"--env=KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:{port}"
    start(
        ctx,
        "-v",
        f"{data}:/data",
        "-p",
        f"127.0.0.1:{port}:9092",
        advertised,
        SCRATCH,
        "--override=num.partitions=3",
        ready="is ready",
    )
    assert ottla(ctx, port, "consume", "first", "--exit").lines == ["kept"], (
        "records in a new container"
    )


@pytest.mark.timeout(1800)
def test_buildkit(ctx):
    """Both images build with BuildKit."""
    tags = ("ottla-compat:buildkit", "ottla-compat:buildkit-tools")
    docker.build(ctx, *tags, client=docker.buildkit_client(), buildkit=True)
    for tag, ready in zip(tags, ("is ready", READY), strict=False):
        name = ctx.unique("ottla-compat")
        try:
            stop(ctx, start(ctx, "--name", name, tag, ready=ready))
        finally:
            ctx.sh("docker", "rm", "--force", "--volumes", name, rc=None)
            ctx.sh("docker", "rmi", tag)


@pytest.mark.timeout(1800)
def test_apache(ctx):
    """Replaces apache/kafka."""
    options = ("-v", f"{volume(ctx)}:/var/lib/kafka/data", *variables(APACHE))
    keeps_records(ctx, "/opt/kafka/bin/{}.sh", *options, TOOLS)
    refuses(
        ctx,
        "belongs to cluster 5L6g3nShT-eMCtK--X86sw",
        *options,
        f"--env=CLUSTER_ID={OTHER_CLUSTER_ID}",
        TOOLS,
    )


@pytest.mark.timeout(1800)
def test_confluent(ctx):
    """Replaces confluentinc/cp-kafka."""
    options, command = (
        ("-v", f"{volume(ctx)}:/var/lib/kafka/data", *variables(APACHE)),
        (TOOLS, "/etc/confluent/docker/run"),
    )
    keeps_records(ctx, "{}", *options, f"--env=CLUSTER_ID={CLUSTER_ID}", *command)
    refuses(ctx, CLUSTER_ID, *options, f"--env=CLUSTER_ID={OTHER_CLUSTER_ID}", *command)


@pytest.mark.timeout(1800)
def test_zookeeper(ctx):
    """Replaces wurstmeister's image. A second broker with Confluent's scripts is refused, even if
    ZooKeeper is on localhost.
    """
    zookeeper, (port,) = ZooKeeper(ctx, "3.9"), free_ports(1)
    shared = ("--network=host", f"--env=KAFKA_ZOOKEEPER_CONNECT={zookeeper.address}")
    settings = {
        "HOSTNAME_COMMAND": "echo localhost",
        "KAFKA_PORT": port,
        "KAFKA_CREATE_TOPICS": "first:2:1",
        "KAFKA_LOG4J_ROOT_LOGLEVEL": "WARN",
    }
    container = start(
        ctx, *shared, "-v", f"{volume(ctx)}:/kafka", *variables(settings), TOOLS, "start-kafka.sh"
    )
    assert f"known as localhost:{port}" in logs(ctx, container)
    assert logs(ctx, container).count("KAFKA_LOG4J_ROOT_LOGLEVEL") == 1
    ottla(ctx, port, "produce", "first", "value")
    eventually(
        lambda: inside(ctx, container, "test", "-d", "/kafka/kafka-logs/first-1"),
        "the second partition is on the volume",
    )
    inside(ctx, container, "cub", "zk-ready", zookeeper.address, 60)
    refuses(
        ctx,
        "fewer than 2 brokers",
        *shared,
        TOOLS,
        "cub",
        "kafka-ready",
        2,
        1,
        "-b",
        f"localhost:{port}",
    )
    refuses(
        ctx,
        "has claimed this ZooKeeper",
        *shared,
        f"--env=CLUSTER_ID={CLUSTER_ID}",
        TOOLS,
        "/etc/confluent/docker/run",
    )


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("variable", "option"),
    [("STORAGE_FORMAT_ARGS", "--initial-controllers "), ("KAFKA_INITIAL_CONTROLLERS", "")],
)
def test_dynamic_quorum(ctx, variable, option):
    """Three nodes form one cluster."""
    nodes = dict(enumerate(zip(free_ports(3), free_ports(3), strict=True)))
    voters = ",".join(
        f"{node}@localhost:{port}:{node}{CLUSTER_ID[1:]}" for node, (_, port) in nodes.items()
    )
    for node, (port, controller_port) in nodes.items():
        settings = {
            "KAFKA_NODE_ID": node,
            "KAFKA_PROCESS_ROLES": "broker,controller",
            "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
            "KAFKA_LISTENERS": (
                f"PLAINTEXT://localhost:{port},CONTROLLER://localhost:{controller_port}"
            ),
            "KAFKA_CLUSTER_ID": CLUSTER_ID,
            "KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": ",".join(
                f"localhost:{port}" for _, port in nodes.values()
            ),
        }
        refuses(ctx, "STORAGE_FORMAT_ARGS", *variables(settings), TOOLS)
        container = start(
            ctx,
            "--network=host",
            *variables({**settings, variable: option + voters}),
            TOOLS,
            ready="log directory",
        )
    inside(ctx, container, "cub", "kafka-ready", "-b", f"localhost:{port}", 3, 120)
    status = inside(
        ctx,
        container,
        "kafka-metadata-quorum",
        "--bootstrap-server",
        f"localhost:{port}",
        "describe",
        "--status",
    ).out
    assert expect_match(r"^CurrentVoters:.*", status)[0].count("directoryId") == 3


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("kind", ["JKS", "PEM"])
def test_bitnami_security(ctx, kind):
    """Bitnami's variables for SASL and TLS, also between a broker and its controller."""
    files, mounted = ctx.work_dir / "certs", "/opt/bitnami/kafka/config/certs"
    files.mkdir()
    authority = Authority(files, "node")
    (files / "password").write_text("secret\n")
    if kind == "PEM":
        for name, source in (
            ("keystore.pem", "node.crt"),
            ("keystore.key", "node.key"),
            ("truststore.pem", "node-ca.pem"),
        ):
            (files / f"kafka.{name}").symlink_to(source)
    else:
        ctx.sh(
            "openssl",
            "pkcs12",
            "-export",
            "-in",
            authority.key_store,
            "-out",
            files / "kafka.keystore.jks",
            "-passout",
            "pass:secret",
        )
        ctx.sh(
            "keytool",
            "-importcert",
            "-noprompt",
            "-file",
            authority.trust_store,
            "-storetype",
            "JKS",
            "-keystore",
            files / "kafka.truststore.jks",
            "-storepass",
            "secret",
        )
    ctx.sh("chmod", "-R", "a+rX", files)
    settings = {
        **BITNAMI,
        "CLUSTER_ID": CLUSTER_ID,
        "KAFKA_CFG_ADVERTISED_LISTENERS": "CLIENT://localhost:9092,SSL://localhost:9094",
        "KAFKA_CFG_LISTENERS": "CLIENT://:9092,CONTROLLER://localhost:9093,SSL://:9094",
        "KAFKA_CFG_INTER_BROKER_LISTENER_NAME": "CLIENT",
        "KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP": (
            "CLIENT:SASL_SSL,CONTROLLER:SASL_PLAINTEXT,SSL:SSL"
        ),
        "KAFKA_CFG_SASL_MECHANISM_CONTROLLER_PROTOCOL": "PLAIN",
        "KAFKA_CFG_SASL_MECHANISM_INTER_BROKER_PROTOCOL": "SCRAM-SHA-256",
        "KAFKA_CONTROLLER_PASSWORD": "for-controllers",
        "KAFKA_INTER_BROKER_PASSWORD": "for-brokers",
        "KAFKA_CLIENT_USERS": "alice,bob",
        "KAFKA_CLIENT_PASSWORDS": "one,two",
        "KAFKA_TLS_TYPE": kind,
        "KAFKA_CERTIFICATE_PASSWORD_FILE": f"{mounted}/password" if kind == "JKS" else "",
    }
    container = start(ctx, "-v", f"{files}:{mounted}:ro", *variables(settings), TOOLS)
    settings |= {
        "KAFKA_NODE_ID": 2,
        "KAFKA_PROCESS_ROLES": "broker",
        "KAFKA_CFG_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": "localhost:9093",
        "KAFKA_LISTENERS": "CLIENT://:9095",
        "KAFKA_ADVERTISED_LISTENERS": "CLIENT://localhost:9095",
    }
    start(
        ctx,
        f"--network=container:{container}",
        "-v",
        f"{files}:{mounted}:ro",
        *variables(settings),
        TOOLS,
    )

    def connects(port, client):
        write(
            files / "client",
            {
                "ssl.truststore.type": "PEM",
                "ssl.truststore.location": f"{mounted}/node-ca.pem",
                **client,
            },
        )
        return (
            ctx.sh(
                "docker",
                "exec",
                container,
                "kafka-topics",
                "--list",
                f"--bootstrap-server=localhost:{port}",
                f"--command-config={mounted}/client",
                rc=None,
            ).rc
            == 0
        )

    for mechanism, module in (("PLAIN", PLAIN), ("SCRAM-SHA-512", SCRAM)):
        for password in ("one", "two"):
            client = {
                "security.protocol": "SASL_SSL",
                "sasl.mechanism": mechanism,
                "sasl.jaas.config": f'{module} username="bob" password="{password}";',
            }
            assert connects(9092, client) == (password == "two")
    assert connects(
        9094,
        {
            "security.protocol": "SSL",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": f"{mounted}/node.pem",
        },
    )
    assert not connects(
        9094,
        {"security.protocol": "SSL", "default.api.timeout.ms": 5000, "request.timeout.ms": 5000},
    )


@pytest.mark.timeout(1800)
def test_console(ctx):
    """The console allows changes only with the variable of the documented command."""
    for options in ([], ["--env=KAFKA_OTTLA_CONSOLE_ANONYMOUS_CHANGES_ENABLE=true"]):
        (port,) = free_ports(1)
        start(ctx, "-p", f"127.0.0.1:{port}:9644", *options, SCRATCH, ready="is ready")
        assert (
            '"read_only_reason":null'
            in ctx.sh("curl", "-sf", f"http://localhost:{port}/api/v1/session").out
        ) == bool(options)


@pytest.mark.timeout(1800)
def test_bitnami(ctx):
    """Replaces Bitnami's image."""
    options = ("--user=1001", "-v", f"{volume(ctx)}:/bitnami/kafka", *variables(BITNAMI))
    keeps_records(
        ctx,
        "/opt/bitnami/kafka/bin/{}.sh",
        *options,
        f"--env=KAFKA_KRAFT_CLUSTER_ID={CLUSTER_ID}",
        TOOLS,
    )
    refuses(
        ctx,
        f"belongs to cluster {CLUSTER_ID}",
        *options,
        f"--env=KAFKA_KRAFT_CLUSTER_ID={OTHER_CLUSTER_ID}",
        TOOLS,
    )


@pytest.mark.timeout(1800)
def test_volumes(ctx):
    """The node uses a volume at wurstmeister's log directory, and log.dir does not hide its
    data.
    """
    data = volume(ctx)
    stop(
        ctx,
        start(
            ctx, "--user=root", "-v", f"{data}:/kafka/kafka-logs-broker", *variables(APACHE), TOOLS
        ),
    )
    options = (
        "--user=root",
        "-v",
        f"{data}:/var/lib/kafka/data",
        "--env=KAFKA_LOG_DIR=/tmp/other",
        *variables(APACHE),
    )
    for script in ("/etc/kafka/docker/run", "/etc/confluent/docker/run"):
        refuses(ctx, "the existing data is in /var/lib/kafka/data", *options, TOOLS, script)


@pytest.mark.timeout(1800)
def test_bitnami_precedence(ctx):
    """Bitnami's mounted file takes precedence over variables, and an override over its standalone
    default.
    """
    file = write(
        ctx.work_dir / "server.properties",
        {"advertised.listeners": "PLAINTEXT://from-the-file:9092"},
    )
    start(
        ctx,
        "-v",
        f"{file}:/bitnami/kafka/config/server.properties",
        *variables(BITNAMI),
        TOOLS,
        ready="known as from-the-file",
    )
    refuses(
        ctx,
        "STORAGE_FORMAT_ARGS",
        *variables(BITNAMI),
        SCRATCH,
        "--override=controller.quorum.bootstrap.servers=other:9093",
    )


@pytest.mark.timeout(1800)
def test_mounted_files(ctx):
    """A mounted server.properties, and a key store in /etc/kafka/secrets."""
    files = ctx.work_dir / "files"
    files.mkdir()
    (files / "server.properties").write_text("log.dirs=/tmp/from-the-file\n")
    (files / "password").write_text("secret\n")
    ctx.sh(
        "keytool",
        "-genkeypair",
        "-keyalg",
        "EC",
        "-dname",
        "CN=localhost",
        "-keystore",
        files / "keys.p12",
        "-storepass",
        "secret",
    )
    (files / "client").write_text(
        "security.protocol=SSL\nssl.truststore.location=/etc/kafka/secrets/keys.p12\nssl.truststore.password=secret\n"
    )
    settings = {
        **APACHE,
        "KAFKA_LISTENERS": "PLAINTEXT://:9092,CONTROLLER://:9093,SSL://:9094",
        "KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://localhost:9092,SSL://localhost:9094",
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL",
        "KAFKA_SSL_KEYSTORE_FILENAME": "keys.p12",
        "KAFKA_SSL_KEYSTORE_CREDENTIALS": "password",
        "KAFKA_SSL_KEY_CREDENTIALS": "password",
    }
    options = (
        "-v",
        f"{files}:/mnt/shared/config:ro",
        "-v",
        f"{files}:/etc/kafka/secrets:ro",
        *variables(settings),
    )
    container = start(ctx, *options, TOOLS)
    inside(ctx, container, "test", "-e", "/tmp/from-the-file/meta.properties")
    inside(
        ctx,
        container,
        "kafka-topics.sh",
        "--bootstrap-server",
        "localhost:9094",
        "--command-config",
        "/etc/kafka/secrets/client",
        "--list",
    )
    refuses(
        ctx,
        "KAFKA_SSL_KEY_CREDENTIALS must name a readable file",
        *options,
        "--env=KAFKA_SSL_KEY_CREDENTIALS=missing",
        TOOLS,
    )


@pytest.mark.timeout(1800)
def test_not_ready(ctx):
    """A broker reports that it has started only after its controller has."""
    shared = {
        "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@localhost:9093",
    }
    settings = {
        **shared,
        "KAFKA_NODE_ID": 2,
        "KAFKA_PROCESS_ROLES": "broker",
        "KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://localhost:9094",
    }
    broker = start(ctx, *variables(settings), TOOLS, ready="log directory")
    time.sleep(2)
    assert READY not in logs(ctx, broker)
    settings = {
        **shared,
        "KAFKA_NODE_ID": 1,
        "KAFKA_PROCESS_ROLES": "controller",
        "KAFKA_LISTENERS": "CONTROLLER://:9093",
    }
    start(ctx, f"--network=container:{broker}", *variables(settings), TOOLS)
    eventually(
        lambda: "[KafkaServer id=2] started" in logs(ctx, broker),
        "the broker reports that it has started",
    )
    inside(ctx, broker, "ottla", "produce", "-b", "localhost:9094", "--create", "first", "value")


@pytest.mark.timeout(1800)
def test_compose(ctx):
    """compose.yaml."""
    port, console = free_ports(2)

    def test(run, started):
        first_record(ctx, port, "compose.yaml", started)
        expect_eq(
            run(
                "run", "-T", "--rm", "ottla", "consume", "-b", "ottla:19092", "first", "--exit"
            ).lines,
            ["one"],
            "records in another container",
        )
        expect_in("# TYPE", ctx.sh("curl", "-sf", f"http://localhost:{console}/metrics").out)
        expect_in(
            '"read_only_reason":null',
            ctx.sh("curl", "-sf", f"http://localhost:{console}/api/v1/session").out,
        )

    with_compose(ctx, "compose.yaml", {"OTTLA_PORT": port, "OTTLA_CONSOLE_PORT": console}, test)


@pytest.mark.timeout(1800)
def test_compose_cluster(ctx):
    """compose-cluster.yaml continues without one node."""
    *ports, console = free_ports(4)

    def test(run, started):
        first_record(ctx, ports[0], "compose-cluster.yaml", started)
        run("stop", "ottla-1")
        ottla(ctx, ports[1], "produce", "first", "two")
        expect_eq(
            ottla(ctx, ports[2], "consume", "first", "--exit").lines,
            ["one", "two"],
            "records without node 1",
        )

    settings = {f"OTTLA_PORT_{node}": port for node, port in enumerate(ports, 1)}
    with_compose(ctx, "compose-cluster.yaml", {**settings, "OTTLA_CONSOLE_PORT": console}, test)


@pytest.mark.timeout(1800)
def test_java(ctx):
    """Testcontainers for Java."""
    testcontainers(ctx, "Java, KafkaContainer", *programs.java(), TOOLS, "apache")
    testcontainers(ctx, "Java, ConfluentKafkaContainer", *programs.java(), TOOLS, "confluent")


@pytest.mark.timeout(1800)
def test_python(ctx):
    """Testcontainers for Python."""
    testcontainers(ctx, "Python", *programs.python(), TOOLS, "default")
    testcontainers(ctx, "Python, with_kraft()", *programs.python(), TOOLS_VERSIONED, "kraft")


@pytest.mark.timeout(1800)
def test_node(ctx):
    """Testcontainers for Node."""
    testcontainers(ctx, "Node", *programs.node(), TOOLS_VERSIONED)


@pytest.mark.timeout(1800)
def test_go(ctx):
    """Testcontainers for Go."""
    testcontainers(ctx, "Go", *programs.go(), TOOLS)


@pytest.mark.timeout(2700)
def test_rust(ctx):
    """Testcontainers for Rust."""
    testcontainers(ctx, "Rust", *programs.rust(), TOOLS)


def testcontainers(ctx, name, *command):
    """Runs a program that prints `started MILLISECONDS` and `read MILLISECONDS VALUE`."""
    value = ctx.unique("value")
    result = ctx.sh(*command, value, env=programs.ENVIRONMENT)
    started_ms = expect_match(r"^started (\d+)$", result.out, result)[1]
    read_ms = expect_match(rf"^read (\d+) {value}$", result.out, result)[1]
    report(name, int(read_ms) / 1000, f"; start() returned after {int(started_ms) / 1000:.1f} s")


def keeps_records(ctx, tool_path, *arguments):
    """Writes a record with Kafka's tools and runs common health checks. A consumer group must find
    the record in a second container.
    """

    def tool(name, *args, input=None):
        return inside(ctx, container, tool_path.format(name), *SERVER, *args, input=input)

    started = time.monotonic()
    container = start(ctx, *arguments)
    tool("kafka-console-producer", "--topic", "first", input="kept\n")
    read = (
        "kafka-console-consumer",
        "--topic",
        "first",
        "--from-beginning",
        "--max-messages",
        1,
        "--timeout-ms",
        20000,
    )
    expect_eq(tool(*read).lines, ["kept"], "records")
    report("Kafka's tools", time.monotonic() - started)
    expect_in("first", tool("kafka-topics", "--list").lines)
    expect_in("Produce(0)", tool("kafka-broker-api-versions").out)
    inside(ctx, container, "nc", "-z", "localhost", 9092)
    inside(ctx, container, "ottla", "ready", "--container")
    stop(ctx, container)
    container = start(ctx, *arguments)
    expect_eq(tool(*read, "--group", "second").lines, ["kept"], "records in a new container")
    stop(ctx, container)


def refuses(ctx, reason, *arguments):
    result = ctx.sh("docker", "run", "--rm", *arguments, rc=1, timeout=20)
    expect_in(reason, result.err, result)
    expect_not_in(READY, result.out, result)


def with_compose(ctx, file, settings, test):
    """Starts the services of a file in docker/, and calls `test` with a function that runs Compose
    commands and the start time.
    """
    command = (
        *docker.compose_program(),
        "-p",
        ctx.unique("ottla-compat"),
        "-f",
        ROOT / "docker" / file,
    )
    environment = {name: str(value) for name, value in {**settings, "OTTLA_IMAGE": SCRATCH}.items()}

    def run(*arguments):
        return ctx.sh(*command, *arguments, env=environment)

    try:
        started = time.monotonic()
        run("up", "--detach", "--no-build")
        test(run, started)
    finally:
        (ctx.work_dir / "compose.log").write_text(run("logs", "--no-color").out)
        run("down", "--volumes", "--timeout", 1)


def first_record(ctx, port, name, started):
    eventually(lambda: ottla(ctx, port, "topic", "create", "first"), "the topic is created")
    ottla(ctx, port, "produce", "first", "one")
    expect_eq(ottla(ctx, port, "consume", "first", "--exit").lines, ["one"], "records")
    report(name, time.monotonic() - started)


def start(ctx, *arguments, ready=READY):
    """Starts a container with the arguments of `docker run`, and waits until its log contains
    `ready`.
    """
    container = ctx.sh("docker", "run", "--detach", *arguments).out.strip()
    eventually(
        lambda: (
            ready in logs(ctx, container) or inspect(ctx, container, ".State.Status") == "exited"
        ),
        f"the log contains {ready!r}",
        interval_s=0.05,
    )
    expect_in(ready, logs(ctx, container))
    return container


def stop(ctx, container):
    """Stops a container. The signal must reach the node and cause a clean shutdown."""
    ctx.sh("docker", "stop", container)
    expect(
        inspect(ctx, container, ".State.ExitCode") == "0",
        f"no clean shutdown:\n{logs(ctx, container)}",
    )


def inside(ctx, container, *command, input=None):
    return ctx.sh("docker", "exec", "--interactive", container, *command, input=input)


def inspect(ctx, container, field):
    return ctx.sh("docker", "inspect", "--format", f"{{{{{field}}}}}", container).out.strip()


def ottla(ctx, port, *arguments):
    """Runs a client command on the host."""
    return ctx.sh(os.environ["OTTLA_BIN"], "-b", f"localhost:{port}", *arguments)


def report(name, seconds, more=""):
    print(f"{name}: first record written and read after {seconds:.1f} s{more}", flush=True)
