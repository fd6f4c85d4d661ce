"""Brokers with SASL listeners, and clients that log in."""

from compat.lib import toolchains
from compat.lib.harness import expect_eq
from compat.lib.ports import free_ports

SCRAM_MECHANISMS = ("SCRAM-SHA-256", "SCRAM-SHA-512")
MECHANISMS = ("PLAIN", *SCRAM_MECHANISMS)
MODULES = "org.apache.kafka.common.security"
PLAIN_MODULE = f"{MODULES}.plain.PlainLoginModule"
SCRAM_MODULE = f"{MODULES}.scram.ScramLoginModule"
REFUSED = "org.apache.kafka.common.errors.SaslAuthenticationException: "
# A user that is created when the log directory is formatted.
INITIAL_USER = "SCRAM-SHA-256=[name=carol,password=by format]"


class SaslBroker:
    """A broker with two listeners: one without authentication for the administrator, and one with
    SASL.
    """

    def __init__(self, ctx, **settings):
        self.ctx = ctx
        (self.port,) = free_ports(1)
        self.broker = ctx.new_broker(start=False)
        self.broker.format_options = ["--standalone", "--add-scram", INITIAL_USER]

        listeners = [
            f"PLAINTEXT://{self.broker.bootstrap}",
            f"SASL_PLAINTEXT://{self.bootstrap}",
            f"CONTROLLER://{self.broker.controller}",
        ]
        prefix = "listener.name.sasl_plaintext"
        self.broker.start(
            {
                "listeners": ",".join(listeners),
                "listener.security.protocol.map": (
                    "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT"
                ),
                "sasl.enabled.mechanisms": ",".join(MECHANISMS),
                f"{prefix}.plain.sasl.jaas.config": (
                    f'{PLAIN_MODULE} required user_alice="open sesame" user_bob="b";'
                ),
                f"{prefix}.scram-sha-256.sasl.jaas.config": f"{SCRAM_MODULE} required;",
                f"{prefix}.scram-sha-512.sasl.jaas.config": f"{SCRAM_MODULE} required;",
                **{key.replace("_", "."): value for key, value in settings.items()},
            }
        )

    @property
    def bootstrap(self):
        return f"127.0.0.1:{self.port}"

    def configs(self, *args, rc=0):
        """Runs kafka-configs for users, as the administrator."""
        return self.ctx.tool(
            "kafka-configs", *args, "--entity-type", "users", broker=self.broker, rc=rc
        )

    def add_user(self, name, password):
        for mechanism in SCRAM_MECHANISMS:
            self.configs(
                "--alter",
                "--entity-name",
                name,
                "--add-config",
                f"{mechanism}=[iterations=8192,password={password}]",
            )

    def client(self, mechanism, user, password):
        """Writes the client configuration of a user, and returns its path."""
        module = PLAIN_MODULE if mechanism == "PLAIN" else SCRAM_MODULE
        path = self.ctx.work_dir / f"{self.ctx.unique(user)}.properties"
        path.write_text(
            f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\n"
            f'sasl.jaas.config={module} required username="{user}" password="{password}";\n'
        )
        return path

    def tool(self, name, config, *args, **options):
        """Runs a tool on the SASL listener, with a configuration from `client`."""
        return self.ctx.tool(
            name, "--bootstrap-server", self.bootstrap, "--command-config", config, *args, **options
        )

    def round_trip(self, mechanism, user, password):
        """Creates a topic, writes and reads records, all as this user."""
        config = self.client(mechanism, user, password)
        topic = self.ctx.unique("safe")
        self.tool("kafka-topics", config, "--create", "--topic", topic)

        lines = [f"{mechanism} {n}" for n in range(20)]
        self.tool(
            "kafka-console-producer",
            config,
            "--topic",
            topic,
            input="".join(f"{line}\n" for line in lines),
        )

        read = self.tool(
            "kafka-console-consumer",
            config,
            "--topic",
            topic,
            "--from-beginning",
            "--max-messages",
            20,
            "--timeout-ms",
            15000,
        )
        expect_eq(read.out.splitlines(), lines, f"records by {mechanism}", read)
        return config

    def confluent(self, topic, mechanism, user, password, count=20, seconds=0):
        """Writes and reads records with librdkafka. Returns the verdict of confluent_sasl.py."""
        program = toolchains.python("confluent_sasl.py")
        return self.ctx.sh(
            *program, self.bootstrap, topic, mechanism, user, password, count, seconds, timeout=120
        ).out.strip()
