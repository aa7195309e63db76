"""aiodocker, python-on-whales and testcontainers: the ways that docker-py does not go."""

from __future__ import annotations

import asyncio
import os
import shutil
from functools import partial
from typing import Any

import aiodocker
import docker
from python_on_whales import DockerClient

from tests.clients.groups import TIMEOUT, remove_containers, run_groups

IMAGE = "busybox:latest"
os.environ["TESTCONTAINERS_RYUK_DISABLED"] = "true"


async def said(stream: Any, wanted: bytes) -> None:
    """Read until *wanted* was said: a terminal gives a line in pieces."""
    text = b""
    while wanted not in text:
        text += (await asyncio.wait_for(stream.read_out(), TIMEOUT)).data


async def use_aiodocker() -> None:
    async with aiodocker.Docker() as client:
        assert (await client.version())["ApiVersion"]
        assert (await client.system.info())["Containers"] == 0
        assert await client.images.list()
        events = client.events.subscribe(since="1")  # it connects later, in a task of its own
        config = {
            "Image": IMAGE,
            "Cmd": ["sh", "-c", "echo one; read line; echo got $line"],
            "OpenStdin": True,
            "AttachStdin": True,
            "HostConfig": {"Binds": ["aio:/data"], "PortBindings": {"80/tcp": [{"HostPort": ""}]}},
        }
        box = await client.containers.create_or_replace("aio", config)
        async with box.attach(stdin=True, stdout=True, stderr=True) as stream:
            await box.start()
            assert (await stream.read_out()).data == b"one\n"
            await stream.write_in(b"typed\n")
            assert (await stream.read_out()).data == b"got typed\n"
        assert (await box.wait())["StatusCode"] == 0
        assert "".join(await box.log(stdout=True)) == "one\ngot typed\n"
        while (event := await asyncio.wait_for(events.get(), TIMEOUT))["Action"] != "die":
            assert event["Type"]
        config = {"Image": IMAGE, "Cmd": ["sleep", "600"], "StopSignal": "SIGKILL"}
        box = await client.containers.create_or_replace("aio", config)
        await box.start()
        for tty in (False, True):
            script = "echo $0; read line; echo got $line; cat"  # a terminal repeats what is typed
            made = await box.exec(["sh", "-c", script], stdin=True, tty=tty)
            async with made.start() as stream:
                await said(stream, b"sh")
                await stream.write_in(b"typed\n")
                await said(stream, b"got typed")
        await box.delete(force=True)
        config = {"Image": IMAGE, "Cmd": ["cat"], "OpenStdin": True, "StopSignal": "SIGKILL"}
        box = await client.containers.create_or_replace("aio", config)
        await box.start()
        socket = await box.websocket(stdin=True, stdout=True, stderr=True, stream=True)
        for text in (b"typed\n", b"x" * 70_000 + b"\n"):
            await socket.send_bytes(text)
            echoed = b""
            while len(echoed) < len(text):
                echoed += await socket.receive_bytes(timeout=TIMEOUT)
            assert echoed == text
        await socket.close()
        stats = await box.stats(stream=False)
        assert stats[0]["memory_stats"]["usage"] > 0
        await box.delete(force=True)
        network = await client.networks.create({"Name": "aio", "Driver": "bridge"})
        assert (await network.show())["Name"] == "aio"
        await network.delete()
        volume = await client.volumes.create({"Name": "aio2", "Labels": {}, "Driver": "local"})
        await volume.delete()
        assert (await client.volumes.list())["Volumes"]
        await client.swarm.init(advertise_addr="eth0")
        template = {"ContainerSpec": {"Image": IMAGE, "Command": ["sleep", "600"]}}
        made = await client.services.create(task_template=template, name="aio")
        assert (await client.services.inspect(made["ID"]))["Spec"]["Name"] == "aio"
        assert await client.tasks.list(filters={"service": "aio"}) is not None
        assert await client.nodes.list()
        await client.services.delete("aio")
        await client.swarm.leave(force=True)


