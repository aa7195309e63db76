"""swarmlet-oci below containerd's service for Kubernetes, with terminals as `crictl` asks for."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import pytest

from tests.engine.box import box
from tests.images.busybox import busybox_rootfs
from tests.lab import eventually

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(not shutil.which("containerd"), reason="scripts/test installs containerd"),
]

IMAGE = "localhost/pause:1"
#: Left to itself it would make folders in /opt and /etc of this machine.
SETTINGS = """version = 2
root = "{folder}/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{image}"
restrict_oom_score_adj = true
disable_apparmor = true
cni.conf_dir = "{folder}/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options.BinaryName = "{runtime}"
"""


async def test_a_pod_with_terminals() -> None:
    async with box(image=False) as b:
        folder = b.host.folder
        rootfs = str(busybox_rootfs(folder / "busybox.tar"))
        await b.docker("import", "-c", 'CMD ["/bin/sleep", "1000"]', rootfs, IMAGE)
        await b.docker("save", "-o", f"{folder}/pause.tar", IMAGE)
        runtime = Path(sys.executable).with_name("swarmlet-oci")
        settings = folder / "containerd.toml"
        settings.write_text(SETTINGS.format(folder=folder, image=IMAGE, runtime=runtime))
        with b.host.log.open("ab") as log:
            await b.host.popen("containerd", "-l", "warn", "-c", str(settings), stderr=log)
        await eventually(b.host.outside("/run/containerd/containerd.sock").exists)
        ctr = ("ctr", "--connect-timeout", "60s", "-n", "k8s.io")
        await b.host.run(*ctr, "image", "import", f"{folder}/pause.tar")
        program = (sys.executable, "-m", "tests.addons.cri.crictl", str(folder))
        root = {"PYTHONPATH": str(Path(__file__).parents[2])}
        await b.host.run(*program, f"/{b.host.cgroup_parent}/pod", env=root, within=300)
        await eventually(lambda: not b.host.container_pids())
