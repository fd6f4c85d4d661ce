"""A minimal S3 server on files, which adds a latency to each request and can limit the rate of
downloads. It sends with sendfile, so that it costs little CPU time.

Arguments: directory, port. The file `network.json` in the directory has the fields of `Network`.
Signatures are not checked.
"""

import json
import re
import sys
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple
from urllib.parse import parse_qs, urlsplit

# The unit in which a download with a limited rate is sent.
CHUNK_BYTES = 128 << 10


class Network(NamedTuple):
    """The path to the store. Either both rates are limited, or neither."""

    latency_s: float = 0
    connection_bytes_per_s: float | None = None
    link_bytes_per_s: float | None = None  # for all connections together


class Link:
    """Transmits one chunk after the other. Time in which it is idle is lost."""

    def __init__(self):
        self.lock = threading.Lock()
        self.busy_until_s = 0

    def reserve(self, seconds):
        """Queues a transmission of this duration, and returns the time of its end."""
        with self.lock:
            self.busy_until_s = max(self.busy_until_s, time.monotonic()) + seconds
            return self.busy_until_s


LINK = Link()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        # A broker that stops closes its connections.
        with suppress(ConnectionError):
            super().handle()

    def parse_request(self):
        """Adds the latency, and reads the path and the body, for all HTTP methods."""
        if not super().parse_request():
            return False

        # Read for each request, so that a benchmark can change the network while the server runs.
        self.network = Network(**json.loads((ROOT / "network.json").read_text()))
        time.sleep(self.network.latency_s)

        url = urlsplit(self.path)
        self.file = ROOT / url.path.lstrip("/")
        self.query = parse_qs(url.query, keep_blank_values=True)
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        return True

    def respond(self, status, length=0, **headers):
        all_headers = {
            "Content-Length": length,
            # S3 clients expect these headers. Constant values are enough for the benchmarks.
            "ETag": "1",
            "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT",
            **headers,
        }

        self.send_response_only(status)
        for name, value in all_headers.items():
            self.send_header(name, value)
        self.end_headers()

    def do_HEAD(self):
        if self.file.exists():
            self.respond(200, self.file.stat().st_size)
        else:
            self.respond(404)

    def do_GET(self):
        size = self.file.stat().st_size
        first = 0
        last = size - 1
        byte_range = re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", ""))
        if byte_range:
            first = int(byte_range[1])
            # The end of a range is inclusive, and may be beyond the end of the object.
            last = min(int(byte_range[2]), last)

        status = 206 if byte_range else 200
        length = last + 1 - first
        self.respond(status, length, **{"Content-Range": f"bytes {first}-{last}/{size}"})
        with self.file.open("rb") as file:
            if self.network.link_bytes_per_s:
                self.send_with_limits(file, first, length)
            else:
                self.connection.sendfile(file, first, length)

    def send_with_limits(self, file, first, length):
        start_s = time.monotonic()
        for sent_bytes in range(0, length, CHUNK_BYTES):
            chunk_bytes = min(CHUNK_BYTES, length - sent_bytes)
            link_end_s = LINK.reserve(chunk_bytes / self.network.link_bytes_per_s)
            connection_s = (sent_bytes + chunk_bytes) / self.network.connection_bytes_per_s

            time.sleep(max(max(link_end_s, start_s + connection_s) - time.monotonic(), 0))
            self.connection.sendfile(file, first + sent_bytes, chunk_bytes)

    def do_PUT(self):
        self.file.parent.mkdir(parents=True, exist_ok=True)
        # A part of a multipart upload gets a suffix, padded so that the parts sort by number. A
        # plain upload has no `partNumber` and gets none.
        part = "".join(f".part{int(number):05}" for number in self.query.get("partNumber", []))
        Path(f"{self.file}{part}").write_bytes(self.body)
        self.respond(200)

    def do_POST(self):
        """Starts a multipart upload, or completes it by joining its parts."""
        # At the start of an upload there are no parts yet.
        for part in sorted(self.file.parent.glob(f"{self.file.name}.part*")):
            with self.file.open("ab") as file:
                file.write(part.read_bytes())
            part.unlink()

        # One body has the fields of both responses.
        result = b"<Result><UploadId>1</UploadId><ETag>1</ETag></Result>"
        self.respond(200, len(result))
        self.wfile.write(result)


if __name__ == "__main__":
    ROOT = Path(sys.argv[1])
    ThreadingHTTPServer.request_queue_size = 256
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Handler).serve_forever()
