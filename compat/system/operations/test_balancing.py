"""The balancer with real processes: failures during its moves, other tools beside it, and clusters
with Apache Kafka.
"""

import itertools
import json
import re
import threading
import time
from collections import Counter
from pathlib import Path

import pytest

from compat.lib import history
from compat.lib.cluster.base import BROKER
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import stays, succeeded
from compat.lib.harness import eventually, expect, expect_in
from compat.system.operations.balancing import (
    FOLLOWER_RATE,
    SETTINGS,
    Command,
    Proxies,
    configs,
    configure,
    create,
    expect_configs,
    expect_records,
    fill,
    hold,
    log_lines,
    replicas,
    roll,
    run,
    running,
    start,
    status,
    wait_until_unregistered,
)

pytestmark = [pytest.mark.slow, pytest.mark.ottla, pytest.mark.timeout(1800)]

# With an authorizer, brokers execute no moves under Apache Kafka's controller.
NO_AUTHORIZER = {"authorizer.class.name": None}
STARTED = r"balancer started a move.*topic=\"?([\w-]+)\"? partition=(\d+)"


def set_default(cluster, name, value="true"):
    """Writes a setting or a request without the checks of the commands."""
    configure(cluster, "broker/default", f"ottla.balancer.{name}", value)


def cordon(cluster, broker, dirs="*"):
    configure(cluster, f"broker/{broker}", "cordoned.log.dirs", dirs)


def limit_disk(node, mebibytes):
    """Puts the log directory on a file system of this size, which is empty after each start."""
    node.overrides["metadata.log.dir"] = node.work_dir / "metadata"
    script = (
        f'meta=$(cat "$0/meta.properties") && mount -t tmpfs -o size={mebibytes}m tmpfs "$0" &&'
        ' echo "$meta" > "$0/meta.properties" && exec "$@"'
    )
    node.wrapper = ["sh", "-c", script, str(node.data_dir)]


def test_repair_in_new_cluster(ctx):
    """Lost replicas are replaced without any history of metrics, although the driver and the active
    controller have died.
    """
    cluster = start(ctx, 4, 3)
    create(cluster, "t", [1, 2], [3, 1], [2, 3])
    set_default(cluster, "repair.delay.ms", 3000)
    run(cluster, "balance", "enable")
    cluster.active_controller().kill9()
    cluster[1].kill9()
    eventually(lambda: replicas(cluster)[1] == 0, "broker 1 has no replicas", 60, 1)
    assert sorted(log_lines(cluster, STARTED)) == [("t", "0"), ("t", "1")]
    assert 1 in replicas(cluster), "only a command unregisters a broker"
    expect_records(cluster, "t", 600)


def test_dead_destination(ctx):
    """A move gets another destination within 2 minutes after the first one has died. A moving topic
    can be deleted.
    """
    cluster = start(ctx, 4)
    create(cluster, "t", [1, 2])
    create(cluster, "deleted", [1, 2])
    before = configs(cluster)
    hold(cluster, 3, 4)
    command = Command(cluster, "broker", "decommission", 2, "--yes")
    eventually(lambda: len(running(cluster)) == 2, "both partitions are moving")
    (dead,) = next(set(move["to"]) - {1} for move in running(cluster) if move["topic"] == "t")
    (other,) = {3, 4} - {dead}
    cluster.delete("deleted")
    cluster[dead].kill9()
    eventually(
        lambda: other in cluster.state("t").replicas,
        "the move has another destination",
        120,
        1,
        patience=1,
    )
    hold(cluster, other, bytes_per_s=None)
    command.output()
    cluster[2].stop()
    expect_configs(cluster, before)
    expect_records(cluster, "t", 200)


@pytest.mark.parametrize("kafka", [(), (101, 1, 2, 3)], ids=["built-in", "command"])
def test_dead_broker(ctx, kafka):
    """A dead broker is removed with one command, which sets no throttle on it."""
    cluster = start(ctx, 3, kafka=kafka)
    create(cluster, "t", [3, 1], [2, 3], [1, 2])
    before = configs(cluster)
    cluster[3].kill9()
    expect_in("is unregistered", run(cluster, "broker", "decommission", 3, "--yes").out)
    assert (replicas(cluster), configs(cluster)) == ({1: 3, 2: 3}, before)
    expect_records(cluster, "t", 600)


