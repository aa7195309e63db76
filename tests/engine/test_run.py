"""Containers run by hand with the stock docker client, on a host that is in no swarm."""

from __future__ import annotations

import json
import signal
from functools import partial
from operator import eq
from pathlib import Path

import pytest
import trio

from tests.engine.box import both_clients, box
from tests.lab import eventually, residue

pytestmark = pytest.mark.level5

EVERYTHING = """
create --name all -u 1:2 -w /tmp -e A=1 -l k=v --entrypoint sh --cap-add NET_ADMIN --cap-drop CHOWN
--dns 10.0.0.53 --dns-search x.y --dns-option ndots:2 --add-host db:10.0.0.1
--device /dev/null:/dev/nil:rw --device-cgroup-rule RULE --group-add 5 --ipc host --pid host
--uts host --userns host --log-opt max-size=1m --memory 64m --memory-reservation 32m --cpus 0.5
--cpu-shares 512
--cpuset-cpus 0 --pids-limit 50 --oom-score-adj 100 --read-only --restart on-failure:3
--security-opt no-new-privileges --shm-size 32m --stop-signal INT --stop-timeout 3
--sysctl net.ipv4.ip_forward=0 --tmpfs /t:size=1m,uid=5 --ulimit nofile=100:200 -v data:/data
-v /etc:/host:ro -p 127.0.0.1:8080:80/udp --expose 99 --annotation a=b --health-cmd true
--health-retries 2 -t -i --mac-address 02:00:00:00:00:07 busybox -c true
"""
RAW = "container_id image command created_at state status names labels ports"
SERVE = ("httpd", "-f", "-p", "80", "-h", "/var/www")


@both_clients
async def test_output_errors_input_and_exit_code_are_the_commands(client: str) -> None:
    async with box(client) as b:
        done = await b.docker(
            "run", "--rm", "busybox", "sh", "-c", "echo out; echo err >&2; exit 3", check=False
        )
        assert (done.code, done.stdout, done.stderr) == (3, "out\n", "err\n")
        text = "a line\n" * 20_000
        done = await b.docker("run", "--rm", "-i", "busybox", "wc", "-c", stdin=text)
        assert done.stdout.strip() == str(len(text))
        done = await b.docker("run", "--rm", "-i", "busybox", "cat", stdin=text)
        assert done.stdout == text
        # A flood that somebody reads to its end is whole.
        done = await b.docker("run", "--rm", "busybox", "seq", "1", "200000")
        assert done.stdout.splitlines()[-1] == "200000"
        assert len(done.stdout.splitlines()) == 200_000
        assert await b.names("-a") == []


async def test_a_container_has_an_mtab_that_is_not_a_change_of_its_own() -> None:
    async with box("docker") as b:
        assert "proc /proc" in await b.out("run", "--name", "one", "busybox", "cat", "/etc/mtab")
        assert await b.out("diff", "one") == ""
        assert await b.out("inspect", "-s", "-f", "{{.SizeRw}}", "one") == "0"
        await b.docker("commit", "one", "made")
        await b.docker("create", "--name", "two", "made")
        await b.refused("cp", "two:/etc/mtab", "-")


async def test_each_kill_for_memory_is_an_event_also_if_the_container_runs_on() -> None:
    async with box("docker") as b:
        fat = "dd if=/dev/zero of=/dev/null bs=64M count=1"
        script = f"{fat}; until [ -e /go ]; do sleep 0.1; done; exec {fat}"
        limits = ("--memory", "16m", "--memory-swap", "16m")
        await b.docker("run", "-d", "--name", "fat", *limits, "busybox", "sh", "-c", script)
        past = ("events", "--since", "1h", "--until", "0s", "--format", "{{.Action}}")
        events = partial(b.out, *past, "-f", "event=oom", "-f", "event=die")
        await eventually(events, until=lambda said: said == "oom")
        state = "{{.State.Running}} {{.State.OOMKilled}}"
        assert await b.out("inspect", "-f", state, "fat") == "true true"
        await b.docker("exec", "-d", "fat", "touch", "/go")
        said = await eventually(events, until=lambda said: "die" in said)
        assert said.split() == ["oom", "oom", "die"]

        # Its control groups go with its end, and the next daemon knows of the kill without them.
        group = f"{b.host.cgroup_parent}/{(await b.inspect('fat'))['Id']}"
        for pattern in (group, f"*/{group}"):
            assert not list(await trio.Path("/sys/fs/cgroup").glob(pattern))
        await b.restart_daemon()
        assert await b.out("inspect", "-f", state, "fat") == "false true"
        assert await events() == ""


