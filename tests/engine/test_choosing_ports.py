"""The ports of the host that `-P` takes."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace

import pytest

from swarmlet.engine.networks import ports
from swarmlet.engine.networks.ports import EPHEMERAL_FIRST, Use, Uses
from swarmlet.engine.records import PortRequest
from tests.engine.box import box
from tests.lab import eventually


def test_thousands_are_found_with_one_look_at_each(monkeypatch):
    looks, who_has = [], Uses.who_has
    monkeypatch.setattr(Uses, "who_has", lambda *asked: looks.append(1) or who_has(*asked))
    fixed = PortRequest(
        target=80, protocol="udp", first=EPHEMERAL_FIRST + 2, last=EPHEMERAL_FIRST + 2
    )
    config = SimpleNamespace(ports=(fixed,), publish_all=True, exposed=("1000-2999/udp", "22"))
    record = SimpleNamespace(name="pbx", config=config)
    found = ports.publish(record, [Use("udp", "", EPHEMERAL_FIRST + 1, "ntpd")], print)
    assert [one.port - EPHEMERAL_FIRST for one in found] == [2, 0, *range(3, 2002), 0]
    assert len(looks) < 3 * len(found)


def test_a_chosen_port_is_none_that_the_container_names_itself():
    asked = [(0, 0), (8000, 8010), (8000, 8001), (8000, 8000), (EPHEMERAL_FIRST, EPHEMERAL_FIRST)]
    requests = [PortRequest(target=80, first=first, last=last) for first, last in asked]
    record = SimpleNamespace(name="web", config=SimpleNamespace(ports=requests, publish_all=False))
    found = [one.port for one in ports.publish(record, [], print)]
    assert found == [EPHEMERAL_FIRST + 1, 8002, 8001, 8000, EPHEMERAL_FIRST]


def test_all_addresses_of_a_port_get_the_same_one_unless_they_overlap():
    asked = [(80, "0.0.0.0"), (81, "::"), (80, "::"), (81, "127.0.0.1"), (80, "")]
    requests = [PortRequest(target=target, address=address) for target, address in asked]
    record = SimpleNamespace(name="web", config=SimpleNamespace(ports=requests, publish_all=False))
    found = ports.publish(record, [Use("tcp", "::1", EPHEMERAL_FIRST, "other")], print)
    assert [(one.target, one.address) for one in found] == asked
    assert [one.port - EPHEMERAL_FIRST for one in found] == [1, 2, 1, 2, 3]


@pytest.mark.level5
async def test_a_port_that_the_host_has_reserved_is_taken_only_by_its_number():
    async with box() as b:
        await b.host.run("sysctl", "-w", "net.ipv4.ip_local_reserved_ports=49152-49160")
        await b.docker("run", "-d", "--name=web", "-p=80", "-p=49155:81", "busybox", "top")
        for _ in range(2):  # our own reservation of it does not count
            said = (await b.docker("port", "web")).stdout
            assert said.split()[2::3] == ["0.0.0.0:49161", "0.0.0.0:49155"]
            await b.docker("restart", "-t0", "web")


@pytest.mark.level5
async def test_a_service_in_host_mode_passes_over_reserved_ports():
    async with box() as b:
        await b.host.run("sysctl", "-w", "net.ipv4.ip_local_reserved_ports=32768-32777")
        await b.host.run("swarmlet", "init")
        asked = "--name=web", "--publish=mode=host,target=80", "busybox", "top"
        await b.host.run("swarmlet", "service", "create", "-d", *asked)
        tasks = partial(b.docker, "service", "ps", "--format={{.Ports}}", "web")
        shown = await eventually(tasks, until=lambda said: "->" in said.stdout)
        assert "32778->80" in shown.stdout
