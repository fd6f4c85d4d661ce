"""S3 (moto and MinIO) and Azure Blob Storage (Azurite), and stores that fail."""

import threading
import time

import pytest

from compat.lib.cluster.requests import ottla, stays, succeeded
from compat.lib.harness import eventually, expect, expect_eq, expect_in
from compat.system.tiered import stores
from compat.system.tiered.tiered import (
    EARLIEST_LOCAL,
    LATEST_TIERED,
    METADATA_TOPIC,
    TIERED,
    UNKNOWN_SERVER_ERROR,
    behind_proxy,
    delete_records,
    expect_values,
    metric,
    offset,
    tier,
    tiered_cluster,
    wait_until_remote,
    write_segments,
)

pytestmark = pytest.mark.ottla


@pytest.mark.parametrize("store", ["s3", "minio", "azure"])
def test_round_trip(ctx, store):
    """`ottla check` passes, and a segment of several parts is copied, read and deleted."""
    settings = (
        stores.s3_settings(stores.s3(ctx).port)
        if store == "s3"
        else getattr(stores, f"{store}_settings")(ctx)
    )
    cluster = tiered_cluster(ctx, store=settings)
    expect_in(
        "/prefix/ can be written, read and deleted", ottla("check", cluster[1].properties_path)[1]
    )
    cluster.create("t", [1], remote_storage_enable="true")
    ctx.tool(
        "kafka-producer-perf-test",
        "--topic",
        "t",
        "--num-records",
        200,
        "--record-size",
        100_000,
        "--throughput",
        -1,
        broker=cluster[1],
    )
    cluster.alter("t", local_retention_ms=1)
    eventually(lambda: offset(cluster, "t", EARLIEST_LOCAL) == 200, "all records are copied", 60)
    expect_eq([len(value) for value in ctx.consume("t", 200, broker=cluster[1])], [100_000] * 200)
    delete_records(cluster, "t", 200)
    eventually(
        lambda: (
            metric(cluster[1], "remotedeleterequests_total")
            and not metric(cluster[1], "remotedeletelagsegments")
        ),
        "the segment is deleted",
    )
    expect_eq(metric(cluster[1], "remotedeleteerrors_total"), 0)


def test_credentials_of_the_aws_tools(ctx):
    """A profile in the shared files supplies the endpoint and the access key. As in an empty
    container, the system has no certificates.
    """
    proxy, home = stores.Proxy(ctx, stores.s3(ctx).port), ctx.work_dir / ".aws"
    home.mkdir()
    (home / "config").write_text(
        "[default]\nendpoint_url = http://localhost:1\n[profile p]\nregion ="
        f" eu-west-1\nendpoint_url = http://127.0.0.1:{proxy.port}\n"
    )
    (home / "credentials").write_text(
        "[p]\naws_access_key_id = id\naws_secret_access_key = secret\n"
    )
    cluster = tiered_cluster(ctx, store={"ottla.tiered.url": f"s3://{stores.BUCKET}"}, start=False)
    cluster[1].env.update(
        HOME=str(ctx.work_dir), AWS_PROFILE="p", SSL_CERT_FILE="/dev/null", SSL_CERT_DIR=str(home)
    )
    cluster.start()
    cluster.create("t", [1], **TIERED)
    expect_values(cluster, "t", write_segments(cluster, "t", ["a"]))


def test_failure_ends_during_a_backlog(ctx):
    """The health check reports no earlier failure while the broker copies its backlog."""
    cluster, proxy = behind_proxy(ctx)
    proxy.fault = lambda method, path: 403
    cluster.create("t", [1], **TIERED, segment_ms=1)
    for number in range(100):
        cluster.write("t", str(number))
        time.sleep(0.002)

    def is_failing():
        return "Tiered storage fails" in ottla("cluster", "health", "-b", cluster[1].bootstrap)[1]

    eventually(is_failing, "the failure is reported")
    proxy.fault = lambda method, path: time.sleep(0.3)
    eventually(lambda: not is_failing(), "the report ends", 30)
    expect(offset(cluster, "t", EARLIEST_LOCAL) < 90, "the backlog is already copied")


@pytest.mark.ci
def test_deletion_is_retried_during_a_backlog(ctx):
    """A failed deletion is repeated although a further segment is always due for a copy."""
    cluster, proxy = behind_proxy(ctx)
    cluster.create("t", [1], **TIERED, segment_ms=1)
    write_segments(cluster, "t", ["deleted"])

    def write_segment():
        time.sleep(0.002)
        cluster.write("t", "backlog")

    proxy.fault = lambda method, path: 403
    for _ in range(5):
        write_segment()
    delete_records(cluster, "t", 1)

    copy_started = threading.Event()
    has_deleted = threading.Event()

    def keep_backlog(method, path):
        """Refuses the deletions before the first copy, and adds a segment for each copy."""
        if method == "DELETE" or "?delete" in path:
            if not copy_started.is_set():
                return 403
            has_deleted.set()
        elif method == "PUT" and path.endswith(".log"):
            copy_started.set()
            write_segment()
        return None

    proxy.fault = keep_backlog
    eventually(has_deleted.is_set, "the deletion is repeated", 60)


