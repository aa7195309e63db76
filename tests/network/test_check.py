"""`net check` names the hop where a way ends, also while containers come and go."""

from __future__ import annotations

import socket
from dataclasses import replace
from ipaddress import ip_address
from itertools import groupby
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from overlay.resources import HOST, Passage, Ruleset
from swarmlet.api.host import netcheck as api
from swarmlet.cluster.session import Kind
from swarmlet.http.exchange import ApiError
from swarmlet.network import nattunnel
from swarmlet.network.check import check, probes
from tests.network.test_topology import INGRESS, SHOP, built, endpoint, network, node, usual


class Host:
    """It has one task on the network shop, and a kernel that is in order."""

    common_mtu_bytes = 1400
    tunnel_fault = ""

    def __init__(self, *more):
        self.assignment = usual(*more)
        self.nat_tunnel = SimpleNamespace(fault="", is_stranded=False)
        self.topology = built(self.assignment)

    def path_of(self, sandbox):
        return f"/netns/{sandbox}"

    async def wanted(self):
        return frozenset()

    async def heal(self):
        return frozenset()


@pytest.fixture(autouse=True)
def checksums(monkeypatch):
    monkeypatch.setattr(check, "loses_checksums", AsyncMock(return_value=False))


@pytest.fixture(autouse=True)
def routes(monkeypatch):
    made = Host().topology

    def source(to):
        return made.gateway_address if to in made.gateway else made.own_ingress.address

    monkeypatch.setattr(check, "source_toward", source)


@pytest.mark.parametrize("is_reached", [True, False])
async def test_silent_ports_are_no_fault_between_nodes_without_ipv6(monkeypatch, is_reached):
    monkeypatch.setattr(check.NetCheck, "_mesh_ports", lambda _: {8080})
    monkeypatch.setattr(check, "connect", AsyncMock(return_value=probes.SILENT))
    monkeypatch.setattr(check, "ping", AsyncMock(return_value=is_reached))
    found = await check.check_by_ipv6(Host(), ip_address("fd77::2"))
    assert (bool(found.faults), bool(found.notes)) == (is_reached, not is_reached)


@pytest.mark.parametrize("ends", [True, False])
async def test_a_container_that_ends_meanwhile_is_not_a_fault(monkeypatch, ends):
    host = Host()

    async def silent(source, *_, **__):
        if source == Path("/netns/t5"):
            left = () if ends else host.topology.sandboxes
            host.topology = replace(host.topology, sandboxes=left)
        return False

    async def connects(*_, **__):
        return ""

    monkeypatch.setattr(check, "ping", silent)
    monkeypatch.setattr(check, "resolves", silent)
    monkeypatch.setattr(check, "connect", connects)
    faults = (await check.check(host, SHOP)).faults
    assert {fault.hop for fault in faults} == (
        set() if ends else {"container", "VXLAN port", "name"}
    )
    assert len(set(faults)) == len(faults)


async def faults_with(monkeypatch, silent, failure="", host=None, fits=1500, line=0):
    """What is found where the addresses *silent* answer no ping, and connections end so."""

    async def ping(source, address, size_bytes=0):
        most = line if line and source == probes.HOST else fits
        return str(address) not in silent and size_bytes <= most

    async def resolves(*_):
        return True

    async def connect(*_, **__):
        return failure

    monkeypatch.setattr(check, "ping", ping)
    monkeypatch.setattr(check, "resolves", resolves)
    monkeypatch.setattr(check, "connect", connect)
    return (await check.check(host or Host(), SHOP)).faults


@pytest.mark.parametrize(
    ("failure", "cause"),
    [(probes.SILENT, "the host is off"), (probes.REFUSED, "its daemon does not run")],
)
async def test_a_host_that_is_away_is_named_once_for_all_on_it(monkeypatch, failure, cause):
    (fault,) = await faults_with(monkeypatch, {"10.128.0.6", "10.128.0.7"}, failure)
    assert (fault.to, fault.hop) == ("b", "underlay")
    assert fault.advice.startswith(f"10.0.0.2:7947 (TCP) {failure}: {cause}")


async def test_a_shut_port_is_named_once_for_all_behind_it(monkeypatch):
    (fault,) = await faults_with(monkeypatch, {"10.128.0.6", "10.128.0.7"})
    assert fault.hop == "VXLAN port"
    assert fault.to.endswith(" and 1 more on b")


