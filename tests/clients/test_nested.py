"""Other engines in a privileged container: Docker, BuildKit, and a kubelet with containerd."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest

from tests.addons.cri.cluster import TUNABLES
from tests.engine.box import LIBRARIES, Box, box
from tests.lab import eventually

BUILD = Path(__file__).parents[2] / "build"
DOCKERD, DOCKER = BUILD / "clients/bin/dockerd", BUILD / "clients/bin/docker"
BUILDX = BUILD / "plugins/docker-buildx"
KUBELET = BUILD / "kubernetes/bin/kubelet"
BELOW = [shutil.which(name) for name in ("containerd", "containerd-shim-runc-v2", "ctr", "runc")]

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(
        not (DOCKERD.exists() and all(BELOW)), reason="scripts/test installs the engines"
    ),
]

#: As their images begin: with cgroup v2 a group has either processes or groups below it.
MAKE_ROOM = """
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
  mkdir /sys/fs/cgroup/init && echo $$ > /sys/fs/cgroup/init/cgroup.procs
  for one in $(cat /sys/fs/cgroup/cgroup.controllers); do
    echo +$one > /sys/fs/cgroup/cgroup.subtree_control
  done
fi
mount --make-rshared /
"""
#: Both would set these for the whole machine.
SHIELD = "".join(
    f"echo {value} > /fixed{number}; mount --bind /fixed{number} /proc/sys/{name}\n"
    for number, (name, value) in enumerate(TUNABLES.items())
)
CONTAINERD = """version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:1"
restrict_oom_score_adj = true
"""
SETTINGS = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "staticPodPath": "/given/pods",
    "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
    "authentication": {"webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "failSwapOn": False,
    "evictionHard": {"nodefs.available": "0%", "imagefs.available": "0%"},
    "imageGCHighThresholdPercent": 100,
    "oomScoreAdj": 0,
}
#: No distribution has BuildKit's own daemon, but dockerd has BuildKit in it. `buildctl` is what
#: buildx calls in the container: to see whether it is ready, and to speak gRPC by an exec.
BUILDKITD = (
    f"#!/bin/sh -e\n{SHIELD}{MAKE_ROOM}exec dockerd --iptables=false --userland-proxy=false "
    "--data-root /var/lib/buildkit"
)
BUILDCTL = r"""#!/bin/sh
[ "$1" = dial-stdio ] || exec docker ps
mkfifo /tmp/upgraded$$
{
  printf 'POST /grpc HTTP/1.1\r\nHost: d\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n'
  read nothing < /tmp/upgraded$$
  exec cat
} | docker system dial-stdio | {
  while read line && [ ${#line} -gt 1 ]; do :; done
  echo > /tmp/upgraded$$
  exec cat
}
"""
LIMIT = "cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes 2>/dev/null"
POD = {
    "apiVersion": "v1",
    "kind": "Pod",
    "metadata": {"name": "limited"},
    "spec": {
        "hostNetwork": True,
        "containers": [
            {
                "name": "main",
                "image": "pause:1",
                "command": ["/bin/sh", "-c", f"{LIMIT}; sleep 1000"],
                "resources": {"limits": {"memory": "64Mi"}},
            }
        ],
    },
}


async def run_engine(b: Box, script: str, *programs: Path) -> None:
    """Run *script* in the container `engine`, with *programs* of this machine."""
    binds = [f"{path}:/usr/local/bin/{Path(path).name}" for path in (*programs, *BELOW) if path]
    binds += [f"{folder}:{folder}" for folder in LIBRARIES]
    binds.append(f"{b.lab.folder}/given:/given")
    words = [word for bind in binds for word in ("-v", f"{bind}:ro")]
    # runc 1.2 runs itself through an overlay of its folder, which does not show a mounted file.
    script = f"cp -p /usr/local/bin/runc /bin; PATH=/bin:$PATH\n{script}"
    await b.docker(
        *("run", "-d", "--name", "engine", "--privileged", "-v", "/var/lib", *words),
        *("busybox", "sh", "-ec", f"{SHIELD}{MAKE_ROOM}{script}"),
    )


async def inside(b: Box, script: str) -> str:
    return (await b.docker("exec", "engine", "sh", "-c", script, check=False)).stdout.strip()


async def give_image(b: Box) -> Path:
    """Return the folder that the engine sees as /given, with `pause.tar`."""
    given = Path(b.lab.folder) / "given"
    given.mkdir()
    rootfs = f"{b.lab.folder}/busybox.tar"
    await b.docker("import", "-c", 'CMD ["/bin/sleep", "1000"]', rootfs, "pause:1")
    await b.docker("save", "-o", f"{given}/pause.tar", "pause:1")
    return given


async def test_docker_in_a_container() -> None:
    async with box() as b:
        await give_image(b)
        await run_engine(b, "exec dockerd --iptables=false --userland-proxy=false", DOCKERD, DOCKER)
        try:
            await eventually(lambda: inside(b, "docker load -i /given/pause.tar"), until=bool)
            said = await inside(b, f"docker run --rm -m 64m pause:1 sh -c '{LIMIT}' 2>&1")
            assert said.endswith(str(64 << 20))
            await inside(b, "docker run -d pause:1")
            assert await inside(b, "docker ps --format '{{.State}}'") == "running"
        finally:
            print((await b.docker("logs", "--tail", "30", "engine")).stderr)
        await b.docker("rm", "-fv", "engine")
        assert not b.host.container_pids()


@pytest.mark.skipif(not KUBELET.exists(), reason="scripts/test installs the kubelet")
async def test_a_kubelet_and_containerd_in_a_container() -> None:
    async with box() as b:
        given = await give_image(b)
        (given / "containerd.toml").write_text(CONTAINERD)
        (given / "kubelet.json").write_text(json.dumps(SETTINGS))
        (given / "pods").mkdir()
        (given / "pods/limited.json").write_text(json.dumps(POD))
        script = """
            containerd -c /given/containerd.toml &
            until ctr -n k8s.io image import /given/pause.tar; do sleep 0.1; done
            exec kubelet --config /given/kubelet.json
        """
        await run_engine(b, script, KUBELET)
        try:
            logs = "cat /var/log/pods/*/main/0.log"
            said = await eventually(lambda: inside(b, logs), until=bool)
            assert said.endswith(f"stdout F {64 << 20}")
        finally:
            print((await b.docker("logs", "--tail", "30", "engine")).stderr)
        await b.docker("rm", "-fv", "engine")
        assert not b.host.container_pids()


def add_buildkit(rootfs: Path) -> None:
    """Add to the tar *rootfs* what stands in for BuildKit's image."""
    programs = [str(path) for path in (DOCKERD, DOCKER, *BELOW)]
    needed = subprocess.run(["ldd", *programs], capture_output=True, text=True, check=False).stdout
    with tarfile.open(rootfs, "a", dereference=True) as tar:
        for name, text in (("buildkitd", BUILDKITD), ("buildctl", BUILDCTL)):
            rootfs.with_name(name).write_text(text)
            rootfs.with_name(name).chmod(0o755)
            programs.append(str(rootfs.with_name(name)))
        for program in programs:
            tar.add(program, f"usr/local/bin/{Path(program).name}")
        for library in set(re.findall(r"\s((?:/usr)?/lib\S+)", needed)):
            tar.add(library)


@pytest.mark.skipif(not BUILDX.exists(), reason="scripts/test unpacks buildx")
@pytest.mark.costly
async def test_buildx_builds_in_a_container_of_its_own() -> None:
    async with box() as b:
        folder = Path(b.lab.folder)
        context = folder / "context"
        context.mkdir()
        shutil.copy(folder / "busybox.tar", context)
        (context / "Dockerfile").write_text(
            "FROM scratch AS base\nADD busybox.tar /\nRUN hostname > /built\n"
            "FROM scratch\nCOPY --from=base /built /\n"
        )
        add_buildkit(folder / "busybox.tar")
        image, entry = "localhost/buildkit", 'ENTRYPOINT ["buildkitd"]'
        await b.docker("import", "-c", entry, str(folder / "busybox.tar"), image, within=180)

        async def buildx(*words: str) -> str:
            done = await b.host.run(str(BUILDX), *words, env={"HOME": str(folder)}, within=180)
            return done.stdout

        # Its own choice is /docker/buildx, which would stay on the machine.
        options = f"image={image},memory=1g,cgroup-parent=/{b.host.cgroup_parent}/buildx"
        driver = ("--driver", "docker-container", "--driver-opt", options)
        await buildx("create", "--name", "own", "--use", *driver)
        await buildx("build", "--output", str(folder / "out"), str(context))
        assert (folder / "out/built").read_text() == "buildkitsandbox\n"
        assert await b.names() == ["buildx_buildkit_own0"]
        await buildx("stop")
        assert "running" in await buildx("inspect", "--bootstrap")
        await buildx("rm")
        assert (await b.names("-a"), await b.out("volume", "ls", "-q")) == ([], "")
