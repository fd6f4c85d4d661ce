"""Finds the check modules, runs their checks against Ottla or (--peer) Apache Kafka in parallel, and prints the results."""

import argparse
import fnmatch
import importlib.util
import itertools
import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import harness
from beside import PATIENCE
from broker import Broker
from jvm import COMPAT, TARGET, ToolJvm, ToolTimeout, clip
from jvm_pool import JvmPool
from ports import take_ports
from workers import side_by_side

# Checks run in parallel, because they mostly wait for timeouts, rebalances and JVM starts.
JOBS = 7
FIRST = ("cluster/check_rolling", "clients/check_clients", "streams/check_streams", "connect/check_distributed", "connect/check_mirror", "tools/takeover",
         "tools/dialogues", "tools/takeover_consumers", "tools/takeover_compacted", "tools/compaction", "realtext/check_realtext")
SLOWEST = 10
# Number of characters of each failure that are repeated at the end.
SUMMARY_CHARS = 2000
# If the machine freezes for seconds, clients that Ottla does not control can fail. A few failed checks are therefore
# repeated while no other check runs. Checks that look for lost, duplicate or changed data are not repeated, because
# such a fault may occur only once in a hundred runs.
RETRIED_MAX = 2
NEVER_RETRIED = ("protocol/check_history", "protocol/check_deliberate_bugs", "tools/takeover*", "cluster/*", "operations/*", "disks/*", "streams/*", "realtext/*", "clients/check_transactions", "clients/check_share_kills", "clients/check_frameworks")
PATTERNS = ["tools/*.py", "*/check*.py"]


class Suite:
    """State of a run: the shared broker, the warm JVMs, and the directory for all files."""

    def __init__(self, kind, run_dir, record):
        self.kind = kind
        self.run_dir = run_dir
        self.record = record
        self._fixtures_built = 0
        self._fixtures = {}  # key -> (value or failure, context in which it was built)
        self.tools = ToolJvm(run_dir)
        self.jvm_pool = JvmPool()
        self._shared = None
        self._shared_starts = 0

    def shared_broker(self):
        if self._shared is None or not self._shared.running():
            name = f"shared-{self._shared_starts}"
            self._shared_starts += 1
            self._shared = Broker(self.kind, self.run_dir / name, self.tools)
            self._shared.start()
        return self._shared

    def fixture(self, key, build):
        """Returns a shared value, which the first caller builds. A failed build is not repeated and fails all checks that need it."""
        if key not in self._fixtures:
            self._fixtures_built += 1
            ctx = harness.Ctx(self, f"fixture-{self._fixtures_built}-{key}")
            try:
                built = build(ctx)
            except Exception as failure:
                ctx.close()
                built = harness.CheckFailed(f"failed to build the fixture of this check: {failure if isinstance(failure, AssertionError) else traceback.format_exc()}")
            self._fixtures[key] = built, ctx
        built, _ = self._fixtures[key]
        if isinstance(built, Exception):
            raise built
        return built

    def module_ends(self):
        """Fixtures that run processes end with the module that requested them. Fixtures that only create files remain for all
        modules."""
        for key, (_, ctx) in list(self._fixtures.items()):
            if ctx.runs_something():
                ctx.close()
                del self._fixtures[key]
        self.tools.close_if_clients_remain()

    def shared_broker_died(self):
        return self._shared is not None and self._shared.starts > 0 and not self._shared.running()

    def close(self):
        failure = None
        for _, ctx in self._fixtures.values():
            ctx.close()
        if self._shared is not None and self._shared.running():
            try:
                self._shared.stop()
            except AssertionError as error:
                failure = error
        self.tools.close()
        self.jvm_pool.close()
        return failure


