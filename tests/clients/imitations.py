"""Requests as Portainer, its agent and testcontainers' Ryuk make them, going by their source.

The programs themselves do not run here. Like Portainer's proxy, this names no version of the API.
"""

from __future__ import annotations

import json
import os
import socket
from datetime import UTC, datetime
from functools import partial
from typing import Any

import docker

from tests.clients.groups import TIMEOUT, eventually, remove_containers, run_groups

IMAGE = "localhost/app:1"
SOCKET = os.environ["DOCKER_HOST"].removeprefix("unix://")
client = docker.from_env()


def ask(method: str, path: str, body: Any = None, **query: Any) -> Any:
    words = {k: v if isinstance(v, str) else json.dumps(v) for k, v in query.items()}
    url = client.api.base_url + path
    answer = client.api.request(method, url, json=body, params=words, timeout=TIMEOUT)
    assert answer.ok, (method, path, body, answer.text)
    return answer.json() if answer.content else None


get, post, delete = (partial(ask, method) for method in ("GET", "POST", "DELETE"))


def has(document: Any, paths: str) -> None:
    for path in paths.split():
        value = document
        for key in path.split("."):
            value = value[key]
        assert value is not None, path


def console(container: str, script: str) -> str:
    """Portainer takes only a hexadecimal id, and its Host header is empty."""
    streams = dict.fromkeys(("AttachStdin", "AttachStdout", "AttachStderr", "Tty"), True)
    form = {"id": container, "User": "", "Cmd": ["sh", "-c", script], **streams}
    id_ = post(f"/containers/{container}/exec", form)["Id"]
    assert bytes.fromhex(id_)
    body = '{"Tty":true,"Detach":false}\n'
    with socket.socket(socket.AF_UNIX) as line:
        line.settimeout(TIMEOUT)
        line.connect(SOCKET)
        line.sendall(
            f"POST /exec/{id_}/start HTTP/1.1\r\nHost: \r\nConnection: Upgrade\r\nUpgrade: tcp\r\n"
            f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
        )
        head, _, said = line.makefile("rb").read().partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 101"), head
    return said.decode().strip()


def new_network(name: str, driver: str, **more: Any) -> str:
    form = {"Name": name, "Driver": driver, "CheckDuplicate": True, "Internal": False}
    form |= {"Attachable": False, "EnableIPv6": False, "Labels": {}, "Options": {}}
    form |= {"IPAM": {"Driver": "default", "Config": []}}
    return str(post("/networks/create", form | more)["Id"])


def new_container(name: str, network: str, **more: Any) -> str:
    """The form names an endpoint for every mode, and a volume for every bind."""
    host = {"NetworkMode": network, "Binds": [f"{name}:/data"], "RestartPolicy": {"Name": "no"}}
    host |= {"Runtime": "", "CapAdd": ["CHOWN", "MKNOD"], "CapDrop": ["SYS_ADMIN"], "Devices": []}
    endpoint = {"IPAMConfig": {"IPv4Address": "", "IPv6Address": ""}}
    form = {"name": name, "Image": IMAGE, "Cmd": [], "MacAddress": "", "Volumes": {"/data": {}}}
    form |= {"HostConfig": host, "NetworkingConfig": {"EndpointsConfig": {network: endpoint}}}
    id_: str = post("/containers/create", form | more, name=name)["Id"]
    post(f"/containers/{id_}/start", {})
    return id_


def recreate(name: str, first: str) -> None:
    """All that `inspect` shows is sent back. Which network comes *first* is left to chance."""
    old = get(f"/containers/{name}/json", size=1)
    networks = old["NetworkSettings"]["Networks"]
    post(f"/containers/{name}/stop")
    post(f"/containers/{name}/rename", name=f"{old['Name']}-old")
    for one in networks.values():
        post(f"/networks/{one['NetworkID']}/disconnect", {"Container": old["Id"], "Force": True})
    endpoints = {"EndpointsConfig": {key: one for key, one in networks.items() if key == first}}
    body = old["Config"] | {"HostConfig": old["HostConfig"], "NetworkingConfig": endpoints}
    new = post("/containers/create", body, name=old["Name"])["Id"]
    for one in (networks[key] for key in networks if key != first):
        post(f"/networks/{one['NetworkID']}/connect", {"Container": new, "EndpointConfig": one})
    post(f"/containers/{new}/start")
    delete(f"/containers/{old['Id']}")
    now = get(f"/containers/{name}/json")
    assert now["NetworkSettings"]["Networks"].keys() == networks.keys()
    assert now["Mounts"] == old["Mounts"]


