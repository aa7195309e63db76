"""Asks the nodes what there is to save: their volumes, and the directories of bind mounts."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import field, replace
from typing import Any

from swarmlet.addons.backups.catalog import Volume
from swarmlet.client.sync import Client, ClientError, Refused
from swarmlet.model.backups import Choice, bound_directory
from swarmlet.model.localvolumes import is_of_one_node
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    volume: Volume
    node: str  # that is asked for it
    services: tuple[str, ...]
    size: int | None = None
    has_files: bool = True  # on the node's own disks, unlike an NFS share or a tmpfs
    fault: str = ""  # why it cannot be read now

    @property
    def is_device(self) -> bool:
        return "device" in self.volume.options

    def is_saved(self, choice: Choice) -> bool | None:
        """None if the schedule does not say."""
        return self.has_files and choice.saves(self.volume.name, is_device=self.is_device)


@dataclass(slots=True)
class Survey:
    sources: list[Source] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    silent: set[str] = field(default_factory=set)  # nodes whose volumes are not all known


def undecided(sources: Iterable[Source], choice: Choice) -> list[str]:
    return sorted(
        {one.volume.name for one in sources if one.is_saved(choice) is None and not one.fault}
    )


def survey(client: Client, without: Collection[str], *, measures: bool = False) -> Survey:
    """*without* are directories of which nothing is saved."""
    listing = client.get("/swarmlet/nodes/volumes", size=measures or None)
    rows = listing["Volumes"]
    found = Survey(warnings=[one.partition("; only")[0] for one in listing["Warnings"]])
    if found.warnings:
        answered = (one for one in rows if one["InUse"] is not None and "Copies" not in one)
        found.silent = {one["ID"] for one in client.get("/nodes")}
        found.silent -= {one["NodeID"] for one in answered}
    directories = client.get("/swarmlet/nodes/directories")
    for source in (*_volumes(rows), *map(_directory, directories)):
        is_directory = source.volume.is_directory
        path = source.volume.name if is_directory else bound_directory(source.volume.options)
        seen = _look_at(client, source, path, without, measures) if path else source
        if seen.has_files or not is_directory:
            found.sources.append(seen)
    return found


def _volumes(rows: list[Mapping[str, Any]]) -> Iterator[Source]:
    for row in rows:
        name, is_replicated, options = row["Name"], "Copies" in row, row["Options"] or {}
        is_away = row.get("Health") == "unavailable" or row["InUse"] is None
        if "abandoned by" in row["Status"] or row.get("Health") == "pending":
            continue
        if is_replicated and (".converting-" in name or ".restoring-" in name):
            continue
        if is_away and not (row["Services"] or row.get("Health") == "unavailable"):
            continue
        volume = Volume(
            name=name,
            node="" if is_replicated else row["NodeID"],
            hostname=row["Node"],
            is_used=bool(row["Services"]),
            labels=row["Labels"],
            options=options,
        )
        is_local = "device" in options and is_of_one_node(options)
        yield Source(
            volume=volume,
            node=row["NodeID"],
            services=tuple(row["Services"]),
            size=row["Size"],
            has_files=is_local or not options.keys() & {"type", "device"},
            fault=row["Status"] if is_away else "",
        )


def _directory(row: Mapping[str, Any]) -> Source:
    volume = Volume(name=row["Name"], node=row["NodeID"], hostname=row["Node"], is_used=True)
    return Source(volume=volume, node=row["NodeID"], services=tuple(row["Services"]))


def _look_at(
    client: Client, source: Source, path: str, without: Collection[str], measures: bool
) -> Source:
    query = {"directory": path, "without": tuple(without), "size": measures or None}
    try:
        seen = client.get(f"/swarmlet/nodes/{source.node}/directories", **query)
    except ClientError as exc:
        is_older = isinstance(exc, Refused) and exc.status == 404
        return replace(source, fault="the node runs an older release" if is_older else str(exc))
    return replace(source, has_files=seen["HoldsData"], size=seen["Size"])
