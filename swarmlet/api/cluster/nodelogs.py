"""A manager's way to the logs of tasks on other nodes: one stream a node for all of them.

api/containers/logbundle.py has the words. A node of a release without them is asked for each task
on a stream of its own.
"""

from __future__ import annotations

import math
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from itertools import count

import trio

from swarmlet.api.backend import LocalNode
from swarmlet.api.containers.logbundle import RECEIVE_BYTES, WINDOW_BYTES, Bundle, Kind
from swarmlet.api.containers.logoptions import LogOptions, write_query
from swarmlet.api.http.call import ENDED
from swarmlet.http.upstream import Broken, Upstream
from swarmlet.manager.errors import ControlError, NotFound
from swarmlet.model import NodeId
from swarmlet.runtime.logs.reader import READ_BYTES
from swarmlet.util.waiting import wait_in_crowd

#: For the next piece of a log that is not followed. Its node may answer while its disk hangs, and
#: the lines of all others wait meanwhile.
STALLED_SECONDS = 60.0


class _Coming:
    """What has come of one log."""

    def __init__(self) -> None:
        self.data = b""
        self.untaken = 0  # as the node counts
        self.end: tuple[int, str] | None = None
        self.asleep = trio.lowlevel.ParkingLot()

    def take(self) -> bytes:
        data, self.data = self.data, b""
        return data


class _Link:
    """The stream to one node, from before it is made until it has broken."""

    def __init__(self) -> None:
        self.problem = ""  # why it is over
        self._bundle = Bundle()
        self._open: dict[int, _Coming] = {}
        self._numbers = count(1)

    async def read(self, id_: str, options: LogOptions) -> AsyncGenerator[bytes]:
        """Raises NotFound, Broken."""
        number, coming = next(self._numbers), _Coming()
        self._open[number] = coming
        # For a second piece, which comes while the first is merged. Else one large is cheaper,
        # but a follower's lines do not wait long for each other.
        has_room = options.follow or options.piece_bytes >= 2 * READ_BYTES
        self._bundle.send(Kind.OPEN, number, f"{id_}?{write_query(options)}".encode())
        try:
            while coming.data or not (coming.end or self.problem):
                if coming.data:
                    if has_room:
                        self._ask_on(number, coming)
                    yield coming.take()
                    if not coming.data:
                        self._ask_on(number, coming)
                else:
                    with trio.fail_after(math.inf if options.follow else STALLED_SECONDS):
                        await coming.asleep.park()
        except trio.TooSlowError:
            raise Broken(f"it read nothing of it for {STALLED_SECONDS:g} seconds") from None
        finally:
            del self._open[number]
            if not (coming.end or self.problem):
                self._bundle.send(Kind.CLOSE, number)
        kind, why = coming.end or (Kind.END, self.problem)
        if kind == Kind.ABSENT:
            raise NotFound("container of task", id_)
        if why:
            raise Broken(why)

    def _ask_on(self, number: int, coming: _Coming) -> None:
        if coming.untaken >= WINDOW_BYTES:  # single lines of a follower are not worth a message
            self._bundle.send(Kind.TAKEN, number, coming.untaken.to_bytes(4, "big"))
            coming.untaken = 0

    async def carry(self, stream: trio.abc.Stream, time_limit: float) -> None:
        """Until *stream* ends, or the node has said nothing at all for *time_limit* seconds."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._bundle.write_to, stream)
            try:
                while True:
                    with trio.fail_after(time_limit):
                        data = await stream.receive_some(RECEIVE_BYTES)
                    if not data:
                        raise ValueError("it closed the connection")
                    if time_limit == math.inf:  # a line comes to all its followers at once
                        await wait_in_crowd()
                    for message in self._bundle.feed(data):
                        self._note(*message)
            except (*ENDED, OSError, ValueError) as exc:
                self.end(f"the stream broke: {exc}")
            except trio.TooSlowError:
                self.end(_too_slow(time_limit))
            nursery.cancel_scope.cancel()

    def _note(self, kind: int, number: int, data: bytes) -> None:
        coming = self._open.get(number)
        if coming is None:
            return
        if kind == Kind.DATA:
            if coming.untaken >= WINDOW_BYTES:
                raise ValueError("it sent more than it was asked for")
            coming.data += data
            coming.untaken += len(data)
        elif kind in (Kind.END, Kind.ABSENT):
            coming.end = kind, data.decode(errors="replace")
        coming.asleep.unpark()

    def end(self, problem: str) -> None:
        self.problem = problem
        for coming in self._open.values():
            coming.asleep.unpark()


def _too_slow(time_limit: float) -> str:
    return f"it did not answer within {time_limit:g} seconds"


class NodeLogs:
    """For one call; the streams end with its *nursery*.

    *time_limit* gives a node's time to answer and, unless the call is to *follow*, to say more.
    """

    def __init__(
        self,
        own: LocalNode,
        nursery: trio.Nursery,
        time_limit: Callable[[NodeId], float],
        *,
        follow: bool,
    ) -> None:
        self._own = own
        self._nursery = nursery
        self._time_limit = time_limit
        self._follow = follow
        self._links: dict[NodeId, _Link] = {}

    async def read(self, node: NodeId, id_: str, options: LogOptions) -> AsyncGenerator[bytes]:
        """Yield a task's log in the frames of write_runs(), cut anywhere.

        Raises:
            NotFound: *node* has no container of it.
            Broken, ControlError: why the log is not whole.
        """
        link = self._links.get(node)
        if link is None or link.problem:
            link = self._links[node] = _Link()
            self._nursery.start_soon(self._connect, node, link)
        async with aclosing(link.read(id_, options)) as log:
            async for data in log:
                yield data

    async def _connect(self, node: NodeId, link: _Link) -> None:
        time_limit = self._time_limit(node)
        try:
            async with aclosing(Upstream(await self._own.dial_api(node, looks=True))) as upstream:
                with trio.fail_after(time_limit):
                    target = f"/swarmlet/logs?beats={int(not self._follow)}"
                    head = await upstream.request("GET", target, upgrade=True)
                if head.is_upgraded:
                    await link.carry(upstream.raw(), math.inf if self._follow else time_limit)
                else:
                    link.end(f"it answered with status {head.status}")
        except (ControlError, Broken) as exc:
            link.end(str(exc))
        except trio.TooSlowError:
            link.end(_too_slow(time_limit))
