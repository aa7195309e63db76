"""What goes wrong in the field: hosts that die, daemons that restart, managers that are away."""

from __future__ import annotations

import json
import signal
from contextlib import AsyncExitStack, closing
from functools import partial
from typing import Any

import pytest
import trio

from overlay.balancing import LOCAL_WEIGHT, REMOTE_WEIGHT
from swarmlet.daemon.config import Membership
from tests.e2e.cluster import WAITS_FOR_NODE, Swarm, swarm
from tests.lab import Host, eventually
from tests.seeds import in_turns

pytestmark = pytest.mark.level5


async def test_a_killed_hosts_tasks_run_on_the_others_and_their_clients_are_reset() -> None:
    async with swarm(1, 2) as s:
        await s.create("web", "--replicas", "3", "--publish", "8080:80")
        assert await s.hosts_of("web") == ["h1", "h2", "h3"]
        await s.ask_until(s.first, {task["ID"][:12] for task in await s.running("web")})
        async with AsyncExitStack() as stack:
            dialer = stack.enter_context(closing(s.lab.dialer()))
            one_round = [
                await stack.enter_async_context(await dialer.connect(s.first.address, 8080))
                for _ in range(LOCAL_WEIGHT + 2 * REMOTE_WEIGHT)
            ]
            await s.hosts[2].kill()
            await eventually(
                lambda: s.hosts_of("web"),
                until=lambda on: len(on) == 3 and "h3" not in on,
            )
            assert sum([await _is_reset(one) for one in one_round]) == 1
        nodes = await s.nodes()
        assert nodes["h3"]["Status"]["State"] == "down"
        names = {task["ID"][:12] for task in await s.running("web")}
        await s.ask_until(s.hosts[1], names)


async def _is_reset(connection: trio.SocketStream) -> bool:
    try:
        with trio.fail_after(60):
            await connection.send_all(b"GET / HTTP/1.0\r\n\r\n")
            await connection.receive_some()
    except trio.BrokenResourceError:
        return True
    return False


async def test_a_host_that_is_cut_off_and_back_has_restarted_nothing() -> None:
    """Containers go on, and nobody replaces them: for a blink, and as long as was asked for."""
    async with swarm(1, 2) as s:
        h3 = s.hosts[2]
        # The leader then tries for 7.5 s to reach a node, not for 2: a blink may take its time.
        await s.first.run("swarmlet", "update", "--gossip-preset", "wan")
        await s.create("web", "--replicas", "3", command=("sleep", "1000"))
        wait = (*WAITS_FOR_NODE, "--constraint", "node.hostname==h3")
        await s.create("line", *wait, command=("sleep", "1000"))
        before = await _lives(s, "web", "line")
        await h3.cut()
        await trio.sleep(1)  # its session lives on
        await h3.heal()
        await eventually(s.nodes, until=lambda nodes: _is_ready(nodes["h3"]))
        assert await _lives(s, "web", "line") == before
        await h3.cut()
        await eventually(
            s.nodes, until=lambda nodes: nodes["h3"]["Status"]["State"] == "down", within=60
        )
        await h3.heal()
        await eventually(s.nodes, until=lambda nodes: _is_ready(nodes["h3"]))
        await s.wait_running("web", 3)
        await s.wait_running("line", 1)
        assert await _lives(s, "line") == {"line": before["line"]}


@pytest.mark.parametrize("loses", in_turns("unplugged", ["carrier", "address"], 1))
async def test_a_manager_without_its_cable_takes_no_tasks_from_the_others(loses):
    async with swarm(1, 2) as s:
        h1 = s.first
        await s.create("web", "--replicas", "3", command=("sleep", "1000"))
        before = await _lives(s, "web")
        await (h1.cut() if loses == "carrier" else h1.run("ip", "address", "flush", "dev", "eth0"))
        await eventually(h1.log.read_text, until=lambda log: log.count("own link is down") == 2)
        await trio.sleep(4)  # by now they would be down
        await (h1.heal() if loses == "carrier" else h1.renumber(h1.address))
        await s.wait_nodes_ready()
        await s.wait_running("web", 3)
        assert await _lives(s, "web") == before
        assert "node down" not in h1.log.read_text()


