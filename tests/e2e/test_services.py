"""The life of a service on three hosts, by the command line and by the docker client."""

from __future__ import annotations

import json
from functools import partial
from typing import Any

import pytest
import trio

from tests.e2e.client import Client
from tests.e2e.cluster import STOPS_SOON, swarm
from tests.e2e.shared import shared_swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5

QUICK_UPDATE = ("--update-monitor", "1s", "--update-parallelism", "1")


async def test_the_stock_docker_client_does_the_same() -> None:
    async with swarm(1, 1) as s:
        h1 = s.first
        await h1.run("docker", "network", "create", "-d", "overlay", "shop")
        create = ["docker", "service", "create", "--name", "web", "--replicas", "2", *STOPS_SOON]
        options = ["--network", "shop", "-p", "8080:80", "busybox"]
        done = await h1.run(*create, *options, "sh", "-c", "echo ready; exec httpd -f -p 80")
        assert "converged" in done.stdout, done
        assert "2/2" in (await h1.run("docker", "service", "ls")).stdout
        assert (await h1.run("docker", "service", "ps", "web")).stdout.count("Running") == 4
        for words in (
            ["version"],
            ["info"],
            ["node", "inspect", "h2"],
            ["node", "ps", "h2"],
            ["service", "inspect", "--pretty", "web"],
            ["network", "inspect", "shop"],
            ["network", "ls"],
            ["image", "ls"],
            ["ps"],
        ):
            await h1.run("docker", *words)
        listed = (await h1.run("docker", "ps", "--format", "{{.Names}}")).stdout.split()
        assert len(listed) == 1
        assert listed[0].startswith("web.")
        logs = partial(h1.run, "docker", "service", "logs", "web")
        await eventually(logs, until=lambda done: done.stdout.count("| ready") == 2)
        assert "ready" in (await h1.run("docker", "logs", listed[0])).stdout
        await h1.run("docker", "service", "scale", "web=3")
        assert len(await s.running("web")) == 3
        await h1.run("docker", "service", "update", "--env-add", "X=1", *QUICK_UPDATE, "web")
        spec = json.loads((await h1.run("docker", "service", "inspect", "web")).stdout)[0]
        assert spec["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"] == ["X=1"]
        await h1.run("docker", "node", "update", "--availability", "drain", "h2")
        await eventually(lambda: s.hosts_of("web"), until=lambda on: on == ["h1"] * 3)
        await h1.run("docker", "service", "rm", "web")
        await eventually(lambda: s.tasks("web"), until=lambda tasks: not tasks)
        await h1.run("docker", "network", "rm", "shop")
        past = ("docker", "events", "--since", "1h", "--until", "0s", "--filter", "scope=swarm")
        wanted = {"network create", "service create", "service update", "service remove"}
        await eventually(  # the client's "0s" is the beginning of this second
            partial(h1.run, *past, "--format", "{{.Type}} {{.Action}}"),
            until=lambda told: wanted <= {*told.stdout.splitlines()},
        )


async def test_scale_update_and_roll_back() -> None:
    async with shared_swarm(workers=1) as s:
        h1 = s.first
        await s.create("web", "--replicas", "2", *QUICK_UPDATE, "--env", "COLOUR=red")
        await h1.run("swarmlet", "service", "scale", "web=4")
        before = {task["ID"] for task in await s.running("web")}
        assert len(before) == 4
        await h1.run("swarmlet", "service", "update", "--env-add", "COLOUR=blue", "web")
        after = await s.running("web")
        assert len(after) == 4
        assert before.isdisjoint(task["ID"] for task in after)
        assert all(t["Spec"]["ContainerSpec"]["Env"] == ["COLOUR=blue"] for t in after)
        await h1.run("swarmlet", "service", "rollback", "web")
        back = await s.running("web")
        assert [t["Spec"]["ContainerSpec"]["Env"] for t in back] == [["COLOUR=red"]] * 4


