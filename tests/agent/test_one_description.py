"""An option that `service create` and `run` both have makes the same difference to a container.

From what is typed to what the runtime is told, without a daemon: the command line makes the call's
body, the API reads it, and the agent builds the container on a host that is only pretended.
"""

from __future__ import annotations

import shlex
from ipaddress import ip_network
from typing import Any

import pytest

from swarmlet.agent import taskconfig
from swarmlet.api.convert.containers import (
    ROWS_OF_A_RANGE,
    Around,
    write_container,
    write_ports_row,
)
from swarmlet.api.convert.create import read_create
from swarmlet.api.convert.service import read_service_spec
from swarmlet.cli.entry import run
from swarmlet.client import sync as client
from swarmlet.cluster.session import TaskAssignment
from swarmlet.engine import spec as building
from swarmlet.engine.container import Container, Phase
from swarmlet.engine.devices import HostDevices
from swarmlet.engine.hostfiles import HostFiles
from swarmlet.engine.lookup import Found
from swarmlet.engine.records import Attachment, ContainerConfig, ContainerRecord
from swarmlet.images.config import ImageConfig
from swarmlet.model import Desired, NodeId, ServiceId, TaskId
from swarmlet.runtime.apparmor import profile_of
from swarmlet.runtime.spec import ContainerSpec

IMAGE = ImageConfig(
    architecture="amd64",
    entrypoint=("serve",),
    cmd=("--all",),
    env=("PATH=/opt/bin:/bin", "LEVEL=1"),
    user="web",
    working_dir="/srv",
    stop_signal="SIGQUIT",
)
FILES = HostFiles(hosts="127.0.0.1 localhost\n", resolv_conf="nameserver 192.0.2.53\n")
NETNS, VOLUMES, ADDRESS, RESOLVER = "/run/netns/x", "/volumes", "10.0.0.9", "127.0.0.11"
GATEWAY = "192.0.2.1"


