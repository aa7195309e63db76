"""How long does a pod of Kubernetes take to start and to end?

On a host of the lab, by the calls of a kubelet: `swarmlet cri` against containerd with runc, and
with the CNI plugin `bridge` for the pod's address. Both have the same images. Next to the seconds
of the clock are those of the processor, which count on a busy machine.
"""

from __future__ import annotations

import json
import platform
import time
from pathlib import Path

from scripts.benchmarks.build import cpu_of_all
from scripts.benchmarks.report import OURS, Report
from scripts.benchmarks.sides import Side
from swarmlet.addons.cri.pause import CHANGES, IMAGE, rootfs
from tests.addons.cri.kubelet import PROTO, Client
from tests.lab import Host, Lab, eventually

RUNS, RUNS_QUICK = 20, 5
SOCKET = "/run/pods.sock"
#: As `docker save` names them, for both.
PAUSE, BUSYBOX = f"docker.io/{IMAGE}", "docker.io/library/busybox:latest"
NETWORK = {
    "cniVersion": "0.4.0",
    "name": "pods",
    "plugins": [
        {
            "type": "bridge",
            "bridge": "pods0",
            "isGateway": True,
            "ipam": {
                "type": "host-local",
                "dataDir": "/run/pods/addresses",
                "ranges": [[{"subnet": "10.200.0.0/16"}]],
            },
        }
    ],
}
CONTAINERD = f"""
version = 2
root = "%(state)s"
state = "/run/pods/state"
[grpc]
address = "{SOCKET}"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE}"
disable_apparmor = true
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "%(folder)s"
"""


async def measure(report: Report, side: str, *, quick: bool) -> None:
    async with Lab(1) as lab:
        host, folder = lab.hosts[0], Path(lab.folder)
        cluster = Side(lab, OURS)  # also for containerd, which gets its images from there
        await cluster.start(host)
        await cluster.load_image(host)
        changes = "&".join(f"changes={change.replace(' ', '%20')}" for change in CHANGES)
        target = f"/images/create?fromSrc=-&repo={IMAGE.partition(':')[0]}&tag=1&{changes}"
        await cluster.call(host, "POST", target, raw=rootfs(platform.machine()))
        if side == OURS:
            await host.popen("swarmlet", "cri", "--listen", f"unix://{SOCKET}")
        else:
            await serve_containerd(host, folder)
        await eventually(host.outside(SOCKET).exists, until=bool)
        client = Client(f"unix:{host.outside(SOCKET)}")
        for number in range((RUNS_QUICK if quick else RUNS) + 1):
            live(report if number else None, side, host, client, folder, number)


async def serve_containerd(host: Host, folder: Path) -> None:
    saved = str(folder / "images.tar")
    await host.run("swarmlet", "image", "save", IMAGE, "busybox", "-o", saved)
    (folder / "10-pods.conflist").write_text(json.dumps(NETWORK))
    words = {"state": host.state_dir / "containerd", "folder": folder}
    (folder / "containerd.toml").write_text(CONTAINERD % words)
    await host.popen("containerd", "--config", str(folder / "containerd.toml"))
    load = ("ctr", "--address", SOCKET, "--namespace", "k8s.io", "images", "import", saved)
    await eventually(lambda: host.run(*load, check=False), until=lambda done: done.code == 0)


def live(
    report: Report | None, side: str, host: Host, client: Client, folder: Path, number: int
) -> None:
    """The life of a pod with one container; the first, without a *report*, warms up."""
    name = f"pod{number}"
    pod = PROTO.PodSandboxConfig(
        metadata={"name": name, "uid": name, "namespace": "default"},
        log_directory=str(folder / "logs"),
        linux={"security_context": {"namespace_options": {"pid": 1}}},
    )
    config = {
        "metadata": {"name": "main"},
        "image": {"image": BUSYBOX},
        "command": ["sleep", "1000"],
        "log_path": f"{name}.log",
        "linux": {"security_context": {"namespace_options": {"pid": 1}}},
    }
    used, times = cpu_of_all([host]), [time.perf_counter()]
    id_ = client.ask("RunPodSandbox", config=pod).pod_sandbox_id
    times.append(time.perf_counter())
    made = client.ask("CreateContainer", pod_sandbox_id=id_, config=config, sandbox_config=pod)
    client.ask("StartContainer", container_id=made.container_id)
    times.append(time.perf_counter())
    client.ask("StopContainer", container_id=made.container_id, timeout=0)
    client.ask("RemoveContainer", container_id=made.container_id)
    client.ask("StopPodSandbox", pod_sandbox_id=id_)
    client.ask("RemovePodSandbox", pod_sandbox_id=id_)
    times.append(time.perf_counter())
    if report is None:
        return
    rows = ("a pod, with its address", "a container in it", "both stopped and removed")
    for row, began, ended in zip(rows, times, times[1:], strict=False):
        report.add(side, row, "ms", (ended - began) * 1000)
    report.add(side, "processor, all of it", "ms", (cpu_of_all([host]) - used) * 1000)
