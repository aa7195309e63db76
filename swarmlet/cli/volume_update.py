"""`swarmlet volume update` and `promote`: replicated volumes, and conversions to and from them.

manager/volumeconversions.py has the order of a conversion's steps. The volume that is filled has a
temporary name, and the old one is removed last, so an interrupted command can be repeated.
"""

from __future__ import annotations

import os
from contextlib import suppress

from swarmlet.cli.app import App, Failure, Misuse, complain, emit
from swarmlet.cli.common import own_or
from swarmlet.cli.declare import Between, Choice, argument, command, option, pass_app
from swarmlet.cli.output import human_size
from swarmlet.cli.volume_copy import (
    REPLICATED,
    NodeVolume,
    find_replicated,
    list_volumes,
    wait_until,
    when_released,
)
from swarmlet.client.sync import ClientError
from swarmlet.docker.units import parse_size

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from swarmlet.client.sync import Client

#: How the holder of a volume begins while it is converted. The fingerprint of the plain volume
#: follows the first, and a random id the second.
FROM_PLAIN, TO_PLAIN = "from-plain.", "to-plain."


@command()
@option(
    "--copies",
    type=Between(0, 3),
    help="Number of copies. It converts a plain volume, and 0 converts back.",
)
@option("--size", metavar="SIZE", help="Size of a replicated volume, such as 20g. It only grows.")
@option(
    "--failover",
    type=Choice("auto", "manual"),
    help="manual: the writer goes on without managers, and only `volume promote` replaces it.",
)
@argument("name", metavar="VOLUME")
@pass_app
def update(app: App, name: str, copies: int | None, size: str | None, failover: str | None) -> None:
    """Change the copies or the size of a replicated volume, or convert a volume. On a manager.

    A conversion stops the volume's replicas while it copies the files. If it is interrupted, repeat
    it.

    swarmlet volume update --size 20g data
    swarmlet volume update --copies 2 --size 10g data
    """
    if not name or "/" in name:
        raise Misuse(f"{name!r} is not the name of a volume")
    if copies is None and not (size or failover):
        raise Misuse("nothing to change; give --copies, --size or --failover")
    if copies == 0 and (size or failover):
        raise Misuse("--copies 0 makes a plain volume, which has no --size or --failover")
    client, volume = app.client, find_replicated(app.client, name)
    if volume and volume["Status"]["HeldBy"].startswith(FROM_PLAIN):
        _remove_plain(client, volume)
    if copies == 0:
        _make_plain(client, name, volume)
    elif volume:
        if volume["Status"]["HeldBy"].startswith(TO_PLAIN):  # that conversion is given up
            _release(client, volume)
        changes = {"copies": copies, "size": size, "failover": failover}
        for warning in client.post(f"{REPLICATED}/{name}/update", **changes).get("Warnings") or ():
            complain(f"swarmlet: {warning}")
    else:
        source = _find_plain(client, name)
        if not (copies and size):
            raise Failure(f"volume {name} is plain; to replicate it, give --copies and --size")
        options = {"copies": str(copies), "size": size, "failover": failover or "auto"}
        _replicate(client, source, options)
    emit(name)


def _step(client: Client, step: str, volume: NodeVolume, id_: str = "", **more: str) -> Any:
    query = {"volume": volume.name, "source": volume.node, "target": volume.node, "id": id_}
    return client.post(f"/swarmlet/volume-moves/{step}", **query, **more)


def _on_writer(client: Client, volume: dict[str, Any]) -> NodeVolume:
    return NodeVolume(client, volume["Status"]["NodeID"], volume["Status"]["Node"], volume["Name"])


def _find_plain(client: Client, name: str) -> NodeVolume:
    rows = [row for row in list_volumes(client) if row["Name"] == name]
    if not rows:
        raise Failure(f"no such volume: {name}; see `swarmlet volume ls --all-nodes`")
    if len(rows) > 1:
        raise Failure(
            f"nodes {', '.join(row['Node'] for row in rows)} each have a volume {name}; remove all "
            f"but one with `swarmlet volume rm --node NODE {name}`"
        )
    return NodeVolume(client, rows[0]["NodeID"], rows[0]["Node"], name)


