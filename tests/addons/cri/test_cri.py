"""Kubernetes' runtime interface, as a kubelet uses it."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from swarmlet.addons.cri.convert import (
    SANDBOX,
    config_of,
    is_whole,
    write_container,
    write_sandbox,
)
from swarmlet.addons.cri.logs import _Copy
from swarmlet.addons.cri.messages import MESSAGES
from swarmlet.addons.cri.spdy import BadFrame, Data, Opened, Session
from swarmlet.docker.wellknown import CONFIG, KIND
from swarmlet.fields.errors import SpecError
from tests.engine.box import box
from tests.lab import Host, eventually
from tests.lab.host import Running

KUBELET = Path(__file__).parent / "kubelet.py"


def test_streams_of_spdy_come_in_any_pieces_and_nothing_else_passes() -> None:
    client, server = Session(is_client=True), Session()
    stream = client.open({"streamtype": "stdin"})
    client.send(stream, b"hello", is_last=True)
    sent = client.take_out()
    events = [event for at in range(len(sent)) for event in server.feed(sent[at : at + 1])]
    assert events == [Opened(stream, {"streamtype": "stdin"}), Data(stream, b"hello", True)]
    assert client.feed(server.take_out()) == []
    with pytest.raises(BadFrame, match="headers cannot be read"):
        Session().feed(bytes([0x80, 3, 0, 1, 0, 0, 0, 20]) + bytes(20))


def test_what_a_pod_must_not_lack_is_refused() -> None:
    pod, container = MESSAGES["PodSandboxConfig"](), MESSAGES["ContainerConfig"]()
    with pytest.raises(SpecError, match="name: is missing"):
        write_sandbox(pod)
    with pytest.raises(SpecError, match="name: is missing"):
        write_container("pod", container, pod)


def test_a_pods_configuration_is_kept_and_words_of_others_are_not_ours() -> None:
    pod = MESSAGES["PodSandboxConfig"](labels={"app": "web"}, annotations={"a": "b"})
    pod.metadata.name = "web"
    _, document = write_sandbox(pod)
    assert config_of(document["Labels"]) == pod
    assert is_whole(document["Labels"])
    for odd in ({KIND: SANDBOX}, {**document["Labels"], CONFIG: "!"}, {KIND: "container"}):
        assert not is_whole(odd)


def test_a_long_log_is_gone_on_with_behind_its_last_line(tmp_path: Path) -> None:
    lines = [f"2026-01-01T00:00:{n % 60:02}.000000000Z stdout F {'9' * 100}" for n in range(600)]
    log = tmp_path / "0.log"
    for cut in range(0, 150, 10):  # the part that is read may begin anywhere in a line
        log.write_text("x" * cut + "\n".join([*lines, ""]))
        copy = _Copy(str(log))
        copy.open()
        copy.close()
        assert copy.place.time == "2026-01-01T00:00:59.000000000Z"


async def serve(host: Host) -> Running:
    running = await host.popen("swarmlet", "cri")
    # The file is there before anybody listens, and stays when its program is killed.
    listeners = ("ss", "-xH", "state", "listening", "src", "/run/swarmlet/cri.sock")
    await eventually(lambda: host.run(*listeners), until=lambda done: done.stdout)
    return running


@pytest.mark.level5
async def test_a_pods_life_as_a_kubelet_has_it(tmp_path: Path) -> None:
    async with box() as b:
        first = await serve(b.host)
        second = await b.host.run("swarmlet", "cri", check=False)
        assert second.stderr.splitlines()[-1].endswith("--run-dir")
        (tmp_path / "Dockerfile").write_text("FROM busybox\nENV SHOP=1\n")
        await b.swarmlet("build", "--push", "-t", "localhost:5000/shop:1", str(tmp_path))
        await b.host.run(sys.executable, str(KUBELET), str(tmp_path), "before", within=300)
        await first.kill()
        await serve(b.host)
        await b.host.run(sys.executable, str(KUBELET), str(tmp_path), "after", within=300)
        assert await b.names("--all") == []