def running_task(service: str, besides: str = "") -> str:
    def containers() -> list[str]:
        states = (task["Status"] for task in get("/tasks", filters={"service": [service]}))
        found = (state.get("ContainerStatus", {}).get("ContainerID") for state in states)
        running = {container["Id"] for container in get("/containers/json")}
        return [id_ for id_ in found if id_ != besides and id_ in running]

    return str(eventually(containers)[0])


def prepare() -> None:
    config = {"Cmd": ["sleep", "600"], "StopSignal": "SIGKILL"}
    maker = post("/containers/create", {"Image": "busybox", **config})["Id"]
    post("/commit", {}, container=maker, repo="localhost/app", tag="1")
    client.swarm.init(advertise_addr="eth0")


def containers() -> None:
    for mode in ("bridge", "host", "none"):
        new_container(f"in-{mode}", mode)
        recreate(f"in-{mode}", mode)
    new_container("beside", "container:in-bridge")


def several_networks() -> None:
    new_network("front", "bridge")
    back = new_network("back", "overlay", Attachable=True)
    new_container("web", "front")
    post(f"/networks/{back}/connect", {"Container": "web"})
    post("/networks/bridge/connect", {"Container": "web"})
    for first in ("front", "back", "bridge"):
        recreate("web", first)


def macvlan() -> None:
    ipam = {"Driver": "default", "Config": [{"Subnet": "192.0.2.0/24"}]}
    settings = {"Internal": None, "Attachable": None, "Options": {"parent": "eth0"}, "IPAM": ipam}
    new_network("settings", "macvlan", ConfigOnly=True, **settings)
    for scope in ("local", "swarm"):
        lan = new_network("lan", "macvlan", ConfigFrom={"Network": "settings"}, Scope=scope)
        delete(f"/networks/{lan}")


def services() -> None:
    """The forms for a new service, for a change of it, and for the way back."""
    network = new_network("shop", "overlay")
    volume = post("/volumes/create", {"Name": "shop", "Driver": "local", "DriverOpts": {}})
    assert volume["CreatedAt"] == get("/volumes/shop")["CreatedAt"]  # a part of its identity
    driver = {"Name": volume["Driver"], "Options": volume["Options"]}
    options = {"Labels": volume["Labels"], "DriverConfig": driver}
    mount = {"Type": "volume", "Source": "shop", "Target": "/data", "VolumeOptions": options}
    task = {
        "ContainerSpec": {"Image": IMAGE, "Mounts": [mount], "Env": [], "Secrets": []},
        "Placement": {"Constraints": [], "Preferences": []},
        "Resources": {"Limits": {}, "Reservations": {}},
        "RestartPolicy": {"Condition": "any", "Delay": 5 * 10**9, "MaxAttempts": 0, "Window": 0},
    }
    form = {"Name": "shop", "TaskTemplate": task, "Mode": {"Replicated": {"Replicas": 1}}}
    post("/services/create", {**form, "Networks": [{"Target": "shop"}], "EndpointSpec": {}})
    for query, forced in (({}, 1), ({"rollback": "previous"}, 0)):
        service = get("/services/shop")
        assert service["Spec"]["TaskTemplate"]["Networks"] == [{"Target": network}]
        spec = service["Spec"] | {"Networks": [{"Target": network}], "registryId": 0}
        spec["TaskTemplate"] |= {"Networks": spec["Networks"], "LogDriver": None}
        spec["TaskTemplate"]["ForceUpdate"] += 1
        post("/services/shop/update", spec, version=service["Version"]["Index"], **query)
        assert get("/services/shop")["Spec"]["TaskTemplate"]["ForceUpdate"] == forced