@pytest.mark.parametrize("status", [403, 503])
def test_outage(ctx, status):
    """While the store rejects requests, the broker restarts, keeps its segments, serves them, and
    reports the lag.
    """
    cluster, proxy = behind_proxy(ctx)
    cluster.create("t", [1], **TIERED)
    values, node = write_segments(cluster, "t", ["remote"]), cluster[1]
    proxy.fault = lambda method, path: status if method != "HEAD" else None
    node.restart()
    cluster.write("t", "local")
    eventually(
        lambda: (
            metric(node, "remotecopyerrors_total") >= 3
            and metric(node, "remotecopylagsegments") == 1
        ),
        "the metrics show the failures",
        40,
    )
    eventually(
        lambda: node.fetch("t", 0)["ErrorCode"] == UNKNOWN_SERVER_ERROR, "a remote read fails"
    )
    expect_values(cluster, "t", ["local"], 1)
    for command in (("tier", "status"), ("cluster", "health")):
        code, output = ottla(*command, "-b", node.bootstrap)
        expect(code == 1 and "t-0: request for object prefix/t-" in output, output)
    expect_in("remote storage cannot be used", ottla("check", node.properties_path)[1])
    expect_eq(
        sum(cluster.offsets(METADATA_TOPIC, partition)[1] for partition in range(2)),
        3,
        "metadata records",
    )
    proxy.fault = lambda method, path: None
    wait_until_remote(cluster, "t")
    expect_values(cluster, "t", [*values, "local"])
    eventually(
        lambda: (
            ottla("tier", "status", "-b", node.bootstrap)[1].split()[-4:] == ["2", "0", "B", "ok"]
        ),
        "the status has recovered",
    )


def test_slow_and_damaged_responses(ctx):
    """Damaged responses are not served. A consumer makes progress although each request takes
    longer than its fetch waits.
    """
    cluster, proxy = behind_proxy(ctx)
    cluster.create("t", [1], **TIERED)
    values = write_segments(cluster, "t", ["a", "b"])
    for fault in ("damage", "truncate"):
        errors = metric(cluster[1], "remotefetcherrors_total")
        proxy.fault = lambda method, path, fault=fault: fault if path.endswith(".log") else None
        eventually(
            lambda errors=errors: (
                not cluster[1].fetch("t", 0)["Records"]
                and metric(cluster[1], "remotefetcherrors_total") > errors
            ),
            "the download fails",
            40,
        )
    proxy.delay(1)
    expect_values(cluster, "t", values)


def test_slow_link(ctx):
    """An upload and a download that each take longer than the timeout of 30 s succeed. The socket
    buffers hide the progress of the upload, so it may be repeated.
    """
    cluster, proxy = behind_proxy(ctx)
    cluster.create("t", [1], **TIERED)
    proxy.bytes_per_second, value = 25_000, "x" * 900_000
    cluster.write("t", value)
    eventually(lambda: offset(cluster, "t", EARLIEST_LOCAL) == 1, "the segment is copied", 240)
    eventually(
        lambda: succeeded(cluster[1].fetch("t", 0))["Records"], "the segment is downloaded", 120
    )
    expect_values(cluster, "t", [value])
    expect_eq(metric(cluster[1], "remotefetcherrors_total"), 0, "failed downloads")


def test_lookups_by_time_overlap(ctx):
    """The store responds only when it has the requests for all partitions of a ListOffsets
    request.
    """
    (cluster, proxy), partitions = behind_proxy(ctx), range(6)
    cluster.create("t", *[[1] for _ in partitions], **TIERED)
    for partition in partitions:
        cluster.write("t", "a", partition=partition)
    eventually(
        lambda: not any(cluster[1].stored("t", partition) for partition in partitions),
        "all partitions are remote",
        30,
    )
    barrier = threading.Barrier(len(partitions), timeout=15)

    def wait_for_all(method, _):
        if method == "GET":
            barrier.wait()

    proxy.fault = wait_for_all
    topics = [
        {
            "Name": "t",
            "Partitions": [
                {"PartitionIndex": partition, "Timestamp": 0} for partition in partitions
            ],
        }
    ]
    found = cluster[1].call(
        "ListOffsets", version=11, ReplicaId=-1, Topics=topics, TimeoutMs=10_000
    )["Topics"][0]["Partitions"]
    expect_eq(
        [(one["PartitionIndex"], one["ErrorCode"], one["Offset"]) for one in found],
        [(partition, 0, 0) for partition in partitions],
    )


def test_deletion_without_a_bucket(ctx):
    """The status 404 does not count as a deletion, and the status names the topic although it is
    deleted.
    """
    cluster, proxy = behind_proxy(ctx)
    cluster.create("t", [1], **TIERED)
    write_segments(cluster, "t", ["a"])
    proxy.fault = lambda method, path: 404 if method == "DELETE" else None
    cluster.delete("t")
    eventually(
        lambda: (
            "t-0: the deletion of segments on broker 1 has waited" in tier(cluster, "status")[1]
        ),
        "the status has the deletion",
        30,
    )
    proxy.fault = lambda method, path: None
    eventually(lambda: cluster.stored_keys() == 0, "the objects are deleted")
    eventually(lambda: tier(cluster, "status")[0] == 0, "the status has recovered")


