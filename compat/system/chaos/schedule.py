"""Injects faults in rounds. Each round is a random subset of the faults, followed by a quiet
period.

Apache Kafka keeps acknowledged records if one replica loses data while the others have it. A round
with data loss therefore starts and ends with all replicas in sync, and contains no other crash: the
controller cannot tell a crashed broker from one that has lost data.
"""

import itertools
import random
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from compat.system.chaos.faults import FAULTS, Effect, Injection

FAULTS_PER_ROUND = (1, 1, 2, 2, 3, 4)
# The quiet period and the shortest fault, relative to the longest fault.
QUIET_SHARE_MAX = 0.4
FAULT_SHARE_MIN = 0.1
# In a rolling replacement, one of this many rounds replaces a node.
ROUNDS_PER_REPLACEMENT = 3


class Schedule:
    """Chooses and injects the faults of one run, and counts them in `report`."""

    def __init__(self, cluster, report, chance):
        self.cluster = cluster
        self.plan = cluster.plan
        self.report = report
        self.chance = chance

        # A plan that names no faults uses all.
        requested = [FAULTS[name] for name in self.plan.faults or FAULTS]
        applicable = [fault for fault in requested if fault.applies(self.plan)]
        report.unavailable = {
            fault.name: fault.unavailable for fault in applicable if fault.unavailable
        }
        report.faults = Counter()

        # The fault `replace` is not chosen at random. It takes the nodes in turn.
        self.faults = [
            fault for fault in applicable if not fault.unavailable and fault.name != "replace"
        ]
        self.next_replaced = itertools.cycle(cluster.nodes.values())
        # Faults are taken from a shuffled queue, so that even a short run has many different ones.
        self.queue = []
        self.cancelled = threading.Event()

    def run(self, clients, end):
        """Runs rounds until the time `end`, or until the process `clients` exits."""
        for number in itertools.count(1):
            time.sleep(self.chance.uniform(0, QUIET_SHARE_MAX * self.plan.longest_fault_s))
            if time.monotonic() >= end or clients.poll() is not None:
                return

            self.cluster.restart_exited()
            replaces_node = self.plan.is_rolling and number % ROUNDS_PER_REPLACEMENT == 0
            self._run_round(self._choose(replaces_node), end)

    def _run_round(self, chosen, end):
        loses_data = any(fault.effect == Effect.DATA_LOSS for fault in chosen)
        if loses_data or any(fault.needs_started_node for fault in chosen):
            self.cluster.wait_in_sync()

        self._inject(chosen, end)

        # Half of the rounds start while the cluster still recovers, unless a JVM has to start.
        has_java = any(node.kind == "kafka" for node in self.cluster.nodes.values())
        if loses_data or has_java or self.chance.random() < 0.5:
            self.recover()

    def recover(self):
        start = time.monotonic()
        self.cluster.wait_in_sync()
        self.cluster.wait_until_repaired()
        seconds = round(time.monotonic() - start, 1)
        _log(f"in sync after {seconds} s")
        self.report.longest_recovery_s = max(self.report.longest_recovery_s, seconds)

    def _choose(self, replaces_node):
        """Takes the faults of the next round from the queue. Returns the victims by fault."""
        if not self.queue:
            self.queue = self.chance.sample(self.faults, len(self.faults))

        chosen = {}
        if replaces_node:
            chosen[FAULTS["replace"]] = [next(self.next_replaced)]

        size = self.chance.choice(FAULTS_PER_ROUND)
        for fault in list(self.queue):
            if len(chosen) == size:
                break
            if not all(_can_combine(fault, other) for other in chosen):
                continue

            candidates = self._possible_victims(fault, chosen)
            if candidates:
                count = self.chance.randint(1, len(candidates)) if fault.hits_several else 1
                chosen[fault] = self.chance.sample(candidates, count)
                self.queue.remove(fault)
            elif not chosen:
                # No node is busy, so the cluster has no node of a suitable kind. Without the
                # removal, the queue would never be refilled.
                self.queue.remove(fault)
        return chosen

    def _possible_victims(self, fault, chosen):
        """Returns the nodes that the fault may affect in addition to the `chosen` faults. Apart
        from network faults, each node has at most one fault.
        """
        busy = []
        for other, victims in chosen.items():
            if fault.effect != Effect.NETWORK and other.effect != Effect.NETWORK:
                busy += victims

        if fault.restarts:
            busy += [self.cluster[node_id] for node_id in self.plan.observed]

        nodes = self.cluster.nodes.values()
        # On a full disk, a write to a mapped index can make Apache Kafka answer a producer with
        # UNKNOWN_SERVER_ERROR. The real clients of the endurance run must see no error.
        if fault.name == "disk_full" and self.plan.observed:
            busy += [node for node in nodes if node.kind == "kafka"]

        return [node for node in nodes if node not in busy and node.kind in fault.kinds]

    def _inject(self, chosen, end):
        """Runs the faults concurrently, and counts those that had an effect."""
        with ThreadPoolExecutor() as pool:
            try:
                futures = {}
                for fault, victims in chosen.items():
                    injection = self._new_injection(fault, victims, end)
                    futures[fault.name] = pool.submit(fault.inject, injection)

                # Most faults return None. Only False means that there was no effect.
                effective = [
                    name for name, future in futures.items() if future.result() is not False
                ]
                self.report.faults.update(effective)
            except BaseException:
                # Leaving the pool waits for the other faults, so make them end.
                self.cancelled.set()
                self.cluster.kill()
                raise

    def _new_injection(self, fault, victims, end):
        planned_s = self.chance.uniform(FAULT_SHARE_MIN, 1) * self.plan.longest_fault_s
        remaining_s = max(0, end - time.monotonic())
        seconds = min(planned_s, remaining_s)

        names = [f"node {node.id} ({node.kind}, {node.log_path.name})" for node in victims]
        _log(f"{fault.name} for {seconds:.1f} s: {', '.join(names)}")

        # Each fault runs in its own thread, so it gets its own random generator.
        chance = random.Random(self.chance.random())
        return Injection(
            list(self.cluster.nodes.values()), victims, chance, seconds, self.cancelled
        )


def _can_combine(first, second):
    """Returns whether both faults may be in one round. A loss of data excludes other losses of data
    and crashes.
    """
    effects = {first.effect, second.effect}
    if Effect.DATA_LOSS not in effects:
        return True
    return Effect.NETWORK in effects or Effect.DELAY in effects


def _log(text):
    print(f"{time.strftime('%H:%M:%S', time.gmtime())} {text}", flush=True)
