"""The faults. Each is a function that injects the fault, waits, and removes the fault. It returns
False if the fault had no effect.

The decorator `@fault` registers a function in FAULTS, from which schedule.py chooses. The argument
`injection` has the affected nodes, the duration, and the random generator `chance`.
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
from compat.system.chaos.cluster import MEASURED_TOPIC, METADATA_DIRECTORY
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

    @property
    def restarts(self):
        """Whether the fault may end the process of a node."""
        return self.effect in (Effect.CRASH, Effect.DATA_LOSS) or self.name in ("stop", "replace")


FAULTS = {}


def fault(effect, **options):
    """Returns a decorator that registers a fault under the name of its function."""

    def register(inject):
        FAULTS[inject.__name__] = Fault(inject.__name__, inject, effect, **options)
        return inject

    return register


class Injection:
    """The argument of a fault: the nodes that it affects, and its duration."""

    def __init__(self, nodes, victims, chance, seconds, cancelled):
        self.nodes = nodes
        self.victims = victims
        self.chance = chance
        self.seconds = seconds
        self.victim = victims[0]
        self.others = [node for node in nodes if node not in victims]
        self._cancelled = cancelled

    def wait(self, share=1):
        """Waits for this share of the duration, or until the run is cancelled."""
        self._cancelled.wait(share * self.seconds)

    def during(self, *contexts):
        """Enters the contexts for the duration of the fault."""
        with ExitStack() as stack:
            for context in contexts:
                stack.enter_context(context)
            self.wait()


# Processes


@fault(Effect.CRASH, hits_several=True)
def kill(injection):
    for node in injection.victims:
        node.kill9()
    _restart_one_by_one(injection)


@fault(Effect.CRASH)
def crash_loop(injection):
    """Kills a node repeatedly, also while it recovers its logs or catches up."""
    for _ in range(4):
        injection.victim.kill9()
        injection.victim.launch()
        # The cube favours short waits, after which the node is still starting.
        injection.wait(injection.chance.random() ** 3 / 2)


@fault(Effect.DELAY)
def stop(injection):
    injection.victim.stop()
    _restart_one_by_one(injection)


@fault(Effect.DELAY, hits_several=True)
def pause(injection):
    for node in injection.victims:
        node.process.send_signal(signal.SIGSTOP)
    for node in injection.victims:
        injection.wait(1 / len(injection.victims))
        node.process.send_signal(signal.SIGCONT)


@fault(Effect.DELAY, applies=lambda plan: plan.is_rolling)
def replace(injection):
    """Stops a node and starts the other kind on its directory."""
    injection.victim.stop()
    other_kind = "kafka" if injection.victim.kind == "ottla" else "ottla"
    injection.victim.hand_over(other_kind).launch()


def _restart_one_by_one(injection):
    for node in injection.victims:
        injection.wait(injection.chance.random() / len(injection.victims))
        node.launch()


# Network


@fault(Effect.NETWORK)
def partition(injection):
    """Splits the nodes into two groups. The clients reach both."""
    nodes = injection.chance.sample(injection.nodes, len(injection.nodes))
    size = injection.chance.randint(1, len(nodes) // 2)
    injection.during(*_cut(nodes[:size], nodes[size:]))


@fault(Effect.NETWORK)
def isolate(injection):
    """Disconnects a node from the other nodes and from the clients."""
    injection.during(
        *_cut(injection.victims, injection.others), injection.victim.host.drop_from([CLIENTS])
    )


@fault(Effect.NETWORK)
def one_way_partition(injection):
    """Drops either the packets that a node sends to the other nodes, or those that it receives."""
    senders, receivers = injection.chance.sample([injection.victims, injection.others], 2)
    injection.during(*_drop(senders, receivers))


@fault(Effect.NETWORK)
def bridge_partition(injection):
    """Splits the nodes into two groups, except for one node that reaches both."""
    others = injection.chance.sample(injection.others, len(injection.others))
    injection.during(*_cut(others[::2], others[1::2]))


@fault(Effect.NETWORK, applies=lambda plan: len(plan.kinds) > 3)
def ring_partition(injection):
    """Lets each node reach only its two neighbours in a ring."""
    ring = injection.chance.sample(injection.nodes, len(injection.nodes))
    drops = []
    for position, node in enumerate(ring):
        around_ring = ring[position + 1 :] + ring[:position]
        _next_neighbour, *distant_nodes, _previous_neighbour = around_ring
        drops += _drop(senders=distant_nodes, receivers=[node])
    injection.during(*drops)


@fault(Effect.NETWORK)
def client_partition(injection):
    injection.during(injection.victim.host.drop_from([CLIENTS]))


@fault(Effect.NETWORK)
def controller_partition(injection):
    """Disconnects a node from the controllers. Replication and clients are not affected."""
    ports = [f"tcp sport {CONTROLLER_PORT}", f"tcp dport {CONTROLLER_PORT}"]
    from_victim = [f"ip saddr {injection.victim.host.address} {port}" for port in ports]
    injection.during(
        injection.victim.host.drop(*ports),
        *(node.host.drop(*from_victim) for node in injection.others),
    )


@fault(Effect.NETWORK, hits_several=True)
def packet_loss(injection):
    drops = []
    for node in injection.victims:
        percent = injection.chance.randint(2, 30)
        drops.append(node.host.drop(f"numgen random mod 100 < {percent}"))
    injection.during(*drops)


@fault(Effect.NETWORK, hits_several=True)
def slow_network(injection):
    rates_kbit = [16, 64, 256]
    throttles = [
        node.host.limit_bandwidth(injection.chance.choice(rates_kbit)) for node in injection.victims
    ]
    injection.during(*throttles)


@fault(Effect.NETWORK, hits_several=True)
def proxy_restart(injection):
    """Resets the connections of healthy nodes, and refuses new ones for up to a second."""
    with ExitStack() as stack:
        for node in injection.victims:
            stack.enter_context(node.host.reset_connections())
        time.sleep(min(injection.seconds, injection.chance.uniform(0.2, 1)))


@fault(Effect.NETWORK)
def hold_request(injection):
    """Delays one request to each node, possibly until after its retry."""
    api_key = injection.chance.choice(HELD_API_KEYS)
    with ExitStack() as stack:
        holds = [stack.enter_context(node.host.hold_request(api_key)) for node in injection.nodes]
        injection.wait()
        return any(was_held() for was_held in holds)


def _drop(senders, receivers):
    """Returns the contexts in which the receivers drop all packets from the senders."""
    return [node.host.drop_from([sender.host.address for sender in senders]) for node in receivers]


def _cut(left, right):
    return _drop(left, right) + _drop(right, left)


# Clocks. Apache Kafka uses the wall clock for its timers, which stop after a jump back until the
# clock has caught up.


@fault(Effect.DELAY, kinds=("ottla",))
def clock_jump(injection):
    """Shifts the clock until the next clock fault of the node."""
    injection.victim.set_clock(injection.chance.randint(-CLOCK_OFFSET_MAX_S, CLOCK_OFFSET_MAX_S))
    injection.wait()


@fault(Effect.DELAY, kinds=("ottla",))
def clock_strobe(injection):
    """Makes the clock jump between the future and the past about once a second."""
    offset_s = injection.chance.randint(1, CLOCK_OFFSET_MAX_S)
    jumps = int(injection.seconds) + 1
    for jump in range(jumps):
        injection.victim.set_clock(offset_s if jump % 2 == 0 else -offset_s)
        injection.wait(1 / jumps)
    injection.victim.set_clock(0)


# Disks. Apache Kafka loses committed records after it has lost unsynced data
# (docs/developing/checker.md), so its nodes keep theirs.


@fault(Effect.DATA_LOSS, kinds=("ottla",))
def power_cut(injection):
    _cut_power(injection.victims)
    _restart_one_by_one(injection)


@fault(Effect.DATA_LOSS, hits_several=True, applies=lambda plan: plan.is_durable)
def power_cut_of_several(injection):
    _cut_power(injection.victims)
    _restart_one_by_one(injection)


@fault(Effect.DATA_LOSS, kinds=("ottla",))
def file_damage(injection):
    """Cuts the power, and damages up to five files, which are segments or their indexes."""
    _cut_power(injection.victims)

    files = []
    for segments in _segments_by_partition(injection.victim):
        if not segments:
            continue
        # In half of the partitions, only the active segment is a candidate.
        candidates = injection.chance.choice([segments, segments[-1:]])
        segment = injection.chance.choice(candidates)
        segment_and_indexes = sorted(segment.parent.glob(f"{segment.stem}.*"))
        files += [file for file in segment_and_indexes if file.stat().st_size]

    for file in injection.chance.sample(files, min(len(files), 5)):
        _damage(injection.victim, file, injection.chance)
    _restart_one_by_one(injection)
    return bool(files)


@fault(Effect.DATA_LOSS, kinds=("ottla",), applies=lambda plan: plan.is_realistic)
def segment_damage(injection):
    """Damages a closed segment of each log while the node runs and replicas move."""
    is_damaged = False
    for segments in _segments_by_partition(injection.victim):
        closed_segments = segments[:-1]
        if closed_segments:
            is_damaged |= _damage(
                injection.victim, injection.chance.choice(closed_segments), injection.chance
            )
    injection.wait()
    return is_damaged


@fault(Effect.DATA_LOSS, kinds=("ottla",))
def metadata_damage(injection):
    """Kills or stops a node, and damages a segment of its metadata log, its latest snapshot or
    `quorum-state`.
    """
    end_process = injection.chance.choice([injection.victim.kill9, injection.victim.stop])
    end_process()

    log = injection.victim.data_dir / METADATA_DIRECTORY
    segments = sorted(log.glob("*.log"))
    latest_snapshot = sorted(log.glob("*.checkpoint"))[-1:]
    # The segments are listed twice, which doubles their probability.
    groups = [segments, segments, latest_snapshot, [log / "quorum-state"]]
    group = injection.chance.choice([files for files in groups if files])
    is_damaged = _damage(injection.victim, injection.chance.choice(group), injection.chance)

    _restart_one_by_one(injection)
    return is_damaged


@fault(Effect.DATA_LOSS, kinds=("ottla",))
def disk_errors(injection):
    """Makes writes to the device fail, so that fsync fails. The machine is then restarted with a
    working device.
    """
    injection.victim.disk.fail_writes()
    injection.wait()
    injection.victim.kill9()
    injection.victim.disk.shut_down()
    injection.victim.disk.repair()
    injection.victim.disk.remount()
    injection.victim.launch()


@fault(Effect.CRASH, needs_started_node=True)
def disk_full(injection):
    """Ottla must keep running. Apache Kafka exits, so this counts as a crash."""
    with _may_exit(injection.victim) if injection.victim.kind == "kafka" else nullcontext():
        injection.victim.disk.fill()
        injection.wait()
        injection.victim.disk.unfill()


@fault(Effect.DELAY)
def disk_hang(injection):
    injection.victim.disk.freeze()
    injection.wait()
    injection.victim.disk.thaw()


@fault(Effect.DELAY, unavailable=limits.missing_controller("blkio"))
def slow_disk(injection):
    writes_per_second = injection.chance.choice([5, 20, 50])
    injection.during(
        limits.disk_writes(injection.victim.pid, injection.victim.disk.path, writes_per_second)
    )


def _segments_by_partition(node):
    """Returns one list for each partition, with its `.log` files from the oldest to the active.

    It omits MEASURED_TOPIC: retention may already have deleted the other copies of a segment.
    """
    return [
        sorted(directory.glob("*.log"))
        for directory in sorted(node.data_dir.iterdir())
        if re.fullmatch(PARTITION_DIRECTORY, directory.name)
        and not directory.name.startswith(MEASURED_TOPIC)
    ]


def _damage(node, file, chance):
    """Returns whether the file has changed. A running node may delete it at any time."""
    mutator = chance.choice(disks.MUTATORS)
    changed = None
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
def store_outage(injection):
    """Makes all requests to remote storage fail, by replacing the link to its directory."""
    link = injection.victim.work_dir.parent / "store" / "tier"
    store_directory = link.readlink()
    _replace_link(link, "/dev/null")
    injection.wait()
    _replace_link(link, store_directory)


def _replace_link(link, target):
    """Changes the target of a symbolic link atomically."""
    new_link = link.with_name("new")
    new_link.symlink_to(target)
    new_link.replace(link)


@fault(Effect.DELAY, unavailable=limits.missing_controller("cpu"))
def slow_cpu(injection):
    injection.during(limits.cpu(injection.victim.pid, percent=injection.chance.randint(1, 3)))


@fault(Effect.CRASH, needs_started_node=True)
def no_memory(injection):
    injection.during(_may_exit(injection.victim), limits.memory(injection.victim.pid))


@fault(Effect.CRASH, needs_started_node=True)
def no_file_descriptors(injection):
    injection.during(_may_exit(injection.victim), limits.file_descriptors(injection.victim.pid))


@contextmanager
def _may_exit(node):
    """Permits an exit of the node during the block and shortly after it. The cluster only looks for
    exits between the rounds, so the permission is recorded at the end.
    """
    yield
    node.may_exit_until = time.monotonic() + EXIT_DELAY_S
