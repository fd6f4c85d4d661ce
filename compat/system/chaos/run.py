"""The process of a run. Its argument is a directory with `plan.json`, to which it writes
`report.json`.
"""

import sys
import traceback
from pathlib import Path

from compat.lib import history
from compat.lib.beside import PATIENCE
from compat.system.chaos import network, sandbox
from compat.system.chaos.cluster import REPLICAS, ChaosCluster
from compat.system.chaos.faults import FAULTS
from compat.system.chaos.plan import Plan, Report
from compat.system.chaos.schedule import Schedule

# A run with fewer operations proves nothing.
LEAST = {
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
    plan, report = Plan.load(directory / "plan.json"), Report()
    network.create_bridge(plan.client_kbit)
    cluster = ChaosCluster(plan, directory)
    try:
        cluster.start()
        check(cluster, report)
    except AssertionError as failure:
        report.findings.append(str(failure))
    except Exception as failure:  # noqa: BLE001  # For example, the clients do not end. A finding keeps the data of the nodes.
        report.findings.append(f"{failure!r}\n{traceback.format_exc()}")
    finally:
        report.findings += cluster.panics()
        cluster.close(keep_data=bool(report.findings))
    report.save(directory / "report.json")


def check(cluster, report):
    def inject(clients, chance, end):
        schedule = Schedule(cluster, report, chance)
        try:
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
    options += [f"--topic-config={setting}" for setting in TIERED_TOPIC if plan.is_tiered]
    run = history.judged(
        cluster.brokers,
        cluster.directory,
        plan.seconds,
        plan.seed,
        inject,
        30 * PATIENCE,
        REPLICAS,
        options,
    )
    report.operations = run.counts
    if report.findings:
        return
    assert run.is_clean, f"the history is inconsistent or incomplete: {run.text}"
    assert report.faults, "no fault was injected"
    rare = {
        name: run.counts.get(name, 0)
        for name, least in LEAST.items()
        if run.counts.get(name, 0) < least
    }
    assert not rare, f"too few operations succeeded: {rare}\n{run.text}"
    cluster.wait_in_sync(with_reassignments=True)
    if plan.is_tiered:
        cluster.expect_only_remote_records()
    else:
        cluster.expect_identical_replicas()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