def main(argv):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    options = parse(argv)
    checks = [found for found in discover() if wanted(found, options)]
    if options.list:
        for found in checks:
            print(f"{found['module']}: {found['name']}" + (f"  [{', '.join(sorted(found['tags']))}]" if found["tags"] else ""))
        return 0
    run_dir = Path(tempfile.mkdtemp(prefix="run-", dir=TARGET))
    started = time.monotonic()

    def worker(index, modules, directory="worker"):
        take_ports(index, options.jobs)
        suite = Suite("kafka" if options.peer else "ottla", run_dir / f"{directory}-{index}", options.record)
        return run_modules(suite, modules)
    together = [found for found in checks if "alone" not in found["tags"]]
    modules = [list(group) for _, group in itertools.groupby(in_order(together), key=lambda found: found["module"])]
    outcomes = run_all(worker, modules, options.jobs)
    # Other checks would raise the latencies that these measure.
    alone = [found for found in checks if "alone" in found["tags"]]
    outcomes.update(run_all(partial(worker, directory="alone"), [alone], 1))
    flaky = retry_failed(partial(worker, directory="retry"), checks, outcomes) if options.retry_failed else []
    failed = {name: outcome.error for name, outcome in outcomes.items() if outcome.error is not None}
    failed.update({found["name"]: "the worker ended without reporting a result" for found in checks if found["name"] not in outcomes})
    print_slowest(outcomes.values())
    if flaky:
        print("\nflaky (failed in parallel with other checks, passed alone):\n" + "\n".join(f"  {name}" for name in flaky))
    print_summary(checks, failed, time.monotonic() - started, run_dir, options.keep or flaky)
    return 1 if failed or not checks else 0


def run_all(worker, modules, jobs):
    """Returns the outcomes by name. Prints each one when its check ends."""
    outcomes = {}
    for outcome in side_by_side(worker, modules, jobs):
        outcomes[outcome.name] = outcome
        print(outcome, flush=True)
    return outcomes


def retry_failed(worker, checks, outcomes):
    """Repeats the one or two failed checks while no other check runs. Returns the names of the checks that now pass, and replaces their
    outcomes."""
    failed = [found for found in checks if found["name"] in outcomes and outcomes[found["name"]].error is not None]
    failures = sum(outcome.error is not None for outcome in outcomes.values())
    if not failed or failures > RETRIED_MAX or len(failed) < failures:
        return []
    retried = [found for found in failed if not any(fnmatch.fnmatch(found["module"], pattern) for pattern in NEVER_RETRIED)]
    if not retried:
        return []
    print("\nretrying the failed checks alone:", flush=True)
    passed = {name: outcome for name, outcome in run_all(worker, [retried], 1).items() if outcome.error is None}
    outcomes.update(passed)
    return [found["name"] for found in retried if found["name"] in passed]


def run_modules(suite, modules):
    """Yields the outcome of every check in these modules, and of their cleanup."""
    try:
        for module in modules:
            for found in module:
                yield run_one(suite, found)
            suite.module_ends()
    finally:
        failure = suite.close()
    if failure is not None:
        yield Outcome(f"shutdown of the shared broker in {suite.run_dir.name}", 0, 0, str(failure))


def parse(argv):
    parser = argparse.ArgumentParser(prog="compat/run", description="Tests Ottla with Apache Kafka's own tools and with the common clients.")
    parser.add_argument("--peer", action="store_true", help="test Apache Kafka 4.4.0 instead of Ottla, to validate the checks")
    parser.add_argument("--only", action="append", default=[], metavar="PATTERN", help="only checks whose module or name contains (or globs to) PATTERN; repeatable")
    parser.add_argument("--skip", action="append", default=[], metavar="PATTERN", help="skip checks that match PATTERN, as for --only")
    parser.add_argument("--list", action="store_true", help="list the checks and stop")
    parser.add_argument("--keep", action="store_true", help="keep the brokers' directories and logs even if all checks pass")
    parser.add_argument("--quick", action="store_true", help='skip checks tagged "slow"')
    parser.add_argument("--full", action="store_true", help='also run checks tagged "full", which take too long for CI')
    parser.add_argument("--outside", action="store_true", help='also run checks tagged "outside", which use programs that are in no package registry')
    parser.add_argument("--containers", action="store_true", help='also run checks tagged "containers", which build and run the images with Docker')
    parser.add_argument("--jobs", type=int, default=JOBS, metavar="N", help=f"maximum number of modules that run in parallel ({JOBS})")
    parser.add_argument("--retry-failed", action="store_true", help=f"retry up to {RETRIED_MAX} failed checks alone and report those that pass as flaky; checks for data loss are never retried")
    parser.add_argument("--record", action="store_true", help="with --peer: write the files of tools/data/ from Apache Kafka's responses")
    options = parser.parse_args(argv)
    if options.record and not options.peer:
        parser.error("--record needs --peer")
    return options


