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
# The members of each of the many groups that form, rest and commit together.
SMALL_GROUP_MEMBERS = 3


@dataclass(frozen=True)
class Pacing:
    """The pace of the rebalances of one protocol."""

    pause_ms: int  # before each rebalance
    departure_divisor: int  # reduces the number of departures, so that a run with pauses is short


PACING = {
    "classic": Pacing(pause_ms=20, departure_divisor=1),
    # The broker computes an assignment at most once per second. The pause keeps that delay out of
    # the result.
    "consumer": Pacing(pause_ms=1100, departure_divisor=5),
}
# The fewest departures that are measured, even in a short run.
DEPARTURES_MIN = 2


@dataclass
class Size:
    """The sizes of the workloads."""

    groups: int  # small groups that form, rest and commit together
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
            # A group of N members reads a topic with N partitions.
            for partitions in {SMALL_GROUP_MEMBERS, *size.leaves}:
                create_topic(broker, f"read-{partitions}", partitions)

            for protocol in protocols:
                warm_up(size, protocol, broker)
                measure_small_groups(figures, size, protocol, broker)
                measure_rebalances(figures, size, protocol, broker)
        finally:
            broker.stop()

        # The floor does not depend on the broker, so it is measured once per round.
        if kind == "ottla":
            measure_floor(figures, size, protocols)


def warm_up(size, protocol, broker):
    """Runs a tenth of the small groups at half of the commit rate, and discards the result."""
    drive_groups(
        broker,
        protocol,
        SMALL_GROUP_MEMBERS,
        prefix=f"warm-{protocol}",
        groups=max(size.groups // 10, 1),
        commit_rate=size.commit_rate // 2,
        commit_seconds=size.warm_up_seconds,
    )


def measure_small_groups(figures, size, protocol, broker):
    """Measures many small groups while they form, rest and commit."""
    phases = drive_groups(
        broker,
        protocol,
        SMALL_GROUP_MEMBERS,
        prefix=f"many-{protocol}",
        groups=size.groups,
        rest_seconds=size.rest_seconds,
        commit_seconds=size.commit_seconds,
        commit_rate=size.commit_rate,
    )

    form = phases["form"]
    figures.add(
        f"{small_groups_title(size, protocol)}, forming, per member",
        broker.kind,
        cpu_us=cpu_us_per_operation(form),
        seconds=form["seconds"],
        rss_mb=form["rss_mb"],
    )

    rest = phases["rest"]
    figures.add(
        f"{small_groups_title(size, protocol)}, at rest, per second",
        broker.kind,
        cpu_us=cpu(rest) * 1e6 / rest["seconds"],
        rss_mb=rest["rss_mb"],
    )

    commit = phases["commit"]
    figures.add(
        commits_title(size, protocol),
        broker.kind,
        cpu_us=cpu_us_per_operation(commit),
        requests_per_s=commit["operations"] / commit["seconds"],
        p50_ms=commit["p50_ms"],
        p99_ms=commit["p99_ms"],
        rss_mb=commit["rss_mb"],
    )


def measure_rebalances(figures, size, protocol, broker):
    """Measures one group of each size, in which a member repeatedly leaves and rejoins."""
    pacing = PACING[protocol]
    for members, departures in size.leaves.items():
        phases = drive_groups(
            broker,
            protocol,
            members,
            prefix=f"leave-{protocol}-{members}",
            leaves=max(departures // pacing.departure_divisor, DEPARTURES_MIN),
            pause_ms=pacing.pause_ms,
        )

        rebalance = phases["rebalance"]
        figures.add(
            rebalance_title(members, protocol),
            broker.kind,
            cpu_us=cpu_us_per_operation(rebalance),
            p50_ms=rebalance["p50_ms"],
            p99_ms=rebalance["p99_ms"],
            rss_mb=rebalance["rss_mb"],
        )


def drive_groups(broker, protocol, members, **options):
    """Runs groups with this number of members, and returns the measurements by phase."""
    return drive(
        "groups",
        broker,
        protocol=protocol,
        topic=f"read-{members}",
        partitions=members,
        members=members,
        **options,
    )


def measure_floor(figures, size, protocols):
    """Adds the floor to the rows of commits and of rebalances."""
    commit_us = measure_floor_request_us(
        connections=SMALL_GROUP_MEMBERS * size.groups,
        requests=size.commit_rate * size.commit_seconds,
        rate=size.commit_rate,
    )
    request_us_by_members = {
        members: measure_floor_request_us(connections=members, requests=FLOOR_REQUESTS)
        for members in size.leaves
    }

    for protocol in protocols:
        figures.add(commits_title(size, protocol), "floor", cpu_us=commit_us)
        for members, request_us in request_us_by_members.items():
            rebalance_us = request_us * members * REQUESTS_OF_A_REBALANCE[protocol]
            figures.add(rebalance_title(members, protocol), "floor", cpu_us=rebalance_us)


def measure_floor_request_us(**options):
    """Runs the floor, and returns its microseconds of CPU per request."""
    phase = drive("floor-responses", **options)["floor-responses"]
    return cpu_us_per_operation(phase)


def cpu_us_per_operation(phase):
    return cpu(phase) * 1e6 / phase["operations"]


def small_groups_title(size, protocol):
    return f"{protocol}: {size.groups:,} groups of {SMALL_GROUP_MEMBERS}"


def commits_title(size, protocol):
    return f"{small_groups_title(size, protocol)}, {size.commit_rate:,} commits/s, per commit"


def rebalance_title(members, protocol):
    return f"{protocol}: a group of {members:,}, one leaves, per rebalance"
