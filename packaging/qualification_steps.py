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
    # The limit for a step that hangs. On two cores, most steps need less than an hour.
    minutes_max: int = 120


TARGET = "x86_64-unknown-linux-gnu"
# The other targets of a release. Their files are only built.
CROSS_TARGETS = ("aarch64-unknown-linux-gnu", "x86_64-apple-darwin", "aarch64-apple-darwin")

# These two scripts copy their programs into the directory $0.
BUILD_CANDIDATE = f"""
    packaging/install-tools
    packaging/build {TARGET} --release
    cp --remove-destination target/{TARGET}/release/ottla "$0"
"""
BUILD_HELPERS = """
    cargo build --quiet --release -p ottla-checker -p ottla-bench-driver
    cp --update --remove-destination target/release/{ottla-checker,bench-driver} "$0"
"""

PYTEST = r"^=+ (.*\d+ passed.*?) in \d"
TEST_COUNT = r"^\d+ passed, \d+ failed$"

# These modules compile the broker several times, and are steps of their own.
LONG_MODULES = {
    "deliberate-bugs": "compat/comparisons/protocol/test_deliberate_bugs.py",
    "image-from-source": "compat/packaging/containers/test_source_build.py",
    "readme": "compat/packaging/qualification/test_readme.py",
    "targets": "compat/packaging/packages/test_targets.py",
}
# The directories that need more than an hour, with their number of steps.
PARTS = {"operations": 4, "cluster": 2, "kubernetes": 3, "tiered": 2}
# The checks of these directories run one at a time.
SERIAL = ("console", "kubernetes", "containers", "packages", "testing")

# Builds the candidate again, with other paths for the repository and for the crates.
REBUILD = f"""
    other=$(mktemp -d)
    trap 'rm -rf "$other"' EXIT
    cp -r "${{CARGO_HOME:-$HOME/.cargo}}" "$other/cargo"
    git clone . "$other/clone"
    cd "$other/clone"
    packaging/install-tools
    CARGO_HOME=$other/cargo packaging/build {TARGET} --release
    cmp target/{TARGET}/release/ottla "$OTTLA_BIN"
"""

# Disjoint patterns that select all of Apache Kafka's integration tests.
UPSTREAM_PARTS = {
    "api": r"^kafka\.api\.",
    "core": r"^kafka\.(?!api\.)",
    "clients": r"^org\.apache\.kafka\.clients\.",
    "connect": r"^org\.apache\.kafka\.connect\.",
    "streams": r"^org\.apache\.kafka\.streams\.",
    "tools": r"^org\.apache\.kafka\.tools\.",
    "others": r"^(?!kafka\.|org\.apache\.kafka\.(clients|connect|streams|tools)\.)",
}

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
    yield Step("ci", "env -u OTTLA_BIN .ci/run", TEST_COUNT, minutes_max=90)
    yield Step("rebuild", REBUILD)
    yield Step("rust-portable", "just test-portable")
    yield Step("audit", "just audit")
    for name, module in LONG_MODULES.items():
        yield Step(name, f"compat/run -m '' {module}", PYTEST)

    for target in CROSS_TARGETS:
        binaries = f"$OTTLA_BIN target/{target}/release/ottla"
        package = f"packaging/release --out $WORK/files-{target} --binary {binaries}"
        yield Step(f"files-{target}", f"packaging/build {target} --release; {package}")

    # The first call compiles the simulator, which must not count as its CPU time. The result of a
    # seed does not depend on the load of the machine, so these steps can run beside others.
    simulate = "just simulate --help; just simulate --from $SEED"
    half_hour = r"^\d+ seeds, .* [3-9]\d\.\d CPU minutes, .*"
    for number in range(1, 13):
        yield Step(f"simulation-{number}", f"{simulate} --cpu-minutes 30", half_hour)
    yield Step("simulation-twice", f"{simulate} --minutes 10 --twice", r"^\d+ seeds, .*")
    # Only a campaign of this size fails if an action or a guarantee never occurs.
    yield Step("simulation-coverage", f"{simulate} --seeds 500", r"^500 seeds, .*")

    for path in relative("fuzz/fuzz_targets/*.rs"):
        target = Path(path).stem
        yield Step(f"fuzz-{target}", f"just fuzz 900 {target}", r"^Done (\d+ runs in \d+ second)")


def compat_steps():
    """Each check of compat/ belongs to exactly one of these steps, or to a source step."""
    for directory in relative("compat/[!t]*/*/"):
        name = Path(directory).name
        modules = relative(f"{directory}/test_*.py")
        modules = [path for path in modules if path not in LONG_MODULES.values()]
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
    for name, pattern in UPSTREAM_PARTS.items():
        command = f"just upstream --out $WORK/upstream-{name} {shlex.quote(pattern)}"
        yield Step(f"upstream-{name}", command, runs)

    requests = r"^seed \d+: .*?(\d+ requests, \d+ well-formed requests)"
    for number in range(1, 5):
        command = "just differential --seed $SEED --until 25000 --out $WORK/differential-$SEED"
        yield Step(f"differential-{number}", command, requests)
    for number in range(1, 3):
        command = "just admission --seed $SEED --configs 20 --doubtful 100"
        yield Step(f"admission-{number}", command, r"^seed \d+: (.*)")

    # A leak only shows in one long run.
    soak = "compat/system/chaos/soak --seed $SEED --clusters endurance --minutes 120"
    figures = r"^(?:\| total \|[^a-z]*|(?:p99|memory|descriptors|finding:) .*|\w+ was not injected)"
    yield Step("endurance", f"{soak} --client-kbit 100", figures, 12, minutes_max=160)

    in_cluster = ("CLUSTER_CORRUPTIONS=1000", "test_campaign", r" s: .*?(corruptions: \d+)")
    disks = [
        ("corruption-cluster-1", *in_cluster),
        ("corruption-cluster-2", *in_cluster),
        ("corruption-node", "CORRUPTIONS=2000", "test_corruption", r"all files: .*"),
        ("power-cuts", "POWER_CUTS=1000", "test_power_cuts", r"cuts during a commit: .*"),
    ]
    for name, size, module, counts in disks:
        command = f"DISK_SEED=$SEED {size} compat/run -s -m '' compat/system/disks/{module}.py"
        yield Step(name, command, counts)


def benchmark_steps():
    """These need an otherwise idle machine, and the same one."""
    yield Step("benchmark-smoke", "just bench-smoke")
    yield Step("benchmark-count", "env -u OTTLA_BIN just count")

    # The parts add their figures to one directory for each candidate.
    out = "$WORK/bench-$(sha256sum <$OTTLA_BIN | cut -c-10)"
    readme_rows = r"^(?:100 partitions|TLS|highest rate): .*"
    for index, workloads in enumerate(STEADY_PARTS):
        only = " ".join(f"--only {shlex.quote(name)}" for name in workloads)
        command = f"just bench --out {out} --add {only}"
        yield Step(f"benchmark-steady-{index + 1}", command, readme_rows, 2)


STEPS = [*source_steps(), *compat_steps(), *campaign_steps(), *benchmark_steps()]
