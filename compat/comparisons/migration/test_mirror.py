"""The procedure for hosted clusters in docs/operating/migration.md, with the configuration of that
page.
"""

import re

import pytest

from compat.comparisons.connect.mirrors import (
    committed_records,
    end_offsets,
    group_offsets,
    send,
    topic_configs,
)
from compat.lib.cluster.base import COMBINED
from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import eventually
from compat.lib.paths import ROOT
from compat.lib.toolchains import older_kafka


@pytest.mark.slow
@pytest.mark.ottla
def test_hosted_cluster(ctx):
    """Records, settings and offsets of Apache Kafka 3.6 arrive in a new cluster of three nodes."""
    old = MixedCluster(ctx, role=COMBINED, is_static=True, release="3.6").brokers[0]
    cluster = MixedCluster(ctx, controllers=["ottla"] * 3, role=COMBINED)
    cluster.wait_for_broker_count(3)
    new, topic = cluster.brokers[0], ctx.topic(partitions=3, broker=old, retention_ms=7200000)
    send(ctx, old, topic, range(1000))
    guide, path = (
        (ROOT / "docs/operating/migration.md").read_text(),
        ctx.work_dir / "mirror.properties",
    )
    path.write_text(
        re.search(r"# mirror.properties\n(.*?)```", guide, re.DOTALL)[1]
        .replace("hosted:9092", old.bootstrap)
        .replace("ottla-1:9092", new.bootstrap)
    )
    ctx.consume(topic, 1000, "--group", "billing", broker=old)
    ctx.tool_start(
        "connect-mirror-maker",
        path,
        heap="-Xmx256m",
        log_level="INFO",
        class_path=f"{older_kafka('4.3')}/*",
    )
    ends = {(topic, partition): end for partition, end in end_offsets(ctx, old, topic).items()}
    eventually(
        lambda: group_offsets(ctx, new, "billing") == ends,
        "the group has no lag in the new cluster",
        timeout_s=90,
        interval_s=2,
    )
    assert committed_records(ctx, new, topic, 1000) == committed_records(ctx, old, topic, 1000)
    assert "retention.ms=7200000" in topic_configs(ctx, new, topic)
