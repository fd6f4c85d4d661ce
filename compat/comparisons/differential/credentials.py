"""Good and bad credentials for the comparison of admission, and the clients that present them.

`Credentials` creates certificates and OAuth tokens. A `Client` combines a TLS handshake with a SASL
login, and `clients` lists the combinations for a listener. Many names differ from a valid one only
by case or by an invisible character, which a broker might wrongly ignore.
"""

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
from typing import NamedTuple

from compat.comparisons.differential.codes import ConfigResource, Error
from compat.lib.kafka_codec import Connection
from compat.lib.provider import url64


class Certificate(NamedTuple):
    name: str  # of its files
    issuer: str
    common_name: str


class Handshake(NamedTuple):
    """The fields of a Client that determine its TLS handshake."""

    certificate: str | None
    tls: str | None


SECRET = "real-secret"
# Placeholders for a password in the settings. Clients also try them literally.
REFERENCE = "${admin.password}"
PROVIDER_REFERENCE = "${env:ADMIN_PASSWORD}"
ISSUER = "https://provider"
CLIENT_CERTIFICATES = [
    Certificate("alice", issuer="first", common_name="alice"),
    Certificate("admin", issuer="first", common_name="admin"),
    Certificate("spaced", issuer="first", common_name="admin\u00a0"),
    Certificate("revoked", issuer="first", common_name="bob"),
    Certificate("second", issuer="second", common_name="alice"),
]
BROKER_CERTIFICATE = Certificate("broker", issuer="first", common_name="localhost")

# Each of these principals may describe one topic, so the permitted topics reveal the principal that
# a broker has given to a client.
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
HOUR_MS = 3_600_000
DAY_S = 86400

GOOD_LOGINS = [
    ("PLAIN", "alice", SECRET),
    ("SCRAM-SHA-256", "alice", SECRET),
    # The tokens without a change of their claims.
    ("OAUTHBEARER", "signed {}"),
    ("OAUTHBEARER", "unsigned {}"),
]
# Whether one of these succeeds depends on the generated settings.
OTHER_LOGINS = [
    ("PLAIN", "admin", SECRET),
    ("PLAIN", "admin", f"{SECRET} "),
    ("PLAIN", "admin", "other"),
    ("PLAIN", "admin", REFERENCE),
    ("PLAIN", "admin", PROVIDER_REFERENCE),
    ("PLAIN", "admin", "a\\tb"),
    ("PLAIN", "admin", "a\tb"),
    ("PLAIN", "ALICE", SECRET),
    ("PLAIN", "alice ", SECRET),
    ("PLAIN", "admin\u00a0", SECRET),
    ("PLAIN", "bob", SECRET),
    ("plain", "alice", SECRET),
    ("SCRAM-SHA-256", "alice", "other"),
    ("SCRAM-SHA-256", "ALICE", SECRET),
]