async def test_the_kill_at_the_end_of_a_grace_is_an_event() -> None:
    async with box("docker") as b:
        for name, script in (("deaf", ""), ("polite", "trap exit TERM; ")):
            loop = f"{script}touch /up; while :; do sleep 0.1; done"
            await b.docker("run", "-d", "--name", name, "busybox", "sh", "-c", loop)
            await eventually(partial(b.docker, "exec", name, "ls", "/up"))
        await b.docker("stop", "-t", "0", "deaf")
        await b.docker("stop", "-t", "60", "polite")
        form = "{{.Action}} {{.Actor.Attributes.signal}}"
        past = ("events", "--since", "1h", "--until", "0s", "--format", form, "-f", "event=kill")
        polite = partial(b.out, *past, "-f", "event=die", "-f", "container=polite")
        said = await eventually(polite, until=lambda said: "die" in said)
        assert said.count("kill") == 1
        assert (await b.out(*past, "-f", "container=deaf")).splitlines() == ["kill 15", "kill 9"]
        assert "predefined" in await b.refused("network", "create", "default")


@both_clients
async def test_exit_codes_say_why_a_command_did_not_run(client: str) -> None:
    async with box(client) as b:
        said = await b.refused("run", "--rm", "busybox", "nosuch", code=127)
        assert 'command "nosuch" not found' in said
        said = await b.refused("run", "--rm", "busybox", "/etc/passwd", code=126)
        assert "permission denied" in said
        said = await b.refused("run", "--pull", "never", "nosuch:1", "true", code=125)
        assert "No such image: nosuch:1" in said
        # An id that could not be written down is no reason to leave a container behind.
        nowhere = ("--cidfile", "/no/such/folder/id")
        done = await b.docker("run", *nowhere, "busybox", "true", check=False)
        assert "/no/such/folder/id: no such file or directory" in done.stderr.lower()
        path = Path(b.lab.folder) / "id"
        named = ("--cidfile", str(path))
        await b.refused("run", *named, "--pull", "never", "nosuch:1", "true", code=125)
        assert not path.exists()
        await b.docker("run", "--rm", *named, "busybox", "true")
        assert len(path.read_text()) == 64
        said = await b.refused("run", *named, "busybox", "true", code=125)
        assert "container ID file found" in said
        # What could not be started is there to be looked at, as with Docker.
        await b.refused("run", "--name", "bad", "busybox", "nosuch", code=127)
        assert await b.state("bad") == "created"
        assert (await b.inspect("bad"))["State"]["ExitCode"] == 127
        assert "not found" in (await b.inspect("bad"))["State"]["Error"]
        assert await b.names("-a") == ["bad"]
        await b.docker("run", "-d", "--name", "web", "busybox", "sleep", "1000")
        await b.refused("exec", "web", "nosuch", code=127)
        assert "stream broken off" not in b.host.last_words(100)