@pytest.mark.parametrize(("managers", "workers"), in_turns("renumber", [(1, 1), (3, 0)], 1))
async def test_hosts_that_get_other_addresses_are_the_same_nodes(
    managers: int, workers: int
) -> None:
    """One after the other, the managers too: no task is replaced, and ports answer."""
    options = ("--listen", "0.0.0.0:7947", "--advertise", "eth0")
    async with swarm(managers, workers, options=options) as s:
        replicas = "--replicas", str(len(s.hosts))
        await s.create("web", *replicas, *WAITS_FOR_NODE, "--publish", "8080:80")
        before = await _lives(s, "web")
        names = {task["ID"][:12] for task in await s.running("web")}
        for host in s.hosts:
            new = host.address.rsplit(".", 1)[0] + f".{100 + host.number}"
            await host.renumber(new)

            async def is_known(host: Host = host, new: str = new) -> bool:
                node = (await s.nodes(on=host))[host.name]
                return _is_ready(node) and node["Status"]["Addr"] == new

            await eventually(is_known, within=60)
        for host in s.hosts:
            await s.ask_until(host, names)
        await s.wait_running("web", len(s.hosts))
        assert await _lives(s, "web") == before


@pytest.mark.costly
async def test_hosts_that_all_got_other_addresses_while_off_find_each_other() -> None:
    """A site's power cut, and another router: another subnet, and nobody where the disks say."""
    options = ("--listen", "0.0.0.0:7947", "--advertise", "")
    async with swarm(3, 0, options=options) as s:
        await s.create("web", "--replicas", "3", *WAITS_FOR_NODE, "--publish", "8080:80")
        names = {task["ID"][:12] for task in await s.running("web")}
        for host in s.hosts:
            await host.kill()
        for host in s.hosts:
            host.address = f"192.168.77.{host.number}"
            await host.boot()
            await host.start_daemon(*options)
        for host in s.hosts:
            await host.wait_ready()

        async def addresses() -> dict[str, str]:
            nodes = await s.nodes()
            return {n: row["Status"]["Addr"] for n, row in nodes.items() if _is_ready(row)}

        wanted = {host.name: host.address for host in s.hosts}
        await eventually(addresses, until=lambda found: found == wanted, within=90)
        assert {task["ID"][:12] for task in await s.wait_running("web", 3)} == names


async def test_a_daemon_that_is_told_to_listen_elsewhere_does_so_after_it_joined() -> None:
    async with swarm(1, 1, image=False) as s:
        for host in s.hosts:

            async def is_at_new_port(host: Host = host) -> bool:
                """On each node."""
                found = [
                    json.loads((await h.api("GET", "/swarmlet/members")).body) for h in s.hosts
                ]
                shown = {m["Addr"] for members in found for m in members if m["Name"] == host.name}
                return shown == {f"{host.address}:7950"}

            # An address that the host lacks is refused, and the last one stays.
            for options in (
                ("--listen", "0.0.0.0:7950"),
                ("--listen", "0.0.0.0:7951", "--advertise", "192.0.2.1"),
            ):
                await host.stop_daemon()
                await host.start_daemon(*options)
                await host.wait_ready()
                await eventually(is_at_new_port)
                await eventually(s.nodes, until=lambda nodes: all(map(_is_ready, nodes.values())))
            assert "192.0.2.1 is not an address of this host" in host.log.read_text()


