"""Runs the fleet's process (addons/fleet) on a manager. It is loaded once the swarm is in a fleet.

    on the hub    the leader holds all links, and the other managers pass connections on to it
    on a site     the leader holds the link. Without one each manager dials, to report just that

On a site it also serves the connections of the hub's users, which that process brings.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from swarmlet.api.users.gate import redacted
from swarmlet.cluster.store import Store
from swarmlet.http.exchange import Answer, ApiError, RawStream, Request
from swarmlet.http.listeners import accept_forever, unix_listener
from swarmlet.http.serving import HEAD_SECONDS, Respond, serve_stream
from swarmlet.http.upstream import FORWARDED
from swarmlet.model import Fleet, NodeId, Table
from swarmlet.model.fleet import FOLDER, TUNNEL_SOCKET
from swarmlet.model.users import Caller, UserRole, Via
from swarmlet.runtime.helperprocess import Program, stop_helper, supervise

NAME = "fleet"
#: Between two looks at who leads.
LOOK_SECONDS = 1.0
#: An election is over sooner.
LEADERLESS_SECONDS = 15.0


async def end_fleet(run_dir: Path) -> None:
    """Stop the process, whichever daemon has started it."""
    await stop_helper(run_dir, NAME)
    shutil.rmtree(run_dir / FOLDER, ignore_errors=True)


class NodeFleet:
    def __init__(
        self,
        store: Store,
        own: NodeId,
        leader: Callable[[], NodeId | None],
        *,
        respond: Respond,
        run_dir: Path,
        socket_path: Path,
    ) -> None:
        self._store, self._own, self._leader, self._respond = store, own, leader, respond
        self._run_dir, self._socket_path = run_dir, socket_path
        self._folder = run_dir / FOLDER
        self._led_at = trio.current_time()

    @property
    def _fleet(self) -> Fleet | None:
        return self._store.state.find(Table.FLEET, NAME)

    async def run(self) -> None:
        """Return when the swarm has left its fleet. A cancellation leaves the process running."""
        self._folder.mkdir(mode=0o700, exist_ok=True)
        async with trio.open_nursery() as nursery:
            listener = unix_listener(self._folder / TUNNEL_SOCKET)
            nursery.start_soon(accept_forever, listener, self._serve_tunnel)
            program, stop = (
                Program(NAME, "swarmlet.addons.fleet"),
                partial(stop_helper, self._run_dir, NAME),
            )
            nursery.start_soon(supervise, self._run_dir, program, self._arguments, self._wait, stop)
            while self._fleet is not None:
                await self._store.wait_beyond(self._store.state.index)
            nursery.cancel_scope.cancel()
        await end_fleet(self._run_dir)

    async def _wait(self) -> None:
        with trio.move_on_after(LOOK_SECONDS):
            await self._store.wait_beyond(self._store.state.index)

    def _arguments(self) -> tuple[str, ...] | None:
        """Return () if no process is to run, and None if one that runs is to stay."""
        fleet, leader, now = self._fleet, self._leader(), trio.current_time()
        node = self._store.state.nodes.get(leader) if leader else None
        if node is not None:
            self._led_at = now
        if fleet is None or (node is None and now - self._led_at < LEADERLESS_SECONDS):
            return None
        if node is not None and node.id != self._own:
            return () if fleet.site else ("forward", fleet.listen, node.facts.address)
        if node is None and not fleet.site:
            return ()  # it may be cut off, and its sites are to try the other managers
        # Whatever the process reads at its start. Restricting the hub so ends its open streams.
        settings = json.dumps([fleet.created_at, fleet.listen, fleet.view_only])
        return "site" if fleet.site else "hub", str(self._socket_path), str(self._folder), settings

    async def _serve_tunnel(self, stream: trio.SocketStream) -> None:
        """The first line names the hub's user and their role. HTTP follows."""
        data = b""
        with trio.fail_after(HEAD_SECONDS):
            while b"\n" not in data:
                if len(data) > 1024 or not (more := await stream.receive_some()):
                    return
                data += more
        line, _, rest = data.partition(b"\n")
        name, role = json.loads(line)
        name = "".join(filter(str.isprintable, name[:80]))

        async def respond(request: Request) -> Answer:
            if (fleet := self._fleet) is None or not fleet.site:
                raise ApiError(403, "this swarm has left the fleet")
            caller = Caller(name, UserRole.VIEWER if fleet.view_only else UserRole(role), Via.FLEET)
            headers = {key: text for key, text in request.headers.items() if key != FORWARDED}
            answer = await self._respond(replace(request, caller=caller, headers=headers))
            if fleet.view_only and getattr(answer, "status", 0) == 403:
                raise ApiError(403, f"site {fleet.site} allows the hub only to view")
            return answer if caller.role is UserRole.ADMIN else await redacted(request, answer)

        await serve_stream(RawStream(stream, rest), respond, may_pause=True)
