"""The files of packaging/release, built from $OTTLA_BIN and installed in a clean Debian. Requires
root.
"""

import hashlib
import json
import os
import re
import shlex
import shutil
import tarfile
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from compat.lib.harness import eventually, expect_eq, expect_in
from compat.lib.paths import ROOT
from compat.packaging.packages.machine import machine

pytestmark = [pytest.mark.containers, pytest.mark.ottla, pytest.mark.timeout(2700)]

RELEASE = ROOT / "packaging" / "release"
GUIDE = ROOT / "docs/using/install.md"
CONFIG = "/etc/ottla/server.properties"
INSTALL = "dpkg --install /packages/*.deb"
# Installs the same files with a higher version and another default configuration.
UPGRADE = f"""
dpkg-deb --raw-extract /packages/*.deb /tmp/next
sed -i 's/^Version: .*/&+next/' /tmp/next/DEBIAN/control
echo '# next version' >>/tmp/next{CONFIG}
dpkg-deb -Znone --build /tmp/next /tmp/next.deb
dpkg --force-confold --install /tmp/next.deb
"""


@pytest.fixture(scope="module")
def packages(module_ctx):
    module_ctx.sh(RELEASE, "--binary", os.environ["OTTLA_BIN"], "--out", "packages", timeout=200)
    return module_ctx.work_dir / "packages"


def write_record(debian, ottla="ottla", user="root"):
    debian.sh(f"{ottla} topic create greetings; {ottla} produce greetings hello", user)
    expect_record(debian, ottla, user)


def expect_record(debian, ottla="ottla", user="root"):
    expect_eq(
        debian.out(f"{ottla} consume greetings --exit", user), "hello", "the records of the topic"
    )


def test_reproducible(ctx, packages):
    """A second run gives the same checksums."""
    # The second run differs in time, paths, umask, time zone and locale.
    shutil.copyfile(os.environ["OTTLA_BIN"], ctx.work_dir / "renamed")
    (ctx.work_dir / "renamed").chmod(0o700)
    ctx.sh(
        "sh",
        "-c",
        'umask 077; "$0" --binary renamed --out second',
        RELEASE,
        timeout=200,
        env={"TZ": "XYZ-9", "LC_ALL": "C.UTF-8", "TMPDIR": str(ctx.work_dir)},
    )
    assert (ctx.work_dir / "second/SHA256SUMS").read_text() == (
        packages / "SHA256SUMS"
    ).read_text(), "SHA256SUMS"
    verified = ctx.sh(
        "sha256sum", "--check", "SHA256SUMS", cwd=packages, env={"LC_ALL": "C"}
    ).out.splitlines()
    assert verified == sorted(
        f"{path.name}: OK" for path in packages.iterdir() if path.name != "SHA256SUMS"
    ), "verified files"

    for binary, message in (
        ("missing", "cannot run"),
        (shutil.which("true"), "but this source is 'ottla "),
    ):
        assert message in ctx.sh(RELEASE, "--binary", binary, "--out", "refused", rc=1).err


def test_bill_of_materials(ctx, packages):
    """The SBOM lists the crates and the JavaScript libraries in the binary, and no tools of the
    build.
    """
    sbom = json.loads(next(packages.glob("*.cdx.json")).read_text())
    binary = Path(os.environ["OTTLA_BIN"]).read_bytes()
    assert (
        sbom["metadata"]["component"]["hashes"][0]["content"] == hashlib.sha256(binary).hexdigest()
    ), "checksum of the binary"
    # Panic messages contain the source path of their crate. The standard library's own dependencies
    # have other paths.
    traces = {
        path.decode() for path in re.findall(rb"/registry/src/[\w.-]+/([\w.+-]+)/src/", binary)
    }
    assert len(traces) > 20, f"too few source paths in the binary: {traces}"
    assert (
        traces - {f"{crate['name']}-{crate['version']}" for crate in sbom["components"]} == set()
    ), "crates that the SBOM lacks"
    names = {crate["name"] for crate in sbom["components"]}
    assert (
        names & {"cc", "syn", "serde_derive", "proptest", "rcgen", "windows-sys", "ottla-checker"}
        == set()
    ), "crates that are not in the binary"
    with tarfile.open(next(packages.glob("*.tar.gz"))) as archive:
        licenses = (
            archive.extractfile(
                next(name for name in archive.getnames() if name.endswith("/THIRD-PARTY-LICENSES"))
            )
            .read()
            .decode()
        )
    for library in ("preact", "htm", "uplot"):
        assert library in names and f"== {library} " in licenses, (
            f"{library} is in the SBOM and in the licenses"
        )


