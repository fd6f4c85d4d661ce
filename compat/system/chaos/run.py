"""The process of a run. Its argument is a directory with `plan.json`, to which it writes
`report.json`.
"""

import sys
import traceback
from pathlib import Path

from compat.lib import history
from compat.lib.beside import PATIENCE
from compat.system.chaos import endurance, network, sandbox
from compat.system.chaos.cluster import REPLICAS, ChaosCluster
from compat.system.chaos.faults import FAULTS
from compat.system.chaos.plan import Plan, Report
from compat.system.chaos.schedule import Schedule

# The minimum for each counter of the checker. A run with fewer operations proves nothing.
OPERATIONS_MIN = {
    "send ok": 20,
    "transactional send ok": 10,
    "commit ok": 3,
    "poll ok": 40,
    "read of offsets ok": 10,
    "read of ends ok": 2,
}
TIERED_TOPIC = ("remote.storage.enable=true", "local.retention.ms=4000")


def main(directory):
    sandbox.enter()
    plan = Plan.load(directory / "plan.json")
    report = Report()
    network.create_bridge(plan.client_kbit)
    cluster = ChaosCluster(plan, directory)
    try:
        cluster.start()
        check(cluster, report)
    except AssertionError as failure:
        report.findings.append(str(failure))
    except Exception as failure:  # noqa: BLE001
        # For example, the clients do not end. As a finding, this keeps the data of the nodes.
        report.findings.append(f"{failure!r}\n{traceback.format_exc()}")
    finally:
        report.findings += cluster.panics()
        cluster.close(keep_data=bool(report.findings))
    report.save(directory / "report.json")


def check(cluster, report):
    """Runs the clients under faults, and verifies their history and the logs of the replicas."""
    run = run_clients_with_faults(cluster, report)
    report.operations = run.counts
    if report.findings:
        return

    assert run.is_clean, f"the history is inconsistent or incomplete: {run.text}"
    assert report.faults, "no fault was injected"
    too_rare = {}
    for name, minimum in OPERATIONS_MIN.items():
        count = run.counts.get(name, 0)
        if count < minimum:
            too_rare[name] = count
    assert not too_rare, f"too few operations succeeded: {too_rare}\n{run.text}"

    cluster.wait_in_sync(with_reassignments=True)
    if cluster.plan.is_tiered:
        cluster.expect_only_remote_records()
    else:
        cluster.expect_identical_replicas()

    report.findings += endurance.drifts(report.samples)


def run_clients_with_faults(cluster, report):
    """Returns the result of the history checker."""

    def inject(clients, chance, end):
        schedule = Schedule(cluster, report, chance)
        try:
            if cluster.plan.observed:
                endurance.run(schedule, clients, end)
            else:
                schedule.run(clients, end)
            # The final reads fetch all records of the run within a fixed time.
            if cluster.plan.client_kbit:
                network.remove_client_limit()
            schedule.recover()
        except AssertionError as failure:
            report.findings.append(str(failure))
            clients.kill()
        return report.faults.total()

    plan = cluster.plan
    options = ["--temporary-damage"] if FAULTS["segment_damage"].applies(plan) else []
    if plan.is_tiered:
        options += [f"--topic-config={setting}" for setting in TIERED_TOPIC]

    return history.judged(
        cluster.brokers,
        cluster.directory,
        plan.seconds,
        plan.seed,
        inject_faults=inject,
        patience_s=30 * PATIENCE,
        replicas=REPLICAS,
        options=options,
    )


if __name__ == "__main__":
    main(Path(sys.argv[1]))