async def test_stop_and_start_keep_the_files_and_the_log() -> None:
    async with box() as b:
        script = "date +%s%N >> /count; wc -l < /count; exec sleep 1000"
        await b.docker("create", "--name", "web", "busybox", "sh", "-c", script)
        assert await b.state("web") == "created"
        for lives in (1, 2, 3):
            await b.docker("start", "web")
            said = "\n".join(str(n + 1) for n in range(lives))
            await eventually(lambda: b.out("logs", "web"), until=partial(eq, said))
            assert await b.out("exec", "web", "wc", "-l", "/count") == f"{lives} /count"
            assert await b.out("stop", "-t", "0", "web") == "web"
            assert await b.state("web") == "exited"
        assert await b.out("logs", "--tail", "2", "web") == "2\n3"
        finished = (await b.inspect("web"))["State"]["FinishedAt"]
        await b.docker("start", "web")
        assert (await b.inspect("web"))["State"]["FinishedAt"] == finished, "of the run before"
        await b.docker("restart", "-t", "0", "web")
        assert await b.state("web") == "running"
        assert "cannot remove container" in await b.refused("rm", "web")
        await b.docker("rm", "-f", "web")
        assert "No such container: web" in await b.refused("logs", "web")


async def test_a_published_port_leads_in_and_belongs_to_one() -> None:
    async with box() as b:
        await b.docker("run", "-d", "--name", "web", "-p", "8080:80", "busybox", *SERVE)
        await b.wait_serving(8080)
        assert await b.out("port", "web") == "80/tcp -> 0.0.0.0:8080"
        assert "0.0.0.0:8080->80/tcp" in await b.out("ps")
        said = await b.refused("run", "--rm", "-p", "8080:80", "busybox", "true", code=125)
        assert "port is already allocated" in said
        assert "publish another one for container" in said
        assert "container web" in said
        # Without a network of its own the ports are left out, as with Docker.
        for mode in ("none", "host"):
            idle = ["--name", mode, "--network", mode, "-p", "8080:80", "busybox", "sleep", "1000"]
            addresses = ["--mac-address", "02:00:00:00:00:09", "--link-local-ip", "169.254.0.9"]
            said = (await b.docker("run", "-d", *addresses, *idle)).stderr
            for what in ("ports are", "MAC address is", "IP addresses are"):
                assert f"{what} discarded when using {mode} network mode" in said
            assert await b.out("port", mode) == ""
            await b.docker("rm", "-f", mode)
        # On one address of the host only.
        local = ["-p", "127.0.0.1:8081:80", "-p", "[::1]:8083:80"]
        await b.docker("run", "-d", "--name", "local", *local, "busybox", *SERVE)
        for place in ("127.0.0.1:8081", "[::1]:8083", "[::1]:8080"):
            ask = partial(b.host.run, "curl", "-sS", "--max-time", "5", f"http://{place}/")
            await eventually(ask, until=lambda done: done.stdout.strip() == "It works.")
        assert "It works." not in await b.ask(8081)
        done = await b.host.run("curl", "-sS", "http://127.0.0.1:8083/", check=False)
        assert "refused" in done.stderr or "connect" in done.stderr
        both = ["-p", "8100:100", "-p", "8009:9"]
        await b.docker("run", "-d", "--name", "several", *both, "busybox", *SERVE)
        for said in (await b.swarmlet("port", "several")).stdout, await b.out("port", "several"):
            assert said.split()[::3] == ["9/tcp", "100/tcp"]
        await b.docker("rm", "-f", "several")
        # Any free port, and one for each that the image exposes.
        await b.docker("run", "-d", "--name", "any", "-P", "--expose", "80", "busybox", *SERVE)
        assert await b.names("--filter", "expose=70-90/tcp") == ["any", "local", "web"]
        port = int((await b.out("port", "any", "80")).rpartition(":")[2])
        assert await b.names("--filter", f"publish={port - 1}-{port}") == ["any"]
        await b.wait_serving(port)
        # A program of the host has its port, and keeps it.
        listener = await b.host.popen("busybox", "nc", "-l", "-p", "8082")
        await eventually(lambda: b.host.run("ss", "-ltn"), until=lambda d: ":8082 " in d.stdout)
        said = await b.refused("run", "--rm", "-p", "8082:80", "busybox", "true", code=125)
        assert "another program of this host" in said
        await listener.kill()
        await b.docker("rm", "-f", "web")
        await b.docker("run", "-d", "--name", "web2", "-p", "8080:80", "busybox", *SERVE)
        await b.wait_serving(8080)


