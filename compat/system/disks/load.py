"""Clients of the corruption campaign, and the model of the records that they have written."""

import threading
import time
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass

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

PLAIN, TRANSACTIONAL, COMPACTED = TOPICS = "plain", "transactional", "compacted"
PARTITIONS = {PLAIN: 10, TRANSACTIONAL: 8, COMPACTED: 6}
GROUPS = [f"group-{index}" for index in range(4)]
KEYS = 12
# Some partitions lose this many batches to DeleteRecords, so that the checkpoint of log start
# offsets has entries.
DELETED_BATCHES = 2
# Timeouts, unavailable brokers and replicas, too few in-sync replicas, storage errors, and other
# leader epochs. A former leader serves fetches as a follower, and may lack the offset.
RETRIABLE = NOT_READY | {OFFSET_OUT_OF_RANGE, 7, 8, 9, 13, 19, 20, 56, 74, 75, 100, 103}
REQUEST_TIMEOUT_S = 60 * PATIENCE
PAUSE_S = 0.02


class Router:
    """Connections of one thread to all brokers. Repeats a request until a leader or a coordinator
    has accepted it.
    """

    def __init__(self, brokers, cancelled):
        self.brokers, self.cancelled = {node.id: node for node in brokers}, cancelled
        self.clients, self.targets = {}, {}

    def close(self):
        while self.clients:
            self.clients.popitem()[1].connection.close()

    def to_broker(self, node_id, request):
        """Sends the request once."""
        try:
            if node_id not in self.clients:
                self.clients[node_id] = Client(self.brokers[node_id])
                self.clients[node_id].wait_s = 0
            return request(self.clients[node_id])
        except (OSError, Disconnected) as error:
            if client := self.clients.pop(node_id, None):
                client.connection.close()
            raise Disconnected(f"broker {node_id}: {error}") from None

    def to_any(self, request):
        return self._repeat("any", lambda client: client.node_id, request)

    def to_leader(self, partition, request):
        def find(client):
            return next(
                (
                    state["LeaderId"]
                    for state in client.topics().get(partition[0], ())
                    if state["PartitionIndex"] == partition[1]
                ),
                -1,
            )

        return self._repeat(partition, find, request)

    def to_coordinator(self, key, request, transactional=False):
        return self._repeat(
            key, lambda client: client.find_coordinator(key, transactional), request
        )

    def _repeat(self, key, find, request):
        deadline, ids = time.monotonic() + REQUEST_TIMEOUT_S, list(self.brokers)
        while True:
            try:
                if self.targets.get(key) not in self.brokers:
                    ids.append(ids.pop(0))
                    self.targets[key] = self.to_broker(ids[0], find)
                if self.targets[key] not in self.brokers:
                    raise Disconnected("no leader")
                return self.to_broker(self.targets[key], request)
            except (Disconnected, Rejected) as error:
                is_final = isinstance(error, Rejected) and error.code not in RETRIABLE
                if is_final or time.monotonic() > deadline or self.cancelled.wait(2 * PAUSE_S):
                    error.args = (f"{error} ({key} on broker {self.targets.get(key)})",)
                    raise
                self.targets.pop(key, None)


class WrongResponse(CheckFailed):
    """Batches differ from the model. `known_gaps` has the damage that explains this until the next
    scrub, by its name in the report.
    """

    def __init__(self, message, known_gaps):
        super().__init__(message)
        self.known_gaps = known_gaps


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
        self.by_content, self.acknowledged, self.by_key = {}, [], {}
        self.start = 0
        # The state of the node and the kind of file, for each damage since the last scrub.
        self.unscrubbed = set()

    def write(self, router, data, key=None, transaction=None, transactional_id=None):
        entry = self.by_content[Batch(data).content] = Entry(transaction)
        if key is not None:
            self.by_key.get(key, Entry()).is_replaced = True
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
        for found in batches:
            # Compaction leaves an empty batch for the state of a producer.
            if not found.is_marker and len(found.data) > HEADER.size:
                entry = self.by_content.get(found.content)
                expect_response(
                    entry, f"{self.partition}: the batch at offset {found.offset} was never written"
                )
                expect_response(
                    entry.offset in (None, found.offset),
                    f"{self.partition}: the batch of offset {entry.offset} is at offset"
                    f" {found.offset}",
                )
        offsets = {found.offset for found in batches if len(found.data) > HEADER.size}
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
        batches = []
        for found in fetched.batches:
            if not found.has_valid_crc:
                break
            batches.append(found)
        end = max([offset, *(found.next_offset for found in batches)])
        self.check_batches(batches, offset, end)
        for found in batches:
            if (entry := self.by_content.get(found.content)) and entry.transaction:
                is_visible = found.offset not in fetched.aborted
                expect_response(
                    is_visible == entry.transaction.is_committed,
                    f"{self.partition}: offset {found.offset} is"
                    f" {'visible' if is_visible else 'aborted'}, but is_committed is"
                    f" {entry.transaction.is_committed} (fetched from {offset})",
                )
        return end, len(batches) < len(fetched.batches)


