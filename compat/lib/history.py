"""Runs the clients and the checker of `tests/checker` while the brokers suffer injected faults."""

import os
import random
import re
import subprocess
import time
from collections import namedtuple
from pathlib import Path

from compat.lib import build
from compat.lib.paths import ROOT

# Roll and clean segments every few seconds, so that restarts find several segments and their
# indexes, and groups and transactional ids must survive compaction.
SETTINGS = {
    "log.roll.ms": "3000",
    "log.cleaner.backoff.ms": "300",
    "log.cleaner.min.cleanable.ratio": "0.001",
}
# One of this many restarts is a clean shutdown.
CLEAN_ONE_IN = 4

Run = namedtuple("Run", "is_clean rules counts kills text")


def run(broker, directory, seconds, seed, life_s, patience_s=60):
    """Runs them on a single broker that is killed repeatedly. `life_s` contains the minimum and
    maximum time between two kills.
    """

    def trouble(clients, chance, until):
        return kill_at_random(broker, clients, chance, until, life_s)

    return judged([broker], directory, seconds, seed, trouble, patience_s)


def judged(brokers, directory, seconds, seed, trouble, patience_s=60, replicas=1, options=()):
    """Calls `trouble` with the process of the clients, the random generator and the end time. It
    injects failures until then and returns their number.
    """
    directory.mkdir(parents=True, exist_ok=True)
    output = directory / "findings"
    bootstrap = ",".join(broker.bootstrap for broker in brokers)
    command = [
        checker(),
        "run",
        "--bootstrap",
        bootstrap,
        "--replicas",
        replicas,
        "--seconds",
        seconds,
        "--patience",
        patience_s,
        "--seed",
        seed,
        "--history",
        directory / "history",
        *options,
    ]

    with open(output, "wb") as out:
        clients = subprocess.Popen(
            [str(word) for word in command],
            stdout=out,
            stderr=subprocess.STDOUT,
            stdin=subprocess.DEVNULL,
        )
        try:
            kills = trouble(clients, random.Random(seed), time.monotonic() + seconds)
            # Allow time for the last restart on a busy machine, and for the final reads and the
            # check, which grow with the run.
            code = clients.wait(2 * patience_s + 60 + seconds / 8)
        finally:
            clients.kill()
            clients.wait()

    text = output.read_text()
    counts = {name: int(count) for name, count in re.findall(r"^(.+): (\d+)$", text, re.MULTILINE)}
    by_rule = re.search(r"^\d+ findings \{(.*)\}$", text, re.MULTILINE)
    rules = re.findall(r"\w+(?=: )", by_rule[1]) if by_rule else []
    return Run(code == 0, rules, counts, kills, f"seed {seed}, {kills} kills, {directory}\n{text}")


def kill_at_random(broker, clients, chance, until, life_s):
    """Kills the broker at random times, possibly right after it has started, until the clients do
    their final reads.
    """
    kills = 0
    while True:
        time.sleep(chance.uniform(*life_s))
        if time.monotonic() >= until or clients.poll() is not None:
            return kills

        if chance.randrange(CLEAN_ONE_IN) == 0:
            broker.stop()
        else:
            broker.kill9()
            kills += 1
        broker.start()


def checker():
    """Returns the path of the checker, which is next to the Ottla binary if both were built
    together.
    """
    beside = Path(os.environ.get("OTTLA_BIN", "")).parent / "ottla-checker"
    if "OTTLA_BIN" in os.environ and beside.exists():
        return beside

    build.need("cargo")
    build.run(["cargo", "build", "-p", "ottla-checker"], cwd=ROOT)
    return target_dir() / "debug" / "ottla-checker"


def target_dir():
    return Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