@both_clients
async def test_signals_reach_the_command_through_the_client(client: str) -> None:
    async with box(client) as b:
        script = "trap 'echo caught; exit 5' INT; echo ready; while :; do sleep 0.1; done"
        running = await b.host.popen(client, "run", "--name", "trap", "busybox", "sh", "-c", script)
        await eventually(
            lambda: b.docker("logs", "trap", check=False), until=lambda d: "ready" in d.stdout
        )
        running.send(signal.SIGINT)
        with trio.fail_after(60):
            assert await running.wait() == 5
        assert await b.out("logs", "trap") == "ready\ncaught"


@both_clients
async def test_wait_pause_kill_rename_and_update(client: str) -> None:
    async with box(client) as b:
        await b.docker("run", "-d", "--name", "one", "busybox", "sleep", "1000")
        await b.docker("rename", "one", "two")
        assert await b.names() == ["two"]
        await b.docker("pause", "two")
        assert await b.state("two") == "paused"
        assert "(Paused)" in await b.out("ps")
        assert "is paused" in await b.refused("exec", "two", "true")
        await b.docker("unpause", "two")
        await b.docker("update", "--memory", "64m", "--memory-swap", "128m", "two")
        limit = "/sys/fs/cgroup/memory/memory.limit_in_bytes"
        assert await b.out("exec", "two", "cat", limit) == str(64 << 20)
        assert (await b.inspect("two"))["HostConfig"]["Memory"] == 64 << 20
        await b.docker("update", "--restart", "always", "two")
        assert (await b.inspect("two"))["HostConfig"]["RestartPolicy"]["Name"] == "always"
        waiting = await b.host.popen(client, "wait", "two")
        await b.docker("kill", "two")
        with trio.fail_after(60):
            assert await waiting.wait() == 0
        # Killed by hand: no policy starts it again.
        assert await b.out("wait", "two") == "137"
        assert await b.state("two") == "exited"


async def test_systemds_stop_signal_has_no_name_of_its_own() -> None:
    async with box() as b:
        script = "trap 'exit 5' 37; echo ready; while true; do sleep 0.1; done"
        run = ("run", "-d", "--stop-signal", "SIGRTMIN+3", "--name")
        for name, end in (("stopped", ("stop", "-t60")), ("killed", ("kill", "-s", "RTMIN+3"))):
            await b.docker(*run, name, "busybox", "sh", "-c", script)
            await eventually(partial(b.out, "logs", name), until=lambda said: said == "ready")
            await b.docker(*end, name)
            assert await b.out("wait", name) == "5"


async def test_policies_restart_what_crashes_and_say_how_often() -> None:
    async with box() as b:
        crash = ("busybox", "sh", "-c", "echo again; exit 4")
        await b.docker("run", "-d", "--name", "crash", "--restart", "on-failure:2", *crash)
        # A restart counts from the decision on, so the last run is over at the exit after it.
        await eventually(lambda: b.inspect("crash"), until=lambda c: c["RestartCount"] == 2)
        await b.wait_state("crash", "exited")
        assert (await b.out("logs", "crash")).split() == ["again"] * 3
        await b.docker("run", "-d", "--name", "loop", "--restart", "always", *crash)
        await eventually(lambda: b.inspect("loop"), until=lambda c: c["RestartCount"] >= 3)
        await b.docker("stop", "loop")
        count = (await b.inspect("loop"))["RestartCount"]
        await b.docker("run", "--rm", "busybox", "sleep", "1")  # longer than any pause that was due
        assert (await b.inspect("loop"))["RestartCount"] == count
        assert await b.state("loop") == "exited"


