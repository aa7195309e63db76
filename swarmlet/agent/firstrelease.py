"""Functions of the first release, for programs that call them. The daemon does not."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from pathlib import Path

from overlay.topology import IPNetwork
from swarmlet.agent import gateways
from swarmlet.agent.standalone import archives, networks, ports, volumefill
from swarmlet.agent.standalone.changes import Change, Changed, each_change
from swarmlet.agent.standalone.records import LocalNetwork
from swarmlet.agent.standalone.rootfs import Stored, Subject, View


def give_gateways(
    gateway: IPNetwork, known: Mapping[str, int], wanted: Collection[str]
) -> dict[str, int]:
    """Return a place on the host's bridge for each sandbox. Raises ValueError: it is full."""
    given, refused = gateways.give_gateways(gateway, known, dict.fromkeys(wanted, ""))
    if refused:
        raise ValueError(min(refused.values()))
    return given


def free_subnet(taken: Iterable[IPNetwork]) -> IPNetwork:
    return networks.choose_subnet(networks.POOLS, list(taken))


def free_address(network: LocalNetwork, used: Collection[str], asked: str = "") -> str:
    return networks.free_address(network, network.pools(4)[0], used, asked)


def expand_exposed(text: str) -> Iterator[tuple[int, str]]:
    return ports.expand_exposed(text)


def fill_volume(view: View, path: str, data: Path) -> None:
    volumefill.fill_volume(view, path, data)


async def send_root(subject: Subject, send: archives.Send) -> None:
    await archives.send_root(subject.disk, send)


async def receive_path(
    subject: Subject,
    path: str,
    receive: Callable[[], Awaitable[bytes]],
    *,
    keep_kinds: bool,
    user: str = "",
) -> None:
    await archives.receive_path(subject.view, path, receive, keep_kinds=keep_kinds, user=user)


def changes_of(disk: Stored) -> list[Changed]:
    return list(each_change(disk))


async def read_changes(subject: Subject) -> list[Changed]:
    return [Changed(path, Change(kind)) for path, kind in await archives.pack_changes(subject)]
