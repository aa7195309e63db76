"""Containers run by hand on networks of the swarm: what the managers know is brought up to date."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing

from swarmlet.cluster.assignment import Assignment, load
from swarmlet.cluster.session import EndpointView, ItemKey, Kind
from swarmlet.engine.container import Container
from swarmlet.engine.errors import NoSuch, Refused
from swarmlet.engine.lifecycle import Stage
from swarmlet.engine.networks.overlays import Overlays
from swarmlet.engine.records import (
    Attachment,
    ContainerConfig,
    ContainerRecord,
    SwarmNetwork,
)
from swarmlet.engine.table import Table
from swarmlet.model import NetworkId, NodeId, ServiceId, TaskId, endpoint_id
from swarmlet.util.codec import pack
from swarmlet.util.waiting import Notifier

DB, SHOP, MAC = "d" * 64, "shop1", "02:00:00:00:00:09"
ENDPOINT = endpoint_id(DB, SHOP)


class Host:
    """What a node is told, and the managers who tell it."""

    def __init__(self) -> None:
        self.node = NodeId("a")
        self.assignment = Assignment()
        self.notifier = Notifier()
        self.refusals: list[Exception] = []
        self.asked: list[str] = []

    @property
    def generation(self) -> int:
        return self.notifier.rung

    async def wait_requested(self, beyond: int) -> None:
        await self.notifier.wait_beyond(beyond)

    def poke(self) -> None:
        self.notifier.ring()

    async def wait_open(self) -> None:
        await self.notifier.wait_beyond(0)

    async def wait_endpoint(self, id_: str, mac: str) -> EndpointView:
        found = self.assignment.standalone_endpoints[id_]
        assert found.mac == mac
        return found

    def tell(self, *endpoints: str, **changes: Any) -> None:
        view = EndpointView(
            task=TaskId(DB),
            service=ServiceId(""),
            slot=0,
            node=self.node,
            network=NetworkId(SHOP),
            address="10.128.0.9",
            mac=MAC,
            ready=True,
            names=("db", DB[:12]),
        )
        items = {ItemKey(Kind.ENDPOINT, id_): pack(replace(view, **changes)) for id_ in endpoints}
        self.assignment = replace(load(1, 1, items), remembered=False)
        self.notifier.ring()

    async def find_network(self, reference: str) -> Attachment:
        raise NoSuch("network", reference)

    async def join_network(
        self, container: str, asked: Attachment, names: Collection[str]
    ) -> tuple[str, str]:
        self.asked.append(f"join {asked.asked_address} {' '.join(names)}")
        if self.refusals:
            raise self.refusals.pop()
        known = self.assignment.standalone_endpoints.get(ENDPOINT)
        address = asked.asked_address or "10.128.0.9"
        mac = known.mac if known else asked.asked_mac or MAC
        ipv6 = known.address_ipv6 if known else asked.asked_ipv6
        self.tell(ENDPOINT, names=tuple(names), address=address, mac=mac, address_ipv6=ipv6)
        return address, mac

    async def leave_networks(self, endpoints: Collection[str]) -> None:
        self.asked.append(f"leave {' '.join(endpoints)}")
        self.tell()


def on_shop(host: Host, *, up: bool) -> tuple[Overlays, Table]:
    attachment = Attachment(
        network=SHOP,
        name="shop",
        address="10.128.0.9",
        mac=MAC,
        swarm=SwarmNetwork(subnet="10.128.0.0/24"),
    )
    config = ContainerConfig(image="busybox", network="shop", attachments=(attachment,))
    record = ContainerRecord(id=DB, name="db", created_at=0.0, config=config, image="", image_id="")
    container = Container(record, lambda _: None, Stage.RUNNING if up else Stage.RESTING)
    container.is_up = up
    table = Table([container])
    network: Any = host
    return Overlays(network, table, host), table


async def test_what_nobody_needs_is_given_back(autojump_clock: trio.testing.MockClock) -> None:
    host = Host()
    host.tell(ENDPOINT)
    overlays, _ = on_shop(host, up=False)
    with trio.move_on_after(60):
        await overlays.run(AsyncMock(), AsyncMock())
    assert host.asked == [f"leave {ENDPOINT}"]


async def test_a_container_that_the_managers_forgot_gets_its_address_back(
    autojump_clock: trio.testing.MockClock,
) -> None:
    host = Host()
    host.refusals = [Refused("no leader", 503)]
    overlays, _ = on_shop(host, up=True)
    with trio.move_on_after(60):
        await overlays.run(AsyncMock(), AsyncMock())
    assert host.asked == [f"join 10.128.0.9 db {DB[:12]}"] * 2


async def test_a_task_keeps_its_address_and_gets_it_back_for_as_long_as_it_is_a_guest(
    autojump_clock: trio.testing.MockClock,
) -> None:
    host: Any = Host()
    guests = [on_shop(host, up=True)[1][DB].record]
    overlays = Overlays(host, Table(), host, lambda: guests)
    with trio.move_on_after(60):
        await overlays.run(AsyncMock(), AsyncMock())
    assert host.asked == [f"join 10.128.0.9 db {DB[:12]}"]
    guests.clear()
    with trio.move_on_after(60):
        await overlays.run(AsyncMock(), AsyncMock())
    assert host.asked[1:] == [f"leave {ENDPOINT}"]


async def test_a_network_that_is_gone_is_looked_for_by_its_name_now_and_then(autojump_clock):
    host = Host()
    host.refusals = [NoSuch("network", SHOP)] * 9
    overlays, table = on_shop(host, up=True)
    reconnect = AsyncMock(side_effect=NoSuch("network", "shop"))
    with trio.move_on_after(25):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(overlays.run, reconnect, AsyncMock())
            while True:  # a busy node
                await trio.sleep(1)
                host.poke()
    asked = [call.args[1].config.attachments[0] for call in reconnect.call_args_list]
    assert [(one.name, one.address) for one in asked] == [("shop", "")] * 3
    assert overlays.why_lost(table[DB].record, SHOP) == "network shop not found"


async def test_a_network_that_refuses_keeps_a_container_off_no_other(autojump_clock):
    host = Host()
    host.refusals = [Refused("not attachable", 403)]
    overlays, table = on_shop(host, up=True)
    record = table[DB].record
    (shop,) = record.config.attachments
    both = replace(shop, network="closed"), shop
    table[DB].record = record.changed(config=replace(record.config, attachments=both))
    with trio.move_on_after(1):
        await overlays.run(AsyncMock(), AsyncMock())
    assert ENDPOINT in host.assignment.standalone_endpoints


async def test_a_container_waits_until_its_host_knows_its_swarm_again(
    autojump_clock: trio.testing.MockClock,
) -> None:
    host = Host()
    overlays, table = on_shop(host, up=False)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(overlays.join, table[DB].record)
        await trio.sleep(1)
        host.tell(ENDPOINT)  # from its disk: no manager need be in reach
    assert host.asked == []


async def test_a_new_name_is_told_once_a_manager_answers(autojump_clock) -> None:
    host = Host()
    host.tell(ENDPOINT)
    host.refusals = [Refused("no leader", 503)] * 2
    overlays, table = on_shop(host, up=True)
    with trio.move_on_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(overlays.run, AsyncMock(), AsyncMock())
            await trio.sleep(1)
            table[DB].record = table[DB].record.changed(name="store")
            await overlays.rename(table[DB].record)
    assert host.assignment.standalone_endpoints[ENDPOINT].names == ("store", DB[:12])
    assert [asked.split()[0] for asked in host.asked] == ["join"] * 3


@pytest.mark.parametrize("earlier", [{"address": "10.128.0.5"}, {"mac": "02:00:00:00:00:05"}])
async def test_what_a_backup_has_of_an_earlier_run_is_put_right(autojump_clock, earlier) -> None:
    host = Host()
    host.tell(ENDPOINT, **earlier)
    with trio.move_on_after(60):
        await on_shop(host, up=True)[0].run(AsyncMock(), AsyncMock())
    told = host.assignment.standalone_endpoints[ENDPOINT]
    assert (told.address, told.mac, len(host.asked)) == ("10.128.0.9", MAC, 2)


@pytest.mark.parametrize(
    ("asked_for", "field", "value"),
    [
        ("asked_address", "address", "10.128.0.77"),
        ("asked_mac", "mac", "02:00:00:00:00:77"),
        ("asked_ipv6", "address_ipv6", "fd00::77"),
    ],
)
async def test_an_address_that_is_not_given_back_yet_overrides_no_request(
    asked_for, field, value
) -> None:
    host = Host()
    host.tell(ENDPOINT)
    overlays, table = on_shop(host, up=False)
    record = table[DB].record
    both = SwarmNetwork(subnet="10.128.0.0/24", subnet_ipv6="fd00::/64")
    asked = Attachment(network=SHOP, name="shop", swarm=both, **{asked_for: value})
    record = record.changed(config=replace(record.config, attachments=(asked,)))
    for _ in range(2):
        assert getattr((await overlays.join(record)).config.attachments[0], field) == value
    assert len(host.asked) == 2  # the second time no manager is needed


async def test_a_renamed_container_starts_with_no_manager_in_reach() -> None:
    host = Host()
    host.tell(ENDPOINT)
    host.refusals = [Refused("no leader", 503)]
    overlays, table = on_shop(host, up=False)
    joined = await overlays.join(table[DB].record.changed(name="store"))
    assert joined.config.attachments[0].address == "10.128.0.9"
