"""The script of `just qualify`, in a repository with two small steps."""

import shutil
import signal
import sys

import pytest

from compat.lib.paths import ROOT

pytestmark = [pytest.mark.ci, pytest.mark.ottla]
STEPS = """
from collections import namedtuple

BUILD_CANDIDATE = BUILD_HELPERS = "true"
Step = namedtuple("Step", "name command summary summary_lines minutes_max")
STEPS = [
    Step("first", "echo $SEED >>$WORK/seeds; . $WORK/works", None, 1, 1),
    Step("ci", "cat $OTTLA_BIN", "candidate", 1, 1),
]
"""


class Repository:
    def __init__(self, ctx):
        self.ctx = ctx
        self.root = ctx.work_dir / "repository"
        for directory in ("packaging", "docs", "target/qualify/candidate"):
            (self.root / directory).mkdir(parents=True)

        shutil.copy(ROOT / "packaging/qualify", self.root / "packaging")
        self.write("packaging/qualification_steps.py", STEPS)
        self.write("docs/qualification.md", "")
        self.write(".gitignore", "target")
        self.git("init")
        self.commit("Cargo.toml")

        self.write("target/qualify/candidate/ottla", "candidate")
        self.write("target/qualify/candidate/commit", self.git("rev-parse", "HEAD")[:10])

    def write(self, path, text=""):
        (self.root / path).write_text(text)

    def git(self, *arguments):
        identity = ("-c", "user.name=test", "-c", "user.email=test@example.org")
        return self.ctx.sh("git", *identity, *arguments, cwd=self.root).out

    def commit(self, new_file):
        self.write(new_file)
        self.git("add", "--all")
        self.git("commit", "--message", new_file)

    def qualify(self, *arguments, rc=0):
        script = self.root / "packaging/qualify"
        return self.ctx.sh(sys.executable, "-B", script, *arguments, rc=rc)

    def report(self):
        return (self.root / "docs/qualification.md").read_text()


def test_a_repetition_needs_a_cause(ctx):
    repository = Repository(ctx)
    repository.qualify(rc=1)
    assert "1 passed, 0 passed only when repeated, 1 failed, 0 not run" in repository.report()
    assert not repository.qualify().out, "a step with a result has run again"

    repository.qualify("--explain", "no excuse", "first")
    assert "first: failed" in repository.qualify("--check", rc=1).err

    repository.write("target/qualify/works")
    repository.qualify("first")
    assert "first: passed only when repeated" in repository.qualify("--check", rc=1).err

    repository.qualify("--explain", "the cause", "first")
    repository.qualify("--check")
    assert "The release is qualified." in repository.report()


def test_an_interruption_needs_a_cause(ctx):
    repository = Repository(ctx)
    # The parent of the step is `timeout`, and its parent is the script.
    repository.write("target/qualify/works", "kill -KILL $(ps -o ppid= -p $PPID)")
    repository.qualify("first", rc=-signal.SIGKILL)

    repository.write("target/qualify/works")
    repository.qualify()
    interrupted_seed, next_seed = (repository.root / "target/qualify/seeds").read_text().split()
    assert next_seed == interrupted_seed
    assert "interrupted attempts: 1" in repository.report()
    assert "first: was interrupted" in repository.qualify("--check", rc=1).err

    repository.qualify("--explain", "a power failure", "first")
    repository.qualify("--check")


def test_the_report_applies_to_one_source(ctx):
    repository = Repository(ctx)
    assert "ci: not run" in repository.qualify("--check", rc=1).err
    repository.qualify("--explain", "no time", "*")
    assert "ci: must run" in repository.qualify("--check", rc=1).err
    repository.qualify("*", rc=1)

    repository.write("target/qualify/works")
    repository.write("fix")
    assert "commit these changes" in repository.qualify("first", rc=1).err
    repository.commit("fix")
    repository.qualify("first")
    assert "first: failed before" in repository.qualify("--check", rc=1).err
    repository.qualify("--explain", "the fix", "first")
    repository.qualify("--check")
    assert "failed before at" in repository.report()

    repository.qualify("--check", "--binary", repository.root / "target/qualify/candidate/ottla")
    other = repository.qualify("--check", "--binary", repository.root / "fix", rc=1)
    assert "differs from the binary that was tested" in other.err

    repository.commit("Cargo.lock")
    assert "the sources have changed" in repository.qualify("--check", rc=1).err