async def test_containers_do_not_notice_that_the_daemon_is_killed() -> None:
    async with box() as b:
        await b.docker("run", "-d", "--name", "web", "-p", "8080:80", "busybox", *SERVE)
        soon = "until test -e /end; do sleep 0.1; done; exit 9"
        await b.docker("run", "-d", "--name", "soon", "busybox", "sh", "-c", soon)
        pid = await b.out("inspect", "-f", "{{.State.Pid}}", "soon")
        await b.docker("create", "--name", "idle", "busybox", "true")
        before = await b.inspect("web")
        await b.host.stop_daemon(signal.SIGKILL)
        await b.wait_serving(8080)
        await b.host.run("touch", f"/proc/{pid}/root/end")  # it ends while the daemon is away
        await eventually(b.host.main_pids, until=lambda pids: len(pids) == 1)
        await b.host.start_daemon()
        await b.host.wait_ready()
        after = await b.inspect("web")
        assert after["State"]["Pid"] == before["State"]["Pid"]
        assert after["NetworkSettings"] == before["NetworkSettings"]
        await b.wait_serving(8080)
        await b.wait_state("soon", "exited")
        assert (await b.inspect("soon"))["State"]["ExitCode"] == 9
        assert await b.state("idle") == "created"
        assert await b.out("exec", "web", "echo", "still") == "still"


async def test_after_a_reboot_the_policies_decide_with_nobody_in_reach() -> None:
    async with box() as b:
        count = "echo x >> /lives; exec sleep 1000"
        for name, policy in (
            ("always", "always"),
            ("unless", "unless-stopped"),
            ("stopped", "unless-stopped"),
            ("no", "no"),
        ):
            options = ["--name", name, "--restart", policy]
            await b.docker("run", "-d", *options, "busybox", "sh", "-c", count)
            await eventually(partial(b.docker, "exec", name, "test", "-s", "/lives"))
        await b.docker("run", "-d", "--rm", "--name", "gone", "busybox", "sleep", "1000")
        await b.docker("stop", "-t", "0", "stopped")
        stopped_at = (await b.inspect("stopped"))["State"]["FinishedAt"]
        await b.host.reboot()
        await b.host.start_daemon()
        await b.host.wait_ready()
        for name in ("always", "unless"):
            await b.wait_state(name, "running")
            lives = partial(b.out, "exec", name, "cat", "/lives")
            await eventually(lives, until=lambda said: said.split() == ["x", "x"])
        assert await b.state("stopped") == "exited"
        await eventually(partial(b.inspect, "no"), until=lambda c: c["State"]["ExitCode"] == 255)
        assert await b.state("no") == "exited"
        lost = await b.inspect("no")
        assert lost["Created"] < lost["State"]["StartedAt"] < stopped_at
        kept = ["always", "no", "stopped", "unless"]
        await eventually(partial(b.names, "-a"), until=kept.__eq__)


async def test_nothing_is_left_of_what_was_removed() -> None:
    async with box() as b:
        before = sorted(p.relative_to(b.host.state_dir) for p in b.host.state_dir.rglob("*"))
        options = ["-p", "8080:80", "--memory", "64m", "-v", "/data"]
        await b.docker("run", "-d", "--name", "web", *options, "busybox", *SERVE)
        await b.docker("run", "--rm", "busybox", "true")
        await b.docker("network", "create", "yard")
        await b.docker("run", "-d", "--name", "in", "--network", "yard", "busybox", *SERVE)
        await b.docker("rm", "-f", "-v", "web", "in")
        await b.docker("network", "rm", "yard")

        async def left() -> list[str]:
            found = [line for line in await residue(b.host) if "swl" in line or "netns" in line]
            return found

        await eventually(left, until=lambda found: not found, within=60)
        kept = {"local", "local/containers", "local/networks", "network", "volumes"}

        def more() -> set[str]:
            now = {str(p.relative_to(b.host.state_dir)) for p in b.host.state_dir.rglob("*")}
            known = kept | {str(p) for p in before}
            return {path for path in now - known if not path.startswith("images")}

        # The disk takes its folders back in its own time.
        await eventually(more, until=lambda found: not found)


