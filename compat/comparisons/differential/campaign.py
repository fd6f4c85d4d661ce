"""Sends generated configurations and requests to Apache Kafka and to $OTTLA_BIN, and saves each new
kind of difference as a short case.

For each seed, both clusters start with the same configuration and receive the same sequences of
requests (steps). If a difference is neither documented nor known, the campaign removes steps and
simplifies the configuration as long as the difference remains, and saves the result.

A malformed request is one that no client library sends. The responses to it may differ, unless only
Ottla accepts a change or does not respond. If Apache Kafka accepts such a request, the same holds
for the rest of the sequence.
"""

import argparse
import itertools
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
from typing import NamedTuple

from compat.comparisons.differential.cases import write_case
from compat.comparisons.differential.cluster import ComparedCluster
from compat.comparisons.differential.compare import (
    Difference,
    differences,
    is_placement,
    is_refused,
)
from compat.comparisons.differential.generator import Generator
from compat.comparisons.differential.session import READ_ONLY, Session, new_prefix
from compat.comparisons.differential.settings import generate_config, simpler_configs
from compat.lib import kafka_codec
from compat.lib.paths import TARGET

# The number of random steps in a sequence.
STEPS = 60
# The time limit for removing ranges of steps from one case.
SHRINK_S = 8

WELL_FORMED = "well-formed requests"
REQUESTS_SINCE_DIFFERENCE = "well-formed requests since the last difference"
CONFIGS_SINCE_DIFFERENCE = "configurations since the last difference"


class Finding(NamedTuple):
    """The first occurrence of a difference in a sequence."""

    difference: Difference
    step_count: int  # up to and including the step that has revealed it


@dataclass
class Run:
    """The steps of a sequence that were sent, the answers of Apache Kafka, and the differences."""

    steps: list = field(default_factory=list)
    answers: list = field(default_factory=list)
    # The quotes from the documentation that describe the accepted differences.
    accepted: list = field(default_factory=list)
    # A Finding for each other difference, by its name.
    findings: dict = field(default_factory=dict)
    # The number of steps that real clients can send, in a state that they can reach.
    well_formed: int = 0
    # Whether a malformed request may have changed the state of Apache Kafka.
    has_malformed_state: bool = False

    def add_differences(self, found):
        """Records the differences of the last step: all accepted ones, and one of the others."""
        self.accepted += {difference.entry for difference in found if difference.entry}
        undocumented = [difference for difference in found if not difference.entry]

        step = self.steps[-1]
        if step.get("is_malformed") or self.has_malformed_state:
            harmless = [difference for difference in undocumented if not difference.is_harmful]
            self.accepted += {f"malformed: {difference.name}" for difference in harmless}
            undocumented = [difference for difference in undocumented if difference.is_harmful]
        else:
            self.well_formed += 1

        if step.get("is_malformed") and not READ_ONLY.fullmatch(step["api"]):
            self.has_malformed_state |= not is_refused(self.answers[-1].get(str(step["n"])))

        if undocumented:
            # Any other field says more about the cause than an error message.
            first = min(undocumented, key=lambda difference: difference.is_message)
            self.findings.setdefault(first.name, Finding(first, len(self.steps)))


