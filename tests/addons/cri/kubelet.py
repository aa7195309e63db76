"""What a kubelet asks of its runtime, in its order; run on a host where `swarmlet cri` serves.

A program with a stock gRPC client and the interface's own definition (api.proto), so that nothing
of ours is on both sides. Only the streams of exec, attach and port-forward are read with our SPDY.
"""

from __future__ import annotations

import json
import os
import socket
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import grpc

from swarmlet.addons.cri.spdy import Data, Session

SOCKET = "unix:///run/swarmlet/cri.sock"
SECONDS = 60.0
sys.path.insert(0, str(Path(__file__).parent))
PROTO, SERVICES = grpc.protos_and_services("api.proto")


class Client:
    """Calls either service: `ask("RunPodSandbox", config=...)`."""

    def __init__(self, address: str = SOCKET) -> None:
        channel = grpc.insecure_channel(address)
        self._stubs = SERVICES.RuntimeServiceStub(channel), SERVICES.ImageServiceStub(channel)

    def ask(self, name: str, **fields: Any) -> Any:
        stub = next(stub for stub in self._stubs if hasattr(stub, name))
        request = getattr(PROTO, f"{name}Request")(**fields)
        return getattr(stub, name)(request, timeout=SECONDS, wait_for_ready=True)

    def events(self) -> Any:
        return self._stubs[0].GetContainerEvents(PROTO.GetEventsRequest(), timeout=5 * SECONDS)

    def refused(self, name: str, **fields: Any) -> str:
        try:
            self.ask(name, **fields)
        except grpc.RpcError as exc:
            return f"{exc.code().name}: {exc.details()}"
        raise AssertionError(f"{name} was not refused")


class Streams:
    """A connection that was upgraded to SPDY, as `kubectl exec` has one."""

    def __init__(self, url: str, *more: str) -> None:
        where = urlsplit(url)
        self._socket = socket.create_connection((where.hostname, where.port), SECONDS)
        lines = f"POST {where.path} HTTP/1.1", "Host: x", "Connection: Upgrade", "Upgrade: SPDY/3.1"
        self._socket.sendall("\r\n".join([*lines, *more, "Content-Length: 0", "", ""]).encode())
        head = b""
        while not head.endswith(b"\r\n\r\n"):
            head += self._socket.recv(1)
        assert head.startswith(b"HTTP/1.1 101"), head
        self._session = Session(is_client=True)
        self._names: dict[int, str] = {}
        self.data: dict[str, bytes] = {}
        self.ended: set[str] = set()

    def open(self, name: str, **headers: str) -> int:
        stream = self._session.open({"streamtype": name, **headers})
        self._names[stream], self.data[name] = name, b""
        return stream

    def send(self, stream: int, data: bytes, *, is_last: bool = False) -> None:
        self._session.send(stream, data, is_last=is_last)
        self._socket.sendall(self._session.take_out())

    def read(self, until: Callable[[], bool]) -> None:
        while not until():
            data = self._socket.recv(65536)
            assert data, f"the connection has ended: {self.data}"
            for event in self._session.feed(data):
                if isinstance(event, Data):
                    name = self._names[event.stream]
                    self.data[name] += event.data
                    self.ended |= {name} if event.is_last else set()