class Typed:
    """Types a command and returns the body of the call that would make something."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._bodies: list[Any] = []

        def call(_: object, method: str, path: str, body: Any = None, **_more: Any) -> Any:
            assert (method, path.endswith("/create")) == ("POST", True), path
            self._bodies.append(body)
            return {"Id": "x", "ID": "x"}

        monkeypatch.setattr(client.Client, "call", call)

    def body(self, line: str) -> Any:
        assert run(shlex.split(line)) == 0, line
        return self._bodies.pop()


def task_of(body: Any) -> TaskAssignment:
    return TaskAssignment(
        id=TaskId("0123456789abcdef"),
        service=ServiceId("service"),
        service_name="web",
        slot=1,
        spec_version=1,
        desired=Desired.RUNNING,
        template=read_service_spec(body).task,
        node=NodeId("node"),
        service_labels={},
    )


HOST = taskconfig.Host(
    node="node",
    node_name="box",
    volumes=VOLUMES,
    netns=NETNS,
    resolver=RESOLVER,
    files=FILES,
    address=ADDRESS,
    host_gateway=GATEWAY,
)


def as_task(body: Any) -> Any:
    task = task_of(body)
    config = taskconfig.configure(task, IMAGE, HOST)
    return taskconfig.build(task, config, ("/layer",), HOST).to_json()


def shown(config: ContainerConfig) -> Any:
    """What `inspect` shows of a container that was not started yet."""
    record = ContainerRecord(
        id="0123456789abcdef", name="web", created_at=0, config=config, image="box", image_id=""
    )
    found = Found(
        container=Container(record, lambda _: None),
        record=record,
        phase=Phase.CREATED,
        runs=False,
        is_up=False,
        state=None,
    )
    around = Around(
        networks={}, gateway=ip_network("192.0.2.0/24"), volumes=VOLUMES, now=0, image_of=str
    )
    return write_container(found, around, log_path="", execs=[])


def as_container(body: Any) -> Any:
    config = building.merge(read_create(body), IMAGE)
    record = ContainerRecord(
        id="0123456789abcdef", name="web", created_at=0, config=config, image="box", image_id=""
    )
    around = building.SpecInputs(
        layers=("/layer",),
        netns=NETNS,
        addresses=(ADDRESS,),
        resolver=RESOLVER,
        host_name="box",
        host=FILES,
        host_gateway=GATEWAY,
        mounts=tuple(building.mount_of(point, VOLUMES) for point in config.mounts),
    )
    return building.build(record, around).to_json()


def difference(before: Any, after: Any, path: str = "") -> dict[str, Any]:
    """What *after* has that *before* has not, by its place."""
    if before == after:
        return {}
    if isinstance(before, dict) and isinstance(after, dict):
        found: dict[str, Any] = {}
        for key in after:
            found |= difference(before.get(key), after[key], f"{path}.{key}")
        return found
    return {path: after}


#: for `run`, and for `service create` where that has another name for it
SAME = [
    ("--env A=1 --env LEVEL=2", ""),
    ("--entrypoint /bin/sh", ""),
    ("--hostname shop", ""),
    ("--user 5:6", ""),
    ("--group-add 7", "--group 7"),
    ("--workdir /tmp", ""),
    ("--tty", ""),
    ("--init", ""),
    ("--read-only", ""),
    ("--stop-signal SIGUSR1", ""),
    ("--stop-timeout 3", "--stop-grace-period 3s"),
    ("--memory 64m", "--limit-memory 64m"),
    ("--memory 64m --memory-swap 96m", "--limit-memory 64m --memory-swap 32m"),
    ("--memory 64m --memory-swap 64m", "--limit-memory 64m --memory-swap 0"),
    ("--memory 64m --memory-swap -1", "--limit-memory 64m --memory-swap -1"),
    ("--memory-reservation 32m", "--reserve-memory 32m"),
    ("--cpus 0.5", "--limit-cpu 0.5"),
    ("--pids-limit 50", "--limit-pids 50"),
    ("--ulimit nofile=10:20", ""),
    ("--shm-size 128m", ""),
    ("--sysctl net.core.somaxconn=5", ""),
    ("--cap-add NET_ADMIN", ""),
    ("--cap-drop ALL", ""),
    ("--oom-score-adj 100", ""),
    ("--add-host db:10.0.0.5", "--host db:10.0.0.5"),
    ("--add-host box:host-gateway", "--host box:host-gateway"),
    ("--dns-search shop.lan", ""),
    ("--dns-option ndots:2", ""),
    ("--mount type=volume,source=data,target=/data,readonly", ""),
    ("--mount type=bind,source=/etc,target=/there,bind-propagation=private", ""),
    ("--mount type=bind,source=/etc,target=/there,bind-nonrecursive", ""),
    ("--mount type=tmpfs,target=/t,tmpfs-size=5000,tmpfs-mode=700", ""),
    ("--security-opt seccomp=unconfined", ""),
    ("--security-opt apparmor=unconfined", ""),
    ("--security-opt landlock=ro:/usr,rw:/tmp", ""),
    ("--log-driver json-file --log-opt max-size=1m", ""),
]


@pytest.mark.parametrize(("by_hand", "in_service"), SAME)
def test_an_option_means_the_same_in_both(
    by_hand: str, in_service: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    typed = Typed(monkeypatch)

    def task(options: str) -> Any:
        return as_task(typed.body(f"service create -d --name web {options} box"))

    def own(options: str) -> Any:
        return as_container(typed.body(f"create --name web {options} box"))

    made = difference(own(""), own(by_hand))
    assert made, "the option changes nothing"
    assert difference(task(""), task(in_service or by_hand)) == made


@pytest.mark.parametrize(("by_hand", "in_service"), SAME)
def test_inspect_shows_an_option_alike(
    by_hand: str, in_service: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    typed = Typed(monkeypatch)

    def task(options: str) -> Any:
        body = typed.body(f"service create -d --name web {options} box")
        return shown(taskconfig.configure(task_of(body), IMAGE, HOST))

    def own(options: str) -> Any:
        line = f"create --security-opt no-new-privileges {options} box"  # as services have it
        return shown(building.merge(read_create(typed.body(line)), IMAGE))

    made = difference(own(""), own(by_hand))
    assert made, "the option is not shown"
    assert difference(task(""), task(in_service or by_hand)) == made


def test_whatever_an_image_exposes_its_container_can_be_listed() -> None:
    exposed = "80", "90-91/udp", "?", "1000-65535/tcp"
    config = ContainerConfig(image="box", exposed=exposed, attachments=(Attachment(network="n"),))
    record = ContainerRecord(id="0", name="web", created_at=0, config=config, image="", image_id="")
    found = Found(
        container=Container(record, lambda _: None),
        record=record,
        phase=Phase.RUNNING,
        runs=True,
        state=None,
        is_up=True,
        address="192.0.2.2",
    )
    around = Around(
        networks={}, gateway=ip_network("192.0.2.0/24"), volumes=VOLUMES, now=0, image_of=str
    )
    rows = [(row["PrivatePort"], row["Type"]) for row in write_ports_row(found, around)]
    assert rows[:4] == [(80, "tcp"), (90, "udp"), (91, "udp"), (1000, "tcp")]
    assert len(rows) == 3 + ROWS_OF_A_RANGE


def test_a_privileged_container_keeps_the_profiles_that_it_names() -> None:
    def profiles(*options: str) -> tuple[str, str]:
        host = {"Privileged": True, "SecurityOpt": list(options)}
        spec = ContainerSpec.from_json(as_container({"Image": "box", "HostConfig": host}))
        return spec.process.apparmor, spec.seccomp.profile

    assert profiles() == ("unconfined", "unconfined")
    named = profiles("apparmor=own", 'seccomp={"defaultAction": "SCMP_ACT_ALLOW"}')
    assert named == ("own", "custom")
    assert profiles("apparmor=docker-default", "seccomp=builtin") == ("", "default")
    assert profiles("apparmor=", "seccomp=") == profiles()


def test_a_privileged_container_with_a_profile_runs_on_a_host_without_apparmor() -> None:
    for privileged, without in ((True, "unconfined"), (False, "own")):
        host = {"Privileged": privileged, "SecurityOpt": ["apparmor=own"]}
        spec = ContainerSpec.from_json(as_container({"Image": "box", "HostConfig": host}))
        assert profile_of(spec, "usual", is_enabled=True) == "own"
        assert profile_of(spec, "", is_enabled=False) == without


def test_variables_that_every_container_has_can_be_taken_away() -> None:
    body = {"Image": "box", "Tty": True, "Env": ["HOSTNAME", "TERM", "LEVEL"]}
    assert as_container(body)["process"]["env"] == ["PATH=/opt/bin:/bin"]
    config = building.merge(read_create(body), IMAGE)
    assert building.as_image(config, IMAGE).env == ("PATH=/opt/bin:/bin",)
    # Whoever makes the container again from what `inspect` shows must take away the same.
    assert set(config.env) == {"PATH=/opt/bin:/bin", "HOSTNAME", "TERM", "LEVEL"}
    assert "HOSTNAME" in HostDevices(env=("GPU=0",)).added_to(config).env


def test_a_task_shows_its_name_servers_and_asks_the_resolver(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    typed = Typed(monkeypatch)
    body = typed.body("service create -d --name web --dns 192.0.2.7 box")
    config = taskconfig.configure(task_of(body), IMAGE, HOST)
    assert shown(config)["HostConfig"]["Dns"] == ["192.0.2.7"]
    assert "ndots:0" in as_task(body)["resolv_conf"]
    assert as_task(body) == as_task(typed.body("service create -d --name web box"))
