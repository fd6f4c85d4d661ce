"""Clients of the corruption campaign, and the model of the records that they have written.

A Load runs several workloads, each in its own thread and with its own Router to the brokers. The
writers record each batch in the Model of its partition, and the reader compares the responses to
its fetches with that model. A partition is a pair of topic and index, and `chance` is a random
generator.
"""

import random
import threading
import time
from collections import Counter, deque
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import takewhile

from compat.lib.batches import HEADER, batch, varint, with_header
from compat.lib.beside import PATIENCE
from compat.lib.harness import CheckFailed, expect
from compat.system.disks.raw_client import (
    CORRUPT_MESSAGE,
    NOT_READY,
    OFFSET_OUT_OF_RANGE,
    Batch,
    Client,
    Disconnected,
    Rejected,
    now_ms,
)

PLAIN = "plain"
TRANSACTIONAL = "transactional"
COMPACTED = "compacted"
TOPICS = (PLAIN, TRANSACTIONAL, COMPACTED)
PARTITIONS = {PLAIN: 10, TRANSACTIONAL: 8, COMPACTED: 6}
GROUPS = [f"group-{index}" for index in range(4)]
KEYS = 12
# Some partitions lose this many batches to DeleteRecords, so that the checkpoint of log start
# offsets has entries.
DELETED_BATCHES = 2
RETRIABLE = NOT_READY | {
    # A former leader serves fetches as a follower, and may lack the offset.
    OFFSET_OUT_OF_RANGE,
    7,  # REQUEST_TIMED_OUT
    8,  # BROKER_NOT_AVAILABLE
    9,  # REPLICA_NOT_AVAILABLE
    13,  # NETWORK_EXCEPTION
    19,  # NOT_ENOUGH_REPLICAS
    20,  # NOT_ENOUGH_REPLICAS_AFTER_APPEND
    56,  # KAFKA_STORAGE_ERROR
    74,  # FENCED_LEADER_EPOCH
    75,  # UNKNOWN_LEADER_EPOCH
    100,  # UNKNOWN_TOPIC_ID
    103,  # INCONSISTENT_TOPIC_ID
}
NO_LEADER = -1
REQUEST_TIMEOUT_S = 60 * PATIENCE
PAUSE_S = 0.02


class Router:
    """Connections of one thread to all brokers. Repeats a request until a leader or a coordinator
    has accepted it.

    A `request` is a function that takes a Client, and whose result the router returns.
    """

    def __init__(self, brokers, cancelled):
        self.brokers = {node.id: node for node in brokers}
        self.cancelled = cancelled
        # The open connections, by broker id.
        self.clients = {}
        # The id of the last known leader or coordinator, by partition or coordinator key.
        self.targets = {}

    def close(self):
        while self.clients:
            _, client = self.clients.popitem()
            client.connection.close()

    def to_broker(self, node_id, request):
        """Sends the request once."""
        try:
            if node_id not in self.clients:
                self.clients[node_id] = Client(self.brokers[node_id])
                # The client must not retry, because the next attempt may need another broker.
                self.clients[node_id].wait_s = 0
            return request(self.clients[node_id])
        except (OSError, Disconnected) as error:
            if client := self.clients.pop(node_id, None):
                client.connection.close()
            raise Disconnected(f"broker {node_id}: {error}") from None

    def to_any(self, request):
        return self._repeat("any", lambda client: client.node_id, request)

    def to_leader(self, partition, request):
        topic, index = partition

        def find_leader(client):
            for state in client.topics().get(topic, ()):
                if state["PartitionIndex"] == index:
                    return state["LeaderId"]
            return NO_LEADER

        return self._repeat(partition, find_leader, request)

    def to_coordinator(self, key, request, transactional=False):
        return self._repeat(
            key, lambda client: client.find_coordinator(key, transactional), request
        )

    def _repeat(self, key, find_target, request):
        """Sends the request to the target of `key`. After a retriable error, asks the next broker
        for the current target with the request `find_target`, and tries again.
        """
        deadline = time.monotonic() + REQUEST_TIMEOUT_S
        ids_in_turn = deque(self.brokers)
        while True:
            try:
                if self.targets.get(key) not in self.brokers:
                    ids_in_turn.rotate(-1)
                    self.targets[key] = self.to_broker(ids_in_turn[0], find_target)

                target = self.targets[key]
                if target not in self.brokers:
                    raise Disconnected("no leader")
                return self.to_broker(target, request)
            except (Disconnected, Rejected) as error:
                if not self._wait_for_retry(error, deadline):
                    # Extend the message, but keep the type and the code of the error.
                    error.args = (f"{error} ({key} on broker {self.targets.get(key)})",)
                    raise
                self.targets.pop(key, None)

    def _wait_for_retry(self, error, deadline):
        """Pauses before the next attempt. Returns False if there must not be one."""
        is_final = isinstance(error, Rejected) and error.code not in RETRIABLE
        if is_final or time.monotonic() > deadline:
            return False
        is_cancelled = self.cancelled.wait(2 * PAUSE_S)
        return not is_cancelled