def aio() -> None:
    asyncio.run(use_aiodocker())


def whales() -> None:
    client = DockerClient()
    assert client.run(IMAGE, ["echo", "hello"], remove=True) == "hello"
    box = client.run(IMAGE, ["sleep", "600"], detach=True, name="whale", volumes=[("data", "/w")])
    assert box.state.running
    assert box.host_config.binds == ["data:/w"]
    assert box.execute(["echo", "there"]) == "there"
    assert client.container.inspect("whale").mounts[0].destination == "/w"
    assert [c.name for c in client.ps(filters={"name": "whale"})] == ["whale"]
    assert client.container.stats(["whale"])[0].container_name == "whale"
    options = ["labels=a", "env=B", "tag={{.Name}}"]
    named = client.run(
        IMAGE,
        ["echo", "said"],
        labels={"a": "1"},
        envs={"B": "2"},
        name="logs",
        log_options=options,
        detach=True,
    )
    client.container.wait(named)
    assert client.container.logs(named, details=True) == "B=2,a=1,tag=logs said\n"
    named.remove()
    client.network.create("whale").remove()
    assert client.volume.inspect("data").driver == "local"
    assert client.image.inspect(IMAGE).repo_tags == [IMAGE]
    assert client.system.info().operating_system
    assert client.system.disk_free() is not None
    box.remove(force=True, volumes=True)
    assert not client.container.exists("whale")
    client.volume.remove("data")


def containers() -> None:
    from testcontainers.core.container import DockerContainer
    from testcontainers.core.network import Network
    from testcontainers.core.wait_strategies import LogMessageWaitStrategy

    serve = "echo It works. > /tmp/index.html; httpd -p 80 -h /tmp; echo ready; exec sleep 600"
    with Network() as network:
        box = DockerContainer(IMAGE).with_command(["sh", "-c", serve]).with_exposed_ports(80)
        box = box.with_network(network).with_network_aliases("web").with_env("A", "b")
        box = box.waiting_for(LogMessageWaitStrategy("ready"))
        with box:
            assert int(box.get_exposed_port(80)) > 0
            assert box.get_container_host_ip()
            assert box.exec(["sh", "-c", "echo $A"]).output == b"b\n"
            with DockerContainer(IMAGE).with_command("sleep 600").with_network(network) as other:
                assert other.exec("wget -q -O - http://web/").output == b"It works.\n"


def reaper() -> None:
    """As testcontainers' Ryuk: a container with the daemon's socket removes things by a label."""
    client, labels = docker.from_env(), {"org.testcontainers.session-id": "1"}
    client.networks.create("doomed", labels=labels)
    client.volumes.create("doomed", labels=labels)
    client.volumes.create("spared")
    doomed = client.containers.run(
        IMAGE, "sleep 600", detach=True, labels=labels, network="doomed", volumes=["doomed:/v"]
    )
    socket = os.environ["DOCKER_HOST"].removeprefix("unix://")
    binds = [f"{socket}:/var/run/docker.sock", f"{shutil.which('docker')}:/bin/docker:ro"]
    binds += [f"{folder}:{folder}:ro" for folder in ("/lib", "/lib64") if os.path.exists(folder)]
    script = """
        for kind in container network volume; do
          [ $kind = container ] && force=-fv || force=
          docker $kind rm $force $(docker $kind ls -qf label=org.testcontainers.session-id=1)
        done
    """
    client.containers.run(IMAGE, ["sh", "-ec", script], volumes=binds, remove=True)
    assert doomed.id not in [box["Id"] for box in client.api.containers(all=True)]
    assert client.networks.list(names=["doomed"]) == []
    assert {"doomed", "spared"} & {volume.name for volume in client.volumes.list()} == {"spared"}


if __name__ == "__main__":
    run_groups((aio, whales, containers, reaper), partial(remove_containers, docker.from_env()))
