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
lazy from swarmlet.client.sync import Refused
lazy from swarmlet.client.waiting import across_restart
lazy from swarmlet.model.restores import MODE_REQUIRED, REHEARSE, TAKE_OVER

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import IO, Any

MAGIC = b"swarmlet-backup "

_phrase_file = option(
    "--passphrase-file",
    type=File("rb"),
    metavar="FILE",
    help="Read the passphrase from the first line of a file; - is the standard input.",
)


def mode_options[F: Callable[..., Any]](function: F) -> F:
    for flag, text in (
        ("--force", "Take over although the original is alive."),
        ("--take-over", "Replace the original: at its hub, in its repository, and on its LAN."),
        ("--rehearse", "Try the backup out, without touching anything outside this host."),
    ):
        option(flag, is_flag=True, help=text)(function)
    return function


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
@mode_options
@ADVERTISE
@LISTEN
@_phrase_file
@pass_app
def restore(
    app: App,
    file: IO[bytes],
    rehearse: bool,
    take_over: bool,
    force: bool,
    advertise_addr: str,
    listen_addr: str,
    passphrase_file: IO[bytes] | None,
) -> None:
    """Make this host the manager that made a backup, with the swarm as it was then.

    For a swarm whose managers are lost, on a host that is in no swarm; its address may be another
    one. Nodes that live on come back by themselves; former managers are workers until they are
    promoted. Restore volumes first: tasks start at once. It is refused while the original is seen
    to be alive, unless it is a rehearsal.

    swarmlet restore site-2026-12-22.backup --take-over --advertise-addr 10.0.0.7
    """
    if (magic := file.read(len(MAGIC))) != MAGIC:  # before a passphrase is asked for
        raise Failure(f"{file.name} is not a file that `swarmlet backup` made")
    phrase = _passphrase(passphrase_file, new=False)

    def send(mode: str) -> Any:
        if file.seekable():  # it is sent again after the question
            file.seek(len(magic))
        addresses = {"advertise": advertise_addr or None, "listen": listen_addr or None}
        pieces = app.client.stream(
            "POST",
            "/swarmlet/restore",
            pieces=chain([magic], iter(partial(file.read, 1 << 18), b"")),
            query={**addresses, "mode": mode, "force": force},
            headers={"X-Passphrase": base64.b64encode(phrase.encode()).decode()},
        )
        return json.loads(b"".join(pieces))

    mode, node = in_chosen_mode(send, rehearse, take_over, may_ask=file.seekable())
    emit(f"The swarm is restored: this host is its manager {node}. See `swarmlet node ls`.")
    if mode != REHEARSE:
        emit("Its nodes and join tokens are those of the backup, also if they were removed since.")
    say_what_follows(app, mode)


def in_chosen_mode[T](
    attempt: Callable[[str], T], rehearse: bool, take_over: bool, *, may_ask: bool = True
) -> tuple[str, T]:
    """Call *attempt* with the mode. If none is given and the swarm needs one, ask for it."""
    if rehearse and take_over:
        raise Misuse("a rehearsal replaces nothing: give --rehearse alone")
    mode = REHEARSE if rehearse else TAKE_OVER if take_over else ""
    try:
        return mode, attempt(mode)
    except Refused as exc:
        if exc.status != MODE_REQUIRED:
            raise
        if not (may_ask and sys.stdin.isatty()):
            raise Misuse(str(exc)) from None
        emit(f"{str(exc)[0].upper()}{str(exc)[1:]}.")
    while mode not in (REHEARSE, TAKE_OVER):
        mode = prompt(f"Type {REHEARSE} or {TAKE_OVER}").strip().removeprefix("--")
    return mode, attempt(mode)


def say_what_follows(app: App, mode: str) -> None:
    if mode == REHEARSE:
        emit("This is a rehearsal. `swarmlet backup end-rehearsal` removes it.")
    if app.client.get("/swarm")["Spec"]["EncryptionConfig"]["AutoLockManagers"]:
        emit("The next start asks for the backup's unlock key: see `swarmlet unlock-key` now.")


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
    epoch = partial(app.client.get, "/swarmlet/epoch")
    before, post = epoch(), partial(app.client.post, "/swarmlet/recovery", force=force or None)
    if app.site or app.node:
        across_restart(post, lambda: epoch()["Epoch"] not in (0, before["Epoch"]))
    else:
        post()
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
