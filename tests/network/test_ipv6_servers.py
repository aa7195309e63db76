"""Which published ports the kernel takes to a server of IPv6, and by which rules."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv6Address, IPv6Network, ip_address, ip_network

import pytest
import trio

from overlay.publishing import onward_rules
from overlay.sockets import Socket
from overlay.staleflows import survivors
from overlay.topology import Listener, Protocol, Redirect
from swarmlet.network.ipv6proxy import PAUSE_MAX, Ipv6Servers, Place, served
from tests.doubles import do_without_threads
from tests.network.test_ipv6proxy import GATEWAY, PORT, topology

OWN = IPv6Address("fd00:30::2")
WEB = Protocol.TCP, PORT.target_port
PLACE = Place("127.0.0.1", OWN, frozenset({WEB}))
BY_IPV4 = Socket(Listener(protocol=Protocol.TCP, port=PORT.target_port), 1)
BY_BOTH = replace(BY_IPV4, takes_ipv6=True)


def at(address):
    return replace(BY_BOTH, listener=replace(BY_BOTH.listener, address=ip_address(address)))


@pytest.mark.parametrize("before", [False, True])
@pytest.mark.parametrize(
    ("sockets", "after"),
    [
        ([BY_BOTH], True),
        ([BY_IPV4, at("::")], True),
        ([at(OWN)], True),
        ([BY_IPV4], False),
        ([BY_IPV4, at("::1")], False),
        ([], None),
        ([replace(BY_BOTH, listener=Listener(protocol=Protocol.UDP, port=WEB[1]))], None),
    ],
)
def test_the_sockets_at_a_port_decide(sockets, before, after) -> None:
    found = served(PLACE, sockets, PLACE.ports if before else frozenset())
    assert found == ({WEB} if (before if after is None else after) else set())


async def test_servers_are_found_soon_and_looked_at_seldom(monkeypatch, autojump_clock) -> None:
    sockets: list[Socket] = []
    looks: list[float] = []
    changes: list[float] = []

    def look(*_):
        looks.append(trio.current_time())
        return sockets

    do_without_threads(monkeypatch)
    monkeypatch.setattr("swarmlet.network.sockets.run_in_netns", look)
    plain = topology(PORT)
    sandbox = replace(plain.sandboxes[0], gateway=replace(GATEWAY, address_ipv6=OWN))
    dual = replace(plain, sandboxes=(sandbox,), gateway_ipv6=IPv6Network("fd00:30::/64"))
    servers = Ipv6Servers(str, lambda: changes.append(trio.current_time()))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(servers.run)
        assert await servers.update(plain) == {}
        await trio.sleep(100)
        assert not looks, "it has no address of IPv6"
        assert await servers.update(dual) == {}
        await trio.sleep(8)
        sockets.append(BY_BOTH)
        await trio.sleep(1.1)
        assert len(changes) == 1
        assert await servers.update(dual) == {(PLACE.address, WEB): OWN}
        looks.clear()
        sockets[:] = [BY_IPV4]
        await trio.sleep(PAUSE_MAX)
        assert (len(looks), len(changes)) == (1, 2)
        assert await servers.update(dual) == {}
        nursery.cancel_scope.cancel()


def test_a_port_at_one_address_is_not_taken_to_the_server_of_all_others() -> None:
    everywhere = Redirect(protocol=Protocol.TCP, port=80, to=40000, onward=(OWN, 8080))
    other = Redirect(protocol=Protocol.TCP, port=80, to=40001, within=ip_network("fd00::5"))
    (rule,) = onward_rules([everywhere, other, replace(other, port=81)], "link")
    assert rule.startswith("tcp dport 80 ip6 daddr != fd00::5/128 iifname")
    (rule,) = onward_rules([replace(other, onward=(OWN, 8080))], "link")
    assert rule.startswith("tcp dport 80 ip6 daddr fd00::5/128 iifname")


def test_datagrams_keep_their_way_unless_it_leads_nowhere() -> None:
    by_daemon = Redirect(protocol=Protocol.UDP, port=53, to=40000)
    before, after = (
        replace(topology(), redirects=(one,))
        for one in (by_daemon, replace(by_daemon, onward=(OWN, 53)))
    )
    assert survivors(before, after) is None, "a call would go on from another address"
    back = survivors(after, before)
    assert back is not None
    assert back.opened == {53}