def test_disabled_during_an_outage(ctx):
    """A deletion that has started is finished after a restart, although the topic has lost all
    settings of tiered storage.
    """
    cluster, proxy = behind_proxy(ctx)
    cluster.create("t", [1], **TIERED)
    write_segments(cluster, "t", ["a"])
    proxy.fault = lambda method, path: 403 if method == "DELETE" else None
    cluster.alter("t", remote_storage_enable="false", remote_log_delete_on_disable="true")
    eventually(
        lambda: "the deletion of segments" in tier(cluster, "status")[1],
        "the deletion has started",
        30,
    )
    cluster.alter(
        "t", remote_storage_enable=None, remote_log_delete_on_disable=None, local_retention_ms=None
    )
    cluster[1].restart()
    expect_in("3 objects not yet deleted", tier(cluster, "check")[1])
    proxy.fault = lambda method, path: None
    eventually(lambda: cluster.stored_keys() == 0, "the objects are deleted")


def test_late_request_of_a_failed_upload(ctx):
    """An encrypted segment stays readable if a request of its first upload arrives after the second
    one has finished.
    """
    server, late = stores.s3(ctx), {}
    proxy, private, public = (
        stores.Proxy(ctx, server.port),
        ctx.work_dir / "private.pem",
        ctx.work_dir / "public.pem",
    )
    ctx.sh("openssl", "genpkey", "-algorithm", "RSA", "-out", private)
    ctx.sh("openssl", "pkey", "-in", private, "-pubout", "-out", public)
    keys = {
        "enabled": "true",
        "key.pair.id": "k",
        "key.pairs": "k",
        "key.pairs.k.private.key.file": private,
        "key.pairs.k.public.key.file": public,
    }
    cluster = tiered_cluster(
        ctx,
        store={
            **stores.s3_settings(proxy.port),
            **{f"rsm.config.encryption.{key}": value for key, value in keys.items()},
        },
    )

    def hold_first(method, path):
        if method == "PUT" and not late:
            late[path] = proxy.last_body
            return 403
        return None

    proxy.fault = hold_first
    cluster.create("t", [1], **TIERED)
    values = write_segments(cluster, "t", ["a"])
    ((path, body),) = late.items()
    expect_eq(server.request("PUT", path, body)[0], 200)
    expect_values(cluster, "t", values)


def test_denied_deletions(ctx):
    """Copies continue while deletions fail, and the deletions are repeated."""
    cluster, proxy = behind_proxy(ctx)
    cluster.create("t", [1], **TIERED)
    write_segments(cluster, "t", ["a"])
    proxy.fault = lambda method, path: 403 if method == "DELETE" else None
    delete_records(cluster, "t", 1)
    write_segments(cluster, "t", ["b"])
    stays(lambda: cluster.stored_keys() == 6, "both segments exist", 0.5)
    proxy.fault = lambda method, path: None
    eventually(lambda: cluster.stored_keys() == 3, "the first segment is deleted")


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_leader_dies_at_each_request(ctx, method):
    """A leader is killed at each request of a copy or a deletion. Its successor completes the work,
    and no object is left over.
    """
    cluster, proxy = behind_proxy(ctx, 4)
    cluster.create("t", [1, 2, 3], **TIERED)
    values, start = write_segments(cluster, "t", ["first"]), 0
    for suffix in (".log", ".indexes", ".rsm-manifest"):
        leader, is_killed = cluster.leader("t"), threading.Event()

        def kill(found, path, leader=leader, suffix=suffix, is_killed=is_killed):
            if found == method and path.endswith(suffix) and leader.running():
                leader.process.kill()
                leader.process.wait()
                is_killed.set()

        proxy.fault = kill
        cluster.write("t", suffix)
        values.append(suffix)
        if method == "DELETE":
            eventually(
                lambda: offset(cluster, "t", LATEST_TIERED) == len(values) - 1,
                "the segment is copied",
            )
            start += 1
            topics = [{"Name": "t", "Partitions": [{"Offset": start}]}]
            leader.call("DeleteRecords", Topics=topics, TimeoutMs=0)
        expect(is_killed.wait(30), "the leader has not sent the request")
        proxy.fault = lambda method, path: None
        eventually(
            lambda leader=leader: cluster.state("t").leader not in (-1, leader.id),
            "another broker is the leader",
            30,
        )
        wait_until_remote(cluster, "t")
        eventually(
            lambda start=start: cluster.stored_keys() == 3 * (len(values) - start),
            "only the live segments have objects",
            30,
        )
        expect_values(cluster, "t", values[start:], start)
        leader.start()
        cluster.wait_for("t", isr=[1, 2, 3])
