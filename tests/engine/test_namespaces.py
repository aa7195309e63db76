"""Namespaces that somebody else made, joined by the path of their file, and that of cgroups."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.engine.box import LIBRARIES, box
from tests.lab import eventually
from tests.lab.systemd import PROGRAM as SYSTEMD

pytestmark = pytest.mark.level5


async def test_a_namespace_is_joined_by_its_path() -> None:
    async with box() as b:
        await b.host.run("ip", "netns", "add", "mine")
        await b.host.run("ip", "-n", "mine", "link", "add", "left", "type", "veth")
        path = "ns:/run/netns/mine"
        assert "left" in await b.out("run", "--rm", "--network", path, "busybox", "ip", "link")
        await b.docker("run", "-d", "--name", "one", "busybox", "sleep", "1000")
        pid = await b.out("inspect", "-f", "{{.State.Pid}}", "one")
        options = ("--pid", f"ns:/proc/{pid}/ns/pid", "--ipc", f"ns:/proc/{pid}/ns/ipc")
        # Docker's client takes no such mode; ours does.
        done = await b.swarmlet("run", "--rm", *options, "busybox", "ps")
        assert "sleep 1000" in done.stdout
        await b.docker("rm", "-f", "one")
        missing = ("--network", "ns:/run/netns/nosuch")
        said = await b.refused("run", "--rm", *missing, "busybox", "true", code=125)
        assert "the network namespace /run/netns/nosuch is gone" in said
        said = await b.refused("run", "--network", "ns:x", "busybox", "true", code=125)
        assert "is not ns: with an absolute path" in said
        said = await b.refused("run", "--network", path, "-p", "80:80", "busybox", "true", code=125)
        assert "port publishing" in said


async def test_memory_and_clocks_are_shared_by_name() -> None:
    async with box("swarmlet") as b:
        script = "echo mine > /dev/shm/a; sleep 1000"
        await b.docker(
            "run", "-d", "--name", "one", "--time", "private", "busybox", "sh", "-c", script
        )
        options = ("--ipc", "container:one", "--time", "container:one")
        script = "until test -s /dev/shm/a; do sleep 0.1; done; cat /dev/shm/a"
        script += "; readlink /proc/self/ns/time"
        said = await b.out("run", "--rm", *options, "busybox", "sh", "-c", script)
        own = await b.out("exec", "one", "readlink", "/proc/self/ns/time")
        assert said.split() == ["mine", own]
        others = await b.out("run", "--rm", "busybox", "readlink", "/proc/self/ns/time")
        assert others != own
        assert (await b.inspect("one"))["HostConfig"]["TimeMode"] == "private"


async def test_users_of_its_own_when_asked(tmp_path: Path) -> None:
    async with box("swarmlet") as b:  # Docker's client takes no such mode
        options = ("--userns", "private", "--cap-add", "NET_ADMIN", "-v", "data:/data")
        await b.docker("run", "-d", "--name", "own", *options, "busybox", "sleep", "1000")
        pid = await b.out("inspect", "-f", "{{.State.Pid}}", "own")
        uid = int((await b.host.run("stat", "-c", "%u", f"/proc/{pid}")).stdout)
        assert uid >= 1 << 16
        # Root inside, over its network as well; nobody outside, and the disk does not know.
        await b.docker("exec", "own", "ip", "link", "set", "lo", "mtu", "1400")
        await b.docker("exec", "own", "touch", "/data/file", "/file")
        await b.docker("cp", "own:/file", str(tmp_path))
        await b.docker("cp", str(tmp_path / "file"), "own:/again")
        await b.docker("restart", "-t", "0", "own")
        script = "stat -c %u /data/file /file /again"
        assert (await b.out("exec", "own", "sh", "-c", script)).split() == ["0"] * 3
        volume = b.host.state_dir / "volumes/data/_data/file"
        assert volume.stat().st_uid == 0
        assert (await b.inspect("own"))["HostConfig"]["UsernsMode"] == "private"
        said = await b.refused(
            "run", "--userns", "private", "--privileged", "busybox", "true", code=125
        )
        assert "--privileged is over the host" in said


async def test_who_shares_a_network_has_its_names_and_settings() -> None:
    async with box() as b:
        port = "net.ipv4.ip_unprivileged_port_start"
        options = ("--name", "one", "-h", "web", "--sysctl", f"{port}=90")
        await b.docker("run", "-d", *options, "busybox", "sleep", "1000")
        script = "hostname; echo $HOSTNAME; cat /etc/hostname; sleep 1000"
        shared = ("--name", "two", "--network", "container:one")
        await b.docker("run", "-d", *shared, "busybox", "sh", "-c", script)
        await eventually(lambda: b.out("logs", "two"), until=lambda said: said == "web\nweb\nweb")
        assert await b.out("inspect", "-f", "{{.Config.Hostname}}", "two") == "web"
        assert await b.out("exec", "two", "sysctl", "-n", port) == "90"


async def test_a_privileged_container_makes_groups_of_its_own() -> None:
    """As an init or a container engine in it does; they go with it."""
    async with box() as b:
        script = """
            cd /sys/fs/cgroup
            if test -d unified; then mkdir devices/own && cd unified || exit; fi
            mkdir -p own/deeper && echo 0 > own/deeper/cgroup.procs && echo made
            while :; do sleep 1000; done
        """
        await b.docker("run", "-d", "--name", "init", "--privileged", "busybox", "sh", "-c", script)

        async def made() -> bool:
            return await b.out("logs", "init") == "made"

        await eventually(made)
        await eventually(lambda: b.commands("init"), until=lambda found: "sleep 1000" in found)
        assert " /sys sysfs rw," in await b.out("exec", "init", "cat", "/proc/mounts")
        await b.docker("rm", "-f", "init")
        script = "cd /sys/fs/cgroup; test -d unified && cd unified; mkdir own"
        await b.refused("run", "--rm", "busybox", "sh", "-c", script, code=1)


async def test_a_container_without_limits_can_read_that_it_has_none() -> None:
    """Scripts that choose a number of workers read these, and many do not expect an error."""
    v1 = "cat cpu/cpu.cfs_quota_us pids/pids.max; grep -q . cpuset/cpuset.cpus"
    script = f"cd /sys/fs/cgroup; if test -d memory; then {v1}; else cat cpu.max pids.max; fi"
    async with box() as b:
        said = await b.out("run", "--rm", "busybox", "sh", "-ec", script)
        assert said.split() in (["-1", "max"], ["max", "100000", "max"])


async def test_a_limit_of_memory_takes_no_real_time_priority_away() -> None:
    """On cgroup v1 a group of `cpu` may have none, though Java looks for one."""
    async with box() as b:
        if (await b.host.run("chrt", "-f", "1", "true", check=False)).code:
            pytest.skip("this machine gives no real-time priorities")
        binds = [f"--volume={path}:{path}:ro" for path in ("/usr/bin/chrt", *LIBRARIES)]
        limited = "run", "--rm", "--memory", "64m", "--cap-add", "SYS_NICE", *binds, "busybox"
        await b.docker(*limited, "/usr/bin/chrt", "-f", "1", "true")


async def test_a_bind_that_will_miss_the_hosts_later_mounts_is_warned_of() -> None:
    async with box() as b:
        await b.host.run("sh", "-ec", "mkdir /run/own; mount --make-private -t tmpfs own /run/own")
        words = "run", "--rm", "-v", "/run/own:/own:rslave", "busybox", "true"
        assert "/run/own is not on a shared or slave mount" in (await b.docker(*words)).stderr
        await b.host.run("mount", "--make-shared", "/run/own")
        assert not (await b.docker(*words)).stderr


async def test_a_bind_with_the_daemons_folder_follows_the_host_unless_it_is_read_only() -> None:
    async with box() as b:
        root = await b.out("info", "-f", "{{.DockerRootDir}}")
        await b.docker("run", "--rm", "-v", f"{root}:/host", "busybox", "true")  # shared or not
        mount = (
            "mkdir $0/disk; mount --bind $0 $0; mount --make-shared $0; mount -t tmpfs usb $0/disk"
        )
        await b.host.run("sh", "-ec", mount, root)
        binds = ("-v", f"{root}:/rw", "-v", f"{root}:/ro:ro")
        done = await b.docker("run", "-d", "--name", "web", *binds, "busybox", "sleep", "1000")
        assert done.stderr.count("stays in use") == 1
        await b.host.run("umount", f"{root}/disk")
        line = await b.out("exec", "web", "grep", "^usb", "/proc/mounts")
        assert line.split()[1::6] == ["/ro/disk"]
        shown = (await b.inspect("web"))["Mounts"]
        assert [point["Propagation"] for point in shown] == ["rprivate", "rslave"]


async def test_the_hosts_dev_and_sys_are_bound_as_programs_for_hardware_ask() -> None:
    async with box() as b:
        # On a mount of the lab's host alone: the rest of its /dev is the machine's.
        nodes = "mount -t tmpfs own /dev/shm; cd /dev/shm; mknod plugged c 1 5; mknod disk b 7 0"
        await b.host.run("sh", "-ec", nodes)
        binds = ["-v", "/dev:/dev", "-v", "/sys:/sys:ro", "-v", "/proc:/proc"]
        for number, how in enumerate(([], ["--userns", "private"], ["--runtime", "crun"])):
            name = f"near{number}"
            await b.swarmlet("run", "-dt", "--name", name, *how, *binds, "busybox", "sleep", "1000")
            assert await b.out("exec", name, "ls", "/dev/shm") == "disk\nplugged"
            assert "/dev/pts/" in await b.out("exec", "-t", name, "tty")
            # To see a device is not to be let at it.
            said = await b.refused("exec", name, "head", "-c1", "/dev/shm/disk", code=1)
            assert "not permitted" in said or "denied" in said
        await b.docker("rm", "-f", "near0", "near1", "near2")
        said = await b.refused("run", "--rm", "-v", "/etc:/dev", "busybox", "true", code=125)
        assert "only the host's /dev can be bound there" in said


async def test_a_container_is_found_by_its_host_name_and_by_a_new_name() -> None:
    async with box() as b:
        await b.docker("network", "create", "yard")
        long = ".".join(["x" * 63] * 2)  # too long to be the answer to a reverse question
        options = ["--network", "yard", "--hostname", "rabbit-1"]
        await b.docker("run", "-d", "--name", "one", *options, "busybox", "sleep", "1000")
        await b.docker("run", "-d", "--name", long, "--network", "yard", "busybox", "sleep", "1000")
        await b.docker("exec", long, "ping", "-c", "1", "rabbit-1")
        await b.docker("rename", "one", "first")
        await b.docker("exec", long, "ping", "-c", "1", "first")
        assert "bad address" in await b.refused("exec", long, "ping", "-c", "1", "one", code=1)


@pytest.mark.skipif(not SYSTEMD.exists(), reason="no systemd here")
async def test_systemd_boots_in_groups_of_its_own() -> None:
    async with box() as b:
        units = Path(b.lab.folder) / "units"
        units.mkdir()
        (units / "tell.service").write_text(
            "[Unit]\nDefaultDependencies=no\nSuccessAction=exit-force\n"
            "[Service]\nType=oneshot\nStandardOutput=tty\nExecStart=/bin/cat /proc/self/cgroup\n"
        )
        binds = [f"-v{folder}:{folder}:ro" for folder in (*LIBRARIES, "/usr/lib")]
        said = await b.out(
            *("run", "-t", "--security-opt", "writable-cgroups=true", *binds),
            *("--tmpfs", "/run", "--tmpfs", "/run/lock"),
            *("-v", f"{units}:/units:ro", "-e", "SYSTEMD_UNIT_PATH=/units", "busybox"),
            *(str(SYSTEMD), "--unit=tell.service"),
        )
        assert ":/system.slice/tell.service" in said