class WebSocket:
    """As Kubernetes' clients for Python and JavaScript have one: a channel's number comes first."""

    def __init__(self, url: str) -> None:
        where = urlsplit(url)
        self._socket = socket.create_connection((where.hostname, where.port), SECONDS)
        lines = f"GET {where.path} HTTP/1.1", "Host: x", "Connection: Upgrade", "Upgrade: websocket"
        more = "Sec-WebSocket-Key: eA==", "Sec-WebSocket-Protocol: v4.channel.k8s.io"
        self._socket.sendall("\r\n".join([*lines, *more, "", ""]).encode())
        self._file = self._socket.makefile("rb")
        assert self._file.readline().startswith(b"HTTP/1.1 101")
        while self._file.readline() != b"\r\n":
            pass

    def send(self, data: bytes) -> None:
        """In two frames, each masked with zeros."""
        half = len(data) // 2
        for first, part in ((0x02, data[:half]), (0x80, data[half:])):
            self._socket.sendall(bytes([first, 0x80 | len(part), 0, 0, 0, 0]) + part)

    def read(self) -> bytes:
        """The next message; b"" at the end."""
        first, size = self._file.read(2)
        if size == 126:
            size = int.from_bytes(self._file.read(2), "big")
        data = self._file.read(size)
        return b"" if first & 0x0F == 8 else data

    def close(self) -> None:
        self._file.close()
        self._socket.close()


def wait(found: Callable[[], bool]) -> None:
    deadline = time.monotonic() + SECONDS
    while not found():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def share_processes(client: Client) -> None:
    """With users of its own: `shareProcessNamespace`, and `kubectl debug --target`."""

    def linux(**spaces: Any) -> dict[str, Any]:
        users = {"userns_options": {"mode": PROTO.POD}}
        return {"security_context": {"namespace_options": users | spaces}}

    pod = {"metadata": {"name": "own", "uid": "u2"}, "linux": linux()}
    id_ = client.ask("RunPodSandbox", config=pod).pod_sandbox_id

    def start(name: str, first: bytes, **spaces: Any) -> str:
        config = {"metadata": {"name": name}, "image": {"image": "busybox"}}
        more = {"command": ["sleep", "1000"], "linux": linux(**spaces)}
        fields = {"pod_sandbox_id": id_, "config": config | more, "sandbox_config": pod}
        made = str(client.ask("CreateContainer", **fields).container_id)
        client.ask("StartContainer", container_id=made)
        assert (
            client.ask("ExecSync", container_id=made, cmd=["cat", "/proc/1/comm"]).stdout == first
        )
        return made

    start("shared", b"pause\n", pid=PROTO.POD)
    alone = start("alone", b"sleep\n", pid=PROTO.CONTAINER)
    start("debug", b"sleep\n", pid=PROTO.TARGET, target_id=alone)
    client.ask("RemovePodSandbox", pod_sandbox_id=id_)


