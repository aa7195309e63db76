"""`swarmlet backup | restore | recover`: save a swarm to a file, and recover from a disaster."""

from __future__ import annotations

import base64
import json
import sys
from functools import partial
from itertools import chain

from swarmlet.cli.app import App, Failure, Misuse, emit
from swarmlet.cli.archives import write_archive
from swarmlet.cli.common import confirm, prompt, read_password
from swarmlet.cli.declare import File, argument, command, option, pass_app
from swarmlet.cli.swarm import ADVERTISE, LISTEN

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import IO, Any

MAGIC = b"swarmlet-backup "

_phrase_file = option(
    "--passphrase-file",
    type=File("rb"),
    metavar="FILE",
    help="Read the passphrase from the first line of a file; - is the standard input.",
)


@command()
@option("-o", "--output", required=True, metavar="FILE", help="Where to write the backup.")
@_phrase_file
@option(
    "--allow-stale", is_flag=True, help="Without a leader, save what this manager has, old or not."
)
@pass_app
def backup(app: App, output: str, passphrase_file: IO[bytes] | None, allow_stale: bool) -> None:
    """Save the swarm: services, networks, secrets, configs, nodes and keys. Run it on a manager.

    The swarm keeps running. Volumes and images are not in it; see `swarmlet volume backup`
    and `swarmlet image save`. Whoever has the file and its passphrase has all secrets of the swarm.

    swarmlet backup save -o site-2026-12-22.backup
    """
    stale = {"AllowStale": True} if allow_stale else {}
    body = json.dumps({"Passphrase": _passphrase(passphrase_file, new=True), **stale}).encode()
    write_archive(output, lambda: app.client.stream("POST", "/swarmlet/backup", body=body))
    if output != "-":
        emit(f"The swarm is saved in {output}. Nothing opens it without the passphrase.")


@command()
@argument("file", type=File("rb"))
@ADVERTISE
@LISTEN
@_phrase_file
@pass_app
def restore(
    app: App,
    file: IO[bytes],
    advertise_addr: str,
    listen_addr: str,
    passphrase_file: IO[bytes] | None,
) -> None:
    """Make this host the manager that made a backup, with the swarm as it was then.

    For a swarm whose managers are lost, on a host that is in no swarm; its address may be another
    one. Nodes that live on come back by themselves; former managers are workers until they are
    promoted. Restore volumes first: tasks start at once. It is refused while a manager of the
    swarm answers.

    swarmlet restore site-2026-12-22.backup --advertise-addr 10.0.0.7
    """
    if (magic := file.read(len(MAGIC))) != MAGIC:  # before a passphrase is asked for
        raise Failure(f"{file.name} is not a file that `swarmlet backup` made")
    phrase = _passphrase(passphrase_file, new=False)
    pieces = app.client.stream(
        "POST",
        "/swarmlet/restore",
        pieces=chain([magic], iter(partial(file.read, 1 << 18), b"")),
        query={"advertise": advertise_addr or None, "listen": listen_addr or None},
        headers={"X-Passphrase": base64.b64encode(phrase.encode()).decode()},
    )
    node = json.loads(b"".join(pieces))
    emit(f"The swarm is restored: this host is its manager {node}. See `swarmlet node ls`.")
    emit("Its nodes and join tokens are those of the backup, also if they were removed since.")
    if app.client.get("/swarm")["Spec"]["EncryptionConfig"]["AutoLockManagers"]:
        emit("So is the unlock key, which the next start asks for: see `swarmlet unlock-key` now.")


def _passphrase(file: IO[bytes] | None, *, new: bool) -> str:
    if file is not None:
        phrase = read_password(file, "--passphrase-file").partition("\n")[0]
    elif sys.stdin.isatty():
        phrase = prompt("Passphrase", hidden=True, twice=new)
    else:
        raise Misuse("there is no terminal to ask for a passphrase: --passphrase-file")
    if not phrase:
        raise Misuse("the passphrase is empty")
    return str(phrase)


# `swarmlet recover`: go on with this manager alone when most of them are lost for good.


@command()
@option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@option(
    "-f", "--force", is_flag=True, help="Do it even though this manager still hears from a leader."
)
@pass_app
def recover(app: App, yes: bool, force: bool) -> None:
    """Make this manager the only one, when most managers are lost for good.

    Run it on the surviving manager that has the newest log; it says what the others have. Changes
    that only the lost managers had are lost. The nodes of the other managers come back as workers;
    `swarmlet node promote` makes them managers again. An old leader that comes back steps down as
    soon as it reaches this node.

    swarmlet recover
    """
    found = app.client.get("/swarmlet/recovery")
    for line in describe(found):
        emit(line)
    if not yes:
        confirm("Make this the only manager?")
    app.client.post("/swarmlet/recovery", force=force or None)
    emit("This is now the only manager. See `swarmlet node ls`; promote others when they are back.")


def describe(found: dict[str, Any]) -> list[str]:
    """Say what is here, what others have, and what will be lost as far as anybody knows."""
    here = found["Here"]
    lines = [f"This manager has {_log(here)}."]
    if here["Fault"]:
        lines.append(f"It does not take part now: {here['Fault']}")
    if found["Damage"]:
        lines.append(f"Its log is damaged, and ends before that: {found['Damage']}")
    better = []
    for other in found["Others"]:
        if other["Error"]:
            lines.append(f"{other['Name']} at {other['Addr']} cannot be asked: {other['Error']}")
            continue
        lines.append(f"{other['Name']} at {other['Addr']} has {_log(other['Raft'])}.")
        if _rank(other["Raft"]) > _rank(here):
            better.append(other["Name"])
    if better:
        lines.append(f"WARNING: {better[0]} has more than this one: run it there instead.")
    if here["LastIndex"] > here["CommitIndex"]:
        count = here["LastIndex"] - here["CommitIndex"]
        lines.append(f"The last {count} entries here may never have been confirmed; they are kept.")
    unknown = [other["Name"] for other in found["Others"] if other["Error"]]
    if unknown:
        lines.append(
            f"What only {', '.join(unknown)} had is lost; how much that is cannot be known."
        )
    return lines


def _log(raft: dict[str, Any]) -> str:
    return f"a log up to entry {raft['LastIndex']} of term {raft['LastTerm']}"


def _rank(raft: dict[str, Any]) -> tuple[int, int]:
    return raft["LastTerm"], raft["LastIndex"]
