"""Sends generated configurations and requests to Apache Kafka and to $OTTLA_BIN, and saves each new
kind of difference as a short case.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from compat.comparisons.differential.cases import write_case
from compat.comparisons.differential.cluster import ComparedCluster
from compat.comparisons.differential.compare import differences, is_placement
from compat.comparisons.differential.generator import Generator
from compat.comparisons.differential.session import READ_ONLY, Session, new_prefix
from compat.comparisons.differential.settings import generate_config, simpler_configs
from compat.lib import kafka_codec
from compat.lib.paths import TARGET

STEPS = 60
SHRINK_S = 8


@dataclass
class Run:
    """The steps of a sequence that were sent, the answers of Apache Kafka, and the differences."""

    steps: list = field(default_factory=list)
    answers: list = field(default_factory=list)
    accepted: list = field(default_factory=list)
    # For the name of each other difference: the first occurrence, and the number of steps up to it.
    found: dict = field(default_factory=dict)


class Campaign:
    def __init__(self, clusters, out):
        self.clusters, self.out, self.sent = clusters, out, []
        self.known = {path.stem for path in out.glob("*.jsonl")}
        self.counts, self.accepted, self.found = Counter(), Counter(), Counter()

    def test(self, seed, requests, plain):
        """Tests the configuration of this seed with about this number of requests."""
        config = {} if plain else generate_config(Random(seed))
        # Several nodes take much longer to become idle.
        requests = requests // config.get("nodes", 1) + 1
        refusals = self.start(config)
        if any(refusals):
            self.counts["configurations refused"] += 1
            if not all(refusals):
                self.report(f"start_{seed}", f"only one broker starts with {config}: {refusals}")
            return
        self.counts.update(["configurations", "configurations since the last difference"])
        kafka, shrunk, end = self.clusters[0], {}, self.counts["requests"] + requests
        with closing(kafka.connect()) as connection:
            apis = {
                kafka.schemas.api(api["ApiKey"]): api["MaxVersion"]
                for api in connection.call("ApiVersions", 0, {})["ApiKeys"]
            }
        versions = {
            api: range(kafka.schemas.versions(api)[0], last + 1) for api, last in apis.items()
        }
        for sequence in range(requests):
            generator = Generator(Random(f"{seed}-{sequence}"), config, kafka.schemas, versions)
            run = self.run(generator.steps(STEPS), generator.learn)
            self.counts.update(
                dict.fromkeys(["requests", "requests since the last difference"], len(run.steps))
            )
            self.accepted.update(run.accepted)
            shrunk |= self.examine(config, run)
            if self.counts["requests"] >= end:
                break
        for simpler in simpler_configs(config):
            if shrunk and simpler != config and not any(self.start(simpler)):
                shrunk = {
                    name: steps
                    for name, steps in shrunk.items()
                    if not self.save_if_differs(name, simpler, steps)
                }

    def start(self, config):
        for cluster in self.clusters:
            cluster.start_with(config)
        return [cluster.refusal for cluster in self.clusters]

    def run(self, steps, learn=lambda answers: None):
        """Sends the steps to both clusters, until their states may differ."""
        run, prefix = Run(), new_prefix()
        self.sent = run.steps
        with (
            closing(Session(self.clusters[0], prefix)) as kafka,
            closing(Session(self.clusters[1], prefix)) as ottla,
        ):
            for step in steps:
                run.steps.append(step)
                run.answers.append(answers := kafka.run(step))
                learn(answers)
                found = differences(
                    self.clusters[0].config, run.steps, answers, ottla.run(step, answers)
                )
                # Another placement explains other epochs and assignments, but no other error code.
                if any(map(is_placement, found)) and not any(
                    difference.path.endswith("ErrorCode") for difference in found
                ):
                    run.accepted.append("placement")
                    break
                run.accepted += {difference.entry for difference in found} - {None}
                if first := min(
                    (difference for difference in found if not difference.entry),
                    key=lambda other: other.is_message,
                    default=None,
                ):
                    run.found.setdefault(first.name, (first, len(run.steps)))
                if any(difference.may_change_state for difference in found):
                    break
        return run

    def examine(self, config, run):
        """Shrinks and saves the new differences of a run, and returns their steps."""
        shrunk = {}
        for name, (difference, length) in run.found.items():
            if name in self.known:
                self.count_difference(name)
            elif steps := self.shrink(name, config, run.steps[:length]):
                shrunk[name] = steps
                self.report(name, difference)
            else:
                self.counts["differences that did not repeat"] += 1
                write_case(
                    self.out / "unrepeated" / f"{name}.jsonl",
                    config,
                    run.steps[:length],
                    run.answers[:length],
                )
                print(f"did not repeat: {difference}")
        return shrunk

    def shrink(self, name, config, steps):
        """Removes ever smaller ranges of steps while the difference remains. Returns None if it
        does not occur again.
        """
        *before, last = steps
        writes = [step for step in before if not READ_ONLY.fullmatch(step["api"])]
        guesses = [], before[:1], before[:2], before[:1] + writes[1:][-3:], writes, before
        before = next(
            (guess for guess in guesses if self.save_if_differs(name, config, [*guess, last])), None
        )
        if before is None:
            return None
        size, deadline = len(before), time.monotonic() + SHRINK_S
        while size := size // 2:
            for start in reversed(range(0, len(before), size)):
                shorter = before[:start] + before[start + size :]
                if time.monotonic() < deadline and self.save_if_differs(
                    name, config, [*shorter, last]
                ):
                    before = shorter
        return [*before, last]

    def save_if_differs(self, name, config, steps):
        if any(step.get("node", 1) > config.get("nodes", 1) for step in steps):
            return False
        run = self.run(steps)
        if name in run.found:
            write_case(self.out / f"{name}.jsonl", config, run.steps, run.answers)
        return name in run.found

    def report(self, name, details):
        print(f"new: {name}: {details}")
        self.known.add(name)
        self.count_difference(name)

    def count_difference(self, name):
        self.found[name] += 1
        self.counts["requests since the last difference"] = self.counts[
            "configurations since the last difference"
        ] = 0


def main():
    parser = argparse.ArgumentParser(
        prog="just differential",
        description=__doc__,
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    parser.add_argument(
        "--seed",
        type=int,
        default=1,
        help="seed of the first configuration; the others use the following numbers",
    )
    parser.add_argument("--configs", type=int, default=200, help="number of configurations")
    parser.add_argument(
        "--requests",
        type=int,
        default=500,
        help="requests for each configuration, divided by its nodes; sequences always finish",
    )
    parser.add_argument(
        "--plain", action="store_true", help="use the base configuration for all seeds"
    )
    parser.add_argument(
        "--out",
        type=Path,
        default=TARGET / "differential",
        help="directory of the cases; those in it are not shrunk again",
    )
    options = parser.parse_args()
    if min(options.configs, options.requests) < 1:
        parser.error("--configs and --requests must be at least 1")
    if not os.access(binary := os.environ.get("OTTLA_BIN", ""), os.X_OK):
        parser.error(f"OTTLA_BIN: {binary} is not an executable file")
    (options.out / "unrepeated").mkdir(parents=True, exist_ok=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.stdout.reconfigure(line_buffering=True)
    # Apache Kafka never answers some invalid requests.
    kafka_codec.PATIENCE_S = 5
    with tempfile.TemporaryDirectory(prefix="differential-", dir="/dev/shm") as directory:
        campaign = Campaign(
            [ComparedCluster(kind, Path(directory)) for kind in ("kafka", "ottla")], options.out
        )
        try:
            for seed in range(options.seed, options.seed + options.configs):
                try:
                    campaign.test(seed, options.requests, options.plain)
                except (AssertionError, OSError) as error:
                    campaign.report(f"failure_{seed}", repr(error))
                    write_case(
                        options.out / "unrepeated" / f"failure_{seed}.jsonl",
                        campaign.clusters[0].config,
                        campaign.sent,
                        [{}] * len(campaign.sent),
                    )
                    shutil.copytree(
                        directory,
                        options.out / f"failure_{seed}",
                        ignore=shutil.ignore_patterns("data-*"),
                        dirs_exist_ok=True,
                    )
                    for cluster in campaign.clusters:
                        cluster.close()
                print(
                    f"seed {seed}: "
                    + ", ".join(f"{count} {name}" for name, count in campaign.counts.items())
                )
        finally:
            for cluster in campaign.clusters:
                cluster.close()
            for title, counts in ("accepted", campaign.accepted), ("not accepted", campaign.found):
                print(
                    f"{title}: {len(counts)} kinds of differences",
                    *(f"{count:7} {name}" for name, count in counts.most_common()),
                    sep="\n",
                )
    return bool(campaign.found)


if __name__ == "__main__":
    sys.exit(main())
