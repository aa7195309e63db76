"""`swarmlet volume move`: copies a volume to another node, between two changes of the leader.

The copy has a temporary name until it is whole and synced. It then gets the volume's name and a
mark: the id of the move and the fingerprint of the source. By that mark a repeated command knows
that it may go on. The source is removed only while it still has that fingerprint.
manager/volumemoves.py stops the replicas and binds them to the target.
"""

from __future__ import annotations

import os
import sys
import time
from contextlib import suppress

from swarmlet.cli.app import App, Failure, Misuse, complain, emit
from swarmlet.cli.common import own_or
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.cli.output import human_size
from swarmlet.cli.terminal import Meter, can_redraw
from swarmlet.client.sync import ClientError, Refused
from swarmlet.util.plainjson import loads

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from typing import Any

#: Seconds for tasks to stop, and for their containers to release the source.
STOP_SECONDS, RELEASE_SECONDS = 900.0, 15.0
#: Seconds between two looks, and between two lines of progress without a terminal.
LOOK_EVERY, LINE_EVERY = 0.2, 10.0


@command()
@option(
    "--from", "origin", metavar="NODE", default=None, help="Source, if several nodes have the name."
)
@option("--cancel", is_flag=True, help="Give up an interrupted move, and start its replicas again.")
@argument("name", metavar="VOLUME")
@argument("node")
@pass_app
def move(app: App, name: str, node: str, origin: str | None, cancel: bool) -> None:
    """Move a volume to another node, with the replicas that are bound to it.

    Run it on a manager. The replicas are stopped for the whole copy. If the command is interrupted,
    repeat it.

    swarmlet volume move data h2
    """
    for word in (name, node, origin):
        if word is not None and (not word or "/" in word):
            raise Misuse(f"{word!r} is not the name of a volume or a node")
    mover = _Mover(app, name, own_or(app, node), origin and own_or(app, origin))
    if cancel:
        mover.cancel()
    else:
        mover.run()
    emit(name)


