"""Generates the security settings of a node with many listeners, in various spellings and from
various sources.

Ottla and Apache Kafka must admit the same clients with the same settings. Many values therefore
probe the parsers: they have unusual case, surrounding white space, repeated keys, or a prefix that
does not apply. Java's `trim` removes control characters such as U+0001, but keeps Unicode spaces
such as U+00A0 and U+0085.

All choices are random. A value that occurs twice in a list is twice as likely.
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


PROTOCOLS = ["SSL", "SASL_SSL", "SASL_SSL", "SASL_PLAINTEXT"]
LISTENER_NAMES = ["L{}", "l{}", "My_Own-{}", "A.B{}"]
SUPER_USERS = [
    "User:admin",
    "User:admin\u00a0",
    "user:admin",
    "User: admin",
    "User:admin,User:bob",
    "User:CN=admin,O=Shop",
]
BOOLEANS = ["true", "TRUE", "false", "yes", "true\u00a0", "true\u0085"]
CHECK_REVOCATION = "-Dcom.sun.net.ssl.checkRevocation=true -Dcom.sun.security.enableCRLDP=true"


@dataclass
class Settings:
    """The generated configuration of a node."""

    # The security protocol of each listener, except those of the administrator and the quorum.
    protocols: dict = field(default_factory=dict)
    # The names of the listeners with OAUTHBEARER.
    token_listeners: list = field(default_factory=list)
    # The content of server.properties.
    properties: dict = field(default_factory=dict)
    # The environment variables of the process.
    variables: dict = field(default_factory=dict)
    jaas_file: str = ""
    # Dynamic configs as pairs of key and value. Each is set by a separate request.
    dynamic: list = field(default_factory=list)
    # The description of a setting with which a broker may refuse to start, if there is one.
    doubtful: str = None


class Generator:
    """Generates one Settings. `files` is the directory with the certificates and keys, and
    `jaas_path` is the path at which the node will find its JAAS file.
    """

    def __init__(self, random, files, jaas_path):
        self.random = random
        self.files = files
        self.jaas_path = jaas_path
        self.settings = Settings()

    def generate(self, listeners, is_doubtful):
        """Returns settings with this number of client listeners. With `is_doubtful`, they include
        one with which a broker may refuse to start.
        """
        self._add_config_provider()
        self._add_authorizer()
        self._add_listener_defaults()
        self._add_system_properties()

        for index in range(listeners):
            name = self.random.choice(LISTENER_NAMES).format(index)
            self._add_listener(name, PROTOCOLS[index % len(PROTOCOLS)])
        self._add_listener("CONTROLLER2", self.random.choice(PROTOCOLS))

        self._add_dynamic_listener_configs()
        self._add_dynamic_node_configs()
        if is_doubtful:
            self._add_doubtful_setting()
        return self.settings

    # Settings of the whole node

    def _add_config_provider(self):
        self.settings.properties |= {
            "config.providers": "env",
            "config.providers.env.class": (
                "org.apache.kafka.common.config.provider.EnvVarConfigProvider"
            ),
        }
        self.settings.variables["ADMIN_PASSWORD"] = SECRET

    def _add_authorizer(self):
        self._set(
            "authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
        )
        users = ["User:ANONYMOUS", *self.random.sample(SUPER_USERS, 2)]
        self._set("super.users", ";".join(map(self._pad, users)))
        self._set_one_of("allow.everyone.if.no.acl.found", BOOLEANS)

    def _add_listener_defaults(self):
        for store, name in ("keystore", "broker.pem"), ("truststore", "first-ca.pem"):
            self._set(f"ssl.{store}.type", "PEM")
            self._set(f"ssl.{store}.location", str(self.files / name))
        self._set_one_of("ssl.client.auth", TLS_VALUES["ssl.client.auth"])
        self._set_one_of("ssl.principal.mapping.rules", RULES[:3])

        self._set_one_of("sasl.enabled.mechanisms", ["PLAIN", "PLAIN,SCRAM-SHA-256"])
        for key, values in TOKEN_VALUES.items():
            self._set(key, values[0])

    def _add_system_properties(self):
        """Adds the options of the JVM, and the default section of the JAAS file that they name."""
        self._add_jvm_option(f"-D{ALLOWED_URLS}=file:{self.files}/keys.json")
        self._add_jvm_option(f"-Djava.security.auth.login.config={self.jaas_path}")

        # The property is defined twice, so that the order of the variables determines its value.
        for password in self.random.sample([SECRET, "other", "a\\tb"], 2):
            self._add_jvm_option(f"-Dadmin.password={password}")
        self.settings.jaas_file = (
            f'KafkaServer {{ {SCRAM} required; {PLAIN} required user_alice="{SECRET}"'
            f' user_admin="{REFERENCE}"; }};\n'
        )

        if self.random.random() < 0.25:
            self._add_jvm_option(CHECK_REVOCATION)
            self._set("ottla.ssl.crl.location", str(self.files / "first.crl"))

    # Settings of one listener

    def _add_listener(self, name, protocol):
        self.settings.protocols[name] = protocol
        if protocol.endswith("SSL"):
            self._add_tls(name)
        if protocol.startswith("SASL"):
            self._add_sasl(name)

    def _add_tls(self, name):
        # Both brokers must ignore a setting with one of these prefixes.
        wrong_prefixes = [
            f"listener.name.{name.upper()}.",
            f"listener.{name.lower()}.",
            _prefix(name, "PLAIN"),
        ]
        # Three of four settings get the correct prefix.
        prefixes = [_prefix(name)] * 9 + wrong_prefixes

        sampled_keys = self.random.sample(list(TLS_VALUES), 2)
        other_keys = [key for key in sampled_keys if key != "ssl.client.auth"]
        for key in ["ssl.client.auth", *other_keys]:
            self._set_one_of(self.random.choice(prefixes) + key, TLS_VALUES[key])

        if self.random.random() < 0.15:
            self._set(_prefix(name) + "ssl.truststore.location", str(self.files / "second-ca.pem"))

    def _add_sasl(self, name):
        mechanisms = self.random.choice(MECHANISMS)
        has_tokens = "OAUTHBEARER" in mechanisms
        # Some listeners keep the default mechanisms, which do not include OAUTHBEARER.
        if has_tokens or self.random.random() < 0.7:
            self._set(_prefix(name) + "sasl.enabled.mechanisms", mechanisms)

        reauth_prefix = _prefix(name, self.random.choice([None, "PLAIN", "OAUTHBEARER"]))
        self._set_one_of(reauth_prefix + "connections.max.reauth.ms", ["0", "600000"])

        self._add_passwords(name)
        if has_tokens:
            self._add_tokens(name)

    def _add_passwords(self, name):
        password = self.random.choice(
            [SECRET, f"{SECRET} ", REFERENCE, PROVIDER_REFERENCE, "a\\tb"]
        )
        flag = self.random.choice(["required", "Sufficient", "OPTIONAL"])
        # The module has a comment, a quoted key with a Unicode space, and a repeated key.
        module = (
            f'{PLAIN} {flag} user_alice="{SECRET}" /* user_bob="{SECRET}" */'
            f' "user_admin\u00a0"="{SECRET}" user_admin="other" user_admin = "{password}";'
        )

        # With "shared section", nothing is added, and the default section of the JAAS file applies.
        source = self.random.choice(
            ["property", "property", "no mechanism", "section", "shared section"]
        )
        if source == "property":
            self._set(_prefix(name, "PLAIN") + "sasl.jaas.config", module)
        elif source == "no mechanism":
            self._set(_prefix(name) + "sasl.jaas.config", module)
        # Config providers only apply to properties, and not to the JAAS file.
        elif source == "section" and password != PROVIDER_REFERENCE:
            section = self.random.choice([name.lower(), name.upper()])
            self.settings.jaas_file += f"{section}.KafkaServer {{ {SCRAM} required; {module} }};\n"

    def _add_tokens(self, name):
        self.settings.token_listeners.append(name)
        if self.random.random() < 0.3:
            self._add_unsecured_validator(name)
        else:
            self._add_signature_validator(name)

    def _add_unsecured_validator(self, name):
        scope = self.random.choice(["", "all", " all ", "other"])
        self._set(
            _prefix(name, "OAUTHBEARER") + "sasl.jaas.config",
            f'{MODULE} required unsecuredLoginStringClaim_sub="node"'
            f' unsecuredValidatorRequiredScope="{scope}";',
        )

    def _add_signature_validator(self, name):
        mechanism_prefix = _prefix(name, "OAUTHBEARER")
        self._set(mechanism_prefix + "sasl.jaas.config", f"{MODULE} required;")
        self._set(
            mechanism_prefix + "sasl.server.callback.handler.class",
            f"{CLASSES}.OAuthBearerValidatorCallbackHandler",
        )

        prefix = self.random.choice([mechanism_prefix, _prefix(name)])
        self._set(prefix + "sasl.oauthbearer.jwks.endpoint.url", f"file:{self.files}/keys.json")

        for key in self.random.sample(list(TOKEN_VALUES), 2):
            prefix = self.random.choice([mechanism_prefix, _prefix(name), "oauthbearer."])
            self._set_one_of(prefix + key, TOKEN_VALUES[key])

    # Dynamic configs

    def _add_dynamic_listener_configs(self):
        trust_stores = [str(self.files / "first-ca.pem"), str(self.files / "second-ca.pem")]
        tls_values = TLS_VALUES | {"ssl.truststore.location": trust_stores}
        sasl_values = {
            "sasl.enabled.mechanisms": ["PLAIN"],
            "plain.sasl.jaas.config": [f'{PLAIN} required user_bob="{SECRET}";'],
            **TOKEN_VALUES,
        }

        for name, protocol in self.settings.protocols.items():
            values = {}
            if protocol.endswith("SSL"):
                values |= tls_values
            if protocol.startswith("SASL"):
                values |= sasl_values
            self._add_dynamic_sample(values, count=2, prefix=_prefix(name))

    def _add_dynamic_node_configs(self):
        values = TLS_VALUES | {
            "sasl.enabled.mechanisms": ["SCRAM-SHA-256", "PLAIN"],
            "super.users": ["User:alice"],
            "allow.everyone.if.no.acl.found": ["true"],
        }
        self._add_dynamic_sample(values, count=3)

    def _add_dynamic_sample(self, values_by_key, count, prefix=""):
        for key in self.random.sample(list(values_by_key), count):
            value = self._pad(self.random.choice(values_by_key[key]))
            self.settings.dynamic.append((prefix + key, value))

    # Settings with which a broker may refuse to start

    def _add_doubtful_setting(self):
        """Adds a value that Apache Kafka rejects, or that restricts access in a way that Ottla may
        lack. It is a property, an option of the JVM, or an undefined reference in the JAAS file.
        """
        properties = self._doubtful_properties()
        options = [
            "-Djdk.tls.namedGroups=ffdhe2048",
            "-Djdk.tls.server.cipherSuites=TLS_AES_256_GCM_SHA384",
            "-Djdk.tls.maxCertificateChainLength=0",
            CHECK_REVOCATION,
            f"-Dorg.apache.kafka.disallowed.login.modules={PLAIN}",
            f"-Djava.security.properties={self.files}/java.security",
        ]
        (self.files / "java.security").write_text("jdk.tls.disabledAlgorithms=TLSv1.2\n")

        choice = self.random.choice([*properties, *options, REFERENCE])
        self.settings.doubtful = ascii(choice)
        if choice in properties:
            key, value = choice
            self.settings.properties[key] = value
        elif choice in options:
            self._add_jvm_option(choice)
        else:
            self.settings.jaas_file = self.settings.jaas_file.replace(REFERENCE, "${undefined}")

    def _doubtful_properties(self):
        """Returns the candidates as pairs of key and value."""
        protocols = self.settings.protocols
        tls_listeners = [name for name in protocols if protocols[name].endswith("SSL")]
        tls_prefix = _prefix(self.random.choice(tls_listeners))

        properties = []
        for prefix in ("", tls_prefix):
            for value in ("Required", "required\u00a0", "true", ""):
                properties.append((prefix + "ssl.client.auth", value))
        properties += [
            (tls_prefix + "ssl.principal.mapping.rules", "DEFAULT\u00a0"),
            (tls_prefix + "ssl.principal.mapping.rules", "default"),
            (tls_prefix + "ssl.truststore.type", "pem"),
            (tls_prefix + "ssl.trustmanager.algorithm", "Other"),
            (tls_prefix + "ssl.provider", "Other"),
            (tls_prefix + "principal.builder.class", "my.Builder"),
            ("principal.builder.class", ""),
            ("authorizer.class.name", "\u00a0"),
            ("super.users", "User:ANONYMOUS;admin"),
            ("sasl.enabled.mechanisms", "PLAIN\u00a0"),
            ("connections.max.reauth.ms", "1h"),
        ]

        handler_keys = [key for key in self.settings.properties if key.endswith("handler.class")]
        if handler_keys:
            properties.append((handler_keys[0], ""))
        return properties

    # Helpers

    def _set(self, key, value):
        self._set_one_of(key, [value])

    def _set_one_of(self, key, values):
        """Sets a property to one of the values, with random white space around it."""
        self.settings.properties[key] = self._pad(self.random.choice(values))

    def _pad(self, value):
        return self.random.choice(SPACES) + value + self.random.choice(SPACES)

    def _add_jvm_option(self, option):
        """Appends the option to a random variable, which is KAFKA_OPTS in over half the cases."""
        any_variable = self.random.choice(JVM_VARIABLES)
        variable = self.random.choice(["KAFKA_OPTS", any_variable])
        earlier_options = self.settings.variables.get(variable, "")
        self.settings.variables[variable] = f"{earlier_options} {option}".strip()


def _prefix(listener, mechanism=None):
    """Returns the prefix of the settings of a listener, or of one of its SASL mechanisms."""
    prefix = f"listener.name.{listener.lower()}."
    return f"{prefix}{mechanism.lower()}." if mechanism else prefix
