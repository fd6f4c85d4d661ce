"""Object stores for the checks, and a proxy that makes one slow or unreliable."""

import http.client
import shutil
import subprocess
import sys
import threading
import time
from contextlib import suppress
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from compat.lib import build, minio_server, toolchains
from compat.lib.harness import CheckFailed, eventually
from compat.lib.paths import TARGET
from compat.lib.ports import free_ports

HERE = Path(__file__).parent
BUCKET = "bucket"
AZURE_ACCOUNT = "ottla"
AZURE_KEY = "c2VjcmV0LWtleS1vZi10aGUtY2hlY2tz"
# moto, the simulator of S3, does not verify signatures, so this header has none.
S3_HEADERS = {"Authorization": "AWS4-HMAC-SHA256 Credential=id/0/us-east-1/s3/aws4_request"}
CREATE_CONTAINER = """
const {BlobServiceClient} = require("@azure/storage-blob");
BlobServiceClient.fromConnectionString(process.argv[1]).createContainer(process.argv[2]);
"""


@cache
def python():
    """Returns the interpreter that has moto and the libraries of the independent readers."""
    venv, requirements = TARGET / "python-tiered", HERE / "requirements.txt"

    def install():
        shutil.rmtree(venv, ignore_errors=True)
        build.run([sys.executable, "-m", "venv", venv])
        build.run([venv / "bin" / "pip", "install", "--quiet", "--no-compile", "-r", requirements])

    build.once(venv.name, [requirements], install)
    return str(venv / "bin" / "python")


class Server:
    """A process that listens on `port` until the check ends."""

    def __init__(self, ctx, port, *command, env=None):
        self.port = port
        with open(ctx.work_dir / ctx.unique("store.log"), "wb") as log:
            self.process = subprocess.Popen(
                list(map(str, command)), stdout=log, stderr=log, stdin=subprocess.DEVNULL, env=env
            )
        ctx.processes.append(self)
        eventually(lambda: self.request("GET", "/"), "the store responds", 60)

    def request(self, method, path, body=None):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)
        try:
            connection.request(method, path, body, S3_HEADERS)
            response = connection.getresponse()
            return response.status, response.read()
        except OSError as error:
            raise CheckFailed(str(error)) from None
        finally:
            connection.close()

    def stop(self):
        self.process.kill()
        self.process.wait()


def s3(ctx):
    (port,) = free_ports(1)
    server = Server(ctx, port, python(), "-m", "moto.server", "-H", "127.0.0.1", "-p", port)
    server.request("PUT", f"/{BUCKET}")
    return server


def s3_settings(port):
    return {
        "ottla.tiered.url": f"s3://{BUCKET}/prefix",
        "rsm.config.storage.s3.endpoint.url": f"http://127.0.0.1:{port}",
        "rsm.config.storage.aws.access.key.id": "id",
        "rsm.config.storage.aws.secret.access.key": "secret",
    }


def minio_settings(ctx):
    """Starts MinIO, and returns the settings of a broker that uses it."""
    server = minio_server.Minio(ctx.work_dir / "minio")
    ctx.processes.append(server)
    return minio_server.settings(server.address)


def azure_settings(ctx):
    """Starts Azurite, and returns the settings of a broker that uses it."""
    modules = toolchains.node_modules("azurite", HERE / "azurite")
    (port,) = free_ports(1)
    env = {
        "PATH": str(Path(shutil.which("node")).parent),
        "NODE_PATH": str(modules),
        "AZURITE_ACCOUNTS": f"{AZURE_ACCOUNT}:{AZURE_KEY}",
    }
    Server(
        ctx,
        port,
        modules / ".bin" / "azurite-blob",
        "--blobPort",
        port,
        "--inMemoryPersistence",
        "--skipApiVersionCheck",
        "--disableTelemetry",
        env=env,
    )

    connection = (
        f"DefaultEndpointsProtocol=http;AccountName={AZURE_ACCOUNT};AccountKey={AZURE_KEY};"
        f"BlobEndpoint=http://127.0.0.1:{port}/{AZURE_ACCOUNT}"
    )
    build.run(["node", "-e", CREATE_CONTAINER, connection, BUCKET], env=env)
    return {
        "ottla.tiered.url": f"az://{BUCKET}/prefix",
        "rsm.config.storage.azure.connection.string": connection,
    }


class Proxy:
    """An HTTP proxy for a store. `bytes_per_second` limits the rate of each body.

    The function `fault` is called with the method and the path of each request, whose body is then
    in `last_body`. It may wait, and its result selects the response:

    - None forwards the request and its response unchanged.
    - A number is the status of an error response. The store does not get the request.
    - "damage" flips a bit in the body of the response.
    - "truncate" closes the connection after half of that body.
    """

    def __init__(self, ctx, target_port):
        self.fault = lambda method, path: None
        self.bytes_per_second = None
        proxy = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def forward(self):
                with suppress(OSError):
                    proxy.forward(self, target_port)

            do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward

            def log_message(self, *_):
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.port = self.server.server_port
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        ctx.processes.append(self)

    def forward(self, request, port):
        request_size = int(request.headers.get("Content-Length", 0))
        request_body = b"".join(
            request.rfile.read(end - start) for start, end in self._throttled_ranges(request_size)
        )
        self.last_body = request_body

        fault = self.fault(request.command, request.path)
        if isinstance(fault, int):
            status, headers, body = fault, {}, b""
        else:
            status, headers, body = _send(port, request, request_body)
        if fault == "damage":
            body = body[:-1] + bytes([body[-1] ^ 1])

        request.send_response_only(status)
        for name, value in {"Content-Length": len(body), **headers}.items():
            request.send_header(name, value)
        request.end_headers()

        sent_size = len(body) // 2 if fault == "truncate" else len(body)
        for start, end in self._throttled_ranges(sent_size):
            request.wfile.write(body[start:end])
        request.close_connection = fault == "truncate"

    def _throttled_ranges(self, size):
        """Yields the start and end of each part of a body. With a rate limit, it yields ten parts
        per second, and sleeps between them. Otherwise the body is a single part.
        """
        rate = self.bytes_per_second
        step = rate // 10 if rate else max(size, 1)
        for start in range(0, size, step):
            yield start, min(start + step, size)
            time.sleep(0.1 if rate else 0)

    def delay(self, seconds):
        self.fault = lambda method, path: time.sleep(seconds)

    def stop(self):
        self.server.shutdown()
        self.server.server_close()


def _send(port, request, body):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    connection.request(request.command, request.path, body, dict(request.headers))
    response = connection.getresponse()
    headers = {
        name.title(): value
        for name, value in response.getheaders()
        if name.lower() not in ("connection", "transfer-encoding")
    }
    return response.status, headers, response.read()
