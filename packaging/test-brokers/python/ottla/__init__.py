"""A Kafka-compatible broker or cluster for tests, with fault injection.

    with ottla.Cluster(nodes=3) as cluster:
        producer = Producer({"bootstrap.servers": cluster.bootstrap_servers})
        cluster.kill(2)

With pytest, use the fixtures `kafka_broker` and `kafka_cluster`.
"""

import http.client
import json
import os
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

__all__ = ["BINARY", "Cluster", "OttlaError"]

BINARY = Path(__file__).with_name("bin") / "ottla"


class OttlaError(Exception):
    """The cluster did not start, or it rejected a command."""


class Cluster:
    """Brokers with the ids 1 to `nodes` in a child process. They serve clients when the constructor
    returns.

    `settings` contains keys of server.properties. The cluster stops and removes its data when it is
    closed or this process ends.
    """

    def __init__(self, nodes=1, settings=None):
        command = [BINARY, "test-cluster", f"--nodes={nodes}"]
        command += [f"--override={key}={value}" for key, value in (settings or {}).items()]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        with self._process.stdout as output:
            line = output.readline()
        if not line:
            self._process.stdin.close()
            raise OttlaError(
                f"ottla test-cluster exited with code {self._process.wait()}; the reason is on"
                " standard error"
            )
        started = json.loads(line)
        self.bootstrap_servers = started["bootstrap_servers"]
        self.control_url = started["control_url"]
        self.data_dir = Path(started["data_dir"])

    def pause(self, broker=1):
        """Freezes a broker, like SIGSTOP."""
        self._send("pause", broker=broker)

    def resume(self, broker=1):
        """Continues a paused broker."""
        self._send("resume", broker=broker)

    def kill(self, broker=1):
        """Ends a broker without a clean shutdown. The other brokers know the new leaders when this
        returns.
        """
        self._send("kill", broker=broker)

    def restart(self, broker=1):
        """Starts a broker again with the same port and data, and kills it first if it is
        running.
        """
        self._send("restart", broker=broker)

    def inject(
        self, api, *, error=None, delay_ms=None, drop=None, times=None, always=False, broker=None
    ):
        """Adds a fault for client requests of an API, such as "Produce".

        Set one of `error` (such as "NOT_ENOUGH_REPLICAS"), `delay_ms` and `drop` ("request" or
        "response"). The fault applies to one request on any broker, unless `times`, `always` or
        `broker` is set.
        """
        self._send(
            "inject",
            api=api,
            error=error,
            delay_ms=delay_ms,
            drop=drop,
            times=times,
            always=always,
            broker=broker,
        )

    def pending_faults(self):
        """Returns the number of faults that are not used up."""
        return self._send("status")["pending_faults"]

    def clear_faults(self):
        """Removes all request faults."""
        self._send("clear_faults")

    def advance_clock(self, by):
        """Advances the time for retention, group sessions and transaction timeouts by a
        `datetime.timedelta`.
        """
        self._send("advance_clock", ms=round(by.total_seconds() * 1000))

    def close(self):
        """Stops the cluster and removes its data."""
        self._process.stdin.close()
        # A forked child of this process may still hold the pipe open.
        self._process.terminate()
        self._process.wait()

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self.close()

    def _send(self, command, **fields):
        url = urlsplit(self.control_url)
        # Unlike urllib, http.client ignores proxy settings.
        connection = http.client.HTTPConnection(url.netloc)
        try:
            connection.request("POST", url.path, json.dumps({"command": command, **fields}))
            response = json.load(connection.getresponse())
        except OSError as error:
            raise OttlaError(f"failed to send {command} to the cluster: {error}") from error
        finally:
            connection.close()
        if "error" in response:
            raise OttlaError(response["error"])
        return response


def _main():
    """Entry point of the command `ottla`."""
    os.execv(BINARY, ["ottla", *sys.argv[1:]])
