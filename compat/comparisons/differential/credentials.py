"""Good and bad credentials for the comparison of admission, and the clients that present them."""

import base64
import hashlib
import hmac
import json
import socket
import ssl
import subprocess
import threading
import time
from contextlib import closing
from dataclasses import dataclass
from functools import cache, partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

from compat.lib.kafka_codec import Connection
from compat.lib.provider import url64

SECRET = "real-secret"
REFERENCE = "${admin.password}"
PROVIDER_REFERENCE = "${env:ADMIN_PASSWORD}"
ISSUER = "https://provider"
# Name, issuer and common name of the client certificates.
CERTIFICATES = [
    ("alice", "first", "alice"),
    ("admin", "first", "admin"),
    ("spaced", "first", "admin\u00a0"),
    ("revoked", "first", "bob"),
    ("second", "second", "alice"),
]
# Each client has one of these ACLs or none, so the readable topics show its principal.
PRINCIPALS = [
    "alice",
    "ALICE",
    "bob",
    "admin",
    "admin\u00a0",
    "\u3000admin",
    "admin ",
    "app",
    "mapped",
    *(f"CN={name},O=Shop" for name in ("alice", "admin", "admin\u00a0", "bob")),
]
TOPICS = [*(f"of-{index}" for index in range(len(PRINCIPALS))), "without-acl"]
TOPIC_AUTHORIZATION_FAILED = 29


