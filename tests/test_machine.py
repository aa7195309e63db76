"""Level 6: a machine with a stock kernel and systemd, as the README tells to set it up.

`scripts/vm --stories` makes the images and runs this. The other hosts are the lab's, so kernels of
different ages share a network.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import time
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.cluster import SERVE_NAME, STOPS_SOON, Swarm, swarm
from tests.e2e.test_shutdown import DATABASE, ITS_STOP
from tests.images.busybox import busybox_rootfs
from tests.lab import Host, Lab, eventually
from tests.lab.machine import IMAGES, MACHINE, SLOWNESS, Machine
from tests.lab.packaged import REFUSES, ROOT, Packages

pytestmark = [
    pytest.mark.level6,
    pytest.mark.skipif(not (IMAGES / "tree.sqfs").exists(), reason="no images: scripts/vm"),
]
IMPORT = """
import subprocess; from pathlib import Path; from tests.images.busybox import busybox_rootfs
tar = busybox_rootfs(Path("/var/tmp/busybox.tar"))
subprocess.run(["swarmlet", "image", "import", tar, "busybox"], check=True)
"""
#: Everything takes twenty times as long in there.
TIMEOUT = 300.0 * SLOWNESS
#: Seconds between two looks: each starts a command there, beside a daemon that starts as well.
LOOK_EVERY = 5.0 * SLOWNESS


def tell(typed: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {typed[:150]}", flush=True)


async def ask(lab: Lab, machine: Machine) -> str:
    """What the machine's published port answers to a client on the LAN."""
    url = f"http://{machine.address}:8080/"
    said = await lab.client("curl", "--silent", "--show-error", "--max-time", "10", url)
    return said.stdout.strip()


async def containers(machine: Machine) -> dict[str, tuple[int, str]]:
    """The pid and the memory limit of each container that runs, by its task."""
    found = {}
    for name in (await machine.run("swarmlet", "ps", "-q", "--no-trunc")).stdout.split():
        said = json.loads((await machine.run("swarmlet", "inspect", name)).stdout)[0]
        limit = await machine.run(
            "sh", "-c", f"cat /sys/fs/cgroup/swarmlet/{said['Id']}/memory.max"
        )
        found[name] = (said["State"]["Pid"], limit.stdout.strip())
    return found


async def seconds_until_running(machine: Machine) -> float:
    """From the start of the daemon's process to that of its first container, by the journal."""
    said = await machine.run("journalctl", "-b", "-u", "swarmlet", "-o", "short-monotonic")
    began = re.search(r"\[ *([0-9.]+)\] .*(?:Starting|Started) swarmlet", said.stdout)
    runs = re.search(r"\[ *([0-9.]+)\] .* container started ", said.stdout)
    assert began, said
    assert runs, said
    return float(runs[1]) - float(began[1])


async def test_a_machine_alone_serves_again_after_a_restart_and_a_power_cut() -> None:
    async with Lab(0) as lab, Machine(lab.network, 9, alone=True, told=tell) as machine:
        assert "swarmlet runs here" in (await machine.run("swarmlet", "doctor")).stdout
        await machine.run("swarmlet", "install", "--advertise", machine.address)
        await machine.run("swarmlet", "init")
        await machine.run("python3", "-c", IMPORT)
        options = ("--replicas=2", "--publish=8080:80", "--limit-memory=64M", *STOPS_SOON)
        words = ("swarmlet", "service", "create", "--name=web", *options, "busybox", *SERVE_NAME)
        await machine.run(*words)
        before = await containers(machine)
        assert [limit for _, limit in before.values()] == [str(64 << 20)] * 2
        assert await eventually(lambda: ask(lab, machine), within=TIMEOUT)

        await machine.run("systemctl", "daemon-reload")  # systemd looks after the groups' tree
        await machine.run("systemctl", "restart", "swarmlet")
        assert await containers(machine) == before

        await machine.cut_power()
        again = await eventually(
            lambda: containers(machine),
            until=lambda found: len(found) == 2,
            within=TIMEOUT,
            every=LOOK_EVERY,
        )
        assert {limit for _, limit in again.values()} == {str(64 << 20)}
        assert await eventually(lambda: ask(lab, machine), within=TIMEOUT)
        print(f"a task ran {await seconds_until_running(machine):.1f} s after the daemon's start")


def image_with_packages(folder: Path) -> Path:
    """In /srv: the .deb of this tree, a broken package, a good one, and an image."""
    packages, files = Packages(folder / "work"), folder / "site/srv"
    options = "--quick", "--reuse", "--format=deb", f"--output={files}"
    subprocess.run([ROOT / "scripts/package", *options], check=True)
    Path(packages.archive("9.0", daemon=REFUSES)).move_into(files)
    Path(packages.archive("9.1")).move_into(files)
    busybox_rootfs(files / "busybox.tar")
    image = folder / "site.sqfs"
    subprocess.run(["mksquashfs", files.parent, image, "-quiet", "-noD", "-noF"], check=True)
    return image


