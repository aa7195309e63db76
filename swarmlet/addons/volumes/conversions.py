"""Converts a volume between plain and replicated.

manager/volumeconversions.py has the order of the steps. The volume that is filled has a temporary
name, and the old one is removed last, so an interrupted conversion can be run again.
"""

from __future__ import annotations

import os
from contextlib import suppress
from functools import partial
from typing import Any

from swarmlet.addons.volumes.copying import Failure, NodeVolume, Operation
from swarmlet.client.sync import ClientError
from swarmlet.client.volumes import REPLICATED, find_replicated, list_volumes
from swarmlet.docker.units import human_size, parse_size

#: How the holder of a volume begins while it is converted. The fingerprint of the plain volume
#: follows the first, and a random id the second.
FROM_PLAIN, TO_PLAIN = "from-plain.", "to-plain."


class Conversion:
    def __init__(self, operation: Operation) -> None:
        self._operation, self._client, self._name = operation, operation.client, operation.volume
        self._changes = {name.lower(): value for name, value in operation.arguments.items()}
        self._is_to_plain = self._changes.get("copies") == "0"
        self._path = f"{REPLICATED}/{self._name}"
        #: How the names of copies begin, and the name of the replicated volume that is replaced.
        self._prefix = f"{self._name[:150]}.converting-"
        self._aside = f"{self._name[:150]}.converted"

    def run(self) -> None:
        volume = find_replicated(self._client, self._name)
        holder = volume["Status"]["HeldBy"] if volume else ""
        if holder.startswith(FROM_PLAIN):
            self._remove_plain(holder)
        if self._is_to_plain:
            if volume:
                self._copy_to_plain(volume)
            if not (self._finish_plain() or self._operation.source):
                where = self._find_plain().hostname
                self._operation.note(f"volume {self._name} on node {where} is plain already")
        elif volume:
            if holder.startswith(TO_PLAIN):  # that conversion is given up
                self._release(volume)
            updated = self._client.post(f"{self._path}/update", **self._changes)
            for warning in updated.get("Warnings") or ():
                self._operation.warn(warning)
        else:
            self._replicate(self._find_plain())

    def undo(self) -> bool:
        """Let the replicas run on the old volume again. Return True if it is converted already."""
        operation = self._operation
        if not operation.source:
            return False
        volume = find_replicated(self._client, self._name)
        if (volume is None) == self._is_to_plain:
            self.run()
            return True
        if volume:
            self._release(volume)
        else:
            source = NodeVolume(operation, operation.source, "", self._name)
            if id_ := self._step("look", source)["ID"]:
                self._step("cancel", source, id_)
            with suppress(ClientError):  # the next conversion removes them
                self._remove_replicated_copies()
        operation.note(f"volume {self._name} stays as it was")
        return False

    def _step(self, step: str, volume: NodeVolume, id_: str = "", **more: str) -> Any:
        query = {"volume": volume.name, "source": volume.node, "target": volume.node, "id": id_}
        return self._client.post(f"/swarmlet/volume-moves/{step}", **query, **more)

    def _on_writer(self, volume: dict[str, Any]) -> NodeVolume:
        status = volume["Status"]
        return NodeVolume(self._operation, status["NodeID"], status["Node"], volume["Name"])

    def _plain_volumes(self) -> list[NodeVolume]:
        return [
            NodeVolume(self._operation, row["NodeID"], row["Node"], self._name)
            for row in list_volumes(self._client)
            if row["Name"] == self._name and "Copies" not in row
        ]

    def _find_plain(self) -> NodeVolume:
        name, found = self._name, self._plain_volumes()
        if not found:
            raise Failure(f"no such volume: {name}; see `swarmlet volume ls --all-nodes`")
        if len(found) > 1:
            raise Failure(
                f"nodes {', '.join(one.hostname for one in found)} each have a volume {name}; "
                f"remove all but one with `swarmlet volume rm --node NODE {name}`"
            )
        return found[0]

    # From plain to replicated.

    def _replicate(self, source: NodeVolume) -> None:
        client, operation, name = self._client, self._operation, self._name
        options = {"failover": "auto", **self._changes}
        if not options.keys() >= {"copies", "size"}:
            raise Failure(f"volume {name} is plain; to replicate it, give --copies and --size")
        self._step("check", source)
        source.check_copyable(contents := source.contents())
        with suppress(ValueError):  # the leader says what a size looks like
            if parse_size(options["size"]) <= contents["Size"]:
                raise Failure(f"volume {name} holds {human_size(contents['Size'])}: raise --size")
        operation.begin(source.node, source.node, [name])
        self._remove_replicated_copies()
        copy = self._prefix + os.urandom(4).hex()
        path, labels = f"{REPLICATED}/{copy}", client.get(source.path)["Labels"]
        document = {"Name": copy, "Labels": labels, "DriverOpts": options}
        for warning in client.post(REPLICATED, document, node=source.node)["Warnings"] or ():
            operation.warn(warning.replace(copy, name))
        operation.wait_until(
            lambda: client.get(path)["Status"]["Formatted"], f"{copy} was not formatted"
        )
        state = self._step("begin", source, os.urandom(8).hex())
        if state["Replicas"]:
            operation.note(f"stopping {', '.join(state['Replicas'])} on node {source.hostname}")
        operation.wait_until(
            lambda: self._step("look", source)["Stopped"], "the tasks have not stopped"
        )
        contents = source.unused_contents()
        operation.note(f"copying {human_size(contents['Size'])} to the replicated volume")
        source.copy_to(self._on_writer(client.get(path)), contents["Size"])
        source.require_unchanged(contents["Fingerprint"])
        holder = FROM_PLAIN + contents["Fingerprint"]
        self._step("replicate", source, state["ID"], copy=copy, holder=holder)
        self._remove_plain(holder)

    def _remove_replicated_copies(self) -> None:
        for copy in self._client.get(REPLICATED):
            if (
                copy["Name"].rpartition("-")[0] == self._prefix[:-1]
                and not copy["Status"]["HeldBy"]
            ):
                path = f"{REPLICATED}/{copy['Name']}"
                self._operation.when_released(partial(self._client.delete, path))

    def _remove_plain(self, holder: str) -> None:
        """Remove the plain volume, which has been replaced, and let the replicas start."""
        for plain in self._plain_volumes():
            try:
                plain.require_unchanged(holder.removeprefix(FROM_PLAIN))
            except Failure:
                raise Failure(
                    f"the plain volume {plain.name} on node {plain.hostname} was used after it was "
                    f"copied; save what you need, run `swarmlet volume rm --node {plain.hostname} "
                    f"{plain.name}`, and repeat this command"
                ) from None
            plain.remove()
        self._client.post(f"{self._path}/hold")

    # From replicated to plain.

    def _plain_copy(self, volume: dict[str, Any], holder: str) -> NodeVolume:
        return self._on_writer(volume).beside(self._prefix + holder.removeprefix(TO_PLAIN))

    def _release(self, volume: dict[str, Any]) -> None:
        """Give up the conversion of *volume*, which still has its name, to a plain one."""
        if (holder := volume["Status"]["HeldBy"]).startswith(TO_PLAIN):
            self._client.post(f"{self._path}/hold")
            with suppress(ClientError):
                self._plain_copy(volume, holder).remove()

    def _copy_to_plain(self, volume: dict[str, Any]) -> None:
        client, operation, path = self._client, self._operation, self._path
        id_, source = TO_PLAIN + os.urandom(4).hex(), self._on_writer(volume)
        self._step("check-plain", source)
        operation.begin(source.node, source.node, [self._name])
        if (holder := volume["Status"]["HeldBy"]).startswith(TO_PLAIN):
            self._plain_copy(volume, holder).remove()
        if services := client.post(f"{path}/hold", holder=id_)["Status"]["Services"]:
            operation.note(f"stopping {', '.join(services)} on node {source.hostname}")
        operation.wait_until(
            lambda: not client.get(path)["Status"]["Tasks"], "the tasks have not stopped"
        )
        operation.when_released(lambda: self._step("check-unused", source))
        copy = self._plain_copy(volume, id_)
        copy.create(volume["Labels"])
        operation.note(f"copying the files to a plain volume on node {source.hostname}")
        source.copy_to(copy, volume["Status"]["Used"] or 0)
        operation.when_released(lambda: self._step("unreplicate", source, id_, copy=self._aside))

    def _finish_plain(self) -> bool:
        """Give the plain copy the volume's name. Return False if no conversion waits for that."""
        name, old = self._name, find_replicated(self._client, self._aside)
        if old is None or not (id_ := old["Status"]["HeldBy"]).startswith(TO_PLAIN):
            return False
        plain, copy = self._on_writer(old).beside(name), self._plain_copy(old, id_)
        if copy.mark() is not None:
            self._operation.when_released(lambda: copy.rename(name, id_))
        if plain.mark() != id_:
            raise Failure(
                f"the plain copy is gone; the data of volume {name} is in volume {self._aside}"
            )
        self._step("finish", plain, id_, copy=self._aside)
        return True
