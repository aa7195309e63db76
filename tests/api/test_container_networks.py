"""What is asked of a container's networks as a whole, and how it is shown."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from swarmlet.engine.errors import Conflict, Taken
from swarmlet.engine.lifecycle import Stage
from swarmlet.engine.networks.addressing import free_address
from swarmlet.engine.records import Attachment, ContainerConfig, SwarmNetwork
from tests.api.fake import H1
from tests.api.serving import Api, open_api
from tests.engine.test_gateways import NETWORKS
from tests.engine.test_networks import record

MAC = "02:00:00:00:00:09"


async def test_the_mode_may_name_by_its_id_a_network_that_the_endpoints_name(
    tmp_path: Path,
) -> None:
    yard, own, *_ = NETWORKS
    body = {
        "Image": "busybox",
        "Cmd": ["true"],
        "MacAddress": MAC,
        "HostConfig": {"NetworkMode": own.id, "Links": ["pg:db"]},
        "NetworkingConfig": {"EndpointsConfig": {yard.name: {}, own.name: {}}},
    }
    async with open_api(tmp_path) as api:
        engine = api.fake.nodes[H1].engine
        engine.networks.table = {one.id: one for one in NETWORKS}
        made = []

        async def create(config: ContainerConfig, **_: object) -> None:
            made.append(config)
            raise Conflict("far enough")

        engine.create = create
        await api.call("POST", "/containers/create", body)
        (config,) = made
        config = replace(config, attachments=engine.networks.resolve(config, {}))
        found = [(a.name, a.asked_mac, a.links) for a in config.attachments]
        assert found == [("own", MAC, ("pg:db",)), ("yard", "", ())]

        container = engine.new(record().changed(config=config), Stage.RESTING)
        engine.table[container.id] = container
        old, new = [
            (await api.call("GET", f"/{version}/containers/web/json")).json
            for version in ("v1.51", "v1.52")
        ]
        assert old["Config"]["MacAddress"] == new["Config"]["MacAddress"] == MAC
        assert (new["HostConfig"]["NetworkMode"], new["HostConfig"]["Links"]) == (own.id, ["pg:db"])


async def test_the_mode_may_be_the_id_of_a_network_of_the_swarm(tmp_path: Path) -> None:
    shop = Attachment(network="s" * 25, name="shop", swarm=SwarmNetwork(subnet="10.0.0.0/24"))
    known = {shop.name: shop, shop.network: shop}
    yard, *_ = NETWORKS
    body = {
        "Image": "busybox",
        "MacAddress": MAC,
        "HostConfig": {"NetworkMode": shop.network, "Links": ["pg:db"]},
        "NetworkingConfig": {"EndpointsConfig": {yard.name: {}, shop.name: {}}},
    }
    async with open_api(tmp_path) as api:
        engine = api.fake.nodes[H1].engine
        engine.networks.table = {yard.id: yard}
        engine.overlays.find = AsyncMock(side_effect=lambda names: {n: known[n] for n in names})
        engine.create = AsyncMock(side_effect=Conflict("far enough"))
        await api.call("POST", "/containers/create", body)
        (config,) = engine.create.call_args.args
        found = [(a.name, a.asked_mac, a.links) for a in engine.networks.resolve(config, known)]
        assert found == [("shop", MAC, ("pg:db",)), ("yard", "", ())]


@pytest.mark.parametrize(("network", "address"), [("bridge", "172.31.192.2/20"), ("none", "")])
async def test_a_built_in_network_shows_a_container_as_the_container_shows_itself(
    tmp_path: Path, network: str, address: str
) -> None:
    async with open_api(tmp_path) as api:
        engine = api.fake.nodes[H1].engine
        engine.bridge_address_of = lambda _: "172.31.192.2"
        config = replace(record(Attachment(network=network)).config, command=("true",))
        container = engine.new(record().changed(config=config), Stage.RESTING)
        container.is_up = True
        engine.table[container.id] = container
        settings = (await api.call("GET", "/containers/web/json")).json["NetworkSettings"]
        shown = (await api.call("GET", f"/networks/{network}")).json["Containers"][container.id]
        mac = settings["Networks"][network]["MacAddress"]
        assert (shown["IPv4Address"], shown["MacAddress"]) == (address, mac)


@pytest.mark.parametrize(
    ("config", "gateway", "free"),
    [
        ({"Subnet": "10.9.0.0/30"}, "10.9.0.1", ["10.9.0.2"]),
        ({"Subnet": "10.9.0.0/31"}, "10.9.0.0", ["10.9.0.1"]),
        ({"Subnet": "10.9.0.0/31", "Gateway": "10.9.0.1"}, "10.9.0.1", ["10.9.0.0"]),
        ({"Subnet": "10.9.0.0/32"}, "10.9.0.0", []),
        ({"Subnet": "fd00:9::/126"}, "fd00:9::1", ["fd00:9::2", "fd00:9::3"]),
        ({"Subnet": "fd00:9::/127"}, "fd00:9::1", []),
        ({"Subnet": "fd00:9::/128"}, "", []),
    ],
)
async def test_the_smallest_subnets_have_the_addresses_that_they_have_with_docker(
    api: Api, config: dict[str, str], gateway: str, free: list[str]
) -> None:
    body = {"Name": "tiny", "EnableIPv6": ":" in config["Subnet"], "IPAM": {"Config": [config]}}
    reply = await api.call("POST", "/networks/create", body)
    if not gateway:
        assert (reply.status, "failed to allocate gateway" in reply.message) == (400, True)
        return
    network = api.fake.nodes[H1].engine.networks.find("tiny")
    pool, given = network.ipv6 or network.pool, list[str]()
    with suppress(Taken):
        while True:
            given.append(free_address(network, pool, given))
    assert (pool.gateway, given) == (gateway, free)
    counts = (await api.call("GET", "/networks/tiny")).json["Status"]["IPAM"]["Subnets"]
    assert counts[pool.subnet]["DynamicIPsAvailable"] == len(free)
