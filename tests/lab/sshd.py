"""OpenSSH between hosts that were booted for packages, whose /etc and /usr are their own."""

from __future__ import annotations

import os
from pathlib import Path

from tests.lab.systemd import Systemd
from tests.lab.waiting import eventually

BUILD = Path(__file__).parents[2] / "build"
OPENSSH, SUDO = BUILD / "ssh/usr", BUILD / "sudo/usr"
#: That of the user `admin`, who may use sudo.
PASSWORD = "correct horse"
ACCOUNTS = f"""
printf '%s\\n' root:x:0:0::/:/bin/sh sshd:x:900:900::/:/bin/false \
  admin:x:901:901::/:/bin/sh > passwd
printf '%s\\n' 'root:*:::::::' "admin:$(openssl passwd -6 '{PASSWORD}'):::::::" > shadow
printf '%s\\n' 'Defaults !lecture,!fqdn' 'admin ALL=(ALL) ALL' > sudoers
printf '%s\\n' 'auth required pam_unix.so' 'account required pam_permit.so' \
  'session required pam_permit.so' > pam.d/sudo
cp -r {SUDO}/libexec {SUDO}/bin /usr/
chmod 4755 /usr/bin/sudo
mkdir -p /run/sshd
"""


async def connect(client: Systemd, *servers: Systemd) -> None:
    """Let the `ssh` of *client* log in to the *servers*, as root and as admin."""
    key = client.host.folder / "key"
    await client.run(f"{OPENSSH}/bin/ssh-keygen", "-ted25519", "-N", "", "-f", str(key))
    public = key.with_suffix(".pub").read_text()
    key.with_name("known").write_text(f"* {public}")
    options = f"-F none -i {key} -oUserKnownHostsFile={key.with_name('known')} -oBatchMode=yes"
    program = client.host.outside("/usr/local/bin/ssh")
    program.write_text(f'#!/bin/sh\nexec {OPENSSH}/bin/ssh {options} "$@"\n')
    program.chmod(0o755)
    for server in servers:
        await _serve(server, key, public)


async def _serve(server: Systemd, key: Path, public: str) -> None:
    host = server.host
    await server.run("sh", "-ec", f"cd /etc\n{ACCOUNTS}")
    host.outside("/etc/authorized").write_text(public)
    settings = [f"HostKey {key}", "AuthorizedKeysFile /etc/authorized", "PidFile none"]
    # Since 9.8 the server is several programs.
    for setting, name in {"SshdSessionPath": "sshd-session", "SshdAuthPath": "sshd-auth"}.items():
        if (path := OPENSSH / "lib/openssh" / name).exists():
            settings.append(f"{setting} {path}")
    host.outside("/etc/sshd_config").write_text("\n".join([*settings, ""]))
    libraries = os.pathsep.join(map(str, OPENSSH.glob("lib/*-linux-*")))
    words = *server.enter(), f"{OPENSSH}/sbin/sshd", "-Def", "/etc/sshd_config"
    with host.log.open("ab") as log:
        await host.popen(*words, env={"LD_LIBRARY_PATH": libraries}, stderr=log)
    await eventually(lambda: host.run("ss", "-Hlt", "sport", "22"), until=lambda done: done.stdout)
