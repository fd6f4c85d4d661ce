"""Runs tasks in several processes. Each process takes the next task when it has completed one."""

import multiprocessing
import os
import time
from multiprocessing import connection
from pathlib import Path

FORKED = multiprocessing.get_context("fork")
# Number of workers that take tasks regardless of the load. The others wait until the cores are partly idle. On an overloaded machine, timeouts
# expire, and checks with a steady load use more CPU time because they run longer.
UNCONDITIONAL_WORKERS = 2
IDLE_SHARE_MIN = 0.2
SAMPLE_S = 3


def side_by_side(work, pieces, workers):
    """Yields the results of `work(index, pieces)` from all workers in the order in which they arrive. A crashed worker only stops producing
    results."""
    taken = FORKED.Value("i", 0)
    readers, processes = [], []
    for index in range(workers):
        reader, writer = FORKED.Pipe(duplex=False)
        process = FORKED.Process(target=_send_results, args=(writer, work, index, _next_of(pieces, taken, index)))
        process.start()
        writer.close()
        readers.append(reader)
        processes.append(process)
    try:
        while readers:
            for reader in connection.wait(readers):
                try:
                    yield reader.recv()
                except EOFError:
                    readers.remove(reader)
    except BaseException:
        for process in processes:
            process.terminate()
        raise
    finally:
        for process in processes:
            process.join()


def _next_of(pieces, taken, worker):
    """Iterator for the workers. `taken` is their shared counter."""
    while True:
        if worker >= UNCONDITIONAL_WORKERS:
            # Each additional worker samples longer, so that they do not start together.
            while taken.value < len(pieces) and _idle_share(SAMPLE_S * (1 + worker - UNCONDITIONAL_WORKERS)) < IDLE_SHARE_MIN:
                pass
        with taken.get_lock():
            index = taken.value
            taken.value += 1
        if index >= len(pieces):
            return
        yield pieces[index]


def _idle_share(seconds):
    """Waits, and returns the fraction of this time in which the cores were idle or ran processes with a lower priority, such as the
    background builds of .ci/run and the attackers of the latency checks."""
    def ticks():
        return [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
    before = ticks()
    time.sleep(seconds)
    elapsed = [now - earlier for now, earlier in zip(ticks(), before)]
    _user, nice, _system, idle, *_ = elapsed
    is_suite_nice = os.nice(0) > 0
    return (idle if is_suite_nice else idle + nice) / max(sum(elapsed), 1)


def _send_results(writer, work, index, pieces):
    for result in work(index, pieces):
        writer.send(result)
    writer.close()
