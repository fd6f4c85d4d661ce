"""TCP proxies for the connections between nodes, with which tests inject network faults.

A silent connection stays open but forwards nothing, not even the close of one side. Its ends can
only detect the fault with a timeout.
"""

import socket
import threading
import time
from contextlib import suppress


class Link:
    """A proxy for the connections from one node to one port of another node."""

    def __init__(self, address, target):
        self.address = address
        self.target = target
        self.is_dropping = False
        self.delay_s = 0  # added before each chunk of data is forwarded
        self.accepted = 0  # the number of connections so far
        self._connections = set()
        self.listen()

    def listen(self):
        self._listener = socket.create_server(self.address)
        _in_background(self._accept, self._listener)

    def close(self):
        """Closes the open connections, and refuses new ones until listen() is called."""
        # Unlike close(), shutdown() wakes the thread that is blocked in accept().
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.reset()

    def reset(self):
        """Closes the open connections."""
        for connection in list(self._connections):
            self._end(connection)

    def silence(self):
        """Discards all further data of the open connections without closing them, like a firewall
        that has lost its state.
        """
        for connection in list(self._connections):
            connection.is_silent = True

    def drop(self):
        """Silences open and new connections until heal() is called."""
        self.is_dropping = True
        self.silence()

    def heal(self):
        """Ends drop(). Closes the open connections, because their streams have lost data."""
        self.is_dropping = False
        self.reset()

    def _accept(self, listener):
        with suppress(OSError):
            while True:
                client, _ = listener.accept()
                _in_background(self._serve, client)

    def _serve(self, client):
        connection = _Connection(client)
        self._connections.add(connection)
        # Read the flag after the connection is registered, and never clear `is_silent`, so that a
        # concurrent drop() cannot miss this connection.
        connection.is_silent |= self.is_dropping
        self.accepted += 1

        try:
            connection.server.connect(self.target)
        except OSError:
            # A silent connection does not reveal that the target is down.
            if not connection.is_silent:
                self._end(connection)
            return

        _in_background(self._copy, connection, connection.server, client)
        self._copy(connection, client, connection.server)

    def _copy(self, connection, source, sink):
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                time.sleep(self.delay_s)
                if not connection.is_silent:
                    sink.sendall(data)

        if not connection.is_silent:
            self._end(connection)

    def _end(self, connection):
        self._connections.discard(connection)
        for side in (connection.client, connection.server):
            with suppress(OSError):
                side.shutdown(socket.SHUT_RDWR)


class _Connection:
    def __init__(self, client):
        self.client = client
        self.server = socket.socket()
        self.is_silent = False


def unresponsive(address):
    """Returns sockets that make connection attempts to this address time out: the kernel drops them
    when the backlog is full.
    """
    server = socket.create_server(address, backlog=0)
    # Linux queues one connection even with a backlog of 0. These are never accepted and fill it.
    clients = [socket.socket() for _ in range(3)]
    for client in clients:
        client.setblocking(False)
        client.connect_ex(address)
    return [server, *clients]


def _in_background(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()
