"""Reads the denied operations from the authorizer log of Apache Kafka or Ottla."""

import re
import time

KAFKA = re.compile(
    r"Principal = (.*) is Denied operation = (\w+) from host = (\S+) on resource ="
    r" (\w+):LITERAL:(.*) for request = (\w+) "
)
OTTLA = re.compile(
    r'authorization principal=(.*) host=(\S+) operation=(\w+) resource=(\w+) name="(.*)"'
    r' api="(\w+)" decision=(?:DeniedByAcl|NotAllowed)'
)


class Denials:
    """The log of the current start of a broker."""

    def __init__(self, broker):
        self.broker = broker
        self.position = 0

    def new(self):
        """Returns principal, host, operation, resource type, resource name and API of the denials
        since the last call.
        """
        with open(self.broker.log_path, "rb") as log:
            log.seek(self.position)
            data = log.read()

        # An incomplete last line is left for the next call.
        data = data[: data.rfind(b"\n") + 1]
        self.position += len(data)

        text = data.decode(errors="replace")
        if self.broker.kind == "ottla":
            return set(OTTLA.findall(text))
        # Convert to Ottla's form: the host before the operation, and `DescribeConfigs` for
        # `DESCRIBE_CONFIGS`.
        return {
            (principal, host, operation.title().replace("_", ""), *rest)
            for principal, operation, host, *rest in KAFKA.findall(text)
        }

    def missing(self, expected, timeout_s):
        """Returns those of the expected denials that do not appear in the new part of the log
        within the timeout. It waits because a broker may log a denial after its response.
        """
        deadline = time.monotonic() + timeout_s
        missing = expected - self.new()
        while missing and time.monotonic() < deadline:
            time.sleep(0.05)
            missing -= self.new()
        return sorted(missing)
