"""How a host says where others reach it: with an address, an interface, or nothing."""

from __future__ import annotations

import socket
import subprocess
import sys
from contextlib import closing
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from swarmlet.api.convert.swarm import read_init
from swarmlet.daemon.config import (
    GATEWAY_SUBNET,
    Membership,
    Reach,
    Settings,
    _source_toward,
    check_apart,
    present_address,
    reach_of,
)
from swarmlet.daemon.joining import find_data_path, follow_settings
from swarmlet.manager.errors import BadRequest
from tests.daemon.nodes import founder
from tests.lab import eventually

ANYWHERE = "0.0.0.0:7947"


def test_an_interface_stands_for_its_address_and_is_followed() -> None:
    assert reach_of(ANYWHERE, "lo", None) == Reach(
        listen=ANYWHERE, advertise="127.0.0.1", follows_address=True, interface="lo"
    )
    assert reach_of("lo:7000", "lo", None).listen == "127.0.0.1:7000"


def test_an_address_of_another_lan_is_taken_beside_the_one_that_it_is_forwarded_to(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("swarmlet.daemon.config.is_own", {"10.0.0.2", "127.0.0.1"}.__contains__)
    forwarded = Reach(listen="10.0.0.2:7947", advertise="192.168.7.1", card="10.0.0.2")
    plain = Settings(state_dir=tmp_path, run_dir=tmp_path)
    listening = replace(plain, listen="10.0.0.2")
    assert plain.reach("10.0.0.2", "192.168.7.1", None) == forwarded
    assert replace(listening, advertise="192.168.7.1").reach("", "", "10.0.0.9") == forwarded
    for settings, listen in ((plain, ""), (listening, ""), (plain, ANYWHERE), (plain, "127.0.0.1")):
        with pytest.raises(ValueError, match=r"not an address of this host.* --listen-addr"):
            settings.reach(listen, "192.168.7.1", None)

    membership = Membership(cluster="c", node="n", **asdict(forwarded))
    membership.store(tmp_path)
    assert Membership.load(tmp_path) == membership


async def test_a_data_address_of_another_lan_is_taken_beside_its_card(tmp_path, monkeypatch):
    monkeypatch.setattr("swarmlet.daemon.config.is_own", {"10.0.0.2", "10.0.0.3"}.__contains__)
    find, own = partial(find_data_path, "192.168.8.1"), "10.0.0.2"
    direct = Reach(listen=f"{own}:7947", advertise=own)
    forwarded = replace(direct, advertise="192.168.7.1", card=own)
    assert await find(own, direct) == await find("", forwarded) == ("192.168.8.1", own)
    assert await find_data_path("10.0.0.3", own, direct) == ("10.0.0.3", "")
    assert await find_data_path("192.168.7.1", own, forwarded) == ("", "")
    for listen, reach in (
        ("", direct),
        (ANYWHERE, replace(direct, listen=ANYWHERE)),
        (own, replace(direct, follows_address=True)),
    ):
        with pytest.raises(BadRequest, match=r"not an address of this host.* --listen-addr"):
            await find(listen, reach)

    before = Settings(state_dir=tmp_path, run_dir=tmp_path)
    membership = Membership(cluster="c", node="n", settings=before.where, **asdict(direct))
    membership = replace(membership, data_address="192.168.8.1", data_card=own)
    moved = replace(before, listen="10.0.0.3", advertise="10.0.0.3")
    assert (await follow_settings(membership, moved)).data_card == "10.0.0.3"
    assert (await follow_settings(membership, replace(before, advertise=own))).data_address == ""


@pytest.fixture
def domains(monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """What the name server knows."""
    known = {"shop.example": "10.9.9.9", "plant.example": "192.88.99.9"}

    def look_up(name: str, *_: object, **__: object) -> list[tuple[object, ...]]:
        if name not in known:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(0, 0, 0, "", (one, 0)) for one in ("2a00::9", *known[name].split())]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    return known


def test_a_domain_stands_for_its_address_and_is_followed(domains: dict[str, str]) -> None:
    """As of a line to which the provider gives another address each night."""
    assert reach_of(ANYWHERE, "plant.example", None) == Reach(
        listen=ANYWHERE, advertise="192.88.99.9", follows_address=True, interface="plant.example"
    )
    domains["plant.example"] = "192.88.99.10"
    assert present_address("plant.example") == "192.88.99.10"


def test_a_domain_may_name_an_address_of_another_lan_that_is_forwarded(domains, monkeypatch):
    monkeypatch.setattr("swarmlet.daemon.config.is_own", {"10.0.0.2", "127.0.1.1"}.__contains__)
    reach = partial(reach_of, "10.0.0.2", "shop.example", None)
    assert reach(may_be_forwarded=True) == Reach(
        listen="10.0.0.2:7947",
        advertise="10.9.9.9",
        follows_address=True,
        interface="shop.example",
        card="10.0.0.2",
    )
    with pytest.raises(ValueError, match=r"shop.example is 10.9.9.9, .* --listen-addr"):
        reach()
    domains["shop.example"] = "10.0.0.1 10.0.0.2"
    assert reach(may_be_forwarded=True).card == "", "its own address comes first"
    for domains["shop.example"] in ("0.0.0.0", "127.0.1.1", "169.254.1.1"):
        with pytest.raises(ValueError, match="does not lead other nodes to this host"):
            reach(may_be_forwarded=True)


@pytest.mark.parametrize("answer", ["0.0.0.0", "127.0.1.1", "10.9.9.9", ""])
def test_a_domain_is_not_followed_to_where_nobody_finds_the_node(domains, answer):
    domains["plant.example"] = answer
    with pytest.raises(ValueError, match="does not lead other nodes to this host"):
        present_address("plant.example", before="192.88.99.9")


@pytest.mark.parametrize("before", ["192.88.99.8", "192.88.99.9", "2a00::9"])
def test_a_node_stays_with_one_of_its_domains_addresses(domains, before):
    domains["plant.example"] = "192.88.99.9 192.88.99.8"
    assert present_address("plant.example", before=before) == before


async def test_a_node_moves_with_its_domain_and_stays_while_that_is_unknown(
    tmp_path, monkeypatch, domains
):
    failures = iter([socket.gaierror(socket.EAI_AGAIN, "Temporary failure"), ValueError()])
    look_up = socket.getaddrinfo

    def fails_once(*words, **more):
        if failure := next(failures, None):
            raise failure
        return look_up(*words, **more)

    def stored():
        membership = Membership.load(tmp_path)
        return membership and membership.advertise

    monkeypatch.setattr("swarmlet.daemon.node.DOMAIN_LOOK", 0.001)
    with closing(await founder(tmp_path, "plant.example")) as node:
        assert node.address == "192.88.99.9"
        monkeypatch.setattr(node.gossip, "moved", told := Mock())
        monkeypatch.setattr(socket, "getaddrinfo", fails_once)
        domains["plant.example"] = "192.88.99.10"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node._follow_address)
            await eventually(stored, until=lambda address: address == "192.88.99.10")
            nursery.cancel_scope.cancel()
        assert (node.address, told.call_count) == ("192.88.99.10", 1)