def test_hanging_broker(ctx):
    """A broker that accepts connections and never responds delays neither the status nor a drain of
    other brokers for long.
    """
    cluster = start(ctx, 4, settings={"broker.session.timeout.ms": 600000})
    create(cluster, "t", [2], [2])
    cluster[4].pause()
    assert list(status(cluster)["unresponsive"]) == ["4"]
    run(cluster, "broker", "decommission", 2, "--yes")
    assert replicas(cluster)[2] == 0
    cluster[4].resume()


def test_slow_connections(ctx):
    """A broker is observed although a connection to it takes longer than an observation waits, as
    with a slow login.
    """
    cluster, proxies = ProductionCluster(ctx, 2, start=False), Proxies()
    ctx.processes.append(proxies)
    proxies.add(cluster[1])
    cluster.start()
    cluster.create("t", [2])
    proxies.connect_delay_s = 7
    # The drain is only complete when the command has the configs of broker 1.
    run(cluster, "broker", "decommission", 1, "--yes")


def test_driver_killed_after_each_write(ctx):
    """A command that is killed after any of its writes can be run again, and leaves only the
    throttles of the operator.
    """
    cluster, proxies = ProductionCluster(ctx, 2, 0, SETTINGS, start=False), Proxies()
    ctx.processes.append(proxies)
    for node in cluster.brokers:
        proxies.add(node.hand_over("kafka"))
    cluster.start()
    create(cluster, "t", [1], leader_replication_throttled_replicas="0:2")
    hold(cluster, 1, bytes_per_s=10_000_000)
    before = configs(cluster)
    alter = ("topic", "alter", "t", "--replication-factor", 2, "--yes")
    for writes in itertools.count(1):
        proxies.remaining = writes
        proxies.command = Command(cluster, *alter)
        eventually(lambda: proxies.command.process.poll() is not None, "the command ends", 60)
        if proxies.command.process.returncode == 0:
            break
        assert proxies.remaining == 0, proxies.command.path.read_text()
        run(cluster, *alter)
        assert (cluster.state("t").isr, configs(cluster)) == ([1, 2], before), (
            f"killed after {writes} writes"
        )
        cluster.move("t", [1])
    assert writes > 8 and configs(cluster) == before


@pytest.mark.ci
def test_stale_list(ctx):
    """The plan and the status name a topic whose leftover list of throttled replicas the new rates
    activate.
    """
    cluster = start(ctx, 2)
    create(cluster, "t", [1])
    create(cluster, "stale", [2], follower_replication_throttled_replicas="*")
    hold(cluster, 2)
    expect_in(
        "throttled replicas of stale",
        run(cluster, "broker", "decommission", 1, "--yes", "--no-wait").out,
    )
    running(cluster)
    expect_in("throttled replicas of stale", run(cluster, "balance", "status").out)


def test_unequal_disks(ctx):
    """No destination exceeds 95 % while producers write, although half of the replicas would fill
    one. A drain that does not fit is refused.
    """
    cluster = ProductionCluster(ctx, 3, start=False)
    for node, mebibytes in zip(cluster.brokers, (100, 12, 70), strict=True):
        limit_disk(node, mebibytes)
    cluster.start()
    create(cluster, "t", *[[1]] * 12, kilobytes=2000)
    expect_in("no-space", run(cluster, "broker", "decommission", "1,3", "--yes", rc=1).err)
    producer = Command(
        cluster,
        "bench",
        "produce",
        "--topic",
        "t",
        "--size",
        1000,
        "--rate",
        20,
        "--duration",
        "10m",
    )
    drain, fullest = Command(cluster, "broker", "decommission", 1, "--yes"), 0
    while drain.process.poll() is None:
        dirs = json.loads(run(cluster, "log-dirs", "-o", "json").out)
        fullest = max(fullest, *(1 - one["free_bytes"] / one["total_bytes"] for one in dirs))
        time.sleep(0.5)
    drain.output()
    assert producer.process.poll() is None, producer.path.read_text()
    assert 0.3 < fullest < 0.95 and replicas(cluster)[1] == 0