class Load:
    """Threads that write idempotent, transactional and keyed batches, commit offsets, and read at
    random offsets.
    """

    def __init__(self, brokers, chance):
        self.brokers = brokers
        self.models = {
            (topic, index): Model((topic, index))
            for topic, count in PARTITIONS.items()
            for index in range(count)
        }
        self.committed_offsets = {}
        self.counts, self.failures = Counter(), []
        self.cancelled = threading.Event()
        # Each thread holds its lock during a step.
        self.locks, self.is_paused = [], False
        self.threads = []
        for steps in (
            self._write_plain,
            self._write_transactions,
            self._write_keys,
            self._commit_offsets,
            self._read,
        ):
            self.locks.append(threading.Lock())
            self.threads.append(
                threading.Thread(
                    target=self._run,
                    args=(steps, type(chance)(chance.random()), self.locks[-1]),
                    daemon=True,
                )
            )
            self.threads[-1].start()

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
        """Waits until all requests and transactions have ended."""
        self.is_paused = True
        for lock in self.locks:
            with lock:
                self.check()
        try:
            yield
        finally:
            self.is_paused = False

    def of(self, topic):
        return [model for partition, model in self.models.items() if partition[0] == topic]

    def _run(self, steps, chance, lock):
        router = Router(self.brokers, self.cancelled)
        step = steps(router, chance)
        try:
            while not self.cancelled.wait(PAUSE_S):
                with lock:
                    if not self.is_paused and (outcome := next(step)):
                        self.counts[outcome] += 1
        except Exception as failure:  # noqa: BLE001  # The main thread reports it.
            self.failures.append(
                f"{steps.__name__.lstrip('_')}:"
                f" {failure if isinstance(failure, CheckFailed) else repr(failure)}"
            )
        finally:
            router.close()

    def _write_plain(self, router, chance):
        producer, sequences = router.to_any(Client.init_producer), Counter()
        while True:
            for model in self.of(PLAIN):
                values = _values(chance)
                model.write(
                    router, batch(values, *producer, sequences[model.partition], timestamp=now_ms())
                )
                sequences[model.partition] += len(values)
                yield "idempotent batches"

    def _write_keys(self, router, chance):
        producer, sequences = router.to_any(Client.init_producer), Counter()
        while True:
            for model in self.of(COMPACTED):
                # Some keys are never written again, so that they stay in old segments.
                key = b"%d" % (
                    chance.randrange(KEYS)
                    if chance.random() < 0.7
                    else KEYS + sequences[model.partition]
                )
                value, timestamp = _values(chance)[0], now_ms()
                body = b"\0\0\0" + varint(len(key)) + key + varint(len(value)) + value + varint(0)
                model.write(
                    router,
                    with_header(
                        varint(len(body)) + body,
                        1,
                        0,
                        timestamp,
                        timestamp,
                        *producer,
                        sequences[model.partition],
                    ),
                    key,
                )
                sequences[model.partition] += 1
                yield "keyed batches"

    def _write_transactions(self, router, chance):
        names = ["first", "second"]
        producers = {
            name: router.to_coordinator(
                name, lambda client, name=name: client.init_producer(name), True
            )
            for name in names
        }
        while True:
            # The batches of the two transactions alternate.
            models, transactions = (
                chance.sample(self.of(TRANSACTIONAL), 3),
                {name: Transaction() for name in names},
            )
            for model in models:
                for name in chance.sample(names, 2):
                    data = batch(
                        _values(chance), *producers[name], 0, transactional=True, timestamp=now_ms()
                    )
                    model.write(router, data, transaction=transactions[name], transactional_id=name)
            for name, transaction in transactions.items():
                commit = transaction.is_committed = chance.random() < 0.6
                producers[name] = router.to_coordinator(
                    name,
                    lambda client, name=name, commit=commit: client.end_transaction(
                        name, producers[name], commit
                    ),
                    True,
                )
            yield "pairs of transactions"

    def _commit_offsets(self, router, chance):
        offset = 0
        while True:
            # The offsets of the higher partitions rarely change, so that they stay in old segments.
            group, partition = (
                chance.choice(GROUPS),
                (PLAIN, int(chance.random() ** 6 * PARTITIONS[PLAIN])),
            )
            offset += 1
            router.to_coordinator(
                group,
                lambda client, group=group, partition=partition, offset=offset: (
                    client.commit_offset(group, partition, offset)
                ),
            )
            self.committed_offsets[group, partition] = offset
            self.cancelled.wait(2 * PAUSE_S)
            yield "offset commits"

    def _read(self, router, chance):
        while True:
            model = chance.choice(list(self.models.values()))
            # The first records may be deleted.
            offset = chance.choice(model.acknowledged[DELETED_BATCHES:] or [Entry()]).offset
            if offset is None:
                yield None
                continue
            try:
                fetched = router.to_leader(
                    model.partition,
                    lambda client, model=model, offset=offset: client.fetch(
                        model.partition, offset, True, 8192
                    ),
                )
                is_damaged = model.check_fetch(offset, fetched)[1]
                outcome = "fetches with an invalid checksum" if is_damaged else "fetches"
            except Rejected as error:
                if error.code != CORRUPT_MESSAGE:
                    raise
                outcome = "fetches with an error"
            except WrongResponse as error:
                gap = next(
                    (gap for gap, kinds in error.known_gaps.items() if kinds & model.unscrubbed),
                    None,
                )
                if not gap:
                    raise
                outcome = f"known gap: {gap}"
            yield outcome


def _values(chance):
    return [chance.randbytes(chance.choice([10, 100, 600])) for _ in range(chance.randint(1, 3))]