async def test_a_virtual_ip_is_named_only_if_the_tasks_behind_it_answer(monkeypatch):
    assert await faults_with(monkeypatch, set()) == ()
    (fault,) = await faults_with(monkeypatch, {"10.128.0.2"})
    assert (fault.network, fault.to, fault.hop) == (SHOP, "web (10.128.0.2)", "virtual IP")
    (fault,) = await faults_with(monkeypatch, {"10.128.0.2", "10.128.0.6"})
    assert fault.hop == "container"


async def test_a_host_alone_without_containers_is_not_asked_to_heal():
    host = Host()
    host.node, host.heal, host.topology = "", None, replace(host.topology, sandboxes=())
    assert await check.check(host) == check.Checked(0, ())


async def test_a_port_that_refuses_is_told_from_one_that_is_silent():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        assert await probes.connect(*closed.getsockname()) == probes.REFUSED


async def test_a_broken_hop_is_waited_for_once_for_all_networks_and_ports(
    monkeypatch, autojump_clock
):
    async def ping(_, address, **__):
        await trio.sleep(3)
        return str(address) == "10.128.1.5"  # this host's own task

    async def connect(_, port, **__):
        if port == 7947:
            return ""
        await trio.sleep(3)
        return probes.SILENT

    async def resolves(*_):
        return True

    monkeypatch.setattr(check, "ping", ping)
    monkeypatch.setattr(check, "resolves", resolves)
    monkeypatch.setattr(check, "connect", connect)
    faults = (await check.check(Host())).faults
    assert [name for name, _ in groupby(fault.network for fault in faults)] == [INGRESS, SHOP, ""]
    assert trio.current_time() == 3


async def test_a_vpn_that_takes_the_ways_to_containers_is_named(monkeypatch):
    monkeypatch.setattr(check, "source_toward", lambda _: ip_address("100.64.0.1"))
    assert [fault.hop for fault in await faults_with(monkeypatch, set())] == ["route", "route"]


async def test_ipv4_need_not_carry_the_least_size_of_ipv6(monkeypatch):
    host = Host((Kind.NETWORK, SHOP, replace(network(SHOP), subnet_ipv6="fd00::/64")))
    host.common_mtu_bytes = 1280
    host.topology = replace(host.topology, endpoints=Host().topology.endpoints)
    assert await faults_with(monkeypatch, set(), host=host, fits=1230) == ()
    (fault,) = await faults_with(monkeypatch, set(), host=host, fits=1229)
    assert fault.hop == "MTU"


@pytest.mark.parametrize(("line", "advice"), [(1500, "flush cache"), (1499, "something between")])
async def test_a_line_is_blamed_only_if_it_is_narrow(monkeypatch, line, advice):
    host = Host()
    host.common_mtu_bytes = 1500
    (fault,) = await faults_with(monkeypatch, set(), host=host, fits=1400, line=line)
    assert advice in fault.advice


async def test_behind_a_router_the_nat_tunnel_and_the_relay_are_named(monkeypatch):
    a, b, c = (
        replace(node(id_, n), detour_address=f"240.0.0.{n}") for n, id_ in enumerate("abc", 1)
    )
    a, c = (replace(one, address=one.detour_address) for one in (a, c))
    host = Host(*((Kind.NODE, one.id, one) for one in (a, b, c)))
    host.topology = built(host.assignment, address=a.address)
    host.nat_tunnel.relay_to = {c.address: b.detour_address}.get
    faults = await faults_with(monkeypatch, {"240.0.0.2", "10.128.0.6", "10.128.0.7"}, host=host)
    assert {fault.hop for fault in faults} == {"detour"}
    faults = await faults_with(monkeypatch, set(), probes.SILENT, host)
    assert [fault.to for fault in faults if "b, which relays" in fault.advice] == ["c"]


async def found_on_dual_stack(monkeypatch, is_lost, *more):
    host = Host(
        (Kind.NETWORK, SHOP, replace(network(SHOP), subnet_ipv6="fd00::/64")),
        (Kind.NETWORK, INGRESS, replace(network(INGRESS, ingress=True), subnet_ipv6="fd01::/64")),
        *more,
    )

    async def ping(source, address, **_):
        return not is_lost(source, address)

    monkeypatch.setattr(check, "ping", ping)
    monkeypatch.setattr(check, "resolves", AsyncMock(return_value=True))
    monkeypatch.setattr(check, "connect", AsyncMock(return_value=""))
    monkeypatch.setattr(check.NetCheck, "_check_routes", lambda _: None)
    monkeypatch.setattr(check.NetCheck, "_own_ipv6", lambda _: None)
    monkeypatch.setattr(check, "notes_on_ipv6", AsyncMock(return_value=[]))
    return (await check.check(host)).faults