@pytest.mark.parametrize("settings", [NO_AUTHORIZER, {}], ids=["built-in", "authorizer"])
def test_failovers(ctx, settings):
    """A drain survives 10 failovers of the driver and of the controller, also to Apache Kafka's. No
    move starts twice.
    """
    cluster = start(ctx, 5, 3, kafka=[103], settings=settings)
    create(cluster, "t", *[[3]] * 6)
    before = configs(cluster)
    # The brokers 1 and 2 take turns as the driver, and must not be destinations.
    for node_id in (1, 2):
        cordon(cluster, node_id)
    hold(cluster, 4, 5)
    command = Command(cluster, "broker", "decommission", 3, "--yes")
    eventually(lambda: len(running(cluster)) == 6, "all moves are running")
    kinds, failovers = Counter(), 0
    while failovers < 10 or kinds["kafka"] == 0:
        active, driver = cluster.active_controller(), cluster[1 + failovers % 2]
        kinds[active.kind] += 1
        active.kill9()
        driver.stop()
        cluster.quorum()
        active.start()
        driver.start()
        failovers += 1
        assert failovers < 40, "Apache Kafka's controller was never elected"
    hold(cluster, 4, 5, bytes_per_s=None)
    command.output()
    started = sorted(log_lines(cluster, STARTED))
    # With an authorizer, the command may have started the moves.
    assert started == [("t", str(partition)) for partition in range(6)] or not (settings or started)
    for node_id in (1, 2):
        cordon(cluster, node_id, None)
    cluster[3].stop()
    if not settings:
        expect_in("is unregistered", run(cluster, "broker", "decommission", 3, "--yes").out)
        configure(cluster, "broker/default", "ottla.balancer.unconfirmed", None)
    expect_configs(cluster, before)
    expect_records(cluster, "t", 1200)


@pytest.mark.alone
def test_takeover_times(ctx):
    """The first move starts within 2 s after a request. Another broker takes over within 10 s after
    the driver is fenced.
    """
    cluster = start(ctx, 4)
    create(cluster, "t", [3])
    create(cluster, "u", [3])
    hold(cluster, 1, 2, 4)
    for topic, event in (("t", lambda: None), ("u", cluster[1].kill9)):
        event()
        cluster.wait_for_brokers([node.id for node in cluster.brokers if node.running()])
        run(cluster, "topic", "alter", topic, "-r", 2, "--yes", "--no-wait")
        began = time.monotonic()
        eventually(
            lambda topic=topic: len(cluster.state(topic).replicas) == 2,
            "the move has started",
            2 if topic == "t" else 10,
            0.02,
        )
        print(f"{topic}: the move started after {time.monotonic() - began:.2f} s")


def expect_reason(cluster, reason):
    def lines():
        return log_lines(cluster, f"balancer is blocked: {reason}: ")

    eventually(
        lambda: expect_in(f"Blocked: {reason}: ", run(cluster, "balance", "status").out) or True,
        f"the status names {reason}",
        30,
        0.5,
    )
    eventually(lines, f"the log names {reason}")
    stays(lambda: len(lines()) == 1, f"the log has one line for {reason}", 3)
    run(cluster, "balance", "stop", "--yes")


def test_reasons(ctx):
    """The status names the reason of each stalled drain, and the log has one line for it."""
    cluster = ProductionCluster(ctx, 5, 1, SETTINGS, start=False)
    for node, rack in zip(cluster.brokers, "aabbc", strict=True):
        node.overrides["broker.rack"] = rack
    limit_disk(cluster[4], 16)
    cluster.start()

    def drain(broker, assignment, reason, prepare=lambda: None, **options):
        # The controller learns from a heartbeat that the previous drain has removed its cordon.
        eventually(lambda: cluster.create(reason, assignment) or True, "the topic is created")
        fill(cluster, reason, **options)
        prepare()
        set_default(cluster, f"drain.{broker}")
        expect_reason(cluster, reason)
        cluster.delete(reason)

    drain(5, [1, 2, 3, 4, 5], "too-few-brokers")
    drain(5, [1, 3, 5], "racks")
    drain(3, [1, 3, 5], "no-space", kilobytes=15000)
    drain(2, [2], "paused", lambda: run(cluster, "balance", "pause"))
    hold(cluster, 1, 3, 4, 5)
    drain(
        2,
        [2],
        "foreign-move",
        lambda: (
            cluster.alter("foreign-move", follower_replication_throttled_replicas="*"),
            cluster.reassign("foreign-move", [2, 1]),
        ),
    )
    drain(
        2,
        [2],
        "write-rate",
        lambda: Command(
            cluster, "bench", "produce", "--topic", "write-rate", "--rate", 100, "--duration", "60s"
        ),
    )
    drain(2, [2, 5], "cordoned", lambda: cordon(cluster, 5))
    drain(2, [2], "no-leader", lambda: (create(cluster, "t", [2, 3, 1]), cluster[2].kill9()))
    cluster[3].kill9()
    run(cluster, "balance", "enable", "dead-brokers")
    expect_reason(cluster, "too-many-failures")


