"""Consumer groups: broker CPU for forming a group, at rest and with commits, and the duration of a
rebalance.

`protocol` is "classic" or "consumer" (KIP-848), and `kind` is "kafka" or "ottla". `figures`
collects the results by the title of their table row.

`drive` runs the clients in benches/driver, and returns the measurements of each phase of the run.
Each member has its own connection, and the leader of a classic group assigns by range. A rebalance
starts when a member leaves or rejoins, and ends when all members are stable and all partitions are
assigned. The members send heartbeats without a pause, because the heartbeat interval of a client
does not depend on the broker. Commits are OffsetCommit requests for single partitions, distributed
over all members at a fixed rate.

The floor is a lower bound: a server that does no work besides receiving and answering. It gets the
same number of requests of the same size over the same number of connections: one per commit, and
for each member the fewest that a rebalance needs.
"""

from dataclasses import dataclass

from benches.lib.side_by_side import BenchBroker, cpu, create_topic, drive, in_turn

# The fewest requests that a rebalance needs per member. Classic: Heartbeat, JoinGroup and
# SyncGroup. Consumer: one heartbeat that returns the new epoch and one that acknowledges it.
REQUESTS_OF_A_REBALANCE = {"classic": 3, "consumer": 2}
# The number of requests over which the floor's cost per request is averaged.
FLOOR_REQUESTS = 60_000


@dataclass
class Size:
    """The sizes of the workloads."""

    groups: int  # groups of three members that form, rest and commit together
    commit_rate: int  # commits per second, of all groups together
    commit_seconds: int
    rest_seconds: int
    leaves: dict  # for each group size: how often a member leaves and rejoins
    warm_up_seconds: int
    initial_delay_ms: int = 3000  # the broker's default; the checks in compat/ use a shorter one


def run(figures, size, protocols, rounds, run_dir, tools):
    """Measures each protocol on a new broker of each kind, `rounds` times."""
    for number, kind in in_turn(rounds):
        settings = {"group.initial.rebalance.delay.ms": size.initial_delay_ms}
        broker = BenchBroker(kind, run_dir / f"groups-{kind}-{number}", tools, settings)
        broker.start()
        try:
            # A group of N members reads a topic with N partitions. The groups that commit have
            # three members, and those that rebalance have the sizes in `leaves`.
            for partitions in {3, *size.leaves}:
                create_topic(broker, f"read-{partitions}", partitions)
            for protocol in protocols:
                measure(figures, size, protocol, kind, broker)
        finally:
            broker.stop()

        # The floor does not depend on the broker, so it is measured once per round.
        if kind == "ottla":
            measure_floor(figures, size, protocols)


def measure_floor(figures, size, protocols):
    """Adds the floor to the rows of commits and of rebalances."""

    def each(**options):
        """Returns the floor's microseconds of CPU per request."""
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
    """Returns the title of the row for commits."""
    return f"{protocol}: {size.groups:,} groups of 3, {size.commit_rate:,} commits/s, per commit"


def rebalance(members, protocol):
    """Returns the title of the row for rebalances."""
    return f"{protocol}: a group of {members:,}, one leaves, per rebalance"


def measure(figures, size, protocol, kind, broker):
    """Measures many small groups, and then the rebalances of one group of each size."""
    # With the consumer protocol, the broker computes an assignment at most once per second. A pause
    # of 1.1 s before each rebalance keeps that delay out of the result. To limit the duration of
    # the run, the number of departures is then divided by `fewer`.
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

    # Warm up the broker with a tenth of the groups and half of the rate, and discard the result.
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
            # At least two departures remain after the division, even in a short run.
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
