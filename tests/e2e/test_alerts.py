"""Alerts of a real swarm, while its uplink, its leader and its quorum are lost."""

import json
import sys

import pytest
import trio

from tests.addons.alerts import webhook
from tests.e2e.cluster import swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5


async def test_each_incident_gets_one_message_and_one_more_at_its_end(tmp_path, nursery):
    hook = webhook.Webhook(tmp_path)

    def told(condition):
        events = (event for message in hook.messages() for event in message["Events"])
        return [event["Status"] for event in events if event["Condition"] == condition]

    async def wait_told(condition, *statuses):
        await eventually(lambda: told(condition) == list(statuses), within=90, every=0.2)

    async with swarm(managers=3, workers=1) as s:
        h1, h2, h3, worker = s.hosts
        address = s.lab.client_address
        server = [*s.lab.network.enter(), sys.executable, webhook.__file__, address, "8099"]
        await nursery.start(trio.run_process, [*server, str(tmp_path)])

        async def alert(host, *words, **options):
            return (await host.run("swarmlet", "alert", *words, **options)).stdout

        async def nothing_waits(host):
            incidents = json.loads(await alert(host, "inspect", "shop"))[0]["Incidents"]
            return not any(one["Waiting"] for one in incidents)

        url = f"\ufeffhttp://anna:s3cret@{address}:8099/s3cret\r\n"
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

        await h2.kill()
        await wait_told("no-leader", "firing")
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