async def test_containers_survive_their_daemon_and_are_adopted() -> None:
    async with swarm(1, 1) as s:
        h2 = s.hosts[1]
        on_h2 = ["--constraint", "node.hostname==h2"]
        await s.create("web", *on_h2, "--publish", "8080:80")
        (task,) = await s.running("web")
        await s.ask_until(s.first, {task["ID"][:12]})
        pids = h2.main_pids()  # the server has another process for each request
        assert pids
        for number in (signal.SIGKILL, signal.SIGTERM, signal.SIGINT):
            await h2.stop_daemon(number)
            if number == signal.SIGINT:  # and it finds its journal damaged
                (h2.state_dir / "agent.db").write_bytes(b"rot" * 4096)
            assert h2.main_pids() == pids
            assert await s.ask(s.first) == task["ID"][:12], "it serves without its daemon"
            await h2.start_daemon()
            await h2.wait_ready()
            await eventually(s.nodes, until=lambda nodes: _is_ready(nodes["h2"]))
            await eventually(
                lambda: s.running("web"),
                until=lambda tasks: [_identity(t) for t in tasks] == [_identity(task)],
            )
            assert h2.main_pids() == pids
        assert (h2.state_dir / "agent.db.damaged").exists()
        await trio.sleep(2)  # it was told of its task late: the answer must come after that
        await eventually(lambda: s.ask(s.first), until=lambda who: who == task["ID"][:12])
        await s.first.run("swarmlet", "service", "rm", "web")
        await eventually(h2.container_pids, until=lambda left: not left)


async def test_a_worker_that_boots_with_no_manager_in_reach_runs_its_work_again() -> None:
    async with swarm(1, 2) as s:
        h1, h2, h3 = s.hosts
        await h1.run("swarmlet", "network", "create", "-d", "overlay", "shop")
        on_workers = ["--constraint", "node.role==worker", "--network", "shop"]
        request = "printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 web 80 | tail -n 1"
        ask = f"while :; do {request}; sleep 1; done"
        await s.create("ask", "--mode", "global", *on_workers, command=("sh", "-c", ask))
        # The last one: that its tasks became ready is on no worker's disk yet.
        await s.create("web", "--replicas", "2", "--publish", "8080:80", *on_workers)
        before = {task["ID"]: _addresses(task) for task in await s.running("web")}
        await h1.kill()
        await h2.kill()
        await h3.kill()
        for host in (h2, h3):
            await host.boot()
            await host.start_daemon()
            await host.wait_ready()
        for host in (h2, h3):
            await eventually(host.main_pids, until=lambda pids: len(pids) == 2, within=60)
        # With their addresses and names: each host's task finds the other's by the service's name.
        names = {id_[:12] for id_ in before}
        for host in (h2, h3):
            await eventually(
                partial(_said, host, "ask"),
                until=lambda text: all(name in text for name in names),
                within=60,
            )
        for host in (h2, h3):
            await s.ask_until(host, names)
        listed = [await host.run("swarmlet", "ps", "--format", "{{.Names}}") for host in (h2, h3)]
        assert {n.split(".")[2] for done in listed for n in done.stdout.split()} >= before.keys()
        # And when the manager is back, nothing is started again.
        containers = [await _containers(host) for host in (h2, h3)]
        await h1.boot()
        await h1.start_daemon()
        await h1.wait_ready()
        await s.wait_nodes_ready()  # until then the leader lists what it knew last
        await _lives(s, "web", "ask")
        assert {task["ID"]: _addresses(task) for task in await s.running("web")} == before
        assert [await _containers(host) for host in (h2, h3)] == containers


async def test_the_leader_dies_and_another_manager_goes_on() -> None:
    async with swarm(3, 1) as s:
        h1, h2, _, _ = s.hosts
        await eventually(
            lambda: h2.run("swarmlet", "node", "ls"),
            until=lambda done: done.stdout.count("Reachable") == 2,
        )
        # Let the third vote: a cluster of three managers survives one.
        await s.create("web", "--replicas", "4", command=("sleep", "1000"))
        await h1.kill()
        done = await eventually(
            lambda: h2.run(
                "swarmlet", "service", "create", "-d", "--name", "late", "busybox", "sleep", "1000"
            ),
            until=lambda done: done.code == 0,
        )
        assert done.stdout
        await s.wait_running("late", 1, on=h2)
        # What ran on h1 counts as running until it is known to be down.
        await eventually(
            lambda: s.hosts_of("web", on=h2),
            until=lambda on: len(on) == 4 and "h1" not in on,
        )


