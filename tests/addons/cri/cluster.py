"""A kubelet, or a whole cluster of one node, on a host of the lab where `swarmlet cri` serves.

    python tests/addons/cri/cluster.py PROGRAMS FOLDER          FOLDER/kubeconfig is for kubectl
    python tests/addons/cri/cluster.py PROGRAMS FOLDER alone    a kubelet with the pods of
    FOLDER/pods

Kubernetes' own programs, as anybody starts them who wants no more. Prints "ready" when the node is,
and ends them all when its input ends. Each has its log in FOLDER.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

SECONDS = 120.0
#: What a kubelet would set for the whole machine. On a host of the lab it finds them set.
TUNABLES = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
TOKEN = "test"


def mount(*words: str | Path) -> None:
    subprocess.run(["mount", *words], check=True)


def shield_machine(folder: Path) -> None:
    """Keep a kubelet's settings and files, whose places are fixed, to this host's mounts."""
    if (folder / "proc").is_mount():  # the folders outlive a reboot of the host, the mounts do not
        return
    # The kernel lets a user namespace have a /proc only where one is that nothing covers.
    (folder / "proc").mkdir(parents=True, exist_ok=True)
    mount("-t", "proc", "proc", folder / "proc")
    for name, value in TUNABLES.items():
        file = folder / name.replace("/", ".")
        file.write_text(f"{value}\n")
        mount("--bind", file, f"/proc/sys/{name}")
    for place in ("/var/lib", "/var/log"):
        upper, work = (folder / f"{place[5:]}.{word}" for word in ("upper", "work"))
        upper.mkdir(exist_ok=True)
        work.mkdir(exist_ok=True)
        options = f"lowerdir={place},upperdir={upper},workdir={work}"
        mount("-t", "overlay", "-o", options, "kubelet", place)


def make_cgroups(name: str) -> None:
    """The kubelet makes its own below these, and wants them to be there."""
    root = Path("/sys/fs/cgroup")
    if (root / "cgroup.controllers").exists():
        (root / name).mkdir(parents=True, exist_ok=True)
        return
    for folder in filter(Path.is_mount, root.iterdir()):
        (folder / name).mkdir(parents=True, exist_ok=True)


class Cluster:
    def __init__(self, programs: Path, folder: Path) -> None:
        self.programs, self.folder = programs, folder
        self.cgroup = f"swarmlet-lab-{os.environ['SWARMLET_LAB']}/{os.uname().nodename}"
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def write(self, name: str, document: Any) -> str:
        """JSON, which is YAML as well."""
        path = self.folder / name
        path.write_text(document if isinstance(document, str) else json.dumps(document))
        return str(path)

    def start(self, name: str, **options: Any) -> None:
        words = [f"--{key.replace('_', '-')}={value}" for key, value in options.items()]
        with open(self.folder / f"{name}.log", "ab") as log:
            self.running[name] = subprocess.Popen(
                [self.programs / name, *words], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def wait(self, what: str, *words: str, until: str) -> None:
        """Return when *words* print what they shall, and no more: a list of faults has "ok" too."""
        deadline = time.monotonic() + SECONDS
        while until != subprocess.run(words, capture_output=True, text=True).stdout.strip():
            for name, process in self.running.items():
                assert process.poll() is None, f"{name} ended: see {self.folder}/{name}.log"
            assert time.monotonic() < deadline, (
                f"{what} is not ready: see the logs in {self.folder}"
            )
            time.sleep(0.1)

    def start_control(self) -> list[str]:
        """Return how to call kubectl."""
        key = str(self.folder / "accounts.key")
        subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
        tokens = self.write("tokens", f"{TOKEN},admin,admin,system:masters\n")
        cluster = {"server": "https://127.0.0.1:6443", "insecure-skip-tls-verify": True}
        login = self.write(
            "kubeconfig",
            {
                "apiVersion": "v1",
                "kind": "Config",
                "clusters": [{"name": "lab", "cluster": cluster}],
                "users": [{"name": "admin", "user": {"token": TOKEN}}],
                "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "admin"}}],
                "current-context": "lab",
            },
        )
        etcd = "http://127.0.0.1:2379"
        own = subprocess.run(["hostname", "-I"], capture_output=True, text=True).stdout.split()[0]
        self.start(
            "etcd",
            data_dir=self.folder / "etcd",
            unsafe_no_fsync="true",
            listen_client_urls=etcd,
            advertise_client_urls=etcd,
        )
        self.start(
            "kube-apiserver",
            advertise_address=own,  # it would look for a default route, which a lab's host lacks
            etcd_servers=etcd,
            cert_dir=self.folder / "certificates",
            service_cluster_ip_range="10.96.0.0/16",
            service_account_issuer="https://lab",
            service_account_key_file=key,
            service_account_signing_key_file=key,
            token_auth_file=tokens,
            authorization_mode="AlwaysAllow",
            allow_privileged="true",
        )
        kubectl = [str(self.programs / "kubectl"), f"--kubeconfig={login}"]
        self.wait("the API", *kubectl, "get", "--raw=/readyz", until="ok")
        self.start(
            "kube-controller-manager",
            kubeconfig=login,
            service_account_private_key_file=key,
            root_ca_file=self.folder / "certificates/apiserver.crt",
            leader_elect="false",
        )
        self.start("kube-scheduler", kubeconfig=login, leader_elect="false")
        return kubectl

    def start_kubelet(self, **more: Any) -> None:
        config = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": "unix:///run/swarmlet/cri.sock",
            "cgroupDriver": "cgroupfs",
            "cgroupRoot": f"/{self.cgroup}",
            "failSwapOn": False,
            "featureGates": {"ImageVolume": True},
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "staticPodPath": str(self.folder / "pods"),
            "fileCheckFrequency": "1s",
            "volumePluginDir": str(self.folder / "plugins"),
            "evictionHard": {"memory.available": "1Mi", "nodefs.available": "1%"},
            "resolvConf": "",
        }
        (self.folder / "pods").mkdir(exist_ok=True)
        make_cgroups(self.cgroup)
        self.start(
            "kubelet",
            config=self.write("kubelet.yaml", config),
            hostname_override=os.uname().nodename,
            cert_dir=self.folder / "certificates",
            **more,
        )

    def stop(self) -> None:
        for process in reversed(self.running.values()):
            process.terminate()
        for process in self.running.values():
            process.wait()


def main(programs: str, folder: str, alone: str = "") -> None:
    cluster = Cluster(Path(programs), Path(folder))
    cluster.folder.mkdir(exist_ok=True)
    shield_machine(cluster.folder / "machine")
    try:
        if alone:
            cluster.start_kubelet()
            address = "https://127.0.0.1:10250/healthz"
            cluster.wait("the kubelet", "curl", "-ks", address, until="ok")
        else:
            kubectl = cluster.start_control()
            cluster.start_kubelet(kubeconfig=cluster.folder / "kubeconfig")
            ready = "jsonpath={.items[*].status.conditions[?(@.type=='Ready')].status}"
            cluster.wait("the node", *kubectl, "get", "nodes", "-o", ready, until="True")
        print("ready", flush=True)
        sys.stdin.read()
    finally:
        cluster.stop()


if __name__ == "__main__":
    main(*sys.argv[1:])