@pytest.mark.parametrize(
    ("release", "kafka"),
    [("4.2", ()), ("4.4", ()), ("4.4", [101])],
    ids=["4.2", "4.4", "4.4-kafka"],
)
def test_new_topics(ctx, release, kafka):
    """A drain ends although topics are created all the time."""
    cluster = start(ctx, 3, kafka=kafka, format_options=["--release-version", release])
    create(cluster, "t", [3, 1], [2, 3])
    done = threading.Event()

    def create_topics():
        for number in itertools.count():
            topics = [{"Name": f"new-{number}", "NumPartitions": 3, "ReplicationFactor": 2}]
            succeeded(cluster[1].call("CreateTopics", Topics=topics, timeoutMs=25000)["Topics"][0])
            if done.wait(0.3):
                return

    creator = threading.Thread(target=create_topics)
    creator.start()
    try:
        run(cluster, "broker", "decommission", 3, "--yes")
        stays(lambda: replicas(cluster)[3] == 0, "broker 3 is empty", 3)
        assert creator.is_alive(), "the creation of a topic has failed"
    finally:
        done.set()
        creator.join()


def test_reused_id(ctx):
    """Two brokers that share partitions are drained. A new broker with one of their ids is
    filled.
    """
    cluster = start(ctx, 4)
    create(cluster, "t", *[[3, 4], [4, 3], [1, 3], [2, 4]] * 3, kilobytes=10)
    before = configs(cluster)
    run(cluster, "broker", "decommission", "3,4", "--yes")
    for node_id in (3, 4):
        cluster[node_id].stop()
    wait_until_unregistered(cluster, 3, 4)
    cluster[4].wipe().format().start()
    expect_configs(cluster, before)
    eventually(
        lambda: "cordoned" not in run(cluster, "balance", "status").out, "broker 4 is uncordoned"
    )
    run(cluster, "balance", "run", "--to", 4, "--yes")
    assert replicas(cluster)[4] >= 6


@pytest.mark.ci
def test_rate_below_writes(ctx):
    """A move completes although producers write faster than its rate."""
    cluster = start(ctx, 2)
    create(cluster, "t", [1], kilobytes=2000)
    producer = Command(
        cluster,
        "bench",
        "produce",
        "--topic",
        "t",
        "--size",
        1000,
        "--rate",
        200,
        "--duration",
        "10m",
        "-X",
        "batch.size=16384",
    )
    run(cluster, "topic", "alter", "t", "-r", 2, "--rate", "100kB", "--yes")
    assert producer.process.poll() is None and cluster.state("t").isr == [1, 2]


@pytest.mark.ci
def test_other_tool(ctx):
    """The moves and throttles of kafka-reassign-partitions stay as they are during a drain, and it
    lists the moves of both.
    """
    cluster = start(ctx, 4)
    create(cluster, "t", [1], [2])
    hold(cluster, 2, 3, 4)
    command = Command(cluster, "broker", "decommission", 1, "--yes")
    running(cluster)
    path = ctx.work_dir / "plan.json"
    path.write_text(
        json.dumps({"version": 1, "partitions": [{"topic": "t", "partition": 1, "replicas": [3]}]})
    )
    ctx.tool(
        "kafka-reassign-partitions",
        "--execute",
        "--additional",
        "--throttle",
        1,
        "--reassignment-json-file",
        path,
        broker=cluster[2],
    )
    listed = ctx.tool("kafka-reassign-partitions", "--list", broker=cluster[2]).out
    assert "t-0" in listed and "t-1" in listed, listed
    rates = {key: value for key, value in configs(cluster).items() if value == "1"}
    run(cluster, "balance", "stop", "--yes")
    eventually(lambda: command.process.poll() == 1, "the command reports the cancellation")
    after = configs(cluster)
    assert [(move["partition"], move["to"]) for move in status(cluster)["running"]] == [(1, [3])]
    assert rates.items() <= after.items() and ("3", FOLLOWER_RATE) in rates
    assert (
        after["t", "leader.replication.throttled.replicas"],
        after["t", "follower.replication.throttled.replicas"],
    ) == ("1:2", "1:3")


