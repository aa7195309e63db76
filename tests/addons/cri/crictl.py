"""What `crictl` asks of a containerd with swarmlet-oci: see tests/clients/test_containerd.py."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

from tests.addons.cri.kubelet import PROTO, Client, Streams, wait

IMAGE = "localhost/pause:1"
LIMIT = "cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes 2>/dev/null"


class Pod:
    """`crictl runp`, in the host's network."""

    def __init__(self, folder: str, cgroup: str) -> None:
        self.client, self.folder = Client("unix:///run/containerd/containerd.sock"), folder
        self.spaces = {"namespace_options": {"network": PROTO.NODE, "pid": PROTO.CONTAINER}}
        self.config = {
            "metadata": {"name": "pod", "uid": "u1", "namespace": "default"},
            "log_directory": folder,
            "linux": {"cgroup_parent": cgroup, "security_context": self.spaces},
        }
        # It learns of an image that `ctr` has brought a moment later, and would pull it till then.
        wait(lambda: self.client.ask("ImageStatus", image={"image": IMAGE}).HasField("image"))
        self.id = self.client.ask("RunPodSandbox", config=self.config).pod_sandbox_id

    def create(self, name: str, *words: str, security: Any = None, **more: Any) -> str:
        config = {
            "metadata": {"name": name},
            "image": {"image": IMAGE},
            "command": words,
            "log_path": name,
            "linux": {"security_context": self.spaces | (security or {})},
            **more,
        }
        fields = {"pod_sandbox_id": self.id, "config": config, "sandbox_config": self.config}
        return str(self.client.ask("CreateContainer", **fields).container_id)

    def ending(self, container: str) -> int:
        def status() -> Any:
            return self.client.ask("ContainerStatus", container_id=container).status

        wait(lambda: status().state == PROTO.CONTAINER_EXITED)
        return int(status().exit_code)

    def log(self, name: str) -> str:
        return Path(self.folder, name).read_text()


def use_terminal(url: str, name: bytes) -> None:
    """Talk to a shell as a person does, and end it with 4."""
    streams = Streams(url, "X-Stream-Protocol-Version: v4.channel.k8s.io")
    stdin, _, _, size = (streams.open(name) for name in ("stdin", "stdout", "error", "resize"))

    def answer(line: bytes) -> bytes:
        streams.data["stdout"] = b""
        streams.send(stdin, line + b"; echo over$((1 + 1))\n")
        streams.read(lambda: b"over2" in streams.data["stdout"])
        return streams.data["stdout"]

    # containerd passes input on before it passes output back.
    streams.send(stdin, b"until read -t 0.1; do echo here$((1 + 1)); done\n")
    streams.read(lambda: b"here2" in streams.data["stdout"])
    streams.send(stdin, b"\n")
    assert name + b"\r\n" in answer(b"tty")
    streams.send(size, json.dumps({"Width": 111, "Height": 33}).encode())
    wait(lambda: b"33 111" in answer(b"stty size"))
    # The terminal controls the shell: its key for an interrupt ends what runs in front.
    streams.send(stdin, b"sh -c 'echo asleep$((1 + 1)); exec sleep 1000'\n")
    streams.read(lambda: b"asleep2" in streams.data["stdout"])
    streams.data["stdout"] = b""
    streams.send(stdin, b"\x03")
    streams.read(lambda: b"# " in streams.data["stdout"])
    assert b"130\r\n" in answer(b"echo $?")
    streams.send(stdin, b"exit 4\n")
    streams.read(lambda: streams.data["error"].endswith(b"}"))


def main(folder: str, cgroup: str) -> None:
    pod = Pod(folder, cgroup)
    ask = pod.client.ask

    default = {"seccomp": {"profile_type": PROTO.SecurityProfile.RuntimeDefault}}
    shell = pod.create("shell", "sh", tty=True, stdin=True, security=default)
    ask("StartContainer", container_id=shell)
    script = "grep Seccomp: /proc/1/status; readlink /proc/1/fd/0 >&2; exit 3"
    done = ask("ExecSync", container_id=shell, cmd=["sh", "-c", script])
    assert (done.stdout, done.stderr, done.exit_code) == (b"Seccomp:\t2\n", b"/dev/pts/0\n", 3)
    missing = pod.client.refused("ExecSync", container_id=shell, cmd=["nosuch"])
    assert 'command "nosuch" not found in the image' in missing, missing
    limits = {"memory_limit_in_bytes": 64 << 20, "memory_swap_limit_in_bytes": 64 << 20}
    ask("UpdateContainerResources", container_id=shell, linux=limits)
    assert ask("ExecSync", container_id=shell, cmd=["sh", "-c", LIMIT]).stdout == b"67108864\n"
    assert ask("ContainerStats", container_id=shell).stats.memory.working_set_bytes.value
    terminal = {"container_id": shell, "tty": True, "stdin": True, "stdout": True}
    use_terminal(ask("Exec", cmd=["sh"], **terminal).url, b"/dev/pts/1")
    use_terminal(ask("Attach", **terminal).url, b"/dev/pts/0")
    assert pod.ending(shell) == 4
    wait(lambda: "stdout F /dev/pts/0" in pod.log("shell"))
    ask("RemoveContainer", container_id=shell)

    # The terminal is its user's, and a stop is a signal first.
    script = "trap 'exit 6' TERM; stat -c 'owner %u' $(tty); while :; do sleep 0.1; done"
    user = {"run_as_user": {"value": 7}, "readonly_rootfs": True, "no_new_privs": True}
    polite = pod.create("polite", "sh", "-c", script, tty=True, security=user)
    ask("StartContainer", container_id=polite)
    wait(lambda: "owner" in pod.log("polite"))
    assert "owner 7" in pod.log("polite")
    ask("StopContainer", container_id=polite, timeout=50)
    assert pod.ending(polite) == 6

    wrong = pod.create("wrong", "nosuch", tty=True, stdin=True)
    missing = pod.client.refused("StartContainer", container_id=wrong)
    assert 'command "nosuch" not found in the image' in missing, missing

    ask("StopPodSandbox", pod_sandbox_id=pod.id)
    ask("RemovePodSandbox", pod_sandbox_id=pod.id)
    assert not ask("ListContainers").containers


if __name__ == "__main__":
    main(*sys.argv[1:])
