"""A stand-in for a schema registry, for checks that control its responses, credentials and TLS. The
console's checks use Apicurio Registry.
"""

import base64
import json
import ssl
import threading
import uuid
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote, urlsplit

# The body of all error responses. It has Confluent's code for an unknown schema.
ERROR_BODY = {"error_code": 40403, "message": "not found"}


class Registry:
    """The part of the registry's API that serializers, consumers and the console use.

    A serializer registers a Protobuf schema as a serialized descriptor, but Confluent's registry
    returns it as text. To do the same, pass `texts`, the directory with the `.proto` files.
    """

    def __init__(self, ctx, texts=None):
        self.texts = texts
        self.schemas = []
        self.subjects = {}  # the versions of each subject, oldest first
        self.lock = threading.Lock()
        self.authorization = None  # the required Authorization header, if any
        self.port = self.serve(None)

        self.certificate = ctx.work_dir / "registry.pem"
        key = ctx.work_dir / "registry.key"
        ctx.sh(
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-days",
            10,
            "-subj",
            "/CN=localhost",
            "-addext",
            "subjectAltName=DNS:localhost",
            "-keyout",
            key,
            "-out",
            self.certificate,
        )
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.certificate, key)
        self.tls_port = self.serve(context)

    def serve(self, tls):
        server = ThreadingHTTPServer(("127.0.0.1", 0), self._handler())
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        return server.server_port

    def answer(self, method, path, body):
        """Returns the body of the response, or None if the resource does not exist."""
        match [unquote(part) for part in path.strip("/").split("/")]:
            case ["schemas", "ids" | "guids", wanted]:
                for schema in self.schemas:
                    if wanted in (str(schema["id"]), schema["guid"]):
                        return schema
            case ["subjects", subject, "versions"] if method == "POST":
                return self.register(subject, body)
            # Looks up a schema by the body with which it was registered.
            case ["subjects", subject] if method == "POST":
                for schema in self.subjects.get(subject, []):
                    if schema["sent"] == body:
                        return schema
            case ["subjects"]:
                return list(self.subjects)
            case ["config"]:
                return {"compatibilityLevel": "BACKWARD"}
            case ["subjects", subject, "versions"] if subject in self.subjects:
                return [schema["version"] for schema in self.subjects[subject]]
            case ["subjects", subject, "versions", "latest"] if subject in self.subjects:
                return self.subjects[subject][-1]
            case ["subjects", subject, "versions", version]:
                for schema in self.subjects.get(subject, []):
                    if schema["version"] == int(version):
                        return schema
        return None

    def register(self, subject, body):
        versions = self.subjects.setdefault(subject, [])
        text = body["schema"]
        if self.texts and body.get("schemaType") == "PROTOBUF":
            # The descriptor begins with the name of the file: one byte for the field tag, one for
            # the length (for names below 128 bytes), and the name.
            descriptor = base64.b64decode(text)
            file_name = descriptor[2 : 2 + descriptor[1]].decode()
            text = (self.texts / file_name).read_text()

        schema = body | {
            "schema": text,
            "sent": body,
            "subject": subject,
            "version": len(versions) + 1,
            "id": len(self.schemas) + 1,
            "guid": str(uuid.uuid4()),
        }
        versions.append(schema)
        self.schemas.append(schema)
        return schema

    # The first parameter is not called `self`, because the methods of Handler would shadow it.
    def _handler(registry):
        class Handler(BaseHTTPRequestHandler):
            def respond(self):
                length = int(self.headers.get("Content-Length") or 0)
                body = json.loads(self.rfile.read(length) or "null")

                if registry.authorization not in (None, self.headers.get("Authorization")):
                    self.send_json(HTTPStatus.UNAUTHORIZED, ERROR_BODY)
                    return

                with registry.lock:
                    response = registry.answer(self.command, urlsplit(self.path).path, body)
                if response is None:
                    self.send_json(HTTPStatus.NOT_FOUND, ERROR_BODY)
                else:
                    self.send_json(HTTPStatus.OK, response)

            def send_json(self, status, body):
                payload = json.dumps(body).encode()
                self.send_response(status)
                self.send_header("Content-Type", "application/vnd.schemaregistry.v1+json")
                self.send_header("Content-Length", str(len(payload)))
                self.end_headers()
                self.wfile.write(payload)

            do_GET = do_POST = respond

            def log_message(self, *_):
                pass

        return Handler
