"""`net check` names the hop where a way ends, also while containers come and go."""

from __future__ import annotations

import socket
from dataclasses import replace
from itertools import groupby
from pathlib import Path

import pytest
import trio

from swarmlet.agent import netcheck
from tests.agent.test_topology import INGRESS, SHOP, built, usual


class Host:
    """It has one task on the network shop, and a kernel that is in order."""

    common_mtu_bytes = 1400

    def __init__(self):
        self.assignment = usual()
        self.topology = built(self.assignment)

    def path_of(self, sandbox):
        return f"/netns/{sandbox}"

    async def wanted(self):
        return frozenset()

    async def heal(self):
        return 0


@pytest.mark.parametrize("ends", [True, False])
async def test_a_container_that_ends_meanwhile_is_not_a_fault(monkeypatch, ends):
    host = Host()

    async def silent(source, *_, **__):
        if source == Path("/netns/t5"):
            left = () if ends else host.topology.sandboxes
            host.topology = replace(host.topology, sandboxes=left)
        return False

    async def connects(*_):
        return ""

    monkeypatch.setattr(netcheck, "_ping", silent)
    monkeypatch.setattr(netcheck, "_resolves", silent)
    monkeypatch.setattr(netcheck, "_connect", connects)
    faults = (await netcheck.check(host, SHOP)).faults
    assert {fault.hop for fault in faults} == (
        set() if ends else {"container", "VXLAN port", "name"}
    )
    assert len(set(faults)) == len(faults)


async def faults_with(monkeypatch, silent, failure=""):
    """What is found where the addresses *silent* answer no ping, and connections end so."""

    async def ping(_, address, **__):
        return str(address) not in silent

    async def resolves(*_):
        return True

    async def connect(*_):
        return failure

    monkeypatch.setattr(netcheck, "_ping", ping)
    monkeypatch.setattr(netcheck, "_resolves", resolves)
    monkeypatch.setattr(netcheck, "_connect", connect)
    return (await netcheck.check(Host(), SHOP)).faults


@pytest.mark.parametrize(
    ("failure", "cause"),
    [(netcheck.SILENT, "the host is off"), (netcheck.REFUSED, "its daemon does not run")],
)
async def test_a_host_that_is_away_is_named_once_for_all_on_it(monkeypatch, failure, cause):
    (fault,) = await faults_with(monkeypatch, {"10.128.0.6", "10.128.0.7"}, failure)
    assert (fault.to, fault.hop) == ("b", "underlay")
    assert fault.advice.startswith(f"10.0.0.2:7947 (TCP) {failure}: {cause}")


async def test_a_virtual_ip_is_named_only_if_the_tasks_behind_it_answer(monkeypatch):
    assert await faults_with(monkeypatch, set()) == ()
    (fault,) = await faults_with(monkeypatch, {"10.128.0.2"})
    assert (fault.network, fault.to, fault.hop) == (SHOP, "web (10.128.0.2)", "virtual IP")
    (fault,) = await faults_with(monkeypatch, {"10.128.0.2", "10.128.0.6"})
    assert fault.hop == "container"


async def test_a_port_that_refuses_is_told_from_one_that_is_silent():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        assert await netcheck._connect(*closed.getsockname()) == netcheck.REFUSED


async def test_a_broken_hop_is_waited_for_once_for_all_networks_and_ports(
    monkeypatch, autojump_clock
):
    async def ping(*_, **__):
        await trio.sleep(3)
        return False

    async def connect(_, port, **__):
        if port == 7947:
            return ""
        await trio.sleep(3)
        return netcheck.SILENT

    async def resolves(*_):
        return True

    monkeypatch.setattr(netcheck, "_ping", ping)
    monkeypatch.setattr(netcheck, "_resolves", resolves)
    monkeypatch.setattr(netcheck, "_connect", connect)
    faults = (await netcheck.check(Host())).faults
    assert [name for name, _ in groupby(fault.network for fault in faults)] == [INGRESS, SHOP, ""]
    assert trio.current_time() == 3
