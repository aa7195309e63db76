"""How the tasks of a service are confined: --security-opt, which Docker's services lack."""

from __future__ import annotations

import json
import os
import shutil
import struct
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.cluster import swarm
from tests.e2e.shared import shared_swarm
from tests.lab import Host, eventually

pytestmark = pytest.mark.level5

SCRIPT = "cat /etc/passwd || echo refused; grep Seccomp: /proc/self/status; sleep 1000"


#: What `setcap cap_chown+ep` writes.
CAP_CHOWN = struct.pack("<5I", 0x02000001, 1, 0, 0, 0)

#: A program with the setuid bit, called by nobody.
SUDO = """
printf 'root::0:0::/:/bin/sh\\nnobody:x:7:7::/:/bin/sh\\n' > /etc/passwd
mkdir /own && cp /bin/busybox /own/su && chmod 4755 /own/su
su nobody 2>&1 -c "/own/su root -c 'echo uid \\$(id -u)'"
sleep 1000
"""

DEBIANS_SUDO = Path(__file__).parents[2] / "build/sudo"
#: Makes an image with it, in which user 7 may do anything. Its libraries are this machine's.
INSTALL_SUDO = """
mkdir -p /usr/bin /etc/pam.d
cp -r /package/usr/libexec /usr/
cp /package/usr/bin/sudo /usr/bin/
chmod 4755 /usr/bin/sudo
echo app:x:7:7::/:/bin/sh >> /etc/passwd
echo 'app ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers
printf '%s required pam_permit.so\\n' auth account session > /etc/pam.d/sudo
"""


async def test_a_services_tasks_are_confined_as_it_says() -> None:
    async with shared_swarm() as s:
        host = s.first
        landlock = ("--security-opt", "landlock=ro:/bin,ro:/proc,rw:/tmp")
        options = (*landlock, "--security-opt", "seccomp=unconfined", "--stop-grace-period", "1s")
        create = ("swarmlet", "service", "create", "--name", "web", *options)
        await host.run(*create, "busybox", "sh", "-c", SCRIPT)
        await _said(host, "refused", "Seccomp:\t0")
        spec = await _spec(host)
        assert spec["Swarmlet"]["Landlock"] == ["ro:/bin", "ro:/proc", "rw:/tmp"]
        assert spec["TaskTemplate"]["ContainerSpec"]["Privileges"]["Seccomp"] == {
            "Mode": "unconfined"
        }
        # Docker's client takes nothing away that it does not know.
        await host.run("docker", "service", "update", "--detach", "--label-add", "a=b", "web")
        assert "Landlock" in (await _spec(host))["Swarmlet"]
        back = ("--security-opt", "landlock=", "--security-opt", "seccomp=default")
        await host.run("swarmlet", "service", "update", "--update-monitor", "1s", *back, "web")
        await _said(host, "root:x:0:0", "Seccomp:\t2")
        for option, said in (
            ("landlock=/bin", "'/bin' is not a rule; write landlock=ro:/usr"),
            ("label=x", "'label=x' is not supported; there are seccomp=FILE"),
            ("seccomp=/nosuch", "/nosuch: No such file or directory"),
        ):
            command = ("swarmlet", "service", "update", "--security-opt", option, "web")
            done = await host.run(*command, check=False)
            assert done.code
            assert said in done.stderr


async def test_a_service_may_gain_privileges_if_it_is_allowed_to() -> None:
    async with swarm(1, 0) as s:
        host = s.first
        create = (
            "swarmlet",
            "service",
            "create",
            "-d",
            "--name",
            "web",
            "--stop-grace-period",
            "1s",
        )
        await host.run(*create, "busybox", "sh", "-c", SUDO)
        await _said(host, "must be suid to work")
        update = ("swarmlet", "service", "update", "--update-monitor", "1s", "--security-opt")
        await host.run(*update, "no-new-privileges=false", "web")
        await _said(host, "uid 0")
        # A client that writes back what it knows of a spec does not take it away.
        spec = await _spec(host)
        assert spec["TaskTemplate"]["ContainerSpec"].pop("Privileges") == {"NoNewPrivileges": False}
        version = json.loads((await host.api("GET", "/services/web")).body)["Version"]["Index"]
        body = json.dumps(spec).encode()
        assert (
            await host.api("POST", f"/services/web/update?version={version}", body)
        ).status == 200
        privileges = (await _spec(host))["TaskTemplate"]["ContainerSpec"]["Privileges"]
        assert privileges == {"NoNewPrivileges": False}


@pytest.mark.skipif(not DEBIANS_SUDO.exists(), reason="scripts/test unpacks sudo")
async def test_sudo_works_if_the_service_allows_it() -> None:
    async with swarm(1, 0) as s:
        host = s.first
        maker = "--name", "maker", "-v", f"{DEBIANS_SUDO}:/package:ro"
        await host.run("swarmlet", "run", *maker, "busybox", "sh", "-ec", INSTALL_SUDO)
        await host.run("swarmlet", "commit", "maker", "busybox")
        libraries = filter(os.path.exists, ("/lib", "/lib64", "/usr/lib"))
        mounts = [f"--mount=type=bind,src={path},dst={path},readonly" for path in libraries]
        script = "echo from $(id -u) to $(sudo id -u); sleep 1000"
        await s.create("web", "--detach", "--user", "7", *mounts, command=("sh", "-c", script))
        await _said(host, "from 7 to\n")
        update = ("swarmlet", "service", "update", "--detach", "--security-opt")
        await host.run(*update, "no-new-privileges=false", "web")
        await _said(host, "from 7 to 0\n")


async def test_a_file_s_capabilities_count_if_the_service_allows_it() -> None:
    async with swarm(1, 0) as s:
        host, folder = s.first, Path(s.lab.folder) / "own"
        folder.mkdir()
        shutil.copy("/bin/busybox", folder / "grep")
        os.setxattr(folder / "grep", "security.capability", CAP_CHOWN)
        mount = "--mount", f"type=bind,src={folder},dst=/own", "--user", "7"
        look = "sh", "-c", "/own/grep CapEff /proc/self/status; sleep 1000"
        await s.create("web", "--detach", *mount, command=look)
        await _said(host, "CapEff:\t0000000000000000")
        update = ("swarmlet", "service", "update", "--detach", "--security-opt")
        await host.run(*update, "no-new-privileges=false", "web")
        await _said(host, "CapEff:\t0000000000000001")


async def _spec(host: Host) -> dict[str, Any]:
    shown = await host.run("swarmlet", "service", "inspect", "web")
    found: dict[str, Any] = json.loads(shown.stdout)[0]["Spec"]
    return found


async def _said(host: Host, *words: str) -> None:
    await eventually(
        lambda: host.run("swarmlet", "service", "logs", "--raw", "web"),
        until=lambda done: all(word in done.stdout for word in words),
        within=60,
    )
