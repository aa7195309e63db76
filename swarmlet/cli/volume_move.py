"""`swarmlet volume move`: copies a volume to another node, between two changes of the leader.

The files that are at rest are copied while the replicas run, so these stop only for the others
(engine/volumes/precopy.py). The copy has a temporary name until it is whole and synced. It then
gets the volume's name and a mark: the id of the move and the source's fingerprint. By that mark a
repeated command knows that it may go on. The source is removed only while it still has that
fingerprint. manager/volumemoves.py stops the replicas and binds them to the target.

A replicated volume is moved by the leader, and this command only watches.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress

from swarmlet.cli.app import App, Failure, Misuse, complain, emit
from swarmlet.cli.common import own_or
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.cli.output import human_size
from swarmlet.cli.terminal import Meter
from swarmlet.cli.volume_copy import (
    REPLICATED,
    NodeVolume,
    find_replicated,
    list_volumes,
    pause,
    wait_until,
)
from swarmlet.client.sync import ClientError, Refused

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from swarmlet.client.sync import Client

#: Seconds for which the writer of a replicated volume may keep it, before the user is told.
HANDOVER_SECONDS = 30.0


@command()
@option(
    "--from", "origin", metavar="NODE", default=None, help="Source, if several nodes have the name."
)
@option("--cancel", is_flag=True, help="Give up an interrupted move, and start its replicas again.")
@argument("name", metavar="VOLUME")
@argument("node")
@pass_app
def move(app: App, name: str, node: str, origin: str | None, cancel: bool) -> None:
    """Move a volume to another node, with the replicas that use it and their other volumes.

    Run it on a manager. The replicas stop only for the last changes. If the command is interrupted,
    repeat it.

    swarmlet volume move data h2
    """
    for word in (name, node, origin):
        if word is not None and (not word or "/" in word):
            raise Misuse(f"{word!r} is not the name of a volume or a node")
    if origin is None and find_replicated(app.client, name):
        if cancel:
            app.client.post(f"{REPLICATED}/{name}/move")
        else:
            _move_replicated(app.client, name, own_or(app, node))
    else:
        mover = Mover(app.client, name, own_or(app, node), origin and own_or(app, origin))
        if cancel:
            mover.cancel()
        else:
            mover.run()
    emit(name)


def _move_replicated(client: Client, name: str, node: str) -> None:
    target = client.get(f"/nodes/{node}")["ID"]
    status = client.post(f"{REPLICATED}/{name}/move", node=target)["Status"]
    waits_since = time.monotonic()
    with Meter(name) as meter:
        while status["NodeID"] != target or not status["Formatted"]:
            if status["NodeID"] != target and status["MovingTo"] != target:
                raise Failure(f"the move was given up; see `swarmlet volume inspect {name}`")
            copy = next((one for one in status["Copies"] if one["NodeID"] == target), None)
            if copy is not None and copy["Progress"] is not None:
                meter.show(status["Size"] * copy["Progress"] // 100, status["Size"])
                waits_since = time.monotonic()
            elif time.monotonic() > waits_since + HANDOVER_SECONDS:
                if status["Health"] == "unavailable":
                    raise Failure(f"volume {name} moves once it is available: {status['Message']}")
                in_use = f"; it is in use on node {status['Node']}" if status["InUse"] else ""
                complain(f"still {status['Message']}{in_use}. The move goes on after Ctrl-C.")
                waits_since = time.monotonic()
            pause()
            status = client.get(f"{REPLICATED}/{name}")["Status"]


class Mover:
    """Moves the plain volume *name*, and those that its replicas use with it, to *node*."""

    def __init__(self, client: Client, name: str, node: str, origin: str | None) -> None:
        self._client, self._name, self._to = client, name, node
        rows = [row for row in list_volumes(client) if row["Name"] == name and "Copies" not in row]
        try:
            self._target: str = client.get(f"/nodes/{node}")["ID"]
        except Refused as exc:
            # A move to a node that has since been removed can still be cancelled, by the node's ID.
            if exc.status != 404 or not any(self._waits_for(row, node) for row in rows):
                raise
            self._target = node
        others = [row for row in rows if row["NodeID"] != self._target]
        if origin is not None:
            id_ = client.get(f"/nodes/{origin}")["ID"]
            rows = others = [row for row in rows if row["NodeID"] == id_]
        if len(others) > 1:
            others = [row for row in others if self._waits_for(row, self._target)] or others
        if len(others) > 1:
            nodes = ", ".join(row["Node"] for row in others)
            raise Failure(f"volume {name} is on nodes {nodes}: choose one with --from")
        chosen = (others or rows or [{"NodeID": self._target, "Node": ""}])[0]
        self._source: str = chosen["NodeID"]
        self._from: str = chosen["Node"]
        self._id = ""  # of the move, while replicas are stopped for it
        self._names = [name]

    def run(self) -> None:
        if not self._from:
            raise Failure(f"no such volume: {self._name}; see `swarmlet volume ls --all-nodes`")
        if self._source == self._target:
            complain(f"volume {self._name} is on node {self._to} already")
            return
        state = self._ask("look")
        if not state["Replicas"] and (fingerprint := self._moved_fingerprint()):
            self._remove_source(self._name, fingerprint)
            return
        self._ask("check")
        contents = self._survey(state)
        try:
            self._remove_partial_copies()
            is_running = state["Replicas"] and not state["ID"]
            bases = {name: self._precopy(name, contents[name]) for name in contents if is_running}
            self._id = self._ask("begin", os.urandom(8).hex())["ID"]
            self._wait_until_stopped()
            if set(self._ask("look")["Volumes"]) != set(state["Volumes"]):
                raise Failure("the replicas have got other volumes meanwhile; try again")
            fingerprints = {name: self._transfer(name, bases.get(name)) for name in self._names}
            self._ask("commit", self._id)
        except BaseException:
            self._recover()
            raise
        for name in sorted(fingerprints, key=self._name.__eq__):
            self._remove_source(name, fingerprints[name])
        with suppress(ClientError):
            self._remove_partial_copies()

    def cancel(self) -> None:
        state = self._ask("look")
        self._id, self._names = state["ID"] or state["Cancelled"], state["Volumes"]
        if not self._id:
            raise Failure(f"no replica waits for a move of volume {self._name} to node {self._to}")
        self._give_up()

    def _at_source(self, name: str) -> NodeVolume:
        return NodeVolume(self._client, self._source, self._from, name)

    def _at_target(self, name: str) -> NodeVolume:
        return NodeVolume(self._client, self._target, self._to, name)

    def _prefix(self, name: str) -> str:
        """How the temporary names of a volume's copies begin."""
        return f"{name[:150]}.moving-{self._source[:12]}-"

    def _moved_fingerprint(self) -> str:
        """The source's fingerprint, if an earlier command has done all but remove the source."""
        with suppress(Refused):  # the checks that follow say what is wrong
            if mark := self._at_target(self._name).mark():
                fingerprint: str = self._at_source(self._name).contents()["Fingerprint"]
                return fingerprint if mark.endswith(fingerprint) else ""
        return ""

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
        self._names = list(found)
        if others := [name for name in found if name != self._name]:
            complain(f"moving {', '.join(others)} too: the replicas use them with {self._name}")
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
        complain(f"sending {human_size(size)} of {name} to node {self._to} while it is in use")
        source.copy_to(base, size, settled=contents["Settled"], precopy=True)
        return base.name, contents["Settled"], size

    def _wait_until_stopped(self) -> None:
        if replicas := self._ask("look")["Replicas"]:
            complain(f"stopping {', '.join(replicas)} on node {self._from}")

        def is_stopped() -> bool:
            self._client.get(self._at_source(self._name).path)  # fails if that node is lost
            return bool(self._ask("look")["Stopped"])

        wait_until(is_stopped, f"the tasks on node {self._from} have not stopped")

    def _transfer(self, name: str, base: tuple[str, int, int] | None) -> str:
        """Give the target a whole copy of the stopped volume, and return its fingerprint."""
        source = self._at_source(name)
        contents = source.unused_contents()
        fingerprint: str = contents["Fingerprint"]
        mark, found = f"{self._id}.{fingerprint}", self._at_target(name).mark()
        if found is None:
            try:
                copy = self._copy(source, contents["Size"], base)
            except Refused as exc:
                if base is None or "was not sent before" not in str(exc):
                    raise
                copy = self._copy(source, contents["Size"], None)  # a directory was renamed
            source.require_unchanged(fingerprint)
            copy.rename(name, mark)
        elif found != mark:
            raise self._name_taken(name)
        return fingerprint

    def _copy(self, source: NodeVolume, size: int, base: tuple[str, int, int] | None) -> NodeVolume:
        copy = self._at_target(self._prefix(source.name) + os.urandom(4).hex())
        volume = self._client.get(source.path)
        copy.create(volume["Labels"], volume["Options"])
        if base is None:
            complain(f"copying {human_size(size)} from node {self._from} to node {self._to}")
            source.copy_to(copy, size)
        else:
            complain(f"copying the last changes from node {self._from} to node {self._to}")
            source.copy_to(copy, max(size - base[2], 0), base=base[0], settled=base[1])
        return copy

    def _remove_source(self, name: str, fingerprint: str) -> None:
        try:
            self._at_source(name).require_unchanged(fingerprint)
            self._at_source(name).remove()
        except (ClientError, Failure) as exc:
            complain(
                f"swarmlet: the volume was moved, but its old copy is left ({exc}); remove that "
                f"with `swarmlet volume rm --node {self._from} {name}`"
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
        state = self._ask("look")
        is_cancelled = state["Cancelled"] == self._id or (state["Replicas"] and not state["ID"])
        if self._id and not is_cancelled:
            # This is refused if the move was committed, so the copy in use is never removed below.
            self._ask("cancel", self._id)
            complain(f"the move is cancelled; the volume stays on node {self._from}")
        try:
            self._remove_partial_copies()
            for copy in map(self._at_target, self._names if self._id else ()):
                if (copy.mark() or "").startswith(self._id):
                    copy.remove()
            if self._id:
                self._ask("forget", self._id)
        except ClientError:
            complain(
                f"swarmlet: a copy may be left; when node {self._to} is back, run `swarmlet volume "
                f"move --cancel {self._name} {self._to}`"
            )

    def _remove_partial_copies(self) -> None:
        prefixes = tuple(map(self._prefix, self._names))
        for row in list_volumes(self._client, self._target):
            if row["Name"].startswith(prefixes):
                self._at_target(row["Name"]).remove()

    def _waits_for(self, row: dict[str, Any], target: str) -> bool:
        query = {"volume": self._name, "source": row["NodeID"], "target": target}
        return bool(self._client.post("/swarmlet/volume-moves/look", **query)["ID"])

    def _ask(self, step: str, id_: str = "") -> Any:
        query = {"volume": self._name, "source": self._source, "target": self._target, "id": id_}
        return self._client.post(f"/swarmlet/volume-moves/{step}", **query)


def move_all_off(client: Client, node: str) -> None:
    """Move the plain volumes of all replicas that are bound to *node* to other nodes.

    Those with fewer bound replicas are tried first.
    """

    def bindings() -> list[Any]:
        services = client.get("/services")
        return [one for service in services for one in service.get("Bindings") or ()]

    done: set[str] = set()
    while row := next((b for b in bindings() if b["NodeID"] == node and b["Volumes"]), None):
        name, used, refusals = row["Volumes"][0], [one["NodeID"] for one in bindings()], []
        if name in done:
            raise Failure(f"volume {name} was moved, but a replica is still bound to the node")
        done.add(name)
        others = [one for one in client.get("/nodes") if one["ID"] != node]
        having = {one["NodeID"] for one in list_volumes(client) if one["Name"] in row["Volumes"]}
        for other in sorted(others, key=lambda one: (one["ID"] in having, used.count(one["ID"]))):
            query = {"volume": name, "source": node, "target": other["ID"]}
            try:
                client.post("/swarmlet/volume-moves/check", **query)
            except Refused as exc:
                refusals.append(str(exc))
                continue
            hostname = other["Description"]["Hostname"]
            is_unique = [one["Description"]["Hostname"] for one in others].count(hostname) == 1
            Mover(client, name, hostname if is_unique else other["ID"], node).run()
            break
        else:
            why = "; ".join(dict.fromkeys(refusals)) or "the swarm has no other node"
            raise Failure(f"volume {name} cannot be moved, so the node is not drained: {why}")