def discover():
    paths = sorted({path for pattern in PATTERNS for path in COMPAT.glob(pattern) if not path.name.startswith("_")})
    found = []
    for path in paths:
        module_name = str(path.relative_to(COMPAT).with_suffix(""))
        first = len(harness.REGISTRY)
        sys.path.insert(0, str(path.parent))
        spec = importlib.util.spec_from_file_location("compat_" + module_name.replace("/", "_").replace("-", "_"), path)
        spec.loader.exec_module(importlib.util.module_from_spec(spec))
        sys.path.pop(0)
        found += [{**entry, "module": module_name} for entry in harness.REGISTRY[first:]]
    names = [entry["name"] for entry in found]
    duplicates = {name for name in names if names.count(name) > 1}
    if duplicates:
        raise SystemExit(f"duplicate check names: {sorted(duplicates)}")
    return found


def wanted(found, options):
    def named(pattern):
        return any(pattern in text or fnmatch.fnmatch(text, pattern) for text in (found["module"], found["name"]))
    left_out = {"slow": options.quick, "ottla": options.peer, "full": not options.full, "outside": not options.outside, "containers": not options.containers}
    if any(left_out.get(tag) for tag in found["tags"]):
        return False
    return (not options.only or any(map(named, options.only))) and not any(map(named, options.skip))


def in_order(checks):
    """Sorts the modules by decreasing duration, so that all workers finish at about the same time."""
    return sorted(checks, key=lambda found: FIRST.index(found["module"]) if found["module"] in FIRST else len(FIRST))


@dataclass
class Outcome:
    """Result of a check. `error` is None if it passed."""

    name: str
    seconds: float
    cpu_s: float
    error: str | None

    def __str__(self):
        line = f"{'ok  ' if self.error is None else 'FAIL'} {self.name} ({self.seconds:.1f} s, {self.cpu_s:.1f} s of CPU)"
        return line if self.error is None else line + "\n     " + self.error.rstrip().replace("\n", "\n     ")


def run_one(suite, found):
    ctx = harness.Ctx(suite, found["name"])
    started, cpu_before_s = time.monotonic(), cpu_used_s()
    error = None
    timeout_s = PATIENCE * found["timeout_s"]
    signal.signal(signal.SIGALRM, lambda *_: (_ for _ in ()).throw(ToolTimeout(f"the check did not end within {timeout_s} s")))
    signal.alarm(timeout_s)
    try:
        if not found["own_broker"]:
            suite.shared_broker()
        found["run"](ctx)
    except AssertionError as failure:
        place = next((frame for frame in reversed(traceback.extract_tb(failure.__traceback__)) if "/lib/" not in frame.filename), None)
        error = f"{f'{Path(place.filename).name}:{place.lineno}: ' if place else ''}{failure}"
    except Exception:  # An unexpected exception must not end the run.
        error = traceback.format_exc()
    finally:
        signal.alarm(0)
        ctx.close()
    if error is None and suite.shared_broker_died():
        error = f"the shared broker died; see {suite._shared.log_path}"
    return Outcome(found["name"], time.monotonic() - started, cpu_used_s() - cpu_before_s, error)


def cpu_used_s():
    """Returns the CPU time of this process and its children, including those that still run, such as the warm JVMs."""
    ticks = 0
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):
            fields = Path(f"/proc/{pid}/stat").read_text(errors="replace").rsplit(")", 1)[1].split()
            # See proc(5): ppid is field 4, and utime, stime, cutime and cstime are fields 14 to 17.
            if os.getpid() in (int(pid), int(fields[1])):
                ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def print_slowest(outcomes):
    """Prints the checks of a long run that take the most time, and those that need the most CPU time."""
    if len(outcomes) <= 2 * SLOWEST:
        return
    for title, field in (("slowest", "seconds"), ("most CPU time", "cpu_s")):
        print(f"\n{title}:")
        for outcome in sorted(outcomes, key=lambda outcome: -getattr(outcome, field))[:SLOWEST]:
            print(f"  {getattr(outcome, field):5.1f} s  {outcome.name}")


def print_summary(checks, failed, seconds, run_dir, keep):
    """`failed` contains the errors by name. They are printed again at the end, because often only the end of a log is kept."""
    if failed:
        print("\nfailed:")
    for name, error in failed.items():
        print(f"  {name}\n     " + clip(error, SUMMARY_CHARS).replace("\n", "\n     "))
    if failed or keep:
        print(f"directories and logs: {run_dir.relative_to(COMPAT.parent)}")
    else:
        shutil.rmtree(run_dir, ignore_errors=True)
    print(f"{seconds:.0f} s, {cpu_used_s():.0f} s of CPU")
    print(f"{len(checks) - len([n for n in failed if any(c['name'] == n for c in checks)])} passed, {len(failed)} failed", flush=True)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
