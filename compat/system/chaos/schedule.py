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
QUIET, SHORTEST = 0.4, 0.1
# In a rolling replacement, one of this many rounds replaces a node.
ROUNDS_PER_REPLACEMENT = 3


class Schedule:
    def __init__(self, cluster, report, chance):
        self.cluster, self.plan, self.report, self.chance = cluster, cluster.plan, report, chance
        wanted = [
            fault
            for fault in map(FAULTS.get, self.plan.faults or FAULTS)
            if fault.applies(self.plan)
        ]
        report.unavailable = {
            fault.name: fault.unavailable for fault in wanted if fault.unavailable
        }
        report.faults = Counter()
        self.faults = [
            fault for fault in wanted if not fault.unavailable and fault.name != "replace"
        ]
        # Faults are taken from a shuffled queue, so that even a short run has many different ones.
        self.queue = []
        self.next_replaced = itertools.cycle(cluster.nodes.values())
        self.cancelled = threading.Event()

    def run(self, clients, end):
        for number in itertools.count(1):
            time.sleep(self.chance.uniform(0, QUIET * self.plan.longest_fault_s))
            if time.monotonic() >= end or clients.poll() is not None:
                return
            self.cluster.restart_exited()
            chosen = self._choose(
                replaces=self.plan.is_rolling and number % ROUNDS_PER_REPLACEMENT == 0
            )
            loses_data = any(fault.effect == Effect.DATA_LOSS for fault in chosen)
            if loses_data or any(fault.needs_started_node for fault in chosen):
                self.cluster.wait_in_sync()
            self._inject(chosen, end)
            # Some rounds start while the cluster still recovers, unless a JVM has to start.
            if (
                loses_data
                or any(node.kind == "kafka" for node in self.cluster.nodes.values())
                or self.chance.random() < 0.5
            ):
                self.recover()

    def recover(self):
        start = time.monotonic()
        self.cluster.wait_in_sync()
        self.cluster.wait_until_repaired()
        seconds = round(time.monotonic() - start, 1)
        _log(f"in sync after {seconds} s")
        self.report.longest_recovery_s = max(self.report.longest_recovery_s, seconds)

    def _choose(self, replaces):
        """Returns the victims by fault. Apart from network faults, each node has at most one
        fault.
        """
        if not self.queue:
            self.queue = self.chance.sample(self.faults, len(self.faults))
        chosen = {FAULTS["replace"]: [next(self.next_replaced)]} if replaces else {}
        size = self.chance.choice(FAULTS_PER_ROUND)
        for fault in list(self.queue):
            if len(chosen) == size:
                break
            if not all(_can_combine(fault, other) for other in chosen):
                continue
            busy = [
                node
                for other, victims in chosen.items()
                if Effect.NETWORK not in (fault.effect, other.effect)
                for node in victims
            ]
            candidates = [
                node
                for node in self.cluster.nodes.values()
                if node not in busy and node.kind in fault.kinds
            ]
            if candidates:
                chosen[fault] = self.chance.sample(
                    candidates, self.chance.randint(1, len(candidates)) if fault.hits_several else 1
                )
            if candidates or not chosen:
                self.queue.remove(fault)
        return chosen

    def _inject(self, chosen, end):
        with ThreadPoolExecutor() as pool:
            try:
                injected = {
                    fault: pool.submit(fault.inject, self._injection(fault, victims, end))
                    for fault, victims in chosen.items()
                }
                self.report.faults.update(
                    [fault.name for fault, done in injected.items() if done.result() is not False]
                )
            except BaseException:
                self.cancelled.set()
                self.cluster.kill()
                raise

    def _injection(self, fault, victims, end):
        seconds = max(
            0,
            min(
                self.chance.uniform(SHORTEST, 1) * self.plan.longest_fault_s, end - time.monotonic()
            ),
        )
        _log(
            f"{fault.name} for {seconds:.1f} s: "
            + ", ".join(f"node {node.id} ({node.kind}, {node.log_path.name})" for node in victims)
        )
        return Injection(
            list(self.cluster.nodes.values()),
            victims,
            random.Random(self.chance.random()),
            seconds,
            self.cancelled,
        )


def _can_combine(first, second):
    effects = {first.effect, second.effect}
    return Effect.DATA_LOSS not in effects or bool(effects & {Effect.NETWORK, Effect.DELAY})


def _log(text):
    print(f"{time.strftime('%H:%M:%S', time.gmtime())} {text}", flush=True)
