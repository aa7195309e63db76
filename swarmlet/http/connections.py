"""Limits the connections to this node's API, and shares them fairly among users and programs.

Each connection holds memory, so there is a bound; and one user with idle connections must not keep
the others out, least of all root, who would fix it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final

import trio

from swarmlet.util.records import dataclass
from swarmlet.util.waiting import FairSemaphore

#: Connections of all users together, and of one user. Root may have all of them. `docker stats` has
#: one for each container, all at the same time.
CLIENTS_MAX: Final = 1280
CLIENTS_PER_USER_MAX: Final = 640
#: How many more only root may have.
ROOM_FOR_ROOT: Final = 32
#: Connections to containers' ports, besides those: the clients of a port-forward decide how many
#: there are. Fewer than a leader takes of one manager, since commands go there as well.
TUNNELS_MAX: Final = 1408
#: Root's name as a user of the Unix socket; clients over TCP are named by address.
ROOT: Final = "uid 0"


@dataclass(eq=False, slots=True)
class Client:
    """One connection. *idle_since*: it waits for a request since then; None while it has one."""

    user: str
    close: Callable[[], object]
    idle_since: float | None = None


class Clients:
    def __init__(self) -> None:
        self._clients: set[Client] = set()
        self._tunnels: set[Client] = set()

    def __len__(self) -> int:
        return len(self._clients)

    def enter(self, client: Client) -> bool:
        """Take *client* in, and say whether there is room for it.

        Where there is none, the oldest idle connection of the same user is closed, or of the user
        that has most of them.
        """
        has = Counter(other.user for other in self._clients)
        if client.user != ROOT and has[client.user] >= CLIENTS_PER_USER_MAX:
            greedy = client.user
        elif len(self._clients) < CLIENTS_MAX + (ROOM_FOR_ROOT if client.user == ROOT else 0):
            greedy = ""
        else:
            greedy = max(has, key=lambda user: has[user])
        if greedy and not self._close_one(one for one in self._clients if one.user == greedy):
            return False
        self._clients.add(client)
        return True

    def make_tunnel(self, client: Client) -> bool:
        """Count *client* among the tunnels until it leaves, if there is room for it."""
        is_full = len(self._tunnels) >= TUNNELS_MAX and client not in self._tunnels
        if is_full and not self._close_one(self._tunnels):
            return False
        self._clients.discard(client)
        self._tunnels.add(client)
        return True

    def leave(self, client: Client) -> None:
        self._clients.discard(client)
        self._tunnels.discard(client)

    def _close_one(self, clients: Iterable[Client]) -> bool:
        """Close the one of *clients* that has been idle for longest, if one is."""
        idle = [(one.idle_since, one) for one in clients if one.idle_since is not None]
        if not idle:
            return False
        _, oldest = min(idle, key=lambda pair: pair[0])
        self.leave(oldest)
        oldest.close()
        return True


# New connections begin a few at a time, and the programs that made them take turns.
#
# `docker stats` opens one for each container. If hundreds begin together, each turn of the loop
# does a step for all of them, and a short request of another program takes as long as they all do.
# So it is when the program ends, and all its streams with it.


#: Connections that begin in one turn of the loop.
AT_ONCE: Final = 2
#: The longest wait for each connection ahead: a busy daemon has long turns, and few of them. It
#: is several times what one costs on a slow machine, or the crowd would make the turns long itself.
SECONDS_EACH: Final = 0.012
#: Streams that end in one turn.
LEAVING_AT_ONCE: Final = 4

_leaving = trio.lowlevel.RunVar[trio.CapacityLimiter | None]("leaving", None)


class Entrance:
    def __init__(self) -> None:
        self._turns = FairSemaphore(AT_ONCE)
        self._waiting = 0

    async def wait_turn(self, pid: int) -> None:
        """Return when a new connection of the process *pid* may begin."""
        if self._waiting >= CLIENTS_MAX:
            return  # each holds a descriptor, and only those that have begun are turned away
        self._waiting += 1
        try:
            with trio.move_on_after(SECONDS_EACH * self._waiting):
                async with self._turns.take(str(pid)):
                    pass
        finally:
            self._waiting -= 1


async def wait_to_leave() -> None:
    """Return when a stream whose client has gone may be taken down."""
    if (turns := _leaving.get()) is None:
        _leaving.set(turns := trio.CapacityLimiter(LEAVING_AT_ONCE))
    # With one time limit for all, the rest of a crowd would go in one turn when it is over.
    with trio.move_on_after(SECONDS_EACH * (turns.statistics().tasks_waiting + 1)):
        async with turns:
            pass
