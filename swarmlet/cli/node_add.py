"""`swarmlet node add`: installs swarmlet on other machines over SSH, and joins them.

Each step looks at what is there first, so the command can be repeated after any failure. Secrets
travel on standard input: a join token that admits one node, and the password for sudo.
"""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
import sys
import tarfile
import tempfile
import threading
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

from swarmlet.cli.app import App, Failure, Misuse, complain, emit, progress
from swarmlet.cli.common import prompt, read_line
from swarmlet.cli.declare import Parsed, argument, command, option, pass_app
from swarmlet.cli.node import update_node
from swarmlet.cli.swarm import REPLACE, manager_addresses
from swarmlet.client.sync import ClientError, Refused
from swarmlet.client.waiting import looks
from swarmlet.docker.parsing import parse_pair
from swarmlet.model import ARCHITECTURES
from swarmlet.upgrade.archive import opened
from swarmlet.upgrade.layout import UpgradeError, manifest_of, own_tree
from swarmlet.util.records import dataclass

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

SWARMLET = "/opt/swarmlet/bin/swarmlet"
AT_ONCE = 8
#: Seconds for which a token is valid, and for a node that has joined to become ready.
TOKEN_SECONDS, READY_SECONDS = 600, 120.0
SSH_OPTIONS = ("-T", "-oConnectTimeout=20", "-oServerAliveInterval=15", "-oControlMaster=auto")
#: The oldest that a package runs with, as in its Depends.
GLIBC_MIN = (2, 36)
LOOK = """
[ -d /run/systemd/system ] || { echo "it does not run systemd" >&2; exit 1; }
echo "machine=$(uname -m)"
echo "bits=$(getconf LONG_BIT)"
echo "libc=$(getconf GNU_LIBC_VERSION 2>/dev/null || ldd --version 2>&1 | head -n 1)"
echo "version=$(readlink /opt/swarmlet/current)"
PATH=/opt/swarmlet/bin:$PATH
echo "swarm=$(swarmlet info --format '{{.Swarm.LocalNodeState}} {{.Swarm.NodeID}}' 2>/dev/null)"
"""
#: Installs what our Debian package depends on, and then what it recommends. A machine without
#: internet can join without the latter, and `doctor` says what it then lacks.
ADD_PACKAGES = """
command -v dpkg-query >/dev/null || exit 0
export DEBIAN_FRONTEND=noninteractive
add() {
  missing=
  for name; do
    status=$(dpkg-query -Wf '${db:Status-Status}' $name 2>/dev/null)
    [ "$status" = installed ] || missing="$missing $name"
  done
  [ -n "$missing" ] || return 0
  apt-get -qq update
  apt-get -qq -o DPkg::Lock::Timeout=300 install -y --no-install-recommends $missing
}
add libnftables1 libseccomp2 ca-certificates tzdata || exit
add e2fsprogs restic wireguard-go || true
"""
#: Not in /tmp, which may be small or forbid programs.
STAGE = "/opt/.swarmlet-new"
UNPACK = f"rm -rf {STAGE} && mkdir -p {STAGE} && tar -xzo -C {STAGE} || ! rm -rf {STAGE}"


def ssh_destination(target: str) -> list[str]:
    """Return ssh's arguments for [USER@]HOST[:PORT]. With a port, an IPv6 address has brackets."""
    if found := re.fullmatch(r"([^:]*@)?(?:\[(.+)\]|([^:]+)):([0-9]+)", target):
        user, ipv6, host, port = found.groups("")
        return ["-p", port, "--", f"{user}{ipv6}{host}"]
    return ["--", target]


def architecture_of(facts: Mapping[str, str]) -> str:
    """That of the package which a machine needs. Raises Failure if none can run there.

    The kernel alone does not tell: 32-bit Raspberry Pi OS boots one of 64 bits on a Pi 4 or 5.
    """
    if facts["bits"] == "32":
        raise Failure(
            f"its system has 32 bits (on a kernel for {facts['machine']}), and swarmlet needs 64; "
            "install a 64-bit system, such as Raspberry Pi OS (64-bit)"
        )
    libc = facts["libc"]
    found = re.fullmatch(r"(?i).*(?:glibc|gnu libc).* ([0-9]+)\.([0-9]+)[0-9.]*", libc)
    if found is None or (int(found[1]), int(found[2])) < GLIBC_MIN:
        raise Failure(
            f"its C library is {libc or 'unknown'}, and swarmlet needs glibc "
            f"{GLIBC_MIN[0]}.{GLIBC_MIN[1]} or newer, as Debian 12 has"
        )
    return ARCHITECTURES.get(facts["machine"], facts["machine"])


