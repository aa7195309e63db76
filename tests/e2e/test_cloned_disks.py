"""People copy a node's SD card: to make further hosts, and to have a spare one."""

import shutil
from functools import partial

import pytest

from tests.e2e.cluster import WAITS_FOR_NODE, Swarm, a_few_at_once, swarm
from tests.lab import Lab, eventually

pytestmark = pytest.mark.level5


async def start(host):
    """With no address in its settings, which would be the original's on a copied card."""
    words = host.daemon_argv()
    for flag in "--listen", "--advertise":
        del words[words.index(flag) : words.index(flag) + 2]
    await host.start_daemon(command=words)
    await host.wait_ready()


ONLY_WIREGUARD = """table inet test {
    counter answers {}
    chain output { type filter hook output priority 0; th dport 7947 drop; }
    chain input { type filter hook input priority 0; udp dport 7948-7949 counter name answers; }
}"""


async def said(host, *words):
    return (await host.run("swarmlet", *words)).stdout.strip()


async def state_of(host):
    return await said(host, "info", "--format", "{{.Swarm.LocalNodeState}} {{.Swarm.Error}}")


async def test_a_copy_withdraws_and_becomes_a_node_of_its_own():
    async with Lab(3) as lab:
        s, (h1, original, copy) = Swarm(lab), lab.hosts
        await a_few_at_once(start, (h1, original))
        await h1.run("swarmlet", "init")
        await s.join(original, "worker")
        await s.load_busybox()
        await s.create("plc", "-p", "8080:80", "--constraint", "node.role==worker", *WAITS_FOR_NODE)
        await original.shut_down()
        card = original.folder / "card"
        await h1.run("cp", "-a", str(original.state_dir), str(card))
        await original.boot()
        await start(original)
        (task,) = await s.wait_running("plc", 1)
        pids = await eventually(original.main_pids)

        async def boot_copy():
            await copy.reboot()
            shutil.rmtree(copy.state_dir)
            await copy.run("cp", "-a", str(card), str(copy.state_dir))
            await copy.cut()
            await start(copy)

        async def check_original():
            await eventually(s.nodes, until=lambda nodes: nodes["h2"]["Status"]["State"] == "ready")
            assert [one["ID"] for one in await s.wait_running("plc", 1)] == [task["ID"]]
            assert original.main_pids() == pids
            await s.ask_until(h1, {await said(original, "exec", task["ID"][:12], "hostname")})

        # Its network comes late: until then it cannot know.
        await boot_copy()
        await eventually(copy.main_pids)
        # WireGuard is first, so the other node sends the original's traffic to the copy.
        await copy.run("nft", "-f", "-", stdin=ONLY_WIREGUARD)
        await copy.heal()
        count = partial(copy.run, "nft", "list", "counter", "inet", "test", "answers")
        await eventually(count, until=lambda said: "packets 0" not in said.stdout)
        await copy.run("nft", "delete", "table", "inet", "test")
        state = await eventually(lambda: state_of(copy), until=lambda s: s.startswith("error"))
        assert f"this host and {original.address} run from copies of one disk" in state
        await eventually(lambda: not copy.main_pids())
        await check_original()

        # It remembers, also while the original cannot be asked.
        await copy.reboot()
        await copy.cut()
        await start(copy)
        assert await state_of(copy) == state
        await copy.heal()
        await copy.run("swarmlet", "leave")
        await s.join(copy, "worker")
        assert len(await s.nodes()) == 3
        await copy.run("swarmlet", "leave")

        # A script that leaves at the first boot must not say farewell for the original.
        await boot_copy()
        await copy.heal()
        await copy.api("POST", "/swarm/leave")
        assert await state_of(copy) == "inactive"
        await check_original()


async def test_a_worker_says_that_it_keeps_what_its_managers_spare_card_lacks():
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        await s.wait_nodes_ready()
        await h1.stop_daemon()
        card = h1.folder / "card"
        await h1.run("cp", "-a", str(h1.state_dir), str(card))
        await h1.start_daemon()
        await h1.wait_ready()
        await s.create("later", "--constraint", "node.role==worker")
        for number in range(12):  # more than the old card's log grows by in this test
            await h1.run(
                "swarmlet", "service", "update", "-d", "--label-add", f"n={number}", "later"
            )
        await s.create("last", "--constraint", "node.role==worker")
        pids = h2.main_pids()
        await h1.reboot()
        shutil.rmtree(h1.state_dir)
        card.rename(h1.state_dir)
        await h1.start_daemon()
        await h1.wait_ready()

        statuses = partial(said, h1, "node", "ls", "--format", "{{.Status}}")
        await eventually(statuses, until=lambda found: found == "Ready\nReady (tasks unknown)")
        assert "drain the node" in await state_of(h2)
        assert h2.main_pids() == pids
        await h1.run("swarmlet", "node", "update", "--availability", "drain", "h2")
        await eventually(lambda: not h2.main_pids())
        await h1.run("swarmlet", "node", "update", "--availability", "active", "h2")
        await eventually(statuses, until=lambda found: found == "Ready\nReady")
        await s.create("web", "--mode", "global")
        await h2.stop_daemon()
        await h2.start_daemon()
        await h1.run("swarmlet", "service", "rm", "web")
        await eventually(lambda: not h2.main_pids())
        assert h2.log.read_text().count("removals postponed") == 1


async def test_hosts_that_all_have_the_name_of_their_image_are_told_apart():
    async with swarm(1, 2, options=("--name", "pi")) as s:
        await s.create("agent", "--mode", "global", "--constraint", "node.role==worker")
        tasks = await s.running("agent")
        unclear = await s.first.run("swarmlet", "exec", "agent.pi", "true", check=False)
        assert "ambiguous" in unclear.stderr
        refused = await s.first.run("swarmlet", "exec", "agent", "true", check=False)
        checked = await s.first.run("swarmlet", "net", "check", "ingress")
        assert len(tasks) == 2
        for task in tasks:
            place = f"agent.{task['NodeID']}"
            assert place in refused.stderr
            assert await said(s.first, "exec", place, "hostname") == task["ID"][:12]
            assert f"{task['NodeID']}: " in checked.stdout + checked.stderr
