"""What one container asks of its networks harms no other."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from swarmlet.engine.errors import Taken
from swarmlet.engine.networks import addressing as nets
from swarmlet.engine.records import Attachment
from swarmlet.model.networkoptions import NAME_OPTION, SYSCTLS_OPTION
from tests.engine.box import box
from tests.engine.test_networks import YARD, record

NETWORKS = {YARD.id: YARD}


@pytest.mark.parametrize("fault", [{"interface": "a/b"}, {"interface": "gw0"}, {"mac": "x"}])
def test_a_stored_container_whose_network_cannot_be_is_left_out_alone(fault: Any) -> None:
    good = nets.attach(record(Attachment(network=YARD.id)), NETWORKS, ())
    bad = record(replace(good.config.attachments[0], **fault)).changed(id="d" * 64)
    found = nets.topology_of([bad, good], NETWORKS)
    assert found.faults.keys() == {bad.id}
    assert replace(found, faults={}) == nets.topology_of([good], NETWORKS)


def test_a_container_is_once_on_a_network_that_was_made_again() -> None:
    """It was stopped on the old one, and then connected to the new one."""
    old, new = (Attachment(network=id_, name="yard") for id_ in ("b" * 64, YARD.id))
    (attachment,) = nets.attach(record(old, new), NETWORKS, ()).config.attachments
    assert attachment.network == YARD.id


def test_a_mac_that_was_copied_from_inspect_is_not_given_to_another() -> None:
    new = record(Attachment(network=YARD.id))
    (first,) = nets.attach(new, NETWORKS, ()).config.attachments
    copy = record(Attachment(network=YARD.id, asked_address="172.20.0.9", asked_mac=first.mac))
    (second,) = nets.attach(new, NETWORKS, [nets.attach(copy, NETWORKS, ())]).config.attachments
    assert (second.address, second.mac == first.mac) == (first.address, False)


@pytest.mark.parametrize("address", ["172.20.0.0", "172.20.3.255"])
def test_the_ends_of_a_subnet_are_not_given(address: str) -> None:
    with pytest.raises(Taken):
        nets.attach(record(Attachment(network=YARD.id, asked_address=address)), NETWORKS, ())


@pytest.mark.level5
async def test_a_container_is_refused_and_the_others_go_on() -> None:
    async with box() as b:
        await b.host.stop_daemon()
        await b.host.start_daemon("--gateway-subnet", "172.31.200.0/29")  # room for five
        await b.host.wait_ready()
        await b.docker("network", "create", "--ipv6", "yard")
        await b.docker("network", "create", "shed")
        mac = ("--mac-address", "02:00:00:00:00:05")
        await b.docker("run", "-d", "--name", "db", "--network", "yard", *mac, "busybox", "top")
        await b.docker("run", "-d", "--name", "web", *mac, "busybox", "top")
        for name in ("db", "web"):
            assert await b.out("exec", name, "cat", "/sys/class/net/eth0/address") == mac[1]
        for name in ("eth0", "lo", "a/b", "all"):
            option = f"--driver-opt={NAME_OPTION}={name}"
            assert repr(name) in await b.refused("network", "connect", option, "yard", "web")
        assert list((await b.inspect("web"))["NetworkSettings"]["Networks"]) == ["bridge"]
        for network in ("yard", "bridge"):
            said = await b.refused("run", "--network", network, *mac, "busybox", "true", code=125)
            assert f"is taken on network {network}" in said
        asked = json.dumps({"Container": "db", "EndpointConfig": {"MacAddress": mac[1]}}).encode()
        answer = await b.host.api("POST", "/networks/bridge/connect", asked)
        assert b"is taken on network bridge" in answer.body
        group = ("--mac-address", "01:00:00:00:00:05", "busybox", "true")
        assert "not the address of one interface" in await b.refused("run", *group, code=125)

        # What is set of an interface takes the place of what the network would set.
        for network, name, value, has_ipv6 in (
            ("yard", "disable_ipv6", "1", False),
            ("yard", "accept_ra", "02", True),
            ("shed", "disable_ipv6", "0", True),
        ):
            on = f"name={network},driver-opt={SYSCTLS_OPTION}=net.ipv6.conf.IFNAME.{name}={value}"
            script = f"cat /proc/sys/net/ipv6/conf/eth0/{name}; ip address show eth0"
            said = await b.out("run", "--rm", "--network", on, "busybox", "sh", "-c", script)
            assert (said[0], "inet6" in said) == (value[-1], has_ipv6)

        # One that turns IPv6 off gets no such address, on a later network either.
        await b.docker("network", "create", "--ipv6", "barn")
        off = ("--sysctl", "net.ipv6.conf.all.disable_ipv6=1", "--network", "barn")
        await b.docker("run", "-d", "--name", "old", *off, "busybox", "top")
        await b.docker("network", "connect", "yard", "old")
        await b.docker("exec", "db", "ping", "-c1", "old")
        networks = (await b.inspect("old"))["NetworkSettings"]["Networks"]
        assert [one["GlobalIPv6Address"] for one in networks.values()] == ["", ""]
        await b.swarmlet("network", "create", "--ipv6", "--ipv4=false", "six")
        assert "has only IPv6" in await b.refused("network", "connect", "six", "old")
        await b.docker("rm", "-f", "old")

        on = f"name=yard,driver-opt={SYSCTLS_OPTION}=net.ipv6.conf.IFNAME.hop_limit=999"
        said = await b.refused("run", "--rm", "--network", on, "busybox", "true", code=125)
        assert "does not take 999 for net/ipv6/conf/eth0/hop_limit" in said

        for _ in range(3):
            await b.docker("run", "-d", "busybox", "top")
        assert "larger --gateway-subnet" in await b.refused("run", "busybox", "true", code=125)
        await b.docker("network", "connect", "yard", "web")
        await b.docker("exec", "web", "ping", "-4", "-c1", "db")
