"""A real Docker daemon in a host of the lab."""

from __future__ import annotations

import shutil
import signal
from pathlib import Path

import pytest

from tests.lab import Completed, Host, eventually
from tests.lab.host import Running

DOCKERD = Path(__file__).parents[2] / "build/clients/bin/dockerd"
BELOW = "containerd", "containerd-shim-runc-v2", "runc", "iptables"
needs_dockerd = pytest.mark.skipif(
    not (DOCKERD.exists() and all(map(shutil.which, BELOW))),
    reason="scripts/test installs dockerd, containerd and runc",
)
SOCKET = "unix:///run/docker.sock"
#: What dockerd and containerd write beside their own folders stays in the host. A new namespace
#: takes its forwarding from the machine, and Docker shuts FORWARD only if it finds that off.
PREPARE = """
mkdir -p /run/upper/etc /run/upper/opt /run/work/etc /run/work/opt
cp /etc/hosts /etc/resolv.conf /run/upper/etc
for one in /etc /opt; do
  mount -t overlay -o lowerdir=$one,upperdir=/run/upper$one,workdir=/run/work$one own $one
done
echo {} > /run/docker.json
echo 1000000 > /run/keys && mount --bind /run/keys /proc/sys/kernel/keys/root_maxkeys
sysctl -qw net.ipv4.ip_forward=0
"""


class Dockerd:
    """Run PREPARE in the host first. A call runs the docker client against it."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self._daemon: Running | None = None

    async def __call__(self, *words: str) -> Completed:
        return await self.host.run("docker", "--host", SOCKET, *words)

    async def start(self) -> None:
        with self.host.log.open("ab") as log:
            self._daemon = await self.host.popen(
                *(str(DOCKERD), "--host", SOCKET, "--log-level=warn", "--userland-proxy=false"),
                *("--data-root", str(self.host.folder / "docker"), "--storage-driver=vfs"),
                *("--config-file=/run/docker.json", "--exec-opt=native.cgroupdriver=cgroupfs"),
                *("--cgroup-parent", f"/{self.host.cgroup_parent}/docker"),
                stdout=log,
                stderr=log,
            )
        await eventually(lambda: self("ps"))

    async def restart(self) -> None:
        assert self._daemon
        self._daemon.send(signal.SIGTERM)
        await self._daemon.wait()
        await self.start()