async def test_a_failed_update_goes_back_at_once_and_costs_no_request() -> None:
    async with shared_swarm(workers=1) as s:
        options = ["--update-order", "start-first", "--update-failure-action", "rollback"]
        options += ["--restart-delay", "10m", "--publish", "8080:80", *QUICK_UPDATE]
        await s.create("web", *options)
        before = await s.running("web")
        for host in s.hosts:
            await s.ask_until(host, {before[0]["ID"][:12]})
        client = Client(s.lab.dialer(), s.hosts, 8080)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.run)
            update = ["service", "update", "--args", "false", "web"]
            await s.first.run("swarmlet", *update, check=False)
            # The command watches for a second, and a busy node may tell of the end later.
            show = ["service", "inspect", "--format", "{{.UpdateStatus.State}}", "web"]
            await eventually(
                lambda: s.first.run("swarmlet", *show),
                until=lambda done: done.stdout == "rollback_completed\n",
            )
            enough = client.answered + 20

            async def answered() -> int:
                return client.answered

            await eventually(answered, until=lambda now: now > enough)
            nursery.cancel_scope.cancel()
        assert not client.failures
        assert [t["ID"] for t in await s.running("web")] == [t["ID"] for t in before]


async def test_a_global_service_follows_the_nodes() -> None:
    async with swarm(1, 2) as s:
        await s.create("agent", "--mode", "global", command=("sleep", "1000"))
        assert await s.hosts_of("agent") == ["h1", "h2", "h3"]
        await s.first.run("swarmlet", "node", "update", "--availability", "drain", "h2")
        await eventually(lambda: s.hosts_of("agent"), until=lambda on: on == ["h1", "h3"])
        await s.first.run("swarmlet", "node", "update", "--availability", "active", "h2")
        await s.wait_running("agent", 3)


async def test_a_manager_reaches_the_container_of_any_task_by_its_short_name() -> None:
    async with shared_swarm(workers=1) as s:
        h1 = s.first
        await s.create("web", "--replicas", "2")
        assert await s.hosts_of("web") == ["h1", "h2"]
        for task in await s.running("web"):
            name, host_name = f"web.{task['Slot']}", task["ID"][:12]
            for client in ("swarmlet", "docker"):
                assert (await h1.run(client, "exec", name, "hostname")).stdout.strip() == host_name
                page = await h1.run(client, "cp", f"{name}:/tmp/index.html", "-")
                assert host_name in page.stdout
            assert "httpd" in (await h1.run("swarmlet", "top", name)).stdout
            await h1.run("swarmlet", "logs", name)
        refused = await h1.run("swarmlet", "exec", "web", "hostname", check=False)
        assert "name one, as web.1, web.2" in refused.stderr
        await h1.run("swarmlet", "service", "scale", "web=1")
        (task,) = await s.running("web")
        done = await h1.run("swarmlet", "exec", "web", "hostname")
        assert done.stdout.strip() == task["ID"][:12]
        (worker,) = [host for host in s.hosts if host.name in await s.hosts_of("web")]
        done = await worker.run("swarmlet", "exec", f"web.{task['Slot']}", "hostname")
        assert done.stdout.strip() == task["ID"][:12]
        await s.create("every", "--mode", "global", command=("sh", "-c", "echo I am; sleep 1000"))
        assert "PID" in (await h1.run("swarmlet", "top", "every.h2")).stdout
        await s.create("shown", "--publish", "8080:80")
        for name in ("every.h2", "shown"):  # on no network, their names have addresses all the same
            own = 'a=$(hostname -i) && ip -o address | grep -F " $a/"'
            assert "eth0" in (await h1.run("swarmlet", "exec", name, "sh", "-c", own)).stdout
        await eventually(
            lambda: h1.run("swarmlet", "logs", "every"),
            until=lambda done: done.stdout.count("| I am") == 2,
        )


