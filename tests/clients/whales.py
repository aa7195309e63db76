"""python-on-whales beyond containers: the swarm, Compose, builds, registries and the system."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import docker
from python_on_whales import DockerClient
from python_on_whales.exceptions import DockerException, NotASwarmManager

from tests.clients.groups import eventually, remove_containers, run_groups

IMAGE = "busybox:latest"
REGISTRY = "localhost:5000"  # the swarm's own
WAIT = ["sh", "-c", "trap exit TERM; echo up; sleep 600 & wait"]
client = DockerClient()


def whole(thing: Any) -> Any:
    """Read every attribute: the answer is fetched and parsed only then."""
    for name in dir(type(thing)):
        if not name.startswith("_") and isinstance(getattr(type(thing), name), property):
            getattr(thing, name)
    return thing


@contextmanager
def refused(kind: type[Exception], words: str = "") -> Iterator[None]:
    try:
        yield
    except kind as error:
        if words not in str(error):
            raise
    else:
        raise AssertionError(f"no {kind.__name__}")


@contextmanager
def files(texts: dict[str, str]) -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as folder:
        for name, text in texts.items():
            Path(folder, name).write_text(text)
        yield Path(folder)


def running(service: Any) -> list[Any]:
    return [task for task in client.service.ps(service) if task.status.state == "running"]


def no_swarm() -> None:
    assert client.system.info().swarm.local_node_state == "inactive"
    for call in (client.service.list, client.node.list, client.secret.list, client.stack.list):
        with refused(NotASwarmManager):
            call()


def swarm() -> None:
    client.swarm.init(advertise_address="eth0")
    token = client.swarm.join_token("worker")
    assert client.swarm.join_token("worker", rotate=True) != token
    assert client.swarm.join_token("manager") != token
    client.swarm.update(task_history_limit=2, cert_expiry=timedelta(days=30))
    client.swarm.update(dispatcher_heartbeat=timedelta(seconds=6))
    cluster = client.system.info().swarm.cluster
    assert cluster.spec.orchestration.task_history_retention_limit == 2
    client.swarm.update(autolock=True)
    key = client.swarm.unlock_key()
    assert key
    assert client.swarm.unlock_key(rotate=True) != key
    client.swarm.update(autolock=False)
    root = client.swarm.ca()
    assert root.startswith("-----BEGIN CERTIFICATE-----")
    client.swarm.ca(rotate=True)
    assert client.swarm.ca() != root


def nodes() -> None:
    (node,) = map(whole, client.node.list())
    assert node.manager_status.leader
    assert node.description.resources.nano_cpus > 0
    assert node.description.tls_info.trust_root.strip() == client.swarm.ca().strip()
    node.update(availability="pause", labels_add={"a": "1"})
    node.reload()
    assert (node.spec.availability, node.spec.labels) == ("pause", {"a": "1"})
    node.update(availability="active", rm_labels=["a"])
    with refused(DockerException, "last manager"):
        client.node.demote(node)


def payloads() -> None:
    with files({"text": "hello"}) as folder:
        secret = whole(client.secret.create("word", folder / "text", labels={"a": "1"}))
        config = whole(client.config.create("page", folder / "text", template_driver="golang"))
    assert (secret.spec.name, secret.spec.labels) == ("word", {"a": "1"})
    assert (config.spec.data, config.spec.templating.name) == ("aGVsbG8=", "golang")
    assert client.secret.list(filters={"label": "a=1"}) == [secret]
    assert client.config.list(filters={"name": "page"}) == [config]
    secret.remove()
    config.remove()
    assert client.secret.list() == client.config.list() == []


def services() -> None:
    with files({"text": "hello"}) as folder:
        secret = client.secret.create("said", folder / "text")
    network = whole(client.network.create("sea", driver="overlay"))
    service = client.service.create(
        IMAGE,
        WAIT,
        cap_add=["NET_ADMIN"],
        cap_drop=["MKNOD"],
        constraints=["node.role==manager"],
        detach=True,
        dns=["127.0.0.9"],
        dns_options=["ndots:2"],
        dns_search=["plant"],
        endpoint_mode="vip",
        envs={"A": "b"},
        groups=["7"],
        health_cmd="true",
        health_interval=timedelta(seconds=1),
        hostname="whale",
        init=True,
        isolation="default",
        labels={"a": "1"},
        limit_cpu=0.5,
        limit_memory="64M",
        limit_pids=50,
        log_driver="json-file",
        network="sea",
        restart_condition="on-failure",
        restart_max_attempts=2,
        secrets=[{"source": "said"}],
        mounts=[{"type": "tmpfs", "destination": "/t"}],
    )
    assert whole(service).spec.task_template.resources.limits.memory_bytes == 64 << 20
    (task,) = map(whole, eventually(partial(running, service)))
    box = whole(client.container.inspect(task.status.container_status.container_id))
    assert (
        box.execute(["sh", "-c", "echo $A $(hostname) $(cat /run/secrets/said)"]) == "b whale hello"
    )
    eventually(partial(client.service.logs, service, raw=True), lambda text: "up" in text)
    assert task.id[:12] in client.service.logs(service, timestamps=True, details=True, tail=1)
    client.service.scale({service: 2}, detach=True)
    eventually(partial(running, service), lambda tasks: len(tasks) == 2)
    assert len([whole(task) for task in client.node.ps(client.node.list())]) >= 2
    service.update(detach=True, force=True, replicas=1)
    eventually(
        lambda: whole(client.service.inspect(service.id)).update_status,
        lambda status: status and status.state == "completed",
    )
    assert all(whole(task).service_id == service.id for task in client.task.list())
    assert client.service.list(filters={"label": "a=1"}) == [service]
    service.remove()
    assert not client.service.exists(service.id)
    secret.remove()
    whole(network).remove()


STACK = f"""
services:
  web:
    image: {IMAGE}
    command: {WAIT}
    ports: ["8099:80"]
    configs: [page]
    deploy:
      placement: {{preferences: [{{spread: node.labels.a}}], max_replicas_per_node: 3}}
      resources: {{reservations: {{cpus: "0.01", memory: 8M}}}}
      update_config: {{order: start-first, max_failure_ratio: 0.5}}
  all:
    image: {IMAGE}
    command: {WAIT}
    deploy: {{mode: global}}