class Files(SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


class Credentials:
    """Two certificate authorities, the first with a revocation list at a URL, and the key of an
    OAuth provider.
    """

    def __init__(self, directory):
        self.dir = directory
        self.server = ThreadingHTTPServer(("127.0.0.1", 0), partial(Files, directory=directory))
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        self._make_certificates()
        self._make_revocation_list()
        self.tokens = self._make_tokens()

    def close(self):
        self.server.shutdown()
        self.server.server_close()

    def _openssl(self, *arguments, data=None):
        return subprocess.run(
            ["openssl", *arguments], cwd=self.dir, input=data, capture_output=True, check=True
        ).stdout

    def _make_certificates(self):
        (self.dir / "openssl.cnf").write_text(
            "[req]\ndistinguished_name=name\n[name]\n[ca]\ndefault_ca=own\n"
            "[own]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\ndefault_crl_days=30\n"
        )
        new = [
            "req",
            "-config",
            "openssl.cnf",
            "-x509",
            "-utf8",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-days",
            "30",
        ]
        for name in "first", "second":
            self._openssl(
                *new,
                "-subj",
                f"/CN={name}",
                "-addext",
                "basicConstraints=critical,CA:TRUE",
                "-keyout",
                f"{name}-ca.key",
                "-out",
                f"{name}-ca.pem",
            )

        for name, issuer, common_name in [*CERTIFICATES, ("broker", "first", "localhost")]:
            self._openssl(
                *new,
                "-subj",
                f"/O=Shop/CN={common_name}",
                "-CA",
                f"{issuer}-ca.pem",
                "-CAkey",
                f"{issuer}-ca.key",
                "-keyout",
                f"{name}.key",
                "-addext",
                f"crlDistributionPoints=URI:http://127.0.0.1:{self.server.server_port}/{issuer}.crl",
                "-out",
                f"{name}.crt",
            )
            (self.dir / f"{name}.pem").write_text(
                "".join((self.dir / f"{name}.{part}").read_text() for part in ("key", "crt"))
            )

    def _make_revocation_list(self):
        (self.dir / "index").write_text("")
        (self.dir / "number").write_text("01\n")
        authority = [
            "ca",
            "-config",
            "openssl.cnf",
            "-cert",
            "first-ca.pem",
            "-keyfile",
            "first-ca.key",
        ]
        self._openssl(*authority, "-revoke", "revoked.crt")
        self._openssl(*authority, "-gencrl", "-out", "first.crl")

    def _make_tokens(self):
        for name in "provider", "forger":
            self._openssl("genrsa", "-out", f"{name}.key", "2048")
        modulus = (
            self._openssl("rsa", "-in", "provider.key", "-noout", "-modulus")
            .decode()
            .strip()
            .removeprefix("Modulus=")
        )
        (self.dir / "keys.json").write_text(
            json.dumps(
                {
                    "keys": [
                        {
                            "kty": "RSA",
                            "kid": "k",
                            "use": "sig",
                            "n": url64(bytes.fromhex(modulus)),
                            "e": "AQAB",
                        }
                    ]
                }
            )
        )

        now = int(time.time())
        good = {
            "sub": "alice",
            "azp": "app",
            "iss": ISSUER,
            "aud": "kafka",
            "iat": now - 9000,
            "exp": now + 864000,
            "scope": "all",
        }
        changes = [
            {},
            *(
                {"sub": name}
                for name in (
                    "admin",
                    "admin\u00a0",
                    "\u3000admin",
                    "admin ",
                    "\u0001admin",
                    " ",
                    "\u0001",
                    None,
                    7,
                )
            ),
            {"aud": "other"},
            {"aud": "kafka\u00a0"},
            {"aud": ["other", "kafka"]},
            {"aud": None},
            {"iss": "other"},
            {"iss": ISSUER + "\u00a0"},
            {"iss": None},
            {"exp": now - 3600},
            {"nbf": now + 86400},
            {"iat": None},
            {"scope": "all\u00a0"},
            {"scope": "other"},
            {"scope": "\u0001"},
            {"scope": ["all", "all\u0001"]},
        ]
        texts = {
            ascii(change): json.dumps(
                {name: value for name, value in (good | change).items() if value is not None}
            )
            for change in changes
        }
        texts["two subjects"] = json.dumps(good)[:-1] + ', "sub": "admin"}'

        tokens = {"forged": self._sign(json.dumps(good), "forger")}
        for name, text in texts.items():
            tokens[f"signed {name}"] = self._sign(text, "provider")
            tokens[f"unsigned {name}"] = url64(b'{"alg":"none"}') + f".{url64(text.encode())}."
        return tokens

    def _sign(self, claims, key):
        signed = url64(b'{"alg":"RS256","kid":"k"}') + "." + url64(claims.encode())
        return (
            signed
            + "."
            + url64(self._openssl("dgst", "-sha256", "-sign", f"{key}.key", data=signed.encode()))
        )


@dataclass(frozen=True)
class Client:
    listener: str
    certificate: str = None
    tls: str = None  # "1.2", "1.3", or the name of a cipher suite of TLS 1.2
    login: tuple = None  # the mechanism, and a user with a password or the name of a token

    def attempt(self, port, schemas, credentials):
        """Returns None if the broker refuses the client. Otherwise returns the topics that the
        client may describe, and whether its session expires within an hour.
        """
        with closing(Connection(schemas, f"127.0.0.1:{port}")) as connection:
            connection.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            try:
                if self.tls:
                    connection.socket = tls_context(
                        self.tls, self.certificate and credentials.dir / f"{self.certificate}.pem"
                    ).wrap_socket(connection.socket)
                session = (
                    self._log_in(connection, credentials)
                    if self.login
                    else {"SessionLifetimeMs": 0}
                )
                resources = [
                    {"ResourceType": 2, "ResourceName": name, "ConfigurationKeys": []}
                    for name in TOPICS
                ]
                response = session and connection.call(
                    "DescribeConfigs", 4, {"Resources": resources}
                )
            except (ssl.SSLError, ConnectionError):
                return None
        if not response:
            return None

        allowed = [
            result["ResourceName"]
            for result in response["Results"]
            if result["ErrorCode"] != TOPIC_AUTHORIZATION_FAILED
        ]
        return sorted(allowed), 0 < session["SessionLifetimeMs"] < 3_600_000

    def _log_in(self, connection, credentials):
        """Returns the last response of a successful login, or None."""

        def send(message):
            response = connection.call("SaslAuthenticate", 2, {"AuthBytes": message.encode()})
            return response if response and response["ErrorCode"] == 0 else None

        mechanism, *secrets = self.login
        handshake = connection.call("SaslHandshake", 1, {"Mechanism": mechanism})
        if not handshake or handshake["ErrorCode"]:
            return None
        if mechanism == "PLAIN":
            return send("\0".join(["", *secrets]))
        if mechanism == "OAUTHBEARER":
            response = send(f"n,,\x01auth=Bearer {credentials.tokens[secrets[0]]}\x01\x01")
            return response if response and not response["AuthBytes"] else None
        return scram(send, *secrets)


@cache
def tls_context(tls, key_store):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.minimum_version = context.maximum_version = (
        ssl.TLSVersion.TLSv1_3 if tls == "1.3" else ssl.TLSVersion.TLSv1_2
    )
    if tls.startswith("ECDHE"):
        context.set_ciphers(tls)
    if key_store:
        context.load_cert_chain(key_store)
    return context


def scram(send, user, password):
    first = f"n={user},r=nonce"
    if not (response := send(f"n,,{first}")):
        return None

    challenge = response["AuthBytes"].decode()
    fields = dict(field.split("=", 1) for field in challenge.split(","))
    salted = hashlib.pbkdf2_hmac(
        "sha256", password.encode(), base64.b64decode(fields["s"]), int(fields["i"])
    )
    key = hmac.digest(salted, b"Client Key", "sha256")
    final = f"c=biws,r={fields['r']}"
    signature = hmac.digest(
        hashlib.sha256(key).digest(), f"{first},{challenge},{final}".encode(), "sha256"
    )
    proof = bytes(a ^ b for a, b in zip(key, signature, strict=True))
    return send(f"{final},p={base64.b64encode(proof).decode()}")


def clients(listener, protocol, tokens, random):
    """Returns the clients for a listener: each login and token with a good handshake, and each
    handshake with some good logins.
    """
    handshakes = [(None, None)]
    if protocol.endswith("SSL"):
        handshakes = [
            (name, random.choice(["1.2", "1.3"]))
            for name in (None, None, *(name for name, _, _ in CERTIFICATES))
        ]
        handshakes += [
            ("alice", tls)
            for tls in (
                "1.2",
                "ECDHE-ECDSA-AES128-GCM-SHA256",
                "ECDHE-ECDSA-AES256-GCM-SHA384",
                "1.3",
            )
        ]
    if not protocol.startswith("SASL"):
        return [Client(listener, *handshake) for handshake in handshakes]

    good = [
        ("PLAIN", "alice", SECRET),
        ("SCRAM-SHA-256", "alice", SECRET),
        ("OAUTHBEARER", "signed {}"),
        ("OAUTHBEARER", "unsigned {}"),
    ]
    others = [
        ("PLAIN", "admin", password)
        for password in (
            SECRET,
            f"{SECRET} ",
            "other",
            REFERENCE,
            PROVIDER_REFERENCE,
            "a\\tb",
            "a\tb",
        )
    ]
    others += [("PLAIN", user, SECRET) for user in ("ALICE", "alice ", "admin\u00a0", "bob")]
    others += [
        ("plain", "alice", SECRET),
        ("SCRAM-SHA-256", "alice", "other"),
        ("SCRAM-SHA-256", "ALICE", SECRET),
    ]
    others += [("OAUTHBEARER", name) for name in tokens]
    return [
        *(Client(listener, *handshake, login) for handshake in handshakes for login in good),
        *(Client(listener, *handshakes[-1], login) for login in others),
    ]