class WrongResponse(CheckFailed):
    """The batches of a response differ from the model.

    Some damage is known to cause this until the next scrub. `known_gaps` maps the name of each such
    gap in the report to the kinds of damage that cause it, in the format of `Model.unscrubbed`.
    """

    def __init__(self, message, known_gaps):
        super().__init__(message)
        self.known_gaps = known_gaps

    def gap_caused_by(self, damage_kinds):
        """Returns the name of a known gap that this damage explains, or None."""
        for gap, causes in self.known_gaps.items():
            if causes & damage_kinds:
                return gap
        return None


# A broker does not verify the batches that it has written or verified a moment ago, and no checksum
# covers their offsets.
OPEN_SEGMENT = {"wrong batches from a segment that was damaged while in use": {"running *.log"}}


def expect_response(condition, message, known_gaps=OPEN_SEGMENT):
    if not condition:
        raise WrongResponse(message, known_gaps)


@dataclass
class Transaction:
    # Set before the request that ends the transaction.
    is_committed: bool = None


@dataclass
class Entry:
    """A batch that a producer has sent."""

    transaction: Transaction = None
    # Set when the batch is acknowledged.
    offset: int = None
    # Whether a later record with the same key was sent, so that compaction may remove this one.
    is_replaced: bool = False


class Model:
    """The batches that were sent to a partition."""

    def __init__(self, partition):
        self.partition = partition
        # The Entry of each sent batch, by its Batch.content.
        self.by_content = {}
        # The entries with an offset, in the order of the log.
        self.acknowledged = []
        # The latest entry of each key.
        self.by_key = {}
        # The log start offset.
        self.start = 0
        # The state of the node and the kind of file, for each damage since the last scrub.
        self.unscrubbed = set()

    def write(self, router, data, key=None, transaction=None, transactional_id=None):
        # A reader may see the batch before it is acknowledged, so the entry is added first.
        entry = Entry(transaction)
        self.by_content[Batch(data).content] = entry
        if key is not None:
            if key in self.by_key:
                self.by_key[key].is_replaced = True
            self.by_key[key] = entry

        entry.offset = router.to_leader(
            self.partition,
            lambda client: client.produce(self.partition, data, transactional_id=transactional_id),
        )
        previous = self.acknowledged[-1].offset if self.acknowledged else -1
        expect(
            entry.offset > previous,
            f"{self.partition}: offset {entry.offset} is acknowledged after {previous}",
        )
        self.acknowledged.append(entry)

    def check_batches(self, batches, start, end):
        """Checks the batches, which must include all acknowledged ones between the offsets."""
        # Compaction leaves an empty batch for the state of a producer.
        non_empty = [served for served in batches if len(served.data) > HEADER.size]
        for served in non_empty:
            if served.is_marker:
                continue
            entry = self.by_content.get(served.content)
            expect_response(
                entry, f"{self.partition}: the batch at offset {served.offset} was never written"
            )
            expect_response(
                entry.offset in (None, served.offset),
                f"{self.partition}: the batch of offset {entry.offset} is at offset"
                f" {served.offset}",
            )

        offsets = {served.offset for served in non_empty}
        missing = [
            entry.offset
            for entry in self.acknowledged
            if start <= entry.offset < end and entry.offset not in offsets and not entry.is_replaced
        ]
        expect_response(
            not missing,
            f"{self.partition}: the acknowledged offsets {missing} are missing between {start} and"
            f" {end}",
        )

    def check_fetch(self, offset, fetched):
        """Checks a response with read_committed. Returns the offset of the next fetch, and whether
        the consumer reports a damaged batch.
        """
        # Like a consumer, stop at the first batch with an invalid checksum.
        intact = list(takewhile(lambda served: served.has_valid_crc, fetched.batches))
        is_damaged = len(intact) < len(fetched.batches)
        end = max([offset, *(served.next_offset for served in intact)])
        self.check_batches(intact, offset, end)

        for served in intact:
            entry = self.by_content.get(served.content)
            if entry and entry.transaction:
                is_visible = served.offset not in fetched.aborted
                expect_response(
                    is_visible == entry.transaction.is_committed,
                    f"{self.partition}: offset {served.offset} is"
                    f" {'visible' if is_visible else 'aborted'}, but is_committed is"
                    f" {entry.transaction.is_committed} (fetched from {offset})",
                )
        return end, is_damaged


