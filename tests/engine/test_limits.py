"""Limits of containers and services, changed while they run."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from swarmlet.runtime.host import probe
from tests.e2e.shared import shared_swarm
from tests.engine.box import both_clients, box
from tests.lab import Host, eventually

pytestmark = pytest.mark.level5

#: cgroup v2's words for the limits of a block device, in those of v1.
V1_NAMES = {"rbps": "read_bps", "wbps": "write_bps", "riops": "read_iops", "wiops": "write_iops"}


async def queue_of(host: Host, pid: str) -> str:
    """What shapes the frames that the process's first interface sends."""
    words = ("nsenter", "-t", pid, "-n", "tc", "qdisc", "show", "dev", "eth0")
    return (await host.run(*words)).stdout


async def test_a_containers_limits_change_while_it_runs() -> None:
    async with box("swarmlet") as b:
        limits = ("--limit-network-in", "10mbit", "--limit-network-out", "2.5mbit", "--cpus=1")
        await b.docker("run", "-d", "--name", "web", *limits, "busybox", "sleep", "1000")
        pid = await b.out("inspect", "-f", "{{.State.Pid}}", "web")
        host = (await b.inspect("web"))["HostConfig"]
        assert (host["NetworkIn"], host["NetworkOut"]) == (10_000_000, 2_500_000)
        assert "tbf" in await queue_of(b.host, pid)
        assert "rate 2500Kbit" in await queue_of(b.host, pid)
        await b.docker("update", "--limit-network-out", "1gbit", "web")
        assert "rate 1Gbit" in await queue_of(b.host, pid)
        await b.docker("update", "--limit-network-out", "-1", "web")
        assert "tbf" not in await queue_of(b.host, pid)
        assert await b.out("inspect", "-f", "{{.State.Pid}}", "web") == pid
        # Of all containers in one call, with what they are limited to and how they wait.
        ask = ("curl", "-s", "--unix-socket", "/run/swarmlet/swarmlet.sock")
        (stats,) = json.loads((await b.host.run(*ask, "http://d/swarmlet/stats")).stdout)
        assert stats["network_limits"] == {"in": 10_000_000, "out": 0}
        assert set(stats["pressure"]) == {"cpu", "memory", "io"}
        shown = await b.out("stats", "--no-stream", "--format", "{{.Name}} {{.Pressure}}")
        assert shown.startswith("web ")
        assert shown.count("%") == 3
        tmpfs = "--tmpfs", "/t:noatime,sync"
        mounted = await b.out("run", "--rm", *tmpfs, "busybox", "grep", " /t ", "/proc/mounts")
        assert {"noatime", "sync"} <= set(mounted.split()[3].split(","))
        if "memory.swappiness" in probe().controls:  # cgroup v1
            cpu = stats["cpu_stats"]
            assert len(cpu["cpu_usage"]["percpu_usage"]) >= cpu["online_cpus"]
            asked = (
                "--memory-swappiness",
                "33",
                "--cpu-rt-runtime",
                "20000",
                "--oom-kill-disable",
            )
            show = "cat memory/memory.swappiness cpu/cpu.rt_runtime_us; head -1 */*.oom_control"
            line = ("run", "--rm", "-w", "/sys/fs/cgroup", *asked, "busybox", "sh", "-c", show)
            assert (await b.out(*line)).split() == ["33", "20000", "oom_kill_disable", "1"]
        for options, words in (
            (["--limit-network-in", "10m"], "'10m' is not a bandwidth; write 500kbit, 10mbit"),
            (["--limit-network-in", "1kbit"], "HostConfig.NetworkIn: 1000 bit/s is not 8000"),
            (["--limit-network-out", "1mbit", "--network", "host"], "HostConfig.NetworkOut: needs"),
        ):
            done = await b.docker("run", *options, "busybox", "true", check=False)
            assert done.code
            assert words in done.stderr


