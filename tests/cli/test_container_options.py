"""What the flags of `run` ask of the daemon, checked against what Docker's client sends."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from swarmlet.cli import entry
from swarmlet.cli.app import Misuse
from swarmlet.cli.container_options import create_body
from swarmlet.cli.entry import read_plain
from swarmlet.cli.flags import find
from swarmlet.cli.run import run

ENDPOINT = "NetworkingConfig.EndpointsConfig.yard"


def body_of(line: str) -> dict[str, Any]:
    options = read_plain([*(word.replace("␣", " ") for word in line.split()), "box"], run)
    assert options is not None, line
    return create_body(options, "box", ())


@pytest.mark.parametrize(
    ("line", "path", "wanted"),
    [
        ("-e HERE -e NOT_HERE -e A␣B=1", "Env", ["HERE=1", "NOT_HERE", "A B=1"]),
        ("--volume-driver local", "HostConfig.VolumeDriver", "local"),
        ("--isolation default", "HostConfig.Isolation", "default"),
        ("--oom-kill-disable", "HostConfig.OomKillDisable", True),
        ("--kernel-memory 1k", "HostConfig.KernelMemory", 1024),
        ("-i -a stdout", "StdinOnce", True),
        ("-i -a stdout", "AttachStderr", False),
        ("-i -d", "AttachStdin", False),
        (
            "-p published=8080,target=80,protocol=udp",
            "HostConfig.PortBindings",
            {"80/udp": [{"HostIp": "", "HostPort": "8080"}]},
        ),
        ("-v /a:/b -v /c:/d -v /a:/b", "HostConfig.Binds", ["/a:/b", "/c:/d"]),
        ("--cap-add chown --cap-add CAP_CHOWN", "HostConfig.CapAdd", ["CAP_CHOWN"]),
        ("--security-opt seccomp:profile", "HostConfig.SecurityOpt", ["seccomp={}"]),
        ("--security-opt seccomp:unconfined", "HostConfig.SecurityOpt", ["seccomp:unconfined"]),
        ("--restart on-failure:", "HostConfig.RestartPolicy.MaximumRetryCount", 0),
        ("--no-healthcheck --health-retries 0", "Healthcheck", {"Test": ["NONE"]}),
        (
            "--mount dst=/x,ro=t",
            "HostConfig.Mounts",
            [{"Type": "volume", "Target": "/x", "ReadOnly": True}],
        ),
        (
            "--network name=yard,link-local-ip=fe80::1 --link-local-ip fe80::2 --ip 10.0.0.9",
            f"{ENDPOINT}.IPAMConfig",
            {"LinkLocalIPs": ["fe80::1", "fe80::2"], "IPv4Address": "10.0.0.9"},
        ),
    ],
)
def test_what_is_asked(
    line: str, path: str, wanted: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HERE", "1")
    monkeypatch.chdir(tmp_path)
    Path("profile").write_text("{}")
    assert find(body_of(line), path) == wanted


@pytest.mark.parametrize(
    ("text", "count"), [("0", 0), ("2", 2), ("all", -1), ("driver=nvidia", -1), ("device=1", 0)]
)
def test_no_gpus_are_not_all(text: str, count: int) -> None:
    assert body_of(f"--gpus {text}")["HostConfig"]["DeviceRequests"][0]["Count"] == count


@pytest.mark.parametrize(
    "line",
    [
        "--network yard --network host",
        "--network none --network yard",
        "--network yard --network container:web",
        "--network name=yard,ip=10.0.0.8 --ip 10.0.0.9",
        "--network name=yard,ip6=fd00::8 --ip6 fd00::9",
        "--network name=yard,mac-address=02:00:00:00:00:01 --mac-address 02:00:00:00:00:02",
    ],
)
def test_of_two_flags_that_contradict_none_is_dropped(line: str) -> None:
    with pytest.raises(Misuse, match="conflicting options"):
        body_of(line)


@pytest.mark.parametrize("name", ["run", "create", "pull", "push", "build"])
@pytest.mark.parametrize("value", ["", "=true", "=false"])
def test_signatures_are_not_left_unchecked_in_silence(name, value, tmp_path, capsys) -> None:
    (tmp_path / "Dockerfile").write_text("FROM box")
    last = str(tmp_path) if name == "build" else "box"
    entry.run(["-H", f"unix://{tmp_path}/none", name, f"--disable-content-trust{value}", last])
    wanted = "content trust is not supported" if value == "=false" else f"{tmp_path}/none"
    assert wanted in capsys.readouterr().err
