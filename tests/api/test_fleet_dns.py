"""The DNS challenges that a hub answers for its sites. tests/e2e has a real DNS server and CA."""

import base64
from unittest.mock import AsyncMock

import pytest

from swarmlet.addons.fleet import greeting
from swarmlet.client.sync import Refused
from tests.api.test_fleet import PATH, fleet  # noqa: F401 (a fixture)

# ruff: noqa: F811 (the fixture)


async def test_a_site_gets_records_only_in_its_own_domains(fleet, monkeypatch) -> None:
    changed = AsyncMock(return_value={"IsVisible": True})
    monkeypatch.setattr("swarmlet.api.cluster.dns01.change_record", changed)
    own, other = await fleet.join("a"), await fleet.join("b")

    async def add(dialer, domain, **more):
        change = {"Action": "add", "Domain": domain, "Value": "v" * 43, **more}
        stream, answer = await dialer.greet({"Action": "dns", "Change": change})
        await stream.aclose()
        return answer

    await fleet.ask("POST", f"{PATH}/dns", {"Sites": ["a"], "Grant": ["*.A.shop.test."]})
    with pytest.raises(greeting.Rejected, match="no DNS provider"):
        await add(own, "a.shop.test")
    with pytest.raises(Refused, match="the secret dns does not exist"):
        await fleet.ask("POST", f"{PATH}/dns", {"Secret": "dns"})
    data = base64.b64encode(b"provider=cloudflare").decode()
    await fleet.ask("POST", "/secrets/create", {"Name": "dns", "Data": data})
    await fleet.ask("POST", f"{PATH}/dns", {"Secret": "dns"})
    for dialer, domain, more, reason in (
        (other, "a.shop.test", {}, "not granted"),
        (own, "shop.test", {}, "not granted"),
        (own, "aa.shop.test", {}, "not granted"),
        (own, "b.shop.test..a.shop.test", {}, "not a challenge"),
        (own, "*.a.shop.test", {}, "not a challenge"),
        (own, "a.shop.test", {"Value": "v=spf1 +all"}, "not a challenge"),
        (own, "a.shop.test", {"Action": "list"}, "not a challenge"),
    ):
        with pytest.raises(greeting.Rejected, match=reason):
            await add(dialer, domain, **more)
    assert not changed.called
    for domain in "a.shop.test", "x.y.a.shop.test":
        assert await add(own, domain, Provider={"provider": "mine"}) == {"IsVisible": True}
        assert changed.call_args.args[1:3] == (
            "dns",
            {"Action": "add", "Domain": domain, "Value": "v" * 43},
        )

    await fleet.leave(own)
    await fleet.join("a")
    assert await fleet.ask("GET", f"{PATH}/dns") == {"Secret": "dns", "Sites": {}}
