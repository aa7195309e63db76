"""Which addresses a host has beside ours, as the kernel tells it. Level 4."""

from __future__ import annotations

import subprocess
from dataclasses import replace
from ipaddress import ip_network
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from overlay import netns
from overlay.hostaddresses import PUBLIC_ROUTES_MAX, HostPrefix, read_host_prefixes
from overlay.naming import Naming
from swarmlet.daemon.config import GATEWAY_SUBNET, Settings
from swarmlet.daemon.gatewaysubnet import settle_gateway
from swarmlet.network.host import HostObserver
from swarmlet.network.interfaces import can_listen_at, is_own
from tests.lab import eventually

pytestmark = pytest.mark.level4

SETTINGS = Settings(state_dir=Path("/s"), run_dir=Path("/r"))


def in_new_host(*commands: str, look: object) -> Any:
    """Return what *look* sees in a namespace of its own, after `ip` has done *commands*."""

    def work() -> object:
        netns.enter_new()
        subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)
        assert callable(look)
        return look()

    return netns.run_in_thread(work)


def card(name: str, address: str) -> tuple[str, ...]:
    return (
        f"link add {name} type bridge",
        f"address add {address} dev {name}",
        f"link set {name} up",
    )


def test_cards_routes_and_vpns_count_and_what_leads_everywhere_does_not() -> None:
    found = in_new_host(
        "link set lo up",
        *card("lan0", "172.19.5.5/16"),
        *card("tun0", "10.1.0.2 peer 10.1.0.1"),
        "route add 10.50.0.0/16 via 172.19.0.1",
        "route add 100.64.3.0/24 dev tun0 table 52",
        "route add default via 172.19.0.1",
        "route add 0.0.0.0/1 dev tun0",
        *card("swl-gw", "172.31.192.1/20"),
        "link set swl-gw alias swl:x",
        look=lambda: read_host_prefixes(Naming()),
    )
    assert found == {
        HostPrefix(ip_network("172.19.0.0/16"), "lan0"),
        HostPrefix(ip_network("10.1.0.1/32"), "tun0"),
        HostPrefix(ip_network("10.1.0.2/32"), "tun0"),
        HostPrefix(ip_network("10.50.0.0/16"), "lan0", is_link=False),
        HostPrefix(ip_network("100.64.3.0/24"), "tun0"),
    }


def test_an_address_that_programs_may_bind_is_not_yet_the_hosts_own() -> None:
    def look() -> set[str]:
        for version in 4, 6:
            Path(f"/proc/sys/net/ipv{version}/ip_nonlocal_bind").write_text("1")
        assert can_listen_at("192.168.1.6")
        wanted = "192.168.1.5", "192.168.1.7", "fd00::5", "127.0.1.1"
        return set(wanted) ^ set(filter(is_own, (*wanted, "192.168.1.6", "fd00::6", "8.8.8.8")))

    assert not in_new_host(
        "link set lo up",
        *card("lan0", "192.168.1.5/24"),
        "address add 192.168.1.7/24 dev lan0",
        "address add fd00::5/64 dev lo nodad",
        look=look,
    )


def test_the_gateway_subnet_is_one_that_the_host_does_not_use() -> None:
    def subnet_with(*commands: str, settings: Settings = SETTINGS) -> object:
        return in_new_host(*commands, look=lambda: settle_gateway(settings).gateway_subnet)

    lan = card("lan0", "172.31.200.1/24")
    assert subnet_with() == GATEWAY_SUBNET
    assert subnet_with(*lan) == "172.31.0.0/20"
    assert subnet_with(*card("vpn", "172.16.0.1/12")) == "192.168.240.0/20"
    chosen = replace(SETTINGS, gateway_subnet="172.31.200.0/24")
    assert subnet_with(*lan, settings=chosen) == "172.31.200.0/24"
    # Containers live with what is there, whatever came later.
    ours = (*card("swl-gw", "192.168.240.1/20"), "link set swl-gw alias swl:x")
    assert subnet_with(*ours, *lan) == "192.168.240.0/20"


def test_the_leader_hears_of_lan_and_vpn_among_a_thousand_routes(tmp_path, monkeypatch) -> None:
    far = ["10.50.0.0/24", "100.127.0.0/24", "172.31.0.0/24", "192.168.9.0/24"]
    found = in_new_host(
        "link set lo up",
        *card("lan0", "192.168.1.5/24"),
        *(f"route add blackhole {1 + n // 256}.{n % 256}.0.0/16" for n in range(1000)),
        *(f"route add 10.8.0.{n} dev lan0" for n in range(250)),
        *(f"route add {subnet} via 192.168.1.1" for subnet in far),
        look=lambda: read_host_prefixes(Naming()),
    )
    assert sum(one.subnet.is_global for one in found) == PUBLIC_ROUTES_MAX
    monkeypatch.setattr("swarmlet.network.host.read_host_prefixes", lambda _: found)
    view = trio.run(HostObserver(ip_network(GATEWAY_SUBNET), tmp_path).look)
    assert {one.subnet for one in view.surroundings} > {"192.168.1.0/24", GATEWAY_SUBNET, *far}


def test_private_routes_have_a_bound_that_spares_the_own_lan(monkeypatch) -> None:
    monkeypatch.setattr("overlay.hostaddresses.PRIVATE_ROUTES_MAX", 5)
    found = in_new_host(
        *card("lan0", "192.168.1.5/24"),
        *(f"route add 10.{n}.0.0/16 via 192.168.1.1" for n in range(20)),
        look=lambda: read_host_prefixes(Naming()),
    )
    assert len(found) == 5 + 1
    assert ip_network("192.168.1.0/24") in {one.subnet for one in found}


def test_a_look_reads_the_links_only_after_a_change(tmp_path: Path, monkeypatch) -> None:
    reads = Mock(wraps=read_host_prefixes)
    monkeypatch.setattr("swarmlet.network.host.read_host_prefixes", reads)
    monkeypatch.setattr("swarmlet.network.host.LOOKS", 600)
    # Trio's threads are kept for all tests, and are in the machine's namespace.
    monkeypatch.setattr(trio.to_thread, "run_sync", AsyncMock(side_effect=lambda f, *a: f(*a)))

    async def look() -> None:
        around = HostObserver(ip_network(GATEWAY_SUBNET), tmp_path)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(around.run)
            await eventually(lambda: around.view.surroundings, until=bool)
            for _ in range(20):
                await around.look()
            assert reads.call_count == 1
            for change, subnet in (
                ("address add 192.168.7.5/24 dev lo", "192.168.7.0/24"),
                ("route add 10.50.0.0/16 dev lo table 52", "10.50.0.0/16"),
                ("address add fd00:7::5/64 dev lo", "fd00:7::/64"),
            ):
                subprocess.run(["ip", *change.split()], check=True)  # noqa: ASYNC221
                assert subnet in {one.subnet for one in (await around.look()).surroundings}
            nursery.cancel_scope.cancel()

    in_new_host("link set lo up", look=lambda: trio.run(look))
