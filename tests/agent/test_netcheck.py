"""`net check` while containers come and go."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from swarmlet.agent import netcheck
from tests.agent.test_topology import SHOP, built, usual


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