async def test_what_a_follower_is_asked_for_while_the_leader_dies_is_done_once() -> None:
    """By the plain API, as the docker client does it: without a request id of its own."""
    async with swarm(3, 0) as s:
        h1, h2, _ = s.hosts
        # By its digest, since the next leader has no image of that name; and nobody is to run it.
        image = "busybox@sha256:" + 64 * "0"
        spec = {
            "TaskTemplate": {"ContainerSpec": {"Image": image, "Command": ["true"]}},
            "Mode": {"Replicated": {"Replicas": 0}},
        }
        answers = []

        async def create(name: str) -> None:
            body = json.dumps({**spec, "Name": name}).encode()
            answers.append(await h2.api("POST", "/services/create", body))

        async with trio.open_nursery() as nursery:
            for number in range(40):
                nursery.start_soon(create, f"s{number}")
                await trio.sleep(0.02)
                if number == 20:
                    await h1.kill()
        assert [answer.body for answer in answers if answer.status != 201] == []
        services = json.loads((await h2.api("GET", "/services")).body)
        assert sorted(service["Spec"]["Name"] for service in services) == sorted(
            f"s{number}" for number in range(40)
        )
        assert {json.loads(a.body)["ID"] for a in answers} == {one["ID"] for one in services}


async def test_a_follower_and_a_worker_answer_what_they_may() -> None:
    async with swarm(2, 1) as s:
        _, h2, h3 = s.hosts
        await s.create("web", "--mode", "global", command=("sleep", "1000"), on=h2)
        assert "h3" in await s.hosts_of("web", on=h2)
        shown = await h3.run("swarmlet", "service", "ls")
        assert "web" in shown.stdout
        refused = await h3.run("swarmlet", "service", "rm", "web", check=False)
        assert refused.code == 1
        assert "not a" in refused.stderr
        assert "manager" in refused.stderr
        assert await s.running("web")


async def test_a_running_task_names_its_container_before_a_new_leader_has_heard_of_it():
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        await s.create("web", "--constraint", "node.hostname==h2")
        (before,) = await s.running("web")
        await h2.stop_daemon()
        await h1.stop_daemon()
        await h1.start_daemon()
        await h1.wait_ready()
        (task,) = await eventually(lambda: s.running("web"))
        status = task["Status"]["ContainerStatus"]
        assert status["PID"] == 0
        await h2.start_daemon()
        await h2.wait_ready()
        shown = await h2.run("docker", "inspect", "-f", "{{.Id}}", status["ContainerID"])
        assert shown.stdout.strip() == before["Status"]["ContainerStatus"]["ContainerID"]


@pytest.mark.costly
async def test_a_whole_cluster_that_loses_its_power_comes_back() -> None:
    async with swarm(3, 0) as s:
        await s.first.run("swarmlet", "network", "create", "-d", "overlay", "shop")
        await s.create("web", "--replicas", "3", "--network", "shop", "--publish", "8080:80")
        before = {task["ID"]: _addresses(task) for task in await s.running("web")}
        async with trio.open_nursery() as nursery:
            for host in s.hosts:
                nursery.start_soon(host.kill)
        for host in s.hosts:
            await host.boot()  # all of them first: two managers would give up a third that is off
        for host in s.hosts:
            await host.start_daemon()
        for host in s.hosts:
            await host.wait_ready()
        # First the tasks themselves: until a node has reported, the leader lists what it knew last.
        for host in s.hosts:
            await s.ask_until(host, {id_[:12] for id_ in before})
        assert {task["ID"]: _addresses(task) for task in await s.wait_running("web", 3)} == before


