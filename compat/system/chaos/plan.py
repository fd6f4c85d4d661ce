"""Parameters and result of a run. Both are passed between processes as JSON files."""

import json
from dataclasses import dataclass, field


class _Stored:
    def save(self, path):
        path.write_text(json.dumps(vars(self), indent=1))

    @classmethod
    def load(cls, path):
        return cls(**json.loads(path.read_text()))


@dataclass
class Plan(_Stored):
    seed: int
    seconds: int
    # "ottla" or "kafka" for each node. The first three nodes are the controllers.
    kinds: list
    # Whether the cluster is set up for production: dedicated controllers, host names, TLS and SASL
    # between the nodes, an authorizer, and topics with one and two replicas beside those of the
    # clients. Otherwise all nodes are brokers, and connect without TLS.
    is_realistic: bool = False
    # Whether the nodes are replaced by the other kind, one after another.
    is_rolling: bool = False
    # Whether every write is synced before it is acknowledged. All nodes may then lose power at
    # once.
    is_durable: bool = False
    # Whether the topics of the clients use tiered storage, with a local retention of a few seconds.
    is_tiered: bool = False
    # Ids of Ottla nodes that no fault restarts, so that leaks can accumulate. If there are any,
    # real clients run beside the checker, and the run measures these nodes (endurance.py).
    observed: list = field(default_factory=list)
    # Names of the faults to inject. Empty means all that apply to the cluster.
    faults: list = field(default_factory=list)
    longest_fault_s: float = 12
    # Limit of the bandwidth from the clients to the nodes, which limits the CPU time of the run. 0
    # means no limit.
    client_kbit: int = 0
    # Settings of all nodes, which replace those of the suite.
    overrides: dict = field(default_factory=dict)


@dataclass
class Report(_Stored):
    # Number of injected faults by name.
    faults: dict = field(default_factory=dict)
    # Reasons by name for the faults that this machine cannot inject.
    unavailable: dict = field(default_factory=dict)
    # Number of client operations by kind and outcome.
    operations: dict = field(default_factory=dict)
    # Longest time from the end of a round of faults until all replicas were in sync.
    longest_recovery_s: float = 0
    # The measurements of endurance.py, each with its figures by name.
    samples: list = field(default_factory=list)
    findings: list = field(default_factory=list)