async def test_a_limit_is_lifted_and_none_is_more_than_there_is() -> None:
    async with box() as b:
        options = ("--name", "web", "--pids-limit", "20", "--restart", "on-failure:3")
        fixed = ("--ulimit", "nofile=512", "--device", "/dev/null:/dev/sink", "--init")
        await b.docker("run", "-d", *options, *fixed, "busybox", "sleep", "999")
        limit = ("inspect", "-f", "{{.HostConfig.PidsLimit}}", "web")
        # What cannot be changed may be sent back as it is.
        whole = {**(await b.inspect("web"))["HostConfig"], "PidsLimit": 30}
        for more, status in (({}, 200), ({"Ulimits": [{"Name": "core"}]}, 400)):
            body = json.dumps(whole | more).encode()
            assert (await b.host.api("POST", "/containers/web/update", body)).status == status
        assert await b.out(*limit) == "30"
        for version, shown in (("1.39", "30"), ("1.40", "0")):
            await b.host.api("POST", f"/v{version}/containers/web/update", b'{"PidsLimit": 0}')
            assert await b.out(*limit) == shown
        await b.docker("update", "--pids-limit", "30", "web")
        await b.docker("update", "--pids-limit", "-1", "web")
        assert await b.out(*limit) == "0"
        await b.docker("create", "--name", "free", "--pids-limit", "-1", "busybox", "true")
        assert (await b.inspect("free"))["HostConfig"]["PidsLimit"] is None
        # With each update Docker's client has sent a restart policy whose name is empty.
        policy = ("inspect", "-f", "{{json .HostConfig.RestartPolicy}}", "web")
        assert json.loads(await b.out(*policy)) == {"Name": "on-failure", "MaximumRetryCount": 3}
        await b.docker("update", "--restart", "no", "web")
        assert json.loads(await b.out(*policy))["Name"] == "no"
        await b.docker("exec", "web", "sh", "-c", "for i in $(seq 40); do sleep 5 & done")
        for option, kind in (("--cpuset-cpus", "CPUs"), ("--cpuset-mems", "memory nodes")):
            for verb, target in (("create", ["busybox", "true"]), ("update", ["web"])):
                done = await b.docker(verb, option, "0,9000", *target, check=False)
                assert f"Requested {kind} are not available - requested 0,9000," in done.stderr
        for words in (("run", "--cpus", "4000", "busybox", "true"), ("update", "--cpus", "4000")):
            target = [] if words[0] == "run" else ["web"]
            done = await b.docker(*words, *target, check=False)
            assert "range of CPUs is from 0.01 to" in done.stderr
        await b.docker("create", "--name", "still", "busybox", "true")
        assert "at least 1000" in await b.refused("update", "--cpu-quota", "500", "still")
        assert "ends before it begins" in await b.refused("update", "--cpuset-cpus", "1-0", "still")
        assert "like 0-2,4" in await b.refused("update", "--cpuset-cpus", "all", "still")


async def test_no_more_memory_is_reserved_than_there_may_be() -> None:
    async with box() as b:
        limits = ("--memory", "64m", "--memory-reservation")
        said = await b.refused("run", *limits, "96.5m", "busybox", "true", code=125)
        assert "--memory-reservation 96.5m is more than --memory 64m" in said
        await b.docker("run", "-d", "--name", "web", *limits, "48m", "busybox", "sleep", "1000")
        said = await b.refused("update", "--memory", "32m", "--memory-swap", "-1", "web")
        assert "--memory-reservation 48m is more than --memory 32m" in said
        await b.docker("update", "--memory", "32m", "--memory-reservation", "16m", "web")


async def test_swap_changes_alone_where_memory_has_a_limit() -> None:
    async with box() as b:
        await b.docker("run", "-d", "--name", "web", "-m", "64m", "busybox", "sleep", "1000")
        assert (await b.inspect("web"))["HostConfig"]["MemorySwap"] == 128 << 20
        await b.docker("update", "--memory-swap", "96m", "web")
        assert (await b.inspect("web"))["HostConfig"]["MemorySwap"] == 96 << 20
        done = await b.swarmlet("update", "-m", "0", "--pids-limit", "0", "web")
        assert done.stderr == "WARNING: --memory 0 leaves that limit as it is\n"
        stats = await b.host.api("GET", "/containers/web/stats?stream=0&one-shot=1")
        memory = json.loads(stats.body)["memory_stats"]
        assert memory["limit"] <= 96 << 20
        assert 0 < memory["max_usage"] <= 96 << 20
        assert {"active_anon", "active_file", "unevictable"} <= set(memory["stats"])
        assert (await b.host.api("GET", "/containers/web/stats?one-shot=1")).status == 400
        said = await b.refused("run", "--memory-swap", "96m", "busybox", "true", code=125)
        assert "You should always set the Memory limit" in said


def block_device() -> tuple[Path, str]:
    """One of this machine's that holds something, with its number."""
    for path in sorted(Path("/sys/block").iterdir()):
        disk = Path("/dev") / path.name
        if disk.is_block_device() and int((path / "size").read_text()):
            return disk, (path / "dev").read_text().strip()
    pytest.skip("this machine has no block device")


