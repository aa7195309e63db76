"""Which of a container's networks says where its ports are, and what it goes out by."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import pytest

from swarmlet.agent.standalone import ports, routing
from swarmlet.agent.standalone.container import Container
from swarmlet.agent.standalone.engine import Engine
from swarmlet.agent.standalone.errors import Taken
from swarmlet.agent.standalone.lifecycle import Stage
from swarmlet.agent.standalone.records import Attachment, LocalNetwork, PortRequest
from tests.api.fake import FakeSupervisor, engine_of
from tests.standalone.test_networks import YARD, record


def network(name: str, number: int) -> LocalNetwork:
    subnet, gateway = f"192.0.{number}.0/24", f"192.0.{number}.1"
    return replace(YARD, id=f"{number:064}", name=name, subnet=subnet, gateway=gateway)


NETWORKS = (
    YARD,
    replace(network("own", 2), options={ports.BINDING_OPTION: "127.0.0.1"}),
    replace(network("routed", 3), options={routing.MODE_OPTIONS[4]: routing.ROUTED}),
    replace(network("cell", 4), internal=True),
)


@pytest.fixture
def engine(tmp_path: Path) -> Engine:
    """One whose host has no ports in use, and does at once whatever its network is told."""
    engine: Any = engine_of(tmp_path, FakeSupervisor(tmp_path), Mock())
    engine.networks.table = {one.id: one for one in NETWORKS}
    engine.network.turns = Mock(take=nullcontext)
    engine.network.wait_attached = AsyncMock()
    engine.network.gateway_address_of = lambda _: None
    engine.network.surroundings.programs_now = list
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


@pytest.mark.parametrize("first", ["bridge", "yard"])
@pytest.mark.parametrize(("second", "moved"), [("own", "127.0.0.1:9000"), ("routed", ":::9000")])
async def test_ports_are_as_the_first_network_has_them(
    engine: Engine, first: str, second: str, moved: str
) -> None:
    container = await run(engine, Attachment(network=first))
    await engine.connect(container, second, Attachment(network=""))
    assert held(container) == [":9000"]
    await engine.sandboxes.disconnect(container)
    await engine.sandboxes.connect(container)
    assert held(container) == [":9000"], "after a restart, too"
    await engine.disconnect(container, first)
    assert held(container) == [moved]


@pytest.mark.parametrize("address", ["172.20.0.1", "192.0.2.1"])
async def test_a_port_may_be_at_the_gateway_of_a_network_that_is_not_made_yet(
    engine: Engine, address: str
) -> None:
    container = await run(engine, Attachment(network="yard"), address=address)
    assert held(container) == [f"{address}:9000"]


async def test_the_gateway_of_an_internal_network_is_no_address_of_the_host(engine: Engine) -> None:
    with pytest.raises(Taken, match="this host has no address"):
        await run(engine, Attachment(network="yard"), address="192.0.4.1")