async def test_a_fifth_of_all_packets_lost_is_no_reason_to_give_up_a_node() -> None:
    async with swarm(1, 2) as s:
        await s.create("web", "--replicas", "3", command=("sleep", "1000"))
        before = {task["ID"]: _pid(task) for task in await s.running("web")}
        await s.lab.lose(20)
        for _ in range(20):
            await trio.sleep(1)
            nodes = await s.nodes()
            assert all(node["Status"]["State"] != "down" for node in nodes.values())
        await s.lab.mend()
        await eventually(s.nodes, until=lambda nodes: all(map(_is_ready, nodes.values())))
        await s.wait_running("web", 3)
        assert {task["ID"]: _pid(task) for task in await s.running("web")} == before


async def test_the_kernel_is_healed_when_somebody_takes_a_piece_away() -> None:
    async with swarm(1, 1) as s:
        await s.create("web", "--publish", "8080:80", "--replicas", "2")
        names = {task["ID"][:12] for task in await s.running("web")}
        await s.ask_until(s.first, names)
        await s.first.run("nft", "flush", "ruleset")
        await s.ask_until(s.first, names, within=90)  # the kernel is looked at every 30 s


async def wait_only_manager(host: Host) -> None:
    """Until *host* leads and no other is a manager, not even one that it has yet to hear from."""
    words = ("swarmlet", "node", "ls", "--format", "{{if .ManagerStatus}}{{.Hostname}}{{end}}")
    look = partial(host.run, *words, check=False)
    await eventually(look, until=lambda done: done.stdout.split() == [host.name])


async def test_a_manager_is_demoted_a_worker_promoted_and_a_node_removed() -> None:
    async with swarm(1, 2) as s:
        h1, h2, h3 = s.hosts
        for host in (h2, h3):
            await h1.run("swarmlet", "node", "promote", host.name)
        await eventually(
            lambda: h1.run("swarmlet", "node", "ls"),
            until=lambda done: done.stdout.count("Reachable") == 2,
        )
        refused = await h1.run("swarmlet", "node", "rm", "h3", check=False)
        assert "demote it first" in refused.stderr
        assert (await h1.api("DELETE", "/nodes/h3")).status == 400  # as Docker's: no use to retry
        await h1.run("swarmlet", "node", "demote", "h3")
        # Of two managers one votes. The leader: so the other votes before it goes.
        await h1.run("swarmlet", "node", "demote", "h1")
        await wait_only_manager(h2)
        managers = [
            name for name, node in (await s.nodes(on=h2)).items() if "ManagerStatus" in node
        ]
        assert managers == ["h2"]
        await eventually(
            lambda: h1.run("swarmlet", "node", "update", "--label-add", "a=b", "h1", check=False),
            until=lambda done: "manager" in done.stderr,
        )
        await h2.run("swarmlet", "node", "promote", "h1")
        await eventually(
            lambda: h1.run("swarmlet", "node", "ls", check=False),
            until=lambda done: "Reachable" in done.stdout,
        )
        await h2.run("swarmlet", "node", "demote", "h2")
        await h2.run("swarmlet", "leave")  # it waits until it is a worker
        await wait_only_manager(h1)
        last = await h1.run("swarmlet", "node", "demote", "h1", check=False)
        assert "last manager" in last.stderr
        # Demoted elsewhere, when it has hardly begun as a manager: its own store may not know.
        await h1.run("swarmlet", "node", "promote", "h3")
        await eventually(
            lambda: h3.api("GET", "/info"),
            until=lambda got: json.loads(got.body)["Swarm"]["ControlAvailable"],
        )
        await h1.run("swarmlet", "node", "demote", "h3")
        await h3.run("swarmlet", "leave")
        await eventually(s.nodes, until=lambda nodes: nodes["h3"]["Status"]["State"] == "down")
        await h1.run("swarmlet", "node", "rm", "h3")
        assert sorted(await s.nodes()) == ["h1", "h2"]
        # What was removed may come again with a token.
        await s.join(h3, "worker")
        await eventually(s.nodes, until=lambda nodes: _is_ready(nodes.get("h3")))


