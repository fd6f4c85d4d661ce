"""Runs the history checker on a cluster while faults are injected into its processes, network,
disks and clocks (docs/developing/checker.md).

plan.py       parameters and result of a run
sandbox.py    starts a run in its own namespaces
run.py        the run: starts the cluster and the clients, injects faults, and checks the final
              state
schedule.py   chooses the faults of each round
faults.py     the faults
cluster.py    the cluster, with a disk and a clock per node
network.py    network namespaces, packet filters and bandwidth limits
soak.py       many runs in parallel, for hours
limits.py     resource limits of running processes
"""