class Ssh:
    """Runs scripts as root on one machine, all over one connection."""

    def __init__(self, target: str, control: Path) -> None:
        self.target = target
        self._destination = ssh_destination(target)
        # A connection outlives a command that was killed, but not for long.
        self._ssh = ["ssh", *SSH_OPTIONS, f"-oControlPath={control}", "-oControlPersist=600"]
        self._sudo: list[str] = []
        self._password = b""

    def connect(self, passwords: list[str]) -> None:
        """It may ask at the terminal. *passwords* are those for sudo that were typed so far."""
        if self.run("id -u").split()[-1:] == ["0"]:
            return
        self._sudo = ["sudo", "-n"]
        if self._succeeds("true"):
            return
        self._sudo = []
        if not self._succeeds("command -v sudo"):
            raise Failure("this user is not root, and there is no sudo; log in as root")
        # With -k it always reads the password, which so never reaches the script.
        self._sudo = ["sudo", "-kSp", ""]
        for password in (*passwords[-1:], None):
            if password is None:
                title = f"Password for sudo on {self.target}"
                passwords.append(prompt(title, hidden=True) if sys.stdin.isatty() else read_line())
            self._password = f"{passwords[-1]}\n".encode()
            if self._succeeds("true"):
                return
        raise Failure("sudo refuses this user, or the password")

    def run(self, script: str, stdin: bytes = b"") -> str:
        """Return the output of *script*. Raises Failure with what it said."""
        words = [*self._ssh, *self._destination, shlex.join([*self._sudo, "sh", "-c", script])]
        done = subprocess.run(words, input=self._password + stdin, capture_output=True)  # noqa: TID251
        if done.returncode:
            said = (done.stdout + done.stderr).decode(errors="replace").strip()
            raise Failure(said.replace("\r", "") or f"exit code {done.returncode}")
        return done.stdout.decode(errors="replace")

    def look(self) -> dict[str, str]:
        """What LOOK says, by name. A shell's start-up files may print other lines."""
        lines = self.run(LOOK).splitlines()
        return defaultdict(str, (line.partition("=")[::2] for line in lines))

    def _succeeds(self, script: str) -> bool:
        with suppress(Failure):
            self.run(script)
            return True
        return False

    def close(self) -> None:
        words = [*self._ssh, "-Oexit", *self._destination]
        subprocess.run(words, capture_output=True)  # noqa: TID251 (not in the daemon)


@dataclass(frozen=True, slots=True)
class Source:
    """A version of swarmlet, as a compressed archive of its tree."""

    version: str
    archive: bytes


def _sources(packages: tuple[str, ...], scratch: Path) -> dict[str, Source]:
    """By architecture: the *packages*, and this installation if none of them is for this one."""
    trees = [tree] if (tree := own_tree()) else []
    for number, package in enumerate(packages):
        trees.append(scratch / f"tree{number}")
        try:
            with opened(Path(package)) as contents:
                contents.extract(trees[-1])
        except (UpgradeError, OSError) as exc:
            raise Failure(f"{package}: {getattr(exc, 'strerror', exc)}") from None
    if not trees:
        raise Failure(
            "pip has installed this swarmlet, so it cannot be copied; "
            "give --package with a file that `scripts/package` has built"
        )
    sources = {}
    for architecture, tree in {manifest_of(tree).architecture: tree for tree in trees}.items():
        # With gzip, which every machine has.
        with tarfile.open(scratch / "tree.tar.gz", "w:gz", compresslevel=1) as archive:
            archive.add(tree, ".")
        packed = (scratch / "tree.tar.gz").read_bytes()
        sources[architecture] = Source(manifest_of(tree).version, packed)
    return sources