async def test_a_task_that_fits_nowhere_says_why_and_free_ports_let_two_fit() -> None:
    async with shared_swarm(workers=1) as s:
        constraint = ["--constraint", "node.hostname==nowhere"]
        words = ["swarmlet", "service", "create", "-d", "--name", "lost", *constraint]
        await s.first.run(*words, "busybox", "sleep", "1000")
        shown = await eventually(
            lambda: s.first.run("swarmlet", "service", "ps", "--no-trunc", "lost"),
            until=lambda done: "no suitable node" in done.stdout,
        )
        assert "constraint node.hostname==nowhere on 2 nodes" in shown.stdout

        # Tasks with a port of their host fit side by side, if none is named.
        ports = ("--publish", "mode=host,target=80", "--constraint", "node.hostname==h1")
        await s.create("web", "--replicas", "2", *ports)
        of_tasks = (await s.first.run("docker", "service", "ps", "web")).stdout
        of_containers = (await s.first.run("docker", "ps")).stdout
        given = set()
        for task in await s.running("web"):
            (port,) = (one["PublishedPort"] for one in task["Status"]["PortStatus"]["Ports"])
            assert f"*:{port}->80/tcp" in of_tasks
            assert f"0.0.0.0:{port}->80/tcp" in of_containers
            await s.ask_until(s.first, {task["ID"][:12]}, port)
            form = "{{json .Config.ExposedPorts}} {{json .HostConfig.PortBindings}}"
            shown = await s.first.run("docker", "container", "inspect", "-f", form, task["ID"][:12])
            exposed, bindings = map(json.loads, shown.stdout.split())
            assert exposed == {"80/tcp": {}}
            assert bindings == {"80/tcp": [{"HostIp": "", "HostPort": str(port)}]}
            given.add(port)
        assert len(given) == 2


async def test_that_a_task_failed_is_seen_from_every_node_and_what_it_said_by_managers() -> None:
    async with swarm(2, 1) as s:
        command = ["sh", "-c", "echo one; echo the disk is on fire >&2; exit 3"]
        words = ["swarmlet", "service", "create", "-d", "--name", "bad", "--restart-condition"]
        await s.first.run(*words, "none", "--constraint", "node.role==worker", "busybox", *command)
        for host in s.hosts:
            shown = await eventually(
                partial(host.run, "swarmlet", "service", "ps", "--no-trunc", "bad"),
                until=lambda done: "Failed" in done.stdout,
            )
            assert "non-zero exit (3)" in shown.stdout
            said = await host.run("swarmlet", "service", "logs", "bad", check=False)
            is_manager = host in s.hosts[:2]
            assert ("the disk is on fire" in said.stdout + said.stderr) is is_manager, said


async def test_the_name_of_a_service_wins_over_the_beginning_of_an_id() -> None:
    async with swarm(1, 0) as s:

        async def out(*words):
            return (await s.first.run("swarmlet", *words)).stdout.strip()

        program = "busybox", "sh", "-c", "echo $WHO; exec sleep 999"
        id_ = await out("run", "-d", "-e", "WHO=container", *program)
        name = id_[:3]
        assert await out("exec", name, "sh", "-c", "echo $WHO") == "container"
        await out("service", "create", "--name", name, "-e", "WHO=service", *program)
        assert await out("exec", name, "sh", "-c", "echo $WHO") == "service"
        assert (await out("logs", name)).endswith("service")
        assert await out("inspect", "-f", "{{.Spec.Name}}", name) == name
        assert await out("exec", id_[:12], "sh", "-c", "echo $WHO") == "container"


