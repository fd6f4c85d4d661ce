"""Evaluates the output of the client programs, which print one line per step."""

from compat.lib.harness import expect, expect_eq


def report(result, steps):
    """Fails unless every step was reported as passed. Missing steps count as failed."""
    reports = {line.split()[1] for line in result.lines if line.startswith("ok ")}
    failed = [line for line in result.lines if line.startswith("FAIL ")]
    silent = [
        step
        for step in steps
        if step not in reports and not any(line.startswith(f"FAIL {step} ") for line in failed)
    ]
    expect(not failed, "\n".join(failed), result)
    expect(not silent, f"no word of the steps {silent}", result)
    expect_eq(result.rc, 0, "exit code", result)