class Load:
    """Threads that write idempotent, transactional and keyed batches, commit offsets, and read at
    random offsets.

    Each workload is a generator. It does one step per iteration, and yields the name under which
    the step is counted in `counts`, or None.
    """

    def __init__(self, brokers, chance):
        self.brokers = brokers
        self.models = {
            (topic, index): Model((topic, index))
            for topic, count in PARTITIONS.items()
            for index in range(count)
        }
        self.committed_offsets = {}
        self.counts = Counter()
        self.failures = []

        self.cancelled = threading.Event()
        self.is_paused = False
        # Each thread holds its lock during a step.
        self.locks = []
        self.threads = []
        for workload in (
            self._write_plain,
            self._write_transactions,
            self._write_keys,
            self._commit_offsets,
            self._read,
        ):
            self._start(workload, random.Random(chance.random()))

    def _start(self, workload, chance):
        lock = threading.Lock()
        thread = threading.Thread(target=self._run, args=(workload, chance, lock), daemon=True)
        self.locks.append(lock)
        self.threads.append(thread)
        thread.start()

    def close(self):
        self.cancelled.set()
        for thread in self.threads:
            thread.join()

    def check(self):
        """Raises the first failure of a thread. It is no CheckFailed, which eventually() would
        ignore.
        """
        assert not self.failures, self.failures[0]

    @contextmanager
    def paused(self):
        """Pauses the load during the block, after all requests and transactions have ended."""
        self.is_paused = True
        # No new step starts now, so taking each lock once waits for the steps in progress.
        for lock in self.locks:
            with lock:
                self.check()
        try:
            yield
        finally:
            self.is_paused = False

    def of(self, topic):
        """Returns the models of the partitions of a topic."""
        return [model for (name, _), model in self.models.items() if name == topic]

    def _run(self, workload, chance, lock):
        router = Router(self.brokers, self.cancelled)
        steps = workload(router, chance)
        try:
            while not self.cancelled.wait(PAUSE_S):
                with lock:
                    if self.is_paused:
                        continue
                    outcome = next(steps)
                    if outcome:
                        self.counts[outcome] += 1
        except Exception as failure:  # noqa: BLE001  # The main thread reports it.
            name = workload.__name__.lstrip("_")
            reason = failure if isinstance(failure, CheckFailed) else repr(failure)
            self.failures.append(f"{name}: {reason}")
        finally:
            router.close()

    def _write_plain(self, router, chance):
        producer = router.to_any(Client.init_producer)
        sequences = Counter()
        while True:
            for model in self.of(PLAIN):
                values = _values(chance)
                data = batch(values, *producer, sequences[model.partition], timestamp=now_ms())
                model.write(router, data)
                sequences[model.partition] += len(values)
                yield "idempotent batches"

    def _write_keys(self, router, chance):
        producer = router.to_any(Client.init_producer)
        sequences = Counter()
        while True:
            for model in self.of(COMPACTED):
                sequence = sequences[model.partition]
                # Some keys are never written again, so that they stay in old segments.
                is_repeated_key = chance.random() < 0.7
                key_number = chance.randrange(KEYS) if is_repeated_key else KEYS + sequence
                key = b"%d" % key_number

                value = _values(chance)[0]
                model.write(router, _keyed_batch(key, value, producer, sequence), key)
                sequences[model.partition] += 1
                yield "keyed batches"

    def _write_transactions(self, router, chance):
        """Runs two transactions at a time, whose batches alternate in the same partitions."""
        names = ["first", "second"]
        producers = {}
        for name in names:
            request = partial(Client.init_producer, transactional_id=name)
            producers[name] = router.to_coordinator(name, request, transactional=True)

        while True:
            transactions = {name: Transaction() for name in names}
            for model in chance.sample(self.of(TRANSACTIONAL), 3):
                for name in chance.sample(names, len(names)):
                    # Each transaction has a new producer epoch, so its sequence starts at 0.
                    data = batch(
                        _values(chance),
                        *producers[name],
                        sequence=0,
                        transactional=True,
                        timestamp=now_ms(),
                    )
                    model.write(router, data, transaction=transactions[name], transactional_id=name)

            for name, transaction in transactions.items():
                transaction.is_committed = chance.random() < 0.6
                request = partial(
                    Client.end_transaction,
                    transactional_id=name,
                    producer=producers[name],
                    commit=transaction.is_committed,
                )
                producers[name] = router.to_coordinator(name, request, transactional=True)
            yield "pairs of transactions"

    def _commit_offsets(self, router, chance):
        offset = 0
        while True:
            group = chance.choice(GROUPS)
            # The power favours low indexes. The offsets of the higher partitions rarely change, so
            # that they stay in old segments.
            index = int(chance.random() ** 6 * PARTITIONS[PLAIN])
            partition = (PLAIN, index)
            offset += 1

            request = partial(Client.commit_offset, group=group, partition=partition, offset=offset)
            router.to_coordinator(group, request)
            self.committed_offsets[group, partition] = offset
            self.cancelled.wait(2 * PAUSE_S)
            yield "offset commits"

    def _read(self, router, chance):
        while True:
            model = chance.choice(list(self.models.values()))
            # The first batches may be deleted. Until there are others, the choice is a placeholder
            # without an offset.
            entries = model.acknowledged[DELETED_BATCHES:] or [Entry()]
            offset = chance.choice(entries).offset
            yield None if offset is None else _fetch_and_check(router, model, offset)


