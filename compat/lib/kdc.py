"""A Kerberos key distribution center (MIT Kerberos) with its own realm on this machine."""

import os
import shutil
import subprocess

from compat.lib.beside import Beside
from compat.lib.build import locked, need, run
from compat.lib.harness import eventually
from compat.lib.ports import free_ports

REALM = "OTTLA.TEST"
MODULE = "com.sun.security.auth.module.Krb5LoginModule"
PROGRAMS = ("krb5kdc", "kdb5_util", "kadmin.local")
PACKAGES = ("krb5-kdc", "krb5-admin-server", "krb5-user", "libsasl2-modules-gssapi-mit")


def install():
    """Installs MIT Kerberos from the system's packages."""
    # The Kerberos server programs are installed there.
    os.environ["PATH"] += ":/usr/sbin:/usr/local/sbin"
    with locked("apt"):
        if not all(map(shutil.which, PROGRAMS)) and os.geteuid() == 0 and shutil.which("apt-get"):
            run(["apt-get", "update", "-qq"])
            run(
                ["apt-get", "install", "-y", "-qq", *PACKAGES],
                env={"DEBIAN_FRONTEND": "noninteractive"},
            )
    need(*PROGRAMS)


class Kdc(Beside):
    """The process of the key distribution center. Clients need the environment in `env`, Java
    clients only the options in `java`.
    """

    def __init__(self, ctx):
        install()
        self.ctx = ctx
        self.dir = ctx.work_dir / ctx.unique("kdc")
        self.dir.mkdir()
        (self.port,) = free_ports(1)

        self.config = self.dir / "krb5.conf"
        profile = self.dir / "kdc.conf"
        # No DNS lookups, so that host names stay as given. `udp_preference_limit = 1` selects TCP.
        self.config.write_text(f"""[libdefaults]
default_realm = {REALM}
dns_lookup_kdc = false
dns_lookup_realm = false
dns_canonicalize_hostname = false
rdns = false
udp_preference_limit = 1
[realms]
{REALM} = {{
  kdc = 127.0.0.1:{self.port}
}}
[logging]
kdc = FILE:{self.dir}/kdc.log
""")
        profile.write_text(f"""[realms]
{REALM} = {{
  database_name = {self.dir}/principal
  key_stash_file = {self.dir}/stash
  kdc_listen = 127.0.0.1:{self.port}
  kdc_tcp_listen = 127.0.0.1:{self.port}
  supported_enctypes = aes256-cts-hmac-sha1-96:normal aes128-cts-hmac-sha1-96:normal
}}
""")

        self.env = {"KRB5_CONFIG": str(self.config), "KRB5_KDC_PROFILE": str(profile)}
        ctx.sh("kdb5_util", "create", "-s", "-r", REALM, "-P", "master", env=self.env)
        log = open(self.dir / "out.log", "wb")  # noqa: SIM115
        self.process = subprocess.Popen(
            ["krb5kdc", "-n"], env={**os.environ, **self.env}, stdout=log, stderr=subprocess.STDOUT
        )
        # The context of the test stops the process when the test ends.
        ctx.processes.append(self)

        log_file = self.dir / "kdc.log"
        eventually(
            lambda: log_file.exists() and "commencing operation" in log_file.read_text(),
            "the key distribution center runs",
        )

    @property
    def java(self):
        return f"-Djava.security.krb5.conf={self.config}"

    def admin(self, query):
        return self.ctx.sh("kadmin.local", "-q", query, env=self.env)

    def add(self, *names):
        for name in names:
            self.admin(f"addprinc -randkey {name}")

    def keytab(self, name, kind=None):
        """Writes a keytab with new keys, optionally of one encryption type. The previous keys
        become invalid.
        """
        path = self.dir / f"{self.ctx.unique('keys')}.keytab"
        types = f"-e {kind}:normal" if kind else ""
        self.admin(f"ktadd {types} -k {path} {name}")
        return path

    def login(self, name, keytab, **options):
        """Returns the login module configuration for this keytab."""
        more = "".join(f' {key}="{value}"' for key, value in options.items())
        return (
            f'{MODULE} required useKeyTab=true storeKey=true keyTab="{keytab}"'
            f' principal="{name}@{REALM}"{more};'
        )
