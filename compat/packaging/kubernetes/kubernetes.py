"""A single-node Kubernetes (cluster.sh), and releases of the Helm chart on it."""

import itertools
import json
import os
import subprocess
from contextlib import contextmanager
from pathlib import Path

from compat.lib import build, toolchains
from compat.lib.harness import eventually, expect, expect_eq
from compat.lib.paths import ROOT, TARGET
from compat.packaging.containers import docker

HERE = Path(__file__).parent
CHART = ROOT / "packaging/helm/ottla"
NODE_IP = "10.244.0.1"
# The port on which the pods of the chart answer the probes of Kubernetes.
PROBE_PORT = 9645
IMAGE = {"repository": "localhost/ottla", "tag": "test", "pullPolicy": "Never"}
STRIMZI_IMAGE = "localhost/ottla:strimzi"
_numbers = itertools.count()


class Kubernetes:
    def __init__(self, ctx):
        self.ctx = ctx
        self.env = {"K8S_DIR": str(TARGET / "kubernetes")}
        # The prefix with which a command runs on the Kubernetes node.
        self.node = [str(HERE / "cluster.sh"), "run"]

    def script(self, *arguments):
        build.run([HERE / "cluster.sh", *arguments], env=self.env)

    def start(self):
        """Starts the cluster, with the images of docker/Dockerfile."""
        build.need("micromamba", "apt-get", "unshare", "nsenter", "ip", "openssl")
        build.once("kubernetes", [HERE / "cluster.sh"], lambda: self.script("install"))
        docker.start_daemon(self.ctx)
        docker.import_base(self.ctx)
        self.script("up")
        self.add_images(f"{IMAGE['repository']}:{IMAGE['tag']}", STRIMZI_IMAGE)

    def add_images(self, scratch, strimzi=None, binary=None):
        """Builds the images with these tags, and imports them into the node's container runtime."""
        docker.build(self.ctx, scratch, strimzi=strimzi, binary=binary)

        archive = self.ctx.work_dir / "images.tar"
        tags = [tag for tag in (scratch, strimzi) if tag]
        self.ctx.sh("docker", "save", "--output", archive, *tags, timeout=200)
        self.script("run", "ctr", "-n", "k8s.io", "images", "import", archive)
        archive.unlink()

    def close(self):
        self.script("down")


