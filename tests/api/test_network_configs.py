"""`network create --config-only`, and networks that are made with such settings."""

from __future__ import annotations

import pytest

from tests.api.serving import Api


async def test_settings_may_be_given_with_the_driver_that_they_are_shown_with(api: Api) -> None:
    asked = {"Name": "lan", "Driver": "null"}
    assert (await api.call("POST", "/networks/create", asked)).status == 400
    assert (await api.call("POST", "/networks/create", asked | {"ConfigOnly": True})).status == 201
    user = {"Name": "shop", "ConfigFrom": {"Network": "lan"}}
    assert (await api.call("POST", "/networks/create", user)).status == 201
    assert (await api.call("GET", "/networks/shop")).json["Driver"] == "bridge"


async def test_a_network_takes_the_settings_that_were_made_before(api: Api) -> None:
    pool = {"Subnet": "10.91.0.0/24", "Gateway": "10.91.0.9"}
    settings = {"Name": "lan", "ConfigOnly": True, "IPAM": {"Config": [pool]}, "Internal": True}
    assert (await api.call("POST", "/networks/create", settings)).status == 201
    taken = await api.call("POST", "/networks/create", {"Name": "lan", "Driver": "bridge"})
    assert (taken.status, "lan already exists" in taken.message) == (409, True)
    shown = (await api.call("GET", "/networks/lan")).json
    assert (shown["ConfigOnly"], shown["Driver"], shown["IPAM"]["Config"]) == (True, "null", [pool])

    asked = {"Name": "shop", "Driver": "bridge", "ConfigFrom": {"Network": "lan"}}
    refused = await api.call("POST", "/networks/create", {**asked, "Options": {"a": "b"}})
    assert (refused.status, "give none of them" in refused.message) == (400, True)
    of_swarm = {**asked, "Name": "wide", "Scope": "swarm"}
    assert (await api.call("POST", "/networks/create", of_swarm)).status == 201
    made = (await api.call("GET", "/networks/wide")).json
    assert (made["Scope"], made["Internal"], made["IPAM"]["Config"]) == ("swarm", True, [pool])
    refused = await api.call("POST", "/networks/create", {**asked, "ConfigFrom": {"Network": "x"}})
    assert (refused.status, refused.message) == (404, "configuration network x not found")
    assert (await api.call("POST", "/networks/create", asked)).status == 201
    made = (await api.call("GET", "/networks/shop")).json
    assert (made["ConfigFrom"], made["Internal"]) == ({"Network": "lan"}, True)
    assert made["Attachable"] is False
    assert made["IPAM"]["Config"] == [pool]
    rows = (await api.call("GET", "/networks")).json
    assert {"lan", "shop"} <= {row["Name"] for row in rows}

    refused = await api.call("DELETE", "/networks/lan")
    assert (refused.status, "in use by shop" in refused.message) == (403, True)
    assert (await api.call("DELETE", "/networks/shop")).status == 204
    assert (await api.call("DELETE", "/networks/lan")).status == 204
    assert (await api.call("GET", "/networks/lan")).status == 404


@pytest.mark.parametrize("driver", ["bridge", "overlay"])
async def test_the_network_itself_may_be_internal_and_attachable(api: Api, driver: str) -> None:
    await api.call("POST", "/networks/create", {"Name": "plan", "ConfigOnly": True})
    asked = {"Name": "shop", "Driver": driver, "ConfigFrom": {"Network": "plan"}}
    flags = {"Internal": True, "Attachable": True}
    assert (await api.call("POST", "/networks/create", asked | flags)).status == 201
    assert flags.items() <= (await api.call("GET", "/networks/shop")).json.items()


async def test_a_network_is_shown_as_attachable_if_that_was_asked(api: Api) -> None:
    asked = {"Name": "shop", "Driver": "bridge", "Attachable": True}
    assert (await api.call("POST", "/networks/create", asked)).status == 201
    assert (await api.call("GET", "/networks/shop")).json["Attachable"] is True