def test_way_back(ctx):
    """All nodes return to Apache Kafka in the middle of a drain. The running command takes over,
    and completes it.
    """
    cluster = start(ctx, 3)
    create(cluster, "t", [3, 1], [2, 3], [3, 2])
    before = configs(cluster)
    hold(cluster, 1, 2)
    command = Command(cluster, "broker", "decommission", 3, "--yes")
    running(cluster)
    # A restart resets the throttle of a destination. If the drain ended before broker 3 restarts,
    # that broker would be unregistered.
    for node in sorted(cluster.nodes.values(), key=lambda node: node.id in (1, 2)):
        node.stop()
        node.hand_over("kafka").start()
    hold(cluster, 1, 2, bytes_per_s=None)
    expect_in("this command executes the moves", command.output())
    cluster[3].stop()
    expect_in("is unregistered", run(cluster, "broker", "decommission", 3, "--yes").out)
    assert (replicas(cluster), configs(cluster)) == ({1: 3, 2: 3}, before)
    expect_records(cluster, "t", 600)


def test_only_kafka(ctx):
    """The commands balance a cluster of Apache Kafka and empty a log directory. They hand over when
    an Ottla broker joins.
    """
    cluster = ProductionCluster(ctx, 2, 0, {**SETTINGS, **NO_AUTHORIZER}, log_dirs=2, start=False)
    for node in cluster.brokers:
        node.hand_over("kafka")
    cluster.start()
    create(cluster, "t", *[[1]] * 12, kilobytes=100)
    before = configs(cluster)
    expect_in("needs an Ottla broker", run(cluster, "balance", "enable", rc=1).err)
    path = ctx.work_dir / "plan.json"
    path.write_text(run(cluster, "balance", "plan", "-o", "json").out)
    ctx.tool(
        "kafka-reassign-partitions",
        "--verify",
        "--reassignment-json-file",
        path,
        broker=cluster[1],
        rc=None,
    )
    run(cluster, "balance", "run", "--yes")
    assert replicas(cluster)[2] >= 4 and configs(cluster) == before
    drained = cluster[2].log_dirs[1]
    run(cluster, "broker", "decommission", 2, "--log-dir", drained, "--yes")
    assert str(drained) not in run(cluster, "log-dirs", "--topic", "t").out
    run(cluster, "broker", "decommission", 2, "--log-dir", drained, "--cancel", "--yes")

    hold(cluster, 1, 2)
    command = Command(cluster, "topic", "alter", "t", "-r", 2, "--yes")
    running(cluster)
    cluster.add(BROKER, 3).format().start()
    eventually(
        lambda: "Broker 3 has taken over" in command.path.read_text(), "the command hands over"
    )
    hold(cluster, 1, 2, bytes_per_s=None)
    command.output()
    assert sum(replicas(cluster).values()) == 24 and configs(cluster) == before
    expect_records(cluster, "t", 1200)


