"""An overlay with a range and several subnets of IPv6, from its stack file to its packets."""

from __future__ import annotations

import json
from functools import partial

import pytest
import yaml

from tests.e2e.cluster import swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5

#: The first has room for the gateway, a printer, the virtual address and one task.
POOLS = [
    {
        "subnet": "fd00:1::/64",
        "ip_range": "fd00:1::100/126",
        "aux_addresses": {"printer": "fd00:1::101"},
    },
    {"subnet": "fd00:2::/124", "gateway": "fd00:2::e"},
]
WEB = {
    "image": "busybox",
    "command": ["httpd", "-f", "-h", "/etc"],
    "hostname": "web",
    "networks": ["wide"],
    "stop_grace_period": "0s",
    "deploy": {"placement": {"constraints": ["node.role==manager"]}},
}
WIDE = {"name": "wide", "attachable": True, "enable_ipv6": True, "ipam": {"config": POOLS}}
SHOWN = (
    "{{with .NetworkSettings.Networks.wide}}{{.GlobalIPv6Address}}/{{.GlobalIPv6PrefixLen}}{{end}}"
)


@pytest.mark.costly
async def test_hosts_reach_each_other_across_subnets_of_ipv6() -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        await s.load_busybox(h2)
        file = h1.folder / "plant.yaml"
        file.write_text(json.dumps({"services": {"web": WEB}, "networks": {"wide": WIDE}}))
        await h1.run(
            "swarmlet", "stack", "deploy", "--resolve-image", "never", "-c", str(file), "plant"
        )
        (task,) = await eventually(partial(s.running, "plant_web"), until=bool)
        assert task["NetworksAttachments"][0]["Addresses"][1] == "fd00:1::103/64"
        web = (await h1.run("docker", "ps", "-q")).stdout.strip()
        run, idle = ("docker", "run", "-d", "--network", "wide"), ("busybox", "sleep", "999")
        await h2.run(*run, "--name", "next", *idle)
        await h2.run(*run, "--name", "fixed", "--ip6", "fd00:2::9", *idle)
        for host, name, address in (
            (h1, web, "fd00:1::103/64"),
            (h2, "next", "fd00:2::1/124"),
            (h2, "fixed", "fd00:2::9/124"),
        ):
            assert (
                await host.run("docker", "inspect", "-f", SHOWN, name)
            ).stdout.strip() == address
            assert address in (await host.run("docker", "exec", name, "ip", "address")).stdout
        for host, name, to, address in (
            (h2, "next", "web", "fd00:1::102"),
            (h2, "fixed", "tasks.web", "fd00:1::103"),
            (h1, web, "next", "fd00:2::1"),
            (h1, web, "fixed", "fd00:2::9"),
        ):
            ping = partial(host.run, "docker", "exec", name, "ping", "-6", "-c1", "-W1", to)
            assert f"bytes from {address}:" in (await eventually(ping)).stdout
        fetch = "docker", "exec", "next", "wget", "-qO-", "http://[fd00:1::102]/hostname"
        assert (await h2.run(*fetch)).stdout.strip() == "web"
        assert "all work" in (await h2.run("swarmlet", "net", "check", "wide")).stderr
        (shown,) = json.loads((await h1.run("swarmlet", "network", "inspect", "wide")).stdout)
        assert shown["Status"]["IPAM"]["Subnets"]["fd00:2::/124"]["DynamicIPsAvailable"] == 12
        exported = (await h1.run("swarmlet", "export", "--as", "compose", "plant")).stdout
        assert WIDE.items() <= yaml.safe_load(exported)["networks"]["wide"].items()
