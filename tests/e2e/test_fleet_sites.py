"""Commands on several sites at once, and a user of the hub who is limited to one of them."""

import json

import pytest

from tests.e2e.cluster import Swarm, a_few_at_once
from tests.e2e.test_fleet import start, wait_for
from tests.e2e.test_fleet_settings import desk_at
from tests.lab import Lab, eventually

pytestmark = [pytest.mark.level5, pytest.mark.costly]


async def test_many_sites_at_once() -> None:
    async with Lab(3) as lab:
        first, north, south = lab.hosts
        await a_few_at_once(start, lab.hosts)
        await a_few_at_once(lambda host: host.run("swarmlet", "init"), lab.hosts)
        hub = desk_at(first)
        await hub(f"swarmlet fleet init --address {first.address}")
        token = (await hub("swarmlet fleet token -q")).strip()
        for name, host in ("n", north), ("s", south):
            await Swarm(lab).load_busybox(host)
            await host.run(
                "swarmlet", "fleet", "join", token, "--name", name, "--label", f"at={name}"
            )
        await wait_for(first, n="well", s="well")
        assert (await hub("swarmlet fleet ls")).count("no backups, no alerts") == 2

        at, deploy = "swarmlet --sites all", "stack deploy -c compose.yaml one"
        assert "may change these sites: n, s" in await hub(f"{at} {deploy} < /dev/null", code=1)
        assert await hub(f"{at} service ls -q") == ""
        await hub(f"{at} --yes {deploy}")
        listed = await hub(f"{at} service ls --format 'table {{{{.Replicas}}}}'")
        assert listed.split() == ["SITE", "REPLICAS", "n", "1/1", "s", "1/1"]
        said = await hub(f"printf hi | {at} -y exec -i one_web.1 cat")
        assert sorted(said.splitlines()) == ["n | hi", "s | hi"]
        assert "exit code 7 (2 of 2)" in await hub(
            f"{at} -y run --rm busybox sh -c 'exit 7'", code=7
        )
        assert (await hub.interrupt(f"{at} stack logs -f one", after=b" | one_web.1"))[0] == 130
        await hub(f"{at} -y ingress enable --swarm-ca")
        roots = [(await one.run("swarmlet", "ingress", "ca")).stdout for one in (north, south)]
        assert await hub("swarmlet fleet ca") == "# n\n{}# s\n{}".format(*roots)

        await hub("swarmlet dashboard enable && swarmlet dashboard ca > ca.pem")
        await hub("swarmlet user add otto --role operator --sites at=n --no-password")
        key = (await hub("swarmlet user token create otto desk")).strip()
        url = f"https://{first.address}:9443"
        otto = f"SWARMLET_TOKEN={key} SWARMLET_CA_FILE=ca.pem swarmlet -H {url}"
        assert await hub(f"{otto} fleet ls -q") == "n\n"
        assert await hub(f"{otto} --sites all -y service scale -d one_web=2") != ""
        assert json.loads(await hub(f"{otto} --sites all status -f json; true"))["Site"] == "n"
        for line in "service ls", "--site s service ls":
            assert "limited to the sites at=n" in await hub(f"{otto} {line}", code=1)

        await south.stop_daemon()

        async def incidents():
            return json.loads(await hub("swarmlet fleet inspect s"))[0]["Incidents"]

        await eventually(incidents, until=lambda found: "no-daemon" in str(found))
        assert "exit code 1 (1 of 2): s" in await hub(f"{at} service ls", code=1)