def main(folder: str, step: str) -> None:
    client = Client()
    pod = PROTO.PodSandboxConfig(
        metadata={"name": "web", "uid": "u1", "namespace": "default"},
        hostname="webhost",
        log_directory=f"{folder}/logs",
        labels={"app": "web"},
        port_mappings=[{"container_port": 80, "host_port": 8088}],
    )
    log = Path(folder) / "logs" / "main" / "0.log"
    if step == "after":  # another process serves, and the container has not noticed
        (known,) = client.ask("ListPodSandbox", filter={"label_selector": {"app": "web"}}).items
        (main_one,) = client.ask("ListContainers", filter={"state": {"state": 1}}).containers
        before = log.read_text()
        client.ask(
            "ExecSync", container_id=main_one.id, cmd=["sh", "-c", "echo more >/proc/1/fd/1"]
        )
        wait(lambda: log.read_text().endswith("stdout F more\n"))
        assert log.read_text().startswith(before), "no line twice, and none lost"
        log.rename(f"{log}.old")
        client.ask("ReopenContainerLog", container_id=main_one.id)
        assert log.read_text() == ""
        client.ask("StopContainer", container_id=main_one.id, timeout=0)
        status = client.ask("ContainerStatus", container_id=main_one.id).status
        assert (status.state, status.exit_code, status.reason) == (2, 137, "Error")
        for _ in range(2):  # a kubelet repeats itself
            client.ask("StopPodSandbox", pod_sandbox_id=known.id)
            client.ask("RemovePodSandbox", pod_sandbox_id=known.id)
        share_processes(client)
        assert not client.ask("ListPodSandbox").items
        assert not client.ask("ListContainers").containers
        return

    assert client.ask("Version", version="v1").runtime_name == "swarmlet"
    status = client.ask("Status")
    assert all(condition.status for condition in status.status.conditions)
    assert status.runtime_handlers[0].features.recursive_read_only_mounts
    assert client.refused("PodSandboxStatus", pod_sandbox_id="none").startswith("NOT_FOUND: there")
    image = client.ask("ImageStatus", image={"image": "busybox"}).image
    assert image.repo_tags == ["busybox:latest"]
    listed = client.ask("ListImages").images
    pinned = {tag: one.pinned for one in listed for tag in one.repo_tags}
    assert image.pinned, "it was imported, and exists only here"
    assert (pinned["busybox:latest"], pinned["localhost:5000/shop:1"]) == (True, False)
    assert not client.ask("ImageStatus", image={"image": "nothere"}).HasField("image")

    id_ = client.ask("RunPodSandbox", config=pod).pod_sandbox_id
    status = client.ask("PodSandboxStatus", pod_sandbox_id=id_).status
    assert status.state == 0
    assert status.network.ip
    events = client.events()

    def create(name: str, *words: str, start: bool = True, **more: Any) -> str:
        config = {
            "metadata": {"name": name},
            "labels": {"name": name},
            "image": {"image": image.id},
            "command": words,
            "log_path": f"{name}/0.log",
            "linux": {"security_context": {"namespace_options": {"pid": 1}}},  # its own
            **more,
        }
        made = client.ask("CreateContainer", pod_sandbox_id=id_, config=config, sandbox_config=pod)
        if start:
            client.ask("StartContainer", container_id=made.container_id)
        return str(made.container_id)

    web = create("main", "sh", "-c", "hostname; echo no >&2; exec httpd -f -p 80 -h /etc")
    reader = create("reader", "cat", stdin=True, stdin_once=True)
    wait(lambda: log.exists() and log.read_text().count("\n") == 2)
    lines = [line.partition(" ")[2] for line in log.read_text().splitlines()]
    assert sorted(lines) == ["stderr F no", "stdout F webhost"]
    missing = client.refused(
        "CreateContainer",
        pod_sandbox_id=id_,
        config={"metadata": {"name": "x"}, "image": {"image": "nothere"}},
        sandbox_config=pod,
    )
    assert missing.startswith("NOT_FOUND")

    info = client.ask("PodSandboxStatus", pod_sandbox_id=id_, verbose=True).info
    assert Path(f"/proc/{json.loads(info['info'])['pid']}/comm").read_text() == "pause\n"
    info = client.ask("ContainerStatus", container_id=reader, verbose=True).info
    assert Path(f"/proc/{json.loads(info['info'])['pid']}/comm").read_text() == "cat\n"

    # Commands, and the streams of `kubectl exec`, `attach` and `port-forward`.
    done = client.ask("ExecSync", container_id=web, cmd=["sh", "-c", "echo a; echo b >&2; exit 3"])
    assert (done.stdout, done.stderr, done.exit_code) == (b"a\n", b"b\n", 3)
    slow = client.refused(
        "ExecSync", container_id=web, cmd=["sh", "-c", "sleep 1234; :"], timeout=1
    )
    assert slow.startswith("DEADLINE_EXCEEDED")
    wait(lambda: b"sleep 1234" not in client.ask("ExecSync", container_id=web, cmd=["ps"]).stdout)
    streams = Streams(
        client.ask(
            "Exec", container_id=web, cmd=["sh", "-c", "cat; exit 5"], stdin=True, stdout=True
        ).url
    )
    stdin, _, _ = (streams.open(name) for name in ("stdin", "stdout", "error"))
    streams.send(stdin, b"x" * 100_000, is_last=True)
    streams.read(lambda: {"stdout", "error"} <= streams.ended)
    assert streams.data["stdout"] == b"x" * 100_000
    assert b'"reason": "ExitCode", "message": "5"' in streams.data["error"]
    streams = Streams(client.ask("Attach", container_id=reader, stdin=True, stdout=True).url)
    stdin, _, _ = (streams.open(name) for name in ("stdin", "stdout", "error"))
    streams.send(stdin, b"typed\n", is_last=True)
    streams.read(lambda: "error" in streams.ended)
    assert streams.data["stdout"] == b"typed\n"
    # Without stdin_once a client leaves at the end of its input, and the next one can go on.
    shell = create("shell", "sh", stdin=True)
    for typed in (b"code=7\n", b"exit $code\n"):
        streams = Streams(client.ask("Attach", container_id=shell, stdin=True, stdout=True).url)
        stdin, _, _ = (streams.open(name) for name in ("stdin", "stdout", "error"))
        streams.send(stdin, typed, is_last=True)
        streams.read(lambda: "error" in streams.ended)  # noqa: B023 (called at once)
        assert b'"Success"' in streams.data["error"]
    wait(lambda: client.ask("ContainerStatus", container_id=shell).status.exit_code == 7)
    client.ask("RemoveContainer", container_id=shell)
    listeners = {"container_id": web, "cmd": ["netstat", "-ltn"]}
    wait(lambda: b":80 " in client.ask("ExecSync", **listeners).stdout)
    streams = Streams(client.ask("PortForward", pod_sandbox_id=id_, port=[80]).url)
    for request in map(str, range(40)):  # the client ends its side when the pod has ended its own
        streams.ended.clear()
        streams.open("error", port="80", requestid=request)
        data = streams.open("data", port="80", requestid=request)
        streams.send(data, b"GET /hostname HTTP/1.0\r\n\r\n")
        streams.read(lambda: {"data", "error"} <= streams.ended)
        assert streams.data["data"].endswith(b"webhost\n")
        streams.send(data, b"", is_last=True)
    streams.ended.clear()
    streams.open("error", port="81", requestid="none")
    streams.send(streams.open("data", port="81", requestid="none"), b"x")
    streams.read(lambda: {"data", "error"} <= streams.ended)
    assert b"Connection refused" in streams.data["error"]
    messages = WebSocket(client.ask("PortForward", pod_sandbox_id=id_, port=[80]).url)
    assert [messages.read(), messages.read()] == [b"\x00\x50\x00", b"\x01\x50\x00"]
    messages.send(b"\x00GET /hostname HTTP/1.0\r\n\r\n")
    assert b"".join(piece[1:] for piece in iter(messages.read, b"")).endswith(b"webhost\n")

    # One that cannot start has ended; limits are shown as they are.
    broken = client.refused(
        "StartContainer", container_id=create("broken", "/nothing", start=False)
    )
    assert "not found" in broken
    (listed,) = client.ask(
        "ListContainers", filter={"label_selector": {"name": "broken"}}
    ).containers
    status = client.ask("ContainerStatus", container_id=listed.id).status
    assert (listed.state, status.state, status.exit_code) == (2, 2, 128)
    assert listed.created_at == status.created_at
    (listed_pod,) = client.ask("ListPodSandbox", filter={"id": id_}).items
    assert (
        listed_pod.created_at
        == client.ask("PodSandboxStatus", pod_sandbox_id=id_).status.created_at
    )
    assert (status.reason, status.image.image) == ("StartError", "busybox:latest")
    limits = {"memory_limit_in_bytes": 64 << 20, "cpu_shares": 100}
    client.ask("UpdateContainerResources", container_id=web, linux=limits)
    status = client.ask("ContainerStatus", container_id=web).status
    known = status.resources.linux
    assert (known.memory_limit_in_bytes, known.cpu_shares) == (64 << 20, 100)
    # A kubelet that follows events asks for all containers at once.
    assert status in client.ask("PodSandboxStatus", pod_sandbox_id=id_).containers_statuses

    (stats,) = client.ask("ListContainerStats", filter={"id": web}).stats
    assert stats.memory.working_set_bytes.value > 0
    assert stats.writable_layer.fs_id.mountpoint
    assert stats.memory.available_bytes.value == (64 << 20) - stats.memory.working_set_bytes.value
    client.ask("ExecSync", container_id=web, cmd=["sh", "-c", "mkdir /new; : >/new/file"])
    layer = client.ask("ContainerStats", container_id=web).stats.writable_layer
    assert layer.inodes_used.value == stats.writable_layer.inodes_used.value + 2
    free = create("free", "sleep", "1000", linux={})
    assert not client.ask("ContainerStats", container_id=free).stats.memory.HasField(
        "available_bytes"
    )
    client.ask("RemoveContainer", container_id=free)
    (of_pod,) = client.ask("ListPodSandboxStats").stats
    assert of_pod.linux.network.default_interface.name == "eth0"
    assert of_pod.linux.process.process_count.value >= 2
    assert of_pod.linux.cpu.usage_core_nano_seconds.value > stats.cpu.usage_core_nano_seconds.value
    assert client.ask("ContainerStats", container_id=web[:13]).stats.attributes.id == web
    assert client.ask("PodSandboxStats", pod_sandbox_id=id_[:13]).stats.attributes.id == id_

    # A terminal, by WebSocket: its size arrives, and its lines are in the log.
    script = 'while test "$(stty size)" != "30 100"; do sleep 0.1; done; read a; echo "got $a"'
    asked = {"cmd": ["sh", "-c", script], "stdin": True, "stdout": True, "tty": True}
    messages = WebSocket(client.ask("Exec", container_id=web, **asked).url)
    messages.send(b'\x04{"Width":100,"Height":30}')
    messages.send(b"\x00it\n")
    said = list(iter(messages.read, b""))
    assert b"".join(piece[1:] for piece in said if piece[0] == 1).endswith(b"got it\r\n")
    assert b'"Success"' in said[-1]
    # A client that leaves ends the input, or hangs the terminal up.
    for tty in (False, True):
        asked |= {"cmd": ["sh", "-c", "echo; cat >/dev/null; echo end >>/left"], "tty": tty}
        messages = WebSocket(client.ask("Exec", container_id=web, **asked).url)
        while not messages.read().endswith(b"\n"):
            pass
        messages.close()
        wait(lambda: b"/left" not in client.ask("ExecSync", container_id=web, cmd=["ps"]).stdout)
        assert b"end" in client.ask("ExecSync", container_id=web, cmd=["cat", "/left"]).stdout
    talker = create("talker", "printf", "one\\ntwo", tty=True)
    stopped = next(
        event
        for event in events
        if event.container_id == talker
        and event.container_event_type == PROTO.CONTAINER_STOPPED_EVENT
    )
    assert stopped.pod_sandbox_status.id == id_
    events.cancel()
    talk = Path(folder) / "logs" / "talker" / "0.log"
    wait(lambda: talk.exists() and talk.read_text().count("\n") == 2)
    assert [line.split()[-1] for line in talk.read_text().splitlines()] == ["one", "two"]

    # Images come from a registry, with the kubelet's login, and go.
    name = {"image": "localhost:5000/shop:1"}
    pulled = client.ask("PullImage", image=name, auth={"auth": "dTpw"}).image_ref
    assert client.ask("ImageStatus", image=name).image.id == pulled
    for _ in range(2):
        client.ask("RemoveImage", image=name)
    assert not client.ask("ImageStatus", image=name).HasField("image")
    assert "shop:2" in client.refused("PullImage", image={"image": "localhost:5000/shop:2"})
    assert "shop:latest" in client.refused("PullImage", image={"image": "localhost:5000/shop"})
    assert not client.ask("ImageStatus", image=name).HasField("image")
    assert "base64" in client.refused("PullImage", image=name, auth={"auth": "abc"})


if __name__ == "__main__":
    main(*sys.argv[1:])
    os._exit(0)  # gRPC's threads would be waited for