@both_clients
async def test_gpus_are_what_their_vendor_s_file_says(client: str) -> None:
    nodes = '[{"path": "/dev/nvidia0", "hostPath": "/dev/full"}]'
    device = f'{{"name": "0", "containerEdits": {{"deviceNodes": {nodes}, "env": ["GPU=yes"]}}}}'
    text = f'{{"cdiVersion": "0.6.0", "kind": "nvidia.com/gpu", "devices": [{device}]}}'
    look = ("busybox", "sh", "-c", "echo $GPU /dev/nvidia*")
    async with box(client) as b:
        write = "mkdir -p /run/cdi; cat > /run/cdi/nvidia.json"
        await b.host.run("sh", "-c", write, stdin=text)
        for flags in (["--gpus", "all"], ["--gpus", "device=0"], ["--device", "nvidia.com/gpu=0"]):
            done = await b.docker("run", "--rm", *flags, *look)
            assert done.stdout == "yes /dev/nvidia0\n"
        info = json.loads((await b.host.api("GET", "/info")).body)
        assert info["CDISpecDirs"] == ["/etc/cdi", "/var/run/cdi"]
        assert info["DiscoveredDevices"] == [{"Source": "cdi", "ID": "nvidia.com/gpu=0"}]
        assert "gpu=3: this host has nvidia.com/gpu=0" in await b.refused(
            "run", "--rm", "--gpus", "device=3", *look, code=125
        )


async def test_control_groups_are_writable_as_asked() -> None:
    script = """
        [ -e /sys/fs/cgroup/cgroup.procs ] && cd /sys/fs/cgroup || cd /sys/fs/cgroup/pids
        mkdir below && echo $$ > below/cgroup.procs && echo groups
        grep -q '^sysfs /sys sysfs rw' /proc/mounts && echo sys; true
    """
    async with box() as b:
        for options, written in (
            ((), ""),
            (("--security-opt", "writable-cgroups=true"), "groups"),
            (("--privileged", "--security-opt", "writable-cgroups=false"), "sys"),
        ):
            run = "run", "--rm", "--pids-limit", "30", *options, "busybox"
            assert await b.out(*run, "sh", "-c", script) == written