configs:
  page: {{file: ./page}}
"""


def stacks() -> None:
    with files({"stack.yml": STACK, "page": "hello"}) as folder:
        stack = client.stack.deploy("shop", [folder / "stack.yml"], resolve_image="never")
    assert [found.name for found in client.stack.list()] == ["shop"]
    by_name = {whole(service).spec.name: service for service in stack.services()}
    assert sorted(by_name) == ["shop_all", "shop_web"]
    assert by_name["shop_web"].endpoint.ports[0].published_port == 8099
    eventually(lambda: [whole(t).status.state for t in stack.ps()], lambda s: s == ["running"] * 2)
    stack.remove()
    assert client.stack.list() == []


COMPOSE = f"""
name: pod
services:
  web:
    image: {IMAGE}
    command: {WAIT}
    ports: ["80"]
    volumes: ["data:/data"]
    healthcheck: {{test: ["CMD", "true"], interval: 200ms}}
volumes:
  data:
"""


def compose() -> None:
    with files({"compose.yml": COMPOSE}) as folder:
        project = DockerClient(compose_files=[folder / "compose.yml"]).compose
        project.up(detach=True, wait=True, quiet=True)
        (box,) = map(whole, project.ps())
        assert box.state.health.status == "healthy"
        assert project.port("web", 80)[1] > 0
        assert [(found.name, found.running) for found in project.ls()] == [("pod", 1)]
        assert project.execute("web", ["echo", "in"], tty=False) == "in"
        assert project.run("web", ["echo", "once"], tty=False, remove=True) == "once"
        assert "up" in project.logs(["web"])
        project.pause()
        assert client.container.inspect(box.id).state.paused
        project.unpause()
        project.restart()
        project.down(volumes=True, quiet=True)
        assert project.ps(all=True) == []
    assert not client.volume.exists("pod_data")


def builds() -> None:
    text = f"FROM {IMAGE}\nARG A\nRUN echo $A > /said\nEXPOSE 80\nVOLUME /v\nHEALTHCHECK CMD true\n"
    with files({"Dockerfile": text}) as folder:
        old = whole(client.legacy_build(folder, build_args={"A": "old"}, tags="localhost/old"))
        assert client.run(old, ["cat", "/said"], remove=True) == "old"
        build = partial(client.buildx.build, folder, progress=False)
        new = whole(build(build_args={"A": "new"}, labels={"a": "1"}, tags="localhost/new"))
        assert new.config.labels == {"a": "1"}
        assert client.run(new, ["cat", "/said"], remove=True) == "new"
        nameless = whole(build(build_args={"A": "none"}))
        assert nameless.repo_tags == []
        build(build_args={"A": "out"}, output={"type": "local", "dest": str(folder / "out")})
        assert (folder / "out/said").read_text() == "out\n"
    assert whole(client.buildx.inspect()).driver == "docker"
    assert [whole(builder).name for builder in client.buildx.list()]
    client.image.remove([old, new, nameless])
    client.buildx.prune(all=True)


def registries() -> None:
    name = f"{REGISTRY}/whale:1"
    client.image.tag(IMAGE, name)
    client.push(name, quiet=True)
    client.image.remove(name)
    assert whole(client.pull(name, quiet=True)).id == client.image.inspect(IMAGE).id
    # These two commands ask the registry themselves, not through the daemon.
    subprocess.run(["swarmlet", "login", REGISTRY], check=True)
    assert client.buildx.imagetools.inspect(name).layers
    both = client.manifest.create(f"{REGISTRY}/whale:list", [name], insecure=True)
    assert whole(both).manifests[0].platform.os == "linux"
    client.manifest.remove(f"{REGISTRY}/whale:list")
    with refused(DockerException, "manifest unknown"):
        client.pull(f"{REGISTRY}/whale:none", quiet=True)
    client.image.remove(name)


def volumes() -> None:
    volume = whole(client.volume.create("first", labels={"a": "1"}))
    with files({"text": "hello"}) as folder:
        client.volume.copy(folder / "text", (volume, "text"))
        twin = whole(volume.clone("second"))
        client.volume.copy((twin, "text"), folder / "back")
        assert (folder / "back").read_text() == "hello"
    client.volume.remove([volume, twin])


def system() -> None:
    began = datetime.now(UTC)
    info = client.system.info()
    assert info.swarm.control_available
    assert info.swarm.nodes == 1
    client.run(IMAGE, ["true"], name="ended", labels={"whale": "1"})
    used = client.system.disk_free()
    assert used.images.size > 0
    assert used.containers.total_count >= 1
    client.system.prune(filters={"label": "whale=1"})
    assert not client.container.exists("ended")
    told = client.system.events(since=began, until=datetime.now(UTC) + timedelta(seconds=1))
    actions = [event.action for event in told if event.actor.attributes.get("name") == "ended"]
    assert {"create", "start", "die", "destroy"} <= set(actions)
    assert client.plugin.list() == []
    assert client.version().server.components[0].name == "Engine"
    assert whole(client.context.inspect()).name == "default"


def leaving() -> None:
    with refused(DockerException, "--force"):
        client.swarm.leave()
    client.swarm.leave(force=True)
    assert client.system.info().swarm.local_node_state == "inactive"


GROUPS = (
    *(no_swarm, swarm, nodes, payloads, services, stacks),
    *(compose, builds, registries, volumes, system, leaving),
)

if __name__ == "__main__":
    run_groups(GROUPS, partial(remove_containers, docker.from_env()))
