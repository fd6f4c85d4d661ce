"""MinIO from conda-forge, with one bucket. It verifies the signatures of requests, and also accepts
anonymous ones.
"""

import json
import os
import subprocess
from pathlib import Path

from compat.lib import build
from compat.lib.paths import TARGET
from compat.lib.ports import free_ports

BUCKET = "bucket"
USER = "ottla"
PASSWORD = "secret-of-the-checks"
POLICY = {
    "Version": "2012-10-17",
    "Statement": [
        {
            "Effect": "Allow",
            "Principal": "*",
            "Action": "s3:*",
            "Resource": f"arn:aws:s3:::{BUCKET}*",
        }
    ],
}


class Minio:
    def __init__(self, directory):
        build.need("micromamba", "curl")
        prefix = TARGET / "minio"
        (port,) = free_ports(1)
        install = ["micromamba", "create", "-y", "-p", prefix, "-c", "conda-forge", "minio-server"]
        build.once(prefix.name, [Path(__file__)], lambda: build.run(install))

        self.address = f"127.0.0.1:{port}"
        env = {
            **os.environ,
            "MINIO_ROOT_USER": USER,
            "MINIO_ROOT_PASSWORD": PASSWORD,
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
        }
        command = [
            prefix / "bin/minio",
            "server",
            "--quiet",
            "--address",
            self.address,
            "--certs-dir",
            f"{directory}-certificates",
            directory,
        ]
        self.process = subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL)

        try:
            self._put(BUCKET, "")
            self._put(f"{BUCKET}?policy=", json.dumps(POLICY))
        except BaseException:
            self.stop()
            raise

    def _put(self, path, body):
        """Sends a signed PUT request. The retries wait for the server to start."""
        build.run(
            [
                "curl",
                "-sS",
                "--fail-with-body",
                "--retry",
                "60",
                "--retry-delay",
                "1",
                "--retry-connrefused",
                "-X",
                "PUT",
                "-d",
                body,
                "-H",
                "Content-Type: text/plain",
                "--aws-sigv4",
                "aws:amz:us-east-1:s3",
                "-u",
                f"{USER}:{PASSWORD}",
                "-H",
                "x-amz-content-sha256: UNSIGNED-PAYLOAD",
                f"http://{self.address}/{path}",
            ]
        )

    def stop(self):
        self.process.kill()
        self.process.wait()


def settings(address):
    """Returns the settings of a broker for this or another S3 server."""
    return {
        "ottla.tiered.url": f"s3://{BUCKET}/prefix",
        "rsm.config.storage.s3.endpoint.url": f"http://{address}",
        "rsm.config.storage.aws.access.key.id": USER,
        "rsm.config.storage.aws.secret.access.key": PASSWORD,
    }
