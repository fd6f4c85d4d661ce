"""The faults. Each is a function that injects the fault, waits, and removes the fault. It returns
False if the fault had no effect.
"""

import re
import signal
import time
from collections.abc import Callable
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from enum import Enum

from compat.lib import disks
from compat.system.chaos import limits
from compat.system.chaos.cluster import METADATA_DIRECTORY
from compat.system.chaos.network import CLIENTS, CONTROLLER_PORT

# Produce, TxnOffsetCommit, EndTxn, WriteTxnMarkers, AddPartitionsToTxn and AlterPartition.
HELD_API_KEYS = (0, 28, 26, 27, 24, 56)
# Two clocks differ by less than the transaction timeout of the clients, which is 10 minutes.
CLOCK_OFFSET_MAX_S = 280
# A node may exit this long after a fault has ended, because it handles errors in the background.
EXIT_DELAY_S = 20
# Excludes deleted partitions and the metadata log.
PARTITION_DIRECTORY = r"(?!__cluster_metadata)[\w-]+-\d+"


class Effect(Enum):
    """The worst effect of a fault on a node, which determines the faults that it can be combined
    with.
    """

    NETWORK = "packets are lost or delayed"
    DELAY = "the node is slow or absent, and keeps its data"
    CRASH = "the process ends without a clean shutdown, and keeps its data"
    DATA_LOSS = "the node loses data that it has acknowledged"


@dataclass(frozen=True)
class Fault:
    name: str
    inject: Callable
    effect: Effect
    # Whether the fault may affect any number of nodes, instead of one.
    hits_several: bool = False
    # Whether the node must have completed its startup, during which it reads its resource limits
    # and needs disk space.
    needs_started_node: bool = False
    # The kinds of nodes to which the fault applies.
    kinds: tuple = ("ottla", "kafka")
    # Returns whether the fault applies to a plan.
    applies: Callable = lambda plan: True
    # The reason why this machine cannot inject the fault.
    unavailable: str = None


FAULTS = {}


def fault(effect, **options):
    def register(inject):
        FAULTS[inject.__name__] = Fault(inject.__name__, inject, effect, **options)
        return inject

    return register


class Injection:
    """The argument of a fault: the nodes that it affects, and its duration."""

    def __init__(self, nodes, victims, chance, seconds, cancelled):
        self.nodes, self.victims, self.chance, self.seconds = nodes, victims, chance, seconds
        self.victim = victims[0]
        self.others = [node for node in nodes if node not in victims]
        self._cancelled = cancelled

    def wait(self, share=1):
        self._cancelled.wait(share * self.seconds)

    def during(self, *contexts):
        """Enters the contexts for the duration of the fault."""
        with ExitStack() as stack:
            for context in contexts:
                stack.enter_context(context)
            self.wait()


# Processes


@fault(Effect.CRASH, hits_several=True)
def kill(it):
    for node in it.victims:
        node.kill9()
    _restart_one_by_one(it)


@fault(Effect.CRASH)
def crash_loop(it):
    """Kills a node repeatedly, also while it recovers its logs or catches up."""
    for _ in range(4):
        it.victim.kill9()
        it.victim.launch()
        it.wait(it.chance.random() ** 3 / 2)


@fault(Effect.DELAY)
def stop(it):
    it.victim.stop()
    _restart_one_by_one(it)


@fault(Effect.DELAY, hits_several=True)
def pause(it):
    for node in it.victims:
        node.process.send_signal(signal.SIGSTOP)
    for node in it.victims:
        it.wait(1 / len(it.victims))
        node.process.send_signal(signal.SIGCONT)


@fault(Effect.DELAY, applies=lambda plan: plan.is_rolling)
def replace(it):
    """Stops a node and starts the other kind on its directory."""
    it.victim.stop()
    it.victim.hand_over("kafka" if it.victim.kind == "ottla" else "ottla").launch()


def _restart_one_by_one(it):
    for node in it.victims:
        it.wait(it.chance.random() / len(it.victims))
        node.launch()


# Network