def test_debian_package(ctx, packages):
    """The data survives an upgrade and a purge of the Debian package."""
    with machine(ctx, packages) as debian:
        debian.sh(INSTALL)
        assert (
            debian.out(f"stat -c '%U:%G %a' {CONFIG} /var/lib/ottla")
            == "root:ottla 640\nottla:ottla 750"
        ), "owners and modes"
        assert "ottla\\-topic\\-create" in debian.out(
            "zcat /usr/share/man/man1/ottla-topic-create.1.gz"
        )
        completed = debian.out(
            ". /usr/share/bash-completion/completions/ottla; COMP_WORDS=(ottla pro) COMP_CWORD=1;"
            " _ottla ottla pro; echo $COMPREPLY"
        )
        assert completed == "produce", "completion of 'ottla pro'"

        unit = dict(
            re.findall(
                r"^(\w+)=(.*)$", debian.out("cat /lib/systemd/system/ottla.service"), re.MULTILINE
            )
        )
        broker = partial(debian.broker, unit["ExecStart"], unit["User"])
        with broker():
            write_record(debian)
            debian.sh(f"echo num.partitions=7 >>{CONFIG}")
            debian.sh(UPGRADE)
        assert "+next" in debian.out("dpkg-query --show ottla")
        assert debian.out(f"tail -1 {CONFIG}") == "num.partitions=7", (
            "the edited configuration after the upgrade"
        )
        with broker():
            expect_record(debian)

        debian.sh(f"dpkg --remove ottla; test ! -e /usr/bin/ottla; test -e {CONFIG}")
        debian.sh("dpkg --purge ottla; test ! -e /etc/ottla")
        debian.sh(INSTALL)
        with broker():
            expect_record(debian)


def test_systemd_service(ctx, packages):
    """systemd runs the broker with the restrictions of the unit."""
    with machine(ctx, packages, boot=True) as debian:
        eventually(
            lambda: debian.sh("systemctl is-active multi-user.target"), "systemd has started"
        )
        debian.sh(INSTALL)
        assert debian.out("systemd-analyze verify --man=no ottla.service 2>&1") == "", (
            "warnings about the unit"
        )
        state = partial(debian.out, "systemctl show ottla --value --property ActiveState")
        main_pid = partial(debian.out, "systemctl show ottla --value --property MainPID")
        assert state() == "inactive", "the service after the installation"

        # A forbidden system call now kills the broker. With the unit's EPERM, a fallback in the
        # broker could hide it.
        drop_in(debian, "kill", "[Service]\nSystemCallErrorNumber=kill")
        debian.sh("systemctl enable --now ottla; ottla ready")
        pid = main_pid()
        status = debian.out(f"cat /proc/{pid}/status")
        for line in (
            f"Uid:\t{debian.out('id -u ottla')}\t",
            "NoNewPrivs:\t1",
            "CapBnd:\t0000000000000000",
        ):
            assert line in status
        write_record(debian)
        assert "systemctl restart ottla" in debian.out(UPGRADE)
        assert main_pid() == pid, "the process after the upgrade"

        debian.sh(f"kill -KILL {pid}")
        eventually(
            lambda: main_pid() not in (pid, "0") and state() == "active",
            "systemd restarts the broker",
        )
        expect_record(debian)
        replace_kafka(debian)
        # These batches are enough to write index entries to the file. A lookup in the file calls
        # mincore.
        debian.sh(
            "ottla topic create numbers; for _ in {1..40}; do seq 1000 | ottla produce numbers;"
            " done"
        )
        assert debian.out("ottla consume numbers --from 5006 -n 1") == "7", (
            "the record at offset 5006"
        )

        debian.sh(
            "dpkg --purge ottla; test ! -L"
            " /etc/systemd/system/multi-user.target.wants/ottla.service"
        )
        assert state() == "inactive", "the service after the purge"
        debian.sh("ls /var/lib/kafka/greetings-0/*.log")
        assert "status=31/SYS" not in debian.out("journalctl --unit ottla")


def test_systemd_reports_a_failed_or_waiting_start(ctx, packages):
    """The unit fails with an invalid setting, and has a status text while it waits for a quorum."""
    with machine(ctx, packages, boot=True) as debian:
        eventually(
            lambda: debian.sh("systemctl is-active multi-user.target"), "systemd has started"
        )
        debian.sh(
            f"{INSTALL}; echo num.partitions=many >>{CONFIG}; systemctl start --no-block ottla"
        )
        eventually(
            lambda: debian.sh("systemctl is-failed ottla"), "systemd stops restarting the node", 120
        )

        voters = "controller.quorum.voters=1@localhost:9093,2@localhost:9094"
        debian.sh(
            f"sed -i /=many/d {CONFIG}; printf '%s\\n' process.roles=broker,controller node.id=1"
            f" {voters} >>{CONFIG}"
        )
        format_command = re.search(
            r"^sudo -u ottla (ottla format .*)", GUIDE.read_text(), re.MULTILINE
        )[1]
        debian.sh(f"CLUSTER_ID=b3R0bGEtcGFja2FnZXMtMQ; {format_command}", "ottla")
        debian.sh("systemctl reset-failed ottla; systemctl start --no-block ottla")
        eventually(
            lambda: (
                "majority of the controllers"
                in debian.out("systemctl show ottla --property StatusText")
            ),
            "the unit has a status",
        )