async def test_what_cannot_be_is_refused_by_name() -> None:
    async with box() as b:
        scoped = {"80/tcp": [{"HostIp": "fe80::1%eth0", "HostPort": "80"}]}
        body = {"Image": "busybox", "Cmd": ["true"], "HostConfig": {"PortBindings": scoped}}
        answer = await b.host.api("POST", "/containers/create", json.dumps(body).encode())
        assert b"names an interface" in answer.body
        unkept = ("--kernel-memory", "9m", "--isolation", "default")
        warned = await b.host.run("swarmlet", "run", "--rm", *unkept, "busybox", "true")
        assert warned.stderr.count(" discarded: ") == 1
        for options, words in (
            (["--link", "x"], "No such container: x"),
            (["--gpus", "all"], "gpu=all: this host has no such kind of device"),
            (["--storage-opt", "size=x"], "HostConfig.StorageOpt.size: 'x' is not a size"),
            (["--storage-opt", "dm=x"], "HostConfig.StorageOpt: 'dm' is not known"),
            (["--cgroup-parent", "../x"], "HostConfig.CgroupParent"),
            (["--memory-swappiness", "101"], "swappiness range is 0-100"),
            (["--runtime", "kata"], "there is no 'kata' on this host"),
            (["--memory", "1m"], "Minimum memory limit allowed is 6MB"),
            (["--cap-add", "NOSUCH"], "CAP_NOSUCH"),
            (["--ulimit", "nosuch=1"], "nosuch"),
            (["--sysctl", "net.ipv4.nosuch=1"], "nosuch"),
            (["-v", "/x:relative"], "must be absolute"),
            (["--mount", "type=bind,source=/nosuch,target=/x"], "does not exist"),
            (
                ["-v", "/etc:/etc/passwd"],
                "cannot mount a directory on the file /etc/passwd",
            ),
            (["-v", "/etc/passwd:/etc"], "cannot mount a file on the directory /etc"),
            (["-v", "/etc:/x:ro", "-v", "/x/nosuch"], "make it in that mount's source first"),
            (["-v", "/etc:/x:ro", "--tmpfs", "/x/nosuch"], "make it in that mount's source first"),
            (["--health-interval", "999us"], "Healthcheck.Interval: cannot be less than 1ms"),
            (["--health-timeout", "1us"], "Healthcheck.Timeout: cannot be less than 1ms"),
            (["--health-start-period", "1us"], "Healthcheck.StartPeriod: cannot be less than 1ms"),
            (["--health-start-interval", "1us"], "Healthcheck.StartInterval: cannot be less"),
            (["-p", "203.0.113.9:80:80"], "this host has no address 203.0.113.9; publish on one"),
            (["-p", "203.0.113.9:80:80/udp"], "this host has no address 203.0.113.9"),
            (["--security-opt", "label=colour:x"], "SecurityOpt"),
            (["--network", "nosuch"], "network nosuch not found"),
            (["--network", "container:nosuch"], "No such container: nosuch"),
            (["--device", "/dev/nosuch"], "/dev/nosuch is not on this host"),
            (["--device", "/dev/zero:/dev/null"], "/dev/null is a device that every container has"),
            (["--ip", "10.0.0.1"], "user defined networks only"),
            (["--log-driver", "splunk"], "log driver 'splunk' is not supported"),
            (["--log-driver", "nosuch"], 'logging plugin nosuch: plugin "nosuch" not found'),
            (["--log-opt", "max-size=0"], "max-size: '0' is too little"),
            (["--log-opt", "max-file=abc"], "max-file: 'abc' is not a number"),
            (["--log-opt", "mode=x"], "mode: is not blocking or non-blocking"),
            (["--tmpfs", "/t:size=bogus"], "'bogus' is not a size"),
            (["--tmpfs", "/t:huge=always"], "there are size, mode, uid, gid, nr_inodes, nr_blocks"),
            (["--name", "a"], "Invalid container name"),
            (["-w", "relative"], "not an absolute path"),
            (["--volumes-from", "nosuch"], "No such container: nosuch"),
            (["--stop-signal", "NOSUCH"], "NOSUCH"),
            (["--user", "nosuch"], "nosuch"),
        ):
            said = await b.refused("run", "--rm", *options, "busybox", "true", code=125)
            assert words in said, (options, said)
        await b.docker("run", "--rm", "--device", "/dev/null", "busybox", "true")
        done = await b.swarmlet("run", "--expose", "x", "busybox", check=False)
        assert "'x/tcp' is not a port" in done.stderr  # docker's client refuses it itself
        assert await b.names("-a") == []
        await b.docker("run", "-d", "--name", "one", "busybox", "sleep", "1000")
        for command, words in (
            ("start nosuch", "No such container: nosuch"),
            ("run --name one busybox true", "already in use by container"),
            ("rename one one", "same name"),
            ("kill -s NOSUCH one", "NOSUCH"),
            ("unpause one", "is not paused"),
            ("exec one", "requires at least 2 arguments"),
            ("exec -u nosuch one true", "nosuch"),
            ("attach --detach-keys ctrl- one", "400|invalid detach keys"),  # client 29 checks it
            ("update --memory 1m one", "Minimum memory limit"),
        ):
            done = await b.docker(*command.split(), check=False)
            assert done.code != 0, command
            assert any(one in done.stdout + done.stderr for one in words.split("|")), done


