"""Random calls on networks and containers, with odd options: the bystanders never notice."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from typing import Any

import pytest

from swarmlet.model.networkoptions import NAME_OPTION, SYSCTLS_OPTION
from tests.e2e.cluster import swarm
from tests.seeds import fresh

pytestmark = pytest.mark.level5

STEPS = 300
NETWORKS, CONTAINERS = ["n1", "n2", "n3"], ["x1", "x2", "x3", "x4"]  # no id begins so
BRIDGE = "com.docker.network.bridge."
SETTINGS = ["4.conf.IFNAME.rp_filter=01", "6.conf.IFNAME.accept_ra=2"]
SETTINGS += [f"6.conf.IFNAME.disable_ipv6={value}" for value in "01"]


class Chance(random.Random):
    def some(self, share: float, fields: dict[str, Any]) -> dict[str, Any]:
        return {name: value for name, value in fields.items() if self.random() < share}

    def endpoint(self, network: str) -> dict[str, Any]:
        number, last = network[-1] if network in NETWORKS else 9, self.choice([0, 1, 2, 3, 255])
        addresses = {"IPv4Address": f"10.78.{number}.{last}", "IPv6Address": f"fd78:{number}::2"}
        options = {
            NAME_OPTION: self.choice(["eth0", "eth1", "gw0", "lo", "lan0", "a/b", ""]),
            SYSCTLS_OPTION: f"net.ipv{self.choice(SETTINGS)}",
        }
        fields = {
            "Aliases": [self.choice(["x1", "good", "x" * 70, "a.b.", "é", ""])],
            "MacAddress": self.choice(["02:00:00:00:00:01", "01:00:00:00:00:01"]),
            "IPAMConfig": self.some(0.5, addresses),
            "Links": [f"{self.choice(CONTAINERS)}:good"],
            "DriverOpts": self.some(0.6, options),
        }
        return self.some(0.2, fields)

    def network(self, name: str) -> dict[str, Any]:
        has_ipv6 = self.random() < 0.4
        subnets = [f"10.78.{name[-1]}.0/{self.choice([24, 29])}", f"fd78:{name[-1]}::/64"]
        options = {
            f"{BRIDGE}enable_icc": "false",
            f"{BRIDGE}gateway_mode_ipv4": "routed",
            "com.docker.network.driver.mtu": self.choice(["600", "1280", "9000"]),
            "com.docker.network.container_iface_prefix": "lan",
        }
        return {
            "Name": name,
            "Driver": self.choice(["bridge", "bridge", "overlay"]),
            "Attachable": True,
            "Internal": self.random() < 0.2,
            "EnableIPv6": has_ipv6,
            "IPAM": {"Config": [{"Subnet": subnet} for subnet in subnets[: 1 + has_ipv6]]},
            "Options": self.some(0.15, options),
        }

    def container(self) -> dict[str, Any]:
        mode = self.choice([*NETWORKS, "bridge", "none", f"container:{self.choice(CONTAINERS)}"])
        more = {"PortBindings": {"80/tcp": [{"HostPort": "8001"}]}, "CapAdd": ["NET_ADMIN"]}
        return {
            "Image": "busybox",
            "Cmd": ["top"],
            "HostConfig": {"NetworkMode": mode, **self.some(0.2, more)},
            "NetworkingConfig": {
                "EndpointsConfig": {} if ":" in mode else {mode: self.endpoint(mode)}
            },
        }

    def calls(self) -> Iterator[tuple[str, str, Any]]:
        name, network = self.choice(CONTAINERS), self.choice([*NETWORKS, "bridge", "none"])
        whom = {"Container": self.choice([name, name, "web.1"])}
        match self.choices(range(7), (2, 1, 4, 5, 2, 3, 1))[0]:
            case 0:
                yield "POST", "/networks/create", self.network(self.choice(NETWORKS))
            case 1:
                yield "DELETE", f"/networks/{network}", None
            case 2:
                yield "POST", f"/containers/create?name={name}", self.container()
                yield "POST", f"/containers/{name}/start", None
            case 3:
                asked = whom | {"EndpointConfig": self.endpoint(network)}
                yield "POST", f"/networks/{network}/connect", asked
            case 4:
                yield "POST", f"/networks/{network}/disconnect", whom
            case 5:
                action = self.choice(["start", "stop?t=0", "restart?t=0", "rename?name=x1"])
                yield "POST", f"/containers/{name}/{action}", None
            case 6:
                yield "DELETE", f"/containers/{name}?force=1", None
        yield "GET", self.choice(["/containers/json?all=1", f"/networks/{network}"]), None


@pytest.mark.parametrize("seed", fresh("network calls"))
@pytest.mark.costly
async def test_whatever_is_asked_of_networks_the_others_have_theirs(seed: int) -> None:
    chance, done = Chance(seed), 0
    async with swarm(1, 0) as s:
        host = s.first
        await host.run("docker", "network", "create", "keep")
        good = ("--name", "good", "--network", "keep", "busybox", "top")
        await host.run("docker", "run", "--detach", *good)
        await s.create("web", "--publish", "8091:80")
        for step in range(1, STEPS + 1):
            for method, target, body in chance.calls():
                answer = await host.api(method, target, json.dumps(body).encode() if body else b"")
                print(method, target, body, answer.status)
                assert b"a bug" not in answer.body
                assert b"could not be made" not in answer.body, "it is refused beforehand"
                done += method != "GET" and answer.status < 300
            if step == STEPS // 2:
                await host.stop_daemon()
                await host.start_daemon()
                await host.wait_ready()
            if step % 100 == 0:
                ping = ("--network", "keep", "busybox", "ping", "-c1", "good")
                await host.run("docker", "run", "--rm", *ping)
                await host.run("curl", "-fsm5", f"http://{host.address}:8091/")
        assert "network not converged" not in host.log.read_text()
    assert done > STEPS // 10