async def test_a_command_that_the_image_lacks_is_named() -> None:
    async with shared_swarm() as s:
        words = ["swarmlet", "service", "create", "-d", "--no-resolve-image", "--name", "bad"]
        await s.first.run(*words, "busybox", "/bin/nothere")
        await eventually(
            lambda: s.first.run("swarmlet", "service", "ps", "--no-trunc", "bad"),
            until=lambda done: 'command "/bin/nothere" not found in the image' in done.stdout,
        )
        await s.create("shut", "-d", "--no-resolve-image", command=["/etc/passwd"])

        async def codes(service: str) -> set[int]:
            failed = (
                t["Status"] for t in await s.tasks(service) if t["Status"]["State"] == "failed"
            )
            return {status["ContainerStatus"]["ExitCode"] for status in failed}

        assert await eventually(lambda: codes("bad")) == {127}
        assert await eventually(lambda: codes("shut")) == {126}


async def test_a_task_over_its_memory_limit_is_named_as_such() -> None:
    async with shared_swarm() as s:
        # busybox's dd keeps one block in memory: 64 MB of it do not fit into 16.
        command = ["dd", "if=/dev/zero", "of=/dev/null", "bs=64M", "count=1"]
        words = ["swarmlet", "service", "create", "-d", "--name", "fat", "--limit-memory", "16m"]
        await s.first.run(*words, "--restart-condition", "none", "busybox", *command)
        shown = await eventually(
            lambda: s.first.run("swarmlet", "service", "ps", "--no-trunc", "fat"),
            until=lambda done: "Failed" in done.stdout,
        )
        assert "OOM" in shown.stdout
        assert "--limit-memory" in shown.stdout


async def test_a_tasks_container_has_the_events_of_any_other() -> None:
    async with swarm(1, 0) as s:
        check = ("--health-cmd", "true", "--health-interval", "200ms")
        await s.create("web", *check, "--limit-memory", "16m", command=("sleep", "1000"))
        container = (await s.first.run("docker", "ps", "-q")).stdout.strip()
        past = ("docker", "events", "--since", "1h", "--until", "0s", "-f", "type=container")

        async def events() -> list[str]:
            done = await s.first.run(*past, "--format", "{{.Action}}|{{.Actor.Attributes.signal}}")
            lines = done.stdout.replace("<no value>", "").splitlines()
            return [line.removesuffix("|") for line in lines if not line.startswith("exec_")]

        fat = ("dd", "if=/dev/zero", "of=/dev/null", "bs=64M", "count=1")
        await s.first.run("docker", "exec", container, *fat, check=False)
        await eventually(events, until=lambda said: "oom" in said)
        state = "{{.State.Running}} {{.State.OOMKilled}}"
        assert (
            await s.first.run("docker", "inspect", "-f", state, container)
        ).stdout == "true true\n"
        await s.first.run("swarmlet", "service", "rm", "web")
        said = await eventually(events, until=lambda said: "destroy" in said)
        # As a first process, sleep does not end at SIGTERM.
        ends = ["kill|15", "kill|9", "die", "stop", "destroy"]
        assert said == ["create", "start", "health_status: healthy", "oom", *ends]


async def test_a_crashing_task_is_started_again_and_writes_nothing_to_the_log() -> None:
    async with swarm(1, 0) as s:
        words = ["swarmlet", "service", "create", "-d", "--name", "crash", "--restart-delay", "1s"]
        # It ends when it is told to: after too many ends the managers make another task.
        script = "echo again; until [ -e /told/end ]; do sleep 0.1; done; rm /told/end; exit 1"
        words += ["--mount", "source=told,target=/told"]
        await s.first.run(*words, "busybox", "sh", "-c", script)
        await s.wait_running("crash", 1)
        index = json.loads((await s.first.api("GET", "/services/crash")).body)["Version"]["Index"]

        async def tasks() -> list[dict[str, Any]]:
            """Without the rows of their earlier containers."""
            return [row for row in await s.tasks("crash") if "ContainerOf" not in row]

        (task,) = await tasks()
        end = s.first.state_dir / "volumes/told/_data/end"
        for _ in range(2):
            end.touch()
            await eventually(lambda: not end.exists())
        await eventually(lambda: s.tasks("crash"), until=lambda rows: len(rows) >= 3)
        (again,) = await tasks()  # the same task, and the same object in the store
        assert again["ID"] == task["ID"]
        assert again["Version"] == task["Version"]
        now = json.loads((await s.first.api("GET", "/services/crash")).body)["Version"]["Index"]
        assert now == index