@both_clients
async def test_limits_of_block_devices_change_while_it_runs(client: str) -> None:
    disk, number = block_device()
    async with box(client) as b:
        # One begins with a limit, the other joins the group for it when it runs already.
        await b.docker("run", "-d", "--name", "free", "busybox", "sleep", "1000")
        limit = ("--device-write-bps", f"{disk}:4mb", "--device-read-iops", f"{disk}:100")
        await b.docker("run", "-d", "--name", "tame", *limit, "busybox", "sleep", "1000")

        async def change(name: str, **rates: int) -> None:
            if client == "swarmlet":
                flags = {"WriteBps": "--device-write-bps", "ReadBps": "--device-read-bps"}
                words = [w for n, rate in rates.items() for w in (flags[n], f"{disk}:{rate}")]
                await b.docker("update", *words, name)
                return
            body = {f"BlkioDevice{n}": [{"Path": str(disk), "Rate": r}] for n, r in rates.items()}
            ask = ("curl", "-sf", "--unix-socket", "/run/swarmlet/swarmlet.sock", "--json")
            await b.host.run(*ask, json.dumps(body), f"http://d/containers/{name}/update")

        async def limits(name: str) -> set[str]:
            """What the kernel holds against it: `read_iops 100`, in the words of cgroup v1."""
            pid = await b.out("inspect", "-f", "{{.State.Pid}}", name)
            groups = (await b.host.run("cat", f"/proc/{pid}/cgroup")).stdout.split()
            paths = {group.split(":")[1]: group.split(":")[2] for group in groups}
            tree = "/sys/fs/cgroup"
            places = (
                f"{tree}{paths['']}/io.max {tree}/blkio{paths.get('blkio')}/*throttle*ps_device"
            )
            done = await b.host.run("sh", "-c", f"grep -H . {places}", check=False)
            found = set()
            for line in done.stdout.splitlines():
                file, _, text = line.partition(":")
                device, *rates = text.split()
                if device == number and file.endswith("io.max"):
                    pairs = (rate.split("=") for rate in rates)
                    found |= {
                        f"{V1_NAMES[kind]} {value}" for kind, value in pairs if value != "max"
                    }
                elif device == number:
                    kind = file.partition("throttle.")[2].removesuffix("_device")
                    found.add(f"{kind} {rates[0]}")
            return found

        assert await limits("tame") == {f"write_bps {4 << 20}", "read_iops 100"}
        await change("tame", WriteBps=1 << 20)
        await change("free", WriteBps=1 << 20, ReadBps=2 << 20)
        assert await limits("tame") == {f"write_bps {1 << 20}", "read_iops 100"}
        assert await limits("free") == {f"write_bps {1 << 20}", f"read_bps {2 << 20}"}
        await change("free", WriteBps=0)
        assert await limits("free") == {f"read_bps {2 << 20}"}
        host = (await b.inspect("free"))["HostConfig"]
        assert host["BlkioDeviceReadBps"] == [{"Path": str(disk), "Rate": 2 << 20}]
        assert host["BlkioDeviceWriteBps"] in ([], None)
        # What else is changed leaves them alone.
        await b.docker("update", "--pids-limit", "50", "free")
        assert await limits("free") == {f"read_bps {2 << 20}"}


async def test_huge_pages_are_limited_and_their_limits_change() -> None:
    host = probe()
    if "hugetlb" not in host.unified_controllers and host.hierarchy("hugetlb") is None:
        pytest.skip("this kernel has no hugetlb controller")
    async with box("swarmlet") as b:
        run = ("run", "-d", "--name")
        await b.docker(*run, "tame", "--hugetlb", "2MB=64m", "busybox", "sleep", "1000")
        # It joins the group for them, or has the controller, when it runs already.
        await b.docker(*run, "free", "busybox", "sleep", "1000")

        async def limit(name: str) -> str:
            id_ = (await b.inspect(name))["Id"]
            files = f"$(find /sys/fs/cgroup -path '*/{id_}/hugetlb.2MB.*')"
            of_either = r"2MB\.(max|limit_in_bytes):"
            done = await b.host.run("sh", "-c", f"grep -H . {files} | grep -E '{of_either}'")
            return done.stdout.strip().rpartition(":")[2]

        assert await limit("tame") == str(64 << 20)
        await b.docker("update", "--hugetlb", "2MB=32m", "free")
        assert await limit("free") == str(32 << 20)
        await b.docker("update", "--pids-limit", "50", "free")
        pages = (await b.inspect("free"))["HostConfig"]["HugePages"]
        assert pages == [{"PageSize": "2MB", "Limit": 32 << 20}]
        await b.docker("update", "--hugetlb", "2MB=-1", "free")
        assert await limit("free") in ("max", str((1 << 63) - (2 << 20)))
        assert (await b.inspect("free"))["HostConfig"]["HugePages"] == []
        for words, reason in (
            ("2MB", "write 2MB=64m"),
            ("2=64m", "'2' is not a size of a page, such as 2MB"),
            ("3MB=64m", "this kernel has no such limit; /sys/kernel/mm/hugepages lists"),
        ):
            done = await b.docker("run", "--hugetlb", words, "busybox", "true", check=False)
            assert done.code
            assert reason in done.stderr


