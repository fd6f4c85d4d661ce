"""The process with the producers and consumers of the benchmark `steady`.

Load.java and librdkafka.py read one JSON object per line, and respond with one. The field `command`
is one of these:

    connect   Creates `clients` producers and as many consumers with these `settings`. The
              consumers join the group with the name of the `topic`.
    start     Sends `records_per_s` records of `record_bytes`, with random keys if `has_keys`. The
              producers take turns. Each value begins with its intended send time, so the latency
              includes the time for which a record has waited for a blocked producer.
    sample    Returns `latencies_us`, the number of records for each end-to-end latency since the
              last sample, and the totals `acknowledged` and `received`.
    replay    Reads `records` from the start of the topic with another consumer, and returns their
              `bytes`. Only in Java.
    stop      Stops sending, and waits for all acknowledgements.
    close     Closes the consumers.

The process ends at any error that the client does not retry. All other settings are the defaults.
"""

import json
import select
import subprocess
from pathlib import Path

from benches.lib.side_by_side import Unfinished
from compat.lib import toolchains
from compat.lib.build import java_classes
from compat.lib.paths import KAFKA_HOME

RESPONSE_TIMEOUT_S = 300


class Clients:
    """A running process. `client` is "java" or "librdkafka"."""

    def __init__(self, client):
        self.client = client
        self.process = subprocess.Popen(
            command_of(client), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def call(self, command, **arguments):
        print(json.dumps({"command": command, **arguments}), file=self.process.stdin, flush=True)

        is_readable, _, _ = select.select([self.process.stdout], [], [], RESPONSE_TIMEOUT_S)
        response = self.process.stdout.readline() if is_readable else ""
        if not response:
            raise Unfinished(f"the clients ({self.client}) have not completed `{command}`")
        return json.loads(response)

    def close(self):
        self.process.kill()
        self.process.wait()


def command_of(client):
    if client == "librdkafka":
        return toolchains.python_module(f"{__package__}.librdkafka")

    return [
        "java",
        "-Xms2g",
        "-Xmx2g",
        "-XX:+UseG1GC",
        "-XX:MaxGCPauseMillis=20",
        "-Dkafka.loglevel=ERROR",
        f"-Dlog4j2.configurationFile={KAFKA_HOME}/config/log4j2.properties",
        "-cp",
        java_classes("steady-client", Path(__file__).parent),
        "Load",
    ]
