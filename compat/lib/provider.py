"""An OAuth provider that issues signed tokens and publishes its keys."""

import base64
import json
import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

ALLOWED_URLS = "org.apache.kafka.sasl.oauthbearer.allowed.urls"
CLASSES = "org.apache.kafka.common.security.oauthbearer"
MODULE = f"{CLASSES}.OAuthBearerLoginModule"
NAMES = "subjectAltName=DNS:localhost,IP:127.0.0.1"


class Provider:
    """`/keys` returns the public keys. `/token/NAME` calls the function that the check has stored
    in `tokens` under this name.
    """

    def __init__(self, ctx):
        self.ctx = ctx
        self.dir = ctx.work_dir / ctx.unique("provider")
        self.dir.mkdir()

        self.certificate = self.dir / "certificate.pem"
        key = self.dir / "certificate.key"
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
            NAMES,
            "-keyout",
            key,
            "-out",
            self.certificate,
        )

        self.tokens = {}
        self.lifetime_s = 600
        self.credentials = None  # b"ID:SECRET" if the keys need a login
        self.use_key("first")

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.certificate, key)
        self.server = ThreadingHTTPServer(("127.0.0.1", 0), self._handler())
        self.server.socket = context.wrap_socket(self.server.socket, server_side=True)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def close(self):
        self.server.shutdown()
        self.server.server_close()

    def url(self, path):
        return f"https://127.0.0.1:{self.server.server_port}/{path}"

    def allow(self, *paths):
        """Returns the Java option that Apache Kafka's brokers and clients require for connecting to
        these URLs.
        """
        return f"-D{ALLOWED_URLS}={','.join(map(self.url, paths))}"

    @property
    def trust(self):
        """Returns the login module options for trusting the TLS certificate of this provider."""
        return f'ssl.truststore.type="PEM" ssl.truststore.location="{self.certificate}"'

    def use_key(self, name):
        """Replaces the signing key. Tokens with other keys become invalid."""
        self.key_name = name
        self.keys = json.dumps({"keys": [self._public(name)]})

    def token(self, subject, lifetime_s=None, key=None, **claims):
        """A token with the key id of the current key. It is signed with that key, or with the key
        named `key`.
        """
        now = int(time.time())
        header = {"alg": "RS256", "kid": self.key_name}
        claims = {
            "sub": subject,
            "iss": "https://provider",
            "aud": "kafka",
            # In the past, so that a token with a small negative lifetime has expired without ending
            # before it was issued.
            "iat": now - 100,
            "exp": now + (lifetime_s or self.lifetime_s),
            "scope": "all",
        } | claims

        signed = f"{encoded(header)}.{encoded(claims)}"
        signature = self.ctx.sh(
            "openssl", "dgst", "-sha256", "-sign", self._key(key or self.key_name), input=signed
        ).raw
        return f"{signed}.{url64(signature)}"

    def _key(self, name):
        path = self.dir / f"{name}.key"
        if not path.exists():
            self.ctx.sh("openssl", "genrsa", "-out", path, 2048)
        return path

    def _public(self, name):
        """Returns the public part of the key as a JSON Web Key."""
        result = self.ctx.sh("openssl", "rsa", "-in", self._key(name), "-noout", "-modulus")
        modulus = result.out.strip().removeprefix("Modulus=")
        return {
            "kty": "RSA",
            "kid": name,
            "use": "sig",
            "n": url64(bytes.fromhex(modulus)),
            # The exponent 65537, which is the default of openssl, in base64.
            "e": "AQAB",
        }

    # The first parameter is not called `self`, because the methods of Handler would shadow it.
    def _handler(provider):
        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                is_allowed = self.is_authorized() and self.path == "/keys"
                self.answer(provider.keys if is_allowed else None)

            def do_POST(self):
                self.rfile.read(int(self.headers["Content-Length"]))
                make_token = provider.tokens.get(self.path.removeprefix("/token/"))
                if not make_token:
                    self.answer(None)
                    return

                response = {
                    "access_token": make_token(),
                    "token_type": "Bearer",
                    "expires_in": provider.lifetime_s,
                }
                self.answer(json.dumps(response))

            def is_authorized(self):
                if provider.credentials is None:
                    return True
                login = base64.b64encode(provider.credentials).decode()
                return self.headers["Authorization"] == f"Basic {login}"

            def answer(self, body):
                self.send_response(200 if body else 404)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(body or "")))
                self.end_headers()
                self.wfile.write((body or "").encode())

            def log_message(self, *_):
                pass

        return Handler


def url64(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def encoded(part):
    return url64(json.dumps(part).encode())