def agent() -> None:
    """It inspects its host name, and gives up unless it finds its peers before it listens."""
    volumes = f"{get('/info')['DockerRootDir']}/volumes"
    post("/volumes/create", {"Name": "browsed"})
    binds = {SOCKET: "/var/run/docker.sock", volumes: "/var/lib/docker/volumes"}
    mounts = [{"Type": "bind", "Source": f"/{s}", "Target": t} for s, t in binds.items()]
    task = {
        "ContainerSpec": {"Image": IMAGE, "Mounts": mounts},
        "Networks": [{"Target": new_network("agents", "overlay", Attachable=True)}],
        "RestartPolicy": {"Delay": 1},
    }
    post("/services/create", {"Name": "agent", "TaskTemplate": task, "Mode": {"Global": {}}})
    first = running_task("agent")
    post(f"/containers/{first}/kill")
    container = running_task("agent", besides=first)
    own = get(f"/containers/{console(container, 'hostname')}/json")
    assert own["Id"] == container
    assert own["Config"]["Labels"]["com.docker.swarm.service.name"] == "agent"
    endpoint = own["NetworkSettings"]["Networks"]["agents"]
    network = get(f"/networks/{endpoint['NetworkID']}")
    assert (network["Scope"], network["Ingress"]) == ("swarm", False)
    eventually(lambda: endpoint["IPAddress"] in console(container, "nslookup -type=a tasks.agent."))
    script = "test -w /var/run/docker.sock && ls /var/lib/docker/volumes/browsed/_data && echo ok"
    assert console(container, script).endswith("ok")


def views() -> None:
    info = get("/info")
    has(info, "Name ServerVersion NCPU MemTotal Swarm.ControlAvailable Swarm.Cluster.ID")
    has(info, "Plugins.Volume Plugins.Network Plugins.Log Runtimes")
    has(get("/version"), "ApiVersion Components")
    node = get(f"/nodes/{info['Swarm']['NodeID']}")
    has(node, "Status.Addr ManagerStatus.Leader ManagerStatus.Reachability ManagerStatus.Addr")
    has(node["Description"], "Resources.NanoCPUs Resources.MemoryBytes Platform.OS Engine.Plugins")
    assert node["Description"]["Hostname"] == info["Name"]
    has(get(f"/images/{IMAGE}/json"), "RepoDigests Parent Created Size DockerVersion Config.Cmd")
    stats = get(f"/containers/{new_container('watched', 'bridge')}/stats", stream=False)
    has(stats, "read preread memory_stats.usage memory_stats.stats networks.eth0.rx_bytes")
    for key in ("cpu_stats", "precpu_stats"):
        has(stats[key], "cpu_usage.total_usage system_cpu_usage online_cpus")
    assert stats["cpu_stats"]["cpu_usage"].get("percpu_usage") != []  # its length counts first
    assert "io_service_bytes_recursive" in stats["blkio_stats"]


def ryuk() -> None:
    """It removes what has all labels of a session, unless that seems younger than its look."""
    labels = {"org.testcontainers": "true", "org.testcontainers.sessionId": "1"}
    new_network("doomed", "bridge", Labels=labels)
    post("/volumes/create", {"Name": "doomed", "Labels": labels})
    post("/volumes/create", {"Name": "spared", "Labels": {"org.testcontainers": "true"}})
    post("/commit", container=new_container("doomed", "doomed", Labels=labels), repo="doomed")
    listed = partial(get, filters={"label": {f"{k}={v}": True for k, v in labels.items()}})
    (container,), (image,) = listed("/containers/json", all=1), listed("/images/json")
    (network,), (volume,) = listed("/networks"), listed("/volumes")["Volumes"]
    now = datetime.now(UTC)
    assert max(container["Created"], image["Created"]) <= now.timestamp()
    assert max(map(datetime.fromisoformat, (network["Created"], volume["CreatedAt"]))) <= now
    delete(f"/containers/{container['Id']}", force=1, v=1)
    delete(f"/networks/{network['Id']}")
    delete(f"/volumes/{volume['Name']}", force=1)
    assert {"Deleted": image["Id"]} in delete(f"/images/{image['Id']}")


if __name__ == "__main__":
    groups = prepare, containers, several_networks, macvlan, services, agent, views, ryuk
    run_groups(groups, partial(remove_containers, client))
