"""Passes on to running containers the name servers that the host learns after their start.

After a boot they start before DHCP has answered. Those on the host's network would have no name
server for the rest of their lives, and the others no domain.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from pathlib import Path

import trio

from swarmlet.engine.hostfiles import edit_or_warn, read_resolv_conf, resolv_conf
from swarmlet.runtime.state import ContainerState
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.waiting import sleep_about

LOOK_EVERY = 3.0


@lru_cache(maxsize=16)  # most containers have one of a few texts
def completed(text: str, host: str, *, searches: bool) -> str:
    """Return a container's resolv.conf with the servers, or domains, of *host* if it has none."""
    present = {line.partition(" ")[0] for line in text.splitlines()}
    lacking = ({"nameserver", "search"} if searches else {"nameserver"}) - present
    theirs = resolv_conf(host, search=(), options=()).splitlines(keepends=True)
    return "".join(line for line in theirs if line.partition(" ")[0] in lacking) + text


class ResolvConfWatcher:
    """*searches* tells by a container's id whether it is to have the host's domains."""

    def __init__(self, supervisor: Supervisor, searches: Callable[[str], bool]) -> None:
        self._supervisor = supervisor
        self._searches = searches
        #: By container and run, of those that lacked something: the host's text, and theirs.
        self._given: dict[tuple[str, float], tuple[str, str]] = {}

    async def run(self) -> None:
        while True:
            await sleep_about(LOOK_EVERY)
            if self._supervisor.table.records:
                await self._complete_all(await trio.to_thread.run_sync(read_resolv_conf))

    async def _complete_all(self, host: str) -> None:
        known, self._given = self._given, {}
        for state in self._supervisor.containers.values():
            first = state.spec.resolv_conf
            if first is None or state.spec.is_machine or not state.status.alive:
                continue
            seen, before = known.get(run := (state.id, state.created_at), ("", first))
            text = before
            if host != seen and completed(first, host, searches=True) != first:
                text = completed(first, host, searches=self._searches(state.id))
            if text != before:
                await self._replace(state, before, text)
            if text != first:
                self._given[run] = host, text

    async def _replace(self, state: ContainerState, before: str, text: str) -> None:
        """Unless somebody else has changed the file."""
        path = Path(self._supervisor.table.place_of(state.id).state, "resolv.conf")
        await edit_or_warn(path, lambda found: text if found == before else found)
