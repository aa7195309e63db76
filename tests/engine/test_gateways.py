"""Which of a container's networks says where its ports are, and what it goes out by."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace
from ipaddress import ip_network
from pathlib import Path
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import pytest

from overlay.desired import desired
from overlay.naming import Naming
from overlay.resources import Route
from overlay.topology import Topology, Underlay
from swarmlet.api.convert.create import read_create, read_endpoint
from swarmlet.docker.parsing import parse_endpoint
from swarmlet.engine.container import Container
from swarmlet.engine.engine import Engine
from swarmlet.engine.errors import Conflict, Forbidden, Taken
from swarmlet.engine.lifecycle import Stage
from swarmlet.engine.networks import addressing as nets
from swarmlet.engine.networks import ports, routing
from swarmlet.engine.records import Attachment, LocalNetwork, PortRequest
from swarmlet.fields.reader import Fields
from swarmlet.network.local import local_sandbox
from swarmlet.util import codec
from tests.api.fake import FakeSupervisor, engine_of
from tests.engine.test_networks import YARD, record


def network(name: str, number: int) -> LocalNetwork:
    subnet, gateway = f"192.0.{number}.0/24", f"192.0.{number}.1"
    return replace(YARD, id=f"{number:064}", name=name, subnet=subnet, gateway=gateway)


NETWORKS = (
    YARD,
    replace(network("own", 2), options={ports.BINDING_OPTION: "127.0.0.1"}),
    replace(network("routed", 3), options={routing.MODE_OPTIONS[4]: routing.ROUTED}),
    replace(network("cell", 4), internal=True),
    replace(network("lan", 5), driver="macvlan", options={"parent": "eth9"}),
    replace(network("far", 6), driver="macvlan", options={"parent": "eth9"}),
    replace(network("vault", 7), internal=True, options={routing.MODE_OPTIONS[4]: "isolated"}),
    replace(network("unwired", 8), internal=True, driver="macvlan"),
)


@pytest.fixture
def engine(tmp_path: Path) -> Engine:
    """One whose host has no ports in use, and does at once whatever its network is told."""
    engine: Any = engine_of(tmp_path, FakeSupervisor(tmp_path), Mock())
    engine.networks.table = {one.id: one for one in NETWORKS}
    engine.networks.prepare = AsyncMock()
    engine.network.turns = Mock(take=nullcontext)
    engine.network.wait_attached = engine.network.wait_open = AsyncMock()
    engine.network.gateway_address_of = lambda _: None
    engine.network.observer.programs_now = list
    engine.starter.store = AsyncMock()
    return cast(Engine, engine)


async def run(engine: Engine, *asked: Attachment, address: str = "") -> Container:
    """Bring up a container that publishes port 9000 at *address*."""
    port = PortRequest(target=90, address=address, first=9000, last=9000)
    config = replace(record(*asked).config, ports=(port,))
    config = replace(config, attachments=engine.networks.resolve(config, {}))
    container = engine.new(record().changed(config=config), Stage.RESTING)
    engine.table[container.id] = container
    await engine.sandboxes.connect(container)
    return container


def held(container: Container) -> list[str]:
    return [f"{port.address}:{port.port}" for port in container.record.ports]


async def test_no_port_is_held_while_there_is_no_way_out(engine: Engine) -> None:
    container = await run(engine, Attachment(network="cell"))
    assert held(container) == []
    await engine.connect(container, "bridge", Attachment(network=""))
    assert held(container) == [":9000"]
    await engine.disconnect(container, "bridge")
    assert held(container) == []


async def test_a_container_that_left_its_networks_can_be_put_on_none(engine: Engine) -> None:
    container, plain = await run(engine, Attachment(network="yard")), Attachment(network="")
    with pytest.raises(Conflict, match="none and another network"):
        await engine.connect(container, "none", plain)
    await engine.disconnect(container, "yard")
    with pytest.raises(Conflict, match="--network host"):
        await engine.connect(container, "host", plain)
    await engine.connect(container, "none", plain)
    assert (held(container), routes(engine, container)) == ([], {})
    with pytest.raises(Forbidden, match="network disconnect none web"):
        await engine.connect(container, "yard", plain)
    await engine.disconnect(container, "none")
    await engine.connect(container, "yard", plain)
    assert held(container) == [":9000"]


@pytest.mark.parametrize("mode", ["default", "yard", "none"])
async def test_a_copy_of_a_container_on_none_is_on_none(engine: Engine, mode: str) -> None:
    body = {
        "Image": "busybox",
        "HostConfig": {"NetworkMode": mode},
        "NetworkingConfig": {"EndpointsConfig": {"none": {}}},
    }
    config = read_create(body, engine.networks.identify)
    assert engine.networks.resolve(config, {}) == (Attachment(network="none"),)


@pytest.mark.parametrize("first", ["bridge", "yard"])
@pytest.mark.parametrize(("second", "moved"), [("own", "127.0.0.1:9000"), ("routed", ":::9000")])
async def test_ports_are_as_the_first_network_has_them_unless_another_narrows_them(
    engine: Engine, first: str, second: str, moved: str
) -> None:
    on_both = moved if second == "own" else ":9000"
    container = await run(engine, Attachment(network=first))
    await engine.connect(container, second, Attachment(network=""))
    assert held(container) == [on_both]
    await engine.sandboxes.disconnect(container)
    await engine.sandboxes.connect(container)
    assert held(container) == [on_both], "after a restart, too"
    await engine.disconnect(container, first)
    assert held(container) == [moved]


@pytest.mark.parametrize("address", ["172.20.0.1", "192.0.2.1", "192.0.4.1"])
async def test_a_port_may_be_at_the_gateway_of_a_network_that_is_not_made_yet(
    engine: Engine, address: str
) -> None:
    container = await run(engine, Attachment(network="yard"), address=address)
    assert held(container) == [f"{address}:9000"]


@pytest.mark.parametrize("address", ["192.0.7.1", "192.0.8.1"])
async def test_the_gateway_of_an_isolated_network_is_no_address_of_the_host(
    engine: Engine, address: str
) -> None:
    with pytest.raises(Taken, match="this host has no address"):
        await run(engine, Attachment(network="yard"), address=address)


def routes(engine: Engine, container: Container) -> dict[str, str]:
    """By destination: the gateway, and the source if it has one."""
    local = nets.topology_of([container.record], engine.networks.table)
    topology = Topology(
        underlay=Underlay(address=ip_network("10.0.0.0/24")[1]),
        gateway=engine.gateway,
        networks=local.networks,
        sandboxes=tuple(
            local_sandbox(s, s.attachments, engine.gateway, 2) for s in local.sandboxes
        ),
    )
    return {
        str(r.destination): f"{r.gateway} {r.source or ''}".strip()
        for r in desired(topology, Naming("swl"), 1500)
        if isinstance(r, Route) and r.namespace == container.id
    }


def asked_by(text: str) -> Attachment:
    name, endpoint = parse_endpoint(text)
    return read_endpoint(name, Fields(endpoint))


@pytest.mark.parametrize(
    ("networks", "default", "published"),
    [
        ("lan bridge", "172.31.192.1", [":9000"]),
        ("bridge name=lan,gw-priority=1", "192.0.5.1", []),
        ("name=yard,gw-priority=-1 lan", "192.0.5.1", []),
        ("name=bridge,gw-priority=2 name=lan,gw-priority=1", "172.31.192.1", [":9000"]),
        ("lan name=far,gw-priority=1", "192.0.6.1", []),
        ("yard name=own,gw-priority=1", "172.31.192.1 192.0.2.2", ["127.0.0.1:9000"]),
        ("bridge name=own,gw-priority=1", "172.31.192.1 192.0.2.2", ["127.0.0.1:9000"]),
        ("routed name=bridge,gw-priority=1", "172.31.192.1", [":9000"]),
        ("yard name=cell,gw-priority=1", "172.31.192.1 172.20.0.2", [":9000"]),
    ],
)
async def test_the_network_with_the_highest_priority_is_the_way_out(
    engine: Engine, networks: str, default: str, published: list[str]
) -> None:
    container = await run(engine, *map(asked_by, networks.split()))
    found = routes(engine, container)
    assert (found["0.0.0.0/0"], held(container)) == (default, published)
    if "bridge" in networks:
        to_bridge = found.get(str(engine.gateway), found["0.0.0.0/0"])
        assert to_bridge == "172.31.192.1", "it reaches the others there, by its address there"


def test_a_priority_is_a_whole_number_and_is_stored_only_where_there_is_one() -> None:
    with pytest.raises(ValueError, match="'high' is not a whole number"):
        asked_by("name=lan,gw-priority=high")
    assert codec.plain_untrusted(codec.pack(asked_by("name=lan,gw-priority=0"))) == ["lan"]