async def test_a_record_that_rotted_is_named_and_the_others_live_on(tmp_path: Path) -> None:
    async with box() as b:
        await b.docker("run", "-d", "--name", "good", "busybox", "sleep", "1000")
        await b.docker("create", "--name", "bad", "busybox", "true")
        id_ = (await b.inspect("bad"))["Id"]
        await b.host.stop_daemon()
        record = b.host.state_dir / "local" / "containers" / id_ / "record"
        record.write_bytes(record.read_bytes()[:20])
        await b.host.start_daemon()
        await b.host.wait_ready()
        assert await b.names("-a") == [f"damaged-{id_[:12]}", "good"]
        assert "is damaged" in b.host.log.read_text()
        assert record.exists()


@both_clients
async def test_inspect_shows_what_was_asked_for(client: str) -> None:
    async with box(client) as b:
        asked = ["c 1:3 rwm" if word == "RULE" else word for word in EVERYTHING.split()]
        await b.docker(*asked)
        shown = await b.inspect("all")
        config, host = shown["Config"], shown["HostConfig"]
        assert config["Cmd"] == ["-c", "true"]
        assert config["Entrypoint"] == ["sh"]
        assert "A=1" in config["Env"]
        assert (config["User"], config["WorkingDir"], config["Tty"]) == ("1:2", "/tmp", True)
        assert config["Labels"] == {"k": "v"}
        assert (config["StopSignal"], config["StopTimeout"]) == ("INT", 3)
        assert config["Healthcheck"]["Test"] == ["CMD-SHELL", "true"]
        assert set(config["ExposedPorts"]) == {"99/tcp", "80/udp"}
        expected = {
            "CapAdd": ["CAP_NET_ADMIN"],
            "CapDrop": ["CAP_CHOWN"],
            "Dns": ["10.0.0.53"],
            "DnsSearch": ["x.y"],
            "DnsOptions": ["ndots:2"],
            "ExtraHosts": ["db:10.0.0.1"],
            "DeviceCgroupRules": ["c 1:3 rwm"],
            "GroupAdd": ["5"],
            "IpcMode": "host",
            "PidMode": "host",
            "UTSMode": "host",
            "UsernsMode": "host",
            "Memory": 64 << 20,
            "MemoryReservation": 32 << 20,
            "NanoCpus": 500_000_000,
            "CpuShares": 512,
            "CpusetCpus": "0",
            "PidsLimit": 50,
            "OomScoreAdj": 100,
            "ReadonlyRootfs": True,
            "RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 3},
            "SecurityOpt": ["no-new-privileges"],
            "ShmSize": 32 << 20,
            "Sysctls": {"net.ipv4.ip_forward": "0"},
            "Binds": ["/etc:/host:ro", "data:/data"],
            "PortBindings": {"80/udp": [{"HostIp": "127.0.0.1", "HostPort": "8080"}]},
            "Annotations": {"a": "b"},
            "Ulimits": [{"Name": "nofile", "Hard": 200, "Soft": 100}],
        }
        host["Binds"].sort()  # Docker's client has them in a map
        assert {name: host[name] for name in expected} == expected
        assert host["Tmpfs"] == {"/t": "size=1m,uid=5"}
        assert host["LogConfig"] == {"Type": "json-file", "Config": {"max-size": "1m"}}
        assert json.dumps(shown)
        raw = await b.out("ps", "--all", "--format", "raw")
        assert [line.partition(":")[0] for line in raw.splitlines()] == RAW.split()
        one = '{{.Label "k"}} {{.LocalVolumes}} {{slice "abc" 1}} {{pad .Names 1 0}}'
        assert await b.out("ps", "--all", "--format", one) == "v 1 bc  all"
