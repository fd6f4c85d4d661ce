"""Writes 200 MB of real text line by line and reads back the same bytes, also after a clean restart
and after kill -9.

kcat and the console producer each write the whole text, a fifth with each codec, and another client
reads it. The checks with kill -9 use the program in ../clients/rust, which records every
acknowledgement.
"""

# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import hashlib
import io
import subprocess
import time

import pytest

from compat.comparisons.realtext import corpus
from compat.lib import toolchains
from compat.lib.harness import PATIENT_PRODUCER, eventually, expect, expect_eq
from compat.lib.paths import KAFKA_HOME

CODECS = ("none", "gzip", "snappy", "lz4", "zstd")


@pytest.mark.timeout(2700)
def test_text(ctx):
    """The text is available."""
    shares = corpus.shares()
    size = sum(share["bytes"] for share in shares)
    assert size >= 200_000_000, f"only {size} bytes of text"
    for share in shares:
        assert hashlib.sha256(share["path"].read_bytes()).hexdigest() == share["sha256"], (
            f"sha256 of {share['path']}"
        )


@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.timeout(900)
def test_through_kcat(ctx, codec):
    """40 MB through kcat."""
    share, topic = corpus.shares()[CODECS.index(codec)], ctx.topic("kcat-text")
    send_with_kcat(ctx.broker, topic, share, codec)
    assert read_with_go(ctx.broker, topic, share["filled_lines"]) == share["filled_sha256"], (
        "sha256 of what the Go client read"
    )


# Use the codecs in reverse order, so that no part of the text is sent twice with the same codec.
@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.timeout(900)
def test_through_console(ctx, codec):
    """40 MB through the console producer."""
    share, topic = corpus.shares()[-1 - CODECS.index(codec)], ctx.topic("console-text")
    send_with_console(ctx.broker, topic, share, codec)
    assert read_with_kcat(ctx.broker, topic, share["lines"]) == share["sha256"], (
        "sha256 of what kcat read"
    )


@pytest.mark.timeout(1200)
def test_clean_restart(ctx):
    """The same bytes after a clean restart and further records."""
    # Use small segments, so that the restart has to load many.
    broker = ctx.new_broker({"log.segment.bytes": 4_000_000})
    share = corpus.shares()[0]
    topic = ctx.topic("restarted-text", broker=broker)
    send_with_console(broker, topic, share, "none")
    expect_eq(broker.stop() in (0, 143), True, "clean stop")
    broker.start()
    assert read_with_kcat(broker, topic, share["lines"]) == share["sha256"], (
        "sha256 after the restart"
    )
    send_with_kcat(broker, topic, share, "zstd")
    both = hashlib.sha256(share["path"].read_bytes())
    both.update(b"".join(line for line in io.BytesIO(share["path"].read_bytes()) if line != b"\n"))
    assert (
        read_with_go(broker, topic, share["lines"] + share["filled_lines"]) == both.hexdigest()
    ), "sha256 of both"


@pytest.mark.timeout(1200)
def test_kill_idempotent(ctx):
    """Kill -9 twice while an idempotent producer sends: every line, once, in order."""
    share = corpus.shares()[1]
    broker, topic, acks = send_through_kills(ctx, share, idempotent=True)
    assert [offset for _, offset in sorted(acks)] == list(range(share["lines"])), (
        "acknowledged offsets in the order of the lines"
    )
    assert read_with_go(broker, topic, share["lines"]) == share["sha256"], "sha256 after the kills"
    broker.restart()
    assert read_with_kcat(broker, topic, share["lines"]) == share["sha256"], (
        "sha256 after a clean restart too"
    )


@pytest.mark.timeout(1200)
def test_kill_plain(ctx):
    """Kill -9 twice while a plain producer sends: nothing acknowledged is missing."""
    share = corpus.shares()[2]
    broker, topic, acks = send_through_kills(ctx, share, idempotent=False)
    assert sorted(line for line, _ in acks) == list(range(share["lines"])), "acknowledged lines"
    nothing_missing(broker, topic, share, acks, "the kills")
    broker.restart()
    nothing_missing(broker, topic, share, acks, "a clean restart")


def nothing_missing(broker, topic, share, acks, after):
    sent = share["path"].read_bytes().split(b"\n")
    # A retry may have stored a line twice, so the end offset can be higher than the number of
    # lines.
    stored = subprocess.run(
        [*toolchains.go(), broker.bootstrap, topic, "read", str(end_offset(broker, topic))],
        capture_output=True,
        check=False,
    )
    expect_eq(stored.returncode, 0, f"reading after {after}: {stored.stderr.decode()}")
    stored = stored.stdout.split(b"\n")
    wrong = [
        (line, offset)
        for line, offset in acks
        if offset >= len(stored) - 1 or stored[offset] != sent[line]
    ]
    expect(
        not wrong,
        f"{len(wrong)} acknowledged lines are not at their offsets after {after}; the first (line,"
        f" offset): {wrong[:3]}",
    )


