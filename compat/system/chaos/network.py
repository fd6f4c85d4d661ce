"""One network namespace per node, connected by a bridge in the namespace of the run, where the
clients are.
"""

import itertools
import subprocess
from contextlib import contextmanager

from compat.lib import build

CLIENTS = "10.0.0.254"
BROKER_PORT, CONTROLLER_PORT, INTERNAL_PORT, TLS_PORT = 9092, 9093, 9094, 9095

_tables = itertools.count()


def create_bridge(client_kbit):
    _run(
        "ip link set lo up",
        "ip link add bridge0 type bridge",
        f"ip address add {CLIENTS}/24 dev bridge0",
        "ip link set bridge0 up",
    )
    if client_kbit:
        _run(f"tc qdisc add dev bridge0 root {_token_bucket(client_kbit)}")


def remove_client_limit():
    _run("tc qdisc del dev bridge0 root")


class Host:
    """The network namespace of a node."""

    def __init__(self, number):
        name = f"node{number}"
        self.address = f"10.0.0.{number}"
        # `ip netns exec` would also create a mount namespace, which keeps the disks of the other
        # nodes mounted.
        self.enter = f"nsenter --net=/run/netns/{name}"
        _run(
            f"ip netns add {name}",
            f"ip link add {name} type veth peer name eth0 netns {name}",
            f"ip link set {name} master bridge0 up",
        )
        self._run(
            "ip link set lo up", f"ip address add {self.address}/24 dev eth0", "ip link set eth0 up"
        )

    def drop(self, *matches):
        """Returns a context in which incoming packets are dropped if they satisfy one of the
        nftables expressions.
        """
        return self._filter([f"{match} drop" for match in matches])

    def reset_connections(self):
        """Returns a context in which the node answers all TCP packets with a reset, like a proxy
        that is being restarted.
        """
        return self._filter(["meta l4proto tcp reject with tcp reset"])

    def drop_from(self, addresses):
        return self.drop(*(f"ip saddr {address}" for address in addresses))

    @contextmanager
    def hold_request(self, api_key):
        """Holds back the next request with this API key by dropping the packets of its connection.
        Afterwards TCP retransmits the request, even if the sender has closed the connection
        meanwhile. Yields a function that returns whether a request was held.
        """
        # A request starts with its size (32 bits, less than 64 KiB here) and its API key (16 bits).
        # In nftables, `@ih,OFFSET,LENGTH` selects bits of the TCP payload.
        to_node = f"tcp dport {{ {BROKER_PORT}, {CONTROLLER_PORT} }}"
        has_small_size = "@ih,0,16 0"
        has_api_key = f"@ih,32,16 {api_key}"

        # The set `held` has room for one connection, which its source address and port identify.
        # The first rule adds the connection of the request, and the second drops its packets.
        held_set = "set held { type ipv4_addr . inet_service; size 1; flags dynamic; }"
        connection = "ip saddr . tcp sport"
        rules = [
            f"{to_node} {has_small_size} {has_api_key} add @held {{ {connection} }}",
            f"{connection} @held drop",
        ]
        with self._filter(rules, held_set) as table:
            # The listing of an empty set has no line "elements".
            yield lambda: "elements" in self._nft(f"list set ip {table} held")

    @contextmanager
    def limit_bandwidth(self, kbit):
        """Limits the outgoing bandwidth. Packets are delayed in a queue."""
        self._run(f"tc qdisc add dev eth0 root {_token_bucket(kbit)}")
        try:
            yield
        finally:
            self._run("tc qdisc del dev eth0 root")

    @contextmanager
    def _filter(self, rules, sets=""):
        """Applies nftables rules to the packets from other hosts. Yields the name of the table."""
        # Each fault has its own table, so that faults can overlap.
        table = f"fault{next(_tables)}"
        chain = ["chain input {", "type filter hook input priority 0", "iif lo accept", *rules, "}"]
        self._nft("\n".join([f"table ip {table} {{", sets, *chain, "}"]))
        try:
            yield table
        finally:
            self._nft(f"delete table ip {table}")

    def _nft(self, script):
        done = subprocess.run(
            [*self.enter.split(), "nft", "-f", "-"],
            input=f"{script}\n",
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"nft failed: {done.stderr}"
        return done.stdout

    def _run(self, *commands):
        _run(*(f"{self.enter} {command}" for command in commands))


def _token_bucket(kbit):
    return f"tbf rate {kbit}kbit burst 4kb latency 2s"


def _run(*commands):
    for command in commands:
        build.run(command.split())
