"""Generates the security settings of a node with many listeners, in various spellings and from
various sources.
"""

from dataclasses import dataclass, field

from compat.comparisons.differential.credentials import (
    ISSUER,
    PROVIDER_REFERENCE,
    REFERENCE,
    SECRET,
)
from compat.lib.provider import ALLOWED_URLS, CLASSES, MODULE

PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule"
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule"
# The JVM reads the first two and the last variable. Kafka's scripts pass the others in this order.
JVM_VARIABLES = [
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_OPTS",
    "EXTRA_ARGS",
    "_JAVA_OPTIONS",
]
SPACES = ["", "", " ", "\t", "\u0001"]
RULES = [
    "DEFAULT",
    "RULE:^CN=(.*?),.*$/$1/",
    "RULE:^CN=(.*?),.*$/$1/U , DEFAULT",
    "RULE:^CN=alice,.*$/mapped/",
    "RULE:^.+$/admin/",
]
TLS_VALUES = {
    "ssl.client.auth": ["required", "required", "requested", "none"],
    "ssl.principal.mapping.rules": RULES,
    "ssl.enabled.protocols": ["TLSv1.3", "TLSv1.2", "TLSv1.2 , TLSv1.3"],
    "ssl.cipher.suites": ["TLS_AES_256_GCM_SHA384,TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", ""],
    "ssl.protocol": ["TLSv1.2", "TLS"],
}
TOKEN_VALUES = {
    "sasl.oauthbearer.expected.audience": ["kafka", "other , kafka", "kafka\u00a0"],
    "sasl.oauthbearer.expected.issuer": [ISSUER, ISSUER, f"{ISSUER}\u00a0"],
    "sasl.oauthbearer.sub.claim.name": ["sub", "sub", "azp"],
    "sasl.oauthbearer.clock.skew.seconds": ["0", "7200"],
}
MECHANISMS = ["PLAIN", "PLAIN , SCRAM-SHA-256", "SCRAM-SHA-256", "OAUTHBEARER", "OAUTHBEARER,PLAIN"]


@dataclass
class Settings:
    protocols: dict = field(
        default_factory=dict
    )  # by listener, without those of the administrator and the quorum
    token_listeners: list = field(default_factory=list)  # those with OAUTHBEARER
    properties: dict = field(default_factory=dict)
    variables: dict = field(default_factory=dict)
    jaas_file: str = ""
    dynamic: list = field(default_factory=list)  # keys and values, each set by a request of its own
    # The name of a setting with which a broker may refuse to start.
    doubtful: str = None


