"""Copies volumes between nodes for `volume move` and `volume update`, through a manager's API."""

from __future__ import annotations

import sys
import time

from swarmlet.cli.app import Failure, complain
from swarmlet.cli.output import human_size
from swarmlet.cli.terminal import Meter, can_redraw
from swarmlet.client.sync import Refused
from swarmlet.util.plainjson import loads

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any

    from swarmlet.client.sync import Client

REPLICATED = "/swarmlet/replicated-volumes"
#: Seconds for tasks to stop, and for their containers to release a volume.
STOP_SECONDS, RELEASE_SECONDS = 900.0, 15.0
#: Seconds between two looks, and between two lines of progress without a terminal.
LOOK_EVERY, LINE_EVERY = 0.2, 10.0


def pause() -> None:
    time.sleep(LOOK_EVERY)  # noqa: TID251 (the command line has no event loop)


def wait_until(is_done: Callable[[], object], failure: str) -> None:
    deadline = time.monotonic() + STOP_SECONDS
    while not is_done():
        if time.monotonic() > deadline:
            raise Failure(failure)
        pause()


def when_released(act: Callable[[], object]) -> None:
    """A stopped container, or an upload that broke off, holds a volume for a moment."""
    deadline = time.monotonic() + RELEASE_SECONDS
    while True:
        try:
            act()
            return
        except Refused as exc:
            if exc.status != 409 or time.monotonic() > deadline:
                raise
        pause()


def find_replicated(client: Client, name: str) -> Any:
    """Return the leader's document of the replicated volume *name*; None if there is none."""
    try:
        return client.get(f"{REPLICATED}/{name}")
    except Refused as exc:
        if exc.status != 404:
            raise
        return None


def list_volumes(client: Client, node: str = "") -> Any:
    filters = f'{{"node": ["{node}"]}}' if node else None
    return client.get("/swarmlet/nodes/volumes", filters=filters)["Volumes"]


class NodeVolume:
    """The volume *name* on one node. It need not exist."""

    def __init__(self, client: Client, node: str, hostname: str, name: str) -> None:
        self._client = client
        self.node, self.hostname, self.name = node, hostname, name
        self.path = f"/swarmlet/nodes/{node}/volumes/{name}"

    def beside(self, name: str) -> NodeVolume:
        return NodeVolume(self._client, self.node, self.hostname, name)

    def create(self, labels: Any = None, options: Any = None) -> None:
        document = {"Name": self.name, "Labels": labels, "DriverOpts": options}
        self._client.post(f"/swarmlet/nodes/{self.node}/volumes", document)

    def remove(self) -> None:
        when_released(lambda: self._client.delete(self.path, force=True))

    def contents(self) -> Any:
        # As a stream it has no time limit: a volume may have millions of files.
        return loads(b"".join(self._client.stream("GET", f"{self.path}/contents")))

    def find_contents(self) -> Any:
        """None if the node has no such volume."""
        try:
            return self.contents()
        except Refused as exc:
            if exc.status != 404:
                raise
            return None

    def mark(self) -> str | None:
        """None if the node has no such volume; "" if it has one that no move has brought."""
        contents = self.find_contents()
        return None if contents is None else str(contents["Mark"])

    def check_copyable(self, contents: dict[str, Any]) -> None:
        if users := ", ".join(id_[:12] for id_ in contents["Containers"]):
            raise Failure(
                f"containers outside services use volume {self.name} on node {self.hostname}: "
                f"remove them first ({users})"
            )
        if contents["Devices"]:
            raise Failure(f"volume {self.name} holds device nodes, which cannot be moved")

    def unused_contents(self) -> Any:
        contents = self.contents()
        self.check_copyable(contents)
        if contents["InUse"]:
            raise Failure(f"a task that would not follow uses the volume on node {self.hostname}")
        return contents

    def require_unchanged(self, fingerprint: str) -> None:
        contents = self.contents()
        if contents["InUse"] or contents["Fingerprint"] != fingerprint:
            raise Failure(f"something has used the volume on node {self.hostname} during the move")

    def copy_to(
        self, target: NodeVolume, size: int, *, base: str | None = None, **query: Any
    ) -> None:
        """Fill the empty *target* with about *size* bytes. *query* is for the source's archive."""
        pieces = self._client.stream("GET", f"{self.path}/archive", query=query)
        with Meter(self.name) as meter:
            body, path = _with_progress(pieces, size, meter), f"{target.path}/archive"
            for _ in self._client.stream("PUT", path, body=body, query={"base": base}):
                pass

    def rename(self, name: str, mark: str) -> None:
        self._client.post(f"{self.beside(name).path}/adopt", copy=self.name, mark=mark)


def _with_progress(pieces: Iterable[bytes], size: int, meter: Meter) -> Iterator[bytes]:
    done, told_at, is_plain = 0, time.monotonic(), not can_redraw(sys.stderr)
    for piece in pieces:
        yield piece
        done = min(done + len(piece), size)  # the archive has headers besides the files
        meter.show(done, size)
        if is_plain and time.monotonic() > told_at + LINE_EVERY:
            told_at = time.monotonic()
            complain(f"copied {human_size(done)} of {human_size(size)}")