class Release:
    """The release `ottla`. All programs run on the Kubernetes node, where they resolve the names of
    Services.
    """

    def __init__(self, ctx, kubernetes):
        self.ctx = ctx
        self.kubernetes = kubernetes
        self.namespace = f"check-{next(_numbers)}"
        self.values = {"image": IMAGE}
        self.helm_program = "helm"
        self.domain = f"{self.namespace}.svc.cluster.local"
        self.bootstrap = f"ottla.{self.domain}:9092"
        self.apply(
            {
                "apiVersion": "v1",
                "kind": "Namespace",
                "metadata": {
                    "name": self.namespace,
                    "labels": {"pod-security.kubernetes.io/enforce": "restricted"},
                },
            }
        )

    def run(self, *command, timeout=60, **options):
        return self.ctx.sh(
            *self.kubernetes.node, *command, env=self.kubernetes.env, timeout=timeout, **options
        )

    def kubectl(self, *arguments, **options):
        return self.run("kubectl", "--namespace", self.namespace, *arguments, **options)

    def apply(self, resource):
        self.kubectl("apply", "-f", "-", input=json.dumps(resource))

    def secret(self, name, entries):
        self.apply(
            {
                "apiVersion": "v1",
                "kind": "Secret",
                "metadata": {"name": name},
                "stringData": entries,
            }
        )

    def helm(self, *arguments, **options):
        return self.run(
            self.helm_program, "--namespace", self.namespace, *arguments, timeout=600, **options
        )

    def upgrade(self, *options, rc=0, chart=CHART, **values):
        """Installs or upgrades the release. Unless it fails, these values stay for later
        upgrades.
        """
        values = {**self.values, **values}
        result = self.helm(
            "upgrade",
            "--install",
            "ottla",
            chart,
            *options,
            "--values",
            "-",
            input=json.dumps(values),
            rc=rc,
        )
        if rc == 0:
            self.values = values
        return result

    def deploy(self, rc=0, **values):
        """Like `upgrade`, but waits for the pods."""
        result = self.upgrade("--wait", rc=rc, **values)
        if rc == 0:
            self.wait_until_ready()
        return result

    def status(self):
        return json.loads(self.helm("status", "ottla", "-o", "json").out)["info"]["status"]

    def wait_until_ready(self):
        def are_rolled_out():
            return all(map(_is_rolled_out, self.get("statefulsets")["items"]))

        eventually(are_rolled_out, "all pods are ready and current", timeout_s=180, interval_s=1)

    def get(self, *resource):
        return json.loads(self.kubectl("get", *resource, "-o", "json").out)

    def pods(self):
        """Returns the uid and the restart count of each node's pod."""
        pods = self.get("pods", "-l", "statefulset.kubernetes.io/pod-name")["items"]
        states = {}
        for pod in pods:
            containers = pod["status"].get("containerStatuses", [])
            restarts = sum(container["restartCount"] for container in containers)
            states[pod["metadata"]["name"]] = (pod["metadata"]["uid"], restarts)
        return states

    def ottla(self, *arguments, **options):
        """Runs a command in the first pod, as the notes of the chart describe."""
        return self.kubectl("exec", "ottla-0", "--", "/ottla", *arguments, **options).out

    def client(self, *arguments, **options):
        """Runs a command outside of the pods."""
        return self.run(os.environ["OTTLA_BIN"], *arguments, **options)

    def http(self, host, port, path, *options):
        """Returns the status and the body."""
        url = f"http://{host}:{port}{path}"
        # `-w` prints the status on a line after the body.
        result = self.run("curl", "-s", "-m", 5, "-w", "\n%{http_code}", *options, url, rc=None)
        body, _, status = result.out.rpartition("\n")
        return int(status), body

    def probe(self, pod, path):
        # A pod that has not started has no address yet.
        address = self.get("pod", pod)["status"].get("podIP", "0.0.0.0")
        return self.http(address, PROBE_PORT, path)

    @contextmanager
    def load(self, what, gap_s_max=None, topic="load", **settings):
        """Runs an idempotent producer during the block. Each record must then be in the topic
        once.
        """
        command = [
            *self.kubernetes.node,
            toolchains.python_interpreter(),
            HERE / "load.py",
            topic,
            json.dumps({"bootstrap.servers": self.bootstrap, **settings}),
        ]
        with subprocess.Popen(
            command,
            env={**os.environ, **self.kubernetes.env},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:
            expect_eq(process.stdout.readline(), "started\n")
            yield
            result = json.loads(process.communicate()[0])
        print(f"{what}: {result}")
        expect_eq(
            (result["failed"], result["lost"], result["duplicated"]),
            (0, 0, 0),
            f"{what}: failed, lost and duplicated records",
        )
        expect(
            gap_s_max is None or result["gap_s"] <= gap_s_max,
            f"{what}: a write took {result['gap_s']} s",
        )

    def close(self):
        for pod in self.get("pods")["items"]:
            name = pod["metadata"]["name"]
            (self.ctx.work_dir / f"{name}.log").write_text(
                self.kubectl("logs", name, "--all-containers", rc=None).out
            )
        (self.ctx.work_dir / "events.log").write_text(self.kubectl("get", "events", rc=None).out)
        self.kubectl("delete", "statefulsets,jobs", "--all")
        self.kubectl("delete", "pods", "--all", "--grace-period", 1)


def _is_rolled_out(stateful_set):
    """Returns whether all pods are ready and have the latest specification."""
    status = stateful_set["status"]
    wanted = stateful_set["spec"]["replicas"]
    for count in ("readyReplicas", "updatedReplicas", "replicas"):
        if status.get(count) != wanted:
            return False
    return status["observedGeneration"] == stateful_set["metadata"]["generation"]