def _replicate(client: Client, source: NodeVolume, options: dict[str, str]) -> None:
    _step(client, "check", source)
    source.check_copyable(contents := source.contents())
    with suppress(ValueError):  # the leader says what a size looks like
        if parse_size(options["size"]) <= contents["Size"]:
            raise Failure(
                f"volume {source.name} holds {human_size(contents['Size'])}: raise --size"
            )
    prefix = f"{source.name[:150]}.converting-"
    for leftover in client.get(REPLICATED):
        if leftover["Name"].rpartition("-")[0] == prefix[:-1] and not leftover["Status"]["HeldBy"]:
            client.delete(f"{REPLICATED}/{leftover['Name']}")
    copy, id_ = prefix + os.urandom(4).hex(), ""
    document = {"Name": copy, "Labels": client.get(source.path)["Labels"], "DriverOpts": options}
    for warning in client.post(REPLICATED, document, node=source.node)["Warnings"] or ():
        complain(f"swarmlet: {warning.replace(copy, source.name)}")
    try:
        path = f"{REPLICATED}/{copy}"
        wait_until(lambda: client.get(path)["Status"]["Formatted"], f"{copy} was not formatted")
        state = _step(client, "begin", source, os.urandom(8).hex())
        id_ = state["ID"]
        if state["Replicas"]:
            complain(f"stopping {', '.join(state['Replicas'])} on node {source.hostname}")
        wait_until(lambda: _step(client, "look", source)["Stopped"], "the tasks have not stopped")
        contents = source.unused_contents()
        complain(f"copying {human_size(contents['Size'])} to the replicated volume")
        source.copy_to(_on_writer(client, client.get(path)), contents["Size"])
        source.require_unchanged(contents["Fingerprint"])
        holder = FROM_PLAIN + contents["Fingerprint"]
        _step(client, "replicate", source, id_, copy=copy, holder=holder)
    except BaseException:
        client.close()  # a connection may be in the middle of a call
        with suppress(ClientError):  # both are refused once the copy has the volume's name
            if id_ := id_ or _step(client, "look", source)["ID"]:
                _step(client, "cancel", source, id_)
            when_released(lambda: client.delete(f"{REPLICATED}/{copy}"))
            complain(f"volume {source.name} stays as it was")
        raise
    _remove_plain(client, client.get(f"{REPLICATED}/{source.name}"))


def _remove_plain(client: Client, volume: dict[str, Any]) -> None:
    """Remove the plain volume that *volume* has replaced, and let the replicas start."""
    name = volume["Name"]
    for row in list_volumes(client):
        if row["Name"] == name and "Copies" not in row:
            plain = NodeVolume(client, row["NodeID"], row["Node"], name)
            try:
                plain.require_unchanged(volume["Status"]["HeldBy"].removeprefix(FROM_PLAIN))
            except Failure:
                raise Failure(
                    f"the plain volume {name} on node {plain.hostname} was used after it was "
                    f"copied; save what you need, run `swarmlet volume rm --node {plain.hostname} "
                    f"{name}`, and repeat this command"
                ) from None
            plain.remove()
    client.post(f"{REPLICATED}/{name}/hold")


def _plain_copy(source: NodeVolume, id_: str) -> NodeVolume:
    return source.beside(f"{source.name[:150]}.converting-{id_.removeprefix(TO_PLAIN)}")


def _release(client: Client, volume: dict[str, Any]) -> None:
    """Give up the conversion of *volume*, which still has its name, to a plain one."""
    client.post(f"{REPLICATED}/{volume['Name']}/hold")
    with suppress(ClientError):
        _plain_copy(_on_writer(client, volume), volume["Status"]["HeldBy"]).remove()