def test_rpm(ctx, packages):
    """The service of the RPM keeps running during a new installation, and its data survives a
    removal.
    """
    # Debian's packages are not in the database of rpm.
    rpm = "rpm --force-debian --nodeps"
    with machine(ctx, packages, boot=True) as debian:
        eventually(
            lambda: debian.sh("systemctl is-active multi-user.target"), "systemd has started"
        )
        debian.sh(f"{rpm} --install /packages/*.rpm; rpm --verify --nodeps ottla")
        assert re.search(
            r"^glibc >= 2\.\d+$", debian.out("rpm --query --requires ottla"), re.MULTILINE
        )
        assert (
            debian.out(f"stat -c '%U:%G %a' {CONFIG} /var/lib/ottla")
            == "root:ottla 640\nottla:ottla 750"
        ), "owners and modes"
        assert debian.out("systemd-analyze verify --man=no ottla.service 2>&1") == "", (
            "warnings about the unit"
        )
        debian.sh(f"echo num.partitions=7 >>{CONFIG}; systemctl enable --now ottla")
        write_record(debian)
        assert "systemctl restart ottla" in debian.out(f"{rpm} --reinstall /packages/*.rpm")
        debian.sh(f"systemctl is-active ottla; grep num.partitions=7 {CONFIG}")

        debian.sh(
            f"{rpm} --erase ottla; test ! -e /usr/bin/ottla; test -e {CONFIG}.rpmsave; ! systemctl"
            " is-active ottla"
        )
        debian.sh(f"{rpm} --install /packages/*.rpm; systemctl start ottla")
        expect_record(debian)


def drop_in(debian, name, settings):
    directory = "/etc/systemd/system/ottla.service.d"
    debian.sh(
        f"mkdir -p {directory}; echo {shlex.quote(settings)} >{directory}/{name}.conf; systemctl"
        " daemon-reload"
    )


def replace_kafka(debian):
    """Moves the data out of /var/lib/ottla. The broker must refuse to start until the unit has the
    settings of docs/using/install.md.
    """
    debian.sh(
        "systemctl stop ottla; mv /var/lib/ottla/data /var/lib/kafka; echo log.dirs=/var/lib/kafka"
        f" >>{CONFIG}"
    )
    debian.sh("systemctl start ottla", rc=1)
    eventually(
        lambda: "Read-only file system" in debian.out("journalctl --unit ottla"),
        "the log names the reason",
    )
    debian.sh(
        f"useradd --system kafka; chown -R kafka: /var/lib/kafka; install -D -m 644 {CONFIG}"
        " /etc/kafka/server.properties"
    )
    drop_in(debian, "kafka", re.search(r"```ini\n(.*?)```", GUIDE.read_text(), re.DOTALL)[1])
    debian.sh("systemctl restart ottla")
    expect_record(debian)


def test_tarball(ctx, packages):
    """install.sh installs and upgrades without root, and refuses a damaged tarball."""
    ottla = "~/.local/bin/ottla"
    command_line = (
        f"{ottla} ~/.local/share/doc/ottla/examples/server.properties --override log.dirs=data"
    )
    with machine(ctx, packages) as debian:
        debian.sh("useradd --create-home alice")
        damaged = debian.sh(
            "cp -r /packages damaged; printf '\\0' >>$(echo damaged/*.tar.gz); sh"
            " damaged/install.sh",
            "alice",
            rc=1,
        )
        assert "differs from SHA256SUMS" in damaged.err
        assert (
            "does not list"
            in debian.sh(
                "sed -i /tar.gz/d damaged/SHA256SUMS; sh damaged/install.sh", "alice", rc=1
            ).err
        )
        for option in ("--prefix /usr/local", "--prefix=/usr/local"):
            assert (
                "cannot write to /usr/local"
                in debian.sh(f"sh /packages/install.sh {option}", "alice", rc=1).err
            )
        assert debian.out("find .local -type f", "alice") == "", (
            "files after the failed installations"
        )

        debian.sh(
            "sh /packages/install.sh; cd .local/share; ls man/man1/ottla.1.gz zsh/*/_ottla"
            " fish/*/ottla.fish bash-completion/*/ottla",
            "alice",
        )
        with debian.broker(command_line, "alice"):
            write_record(debian, ottla, "alice")
            debian.sh("sh /packages/install.sh", "alice")
        with debian.broker(command_line, "alice"):
            expect_record(debian, ottla, "alice")


def test_download(ctx, packages):
    """install.sh downloads from a URL."""

    class Files(SimpleHTTPRequestHandler):
        def log_message(self, *_):
            """Requests are not logged."""

    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Files, directory=packages)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            url = f"http://127.0.0.1:{server.server_port}"
            install = partial(
                ctx.sh,
                "sh",
                "-s",
                "--",
                "--prefix",
                "with space",
                "--from",
                input=(packages / "install.sh").read_text(),
            )
            expect_in("cannot read", install(f"{url}/missing", rc=1).err)
            install(url)
        finally:
            server.shutdown()
    ctx.sh("cmp", "with space/bin/ottla", os.environ["OTTLA_BIN"])