@pytest.mark.parametrize("version", [4, 6])
async def test_a_host_that_drops_a_version_of_ip_is_named_and_no_task(monkeypatch, version):
    (fault,) = await found_on_dual_stack(
        monkeypatch, lambda source, to: source == probes.HOST and to.version == version
    )
    assert (fault.network, fault.to, fault.hop) == ("", "this host", "firewall")
    assert f"by IPv{version}" in fault.advice


async def test_no_vxlan_port_is_blamed_by_a_host_that_does_not_hear_its_own_tasks(monkeypatch):
    own = Kind.ENDPOINT, "t5.ingr1", endpoint("t5", "a", 5, ready=True, on=INGRESS)
    faults = await found_on_dual_stack(monkeypatch, lambda by, _: by == probes.HOST, own)
    assert {fault.hop for fault in faults} == {"firewall"}


async def test_a_container_that_is_silent_by_ipv6_alone_has_not_ended(monkeypatch):
    (fault,) = await found_on_dual_stack(monkeypatch, lambda _, to: str(to) == "fd00::6")
    assert fault.hop == "container"
    assert "IPv6 alone" in fault.advice


async def test_a_node_that_found_the_ingress_network_full_is_named(monkeypatch):
    async def connect(*to, **_):
        return probes.REFUSED if to == ("10.0.0.2", 8080) else ""

    monkeypatch.setattr(check, "ping", AsyncMock(return_value=True))
    monkeypatch.setattr(check, "resolves", AsyncMock(return_value=True))
    monkeypatch.setattr(check, "connect", connect)
    host = Host((Kind.NODE, "b", replace(node("b", 2), ingress=None)))
    (fault,) = (await check.check(host)).faults
    assert "b has no address on the ingress network" in fault.advice


@pytest.mark.parametrize(
    ("by_tcp", "hop"), [(probes.REFUSED, "firewall"), (probes.SILENT, "VXLAN port")]
)
async def test_tcp_tells_a_host_that_drops_icmp_from_a_shut_port(monkeypatch, by_tcp, hop):
    async def connect(_, port, **__):
        return "" if port == 7947 else by_tcp

    monkeypatch.setattr(check, "ping", AsyncMock(return_value=False))
    monkeypatch.setattr(check, "connect", connect)
    host = Host()
    host.node, host.topology = "a", replace(host.topology, sandboxes=())
    assert [fault.hop for fault in (await check.check(host, INGRESS)).faults] == [hop]


async def test_a_reloaded_firewall_is_a_note_and_other_damage_a_fault(monkeypatch):
    host = Host()
    host.heal = AsyncMock(return_value={Ruleset(HOST, "ip swl", ()), Passage(HOST, "swl-*")})
    assert await faults_with(monkeypatch, set(), host=host) == ()
    (note,) = (await check.check(host, SHOP)).notes
    assert "firewall" in note
    host.heal.return_value.add(Ruleset("t5", "ip swl", ()))
    (fault,) = await faults_with(monkeypatch, set(), host=host)
    assert fault.advice.startswith("missing or wrong (ruleset), and right again")


async def test_a_frozen_daemon_is_named_and_no_port(monkeypatch):
    async def connect(address, port, hangs_up=False, **_):
        if port == 7947:
            return probes.STALLED if hangs_up else ""
        return "" if address == "10.0.0.1" else probes.SILENT

    async def ping(_, address, **__):
        return str(address).endswith(".5")  # this host's own task

    monkeypatch.setattr(check, "ping", ping)
    monkeypatch.setattr(check, "resolves", AsyncMock(return_value=True))
    monkeypatch.setattr(check, "connect", connect)
    monkeypatch.setattr("swarmlet.network.interfaces.is_own", "10.0.0.1".__eq__)
    (fault,) = (await check.check(Host())).faults
    assert (fault.to, fault.hop) == ("b", "daemon")


async def test_a_program_that_is_frozen_is_told_from_one_that_runs(monkeypatch):
    async def serve():
        async with await listener.accept() as stream:
            await stream.receive_some()

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener, trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        place = listener.socket.getsockname()
        assert await probes.connect(*place, hangs_up=True) == ""
        monkeypatch.setattr(probes, "PROGRAM_TIMEOUT", 0.01)
        assert await probes.connect(*place, hangs_up=True) == probes.STALLED
        assert await probes.connect(*place) == ""


