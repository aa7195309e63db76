"""Which tasks manage their network themselves, and which are routers."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from swarmlet.cluster.session import (
    Kind,
)
from swarmlet.model import (
    ContainerTemplate,
    TaskTemplate,
)
from tests.network.test_topology import built, task, usual


@pytest.mark.parametrize(
    ("rights", "manages"),
    [
        ({}, False),
        ({"capabilities_add": ("CAP_NET_RAW",), "sysctls": {"net.core.somaxconn": "9"}}, False),
        ({"capabilities_add": ("CAP_NET_ADMIN",)}, True),
        ({"capabilities_add": ("all",)}, True),
        ({"privileged": True}, True),
        ({"sysctls": {"net.ipv4.ip_forward": "1"}}, True),
        ({"sysctls": {"net.ipv4.ip_forward": "0"}}, False),
        ({"sysctls": {"net.ipv4.conf.all.rp_filter": "1"}}, True),
        ({"sysctls": {"net.netfilter.nf_conntrack_tcp_be_liberal": "0"}}, True),
    ],
)
def test_a_task_that_may_change_its_network_is_left_to_it(
    rights: dict[str, Any], manages: bool
) -> None:
    template = TaskTemplate(container=ContainerTemplate(image="i", **rights))
    given = dataclasses.replace(task("t5"), template=template)
    (sandbox,) = built(usual((Kind.TASK, "t5", given))).sandboxes
    assert sandbox.manages_itself == manages


@pytest.mark.parametrize(
    ("rights", "forwards"),
    [
        ({"capabilities_add": ("NET_ADMIN",)}, True),
        ({"sysctls": {"net.ipv4.ip_forward": "1"}}, True),
        ({"sysctls": {"net/ipv4/conf/eth0/forwarding": "1"}}, True),
        ({"sysctls": {"net.ipv6.conf.all.forwarding": "1"}}, True),
        ({"sysctls": {"net.ipv6.conf.all.forwarding": "0"}}, False),
        ({"sysctls": {"net.ipv6.conf.all.disable_ipv6": "1"}}, False),
    ],
)
def test_which_tasks_are_routers(rights: dict[str, Any], forwards: bool) -> None:
    template = TaskTemplate(container=ContainerTemplate(image="i", **rights))
    given = dataclasses.replace(task("t5"), template=template)
    (sandbox,) = built(usual((Kind.TASK, "t5", given))).sandboxes
    assert sandbox.forwards == forwards