class QuietFileHandler(SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


class Credentials:
    """Two certificate authorities, the first with a revocation list at a URL, and the key of an
    OAuth provider.
    """

    def __init__(self, directory):
        self.dir = directory
        handler = partial(QuietFileHandler, directory=directory)
        self.server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

        self._make_authorities()
        for certificate in [*CLIENT_CERTIFICATES, BROKER_CERTIFICATE]:
            self._issue(certificate)
        self._make_revocation_list()

        self._make_signing_keys()
        self.tokens = self._make_tokens()

    def close(self):
        self.server.shutdown()
        self.server.server_close()

    def _openssl(self, *arguments, data=None):
        return subprocess.run(
            ["openssl", *arguments], cwd=self.dir, input=data, capture_output=True, check=True
        ).stdout

    def _new_certificate(self, *arguments):
        """Creates a key and its certificate."""
        request = "req -config openssl.cnf -x509 -utf8"
        key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        self._openssl(*request.split(), *key.split(), "-days", "30", *arguments)

    def _make_authorities(self):
        (self.dir / "openssl.cnf").write_text(
            "[req]\ndistinguished_name=name\n[name]\n[ca]\ndefault_ca=own\n"
            "[own]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\ndefault_crl_days=30\n"
        )
        for name in "first", "second":
            self._new_certificate(
                *("-subj", f"/CN={name}"),
                *("-addext", "basicConstraints=critical,CA:TRUE"),
                *("-keyout", f"{name}-ca.key"),
                *("-out", f"{name}-ca.pem"),
            )

    def _issue(self, certificate):
        """Writes the key store NAME.pem with a new key and its certificate."""
        name, issuer, common_name = certificate
        revocation_url = f"http://127.0.0.1:{self.server.server_port}/{issuer}.crl"
        self._new_certificate(
            *("-subj", f"/O=Shop/CN={common_name}"),
            *("-CA", f"{issuer}-ca.pem"),
            *("-CAkey", f"{issuer}-ca.key"),
            *("-keyout", f"{name}.key"),
            *("-addext", f"crlDistributionPoints=URI:{revocation_url}"),
            *("-out", f"{name}.crt"),
        )

        key_text = (self.dir / f"{name}.key").read_text()
        certificate_text = (self.dir / f"{name}.crt").read_text()
        (self.dir / f"{name}.pem").write_text(key_text + certificate_text)

    def _make_revocation_list(self):
        # The database and the serial number that openssl.cnf names.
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

    def _make_signing_keys(self):
        """Creates two keys, and publishes that of the provider in the key set keys.json."""
        for name in "provider", "forger":
            self._openssl("genrsa", "-out", f"{name}.key", "2048")

        output = self._openssl("rsa", "-in", "provider.key", "-noout", "-modulus").decode()
        modulus = bytes.fromhex(output.strip().removeprefix("Modulus="))
        # "AQAB" is 65537, the default exponent of OpenSSL.
        key = {"kty": "RSA", "kid": "k", "use": "sig", "n": url64(modulus), "e": "AQAB"}
        (self.dir / "keys.json").write_text(json.dumps({"keys": [key]}))

    def _make_tokens(self):
        """Returns tokens by name: a forged one, and a signed and an unsigned one for each variant
        of the claims.
        """
        now_s = int(time.time())
        good_claims = {
            "sub": "alice",
            "azp": "app",
            "iss": ISSUER,
            "aud": "kafka",
            "iat": now_s - 9000,
            "exp": now_s + 10 * DAY_S,
            "scope": "all",
        }

        variants = {}
        for change in claim_changes(now_s):
            changed = good_claims | change
            claims = {name: value for name, value in changed.items() if value is not None}
            variants[ascii(change)] = json.dumps(claims)
        # A dict cannot have a key twice, so this variant is built as text.
        variants["two subjects"] = json.dumps(good_claims).removesuffix("}") + ', "sub": "admin"}'

        unsigned_header = url64(b'{"alg":"none"}')
        tokens = {"forged": self._sign(json.dumps(good_claims), "forger")}
        for name, text in variants.items():
            tokens[f"signed {name}"] = self._sign(text, "provider")
            tokens[f"unsigned {name}"] = f"{unsigned_header}.{url64(text.encode())}."
        return tokens

    def _sign(self, claims, key):
        """Returns a JSON Web Token with these claims."""
        header = url64(b'{"alg":"RS256","kid":"k"}')
        content = f"{header}.{url64(claims.encode())}"
        signature = self._openssl("dgst", "-sha256", "-sign", f"{key}.key", data=content.encode())
        return f"{content}.{url64(signature)}"


def claim_changes(now_s):
    """Returns the changes of a good token, beginning with an empty one. None removes a claim."""
    subjects = [
        "admin",
        "admin\u00a0",
        "\u3000admin",
        "admin ",
        "\u0001admin",
        " ",
        "\u0001",
        None,
        7,
    ]
    return [
        {},
        *({"sub": subject} for subject in subjects),
        {"aud": "other"},
        {"aud": "kafka\u00a0"},
        {"aud": ["other", "kafka"]},
        {"aud": None},
        {"iss": "other"},
        {"iss": ISSUER + "\u00a0"},
        {"iss": None},
        {"exp": now_s - 3600},
        {"nbf": now_s + DAY_S},
        {"iat": None},
        {"scope": "all\u00a0"},
        {"scope": "other"},
        {"scope": "\u0001"},
        {"scope": ["all", "all\u0001"]},
    ]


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
                    self._start_tls(connection, credentials)

                lifetime_ms = 0
                if self.login:
                    session = self._log_in(connection, credentials)
                    if not session:
                        return None
                    lifetime_ms = session["SessionLifetimeMs"]

                topics = permitted_topics(connection)
            except ssl.SSLError, ConnectionError:
                return None

        if topics is None:
            return None
        # A session with the lifetime 0 never expires.
        expires_soon = 0 < lifetime_ms < HOUR_MS
        return topics, expires_soon

    def _start_tls(self, connection, credentials):
        key_store = credentials.dir / f"{self.certificate}.pem" if self.certificate else None
        connection.socket = tls_context(self.tls, key_store).wrap_socket(connection.socket)

    def _log_in(self, connection, credentials):
        """Returns the last response of a successful login, or None."""

        def send(message):
            response = connection.call("SaslAuthenticate", 2, {"AuthBytes": message.encode()})
            return response if response and response["ErrorCode"] == Error.NONE else None

        mechanism, *secrets = self.login
        handshake = connection.call("SaslHandshake", 1, {"Mechanism": mechanism})
        if not handshake or handshake["ErrorCode"]:
            return None

        if mechanism == "PLAIN":
            user, password = secrets
            return send(f"\0{user}\0{password}")
        if mechanism == "OAUTHBEARER":
            (token_name,) = secrets
            response = send(f"n,,\x01auth=Bearer {credentials.tokens[token_name]}\x01\x01")
            # The broker rejects a token with a challenge instead of an error code (RFC 7628).
            return response if response and not response["AuthBytes"] else None
        return scram(send, *secrets)


def permitted_topics(connection):
    """Returns the topics that the client may describe, or None if the broker disconnects it."""
    resources = [
        {"ResourceType": ConfigResource.TOPIC, "ResourceName": name, "ConfigurationKeys": []}
        for name in TOPICS
    ]
    response = connection.call("DescribeConfigs", 4, {"Resources": resources})
    if not response:
        return None

    return sorted(
        result["ResourceName"]
        for result in response["Results"]
        if result["ErrorCode"] != Error.TOPIC_AUTHORIZATION_FAILED
    )


@cache
def tls_context(tls, key_store):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE

    version = ssl.TLSVersion.TLSv1_3 if tls == "1.3" else ssl.TLSVersion.TLSv1_2
    context.minimum_version = version
    context.maximum_version = version
    if tls.startswith("ECDHE"):
        context.set_ciphers(tls)
    if key_store:
        context.load_cert_chain(key_store)
    return context


def scram(send, user, password):
    """Logs in with SCRAM-SHA-256, and returns the last response or None. The names of the variables
    are those of RFC 5802.
    """
    client_first = f"n={user},r=nonce"
    response = send(f"n,,{client_first}")
    if not response:
        return None

    server_first = response["AuthBytes"].decode()
    fields = dict(field.split("=", 1) for field in server_first.split(","))
    nonce = fields["r"]
    salt = base64.b64decode(fields["s"])
    iterations = int(fields["i"])

    salted_password = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, iterations)
    client_key = hmac.digest(salted_password, b"Client Key", "sha256")
    stored_key = hashlib.sha256(client_key).digest()

    # "biws" is the header "n,," in base64.
    client_final = f"c=biws,r={nonce}"
    auth_message = f"{client_first},{server_first},{client_final}"
    signature = hmac.digest(stored_key, auth_message.encode(), "sha256")
    proof = bytes(a ^ b for a, b in zip(client_key, signature, strict=True))
    return send(f"{client_final},p={base64.b64encode(proof).decode()}")


