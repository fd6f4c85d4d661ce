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

    def inject_faults(checker_process, rng, until):
        return kill_at_random(broker, checker_process, rng, until, life_s)

    return judged([broker], directory, seconds, seed, inject_faults, patience_s)


def judged(brokers, directory, seconds, seed, inject_faults, patience_s=60, replicas=1, options=()):
    """Runs the checker against these brokers, and returns a Run.

    `inject_faults` is called with the checker's process, a random generator and the end time. It
    injects faults until then and returns their number.
    """
    directory.mkdir(parents=True, exist_ok=True)
    output = directory / "findings"
    bootstrap = ",".join(broker.bootstrap for broker in brokers)
    command = [
        find_or_build_checker(),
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

    # Allow time for the last restart on a busy machine, and for the final reads and the check,
    # which grow with the run.
    finish_timeout_s = 2 * patience_s + 60 + seconds / 8

    with open(output, "wb") as out:
        checker_process = subprocess.Popen(
            [str(word) for word in command],
            stdout=out,
            stderr=subprocess.STDOUT,
            stdin=subprocess.DEVNULL,
        )
        try:
            kills = inject_faults(checker_process, random.Random(seed), time.monotonic() + seconds)
            exit_code = checker_process.wait(finish_timeout_s)
        finally:
            checker_process.kill()
            checker_process.wait()

    text = output.read_text()
    return Run(
        is_clean=exit_code == 0,
        rules=violated_rules(text),
        counts=counters(text),
        kills=kills,
        text=f"seed {seed}, {kills} kills, {directory}\n{text}",
    )


def violated_rules(output):
    """Returns the rules in the checker's summary, such as "3 findings {RuleA: 1, RuleB: 2}"."""
    summary = re.search(r"^\d+ findings \{(.*)\}$", output, re.MULTILINE)
    # The summary is missing if the checker ended early.
    if not summary:
        return []
    return re.findall(r"\w+(?=: )", summary[1])


def counters(output):
    """Returns the counters in the checker's output, which are lines such as "name: 12"."""
    return {name: int(count) for name, count in re.findall(r"^(.+): (\d+)$", output, re.MULTILINE)}


def kill_at_random(broker, checker_process, rng, until, life_s):
    """Restarts the broker at random intervals until the time `until`, or until the checker exits.
    Returns the number of kills, which excludes clean shutdowns.
    """
    kills = 0
    while True:
        time.sleep(rng.uniform(*life_s))
        if time.monotonic() >= until or checker_process.poll() is not None:
            return kills

        if rng.randrange(CLEAN_ONE_IN) == 0:
            broker.stop()
        else:
            broker.kill9()
            kills += 1
        broker.start()


def find_or_build_checker():
    """Returns the path of the checker, which is next to the Ottla binary if both were built
    together.
    """
    prebuilt = Path(os.environ.get("OTTLA_BIN", "")).parent / "ottla-checker"
    if "OTTLA_BIN" in os.environ and prebuilt.exists():
        return prebuilt

    build.need("cargo")
    build.run(["cargo", "build", "-p", "ottla-checker"], cwd=ROOT)
    return target_dir() / "debug" / "ottla-checker"


def target_dir():
    return Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
