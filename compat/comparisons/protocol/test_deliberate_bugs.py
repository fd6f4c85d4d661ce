"""Verifies the history checker: `deliberate_bugs.json` lists bugs that real brokers have had. They
are inserted into a copy of the source and enabled one by one. The checker must find each of them,
and report nothing without a bug.

Each bug replaces a text that must occur exactly once in its file. In the replacement, `TEXT` is the
replaced text, and `BUG` is true in every n-th call (`interval`) if the bug is enabled. A bug that
occurs every time is too easy to find, but a long interval hides it: on a busy machine a broker does
little work between two kills. `found_by` lists the rules that must detect the bug. If only other
rules report it, it was found by chance.

$DELIBERATE_BUGS selects some of them.
"""

import json
import os
import random
import shutil
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from compat.lib import build, history
from compat.lib.harness import expect
from compat.lib.paths import ROOT, TARGET

pytestmark = pytest.mark.ottla

SECONDS = 12
LIFE_S = (0.7, 2.5)
# Most faults are only visible after a kill at the right moment, and some are found only in the
# second or third run.
RUNS_MAX = 12
# Some faults make clients wait forever, so the timeout is short. Without a fault, the timeout is
# longer for busy machines.
PATIENCE_S = 20
PATIENCE_WITH_NOTHING_S = 60
# Runs are parallel, because clients and brokers mostly wait.
SIDE_BY_SIDE = 3

HERE = Path(__file__).parent
PROGRAM = "broker-with-bugs"
BUGS = {bug["name"]: bug for bug in json.loads((HERE / "deliberate_bugs.json").read_text())}
NOTHING = "nothing"


@pytest.mark.timeout(2700)
def test_build_broker():
    """Build the broker.

    This is a separate check, so that a bug that no longer compiles is found without the long
    search.
    """
    build_with_bugs()


@pytest.mark.timeout(4500)
def test_deliberate_bugs(ctx):
    """Deliberate bugs are found."""
    program = build_with_bugs()
    wanted = os.environ.get("DELIBERATE_BUGS", "").split() or [NOTHING, *BUGS]
    seeds = random.Random(int(os.environ.get("CHECKER_SEED", random.randrange(1 << 32))))
    with ThreadPoolExecutor(SIDE_BY_SIDE) as pool:
        wrong = list(
            pool.map(lambda bug: hunt(ctx, program, bug, seeds.randrange(1 << 32)), wanted)
        )
    assert not any(wrong), "\n".join(filter(None, wrong))


def hunt(ctx, program, bug, seed):
    """Returns the error, if the bug was not found or a violation was reported without a bug;
    otherwise None.
    """
    started = time.monotonic()
    operations = 0
    patience_s = PATIENCE_WITH_NOTHING_S if bug == NOTHING else PATIENCE_S

    def told(is_well, what):
        print(
            f"{'' if is_well else 'WRONG '}{bug:<24} {time.monotonic() - started:6.0f} s"
            f" {operations:7} operations  {what}",
            flush=True,
        )
        return None if is_well else f"{bug}: {what}"

    for number in range(1 if bug == NOTHING else RUNS_MAX):
        broker = ctx.new_broker(history.SETTINGS, start=False, name=f"{bug}-{number}")
        broker.program = program
        broker.env = {} if bug == NOTHING else {"OTTLA_DELIBERATE_BUG": bug}
        try:
            run = history.run(
                broker.start(),
                ctx.work_dir / f"{bug}-{number}",
                SECONDS,
                seed + number,
                LIFE_S,
                patience_s,
            )
        except Exception as failure:  # noqa: BLE001
            return told(False, f"run {number + 1}, {failure}")
        broker.kill9()
        operations += sum(run.counts.values())
        if bug == NOTHING:
            return told(run.is_clean, "nothing is found" if run.is_clean else run.text)
        if set(BUGS[bug]["found_by"]) & set(run.rules):
            return told(True, f"run {number + 1}: {', '.join(run.rules)}")
    return told(False, f"not found; the last of {RUNS_MAX} runs: {run.text}")


def build_with_bugs():
    """Builds a copy of the source with all bugs as a debug build, which shares all crates without
    bugs with other debug builds.
    """
    build.need("cargo")
    copy, target = TARGET / "deliberate-bugs", history.target_dir()
    write_changed(source_with_bugs(), copy)
    build.run(
        [
            "cargo",
            "build",
            "--bin",
            PROGRAM,
            "--manifest-path",
            copy / "Cargo.toml",
            "--target-dir",
            target / "deliberate-bugs",
        ],
        cwd=ROOT,
        env={"CARGO_BUILD_BUILD_DIR": str(target)},
    )
    return target / "deliberate-bugs" / "debug" / PROGRAM


def source_with_bugs():
    """Returns the content of all source files by path."""
    paths = [
        ROOT / "Cargo.toml",
        ROOT / "Cargo.lock",
        *(path for folder in ("src", "tests", "benches") for path in (ROOT / folder).rglob("*")),
    ]
    files = {str(path.relative_to(ROOT)): path.read_bytes() for path in paths if path.is_file()}

    def replace(name, file, text, replacement):
        expect(
            files.get(file, b"").count(text.encode()) == 1,
            f"{name}: {file} must contain this text exactly once: {text}",
        )
        files[file] = files[file].replace(text.encode(), replacement.encode())

    for name, bug in BUGS.items():
        call = f'crate::deliberate_bugs::occurs("{name}", {bug["interval"]})'
        replace(
            name,
            bug["file"],
            bug["text"],
            bug["replacement"].replace("TEXT", bug["text"]).replace("BUG", call),
        )
    for crate in {"/".join(Path(bug["file"]).parts[:3]) for bug in BUGS.values()}:
        files[f"{crate}/deliberate_bugs.rs"] = (HERE / "deliberate_bugs.rs").read_bytes()
        # The inserted code may cause warnings.
        files[f"{crate}/lib.rs"] = b"#![allow(warnings)]\n" + files[f"{crate}/lib.rs"]
        # The checksum changes when a bug is removed, so Cargo compiles the crate again.
        files[f"{crate}/lib.rs"] += (
            f"mod deliberate_bugs; // {zlib.crc32(repr(BUGS).encode())}\n".encode()
        )
        # With the same version, Cargo would reuse crates of this build in ordinary debug builds,
        # with the bugs.
        replace(
            "version", f"{crate}/Cargo.toml", "\nversion.workspace = true", '\nversion = "0.0.0"'
        )
    for path in (HERE / "broker_with_bugs").iterdir():
        files[f"src/apps/broker_with_bugs/{path.name}"] = path.read_bytes()
    return files


def write_changed(files, folder):
    """Makes `folder` contain exactly these files. Files that equal the original have its
    modification time, and unchanged files keep theirs, so Cargo does not compile them again.
    """
    for path in sorted(folder.rglob("*"), reverse=True):
        if path.is_dir() and not any(path.iterdir()):
            path.rmdir()
        elif path.is_file() and str(path.relative_to(folder)) not in files:
            path.unlink()
    for name, content in files.items():
        path, original = folder / name, ROOT / name
        if not path.exists() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
        if original.exists() and original.read_bytes() == content:
            shutil.copystat(original, path)
