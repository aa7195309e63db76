"""What Watchtower, Terraform, act, testcontainers and Docker's manual send, and read back."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest

from swarmlet.runtime import quota
from tests.engine.box import Box, box
from tests.images.making import make_image, oci_archive, tar_of

pytestmark = pytest.mark.level5


async def post(b: Box, path: str, **body: Any) -> tuple[int, str]:
    answer = await b.host.api("POST", path, json.dumps(body).encode())
    return answer.status, answer.body.decode()


async def create(b: Box, name: str, mode: str = "", on: Any = None, **body: Any) -> Any:
    """Return what `inspect` shows of the new container."""
    host = {"NetworkMode": mode, **body.pop("HostConfig", {})}
    body = {"Image": "busybox", "Cmd": ["top"], "HostConfig": host, **body}
    networking = {"EndpointsConfig": on or {}}
    status, said = await post(
        b, f"/containers/create?name={name}", **body, NetworkingConfig=networking
    )
    assert status == 201, said
    return await shown(b, name)


async def shown(b: Box, name: str, version: str = "") -> Any:
    return json.loads((await b.host.api("GET", f"{version}/containers/{name}/json")).body)


def networks(container: Any) -> Any:
    return container["NetworkSettings"]["Networks"]


async def test_a_container_is_on_the_networks_that_its_endpoints_name() -> None:
    async with box() as b:
        front = await b.out("network", "create", "--ipam-opt", "a=b", "front")
        assert await b.out("network", "inspect", "-f", "{{.IPAM.Options}}", "front") == "map[a:b]"
        await b.docker("network", "create", "--internal", "back")
        bridge = await b.out("network", "inspect", "-f", "{{.Id}}", "bridge")
        assert list(networks(await create(b, "plain", bridge))) == ["bridge"]
        assert list(networks(await create(b, "by-id", front, {"front": {}}))) == ["front"]
        assert list(networks(await create(b, "cell", "", {"back": {}}))) == ["back"]
        await b.docker("start", "cell")
        assert "default" not in await b.out("exec", "cell", "ip", "route")

        # Watchtower creates it on any one of its networks, and then connects it to all.
        await create(b, "web", "front", {"back": {}})
        assert (await post(b, "/networks/back/disconnect", Container="web"))[0] == 200
        for name in ("front", "back"):
            assert (await post(b, f"/networks/{name}/connect", Container="web"))[0] == 200
        # Terraform takes it off the bridge, and connects it again with its settings.
        _, said = await post(b, "/networks/bridge/disconnect", Container="web")
        assert "is not connected to the network bridge" in said
        again = {"Container": "web", "EndpointConfig": {"Aliases": ["www"]}}
        assert (await post(b, "/networks/front/connect", **again))[0] == 200
        await b.docker("start", "web")
        assert networks(await shown(b, "web"))["front"]["Aliases"] == ["www"]
        # Compose 1 connects it again if it does not find the short id there.
        old = await shown(b, "web", "/v1.44")
        assert networks(old)["front"]["Aliases"] == ["www", old["Id"][:12]]
        assert networks(await shown(b, "by-id", "/v1.44"))["front"]["Aliases"] is None
        await b.docker("start", "plain")
        assert networks(await shown(b, "plain", "/v1.44"))["bridge"]["Aliases"] is None
        assert (await post(b, "/networks/front/connect", **again))[0] == 403

        # The MAC that it had is asked for, and another container gets its address first.
        mac = networks(await shown(b, "web"))["front"]["MacAddress"]
        await b.docker("rm", "-f", "web")
        made = await create(b, "web", "front", {"front": {"MacAddress": mac}})
        assert networks(made)["front"]["MacAddress"] == mac
        await b.docker("start", "by-id")
        await b.docker("start", "web")


async def test_a_copy_on_the_default_bridge_starts_beside_the_one_at_its_old_address() -> None:
    async with box() as b:
        await create(b, "web")
        await b.docker("start", "web")
        await create(b, "copy", on=networks(await shown(b, "web")))
        await b.docker("start", "copy")
        ends = [networks(await shown(b, name))["bridge"] for name in ("web", "copy")]
        await b.docker("exec", "web", "ping", "-c1", ends[1]["IPAddress"])
        assert ends[0]["MacAddress"] != ends[1]["MacAddress"]

        await b.docker("network", "create", "--subnet=10.9.0.0/24", "--subnet=fd00:9::/64", "four")
        subnets = "{{.EnableIPv6}}{{range .IPAM.Config}} {{.Subnet}}{{end}}"
        found = await b.out("network", "inspect", "-f", subnets, "four")
        assert found == "false 10.9.0.0/24 fd00:9::/64"


async def test_images_and_settings_are_taken_as_docker_takes_them() -> None:
    words = {
        "Entrypoint": ["/ep"],
        "Cmd": ["x"],
        "ExposedPorts": {"80": {}, "90-91/udp": {}, "?": {}},
    }
    image = make_image(tar_of(("a", b"a")), config=words)
    async with box() as b:
        await b.host.api("POST", "/images/load", oci_archive(image, "odd:1"))
        made = await create(b, "odd", Image="odd:1", Entrypoint=[], Cmd=None)
        assert (made["Path"], made["Config"]["Entrypoint"]) == ("x", [])
        assert list(made["Config"]["ExposedPorts"]) == ["80", "90-91/udp"]

        name = f"act-{'a' * 59}-{'b' * 64}"
        device = {"PathOnHost": "/dev/null", "PathInContainer": "", "CgroupPermissions": ""}
        host = {"Binds": [f"{name}-env:/env"], "Devices": [device]}
        made = await create(b, f"{name}-wait-for-service", HostConfig=host)
        assert made["HostConfig"]["Devices"] == [device]
        await b.docker("start", made["Id"])
        await b.docker("rm", "-f", made["Id"])
        await b.docker("volume", "rm", f"{name}-env")
        sized = await create(b, "sized", HostConfig={"StorageOpt": {"size": "0G"}})
        assert sized["HostConfig"]["StorageOpt"] == {"size": "0G"}
        if quota.is_missing(str(b.host.state_dir)):
            said = await b.refused("create", "--storage-opt", "size=1G", "busybox", "true")
            assert "has no project quota; mount it with prjquota" in said
        assert "name=userns" not in await b.out("info", "-f", "{{.SecurityOptions}}")


async def test_networks_are_made_as_dockers_manual_makes_them() -> None:
    async with box() as b:
        subnets = ("network", "inspect", "-f", "{{range .IPAM.Config}}{{.Subnet}} {{end}}")
        sizes = ("--ipv6", "--subnet", "::/56", "--subnet", "0.0.0.0/24")
        for name, own in (("one", "172.18.0.0/24"), ("two", "172.18.1.0/24")):
            await b.docker("network", "create", *sizes, name)
            assert re.fullmatch(rf"{own} fd[0-9a-f:]+/56", await b.out(*subnets, name))
        lan = ("-d", "macvlan", "-o", "parent=eth0", "--subnet", "192.0.2.0/24")
        await b.docker("network", "create", *lan, "--subnet", "2001:db8::/64", "lan")
        assert await b.out(*subnets, "lan") == "192.0.2.0/24 2001:db8::/64"

        options = {"driver.mtu": "0", "bridge.host_binding_ipv4": "::", "host_ipv4": "fd00::7"}
        options = {f"com.docker.network.{name}": value for name, value in options.items()}
        _, said = await post(b, "/networks/create", Name="six", Options=options)
        assert "host_ipv4 has no effect" in json.loads(said)["Warning"]
        for name, address in (("near", b.host.address), ("far", "192.0.2.200")):
            source = {"com.docker.network.host_ipv4": address}
            _, said = await post(b, "/networks/create", Name=name, Options=source)
            is_told = f"no interface of this host has {address}" in json.loads(said)["Warning"]
            assert is_told == (name == "far")
        run = ("run", "-d", "--name", "web", "--network", "six", "-p", "8080:80")
        await b.docker(*run, "--tmpfs", "/d:nr_blocks=1024", "busybox", "top")
        assert re.fullmatch(r"\[?::]?:8080", await b.out("port", "web", "80"))
        assert "size=4096k" in await b.out("exec", "web", "grep", " /d ", "/proc/mounts")


async def test_a_server_at_its_own_name_is_reached_though_an_internal_network_came_first() -> None:
    async with box() as b:
        await b.docker("network", "create", "--internal", "--subnet=10.9.0.0/24", "back")
        await b.docker("network", "create", "--subnet=10.8.0.0/24", "front")
        await create(b, "web", "back", {"back": {}, "front": {}})
        await b.docker("start", "web")
        assert (await b.out("exec", "web", "hostname", "-i")).startswith("10.8.0.")
        assert "10.8.0." in await b.out("exec", "web", "ip", "address", "show", "eth0")
        assert "10.9.0." in await b.out("exec", "web", "ip", "address", "show", "eth1")


async def test_a_folder_of_the_host_gets_the_images_files_before_another_container_writes() -> None:
    async with box() as b:
        await b.host.run("mkdir", "/run/data")
        options = "-o", "type=none", "-o", "o=bind", "-o", "device=/run/data"
        await b.docker("volume", "create", *options, "data")
        await b.docker("create", "--name=app", "-v", "data:/bin", "busybox", "ls", "/bin")
        await b.docker("run", "--rm", "-v", "data:/new", "busybox", "touch", "/new/key")
        assert {"key", "sh"} <= set((await b.out("start", "--attach", "app")).split())


async def test_refusals_name_what_the_user_has_written() -> None:
    async with box() as b:
        await b.docker("create", "--name=one", "--init", "--pids-limit=1", "busybox", "true")
        said = await b.refused("start", "one")
        assert "raise the container's --pids-limit" in said
        await b.docker("run", "-d", "--name=web", "-v", "/etc/passwd:/etc/mine", "busybox", "top")
        assert "cannot replace '/etc/mine'" in await b.refused("cp", "/etc/group", "web:/etc/mine")
