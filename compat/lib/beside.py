"""The base class of the background processes of a check, which is a test in compat/."""

import subprocess

# Timeouts are chosen for an idle machine and multiplied by this factor, because the machine may be
# busy.
PATIENCE = 3


class Beside:
    """A process that runs beside a check. Subclasses start it and set `process`."""

    process = None

    def kill9(self):
        self.process.kill()
        self.process.wait()

    def stop(self, timeout_s=20):
        """Stops the process with SIGTERM, and with SIGKILL after the timeout. Does nothing if it
        has already ended.
        """
        if self.process.poll() is None:
            self.process.terminate()
            try:
                self.process.wait(PATIENCE * timeout_s)
            except subprocess.TimeoutExpired:
                self.kill9()