@pytest.mark.costly
async def test_a_node_that_lost_its_journal_finds_managers_that_came_after_its_join() -> None:
    async with swarm(1, 2) as s:
        h1, h2, h3 = s.hosts
        await s.create("web", "--constraint", "node.hostname==h3", command=("sleep", "1000"))
        await h1.run("swarmlet", "node", "promote", "h2")
        await eventually(
            lambda: h1.run("swarmlet", "node", "ls"), until=lambda done: "Reachable" in done.stdout
        )
        # The one that h3 joined at goes for good.
        await h1.run("swarmlet", "node", "demote", "h1")
        await wait_only_manager(h2)
        await eventually(  # h3 has heard of it, and has written it down
            lambda: Membership.load(h3.state_dir),
            until=lambda known: known and f"{h2.address}:7947" in known.managers,
        )
        await h1.kill()
        await h3.kill()
        await h3.boot()
        await h3.run("sh", "-c", f"rm {h3.state_dir}/agent.db*")
        await h3.start_daemon()
        # First the task itself: until the node has reported, the leader lists what it knew last.
        await eventually(h3.main_pids)
        await eventually(lambda: s.hosts_of("web", on=h2), until=lambda on: on == ["h3"])


async def test_a_promotion_that_was_cut_off_goes_on_after_the_reboot() -> None:
    async with swarm(1, 1, image=False) as s:
        h1, h2 = s.hosts
        # In the way of its log: it gets a manager's certificate, and no further.
        await h2.run("touch", f"{h2.state_dir}/raft")
        await h1.run("swarmlet", "node", "promote", "h2")
        await eventually(
            lambda: h2.run("swarmlet", "info"), until=lambda done: "/raft" in done.stdout
        )
        await h2.kill()
        await h2.boot()
        await h2.run("rm", f"{h2.state_dir}/raft")
        await h2.start_daemon()
        await eventually(
            lambda: h1.run("swarmlet", "node", "ls"), until=lambda done: "Reachable" in done.stdout
        )


def _is_ready(node: dict[str, Any] | None) -> bool:
    return node is not None and node["Status"]["State"] == "ready"


def _pid(task: dict[str, Any]) -> int:
    return int(task["Status"]["ContainerStatus"]["PID"])


async def _lives(s: Swarm, *services: str) -> dict[str, dict[str, int]]:
    """The tasks that run, each with the process that would be another after a restart."""

    def are_reported(tasks: list[dict[str, Any]]) -> bool:
        """A new leader knows of no process until the nodes have told it."""
        return bool(tasks) and all("ContainerStatus" in task["Status"] for task in tasks)

    return {
        name: {
            t["ID"]: _pid(t) for t in await eventually(partial(s.running, name), until=are_reported)
        }
        for name in services
    }


def _identity(task: dict[str, Any]) -> tuple[str, str]:
    return task["ID"], task["Status"]["ContainerStatus"]["ContainerID"]


def _addresses(task: dict[str, Any]) -> list[str]:
    attachments = task.get("NetworksAttachments") or []
    return sorted(address for a in attachments for address in a["Addresses"])


async def _containers(host: Host) -> dict[str, int]:
    """Containers on *host* with the pid of their process."""
    found = {}
    for listed in json.loads((await host.api("GET", "/containers/json")).body):
        shown = json.loads((await host.api("GET", f"/containers/{listed['Id']}/json")).body)
        found[listed["Id"]] = shown["State"]["Pid"]
    return found


async def _said(host: Host, service: str) -> str:
    """What the task of *service* on *host* wrote, asked of that host alone."""
    listed = await host.run("swarmlet", "ps", "--format", "{{.Names}} {{.ID}}", "--no-trunc")
    lines = [line.split() for line in listed.stdout.splitlines() if line.startswith(service)]
    assert lines, "it is not listed yet"
    return (await host.run("swarmlet", "logs", lines[0][1])).stdout
