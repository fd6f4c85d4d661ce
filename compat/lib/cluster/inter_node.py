"""TLS, SASL and ACLs between the nodes of a cluster. Clients use the listener PLAINTEXT as a super
user.
"""

from compat.lib import build

DOMAIN = "cluster.test"
USER = "node"
PASSWORD = "node-secret"
PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"
# Options for formatting a controller. They store the SCRAM credential in the first metadata,
# because brokers need it before a client could create it.
FORMAT_OPTIONS = ("--add-scram", f"SCRAM-SHA-512=[name={USER},password={PASSWORD}]")
# Changes of `settings` for releases without SCRAM.
WITHOUT_SCRAM = {
    "listener.name.internal.sasl.enabled.mechanisms": "PLAIN",
    "sasl.mechanism.inter.broker.protocol": "PLAIN",
    "listener.name.internal.plain.sasl.jaas.config": (
        # In a PLAIN login module, `username` and `password` are for outgoing connections, and each
        # `user_NAME` option is an account for incoming ones.
        f'{PLAIN} username="{USER}" password="{PASSWORD}" user_{USER}="{PASSWORD}";'
    ),
}


class Authority:
    """A certificate authority. `trust_store` has its certificate, and `key_store` a key and a
    certificate for localhost and DOMAIN.

    `prefix` is a command that runs openssl, for example with another clock.
    """

    def __init__(self, directory, name, prefix=()):
        new_certificate = [
            *prefix,
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-days",
            "10",
        ]

        self.trust_store = directory / f"{name}-ca.pem"
        self.key_store = directory / f"{name}.pem"
        authority_key = directory / f"{name}-ca.key"
        key = directory / f"{name}.key"
        certificate = directory / f"{name}.crt"

        authority_files = ["-keyout", authority_key, "-out", self.trust_store]
        # Python's default TLS context requires this extension.
        usage = ["-addext", "keyUsage=critical,keyCertSign,cRLSign"]
        build.run([*new_certificate, "-subj", f"/CN={name}", *usage, *authority_files])

        build.run(
            [
                *new_certificate,
                "-subj",
                "/CN=node",
                "-addext",
                f"subjectAltName=DNS:*.{DOMAIN},DNS:localhost",
                "-addext",
                "basicConstraints=CA:false",
                "-CA",
                self.trust_store,
                "-CAkey",
                authority_key,
                "-keyout",
                key,
                "-out",
                certificate,
            ]
        )

        self.key_store.write_text(key.read_text() + certificate.read_text())


def controller_client(authority):
    """Returns the settings of a client of the listener CONTROLLER."""
    return {
        "security.protocol": "SASL_SSL",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": authority.trust_store,
        "sasl.mechanism": "PLAIN",
        "sasl.jaas.config": f'{PLAIN} username="{USER}" password="{PASSWORD}";',
    }


def settings(authority):
    """Brokers use the listener INTERNAL with client certificates and SCRAM. The listener CONTROLLER
    uses TLS and PLAIN.
    """
    login = f'username="{USER}" password="{PASSWORD}"'
    return {
        "controller.listener.names": "CONTROLLER",
        "inter.broker.listener.name": "INTERNAL",
        "listener.security.protocol.map": (
            "PLAINTEXT:PLAINTEXT,INTERNAL:SASL_SSL,CONTROLLER:SASL_SSL"
        ),
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": authority.key_store,
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": authority.trust_store,
        "listener.name.internal.ssl.client.auth": "required",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.internal.sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-512",
        "sasl.mechanism.controller.protocol": "PLAIN",
        "listener.name.internal.scram-sha-512.sasl.jaas.config": f"{SCRAM} {login};",
        "listener.name.controller.plain.sasl.jaas.config": (
            f'{PLAIN} {login} user_{USER}="{PASSWORD}";'
        ),
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        # Clients of the listener PLAINTEXT are ANONYMOUS.
        "super.users": f"User:{USER};User:ANONYMOUS",
    }
