"""A hub of three managers, and two sites behind routers, one of them on a slow and lossy line."""

from __future__ import annotations

import json
from functools import partial

import pytest

from tests.e2e.cluster import Swarm, a_few_at_once
from tests.e2e.test_remote import Desk
from tests.lab import Lab, eventually

pytestmark = [pytest.mark.level5, pytest.mark.costly]


async def verdicts(host):
    answer = await host.api("GET", "/swarmlet/fleet/sites")
    sites = json.loads(answer.body) if answer.status == 200 else []
    return {site["Name"]: site["Verdict"] for site in sites}


async def wait_for(host, **wanted):
    await eventually(partial(verdicts, host), until=lambda found: found == wanted, within=120)


async def start(host):
    await host.start_daemon()
    await host.wait_ready()


async def test_a_hub_and_its_sites() -> None:
    async with Lab(5, behind=2) as lab:
        *managers, north, south = lab.hosts
        h1, h2, h3 = managers
        await a_few_at_once(start, lab.hosts)
        for host in h1, south:
            await host.run("swarmlet", "init")
        await north.run("docker", "swarm", "init")  # which shows nobody a recovery key
        for host in h2, h3:
            await Swarm(lab).join(host, "manager")
        await eventually(Swarm(lab).voters, until=lambda count: count == 3)
        await Swarm(lab).load_busybox(north)
        hub, shop, ship = Desk(h2), Desk(north), Desk(south)  # h2 does not lead
        for host in h2, north, south:
            del host.environment["SWARMLET_HOST"]

        # Joining. The first address is that of a manager that does not lead.
        assert "fleet init" in await hub("swarmlet fleet ls", code=1)
        await hub(f"swarmlet fleet init --address {h3.address} --address {h2.address}")
        old = (await hub("swarmlet fleet token -q")).strip()
        token = (await hub("swarmlet fleet token -q --rotate")).strip()
        await eventually(
            partial(shop, f"swarmlet fleet join {old} --name shop", code=1),
            until=lambda said: "revoked" in said,
        )
        await shop(f"swarmlet fleet join {token} --name shop --label region=north")
        assert "is taken" in await ship(f"swarmlet fleet join {token} --name shop", code=1)
        await lab.delay(south, 0.3, bits=256_000, loss=3)
        await ship(f"echo {token} | swarmlet fleet join - --name ship --view-only")
        await wait_for(h2, shop="well", ship="well")
        assert "region=north" in await hub("swarmlet fleet ls")
        assert "run this on its hub" in await shop("swarmlet fleet ls", code=1)

        # The hub keeps the recovery key of a site that gives it full access.
        async def holder():
            return json.loads((await north.api("GET", "/swarmlet/recovery-key")).body)

        kept = await eventually(holder, until=lambda found: found["Holder"] == "hub")
        assert await hub("swarmlet fleet unlock-key shop") == f"{kept['Key']}\n"
        assert kept["Key"] not in await hub("swarmlet fleet inspect shop")
        assert "has sent no key" in await hub("swarmlet fleet unlock-key ship", code=1)

        # Commands of every kind of connection.
        at = "swarmlet --site shop"
        await hub(f"{at} stack deploy -c compose.yaml one")
        task = "one_web.1"
        assert await hub(f"{at} exec {task} sh -c 'echo no >&2; exit 7'", code=7) == "no\n"
        await hub(f"head -c 5000000 /dev/urandom > big && {at} cp big {task}:/big")
        await hub(f"{at} cp {task}:/big back && cmp big back")
        await hub(f"{at} exec -i {task} sh -c 'cat > /x; cat /x' < big | cmp - big")
        await hub.interrupt(f"{at} service logs -f one_web", after=b"made at the desk")
        assert "root (at the hub)" in await shop("swarmlet system history")
        assert "not found" in await hub("swarmlet --site nowhere ps", code=1)
        unknown = await hub("swarmlet --site nowhere status", code=1)
        assert ("not found" in unknown, "daemon" in unknown) == (True, False)
        assert "only to view" in await hub("swarmlet --site ship fleet access full", code=1)
        assert south.name in await hub("swarmlet --site ship node ls")

        # A user's role holds at the site, also through the path that a browser uses.
        await hub(
            "swarmlet dashboard enable && swarmlet user add otto --role operator --no-password"
        )
        key = (await hub("swarmlet user token create otto desk")).strip()
        await hub("swarmlet dashboard ca > ca.pem")
        url = f"https://{h2.address}:9443"
        otto = f"SWARMLET_TOKEN={key} SWARMLET_CA_FILE=ca.pem swarmlet -H {url} --site shop"
        await hub(f"{otto} service scale --detach one_web=2")
        assert "hunter2" not in await hub(f"{otto} service inspect one_web")
        assert "role admin" in await hub(f"{otto} service rm one_web", code=1)
        assert "otto (at the hub)" in await shop("swarmlet service history one_web")
        curl = f"curl -sS --cacert ca.pem -H 'Authorization: Bearer {key}' {url}/swarmlet/fleet"
        assert '"DB=********"' in await hub(f"{curl}/sites/shop/api/v1.50/services/one_web")
        assert "role admin" in await hub(f"{curl}/sites/shop/api/swarm/unlockkey")
        assert "role admin" in await hub(f"{curl}/credentials")
        assert "role admin" in await hub(f"{curl}/sites/shop/recovery-key")

        # Reports become conditions and metrics, and the hub stores only their incidents.
        async def outage():
            site = json.loads((await h2.api("GET", "/swarmlet/fleet/sites/shop")).body)
            return [bool(one["EndedAt"]) for one in site["Incidents"] if one["ID"] == "no-daemon"]

        await north.stop_daemon()
        await wait_for(h2, shop="critical", ship="well")
        assert "site shop: the daemon of the manager" in await hub("swarmlet status; test $? = 2")
        assert b'fleet_sites{verdict="critical"} 1' in (await h1.api("GET", "/metrics")).body
        await eventually(outage, until=lambda ended: ended == [False])
        await start(north)
        await wait_for(h2, shop="well", ship="well")
        await eventually(outage, until=lambda ended: ended == [True])

        # The hub loses its leader, and a site is off meanwhile.
        await south.kill()
        await h1.kill()
        await wait_for(h2, shop="well", ship="silent")
        assert "site ship is silent" in await hub("swarmlet status; test $? != 0")
        assert "not connected" in await hub("swarmlet --site ship ps", code=1)
        await south.boot()
        await start(south)
        await wait_for(h2, shop="well", ship="well")

        # A removed site is out, with its open streams, and goes on with its work.
        logs = await h2.popen(*hub.words(f"exec {at} service logs -f one_web"))
        await hub("swarmlet fleet rm shop")
        assert await logs.wait() == 1
        await eventually(
            partial(shop, "swarmlet fleet status; true"), until=lambda said: "removed it" in said
        )
        await eventually(holder, until=lambda found: found["Holder"] == "")
        assert "2/2" in await shop("swarmlet fleet leave && swarmlet service ls")
        assert "still has sites" in await hub("swarmlet fleet leave", code=1)
        await ship("swarmlet fleet leave")
        await hub("swarmlet fleet leave")
        for host in h2, h3, north, south:
            find = partial(host.run, "pgrep", "-f", "swarmlet.addons.flee[t]", check=False)
            await eventually(find, until=lambda done: not done.stdout)