async def test_a_task_serves_once_it_is_healthy_and_is_replaced_when_it_is_not() -> None:
    async with swarm(1, 0) as s:
        h1 = s.first
        serve = "mkdir /www; hostname > /www/index.html; exec httpd -f -p 80 -h /www"
        check = ("--health-cmd", "test -e /www/good", "--health-interval", "500ms")
        create = ["swarmlet", "service", "create", "--detach", "--name", "web", *STOPS_SOON]
        options = ["--health-retries", "2", "--health-start-period", "1m", "--publish", "8080:80"]
        start = ["--health-start-interval", "300ms", "--restart-delay", "0s"]
        await h1.run(*create, *check, *options, *start, "busybox", "sh", "-c", serve)

        async def status() -> str:
            listed = await h1.run("docker", "ps", "--format", "{{.ID}} {{.Status}}")
            return listed.stdout.strip()

        said = await eventually(status, until=lambda text: "(health: starting)" in text)
        container = said.split()[0]
        # It runs, but nobody is sent to it, and it does not count.
        assert "0/1" in (await h1.run("swarmlet", "service", "ls")).stdout
        url = f"http://{h1.address}:8080/"
        assert (await s.lab.client("curl", "--max-time", "2", url, check=False)).code != 0
        good = partial(h1.run, "docker", "exec", container, "touch", "/www/good")
        await eventually(good)  # once the folder is there
        await eventually(status, until=lambda text: "(healthy)" in text)
        checks = ("docker", "inspect", "--format", "{{json .State.Health.Log}}", container)
        assert json.loads((await h1.run(*checks)).stdout)[-1]["ExitCode"] == 0
        await s.wait_running("web", 1)
        await eventually(
            lambda: h1.run("swarmlet", "service", "ls"), until=lambda done: "1/1" in done.stdout
        )
        await eventually(partial(s.ask, h1))
        (task,) = await s.running("web")
        await h1.run("docker", "exec", container, "rm", "/www/good")
        # A new container of the same task, for nothing is wrong with this node.
        await eventually(status, until=lambda text: "(health: starting)" in text)
        count = ("docker", "inspect", "--format", "{{.RestartCount}}", container)
        assert (await h1.run(*count)).stdout.strip() == "1"
        assert "container unhealthy" in h1.log.read_text()
        await eventually(good)
        await eventually(status, until=lambda text: "(healthy)" in text)
        assert [t["ID"] for t in await s.wait_running("web", 1)] == [task["ID"]]


async def test_no_node_throws_away_an_image_that_a_service_needs() -> None:
    async with swarm(1, 1) as s:
        await s.create("web", "--replicas", "2", command=("sleep", "1000"))
        only = ("--replicas", "1", "--constraint-add", "node.hostname==h1")
        await s.first.run("swarmlet", "service", "update", *only, "web")
        # The other one has the image for the day on which this one is lost.
        await s.hosts[1].run("swarmlet", "image", "prune", "--all", "--force")
        assert (await s.hosts[1].run("swarmlet", "image", "ls", "-q")).stdout
        await s.first.run("swarmlet", "service", "rm", "web")

        async def prune() -> str:
            await s.hosts[1].run("swarmlet", "image", "prune", "--all", "--force")
            return (await s.hosts[1].run("swarmlet", "image", "ls", "-q")).stdout

        await eventually(prune, until=lambda left: not left)