@fault(Effect.NETWORK)
def partition(it):
    """Splits the nodes into two groups. The clients reach both."""
    nodes = it.chance.sample(it.nodes, len(it.nodes))
    size = it.chance.randint(1, len(nodes) // 2)
    it.during(*_cut(nodes[:size], nodes[size:]))


@fault(Effect.NETWORK)
def isolate(it):
    """Disconnects a node from the other nodes and from the clients."""
    it.during(*_cut(it.victims, it.others), it.victim.host.drop_from([CLIENTS]))


@fault(Effect.NETWORK)
def one_way_partition(it):
    it.during(*_drop(*it.chance.sample([it.victims, it.others], 2)))


@fault(Effect.NETWORK)
def bridge_partition(it):
    """Splits the nodes into two groups, except for one node that reaches both."""
    others = it.chance.sample(it.others, len(it.others))
    it.during(*_cut(others[::2], others[1::2]))


@fault(Effect.NETWORK, applies=lambda plan: len(plan.kinds) > 3)
def ring_partition(it):
    """Lets each node reach only its two neighbours in a ring."""
    ring = it.chance.sample(it.nodes, len(it.nodes))
    it.during(
        *(
            context
            for at, node in enumerate(ring)
            for context in _drop((ring[at:] + ring[:at])[2:-1], [node])
        )
    )


@fault(Effect.NETWORK)
def client_partition(it):
    it.during(it.victim.host.drop_from([CLIENTS]))


@fault(Effect.NETWORK)
def controller_partition(it):
    """Disconnects a node from the controllers. Replication and clients are not affected."""
    ports = [f"tcp sport {CONTROLLER_PORT}", f"tcp dport {CONTROLLER_PORT}"]
    from_victim = [f"ip saddr {it.victim.host.address} {port}" for port in ports]
    it.during(it.victim.host.drop(*ports), *(node.host.drop(*from_victim) for node in it.others))


@fault(Effect.NETWORK, hits_several=True)
def packet_loss(it):
    it.during(
        *(
            node.host.drop(f"numgen random mod 100 < {it.chance.randint(2, 30)}")
            for node in it.victims
        )
    )


@fault(Effect.NETWORK, hits_several=True)
def slow_network(it):
    it.during(*(node.host.limit_bandwidth(it.chance.choice([16, 64, 256])) for node in it.victims))


@fault(Effect.NETWORK, hits_several=True)
def proxy_restart(it):
    """Resets the connections of healthy nodes, and refuses new ones for up to a second."""
    with ExitStack() as stack:
        for node in it.victims:
            stack.enter_context(node.host.reset_connections())
        time.sleep(min(it.seconds, it.chance.uniform(0.2, 1)))


@fault(Effect.NETWORK)
def hold_request(it):
    """Delays one request to each node, possibly until after its retry."""
    api_key = it.chance.choice(HELD_API_KEYS)
    with ExitStack() as stack:
        holds = [stack.enter_context(node.host.hold_request(api_key)) for node in it.nodes]
        it.wait()
        return any(was_held() for was_held in holds)


def _drop(senders, receivers):
    return [node.host.drop_from([sender.host.address for sender in senders]) for node in receivers]


def _cut(left, right):
    return _drop(left, right) + _drop(right, left)


# Clocks. Apache Kafka uses the wall clock for its timers, which stop after a jump back until the
# clock has caught up.


@fault(Effect.DELAY, kinds=("ottla",))
def clock_jump(it):
    """Shifts the clock until the next clock fault of the node."""
    it.victim.set_clock(it.chance.randint(-CLOCK_OFFSET_MAX_S, CLOCK_OFFSET_MAX_S))
    it.wait()


@fault(Effect.DELAY, kinds=("ottla",))
def clock_strobe(it):
    offset_s, jumps = it.chance.randint(1, CLOCK_OFFSET_MAX_S), int(it.seconds) + 1
    for jump in range(jumps):
        it.victim.set_clock(offset_s * (-1) ** jump)
        it.wait(1 / jumps)
    it.victim.set_clock(0)


# Disks. Apache Kafka loses committed records after it has lost unsynced data
# (docs/developing/checker.md), so its nodes keep theirs.


@fault(Effect.DATA_LOSS, kinds=("ottla",))
def power_cut(it):
    _cut_power(it.victims)
    _restart_one_by_one(it)


@fault(Effect.DATA_LOSS, hits_several=True, applies=lambda plan: plan.is_durable)
def power_cut_of_several(it):
    _cut_power(it.victims)
    _restart_one_by_one(it)


@fault(Effect.DATA_LOSS, kinds=("ottla",))
def file_damage(it):
    """Cuts the power, and damages segments and their indexes. Half of the partitions offer only
    their active segment.
    """
    _cut_power(it.victims)
    logs = [sorted(log.glob("*.log")) for log in _partition_directories(it.victim)]
    segments = [it.chance.choice(it.chance.choice([log, log[-1:]])) for log in logs if log]
    files = [
        file
        for segment in segments
        for file in sorted(segment.parent.glob(f"{segment.stem}.*"))
        if file.stat().st_size
    ]
    for file in it.chance.sample(files, min(len(files), 5)):
        _damage(it.victim, file, it.chance)
    _restart_one_by_one(it)
    return bool(files)


@fault(Effect.DATA_LOSS, kinds=("ottla",), applies=lambda plan: plan.is_realistic)
def segment_damage(it):
    """Damages a closed segment of each log while the node runs and replicas move."""
    logs = [sorted(log.glob("*.log"))[:-1] for log in _partition_directories(it.victim)]
    damaged = [_damage(it.victim, it.chance.choice(log), it.chance) for log in logs if log]
    it.wait()
    return any(damaged)


@fault(Effect.DATA_LOSS, kinds=("ottla",))
def metadata_damage(it):
    """Kills or stops a node, and damages a segment of its metadata log, its latest snapshot or
    `quorum-state`.
    """
    it.chance.choice([it.victim.kill9, it.victim.stop])()
    log = it.victim.data_dir / METADATA_DIRECTORY
    segments, snapshots = sorted(log.glob("*.log")), sorted(log.glob("*.checkpoint"))[-1:]
    kinds = [segments, segments, snapshots, [log / "quorum-state"]]
    is_damaged = _damage(
        it.victim,
        it.chance.choice(it.chance.choice([files for files in kinds if files])),
        it.chance,
    )
    _restart_one_by_one(it)
    return is_damaged


@fault(Effect.DATA_LOSS, kinds=("ottla",))
def disk_errors(it):
    """Makes writes to the device fail, so that fsync fails. The machine is then restarted with a
    working device.
    """
    it.victim.disk.fail_writes()
    it.wait()
    it.victim.kill9()
    it.victim.disk.shut_down()
    it.victim.disk.repair()
    it.victim.disk.remount()
    it.victim.launch()


@fault(Effect.CRASH, needs_started_node=True)
def disk_full(it):
    """Ottla must keep running. Apache Kafka exits, so this counts as a crash."""
    with _may_exit(it.victim) if it.victim.kind == "kafka" else nullcontext():
        it.victim.disk.fill()
        it.wait()
        it.victim.disk.unfill()


@fault(Effect.DELAY)
def disk_hang(it):
    it.victim.disk.freeze()
    it.wait()
    it.victim.disk.thaw()


@fault(Effect.DELAY, unavailable=limits.missing_controller("blkio"))
def slow_disk(it):
    it.during(limits.disk_writes(it.victim.pid, it.victim.disk.path, it.chance.choice([5, 20, 50])))


def _partition_directories(node):
    return [
        log
        for log in sorted(node.data_dir.iterdir())
        if re.fullmatch(PARTITION_DIRECTORY, log.name)
    ]


def _damage(node, file, chance):
    """Returns whether the file has changed. A running node may delete it at any time."""
    mutator, changed = chance.choice(disks.MUTATORS), None
    with suppress(FileNotFoundError):
        changed = disks.damage(file, mutator, chance)
        node.is_damaged = True
        print(f"{mutator.__name__} in {file}: {changed}", flush=True)
    return bool(changed)


def _cut_power(nodes):
    for node in nodes:
        node.process.kill()
    for node in nodes:
        node.disk.power_cut(node.process)


# Other resources


@fault(Effect.NETWORK, applies=lambda plan: plan.is_tiered)
def store_outage(it):
    """Makes all requests to remote storage fail, by replacing the link to its directory."""
    link = it.victim.work_dir.parent / "store" / "tier"
    for target, share in (("/dev/null", 1), (link.readlink(), 0)):
        link.with_name("new").symlink_to(target)
        link.with_name("new").replace(link)
        it.wait(share)


@fault(Effect.DELAY, unavailable=limits.missing_controller("cpu"))
def slow_cpu(it):
    it.during(limits.cpu(it.victim.pid, it.chance.randint(1, 3)))


@fault(Effect.CRASH, needs_started_node=True)
def no_memory(it):
    it.during(_may_exit(it.victim), limits.memory(it.victim.pid))


@fault(Effect.CRASH, needs_started_node=True)
def no_file_descriptors(it):
    it.during(_may_exit(it.victim), limits.file_descriptors(it.victim.pid))


@contextmanager
def _may_exit(node):
    yield
    node.may_exit_until = time.monotonic() + EXIT_DELAY_S
