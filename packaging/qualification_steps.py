"""The steps of `just qualify`, in their order.

Each command runs in the root of the repository. $OTTLA_BIN is the candidate, $SEED is a new random
number, and $WORK is a directory for results.
"""

import shlex
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[1]


class Step(NamedTuple):
    name: str
    command: str
    # A regular expression for the figures in the output. The step fails if it does not match.
    summary: str | None = None
    # The number of matches that the report shows, from the end.
    summary_lines: int = 1
    minutes_max: int = 60


PYTEST = r"^=+ (.*\d+ passed.*?) in \d"
# The integration tests are the largest suite. The other lines have fewer than 100 tests.
CARGO_TEST = r"^test result: \w+\. (\d{3,} passed; \d+ failed)"

README_MODULE = "compat/packaging/qualification/test_readme.py"
SOURCE_BUILD_MODULE = "compat/packaging/containers/test_source_build.py"
# The directories that need more than an hour, with their number of steps.
PARTS = {"operations": 4, "cluster": 2, "kubernetes": 3, "tiered": 2}
# The checks of these directories run one at a time.
SERIAL = ("console", "kubernetes", "containers", "packages", "testing")

# All workloads of `benches/run steady`.
STEADY_PARTS = [
    [
        "100 partitions",
        "12 partitions",
        "12 partitions at a low rate",
        "100 partitions at a low rate",
        "1,000 partitions at a low rate",
        "no keys",
    ],
    [
        "50 producers and 50 consumers",
        "100 clients, 1,000 partitions",
        "librdkafka",
        "12 partitions at the retention limit",
        "beside a backlog",
        "highest rate",
    ],
    ["TLS", "three replicas", "mixed cluster"],
]


def relative(pattern):
    return sorted(str(path.relative_to(ROOT)) for path in ROOT.glob(pattern))


def source_steps():
    """These test the source of the candidate, not its binary."""
    yield Step("ci", "env -u OTTLA_BIN .ci/run", r"^\d+ passed, \d+ failed$", minutes_max=90)
    yield Step("readme", f"compat/run -m '' {README_MODULE}", PYTEST)
    yield Step("rust-portable", "just test-portable", CARGO_TEST)
    yield Step(
        "image-from-source", f"compat/run -m '' {SOURCE_BUILD_MODULE}", PYTEST, minutes_max=120
    )

    # 33 minutes on two cores leave a margin for an hour of CPU time.
    hour = r"^\d+ seeds, .* (?:[6-9]\d|\d{3,})\.\d CPU minutes, .*"
    for number in range(1, 7):
        yield Step(f"simulation-{number}", "just simulate --from $SEED --minutes 33 --jobs 2", hour)
    twice = "just simulate --from $SEED --minutes 10 --twice"
    yield Step("simulation-twice", twice, r"^\d+ seeds, .*")

    for path in relative("fuzz/fuzz_targets/*.rs"):
        target = Path(path).stem
        yield Step(f"fuzz-{target}", f"just fuzz 900 {target}", r"^Done (\d+ runs in \d+ second)")


def compat_steps():
    """Each check of compat/ belongs to exactly one of these steps, or to a source step."""
    for directory in relative("compat/[!t]*/*/"):
        name = Path(directory).name
        modules = relative(f"{directory}/test_*.py")
        modules = [path for path in modules if path not in (README_MODULE, SOURCE_BUILD_MODULE)]
        options = "-m ''" if name in SERIAL else "-m 'not alone and not outside' -n 3"

        count = PARTS.get(name, 1) if modules else 0
        for index in range(count):
            suffix = f"-{index + 1}" if count > 1 else ""
            command = f"compat/run {options} {' '.join(modules[index::count])}"
            yield Step(f"compat-{name}{suffix}", command, PYTEST)

    parallel = " ".join(f"--ignore-glob='compat/*/{name}'" for name in SERIAL)
    yield Step("compat-alone", f"compat/run -m 'alone and not outside' {parallel}", PYTEST)
    yield Step("compat-outside", "compat/run -m outside", PYTEST)

    tools = "OTTLA_TOOLS=$OTTLA_BIN compat/run -m 'ottla_tools and not alone' -n 3"
    yield Step("compat-with-ottla-tools", tools, PYTEST)


def campaign_steps():
    runs = r"^Runs: (.*)\. Reports"
    yield Step("upstream-1", r"just upstream --out $WORK/upstream '^kafka\.'", runs)
    yield Step("upstream-2", "just upstream --out $WORK/upstream --resume", runs)

    requests = r"^seed \d+: .*?(\d+ requests, \d+ well-formed requests)"
    for number in range(1, 5):
        command = "just differential --seed $SEED --until 25000 --out $WORK/differential-$SEED"
        yield Step(f"differential-{number}", command, requests)

    # A leak only shows in one long run.
    soak = "compat/system/chaos/soak --seed $SEED --clusters endurance --minutes 120"
    figures = r"^(?:p99|memory|descriptors) .*"
    yield Step("endurance", f"{soak} --client-kbit 100", figures, 5, minutes_max=160)

    disks = [
        ("corruption-cluster-1", "CLUSTER_CORRUPTIONS=1000", "test_campaign"),
        ("corruption-cluster-2", "CLUSTER_CORRUPTIONS=1000", "test_campaign"),
        ("corruption-node", "CORRUPTIONS=500", "test_corruption"),
        ("power-cuts", "POWER_CUTS=250", "test_power_cuts"),
    ]
    for name, size, module in disks:
        command = f"DISK_SEED=$SEED {size} compat/run -m '' compat/system/disks/{module}.py"
        yield Step(name, command, PYTEST)


def benchmark_steps():
    """These need an otherwise idle machine, and the same one."""
    yield Step("benchmark-smoke", "just bench-smoke")
    yield Step("benchmark-count", "env -u OTTLA_BIN just count")

    for index, workloads in enumerate(STEADY_PARTS):
        only = " ".join(f"--only {shlex.quote(name)}" for name in workloads)
        command = f"just bench --out $WORK/bench {only}{' --add' if index else ''}"
        yield Step(f"benchmark-steady-{index + 1}", command)


STEPS = [*source_steps(), *compat_steps(), *campaign_steps(), *benchmark_steps()]
