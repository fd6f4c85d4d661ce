"""A minimal S3 server on files, which adds a latency to each request. It sends with sendfile, so
that it costs little CPU time.

Arguments: directory, port. The file `latency_s` in the directory sets the latency. Signatures are
not checked.
"""

import re
import sys
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit


class Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def handle(self):
        # A broker that stops closes its connections.
        with suppress(ConnectionError):
            super().handle()

    def parse_request(self):
        if not super().parse_request():
            return False
        time.sleep(float((ROOT / "latency_s").read_text()))
        url = urlsplit(self.path)
        self.file, self.query = (
            ROOT / url.path.lstrip("/"),
            parse_qs(url.query, keep_blank_values=True),
        )
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        return True

    def respond(self, status, length=0, **headers):
        self.send_response_only(status)
        for name, value in {
            "Content-Length": length,
            "ETag": "1",
            "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT",
            **headers,
        }.items():
            self.send_header(name, value)
        self.end_headers()

    def do_HEAD(self):
        self.respond(*((200, self.file.stat().st_size) if self.file.exists() else (404,)))

    def do_GET(self):
        size, wanted = (
            self.file.stat().st_size,
            re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", "")),
        )
        first, last = (int(wanted[1]), min(int(wanted[2]), size - 1)) if wanted else (0, size - 1)
        self.respond(
            206 if wanted else 200,
            last + 1 - first,
            **{"Content-Range": f"bytes {first}-{last}/{size}"},
        )
        with self.file.open("rb") as file:
            self.connection.sendfile(file, first, last + 1 - first)

    def do_PUT(self):
        self.file.parent.mkdir(parents=True, exist_ok=True)
        part = "".join(f".part{int(number):05}" for number in self.query.get("partNumber", []))
        Path(f"{self.file}{part}").write_bytes(self.body)
        self.respond(200)

    def do_POST(self):
        for part in sorted(self.file.parent.glob(f"{self.file.name}.part*")):
            with self.file.open("ab") as file:
                file.write(part.read_bytes())
            part.unlink()
        result = b"<Result><UploadId>1</UploadId><ETag>1</ETag></Result>"
        self.respond(200, len(result))
        self.wfile.write(result)


if __name__ == "__main__":
    ROOT = Path(sys.argv[1])
    ThreadingHTTPServer.request_queue_size = 256
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Handler).serve_forever()
