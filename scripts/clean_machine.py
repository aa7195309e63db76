"""Type the README's commands on a minimal Debian that has only what the README asks a user for.

A developer's machine has long had every program, so it hides a missing step of an installation.
Here each check starts from a fresh copy of what debootstrap made, with systemd as its init, in a
host of a lab. Only the commands that download something run in this machine's network.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path

import trio

from tests.lab import Host, Lab, LabError, eventually, systemd
from tests.lab.rootfs import write_rootfs

ROOT = Path(__file__).parent.parent
CACHE = ROOT / "build/clean-machine"
SUITES = {"12": "bookworm", "13": "trixie"}
SOURCE = "/root/swarmlet"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
#: The settings by which this machine reaches the package archives. The clean one needs them too.
NETWORK_FILES = ("/etc/resolv.conf", "/usr/local/share/ca-certificates")
NETWORK_VARIABLES = re.compile(r"(?i)(https?|no)_proxy|SSL_CERT_FILE|PIP_(INDEX_URL|CERT)|.*_CA_.*")
APT_SETTINGS = ("Check-Date", "Check-Valid-Until", "http::Proxy", "https::Proxy")
#: A few tests of rules, of the lab, and of a swarm with an encrypted network.
SOME_TESTS = "tests/cluster tests/test_lab.py tests/test_quickstart.py"


class Failure(Exception):
    """A command did not do what the README says."""


class Machine:
    """A booted copy of a minimal Debian, with the files of this checkout in SOURCE."""

    def __init__(self, lab: Lab, root: Path, init: systemd.Systemd) -> None:
        self.lab, self.root, self.host = lab, root, init.host
        self._init = init.outer_pid

    async def run(self, command: str, *, online: bool = False, capture: bool = False) -> str:
        """Type *command* as root. With *capture* it must fail, and its output is returned."""
        print(f"\n# {command}", flush=True)
        kinds = ["--mount", "--pid", "--cgroup", "--uts", "--ipc", *([] if online else ["--net"])]
        enter = ["nsenter", f"--target={self._init}", *kinds, "sh", "-ec"]
        join = systemd.join_group(f"{self.host.cgroup_parent}/init/shell")
        env = {name: text for name, text in os.environ.items() if NETWORK_VARIABLES.fullmatch(name)}
        done = await trio.run_process(
            ["sh", "-ec", f'{join}; exec "$@"', "-", *enter, f"cd {SOURCE}; {command}"],
            env=env | {"PATH": PATH, "HOME": "/root", "LANG": "C.UTF-8"},
            capture_stdout=capture,
            stderr=subprocess.STDOUT,
            check=False,
        )
        said = done.stdout.decode() if capture else ""
        print(said, end="", flush=True)
        if bool(done.returncode) != capture:
            raise Failure(f"{command}: exit {done.returncode}")
        return said

    async def bring_micromamba_for(self, script: str) -> None:
        """Check that *script* asks for it in one line before it does anything, and then add it."""
        status = self.root / "var/lib/dpkg/status"
        before = status.read_bytes()
        lines = (await self.run(script, online=True, capture=True)).splitlines()
        if len(lines) != 1 or "micromamba" not in lines[0] or status.read_bytes() != before:
            raise Failure(f"{script} did not begin by asking for micromamba in one line")
        shutil.copy(str(shutil.which("micromamba")), self.root / "usr/local/bin")


async def check_quickstart(machine: Machine) -> None:
    await machine.bring_micromamba_for("scripts/quickstart")
    await machine.run("scripts/quickstart", online=True)


async def check_install(machine: Machine) -> None:
    await machine.run("scripts/install", online=True)
    await machine.run("swarmlet doctor")
    await machine.run("swarmlet init")
    # The lab's network has no way to a registry, so busybox stands in for nginx.
    write_rootfs(machine.root / "root/busybox.tar")
    await machine.run("swarmlet image import /root/busybox.tar busybox")
    options = "--name web --replicas 3 --publish 8080:80 --no-resolve-image"
    await machine.run(f"timeout 120 swarmlet service create {options} busybox httpd -f -h /www")
    curl = "curl", "--silent", "--max-time", "5", f"http://{machine.host.address}:8080"
    await eventually(lambda: machine.lab.client(*curl), until=lambda said: "hello" in said.stdout)
    await machine.run("swarmlet status")


async def check_test(machine: Machine) -> None:
    await machine.bring_micromamba_for("scripts/test")
    await machine.run(f"scripts/test -k test_ -- {SOME_TESTS}", online=True)


CHECKS: dict[str, Callable[[Machine], Awaitable[None]]] = {
    "quickstart": check_quickstart,
    "install": check_install,
    "test": check_test,
}


def bootstrap(suite: str) -> Path:
    """Return a minimal Debian with systemd. It is made once."""
    tree, draft = CACHE / suite, CACHE / f"{suite}.new"
    if not tree.exists():
        print(f"== debootstrap {suite}", flush=True)
        subprocess.run(["rm", "-rf", "--one-file-system", draft], check=True)
        draft.mkdir(parents=True)
        # In a mount namespace of its own, so that an interrupted run leaves nothing mounted.
        words = "unshare", "--mount", "debootstrap", "--variant=minbase", "--include=systemd"
        subprocess.run([*words, suite, draft], check=True, stdout=subprocess.DEVNULL)
        draft.rename(tree)
    return tree


def copy_for(host: Host, tree: Path) -> Path:
    """Return a copy of *tree* with this checkout, and with what it needs to reach the archives."""
    root = host.folder / "root"
    subprocess.run(["cp", "-a", tree, root], check=True)
    listing = "git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"
    for name in subprocess.check_output(listing, cwd=ROOT, text=True).split("\0"):
        if (ROOT / name).is_file():
            target = Path(f"{root}{SOURCE}", name)
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, target)
    subprocess.run(["cp", "-rL", "--parents", *NETWORK_FILES, root], check=True)
    dump = "apt-config", "dump", *(f"Acquire::{name}" for name in APT_SETTINGS)
    (root / "etc/apt/apt.conf.d/99network").write_bytes(subprocess.check_output(dump))
    for name in ("hosts", "hostname"):
        shutil.copy(host.folder / "etc" / name, root / "etc")
    return root


async def run_check(name: str, tree: Path) -> str:
    """Return why the check *name* has failed, or "" if it has passed."""
    try:
        async with Lab(1) as lab:
            [host] = lab.hosts
            root = copy_for(host, tree)
            # `init` advertises the address of the default route.
            await host.run("ip", "route", "add", "default", "via", lab.client_address)
            await CHECKS[name](Machine(lab, root, await systemd.boot(host, root)))
    except (Failure, AssertionError, LabError) as error:
        return str(error)
    return ""


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/clean-machine", description=__doc__)
    parser.add_argument("checks", nargs="*", choices=CHECKS, help="only these (default: all)")
    parser.add_argument("--debian", action="append", choices=SUITES, help="only this release")
    options = parser.parse_args()
    failures = {}
    for release in options.debian or SUITES:
        tree = bootstrap(SUITES[release])
        for name in options.checks or CHECKS:
            print(f"\n== Debian {release}: {name}", flush=True)
            failures[f"Debian {release}: {name}"] = trio.run(run_check, name, tree)
    print()
    for title, failure in failures.items():
        print(f"{title:22s} {f'FAILED: {failure}' if failure else 'passed'}")
    return int(any(failures.values()))


if __name__ == "__main__":
    sys.exit(main())
