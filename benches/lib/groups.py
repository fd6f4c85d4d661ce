"""Consumer groups: broker CPU for forming a group, at rest and with commits, and the duration of a
rebalance.

The clients are in benches/driver: one connection per member, with the messages of the protocol. The
leader of a classic group assigns by range. A rebalance starts when a member leaves, and ends when
all others are stable and all partitions are assigned. The members send heartbeats without a pause,
because the heartbeat interval of a client does not depend on the broker. Each broker is first
warmed up with groups of the same kinds. `commits` are OffsetCommit requests for single partitions,
distributed over all members at a fixed rate.

The floor receives and answers the same number of requests of the same size over the same number of
connections: one per commit, and the minimum of a rebalance for each member.
"""

from dataclasses import dataclass

from benches.lib.side_by_side import BenchBroker, cpu, create_topic, drive, in_turn

# Classic: Heartbeat, JoinGroup and SyncGroup. Consumer: one heartbeat that returns the new epoch
# and one that acknowledges it.
REQUESTS_OF_A_REBALANCE = {"classic": 3, "consumer": 2}
FLOOR_REQUESTS = 60_000


@dataclass
class Size:
    groups: int
    commit_rate: int
    commit_seconds: int
    rest_seconds: int
    leaves: dict  # members of a group, and the interval between departures
    warm_up_seconds: int
    initial_delay_ms: int = 3000  # the broker's default; the checks in compat/ use a shorter one


def run(figures, size, protocols, rounds, run_dir, tools):
    for number, kind in in_turn(rounds):
        settings = {"group.initial.rebalance.delay.ms": size.initial_delay_ms}
        broker = BenchBroker(kind, run_dir / f"groups-{kind}-{number}", tools, settings)
        broker.start()
        try:
            for partitions in {3, *size.leaves}:
                create_topic(broker, f"read-{partitions}", partitions)
            for protocol in protocols:
                measure(figures, size, protocol, kind, broker)
        finally:
            broker.stop()

        if kind == "ottla":
            measure_floor(figures, size, protocols)


def measure_floor(figures, size, protocols):
    def each(**options):
        done = drive("floor-responses", **options)["floor-responses"]
        return cpu(done) * 1e6 / done["operations"]

    commit_us = each(
        connections=3 * size.groups,
        requests=size.commit_rate * size.commit_seconds,
        rate=size.commit_rate,
    )
    request_us = {
        members: each(connections=members, requests=FLOOR_REQUESTS) for members in size.leaves
    }

    for protocol in protocols:
        figures.add(commits(size, protocol), "floor", cpu_us=commit_us)
        for members, each_us in request_us.items():
            figures.add(
                rebalance(members, protocol),
                "floor",
                cpu_us=each_us * members * REQUESTS_OF_A_REBALANCE[protocol],
            )


def commits(size, protocol):
    return f"{protocol}: {size.groups:,} groups of 3, {size.commit_rate:,} commits/s, per commit"


def rebalance(members, protocol):
    return f"{protocol}: a group of {members:,}, one leaves, per rebalance"


def measure(figures, size, protocol, kind, broker):
    # The assignment of a consumer group is computed at most once per second, so each rebalance
    # needs a pause, and there are fewer of them.
    pause_ms, fewer = (1100, 5) if protocol == "consumer" else (20, 1)

    def groups(members, **options):
        return drive(
            "groups",
            broker,
            protocol=protocol,
            topic=f"read-{members}",
            partitions=members,
            members=members,
            **options,
        )

    groups(
        3,
        prefix=f"warm-{protocol}",
        groups=max(size.groups // 10, 1),
        commit_rate=size.commit_rate // 2,
        commit_seconds=size.warm_up_seconds,
    )

    many = groups(
        3,
        prefix=f"many-{protocol}",
        groups=size.groups,
        rest_seconds=size.rest_seconds,
        commit_seconds=size.commit_seconds,
        commit_rate=size.commit_rate,
    )
    form = many["form"]
    rest = many["rest"]
    commit = many["commit"]

    title = f"{protocol}: {size.groups:,} groups of 3"
    figures.add(
        f"{title}, forming, per member",
        kind,
        cpu_us=cpu(form) * 1e6 / form["operations"],
        seconds=form["seconds"],
        rss_mb=form["rss_mb"],
    )
    figures.add(
        f"{title}, at rest, per second",
        kind,
        cpu_us=cpu(rest) * 1e6 / rest["seconds"],
        rss_mb=rest["rss_mb"],
    )
    figures.add(
        commits(size, protocol),
        kind,
        cpu_us=cpu(commit) * 1e6 / commit["operations"],
        requests_per_s=commit["operations"] / commit["seconds"],
        p50_ms=commit["p50_ms"],
        p99_ms=commit["p99_ms"],
        rss_mb=commit["rss_mb"],
    )

    for members, leaves in size.leaves.items():
        phases = groups(
            members,
            prefix=f"leave-{protocol}-{members}",
            leaves=max(leaves // fewer, 2),
            pause_ms=pause_ms,
        )
        done = phases["rebalance"]
        figures.add(
            rebalance(members, protocol),
            kind,
            cpu_us=cpu(done) * 1e6 / done["operations"],
            p50_ms=done["p50_ms"],
            p99_ms=done["p99_ms"],
            rss_mb=done["rss_mb"],
        )