async def test_what_is_written_is_counted_also_without_a_limit() -> None:
    async with box() as b:
        if not os.major(b.host.state_dir.stat().st_dev):
            pytest.skip("the state is in memory, so no disk is written to")
        script = "dd if=/dev/zero of=/file bs=1M count=2 && sync /file && exec sleep 1000"
        await b.docker("run", "-d", "--name", "writes", "busybox", "sh", "-c", script)

        async def written() -> int:
            ask = ("curl", "-sf", "--unix-socket", "/run/swarmlet/swarmlet.sock")
            url = "http://d/containers/writes/stats?stream=false&one-shot=true"
            stats = json.loads((await b.host.run(*ask, url)).stdout)
            entries = stats["blkio_stats"]["io_service_bytes_recursive"] or ()
            return sum(entry["value"] for entry in entries if entry["op"].lower() == "write")

        # The file, and what the file system writes about it.
        await eventually(written, until=lambda found: found >= 2 << 20)


async def test_a_services_limits_change_under_its_tasks() -> None:
    async with shared_swarm() as s:
        host = s.first
        await s.create("web", "--limit-network-out", "10mbit", "--limit-memory", "64m")
        (task,) = await s.running("web")
        words = ("docker", "inspect", "--format", "{{.State.Pid}}")
        name = (await host.run("docker", "ps", "-q")).stdout.strip()
        pid = (await host.run(*words, name)).stdout.strip()
        assert "rate 10Mbit" in await queue_of(host, pid)
        change = ("--limit-network-out", "20mbit", "--limit-memory", "96m", "--limit-pids", "50")
        await host.run("swarmlet", "service", "update", *change, "web")
        await eventually(
            lambda: queue_of(host, pid), until=lambda said: "rate 20Mbit" in said, within=60
        )

        await eventually(
            lambda: host.run("swarmlet", "stats", "--no-stream", "--format", "{{.MemUsage}}"),
            until=lambda done: done.stdout.endswith("/ 96MiB\n"),
            within=60,
        )
        assert [t["ID"] for t in await s.running("web")] == [task["ID"]], "no task was replaced"
        shown = await host.run("swarmlet", "service", "inspect", "web")
        assert json.loads(shown.stdout)[0]["Spec"]["Swarmlet"]["NetworkOut"] == 20_000_000
        shown = await host.run("swarmlet", "service", "inspect", "--pretty", "web")
        assert "20 Mbit/s out" in shown.stdout
        # Docker's client knows nothing of it and takes nothing away.
        await host.run("docker", "service", "update", "--detach", "--label-add", "a=b", "web")
        assert "rate 20Mbit" in await queue_of(host, pid)
        await host.run("swarmlet", "service", "rollback", "--detach", "web")


async def test_a_container_is_in_the_control_group_that_was_asked_for() -> None:
    async with box() as b:
        parent = f"/{b.host.cgroup_parent}/jobs"
        await b.docker("run", "-d", "--name", "job", "--cgroup-parent", parent, "busybox", "top")
        pid = await b.out("inspect", "-f", "{{.State.Pid}}", "job")
        groups = await b.host.run("cat", f"/proc/{pid}/cgroup")
        assert f"{parent}/" in groups.stdout
        await b.restart_daemon()
        assert await b.state("job") == "running"
        await b.docker("rm", "-f", "job")
        # Groups of others may go while it looks, which it complains about.
        find = ("find", "/sys/fs/cgroup", "-type", "d", "-path", f"*{parent}/*")
        assert (await b.host.run(*find, check=False)).stdout == ""
