"""The resolver's sockets outlive its process. Level 4."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from ipaddress import IPv4Address
from pathlib import Path

import pytest
import trio
import trio.testing

from overlay import Resolver, views
from overlay.topology import Name, SandboxId
from tests.lab import eventually
from tests.overlay.lab import Lab, laboratory, reconciling, topology_of
from tests.overlay.shop import SHOP
from tests.overlay.test_resolver import TIMEOUT, A, B, ask

pytestmark = pytest.mark.level4


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with laboratory(tmp_path, hosts=1) as lab:
        yield lab


class Keeper:
    """Has duplicates of the sockets, as a process that outlives the resolver's."""

    def __init__(self) -> None:
        self.kept: dict[str, list[socket.socket]] = {}

    async def names(self) -> list[str]:
        return list(self.kept)

    async def keep(self, name: str, sockets: Sequence[socket.socket]) -> None:
        for sock in self.kept.pop(name, []):
            sock.close()
        if sockets:
            self.kept[name] = [sock.dup() for sock in sockets]

    async def take(self, name: str) -> list[socket.socket]:
        return [sock.dup() for sock in self.kept.get(name, [])]


async def test_sockets_are_kept_for_a_sandbox_that_is_named_during_the_first_look(lab: Lab) -> None:
    (host,) = lab.hosts
    topology = topology_of(lab, host, [A, B])
    keeper = Keeper()
    keep, take, dropped = keeper.keep, keeper.take, []

    async def start(first: Sequence[str]) -> None:
        resolver = Resolver(run_dir=host.run_dir, upstreams=list, keeper=keeper)

        async def take_while_all_are_named(name: str) -> list[socket.socket]:
            resolver.update(views(topology))
            return await take(name)

        async def note_drops(name: str, sockets: Sequence[socket.socket]) -> None:
            dropped.extend([] if sockets else [name])
            await keep(name, sockets)

        vars(keeper).update(take=take_while_all_are_named, keep=note_drops)
        resolver.update({id_: view for id_, view in views(topology).items() if id_ in first})
        async with trio.open_nursery() as nursery:
            await nursery.start(resolver.run)
            await eventually(lambda: resolver.statistics().sandboxes == 2)
            nursery.cancel_scope.cancel()

    async with reconciling(host):
        await host.reconciler.converge(topology)
        await start(["a", "b"])
        await start(["a"])
        for name in await keeper.names():
            await keep(name, ())
    assert dropped == []


async def test_what_is_asked_during_a_restart_is_answered_by_the_next_resolver(lab: Lab) -> None:
    (host,) = lab.hosts
    name = Name(network=SHOP.id, name="web", addresses=(IPv4Address("10.1.0.100"),))
    topology = topology_of(lab, host, [A, B], names=(name,))
    keeper = Keeper()
    namespace = host.run_dir / "netns" / "a"

    @asynccontextmanager
    async def serving() -> AsyncIterator[Resolver]:
        resolver = Resolver(run_dir=host.run_dir, upstreams=list, keeper=keeper)
        async with trio.open_nursery() as nursery:
            await nursery.start(resolver.run)
            resolver.update(views(topology))
            with trio.fail_after(TIMEOUT):
                await resolver.wait_serving([SandboxId("a"), SandboxId("b")])
            yield resolver
            nursery.cancel_scope.cancel()

    async with reconciling(host):
        await host.reconciler.converge(topology)
        async with serving():
            assert len(keeper.kept) == 2
        answers = []

        async def ask_meanwhile() -> None:
            answers.append(await ask(namespace, "web"))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask_meanwhile)
            await trio.testing.wait_all_tasks_blocked()
            async with serving() as resolver:
                await eventually(lambda: answers)
                topology = topology_of(lab, host, [A], names=(name,))
                resolver.update(views(topology))
                # Otherwise its namespace would stay for ever.
                await eventually(lambda: keeper.kept, until=lambda kept: len(kept) == 1)
                await resolver.close_all()
        assert answers == ["NOERROR 10.1.0.100"]
