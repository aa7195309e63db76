"""docker-py through ssh, by paramiko and by OpenSSH's client: see test_ssh.py."""

from __future__ import annotations

import io
import os
import tarfile

import docker

from tests.clients.groups import TIMEOUT


def use(*, by_openssh: bool) -> None:
    client = docker.from_env(timeout=TIMEOUT, use_ssh_client=by_openssh)
    assert client.ping()
    words = ["sh", "-c", "echo up; exec sleep 1000"]
    box = client.containers.run("busybox", words, detach=True, stop_signal="KILL")
    assert next(box.logs(stream=True, follow=True)) == b"up\n"
    # After an exec docker-py writes to the ssh that has ended, also with Docker (its bug 3218).
    if not by_openssh:
        ended = box.exec_run(["sh", "-c", "echo out; echo err >&2; exit 3"], demux=True)
        assert (ended.exit_code, ended.output) == (3, (b"out\n", b"err\n"))

    data, packed = os.urandom(1_000_000), io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        member = tarfile.TarInfo("sent")
        member.size = len(data)
        tar.addfile(member, io.BytesIO(data))
    assert box.put_archive("/", packed.getvalue())
    assert data in b"".join(box.get_archive("/sent")[0])
    box.remove(force=True)


use(by_openssh=False)
use(by_openssh=True)
