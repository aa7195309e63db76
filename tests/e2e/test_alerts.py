"""Alerts of a real swarm, while its uplink, its leader and its quorum are lost."""

import json
import re
import sys
from functools import partial

import pytest
import trio

from tests.addons.alerts import webhook
from tests.e2e.cluster import swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5


class Receiver(webhook.Webhook):
    async def listen(self, lab, nursery, directory):
        """On the lab's LAN, so that it outlives the hosts. Return its address."""
        program = [*lab.network.enter(), sys.executable, webhook.__file__]
        await nursery.start(trio.run_process, [*program, lab.client_address, "8099", directory])
        return f"{lab.client_address}:8099"

    def told(self, condition):
        events = (event for message in self.messages() for event in message["Events"])
        return [event["Status"] for event in events if event["Condition"] == condition]

    async def wait_told(self, condition, *statuses):
        await eventually(lambda: self.told(condition), until=list(statuses).__eq__, within=90)


async def test_each_incident_gets_one_message_and_one_more_at_its_end(tmp_path, nursery):
    hook = Receiver(tmp_path)
    told, wait_told = hook.told, hook.wait_told
    async with swarm(managers=3, workers=1) as s:
        h1, h2, h3, worker = s.hosts
        address = await hook.listen(s.lab, nursery, tmp_path)

        async def alert(host, *words, **options):
            return (await host.run("swarmlet", "alert", *words, **options)).stdout

        async def nothing_waits(host):
            incidents = json.loads(await alert(host, "inspect", "shop"))[0]["Incidents"]
            return not any(one["Waiting"] for one in incidents)

        url = f"\ufeffhttp://anna:s3cret@{address}/s3cret\r\n"
        await alert(h2, "add", "shop", "--to-file=-", "--after=2s", "--heartbeat=10s", stdin=url)
        await eventually(lambda: alert(h2, "test", "shop"))
        await eventually(lambda: {"heartbeat", "test"} == {m["Type"] for m in hook.messages()})

        # The message waits while the receiver refuses it, and during a silence.
        hook.answer_with(503)
        await s.create("app", "--detach", "--constraint", "node.hostname==none")
        await eventually(
            lambda: h2.run("swarmlet", "status", check=False),
            until=lambda said: "alert shop cannot be delivered" in said.stdout,
            within=60,
        )
        assert "failing: the receiver has answered with status 503" in await alert(h2, "ls")
        await eventually(lambda: nothing_waits(h2), until=lambda answer: not answer)
        await alert(h2, "silence", "shop", "--condition", "service-replicas")
        hook.answer_with(200)
        await alert(h2, "test", "shop")
        assert "service-replicas silenced for" in await alert(h2, "ls")
        assert told("service-replicas/app") == []
        await alert(h2, "unsilence", "shop")
        await wait_told("service-replicas/app", "firing")
        await eventually(lambda: nothing_waits(h2))

        await h1.kill()
        await wait_told("node-down/h1", "firing")
        await eventually(lambda: nothing_waits(h2))

        def sent_by_h3():
            return h3.log.read_text().count("alert sent")

        sent = sent_by_h3()
        await h2.kill()
        await wait_told("no-leader", "firing")
        await eventually(sent_by_h3, until=lambda count: count > sent)  # it has the answer
        await h3.stop_daemon()  # it remembers what it has sent
        for host in h3, h1, h2:
            if not host.running:
                await host.boot()
            await host.start_daemon()
        await wait_told("no-leader", "firing", "resolved")
        await wait_told("node-down/h1", "firing", "resolved")
        assert told("service-replicas/app") == ["firing"]
        await h3.run("swarmlet", "service", "rm", "app")
        await wait_told("service-replicas/app", "firing", "resolved")

        assert "s3cret" not in await alert(h3, "inspect", "shop") + await alert(h3, "ls")
        assert "s3cret" not in "".join(host.log.read_text() for host in s.hosts)
        assert (await worker.api("GET", "/swarmlet/alerts")).status == 503
        await alert(h3, "rm", "shop")


@pytest.mark.costly
async def test_after_a_power_cut_one_of_two_managers_reports_the_lost_quorum(tmp_path, nursery):
    hook = Receiver(tmp_path)
    async with swarm(managers=5, workers=0, image=False) as s:
        h1, *_, h4, h5 = s.hosts
        url = f"http://{await hook.listen(s.lab, nursery, tmp_path)}"
        await h1.run("swarmlet", "alert", "add", "shop", "--to", url, "--after", "5s")
        await h1.run("swarmlet", "alert", "add", "beat", "--to", url, "--heartbeat", "10s")

        async def index(host):
            return re.search(rb"(?m)^swarmlet_raft_commit_index (\d+)", await scrape(host))[1]

        async def scrape(host):
            return (await host.api("GET", "/metrics")).body

        async def beats_without_a_write():
            before, beats = await index(h1), len(hook.messages())
            await eventually(lambda: len(hook.messages()) > beats + 1)
            return await index(h1) == before

        await eventually(beats_without_a_write, within=90)  # once the new nodes have settled
        await h1.run("swarmlet", "alert", "rm", "beat")

        for host in s.hosts:
            await host.kill()
        for host in h4, h5:
            await host.boot()
            await host.start_daemon()
        await hook.wait_told("no-leader", "firing")
        for host in h4, h5:
            await eventually(partial(scrape, host), until=lambda text: b'"no-leader"' in text)
        await trio.sleep(10)  # in which the other one would report it too
        await h1.boot()
        await h1.start_daemon()
        await hook.wait_told("no-leader", "firing", "resolved")