class Generator:
    def __init__(self, random, files, jaas_path):
        self.random, self.files, self.jaas_path = random, files, jaas_path
        self.settings = Settings()

    def generate(self, listeners, is_doubtful):
        self._general()
        protocols = ["SSL", "SASL_SSL", "SASL_SSL", "SASL_PLAINTEXT"]
        for index in range(listeners):
            self._listener(
                self.random.choice(["L{}", "l{}", "My_Own-{}", "A.B{}"]).format(index),
                protocols[index % 4],
            )
        self._listener("CONTROLLER2", self.random.choice(protocols))
        self._dynamic()
        if is_doubtful:
            self._doubtful()
        return self.settings

    def _pad(self, value):
        return self.random.choice(SPACES) + value + self.random.choice(SPACES)

    def _set(self, key, *values):
        self.settings.properties[key] = self._pad(self.random.choice(values))

    def _prefix(self, listener, mechanism=None):
        return f"listener.name.{listener.lower()}." + (f"{mechanism.lower()}." if mechanism else "")

    def _option(self, option):
        variable = self.random.choice(["KAFKA_OPTS", self.random.choice(JVM_VARIABLES)])
        self.settings.variables[variable] = (
            f"{self.settings.variables.get(variable, '')} {option}".strip()
        )

    def _general(self):
        self.settings.properties |= {
            "config.providers": "env",
            "config.providers.env.class": (
                "org.apache.kafka.common.config.provider.EnvVarConfigProvider"
            ),
        }
        self.settings.variables["ADMIN_PASSWORD"] = SECRET
        self._set(
            "authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
        )
        users = [
            "User:admin",
            "User:admin\u00a0",
            "user:admin",
            "User: admin",
            "User:admin,User:bob",
            "User:CN=admin,O=Shop",
        ]
        self._set(
            "super.users",
            ";".join(map(self._pad, ["User:ANONYMOUS", *self.random.sample(users, 2)])),
        )
        self._set(
            "allow.everyone.if.no.acl.found",
            "true",
            "TRUE",
            "false",
            "yes",
            "true\u00a0",
            "true\u0085",
        )

        for store, name in ("keystore", "broker.pem"), ("truststore", "first-ca.pem"):
            self._set(f"ssl.{store}.type", "PEM")
            self._set(f"ssl.{store}.location", str(self.files / name))
        self._set("ssl.client.auth", *TLS_VALUES["ssl.client.auth"])
        self._set("ssl.principal.mapping.rules", *RULES[:3])
        self._set("sasl.enabled.mechanisms", "PLAIN", "PLAIN,SCRAM-SHA-256")
        for key, values in TOKEN_VALUES.items():
            self._set(key, values[0])

        self._option(f"-D{ALLOWED_URLS}=file:{self.files}/keys.json")
        self._option(f"-Djava.security.auth.login.config={self.jaas_path}")
        for password in self.random.sample([SECRET, "other", "a\\tb"], 2):
            self._option(f"-Dadmin.password={password}")
        self.settings.jaas_file = (
            f'KafkaServer {{ {SCRAM} required; {PLAIN} required user_alice="{SECRET}"'
            f' user_admin="{REFERENCE}"; }};\n'
        )
        if self.random.random() < 0.25:
            self._option(
                "-Dcom.sun.net.ssl.checkRevocation=true -Dcom.sun.security.enableCRLDP=true"
            )
            self._set("ottla.ssl.crl.location", str(self.files / "first.crl"))

    def _listener(self, name, protocol):
        self.settings.protocols[name] = protocol
        if protocol.endswith("SSL"):
            # Both brokers must ignore the last three prefixes.
            prefixes = [self._prefix(name)] * 9 + [
                f"listener.name.{name.upper()}.",
                f"listener.{name.lower()}.",
                self._prefix(name, "PLAIN"),
            ]
            for key in dict.fromkeys(["ssl.client.auth", *self.random.sample(list(TLS_VALUES), 2)]):
                self._set(self.random.choice(prefixes) + key, *TLS_VALUES[key])
            if self.random.random() < 0.15:
                self._set(
                    self._prefix(name) + "ssl.truststore.location",
                    str(self.files / "second-ca.pem"),
                )

        if protocol.startswith("SASL"):
            mechanisms = self.random.choice(MECHANISMS)
            if "OAUTHBEARER" in mechanisms or self.random.random() < 0.7:
                self._set(self._prefix(name) + "sasl.enabled.mechanisms", mechanisms)
            self._set(
                self._prefix(name, self.random.choice([None, "PLAIN", "OAUTHBEARER"]))
                + "connections.max.reauth.ms",
                "0",
                "600000",
            )
            self._passwords(name)
            if "OAUTHBEARER" in mechanisms:
                self._tokens(name)

    def _passwords(self, name):
        password = self.random.choice(
            [SECRET, f"{SECRET} ", REFERENCE, PROVIDER_REFERENCE, "a\\tb"]
        )
        flag = self.random.choice(["required", "Sufficient", "OPTIONAL"])
        module = (
            f'{PLAIN} {flag} user_alice="{SECRET}" /* user_bob="{SECRET}" */'
            f' "user_admin\u00a0"="{SECRET}" user_admin="other" user_admin = "{password}";'
        )
        source = self.random.choice(
            ["property", "property", "no mechanism", "section", "shared section"]
        )
        if source == "section" and password != PROVIDER_REFERENCE:
            self.settings.jaas_file += (
                f"{self.random.choice([name.lower(), name.upper()])}.KafkaServer {{ {SCRAM}"
                f" required; {module} }};\n"
            )
        elif source in ("property", "no mechanism"):
            self._set(
                self._prefix(name, "PLAIN" if source == "property" else None) + "sasl.jaas.config",
                module,
            )

    def _tokens(self, name):
        self.settings.token_listeners.append(name)
        prefix = self._prefix(name, "OAUTHBEARER")
        if self.random.random() < 0.3:
            scope = self.random.choice(["", "all", " all ", "other"])
            self._set(
                prefix + "sasl.jaas.config",
                f'{MODULE} required unsecuredLoginStringClaim_sub="node"'
                f' unsecuredValidatorRequiredScope="{scope}";',
            )
            return

        self._set(prefix + "sasl.jaas.config", f"{MODULE} required;")
        self._set(
            prefix + "sasl.server.callback.handler.class",
            f"{CLASSES}.OAuthBearerValidatorCallbackHandler",
        )
        self._set(
            self.random.choice([prefix, self._prefix(name)]) + "sasl.oauthbearer.jwks.endpoint.url",
            f"file:{self.files}/keys.json",
        )
        for key in self.random.sample(list(TOKEN_VALUES), 2):
            self._set(
                self.random.choice([prefix, self._prefix(name), "oauthbearer."]) + key,
                *TOKEN_VALUES[key],
            )

    def _dynamic(self):
        values = TLS_VALUES | {
            "ssl.truststore.location": [
                str(self.files / f"{name}-ca.pem") for name in ("first", "second")
            ]
        }
        other_users = f'{PLAIN} required user_bob="{SECRET}";'
        for name, protocol in self.settings.protocols.items():
            choices = {}
            if protocol.endswith("SSL"):
                choices |= values
            if protocol.startswith("SASL"):
                choices |= {
                    "sasl.enabled.mechanisms": ["PLAIN"],
                    "plain.sasl.jaas.config": [other_users],
                    **TOKEN_VALUES,
                }
            for key in self.random.sample(list(choices), 2):
                self.settings.dynamic.append(
                    (self._prefix(name) + key, self._pad(self.random.choice(choices[key])))
                )

        general = TLS_VALUES | {
            "sasl.enabled.mechanisms": ["SCRAM-SHA-256", "PLAIN"],
            "super.users": ["User:alice"],
            "allow.everyone.if.no.acl.found": ["true"],
        }
        for key in self.random.sample(list(general), 3):
            self.settings.dynamic.append((key, self._pad(self.random.choice(general[key]))))

    def _doubtful(self):
        """Adds a value that Apache Kafka rejects, or that restricts access in a way that Ottla may
        lack.
        """
        tls = self._prefix(
            self.random.choice(
                [
                    name
                    for name, protocol in self.settings.protocols.items()
                    if protocol.endswith("SSL")
                ]
            )
        )
        handlers = [key for key in self.settings.properties if key.endswith("handler.class")]
        properties = [
            *(
                (prefix + "ssl.client.auth", value)
                for prefix in ("", tls)
                for value in ("Required", "required\u00a0", "true", "")
            ),
            (tls + "ssl.principal.mapping.rules", "DEFAULT\u00a0"),
            (tls + "ssl.principal.mapping.rules", "default"),
            (tls + "ssl.truststore.type", "pem"),
            (tls + "ssl.trustmanager.algorithm", "Other"),
            (tls + "ssl.provider", "Other"),
            (tls + "principal.builder.class", "my.Builder"),
            ("principal.builder.class", ""),
            ("authorizer.class.name", "\u00a0"),
            ("super.users", "User:ANONYMOUS;admin"),
            ("sasl.enabled.mechanisms", "PLAIN\u00a0"),
            ("connections.max.reauth.ms", "1h"),
            *((key, "") for key in handlers[:1]),
        ]
        options = [
            "-Djdk.tls.namedGroups=ffdhe2048",
            "-Djdk.tls.server.cipherSuites=TLS_AES_256_GCM_SHA384",
            "-Djdk.tls.maxCertificateChainLength=0",
            "-Dcom.sun.net.ssl.checkRevocation=true -Dcom.sun.security.enableCRLDP=true",
            f"-Dorg.apache.kafka.disallowed.login.modules={PLAIN}",
            f"-Djava.security.properties={self.files}/java.security",
        ]
        (self.files / "java.security").write_text("jdk.tls.disabledAlgorithms=TLSv1.2\n")

        choice = self.random.choice([*properties, *options, REFERENCE])
        self.settings.doubtful = ascii(choice)
        if choice == REFERENCE:
            self.settings.jaas_file = self.settings.jaas_file.replace(REFERENCE, "${undefined}")
        elif choice in options:
            self._option(choice)
        else:
            self.settings.properties[choice[0]] = choice[1]