class Campaign:
    """Compares the two clusters, and saves the cases in the directory `out`."""

    def __init__(self, directory, out):
        self.directory = directory
        self.out = out
        self.kafka = ComparedCluster("kafka", directory)
        self.ottla = ComparedCluster("ottla", directory)

        self.known_names = {path.stem for path in out.glob("*.jsonl")}
        # The steps of the current run, which are saved if it fails.
        self.current_steps = []

        self.progress = Counter()
        self.accepted = Counter()
        self.not_accepted = Counter()

    def test(self, seed, requests, plain):
        """Tests the configuration of this seed with about this number of requests."""
        config = {} if plain else generate_config(Random(seed))
        # Several nodes take much longer to become idle.
        requests = requests // config.get("nodes", 1) + 1

        refusals = self.start(config)
        if any(refusals):
            self.progress["configurations refused"] += 1
            if not all(refusals):
                self.report(f"start_{seed}", f"only one broker starts with {config}: {refusals}")
            return
        self.progress["configurations"] += 1
        self.progress[CONFIGS_SINCE_DIFFERENCE] += 1

        new_cases = self.run_sequences(seed, config, requests)
        self.simplify_config(config, new_cases)

    def start(self, config):
        """Starts both clusters. Returns for each the reason why it has not started, or None."""
        self.kafka.start_with(config)
        self.ottla.start_with(config)
        return [self.kafka.refusal, self.ottla.refusal]

    def close(self):
        self.kafka.close()
        self.ottla.close()

    def run_sequences(self, seed, config, requests):
        """Sends sequences until they have this number of requests in total. Returns the steps of
        the new cases by name.
        """
        versions = api_versions(self.kafka)
        new_cases = {}
        sent = 0
        for sequence in range(requests):
            random = Random(f"{seed}-{sequence}")
            generator = Generator(random, config, self.kafka.schemas, versions)
            run = self.run(generator.steps(STEPS), generator.learn)

            sent += len(run.steps)
            self.progress["requests"] += len(run.steps)
            self.progress[WELL_FORMED] += run.well_formed
            self.progress[REQUESTS_SINCE_DIFFERENCE] += run.well_formed
            self.accepted.update(run.accepted)

            new_cases |= self.examine(config, run)
            if sent >= requests:
                break
        return new_cases

    def run(self, steps, learn=lambda answers: None):
        """Sends the steps to both clusters, until their states may differ. `learn` receives each
        answer of Apache Kafka.
        """
        run = Run()
        self.current_steps = run.steps
        prefix = new_prefix()
        with (
            closing(Session(self.kafka, prefix)) as kafka,
            closing(Session(self.ottla, prefix)) as ottla,
        ):
            for step in steps:
                run.steps.append(step)
                expected = kafka.run(step)
                run.answers.append(expected)
                learn(expected)

                actual = ottla.run(step, expected)
                found = differences(self.kafka.config, run.steps, expected, actual)
                if is_explained_by_placement(found):
                    run.accepted.append("placement")
                    break

                run.add_differences(found)
                if any(difference.may_change_state for difference in found):
                    break
        return run

    def examine(self, config, run):
        """Shrinks and saves the new differences of a run, and returns their steps by name."""
        new_cases = {}
        for name, (difference, step_count) in run.findings.items():
            if name in self.known_names:
                self.count_difference(name)
                continue

            steps = run.steps[:step_count]
            fewer_steps = self.shrink(name, config, steps)
            if fewer_steps:
                new_cases[name] = fewer_steps
                self.report(name, difference)
            else:
                self.progress["differences that did not repeat"] += 1
                path = self.out / "unrepeated" / f"{name}.jsonl"
                write_case(path, config, steps, run.answers[:step_count])
                print(f"did not repeat: {difference}")
        return new_cases

    def shrink(self, name, config, steps):
        """Removes ever smaller ranges of steps while the difference remains, and keeps the last
        step. Returns None if the difference does not occur again.
        """
        *earlier, last = steps
        for setup in likely_setups(earlier):
            if self.save_if_differs(name, config, [*setup, last]):
                break
        else:
            return None

        deadline = time.monotonic() + SHRINK_S
        range_size = len(setup) // 2
        while range_size > 0:
            for start in reversed(range(0, len(setup), range_size)):
                if time.monotonic() >= deadline:
                    break
                shorter = setup[:start] + setup[start + range_size :]
                if self.save_if_differs(name, config, [*shorter, last]):
                    setup = shorter
            range_size //= 2
        return [*setup, last]

    def simplify_config(self, config, cases):
        """Saves each case again with the first simpler configuration that has its difference."""
        remaining = dict(cases)
        for simpler in simpler_configs(config):
            if not remaining or simpler == config:
                continue

            refusals = self.start(simpler)
            if any(refusals):
                continue

            for name, steps in list(remaining.items()):
                if self.save_if_differs(name, simpler, steps):
                    del remaining[name]

    def save_if_differs(self, name, config, steps):
        """Runs the steps. If they show the difference, saves them as its case and returns True."""
        # A simpler configuration may lack the node of a step.
        if any(step.get("node", 1) > config.get("nodes", 1) for step in steps):
            return False

        run = self.run(steps)
        if name not in run.findings:
            return False
        write_case(self.out / f"{name}.jsonl", config, run.steps, run.answers)
        return True

    def save_failure(self, name, error):
        """Reports an exception, and saves the current steps and the logs of the clusters."""
        self.report(name, repr(error))

        no_answers = [{}] * len(self.current_steps)
        path = self.out / "unrepeated" / f"{name}.jsonl"
        write_case(path, self.kafka.config, self.current_steps, no_answers)
        shutil.copytree(
            self.directory,
            self.out / name,
            ignore=shutil.ignore_patterns("data-*"),
            dirs_exist_ok=True,
        )

    def report(self, name, details):
        print(f"new: {name}: {details}")
        self.known_names.add(name)
        self.count_difference(name)

    def count_difference(self, name):
        self.not_accepted[name] += 1
        self.progress[REQUESTS_SINCE_DIFFERENCE] = 0
        self.progress[CONFIGS_SINCE_DIFFERENCE] = 0