@pytest.mark.skipif(os.uname().machine != MACHINE, reason="the packages are this host's")
async def test_a_stock_debian_is_installed_upgraded_and_removed(tmp_path: Path) -> None:
    async with Machine(alone=True, told=tell, site=image_with_packages(tmp_path)) as machine:

        async def sh(script: str, check: bool = True) -> str:
            return (await machine.run("bash", "-c", script, check=check, within=4 * TIMEOUT)).stdout

        async def runs() -> list[str]:
            version = "swarmlet info --format '{{.ServerVersion}}'"
            return (await sh(f"{version} && swarmlet inspect -f '{{{{.State.Pid}}}}' db")).split()

        await sh(
            "rm /usr/local/bin/swarmlet && mkdir -p /var/{cache/apt/archives,lib/apt/lists}/partial"
        )
        await sh("! command -v python3.15 && apt install -y /srv/swarmlet_*.deb")
        assert await sh("systemctl is-active swarmlet") == "active\n"
        await sh("swarmlet init --advertise-addr 127.0.0.1")
        await sh("swarmlet image import /srv/busybox.tar busybox")
        keep = "sh -c '[ -e /data/row ] || date > /data/row; sync; exec sleep 9999'"
        options = "--name db --restart always --stop-timeout 1 -v data:/data"
        await sh(f"swarmlet run -d {options} busybox {keep}")
        first, pid = await runs()

        said = await sh("swarmlet upgrade /srv/9.0.tar.zst", check=False)
        assert f"so the node went back to {first}" in said, said
        assert await runs() == [first, pid]

        await sh("swarmlet upgrade --detach --monitor 1h /srv/9.1.tar.zst")
        daemon = "/proc/$(systemctl show -P MainPID swarmlet)/cmdline"
        await sh(f"until grep -qs 9.1/bin {daemon}; do sleep 1; done")
        await machine.cut_power()
        said = await sh("until swarmlet upgrade 2>&1 | grep halted; do sleep 3; done")
        assert "was interrupted" in said
        version, pid = await runs()
        assert version == first

        assert "Upgraded to 9.1" in await sh("swarmlet upgrade --monitor 2s /srv/9.1.tar.zst")
        assert await runs() == ["9.1", pid]
        assert await sh("dpkg --verify swarmlet") == ""
        await sh("apt purge -y swarmlet")
        await sh("! systemctl cat swarmlet && ! pgrep -x sleep && test ! -e /opt/swarmlet")
        assert await sh("find /usr/local -lname '/opt/*'") == ""
        assert await sh("find /var/lib/swarmlet/volumes -name row")


async def test_a_machine_that_is_switched_off_stops_its_containers_first() -> None:
    async with Machine(alone=True, told=tell) as machine:
        await machine.run("swarmlet", "install")
        await machine.run("python3", "-c", IMPORT)
        options = "--detach", "--name=db", "--restart=on-failure", *ITS_STOP
        await machine.run("swarmlet", "run", *options, "busybox", "sh", "-c", DATABASE)
        await machine.run("swarmlet", "run", "--detach", "--name=deaf", "busybox", "sleep", "9999")
        await machine.shut_down_and_boot()
        await eventually(
            lambda: machine.run("swarmlet", "logs", "db"),
            until=lambda said: said.stdout.split() == ["open", "closed", "open"],
            within=TIMEOUT,
            every=LOOK_EVERY,
        )
        deaf = await machine.run("swarmlet", "inspect", "-f", "{{.State.ExitCode}}", "deaf")
        assert deaf.stdout == "137\n", "a power cut gives 255"


async def test_a_worker_whose_power_was_cut_works_with_no_manager_in_reach() -> None:
    is_alike = os.uname().machine == MACHINE  # else h1's busybox is not for the machine
    async with swarm(1, 0, image=is_alike) as s, Machine(s.lab.network, 9, told=tell) as machine:
        [h1] = s.hosts
        await machine.run("swarmlet", "install", "--advertise", machine.address)
        if not is_alike:
            await machine.run("python3", "-c", IMPORT)
        token = await s.token("worker")
        await machine.run("swarmlet", "join", "--token", token, f"{h1.address}:7947")
        await h1.run("swarmlet", "network", "create", "-d", "overlay", "shop")
        place = ("--constraint", f"node.hostname=={machine.name}")
        options = (*place, "--network", "shop", "--publish", "8080:80", "--detach")
        # Refused until h1 has heard of the image.
        await eventually(lambda: s.create("web", *options), within=TIMEOUT)
        name = await eventually(lambda: ask(s.lab, machine), within=TIMEOUT)
        await s.ask_until(h1, {name}, within=TIMEOUT)  # over the VXLAN between the two kernels
        address = await addresses(s, h1)

        await h1.kill()
        await machine.cut_power()
        assert await eventually(lambda: ask(s.lab, machine), within=TIMEOUT) == name
        [container] = await containers(machine)
        said = await machine.run("swarmlet", "exec", container, "ip", "-4", "address")
        assert address in said.stdout
        print(f"a task ran {await seconds_until_running(machine):.1f} s after the daemon's start")