async def test_a_node_is_waited_for_until_gossip_gives_it_up(monkeypatch, autojump_clock):
    def members():
        return [SimpleNamespace(id="b", state="alive" if trio.current_time() < 100 else "dead")]

    async def forward(*_, **__):
        await trio.sleep(3600)

    call = Mock()
    call.request.peer, call.request.query.text = None, {"node": "b"}.get
    call.node.gossip_state.members = members
    monkeypatch.setattr(api, "forward", forward)
    with pytest.raises(ApiError, match="fell silent"):
        await api.ROUTES[0].handler(call)
    assert trio.current_time() == 100


@pytest.mark.parametrize("at", ["a", "b"])
async def test_a_task_that_waits_for_its_image_is_a_note(monkeypatch, at):
    waiting = (endpoint("t6", at, 6, ready=False, on=on) for on in (SHOP, INGRESS))
    host = Host(*((Kind.ENDPOINT, f"t6.{one.network}", one) for one in waiting))
    silent = {"10.128.0.6", "10.128.0.7", "10.128.1.6"}
    assert await faults_with(monkeypatch, silent, host=host) == ()
    found = await check.check(host)
    assert found.faults == ()
    assert [check.NOT_READY in note for note in found.notes] == [True, True]
    assert ("UDP" in found.notes[0]) is (at == "b")
    await faults_with(monkeypatch, silent, probes.STALLED, host)
    assert bool((await check.check(host)).notes) is (at == "a"), "b is named once"


async def test_a_task_that_runs_and_does_not_listen_yet_must_answer(monkeypatch):
    opening = replace(endpoint("t6", "b", 6, ready=False), opening=True)
    host = Host((Kind.ENDPOINT, "t6.shop1", opening))
    (fault,) = await faults_with(monkeypatch, {"10.128.0.6", "10.128.0.7"}, host=host)
    assert fault.hop == "VXLAN port"


@pytest.mark.parametrize("is_needed", [True, False])
async def test_a_host_says_why_it_has_no_device_of_wireguard(monkeypatch, is_needed):
    vault = Kind.NETWORK, SHOP, replace(network(SHOP), encrypted=True)
    hidden = Kind.NODE, "c", replace(node("c", 3), address="240.0.0.3", detour_address="240.0.0.3")
    host = Host(vault, hidden) if is_needed else Host()
    host.tunnel_fault, host.nat_tunnel.fault = "7949 is in use", "7950 is in use"
    found = {fault.hop: fault.advice for fault in await faults_with(monkeypatch, set(), host=host)}
    assert found == (
        {"WireGuard": host.tunnel_fault, "detour": host.nat_tunnel.fault} if is_needed else {}
    )


async def test_a_host_behind_a_router_is_told_what_to_install(monkeypatch, tmp_path):
    monkeypatch.setattr(nattunnel, "is_own", lambda _: False)
    host = Host()
    has_wireguard = Mock()
    host.nat_tunnel = nattunnel.NatTunnel(tmp_path, lambda: None, has_wireguard)
    for is_installed in False, True:
        has_wireguard.return_value = is_installed
        host.nat_tunnel.hear("198.51.100.9", "192.168.1.10")
        faults = await faults_with(monkeypatch, set(), host=host)
        assert any("install wireguard-go" in one.advice for one in faults) is not is_installed


async def test_a_bridge_within_the_ingress_network_is_not_taken_for_a_vpn(monkeypatch):
    monkeypatch.setattr(check, "source_toward", lambda to: to)
    host = Host()
    networks = host.topology.networks
    (yard,) = (replace(one, id="yard", name="yard", vni=0) for one in networks if one.id == INGRESS)
    host.topology = replace(host.topology, networks=(*networks, yard))
    faults = await faults_with(monkeypatch, set(), host=host)
    assert [one.to for one in faults if "yard overlaps" in one.advice] == ["10.128.1.0/24"]


async def test_a_task_that_is_not_ready_must_answer_if_its_node_has_attached_it(monkeypatch):
    unready = endpoint("t5", "a", 5, ready=False), endpoint("t6", "b", 6, ready=False)
    host = Host(*((Kind.ENDPOINT, f"{one.task}.shop1", one) for one in unready))
    assert await faults_with(monkeypatch, {"10.128.0.6", "10.128.0.7"}, host=host) == ()
    found = await check.check(host, SHOP)
    assert (found.unheard, found.attached) == (("t6", "t7"), ("t5",))
    (fault,) = (await check.check(host, SHOP, attached={"t6"})).faults
    assert fault.hop == "VXLAN port"
