"""Runs the steps of a client program and prints their results, which ../steps.py evaluates."""

import traceback


def run(steps):
    """Runs the functions in order and prints `ok NAME` or `FAIL NAME reason` for each. Returns the
    exit code.
    """
    failed = 0
    for name, step in steps:
        try:
            step()
            print(f"ok {name}", flush=True)
        except Exception as error:  # noqa: BLE001  # Run the remaining steps after a failure.
            failed = 1
            traceback.print_exc()
            print(f"FAIL {name} {type(error).__name__}: {error}", flush=True)
    return failed