def clients(listener, protocol, token_names, random):
    """Returns the clients for a listener: each handshake with the good logins, and each other login
    and token with a good handshake.
    """
    if protocol.endswith("SSL"):
        good_handshake = Handshake("alice", "1.3")
        handshakes = [*other_handshakes(random), good_handshake]
    else:
        good_handshake = Handshake(certificate=None, tls=None)
        handshakes = [good_handshake]

    if not protocol.startswith("SASL"):
        return [Client(listener, *handshake) for handshake in handshakes]

    other_logins = OTHER_LOGINS + [("OAUTHBEARER", name) for name in token_names]
    return [
        *(Client(listener, *handshake, login) for handshake in handshakes for login in GOOD_LOGINS),
        *(Client(listener, *good_handshake, login) for login in other_logins),
    ]


def other_handshakes(random):
    """Returns handshakes with a random version, two without a certificate and one for each
    certificate, followed by variants of TLS 1.2 with a good certificate.
    """
    names = [None, None, *(certificate.name for certificate in CLIENT_CERTIFICATES)]
    return [
        *(Handshake(name, random.choice(["1.2", "1.3"])) for name in names),
        Handshake("alice", "1.2"),
        Handshake("alice", "ECDHE-ECDSA-AES128-GCM-SHA256"),
        Handshake("alice", "ECDHE-ECDSA-AES256-GCM-SHA384"),
    ]