async def test_the_swarms_log_driver_is_for_new_tasks_of_services_without_one() -> None:
    async with swarm(1, 0) as s:
        h1 = s.first
        curl = ("curl", "-sS", "--unix-socket", str(h1.run_dir / "swarmlet.sock"))

        async def set_default(driver: object) -> str:
            version = json.loads((await h1.run(*curl, "http://d/swarm")).stdout)["Version"]["Index"]
            body = json.dumps({"TaskDefaults": {"LogDriver": driver}})
            words = ("-H", "Content-Type: application/json", "-d", body)
            return (await h1.run(*curl, *words, f"http://d/swarm/update?version={version}")).stdout

        async def driver_of(name: str) -> tuple[str, str]:
            (shown,) = json.loads((await h1.run("swarmlet", "container", "inspect", name)).stdout)
            return shown["Id"], shown["HostConfig"]["LogConfig"]["Type"]

        await s.create("old")
        old = await driver_of("old.1")
        assert "TaskDefaults.LogDriver" in await set_default({"Name": "splunk"})
        assert "'size' is not known" in await set_default({"Options": {"size": "1m"}})
        assert await set_default({"Name": "local", "Options": {"max-size": "7m"}}) == ""
        await h1.run("swarmlet", "update", "--task-history-limit", "3")  # leaves it as it is
        await s.create("new")
        await s.create("own", "--log-driver", "none")
        assert [(await driver_of(f"{name}.1"))[1] for name in ("new", "own")] == ["local", "none"]
        assert await driver_of("old.1") == old == (old[0], "json-file")
        assert '"7m"' in (await h1.run(*curl, "http://d/swarm")).stdout
        assert '"7m"' not in (await h1.run(*curl, "http://d/info")).stdout, "all may read that"

        await set_default(None)
        await s.create("last")
        assert (await driver_of("last.1"))[1] == "json-file"


async def test_a_service_grows_by_what_its_tasks_use_on_other_nodes() -> None:
    async with shared_swarm(workers=1) as s:
        scaled = ("--autoscale-max", "3", "--autoscale-memory", "1m")
        fill = ("sh", "-c", "head -c 8000000 /dev/zero > /dev/shm/a; exec sleep 1000")
        await s.create("full", *scaled, "--constraint", "node.role==worker", command=fill)
        service = ("swarmlet", "service")
        await s.first.run(*service, "update", "-d", "--label-add", "a=b", "full")
        await s.create("empty", *scaled[:3], "100m", "--autoscale-min", "2")
        assert len(await s.running("empty")) == 2
        await s.wait_running("full", 3)
        assert len(await s.running("empty")) == 2

        await s.first.run(*service, "rollback", "-d", "full")
        shown = await s.first.run(
            *service, "inspect", "-f", "{{.Spec.Mode.Replicated.Replicas}}", "full"
        )
        assert shown.stdout == "3\n", "the load has not gone back with it"
        for asked, got in ((0, 2), (9, 3)):
            done = await s.first.run(*service, "scale", "-d", f"empty={asked}")
            assert f"scaled to {got}" in done.stdout
            assert "--autoscale-max 0" in done.stdout + done.stderr


async def test_dockers_client_waits_for_all_nodes_in_the_update_of_a_global_service():
    async with swarm(2, 1) as s:
        h1, h2, _ = s.hosts
        times = [
            f"--{kind}-{what}"
            for kind in ("update", "rollback")
            for what in ("monitor=300ms", "delay=1s")
        ]
        await s.create(
            "web", "--mode=global", "--stop-signal=KILL", *times, command=("sleep", "1000")
        )
        await h1.run("docker", "node", "update", "--availability=pause", "h3")  # keeps its task
        for words, changed in ((("update", "--env-add=A=b"), 2), (("rollback",), 0)):
            done = await h2.run("docker", "service", *words, "web")
            envs = [task["Spec"]["ContainerSpec"].get("Env") for task in await s.running("web")]
            assert (len(envs), envs.count(["A=b"])) == (3, changed)
            assert "Detected task failure" not in done.stdout
        await h1.run("docker", "node", "update", "--availability=drain", "h3")
        await s.wait_running("web", 2)
        done = await h1.run("docker", "service", "update", "--label-add=a=b", "web", within=30)
        assert "2 out of 2 tasks" in done.stdout