def _make_plain(client: Client, name: str, volume: dict[str, Any] | None) -> None:
    aside = f"{name[:150]}.converted"
    if volume is not None:
        _copy_to_plain(client, volume, aside)
    old = find_replicated(client, aside)
    if old is None or not (id_ := old["Status"]["HeldBy"]).startswith(TO_PLAIN):
        complain(f"volume {name} on node {_find_plain(client, name).hostname} is plain already")
        return
    plain = _on_writer(client, old).beside(name)
    copy = _plain_copy(plain, id_)
    if copy.mark() is not None:
        when_released(lambda: copy.rename(name, id_))
    if plain.mark() != id_:
        raise Failure(f"the plain copy is gone; the data of volume {name} is in volume {aside}")
    _step(client, "finish", plain, id_, copy=aside)


def _copy_to_plain(client: Client, volume: dict[str, Any], aside: str) -> None:
    name, id_, source = volume["Name"], TO_PLAIN + os.urandom(4).hex(), _on_writer(client, volume)
    path, copy = f"{REPLICATED}/{name}", _plain_copy(source, id_)
    _step(client, "check-plain", source)
    if volume["Status"]["HeldBy"].startswith(TO_PLAIN):
        _plain_copy(source, volume["Status"]["HeldBy"]).remove()
    try:
        if services := client.post(f"{path}/hold", holder=id_)["Status"]["Services"]:
            complain(f"stopping {', '.join(services)} on node {source.hostname}")
        wait_until(lambda: not client.get(path)["Status"]["Tasks"], "the tasks have not stopped")
        when_released(lambda: _step(client, "check-unused", source))
        copy.create(volume["Labels"])
        complain(f"copying the files to a plain volume on node {source.hostname}")
        source.copy_to(copy, volume["Status"]["Used"] or 0)
        when_released(lambda: _step(client, "unreplicate", source, id_, copy=aside))
    except BaseException:
        client.close()
        with suppress(ClientError):  # it is not found once it has been renamed
            if (volume := client.get(path))["Status"]["HeldBy"] == id_:
                _release(client, volume)
                complain(f"volume {name} stays as it was")
        raise


@command()
@option("-f", "--force", is_flag=True, help="Accept the loss that the command names.")
@option(
    "--allow-inconsistent",
    is_flag=True,
    help="With --force, also take a copy that was catching up, and mixes old and new blocks.",
)
@argument("name", metavar="VOLUME")
@argument("node")
@pass_app
def promote(app: App, name: str, node: str, force: bool, allow_inconsistent: bool) -> None:
    """Use a node's copy of a replicated volume whose writer is lost, even if that copy is stale.

    Run it on a manager. Without --force it only says what would be lost, if anything would.

    swarmlet volume promote data h2
    """
    if not (name and node) or "/" in name:
        raise Misuse("give the name of a volume and that of a node")
    path = f"{REPLICATED}/{name}/promote"
    flags = {"force": force or None, "inconsistent": allow_inconsistent or None}
    if lost := app.client.post(path, node=own_or(app, node), **flags)["Lost"]:
        complain(f"swarmlet: lost: {lost}")
    emit(name)


@command()
@option("--name", "new_name", default="", help="Give the volume this name.")
@argument("name", metavar="VOLUME")
@argument("node", default="")
@pass_app
def adopt(app: App, name: str, node: str, new_name: str) -> None:
    """Make a replicated volume of a copy that this swarm does not know, as after `leave`.

    Run it on a manager. It takes the newest copy, or that on NODE, and rebuilds the others from it.

    swarmlet volume adopt data
    """
    if not name or "/" in name:
        raise Misuse("give the name of a volume")
    asked = {"node": node and own_or(app, node), "name": new_name}
    name = app.client.post(f"{REPLICATED}/{name}/adopt", **asked)["Name"]
    writer = app.client.get(f"{REPLICATED}/{name}")["Status"]["Node"]
    complain(f"swarmlet: the copy on node {writer} is used")
    emit(name)