def _fetch_and_check(router, model, offset):
    """Returns the name under which the fetch is counted. Fails if the response is wrong."""
    request = partial(
        Client.fetch, partition=model.partition, offset=offset, committed=True, max_bytes=8192
    )
    try:
        fetched = router.to_leader(model.partition, request)
        _, is_damaged = model.check_fetch(offset, fetched)
    except Rejected as error:
        if error.code != CORRUPT_MESSAGE:
            raise
        return "fetches with an error"
    except WrongResponse as error:
        gap = error.gap_caused_by(model.unscrubbed)
        if not gap:
            raise
        return f"known gap: {gap}"
    return "fetches with an invalid checksum" if is_damaged else "fetches"


def _keyed_batch(key, value, producer, sequence):
    """Returns a batch of an idempotent producer with one record."""
    body = (
        b"\0"  # attributes
        + varint(0)  # timestamp delta
        + varint(0)  # offset delta
        + varint(len(key))
        + key
        + varint(len(value))
        + value
        + varint(0)  # header count
    )
    producer_id, epoch = producer
    timestamp = now_ms()
    return with_header(
        varint(len(body)) + body,
        count=1,
        attributes=0,
        first_timestamp=timestamp,
        last_timestamp=timestamp,
        producer_id=producer_id,
        epoch=epoch,
        sequence=sequence,
    )


def _values(chance):
    return [chance.randbytes(chance.choice([10, 100, 600])) for _ in range(chance.randint(1, 3))]
