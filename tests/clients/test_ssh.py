"""`docker -H ssh://HOST` with OpenSSH's own ssh and sshd, both in one host of a lab."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from tests.clients.test_clients import CLIENTS, HERE, PROGRAMS, ROOT
from tests.engine.box import Box
from tests.lab import Host, Lab, eventually
from tests.lab.release import write_command
from tests.seeds import IS_LONG

OPENSSH, PLUGINS = ROOT / "build/ssh/usr", ROOT / "build/plugins"
pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(
        not all(map(Path.exists, (OPENSSH, CLIENTS, PLUGINS))), reason="scripts/test unpacks them"
    ),
]

#: In the host's own tmpfs, where all of its users get at it.
FAR = "/run/far"
#: alice and carol are in the socket's group, bob is not. Only carol finds Docker's client.
ACCOUNTS = {
    "passwd": f"""root:*:0:0::{FAR}/root:/bin/sh
sshd:*:900:900::/run/sshd:/bin/false
alice:*:901:900::/:/bin/sh
bob:*:902:900::/:/bin/sh
carol:*:903:900::/:/bin/sh
""",
    "group": "root:*:0:\nusers:*:900:\nswarmlet:*:910:alice,carol\n",
    "shadow": "root:*:::::::\n",  # no password, and not locked
}
SERVER = f"""
HostKey {FAR}/host
AuthorizedKeysFile {FAR}/user.pub
AuthenticationMethods publickey
PidFile none
MaxStartups 100
Match User root
  SetEnv PATH={FAR}/root
Match User alice,bob
  SetEnv PATH={FAR}/users PYTHONPATH={FAR}/source
Match User carol
  SetEnv PATH={FAR}/carol
"""
#: The default exchange of keys takes longer than most commands.
CLIENT = f"""
IdentityFile {FAR}/user
BatchMode yes
KexAlgorithms curve25519-sha256
"""


async def furnish(host: Host) -> None:
    """Accounts, keys and the program `docker`: mounts and files that only this host sees."""
    far = host.outside(FAR)
    for name in ("root/.ssh", "users", "carol", "source/swarmlet", "python", "../sshd"):
        (far / name).mkdir(parents=True)
    for name, text in ACCOUNTS.items():
        (far / name).write_text(text)
        await host.run("mount", "--bind", f"{FAR}/{name}", f"/etc/{name}")
    for name in ("host", "user"):
        await host.run(f"{OPENSSH}/bin/ssh-keygen", "-ted25519", "-N", "", "-f", f"{FAR}/{name}")
    (far / "root/.ssh/known_hosts").write_text(f"{host.address} {(far / 'host.pub').read_text()}")
    (far / "root/.ssh/config").write_text(CLIENT)
    # Since 9.8 the server is several programs.
    parts = {"SshdSessionPath": "sshd-session", "SshdAuthPath": "sshd-auth"}
    lines = [
        f"{setting} {path}\n"
        for setting, name in parts.items()
        if (path := OPENSSH / "lib/openssh" / name).exists()
    ]
    (far / "sshd_config").write_text(f"{''.join(lines)}ListenAddress {host.address}{SERVER}")

    program = Path(sys.executable).with_name("swarmlet")
    (far / "root/docker").symlink_to(program)
    # Our Python and our source may be in a home that is closed to others.
    await host.run("mount", "--bind", "-r", f"{ROOT}/swarmlet", f"{FAR}/source/swarmlet")
    await host.run("mount", "--bind", "-r", sys.base_prefix, f"{FAR}/python")
    python = f"{FAR}/python/bin/python3.{sys.version_info.minor}"
    write_command(far / "users/docker", python)
    (far / "carol/docker").touch()
    await host.run("mount", "--bind", "-r", f"{PROGRAMS}/docker", f"{FAR}/carol/docker")


async def serve(host: Host) -> None:
    libraries = os.pathsep.join(map(str, OPENSSH.glob("lib/*-linux-*")))
    server = (f"{OPENSSH}/sbin/sshd", "-D", "-e", "-f", f"{FAR}/sshd_config")
    with host.log.open("ab") as log:
        await host.popen(*server, env={"LD_LIBRARY_PATH": libraries}, stderr=log)
    await eventually(lambda: host.run("ss", "-Hlt", "sport", "22"), until=lambda done: done.stdout)


async def test_clients_come_by_ssh() -> None:
    async with Lab(1) as lab:
        b = Box(lab)
        await furnish(b.host)
        await serve(b.host)
        await b.host.start_daemon()
        await b.host.wait_ready()
        await b.load_busybox()
        (b.host.folder / "home/.docker").mkdir()
        (b.host.folder / "home/.docker/cli-plugins").symlink_to(PLUGINS)
        variables = {
            "PATH": f"{OPENSSH}/bin:{os.environ['PATH']}",
            "DOCKER_HOST": f"ssh://alice@{b.host.address}",
        }
        words = ("sh", f"{HERE}/ssh.sh", b.host.address, str(CLIENTS))
        await b.host.run(*words, env=variables, within=300)
        # paramiko looks for its settings in $HOME, and OpenSSH in the account's home.
        python = (f"{CLIENTS}/bin/python", f"{HERE}/docker_py_ssh.py")
        more = {"HOME": f"{FAR}/root", "PYTHONPATH": str(ROOT)}
        await b.host.run(*python, env=variables | more, within=300)
        if IS_LONG:
            await b.host.run("sh", f"{HERE}/docker_cli.sh", "docker", env=variables, within=600)
        # Also of the clients that were killed while they waited.
        await eventually(
            lambda: b.host.run("pgrep", "-af", "dial-stdio", check=False),
            until=lambda done: not done.stdout,
        )
