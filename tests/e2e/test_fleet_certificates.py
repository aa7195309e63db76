"""A site that no CA can reach gets certificates by DNS-01, with credentials that its hub keeps."""

from functools import partial
from pathlib import Path

import pytest

from tests.addons.acme import servers
from tests.e2e.cluster import Swarm, a_few_at_once, wait_listening
from tests.e2e.test_certificates import listed
from tests.e2e.test_fleet import start
from tests.e2e.test_fleet_settings import desk_at
from tests.lab import Lab, eventually

pytestmark = [pytest.mark.level5, pytest.mark.costly, servers.needs_servers]


async def test_the_hub_answers_challenges_only_for_the_names_of_a_site(tmp_path: Path) -> None:
    async with Lab(2) as lab:
        first, second = lab.hosts
        await a_few_at_once(start, lab.hosts)
        await a_few_at_once(lambda host: host.run("swarmlet", "init"), lab.hosts)
        await first.popen(*servers.knot(tmp_path, 5300))
        await first.popen(*servers.pebble(tmp_path, first.address, (14000, 14001), 5300))
        for port in 5300, 14000, 14001:
            await wait_listening(first, port)
        hub, site = desk_at(first), desk_at(second)
        ca, root = tmp_path / "own.crt", tmp_path / "root.crt"
        await hub(f"curl -sf --cacert {ca} -o {root} https://{first.address}:14001/roots/0")
        await hub(f"swarmlet fleet init --address {first.address}")
        enable = (
            f"swarmlet ingress enable --acme ops@example.com --acme-ca {ca} --acme-dns-hub "
            f"--acme-directory https://{first.address}:14000/dir --acme-eab eab --listen ''"
        )
        assert "only on a site of a fleet" in await site(enable, code=1)
        await site(f"swarmlet fleet join {(await hub('swarmlet fleet token -q')).strip()} --name n")
        assert "the secret eab does not exist" in await site(enable, code=1)
        await second.run("swarmlet", "secret", "create", "eab", "-", stdin=servers.BINDING)
        provider = servers.as_secret(servers.provider(5300))
        await first.run("swarmlet", "secret", "create", "dns", "-", stdin=provider)
        assert "n.shop.test" in await hub("swarmlet fleet dns --secret dns --grant n.shop.test n")

        await Swarm(lab).load_busybox(second)
        routes = "--no-resolve-image --route '*.n.shop.test' --route an.shop.test"
        await site(f"swarmlet service create -d --name web {routes} busybox httpd -f -h /etc")
        await site(enable)

        async def serial() -> str:
            there = f"--connect-to ::{second.address}: https://a.n.shop.test/hostname"
            words = f"curl -sf -m 5 --cacert {root} -o /dev/null -w '%{{certs}}' {there}"
            return await hub(f"{words} | grep -m1 '^Serial Number'; true")

        issued = await eventually(serial, until=bool, within=120)
        refusal = "an.shop.test is not granted to this site"
        await eventually(partial(listed, second), until=lambda x: refusal in x["an.shop.test"])
        assert "acme_dns_hub: true" in await site("swarmlet site export")

        assert "renewed, valid until" in await site("swarmlet ingress renew '*.n.shop.test'")
        renewed = await eventually(serial, until=lambda found: found not in ("", issued))
        assert await hub("swarmlet fleet dns --revoke n.shop.test --format '{{.Site}}' n") == ""
        assert "n.shop.test is not granted" in await site("swarmlet ingress renew", code=1)
        assert await serial() == renewed