class _Mover:
    def __init__(self, app: App, name: str, node: str, origin: str | None) -> None:
        self._client, self._name = app.client, name
        rows = [row for row in self._list() if row["Name"] == name]
        try:
            self._target: str = self._client.get(f"/nodes/{node}")["ID"]
        except Refused as exc:
            # A move to a node that has since been removed can still be cancelled, by the node's ID.
            if exc.status != 404 or not any(self._waits_for(row, node) for row in rows):
                raise
            self._target = node
        self._to = node
        others = [row for row in rows if row["NodeID"] != self._target]
        if origin is not None:
            id_ = self._client.get(f"/nodes/{origin}")["ID"]
            rows = others = [row for row in rows if row["NodeID"] == id_]
        if len(others) > 1:
            others = [row for row in others if self._waits_for(row, self._target)] or others
        if len(others) > 1:
            nodes = ", ".join(row["Node"] for row in others)
            raise Failure(f"volume {name} is on nodes {nodes}: choose one with --from")
        if not rows:
            raise Failure(f"no such volume: {name}; see `swarmlet volume ls --all-nodes`")
        chosen = (others or rows)[0]
        self._source: str = chosen["NodeID"]
        self._from: str = chosen["Node"]
        self._id = ""  # of the move, while replicas are stopped for it
        #: How the temporary names of this volume's copies begin.
        self._prefix = f"{name[:150]}.moving-{self._source[:12]}-"

    def run(self) -> None:
        if self._source == self._target:
            complain(f"volume {self._name} is on node {self._to} already")
            return
        state = self._ask("look")
        if state["Replicas"] or not (fingerprint := self._moved_fingerprint()):
            self._refuse_early(state["ID"])
            try:
                self._id = self._ask("begin", os.urandom(8).hex())["ID"]
                fingerprint = self._transfer()
                self._ask("commit", self._id)
            except BaseException:
                self._recover()
                raise
        self._remove_source(fingerprint)

    def cancel(self) -> None:
        self._id = self._ask("look")["ID"]
        if not self._id:
            raise Failure(f"no replica waits for a move of volume {self._name} to node {self._to}")
        self._give_up()

    def _moved_fingerprint(self) -> str:
        """The source's fingerprint, if an earlier command has done all but remove the source."""
        with suppress(Refused):  # the checks that follow say what is wrong
            if mark := self._contents(self._target)["Mark"]:
                fingerprint: str = self._contents(self._source)["Fingerprint"]
                return fingerprint if mark.endswith(fingerprint) else ""
        return ""

    def _refuse_early(self, begun: str) -> None:
        self._ask("check")
        self._check_source(self._contents(self._source))
        mark = self._mark_on_target()
        if mark is not None and not (begun and mark.startswith(begun)):
            raise self._name_taken()

    def _check_source(self, contents: dict[str, Any]) -> None:
        if users := ", ".join(id_[:12] for id_ in contents["Containers"]):
            raise Failure(
                f"containers outside services use volume {self._name} on node {self._from}: remove "
                f"them first ({users})"
            )
        if contents["Devices"]:
            raise Failure(f"volume {self._name} holds device nodes, which cannot be moved")

    def _name_taken(self) -> Failure:
        return Failure(
            f"node {self._to} has a volume {self._name} already; if you do not need that one, "
            f"remove it with `swarmlet volume rm --node {self._to} {self._name}`"
        )

    def _transfer(self) -> str:
        """Give the target a whole copy of the stopped volume, and return its fingerprint."""
        contents = self._wait_until_unused()
        fingerprint: str = contents["Fingerprint"]
        mark, found = f"{self._id}.{fingerprint}", self._mark_on_target()
        if found is None:
            self._remove_partial_copies()
            copy = self._copy(contents["Size"])
            self._require_unchanged(fingerprint)
            self._client.post(f"{self._path(self._target)}/adopt", copy=copy, mark=mark)
        elif found != mark:
            raise self._name_taken()
        return fingerprint

    def _wait_until_unused(self) -> dict[str, Any]:
        if replicas := self._ask("look")["Replicas"]:
            complain(f"stopping {', '.join(replicas)} on node {self._from}")
        deadline = time.monotonic() + STOP_SECONDS
        while not self._ask("look")["Stopped"]:
            if time.monotonic() > deadline:
                raise Failure(f"the tasks on node {self._from} have not stopped")
            self._client.get(self._path(self._source))  # fails if that node is lost
            time.sleep(LOOK_EVERY)  # noqa: TID251 (the command line has no event loop)
        contents: dict[str, Any] = self._contents(self._source)
        self._check_source(contents)
        if contents["InUse"]:
            raise Failure(f"a task that would not follow uses the volume on node {self._from}")
        return contents

    def _copy(self, size: int) -> str:
        copy = self._prefix + os.urandom(4).hex()
        volume = self._client.get(self._path(self._source))
        document = {"Name": copy, "Labels": volume["Labels"], "DriverOpts": volume["Options"]}
        self._client.post(f"/swarmlet/nodes/{self._target}/volumes", document)
        complain(f"copying {human_size(size)} from node {self._from} to node {self._to}")
        pieces = self._client.stream("GET", f"{self._path(self._source)}/archive")
        with Meter(self._name) as meter:
            body = _with_progress(pieces, size, meter)
            path = f"{self._path(self._target, copy)}/archive"
            for _ in self._client.stream("PUT", path, body=body):
                pass
        return copy

    def _require_unchanged(self, fingerprint: str) -> None:
        contents = self._contents(self._source)
        if contents["InUse"] or contents["Fingerprint"] != fingerprint:
            raise Failure(f"something has used the volume on node {self._from} during the move")

    def _remove_source(self, fingerprint: str) -> None:
        try:
            self._require_unchanged(fingerprint)
            self._remove_when_released(self._path(self._source))
        except (ClientError, Failure) as exc:
            complain(
                f"swarmlet: the volume was moved, but its old copy is left ({exc}); remove that "
                f"with `swarmlet volume rm --node {self._from} {self._name}`"
            )

    def _recover(self) -> None:
        """After a failure or Ctrl-C, let the replicas run on the source again if possible."""
        self._client.close()  # a connection may be in the middle of a call
        try:
            self._id = self._id or self._ask("look")["ID"]  # the answer to `begin` may be lost
            self._give_up()
        except ClientError:
            complain("swarmlet: the move may be unfinished; see `swarmlet service ls`")

    def _give_up(self) -> None:
        if self._id:
            # This is refused if the move was committed, so the copy in use is never removed below.
            self._ask("cancel", self._id)
            complain(f"the move is cancelled; the volume stays on node {self._from}")
        try:
            self._remove_partial_copies()
            if self._id and (self._mark_on_target() or "").startswith(self._id):
                self._client.delete(self._path(self._target))
        except ClientError:
            complain(f"swarmlet: a copy may be left: see `swarmlet volume ls --node {self._to}`")

    def _remove_partial_copies(self) -> None:
        for row in self._list(f'{{"node": ["{self._target}"]}}'):
            if row["Name"].startswith(self._prefix):
                self._remove_when_released(self._path(self._target, row["Name"]))

    def _remove_when_released(self, path: str) -> None:
        """A stopped container, or an upload that broke off, holds a volume for a moment."""
        deadline = time.monotonic() + RELEASE_SECONDS
        while True:
            try:
                self._client.delete(path, force=True)
                return
            except Refused as exc:
                if exc.status != 409 or time.monotonic() > deadline:
                    raise
            time.sleep(LOOK_EVERY)  # noqa: TID251 (the command line has no event loop)

    def _mark_on_target(self) -> str | None:
        """None if the target has no such volume; "" if it has one that no move has brought."""
        try:
            return str(self._contents(self._target)["Mark"])
        except Refused as exc:
            if exc.status != 404:
                raise
            return None

    def _waits_for(self, row: dict[str, Any], target: str) -> bool:
        query = {"volume": self._name, "source": row["NodeID"], "target": target}
        return bool(self._client.post("/swarmlet/volume-moves/look", **query)["ID"])

    def _ask(self, step: str, id_: str = "") -> Any:
        query = {"volume": self._name, "source": self._source, "target": self._target, "id": id_}
        return self._client.post(f"/swarmlet/volume-moves/{step}", **query)

    def _list(self, filters: str | None = None) -> Any:
        return self._client.get("/swarmlet/nodes/volumes", filters=filters)["Volumes"]

    def _contents(self, node: str) -> Any:
        # As a stream it has no time limit: a volume may have millions of files.
        return loads(b"".join(self._client.stream("GET", f"{self._path(node)}/contents")))

    def _path(self, node: str, name: str = "") -> str:
        return f"/swarmlet/nodes/{node}/volumes/{name or self._name}"


def _with_progress(pieces: Iterable[bytes], size: int, meter: Meter) -> Iterator[bytes]:
    done, told_at, is_plain = 0, time.monotonic(), not can_redraw(sys.stderr)
    for piece in pieces:
        yield piece
        done = min(done + len(piece), size)  # the archive has headers besides the files
        meter.show(done, size)
        if is_plain and time.monotonic() > told_at + LINE_EVERY:
            told_at = time.monotonic()
            complain(f"copied {human_size(done)} of {human_size(size)}")
