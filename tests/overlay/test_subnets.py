"""A network of several subnets of IPv4: all who are on it reach each other. Level 4."""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest

from overlay.topology import Network, NetworkId, VirtualIp
from tests.overlay.lab import (
    Task,
    answering,
    ask_tcp,
    ask_udp,
    laboratory,
    reconciling,
    topology_of,
)

pytestmark = pytest.mark.level4

FIRST, SECOND = IPv4Network("10.4.0.0/29"), IPv4Network("10.3.0.0/24")
WIDE = Network(id=NetworkId("wide"), name="wide", vni=5004, subnet=FIRST, more_subnets=(SECOND,))


@dataclass(frozen=True)
class OfSecond(Task):
    def address(self, network: Network) -> IPv4Address:
        return SECOND[self.number]


TASKS = [
    Task("one", 0, (WIDE,), 2),
    OfSecond("two", 1, (WIDE,), 12),
    OfSecond("three", 0, (WIDE,), 13),
]
VIRTUAL = VirtualIp(network=WIDE.id, address=FIRST[5], backends=(SECOND[12],))


async def test_tasks_of_all_subnets_reach_each_other(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=2) as lab:
        async with reconciling(*lab.hosts):
            for host in lab.hosts:
                topology = topology_of(lab, host, TASKS, virtual_ips=(VIRTUAL,))
                await host.reconciler.converge(topology)
            one, two, three = (lab.hosts[task.host].sandbox(task.name) for task in TASKS)
            async with answering(two, "two", 80):
                for ask in ask_tcp, ask_udp:
                    assert await ask(one, SECOND[12], 80) == f"two {FIRST[2]}"
                    assert await ask(one, VIRTUAL.address, 80) == f"two {FIRST[2]}"
                    assert await ask(three, VIRTUAL.address, 80) == f"two {SECOND[13]}"
            async with answering(one, "one", 80):
                assert await ask_tcp(two, FIRST[2], 80) == f"one {SECOND[12]}"
            # What the kernel has is what was asked for: another look changes nothing.
            assert [await host.reconciler.heal() for host in lab.hosts] == [0, 0]
