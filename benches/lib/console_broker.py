"""A broker with the web console, and a client of its API."""

import http.client
import json
import socket
import threading
from contextlib import closing, contextmanager

from benches.lib.cluster import wait_until
from benches.lib.side_by_side import BenchBroker
from compat.lib.ports import free_ports

# The console limits the connections that do not stream a response yet, so only this many requests
# wait for their response headers at a time.
CONNECTING_MAX = 8


class ConsoleBroker:
    def __init__(self, work_dir):
        (self.port,) = free_ports(1)
        # The console gives each client address a share of its memory. All searches and live tails
        # of the benchmark come from one address, for which the default share is too small.
        settings = {
            "ottla.console.listeners": f"127.0.0.1:{self.port}",
            "ottla.console.memory.bytes": str(2 << 30),
        }
        self.broker = BenchBroker("ottla", work_dir, None, settings).start()
        wait_until(self.is_listening)

        self.connecting = threading.Semaphore(CONNECTING_MAX)
        self.headers = {
            "Content-Type": "application/json",
            "Origin": f"http://127.0.0.1:{self.port}",
        }
        # Later requests need the CSRF token of the session, and its cookie if it has one.
        with self.request("session") as response:
            self.headers["X-CSRF-Token"] = json.load(response)["csrf_token"]
            if cookie := response.getheader("Set-Cookie"):
                self.headers["Cookie"] = cookie.split(";")[0]

    def is_listening(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    @contextmanager
    def request(self, path, body=None):
        """Yields the response, whose body is not read yet. With a body, the request is a POST."""
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=300)) as connection:
            with self.connecting:
                connection.request(
                    "POST" if body else "GET",
                    f"/api/v1/{path}",
                    body and json.dumps(body),
                    self.headers,
                )
                response = connection.getresponse()

            if response.status != 200:
                raise SystemExit(f"{path}: {response.status} {response.read().decode()}")
            yield response