def test_request_without_alter(ctx):
    """Apache Kafka stores a request from a principal with only AlterConfigs. Neither new ACLs nor
    Ottla's controller make a broker execute it.
    """
    cluster = start(ctx, 2, kafka=(101, 2))
    create(cluster, "t", [1], kilobytes=1)

    def request_as_alice():
        run(cluster, "acl", "allow", "alice", "alter-configs", "cluster")
        cluster.wait_for_metadata()
        change = {"Name": "ottla.balancer.drain.1", "ConfigOperation": 0, "Value": "true"}
        succeeded(
            cluster[2].call(
                "IncrementalAlterConfigs",
                "alice",
                Resources=[{"ResourceType": 4, "ResourceName": "", "Configs": [change]}],
            )["Responses"][0]
        )
        run(cluster, "acl", "remove", "alice", "alter-configs", "cluster", "--yes")

    def expect_refusal(why, expected):
        eventually(
            lambda: log_lines(cluster, f"only commands execute moves, because {why}"),
            "the built-in driver refuses the request",
            30,
        )
        stays(
            lambda: (replicas(cluster), status(cluster)["driver"]) == (expected, None),
            "nothing moves",
            12,
        )

    request_as_alice()
    expect_refusal("the active controller is Apache Kafka", {1: 1, 2: 0})
    expect_in(
        "also executes these requests: decommission broker 1",
        run(cluster, "balance", "run", "--dry-run").out,
    )
    run(cluster, "balance", "stop", "--yes")
    expect_in(
        "this command executes the moves", run(cluster, "topic", "alter", "t", "-r", 2, "--yes").err
    )
    cluster.move("t", [1])

    request_as_alice()
    cluster[101].stop()
    cluster[101].hand_over("ottla").start()
    expect_refusal("the requests from the time of Apache Kafka's controller", {1: 1, 2: 0})
    expect_in("decommission broker 1", run(cluster, "balance", "confirm", "--yes").out)
    eventually(
        lambda: replicas(cluster) == {1: 0, 2: 1},
        "the built-in driver has executed the request",
        60,
        1,
    )
    # A failover between Ottla's controllers needs no confirmation.
    cluster[101].restart()
    assert status(cluster)["driver"] == 1


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("kafka", [(), (1, 5, 9)], ids=["ottla", "mixed"])
def test_life_of_a_cluster(ctx, kafka):
    """Under load, a cluster in three racks grows from 3 to 9 brokers, loses one, is restarted and
    shrinks to 4. No write fails.
    """
    internal = {
        "offsets.topic.replication.factor": 3,
        "transaction.state.log.replication.factor": 3,
        "transaction.state.log.min.isr": 2,
    }
    settings = {
        **internal,
        "min.insync.replicas": 2,
        "replica.fetch.max.bytes": 1 << 20,
        "replica.lag.time.max.ms": 30000,
        "broker.session.timeout.ms": 20000,
    }
    cluster = start(ctx, 3, 3, kafka=kafka[:1], racks="abc", settings=settings)
    create(cluster, "ballast", *[[1, 2, 3], [2, 3, 1], [3, 1, 2]] * 8, kilobytes=500)
    stop_file = ctx.work_dir / "stop"
    # The clients of the checker drop responses on purpose, so a Java producer shows whether writes
    # fail. This tool disables retries by default.
    cluster.create("writes", *[[1, 2, 3], [2, 3, 1], [3, 1, 2]] * 3)
    (ctx.work_dir / "producer.properties").write_text(
        "retries=2147483647\nenable.idempotence=true\n"
    )
    options = (
        "--topic",
        "writes",
        "--throughput",
        50,
        "--acks",
        "-1",
        "--command-config",
        ctx.work_dir / "producer.properties",
    )
    producer = ctx.tool_start("kafka-verifiable-producer", *options, broker=cluster[1])
    eventually(lambda: "producer_send_success" in producer.out, "the producer has started", 60)

    def step(name, *arguments):
        began = time.monotonic()
        result = Command(cluster, *arguments).output(300) if arguments else roll(cluster)
        print(f"{name}: {time.monotonic() - began:.0f} s, replicas {replicas(cluster)}", flush=True)
        return result

    def operate(*_):
        eventually(
            lambda: sum(replicas(cluster).values()) >= 3 * (24 + 9 + 9),
            "the clients have created their topics",
            30,
            1,
        )
        for node_id, rack in zip(range(4, 10), "abcabc", strict=True):
            node = cluster.add(BROKER, node_id).hand_over("kafka" if node_id in kafka else "ottla")
            node.overrides["broker.rack"] = rack
            node.format().start()
        step("grow", "balance", "run", "--yes")
        expect(min(replicas(cluster).values()) >= 9, "all brokers have their share")
        cluster[7].kill9()
        step("replace", "broker", "decommission", 7, "--yes")
        assert sorted(step("roll")) == sorted(cluster.nodes.keys() - {7})
        step("shrink", "broker", "decommission", "5,6,8,9", "--yes")
        for node_id in (5, 6, 8, 9):
            cluster[node_id].stop()
        wait_until_unregistered(cluster, 5, 6, 8, 9)
        stop_file.touch()

    options = ["--no-moves", "--stop-file", stop_file]
    result = history.judged(
        cluster.brokers, Path(ctx.work_dir) / "checker", 3000, 1, operate, 180, 3, options
    )
    print(result.counts)
    assert result.is_clean, result.text
    assert result.counts["send ok"] > 1000 and "send failed" not in result.counts, result.text
    producer.stop()
    acknowledged = re.findall(r'"name":"producer_send_success".*?"value":"(\d+)"', producer.out)
    print(f"{len(acknowledged)} writes of the Java producer")
    assert len(acknowledged) > 1000 and "producer_send_error" not in producer.out
    stored = Counter(run(cluster, "consume", "writes", "--exit").out.split())
    assert max(stored.values()) == 1 and stored.keys() >= set(acknowledged)
    assert sorted(replicas(cluster)) == [1, 2, 3, 4] and not [
        key for key in configs(cluster) if re.search("balancer|throttled|cordoned", key[1])
    ]
    expect_records(cluster, "ballast", 24 * 500)
