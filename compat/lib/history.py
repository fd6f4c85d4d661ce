"""Runs the program in `tests/checker` while the brokers suffer injected faults.

The checker runs clients for a given time and records their operations, the history. It then does
its final reads of the topics, and verifies the history against rules for Kafka's guarantees. A
violation of a rule is a finding. `patience_s` is the time that the checker allows for the last
restart, open transactions and the final reads.
"""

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

# The result of a run: whether the checker succeeded, the names of the violated rules, the counters
# that it printed, the number of faults, and its output for a failure message.
Run = namedtuple("Run", "is_clean rules counts kills text")


def run(broker, directory, seconds, seed, life_s, patience_s=60):
    """Runs the checker against a single broker that is killed repeatedly, and returns a Run.
    `life_s` contains the minimum and maximum time between two kills.
    """

    def trouble(clients, chance, until):
        return kill_at_random(broker, clients, chance, until, life_s)

    return judged([broker], directory, seconds, seed, trouble, patience_s)


def judged(brokers, directory, seconds, seed, trouble, patience_s=60, replicas=1, options=()):
    """Runs the checker against these brokers, and returns a Run.

    `trouble` is called with the checker's process, a random generator and the end time. It injects
    faults until then and returns their number.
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
    # The output has counters as "name: 12", and a summary such as "3 findings {RuleA: 1, RuleB:
    # 2}", which is missing if the checker ended early.
    counts = {name: int(count) for name, count in re.findall(r"^(.+): (\d+)$", text, re.MULTILINE)}
    by_rule = re.search(r"^\d+ findings \{(.*)\}$", text, re.MULTILINE)
    rules = re.findall(r"\w+(?=: )", by_rule[1]) if by_rule else []
    return Run(code == 0, rules, counts, kills, f"seed {seed}, {kills} kills, {directory}\n{text}")


def kill_at_random(broker, clients, chance, until, life_s):
    """Restarts the broker at random intervals until the time `until`, or until the process
    `clients` exits. Returns the number of kills, which excludes clean shutdowns.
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