def send_through_kills(ctx, share, idempotent):
    """Writes a part of the text while the broker is killed twice. Returns the broker, the topic,
    and the acknowledged lines with their offsets.
    """
    broker = ctx.new_broker({"log.segment.bytes": 8_000_000})
    topic = ctx.topic("killed-text", broker=broker)
    acks_path, out_path = ctx.work_dir / "acks", ctx.work_dir / "sender.out"
    flag = "true" if idempotent else "false"
    command = [
        *toolchains.rust(),
        broker.bootstrap,
        topic,
        "send",
        str(share["path"]),
        str(acks_path),
        flag,
    ]
    with open(out_path, "wb") as out, open(ctx.work_dir / "sender.err", "wb") as err:
        sender = subprocess.Popen(command, stdout=out, stderr=err, stdin=subprocess.DEVNULL)
        try:
            for part in (0.25, 0.5):
                at_least = int(share["lines"] * part)
                eventually(
                    lambda: acked_so_far(out_path) >= at_least,
                    f"{at_least} lines acknowledged",
                    60,
                    0.01,
                )
                broker.kill9()
                expect(
                    sender.poll() is None,
                    "the sender ended before the kill: it must die in the middle",
                )
                broker.start()
            sender.wait(180)
        finally:
            if sender.poll() is None:
                sender.kill()
                sender.wait()
    expect_eq(
        out_path.read_text().splitlines()[-1],
        f"done acked={share['lines']} failed=0",
        f"the sender's last word (see {ctx.work_dir}/sender.err)",
    )
    acks = [tuple(map(int, line.split())) for line in acks_path.read_text().splitlines()]
    return broker, topic, acks


def acked_so_far(out_path):
    numbers = [
        int(line.split()[1])
        for line in out_path.read_text().splitlines()
        if line.startswith("acked ")
    ]
    return max(numbers, default=0)


def send_with_kcat(broker, topic, share, codec):
    feed(
        share,
        [
            *toolchains.kcat(),
            "-P",
            "-b",
            broker.bootstrap,
            "-t",
            topic,
            "-p",
            "0",
            "-z",
            codec,
            "-X",
            "acks=all",
        ],
    )


def send_with_console(broker, topic, share, codec):
    tool = KAFKA_HOME / "bin" / "kafka-console-producer.sh"
    feed(
        share,
        [
            tool,
            "--bootstrap-server",
            broker.bootstrap,
            "--topic",
            topic,
            "--compression-codec",
            codec,
            *PATIENT_PRODUCER,
        ],
    )


def feed(share, command):
    with open(share["path"], "rb") as text:
        done = subprocess.run(
            [str(part) for part in command],
            stdin=text,
            capture_output=True,
            timeout=200,
            check=False,
        )
    expect_eq(
        (done.returncode, done.stderr.decode().strip()),
        (0, ""),
        f"exit code and stderr of {command[0]}",
    )


def read_with_go(broker, topic, count):
    expect_eq(end_offset(broker, topic), count, "end offset")
    return sha256_of([*toolchains.go(), broker.bootstrap, topic, "read", str(count)])


def read_with_kcat(broker, topic, count):
    expect_eq(end_offset(broker, topic), count, "end offset")
    return sha256_of(
        [
            *toolchains.kcat(),
            "-C",
            "-q",
            "-b",
            broker.bootstrap,
            "-t",
            topic,
            "-p",
            "0",
            "-o",
            "beginning",
            "-c",
            str(count),
        ]
    )


def end_offset(broker, topic):
    asked = subprocess.run(
        [*toolchains.kcat(), "-Q", "-b", broker.bootstrap, "-t", f"{topic}:0:-1"],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    expect_eq(asked.returncode, 0, f"asking for the end offset: {asked.stderr}")
    return int(asked.stdout.split()[-1])


def sha256_of(command, timeout_s=120):
    """Returns the SHA-256 of a command's output without storing the output."""
    digest = hashlib.sha256()
    process = subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, stdin=subprocess.DEVNULL
    )
    deadline = time.monotonic() + timeout_s
    try:
        while chunk := process.stdout.read(1 << 20):
            digest.update(chunk)
            expect(time.monotonic() < deadline, f"no end after {timeout_s} s: {command}")
        error = process.stderr.read().decode()
        expect_eq(process.wait(10), 0, f"exit code of {command[0]} ({error})")
    finally:
        if process.poll() is None:
            process.kill()
            process.wait()
    return digest.hexdigest()
