"""WireGuard's devices come back because the kernel tells of their loss."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from overlay.tunnel import MISSING
from swarmlet.network.encryption import can_encrypt
from tests.lab import Lab

pytestmark = [pytest.mark.level4, pytest.mark.skipif(not can_encrypt(), reason=MISSING)]

#: Never looks of its own accord.
SCENARIO = """
import math, pathlib, sys, trio
sys.path.insert(0, sys.argv[2])
from swarmlet.network import nattunnel
from swarmlet.util.waiting import Notifier
from tests.network.test_topology import node

async def main():
    nattunnel.LOOK, nattunnel.NOTICE_SECONDS, made = math.inf, 0, Notifier()
    end = nattunnel.NatTunnel(pathlib.Path(sys.argv[1]), made.ring, lambda: True)
    own = node("a", 1)
    end.begin(own.id)
    end.hear("198.51.100.9", "192.168.1.10")
    end.want([own], ())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(end.run)
        await made.wait()
        for harm in "route flush", "address flush", "link set down", "link delete":
            since = made.rung
            await trio.run_process(["ip", *harm.split(), "dev", "swl-detour"])
            await made.wait_beyond(since)
        nursery.cancel_scope.cancel()

trio.run(main)
"""
ENCRYPTED = """
import ipaddress, math, pathlib, sys, trio
from overlay import naming, netns
from swarmlet.network import encryption
from swarmlet.util.waiting import Notifier

async def main():
    folder, made, make = pathlib.Path(sys.argv[1]), Notifier(), encryption.make_tunnel
    path = folder / "netns" / naming.TUNNEL_NAMESPACE
    netns.run_in_thread(lambda: netns.create(path))

    async def make_and_tell(tunnel):
        assert await make(tunnel) == ""
        made.ring()
        return ""

    encryption.LOOK, encryption.make_tunnel = math.inf, make_and_tell
    own = encryption.Encryption(folder, folder, lambda: None)
    address = ipaddress.ip_address(sys.argv[2])
    own.want(encryption.Wanted(address=address, port=7947, mtu_bytes=1500, peers=()), 1, ())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(own.run)
        await made.wait()
        for harm in "route flush", "link delete":
            since, command = made.rung, f"ip {harm} dev swl-wg0"
            await trio.run_process(["nsenter", f"--net={path}", *command.split()])
            await made.wait_beyond(since)
        nursery.cancel_scope.cancel()
    netns.remove(path)

trio.run(main)
"""


async def test_what_another_program_takes_of_the_nat_tunnel_is_noticed() -> None:
    async with Lab(1) as lab:
        (host,) = lab.hosts
        await host.run(
            sys.executable, "-c", SCENARIO, str(lab.folder), str(Path(__file__).parents[2])
        )
        assert "static" in (await host.run("ip", "route", "show", "dev", "swl-detour")).stdout


async def test_so_it_is_with_the_device_of_encrypted_networks() -> None:
    async with Lab(1) as lab:
        (host,) = lab.hosts
        await host.run(sys.executable, "-c", ENCRYPTED, str(lab.folder), host.address)
