"""Copies a plain volume to another node, between two changes of the leader.

The files that are at rest are copied while the replicas run, so these stop only for the others
(engine/volumes/precopy.py). The copy has a temporary name until it is whole and synced. It then
gets the volume's name and a mark: the id of the move and the source's fingerprint. By that mark a
resumed move knows that it may go on. The source is removed only while it still has that
fingerprint. manager/volumemoves.py stops the replicas and binds them to the target.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from swarmlet.addons.volumes.copying import Failure, NodeVolume, Operation
from swarmlet.client.sync import ClientError, Refused
from swarmlet.client.volumes import list_volumes
from swarmlet.docker.units import human_size


class Move:
    """Moves a plain volume, and those that its replicas use with it."""

    def __init__(self, operation: Operation) -> None:
        self._operation, self._client = operation, operation.client
        self._name, self._to = operation.volume, operation.arguments["Node"]
        self._source, self._target = operation.source, operation.target
        self._from = self._source
        self._id = ""  # of the move, while replicas are stopped for it

    def run(self) -> None:
        self._find_nodes()
        if not self._source:
            raise Failure(f"no such volume: {self._name}; see `swarmlet volume ls --all-nodes`")
        if self._source == self._target:
            self._operation.note(f"volume {self._name} is on node {self._to} already")
            return
        state = self._ask("look")
        if self._finish_if_moved(state):
            return
        self._ask("check")
        contents = self._survey(state)
        self._operation.begin(self._source, self._target, list(contents))
        self._remove_partial_copies(self._operation.volumes)
        is_running = state["Replicas"] and not state["ID"]
        bases = {name: self._precopy(name, contents[name]) for name in contents if is_running}
        self._id = self._ask("begin", os.urandom(8).hex())["ID"]
        self._wait_until_stopped()
        if set(self._ask("look")["Volumes"]) != set(state["Volumes"]):
            raise Failure("the replicas have got other volumes meanwhile; try again")
        for name in contents:
            self._transfer(name, bases.get(name))
        self._ask("commit", self._id)
        self._finish()

    def undo(self) -> bool:
        """Let the replicas run on the source again. Return True if the volume has moved already."""
        operation = self._operation
        if operation.action == "move" and not operation.source:
            return False
        self._find_nodes()
        state = self._ask("look") if self._source else {"ID": "", "Cancelled": ""}
        self._id = state["ID"] or state["Cancelled"]
        if not (self._id or operation.source):
            raise Failure(f"no replica waits for a move of volume {self._name} to node {self._to}")
        if operation.source and self._finish_if_moved(state):
            return True
        if state["ID"]:
            # This is refused if the move was committed, so the copy in use is never removed below.
            self._ask("cancel", self._id)
            operation.note(f"the move is cancelled; the volume stays on node {self._from}")
        try:
            self._remove_partial_copies(names := {*state["Volumes"], *operation.volumes})
            for copy in map(self._at_target, names if self._id else ()):
                if (copy.mark() or "").startswith(self._id):
                    copy.remove()
            if self._id:
                self._ask("forget", self._id)
        except ClientError:
            operation.warn(
                f"a copy may be left; when node {self._to} is back, run `swarmlet volume "
                f"move --cancel {self._name} {self._to}`"
            )
        return False

    def _find_nodes(self) -> None:
        """The source stays empty if no node has the volume."""
        client, name, node = self._client, self._name, self._to
        if self._source:
            with suppress(Refused):  # it may have been removed
                self._from = client.get(f"/nodes/{self._source}")["Description"]["Hostname"]
            return
        rows = [row for row in list_volumes(client) if row["Name"] == name and "Copies" not in row]
        try:
            self._target = client.get(f"/nodes/{node}")["ID"]
        except Refused as exc:
            # A move to a node that has since been removed can still be cancelled, by the node's ID.
            if exc.status != 404 or not any(self._waits_for(row, node) for row in rows):
                raise
            self._target = node
        others = [row for row in rows if row["NodeID"] != self._target]
        if origin := self._operation.arguments.get("From"):
            id_ = client.get(f"/nodes/{origin}")["ID"]
            rows = others = [row for row in rows if row["NodeID"] == id_]
        if len(others) > 1:
            others = [row for row in others if self._waits_for(row, self._target)] or others
        if len(others) > 1:
            nodes = ", ".join(row["Node"] for row in others)
            raise Failure(f"volume {name} is on nodes {nodes}: choose one with --from")
        for row in (others or rows)[:1]:
            self._source, self._from = row["NodeID"], row["Node"]

    def _at_source(self, name: str) -> NodeVolume:
        return NodeVolume(self._operation, self._source, self._from, name)

    def _at_target(self, name: str) -> NodeVolume:
        return NodeVolume(self._operation, self._target, self._to, name)

    def _prefix(self, name: str) -> str:
        """How the temporary names of a volume's copies begin."""
        return f"{name[:150]}.moving-{self._source[:12]}-"

    def _finish_if_moved(self, state: dict[str, Any]) -> bool:
        """Whether an earlier run has done all but remove the source, which this one then does."""
        if state["Replicas"]:
            return False
        is_moved = self._is_bound_to_target()
        with suppress(Refused):  # the checks that follow say what is wrong
            if not is_moved and (mark := self._at_target(self._name).mark()):
                contents = self._at_source(self._name).find_contents()
                is_same = contents is not None and mark.endswith(contents["Fingerprint"])
                if is_same and mark.startswith("."):  # no replica was stopped for it
                    self._ask("commit")
                is_moved = is_same or contents is None
        if is_moved:
            self._finish()
        return is_moved

    def _is_bound_to_target(self) -> bool:
        """Whether this operation has been committed. Without replicas there is no such moment."""
        rows = self._client.get("/swarmlet/bindings") if self._operation.source else ()
        return any(
            self._name in row["Volumes"] and row["NodeID"] == self._target
            for row in rows
            if self._source in row["Abandoned"]
        )

    def _finish(self) -> None:
        names = self._operation.volumes or [self._name]
        for name in sorted(names, key=self._name.__eq__):
            self._remove_source(name)
        with suppress(ClientError):
            self._remove_partial_copies(names)

    def _survey(self, state: dict[str, Any]) -> dict[str, Any]:
        """Return the contents of the volumes that move. Refuses before anything is stopped."""
        found = {}
        for name in state["Volumes"]:
            source = self._at_source(name)
            if contents := source.contents() if name == self._name else source.find_contents():
                source.check_copyable(contents)
                mark = self._at_target(name).mark()
                if mark is not None and not (state["ID"] and mark.startswith(state["ID"])):
                    raise self._name_taken(name)
                found[name] = contents
        if others := [name for name in found if name != self._name]:
            self._operation.note(
                f"moving {', '.join(others)} too: the replicas use them with {self._name}"
            )
        return found

    def _name_taken(self, name: str) -> Failure:
        return Failure(
            f"node {self._to} has a volume {name} already; if you do not need that one, "
            f"remove it with `swarmlet volume rm --node {self._to} {name}`"
        )

    def _precopy(self, name: str, contents: dict[str, Any]) -> tuple[str, int, int] | None:
        """Copy the files that are at rest. Return their volume, since when, and their bytes."""
        source, size = self._at_source(name), contents["SettledSize"]
        if not size or self._client.get(source.path)["Options"]:  # no link crosses a quota
            return None
        base = self._at_target(self._prefix(name) + os.urandom(4).hex())
        base.create()
        self._operation.note(
            f"sending {human_size(size)} of {name} to node {self._to} while it is in use"
        )
        source.copy_to(base, size, settled=contents["Settled"], precopy=True)
        return base.name, contents["Settled"], size

    def _wait_until_stopped(self) -> None:
        if replicas := self._ask("look")["Replicas"]:
            self._operation.note(f"stopping {', '.join(replicas)} on node {self._from}")

        def is_stopped() -> bool:
            self._client.get(self._at_source(self._name).path)  # fails if that node is lost
            return bool(self._ask("look")["Stopped"])

        self._operation.wait_until(is_stopped, f"the tasks on node {self._from} have not stopped")

    def _transfer(self, name: str, base: tuple[str, int, int] | None) -> None:
        """Give the target a whole copy of the stopped volume."""
        source = self._at_source(name)
        contents = source.unused_contents()
        fingerprint: str = contents["Fingerprint"]
        mark, found = f"{self._id}.{fingerprint}", self._at_target(name).mark()
        if found is None:
            try:
                copy = self._copy(source, contents["Size"], base)
            except Refused as exc:
                if base is None or exc.status != 400:
                    raise
                copy = self._copy(source, contents["Size"], None)  # a directory was renamed
            source.require_unchanged(fingerprint)
            copy.rename(name, mark)
        elif found != mark:
            raise self._name_taken(name)

    def _copy(self, source: NodeVolume, size: int, base: tuple[str, int, int] | None) -> NodeVolume:
        copy = self._at_target(self._prefix(source.name) + os.urandom(4).hex())
        volume = self._client.get(source.path)
        copy.create(volume["Labels"], volume["Options"])
        if base is None:
            self._operation.note(
                f"copying {human_size(size)} from node {self._from} to node {self._to}"
            )
            source.copy_to(copy, size)
        else:
            self._operation.note(
                f"copying the last changes from node {self._from} to node {self._to}"
            )
            source.copy_to(copy, max(size - base[2], 0), base=base[0], settled=base[1])
        return copy

    def _remove_source(self, name: str) -> None:
        source = self._at_source(name)
        try:
            if (contents := source.find_contents()) is None:
                return
            mark = self._at_target(name).mark() or ""
            if contents["InUse"] or not mark.endswith(f".{contents['Fingerprint']}"):
                raise Failure(f"something has used the volume on node {self._from} during the move")
            source.remove()
        except ClientError as exc:
            self._operation.warn(
                f"the volume was moved, but its old copy is left ({exc}); remove that "
                f"with `swarmlet volume rm --node {self._from} {name}`"
            )

    def _remove_partial_copies(self, names: Iterable[str]) -> None:
        prefixes = tuple(map(self._prefix, names))
        for row in list_volumes(self._client, self._target):
            if row["Name"].startswith(prefixes):
                self._at_target(row["Name"]).remove()

    def _waits_for(self, row: dict[str, Any], target: str) -> bool:
        query = {"volume": self._name, "source": row["NodeID"], "target": target}
        return bool(self._client.post("/swarmlet/volume-moves/look", **query)["ID"])

    def _ask(self, step: str, id_: str = "") -> Any:
        query = {"volume": self._name, "source": self._source, "target": self._target, "id": id_}
        return self._client.post(f"/swarmlet/volume-moves/{step}", **query)