async def test_a_forwarded_node_moves_with_its_domain(tmp_path, monkeypatch, domains):
    monkeypatch.setattr("swarmlet.daemon.config.is_own", {"10.0.0.2"}.__contains__)
    monkeypatch.setattr("swarmlet.daemon.node.DOMAIN_LOOK", 0.001)
    with closing(await founder(tmp_path, "shop.example", listen="10.0.0.2")) as node:
        monkeypatch.setattr(node.gossip, "moved", Mock())
        domains["shop.example"] = "10.9.9.10"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node._follow_address)
            await eventually(lambda: node.address, until=lambda address: address == "10.9.9.10")
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize("advertise", ["127.0.0.1", "127.0.0.1:7947", "127.0.0.1:2377"])
def test_an_address_that_was_given_stays(advertise: str) -> None:
    assert reach_of(ANYWHERE, advertise, None) == Reach(listen=ANYWHERE, advertise="127.0.0.1")


def test_a_public_address_may_be_translated_on_the_way() -> None:
    settings = Settings(state_dir=Path("/s"), run_dir=Path("/r"), listen="127.0.0.3:7000")
    reach = settings.reach("", "192.88.99.9", None)
    assert reach == Reach(listen="127.0.0.3:7000", advertise="192.88.99.9")


@pytest.mark.parametrize(
    ("advertise", "reason"),
    [
        ("192.0.2.1", "192.0.2.1 is not an address of this host; it has .*127.0.0.1"),
        ("0.0.0.0", "0.0.0.0 is not an address of this host"),
        ("eth99", "neither an address of this host nor an interface"),
        ("shop.example", "shop.example is 10.9.9.9, which does not lead other nodes to this host"),
        ("nobody.example", "nor a name that is known"),
        ("2001:db8::1", "2001:db8::1 is not an address of this host"),
        ("127.0.0.1:80", "listen on, here 7947"),
    ],
)
@pytest.mark.usefixtures("domains")
def test_where_nobody_could_reach_it_is_refused(advertise: str, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        reach_of(ANYWHERE, advertise, None)


def test_a_node_listens_where_it_says_that_it_is_reached() -> None:
    """`init --advertise-addr` may name another address than the one the daemon was started for."""
    settings = Settings(
        state_dir=Path("/s"), run_dir=Path("/r"), listen="127.0.0.3:7000", advertise="127.0.0.3"
    )
    reach = settings.reach("", "127.0.0.1", None)
    assert (reach.listen, reach.advertise) == ("127.0.0.1:7000", "127.0.0.1")
    with pytest.raises(ValueError, match="only cannot be reached at"):
        settings.reach("127.0.0.1", "127.0.0.2", None)


def test_a_node_that_listens_at_one_address_is_reached_there(monkeypatch) -> None:
    monkeypatch.setattr("swarmlet.daemon.config.own_address", lambda _: "10.0.0.5")
    monkeypatch.setattr("swarmlet.daemon.config.is_own", lambda _: True)
    for toward in (None, "10.0.0.1"):
        assert reach_of("10.1.0.5", "", toward) == Reach(
            listen="10.1.0.5:7947", advertise="10.1.0.5"
        )
        assert reach_of("10.0.0.5", "", toward).follows_address
    assert reach_of("lo", "", None).advertise == "127.0.0.1"
    assert reach_of("lo", "", "10.0.0.1").advertise == "10.0.0.5"


@pytest.mark.parametrize(("setting", "flag"), [(ANYWHERE, "127.0.0.1"), ("127.0.0.1", "")])
def test_a_first_manager_that_could_not_call_itself_is_refused(setting: str, flag: str) -> None:
    settings = Settings(
        state_dir=Path("/s"), run_dir=Path("/r"), listen=setting, advertise="127.0.0.3"
    )
    with pytest.raises(ValueError, match="only cannot be reached at"):
        settings.reach(flag, "", None)


def test_all_addresses_may_be_written_as_with_docker() -> None:
    meant = {":2377": "", "::": "", "[::]:2377": "", ":7000": "0.0.0.0:7000", "::1": "::1"}
    assert {text: read_init({"ListenAddr": text}).listen for text in meant} == meant


def test_a_host_does_not_live_where_its_containers_do() -> None:
    check_apart(GATEWAY_SUBNET, "172.31.10.5")
    with pytest.raises(ValueError, match=r"172.31.200.5, is in .* --gateway-subnet"):
        check_apart(GATEWAY_SUBNET, "172.31.200.5")


LINK = "ip link add card type veth peer name other; ip link set card up; ip link set other up; "
IPV4 = "ip address add 10.0.0.5/24 dev card; "
IPV6 = "ip -6 address add fd00::5/64 dev card nodad; ip -6 route add default via fd00::1; "
OWN_ADDRESS = "from swarmlet.daemon.config import own_address; print(own_address())"


@pytest.mark.level4
@pytest.mark.parametrize(
    ("addresses", "found"),
    [
        pytest.param(IPV4, "10.0.0.5", id="a LAN without a router"),
        pytest.param(IPV4 + IPV6, "10.0.0.5", id="the same, whose router has IPv6 alone"),
        pytest.param(IPV6, "fd00::5", id="a host with IPv6 alone"),
    ],
)
def test_a_host_is_reached_by_ipv4_if_it_has_any(addresses: str, found: str) -> None:
    script = f'{LINK}{addresses}exec "$0" -c "{OWN_ADDRESS}"'
    host = ["unshare", "--net", "sh", "-ec", script, sys.executable]
    done = subprocess.run(host, capture_output=True, text=True, check=False)
    assert done.stdout.strip() == found, done.stderr


def test_the_domain_that_a_node_has_joined_by_outlasts_the_managers_addresses() -> None:
    joined = ["198.51.100.7:7947", "plant.example.com:7947", "[fd00::7]:7947"]
    membership = Membership(cluster="c", node="n", listen="", advertise="", managers=joined)
    moved = membership.with_managers([("198.51.100.8", 7947)])
    assert moved.managers == ["198.51.100.8:7947", "plant.example.com:7947"]
    assert moved.with_managers([("198.51.100.8", 7947)]) == moved == moved.with_managers([])


def test_a_dot_too_many_is_a_name_that_is_not_known() -> None:
    with pytest.raises(ValueError, match="nor a name that is known"):
        reach_of(ANYWHERE, "10.0..1", None)
    assert _source_toward("10.0..1") == ""


@pytest.mark.parametrize("listen", ["[::]:7947", "[::]", "::", ":7947"])
def test_the_settings_may_write_all_addresses_as_init_takes_them(listen: str) -> None:
    assert reach_of(listen, "127.0.0.1", None).listen == "0.0.0.0:7947"


def test_a_host_name_that_is_not_utf8_can_be_told(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("socket.gethostname", lambda: "caf\udce9")
    assert Settings(state_dir=Path("/s"), run_dir=Path("/r")).host_name == "caf\ufffd"