def api_versions(cluster):
    """Returns the range of versions of each API that the cluster offers."""
    with closing(cluster.connect()) as connection:
        offered = connection.call("ApiVersions", 0, {})["ApiKeys"]

    versions = {}
    for entry in offered:
        api = cluster.schemas.api(entry["ApiKey"])
        oldest = cluster.schemas.versions(api)[0]
        versions[api] = range(oldest, entry["MaxVersion"] + 1)
    return versions


def is_explained_by_placement(found):
    """Another placement explains other epochs and assignments, but no other error code."""
    has_other_error = any(difference.path.endswith("ErrorCode") for difference in found)
    return any(map(is_placement, found)) and not has_other_error


def likely_setups(steps):
    """Returns selections of the steps before a difference that often suffice to cause it. The last
    selection has all steps.
    """
    writes = [step for step in steps if not READ_ONLY.fullmatch(step["api"])]
    # The first step of a sequence creates its topics.
    creation = steps[:1]
    last_writes = writes[1:][-3:]
    return [[], creation, steps[:2], creation + last_writes, writes, steps]


def parse_options():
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
        "--until",
        type=int,
        metavar="REQUESTS",
        help="test configurations until this number of well-formed requests; replaces --configs",
    )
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
    binary = os.environ.get("OTTLA_BIN", "")
    if not os.access(binary, os.X_OK):
        parser.error(f"OTTLA_BIN: {binary} is not an executable file")
    return options


def run_seeds(campaign, options):
    def is_done(seed):
        if options.until:
            return campaign.progress[WELL_FORMED] >= options.until
        return seed == options.seed + options.configs

    for seed in itertools.count(options.seed):
        if is_done(seed):
            return

        try:
            campaign.test(seed, options.requests, options.plain)
        except (AssertionError, OSError) as error:
            # The signal has also stopped the brokers, so the cleanup of the sequence has failed.
            if is_interrupted(error):
                raise

            campaign.save_failure(f"failure_{seed}", error)
            # The next seed starts new processes.
            campaign.close()

        progress = ", ".join(f"{count} {name}" for name, count in campaign.progress.items())
        print(f"seed {seed}: {progress}")


def is_interrupted(error):
    """Returns whether the exception occurred while Ctrl-C or SIGTERM was being handled."""
    return bool(error) and (
        isinstance(error, KeyboardInterrupt) or is_interrupted(error.__context__)
    )


def print_counts(title, counts):
    print(f"{title}: {len(counts)} kinds of differences")
    for name, count in counts.most_common():
        print(f"{count:7} {name}")


def main():
    options = parse_options()
    (options.out / "unrepeated").mkdir(parents=True, exist_ok=True)
    # On SIGTERM, stop the clusters and print the results so far.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.stdout.reconfigure(line_buffering=True)
    # Apache Kafka never answers some invalid requests.
    kafka_codec.PATIENCE_S = 5

    with tempfile.TemporaryDirectory(prefix="differential-", dir="/dev/shm") as directory:
        campaign = Campaign(Path(directory), options.out)
        try:
            run_seeds(campaign, options)
        finally:
            campaign.close()
            print_counts("accepted", campaign.accepted)
            print_counts("not accepted", campaign.not_accepted)
    return bool(campaign.not_accepted)


if __name__ == "__main__":
    sys.exit(main())