class Adder:
    """Brings machines into the swarm of *app*, each in a thread of its own."""

    def __init__(self, app: App, role: str, labels: dict[str, str], replaced: str) -> None:
        self._app, self._labels, self._replaced = app, labels, replaced
        self._is_witness = role == "witness"
        self._role = "worker" if role == "worker" else "manager"
        self._one_at_a_time = threading.Lock()  # for the client, and for changes of Raft's members

    def add(self, ssh: Ssh, sources: dict[str, Source]) -> str:
        """Return what the machine is now. Raises Failure, ClientError."""
        facts = ssh.look()
        state, _, node = facts["swarm"].partition(" ")
        if state not in ("", "inactive"):
            with self._one_at_a_time:
                return self._complete(node)
        if self._replaced:  # refused before anything is installed
            old = self._app.client.get(f"/swarmlet/nodes/{self._replaced}/replacement")
            self._role, self._labels = old["Role"], old["Labels"] | self._labels
            for warning in old["Warnings"]:
                complain(f"swarmlet: {warning}")
        architecture = architecture_of(facts)
        if (source := sources.get(architecture)) is None:
            raise Failure(
                f"it is {architecture}; give --package with a file that "
                f"`scripts/package --architecture {architecture}` has built"
            )
        self._install(ssh, source, is_copied=facts["version"] == f"versions/{source.version}")
        with self._one_at_a_time:
            progress(f"{ssh.target}: joining")
            self._join(ssh)
            return self._wait_ready(ssh.look()["swarm"].partition(" ")[2])

    def _install(self, ssh: Ssh, source: Source, *, is_copied: bool) -> None:
        ssh.run(ADD_PACKAGES)
        program = SWARMLET
        if not is_copied:
            progress(f"{ssh.target}: copying {source.version} ({len(source.archive) // 10**6} MB)")
            ssh.run(UNPACK, source.archive)
            program = f"{STAGE}/bin/swarmlet"
        try:
            progress(f"{ssh.target}: checking the machine")
            ssh.run(f"{program} doctor --problems")
            progress(f"{ssh.target}: starting the daemon")
            ssh.run(f"{program} install")
        finally:
            with suppress(Failure):
                ssh.run(f"rm -rf {STAGE}")

    def _join(self, ssh: Ssh) -> None:
        order = {"Role": self._role, "TTL": TOKEN_SECONDS * 10**9, "Labels": self._labels}
        token = self._app.client.post("/swarmlet/tokens", order)["Token"]
        flags = ["--witness"] if self._is_witness else []
        flags += [f"--replace={self._replaced}"] if self._replaced else []
        words = [SWARMLET, "join", "--token", "-", *flags, *manager_addresses(self._app)]
        ssh.run(shlex.join(words), f"{token}\n".encode())

    def _complete(self, node: str) -> str:
        """The machine is in a swarm, perhaps from an earlier run that was cut off."""
        try:
            document = self._app.client.get(f"/nodes/{node or '-'}")
        except Refused as exc:
            if exc.status != 404:
                raise
            raise Failure("it is in another swarm; run `swarmlet leave` there first") from None
        name = document["Description"]["Hostname"]
        if self._replaced and self._app.client.get(f"/nodes/{self._replaced}")["ID"] != node:
            raise Failure(f"it is the node {name} of this swarm; run `swarmlet leave` there first")
        if self._labels:
            update_node(self._app, document, {}, tuple(self._labels.items()))
        role, asked = _role_of(document), "witness" if self._is_witness else self._role
        if role != asked and asked != "worker":
            raise Failure(f"it is a {role} of this swarm; `swarmlet node update` changes that")
        return self._wait_ready(node)

    def _wait_ready(self, node: str) -> str:
        for _ in looks(self._app.client, "node", seconds=READY_SECONDS, every=1.0):
            if (found := self._app.client.get(f"/nodes/{node}"))["Status"]["State"] == "ready":
                return f"{found['Description']['Hostname']} is a {_role_of(found)} of this swarm"
        raise Failure("it has joined but is not ready; see `swarmlet node ls`")


def _role_of(node: Any) -> str:
    return "witness" if node.get("Witness") else str(node["Spec"]["Role"])


@command()
@option("--manager", is_flag=True, help="Join them as managers.")
@option("--witness", is_flag=True, help="Join them as managers that only vote.")
@REPLACE
@option(
    "--label",
    "labels",
    type=Parsed(parse_pair, "key=value"),
    multiple=True,
    help="Set a label, such as zone=north.",
)
@option(
    "--package",
    "packages",
    metavar="FILE",
    multiple=True,
    help="Install this package in place of a copy of this node's, as for another architecture.",
)
@argument("targets", metavar="[USER@]HOST[:PORT]...", nargs=-1, required=True)
@pass_app
def add(
    app: App,
    targets: tuple[str, ...],
    manager: bool,
    witness: bool,
    replace: str | None,
    labels: tuple[tuple[str, str], ...],
    packages: tuple[str, ...],
) -> int:
    """Install swarmlet on other machines over SSH, and join them to this swarm.

    It uses the ssh program with your keys and settings. The user must be root or have sudo. After
    a failure, run it again.

    swarmlet node add root@10.0.0.6 root@10.0.0.7
    swarmlet node add --replace till2 root@10.0.0.9
    swarmlet node add --witness pi@10.0.0.8 --package swarmlet_1.0.0_arm64.deb
    """
    if not all(targets):
        raise Misuse("an address is empty")
    if replace is not None and (not replace or manager or witness or len(targets) > 1):
        raise Misuse("--replace takes a node's name and one machine, which gets that node's role")
    if not packages:  # this machine may have another version than that swarm
        app.require_local("`node add` without --package", "give the package that the swarm runs")
    if shutil.which("ssh") is None:
        raise Failure("the program ssh is missing: apt-get install openssh-client")
    app.client.get("/swarmlet/tokens")  # which only a manager of a swarm answers
    role = "witness" if witness else "manager" if manager else "worker"
    adder, passwords = Adder(app, role, dict(labels), replace or ""), list[str]()
    with tempfile.TemporaryDirectory(prefix="swarmlet-") as name, ExitStack() as stack:
        sources = _sources(packages, Path(name))
        machines = [
            stack.enter_context(closing(Ssh(target, Path(name, str(number)))))
            for number, target in enumerate(dict.fromkeys(targets))
        ]
        # One after the other, since each may ask questions.
        reached = [ssh for ssh in machines if _try(lambda ssh: ssh.connect(passwords), ssh)]
        with ThreadPoolExecutor(AT_ONCE) as pool:
            add_one = partial(_try, lambda ssh: emit(adder.add(ssh, sources)))
            added = sum(pool.map(add_one, reached))
    return 0 if added == len(machines) else 1


def _try(act: Callable[[Ssh], None], ssh: Ssh) -> bool:
    try:
        act(ssh)
    except (Failure, ClientError) as exc:
        complain(f"{ssh.target} was not added: {exc}")
        return False
    return True
