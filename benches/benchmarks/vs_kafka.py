"""Produce, fetch, startup and memory, compared with Apache Kafka 4.4.0 and with the floor.

All are measured in the same run: same machine, same server.properties, same clients, alternating
runs. Reports medians with their spread, and whether each target is met.

    benches/run vs_kafka                    every row of the table (benches/lib/rows.py), three
                                            rounds
    benches/run vs_kafka --full             1 GB per run, a log of 8 GB, a catch-up of 4 GB: an hour
                                            on an idle machine
    benches/run vs_kafka --smoke            a minute; fails on large regressions
    benches/run vs_kafka --only partitions  one part (hot, durable, starts, partitions, cold, large,
                                            background, perf_tools), or rows by words of their name
    benches/run vs_kafka --only lz4 --add   keeps earlier results, so that a long table can be
                                            measured in steps

Prints the table, and writes it to target/bench with a plot and the raw figures. Broker CPU per
workload (user + system) is reliable on a busy machine; throughput also depends on the clients. The
modules in benches/lib describe how each part is measured.
"""

from benches.lib import bench


def main():
    return bench.main(__doc__)