async def test_the_daemon_makes_room_for_a_crowd_on_a_small_machine(monkeypatch) -> None:
    monkeypatch.setattr("tests.lab.machine.MEMORY_MIB", 1000)
    crowd = "python3", "-m", "tests.overlay.crowd"
    async with Machine(told=tell) as machine:
        failed = await machine.run(*crowd, within=3 * TIMEOUT)
        assert failed.stdout.split() == ["connections", "all_pairs", "watchers"]
        await machine.run("swarmlet", "install")
        await machine.run("python3", "-c", IMPORT)
        await machine.run("swarmlet", "run", "--rm", "busybox", "true")
        assert (await machine.run(*crowd, within=3 * TIMEOUT)).stdout == ""


async def addresses(s: Swarm, host: Host) -> str:
    """The address of web's task in the network shop."""
    [task] = await s.running("web", on=host)
    [found] = [
        one["Addresses"][0]
        for one in task["NetworksAttachments"]
        if one["Network"]["Spec"]["Name"] == "shop"
    ]
    return str(found)


#: Leaves the machine with about 60 MB that it can use, as a small board under load has.
BALLAST = """
mkdir /run/ballast && mount -t tmpfs -o size=100% tmpfs /run/ballast
fallocate -l $(($(awk '/MemAvailable/ {print $2}' /proc/meminfo) - 60000))K /run/ballast/file
"""


async def test_a_replicated_volume_grows_in_use_and_is_written_to_with_little_memory() -> None:
    """Both need CAP_SYS_RESOURCE, which a container that runs the other levels may lack."""
    async with Lab(0) as lab, Machine(lab.network, 9, alone=True, told=tell) as machine:

        async def inside(script: str) -> str:
            words = "swarmlet", "exec", "user", "sh", "-ec", script
            return (await machine.run(*words, within=3 * TIMEOUT)).stdout

        async def wait_for(script: str) -> None:
            try:
                look = partial(inside, f"{script}; echo ok")
                await eventually(look, within=3 * TIMEOUT, every=LOOK_EVERY)
            except AssertionError:
                print(await machine.run("journalctl", "-u", "swarmlet", "-n", "80"))
                raise

        await machine.run("swarmlet", "install", "--advertise", machine.address)
        await machine.run("swarmlet", "init")
        await machine.run("python3", "-c", IMPORT)
        await machine.run(
            "swarmlet", "volume", "create", "-o", "copies=1", "-o", "size=64m", "data"
        )
        options = "--detach", "--name=user", "--restart=always", "--stop-timeout=0", "-v", "data:/d"
        await machine.run("swarmlet", "run", *options, "--network=none", "busybox", "sleep", "9999")

        await machine.run("swarmlet", "volume", "update", "--size", "512m", "data")
        await wait_for("test $(df -m /d | awk 'NR == 2 {print $2}') -gt 450")

        await machine.run("sh", "-ec", BALLAST)
        await inside("yes | head -c 150000000 > /d/large; sync /d/large")
        assert "oom_kill 0" in (await machine.run("cat", "/proc/vmstat")).stdout
        await machine.run("umount", "/run/ballast")

        # This kernel cannot resend the requests that a server of FUSE had read when it died.
        kill = "for n in 1 2 3; do sleep 15; kill -9 $(grep -o '[0-9]*' $0 | head -1); done"
        copy = "until [ -e /d/end ]; do dd if=/d/large of=/d/copy bs=1M count=9 conv=fsync; done"
        await machine.run("swarmlet", "exec", "-d", "user", "sh", "-ec", f"{copy}; touch /d/ended")
        await machine.run("sh", "-c", kill, "/run/swarmlet/helpers/storage")
        await inside("touch /d/end")
        await wait_for("test -e /d/ended")

        # Nor does it show in the mount's options that an error has stopped all writes.
        await machine.run("sh", "-c", "echo test | tee /sys/fs/ext4/loop*/trigger_fs_error")
        await wait_for("touch /d/after")

        await inside("echo unflushed > /d/file")
        await machine.shut_down_and_boot()
        await wait_for("grep -q unflushed /d/file")
        await inside("echo flushed > /d/file; sync /d/file")
        await machine.cut_power()
        await wait_for("grep -qx flushed /d/file; test $(stat -c %s /d/large) = 150000000")
