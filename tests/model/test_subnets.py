"""The gateway that a subnet gets where nobody chose one."""

from __future__ import annotations

from ipaddress import ip_network

from swarmlet.model.subnets import usual_gateway


def test_an_auxiliary_name_without_an_address_reserves_none() -> None:
    subnet, part = ip_network("10.60.0.0/24"), "10.60.0.128/25"
    assert usual_gateway(subnet, part, [""]) == "10.60.0.128"
    assert usual_gateway(subnet, part, ["", "10.60.0.128"]) == "10.60.0.1"
