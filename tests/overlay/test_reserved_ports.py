"""Linux draws no published port for a program of the host."""

from __future__ import annotations

import socket
from dataclasses import replace
from functools import partial

import pytest

from overlay.netns import run_in_netns
from overlay.reservedports import DRAWN, RESERVED, read_list, reserve, to_reserve, write_list
from overlay.topology import Protocol, PublishedPort
from tests.overlay.lab import laboratory, reconciling, run_in
from tests.overlay.shop import wanted


def test_lists_are_written_as_the_kernel_writes_them():
    for text, ports in ("", set()), ("80,82-84,90", {80, 82, 83, 84, 90}):
        assert (read_list(f"{text}\n"), write_list(ports)) == (ports, text)


def test_only_what_could_be_drawn_is_reserved_and_a_quarter_is_left():
    assert to_reserve([80, 100, 101, 108], range(100, 108), {101}) == {100}
    assert to_reserve(range(200), range(100, 108), {5, 107}) == {100, 101, 102, 103, 104}
    assert to_reserve([100], range(100, 108), set(range(101, 108))) == set()


def drawn():
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.bind(("", 0))
        return client.getsockname()[1]


@pytest.mark.level4
async def test_published_ports_are_not_drawn_and_the_hosts_own_reservations_stay(tmp_path):
    with laboratory(tmp_path, hosts=2) as lab:
        host = lab.hosts[0]
        there = partial(run_in_netns, host.namespace)
        there(lambda: DRAWN.write_text("50000 50007"))
        there(lambda: RESERVED.write_text("9000,50000"))

        def publishing(*ports):
            port = partial(PublishedPort, protocol=Protocol.UDP, target_port=80, backends=())
            return replace(wanted(lab, host), published_ports=tuple(port(port=n) for n in ports))

        async with reconciling(host):
            await host.reconciler.converge(publishing(8080, 50000, 50001, 50002, 50003))
            assert {there(drawn) for _ in range(200)} <= {50004, 50005, 50006, 50007}
        host = host.restarted()
        async with reconciling(host):
            await host.reconciler.converge(publishing(50003))
            assert there(RESERVED.read_text) == "9000,50000,50003\n"
            run_in(host.namespace, "sysctl", "-w", "net.ipv4.ip_local_reserved_ports=9001")
            await host.reconciler.heal()
            assert there(RESERVED.read_text) == "9001,50003\n"
        await host.reconciler.remove_all()
        assert there(RESERVED.read_text) == "9001\n"


@pytest.mark.level4
def test_thousands_of_single_ports_come_and_go(tmp_path):
    with laboratory(tmp_path, hosts=1) as lab:
        there = partial(run_in_netns, lab.hosts[0].namespace)
        whole = partial(run_in, lab.hosts[0].namespace, "dd", f"if={RESERVED}", "bs=1M")
        there(lambda: RESERVED.write_text("65000"))
        for ports in range(40000, 50000, 2), range(40001, 50000, 2), ():
            there(partial(reserve, ports, tmp_path / "note"))
            assert read_list(whole()) == {*ports, 65000}
