"""What moves and conversions do with the volumes of a node, through a manager's API."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any

from swarmlet.client.sync import Client, ClientError, Refused
from swarmlet.client.waiting import looks

#: Seconds for tasks to stop, and for their containers to release a volume.
STOP_SECONDS, RELEASE_SECONDS = 900.0, 15.0
#: Each report of progress is a write of the managers, so they become rarer in a long copy.
REPORT_SECONDS_MIN, REPORT_SECONDS_MAX = 1.0, 10.0


class Failure(ClientError):
    """The operation cannot go on."""


class Operation:
    """One move or conversion: its *document* as the API has it, and where its news go."""

    def __init__(
        self, client: Client, document: dict[str, Any], report: Callable[[dict[str, Any]], object]
    ) -> None:
        self.client, self._report = client, report
        self.action: str = document["Action"]
        self.volume: str = document["Volume"]
        self.arguments: dict[str, str] = document["Arguments"]
        #: These are empty until it is about to change something.
        self.source: str = document.get("SourceID", "")
        self.target: str = document.get("TargetID", "")
        self.volumes: list[str] = document.get("Volumes", [])

    def begin(self, source: str, target: str, volumes: Sequence[str]) -> None:
        self._report({"SourceID": source, "TargetID": target, "Volumes": list(volumes)})
        self.source, self.target, self.volumes = source, target, list(volumes)

    def note(self, text: str) -> None:
        self._tell({"Note": text})

    def warn(self, text: str) -> None:
        self._tell({"Warning": text})

    def _tell(self, news: dict[str, Any]) -> None:
        with suppress(ClientError):  # the work does not depend on it
            self._report(news)

    def count(self, pieces: Iterable[bytes], size: int) -> Iterator[bytes]:
        """Pass *pieces* on, and report how much of *size* bytes they are."""
        done, began = 0, time.monotonic()
        due = began + REPORT_SECONDS_MIN
        for piece in pieces:
            yield piece
            done = min(done + len(piece), size)  # the archive has headers besides the files
            if (now := time.monotonic()) > due:
                due = now + min(max((now - began) / 30, REPORT_SECONDS_MIN), REPORT_SECONDS_MAX)
                self._tell({"Copied": done, "Size": size})

    def wait_until(self, is_done: Callable[[], object], failure: str) -> None:
        waits = looks(self.client, "task", "volume", seconds=STOP_SECONDS, every=1.0)
        if not any(is_done() for _ in waits):
            raise Failure(failure)

    def when_released(self, act: Callable[[], object]) -> None:
        """A stopped container, or an upload that broke off, holds a volume for a moment."""
        for _ in looks(self.client, seconds=RELEASE_SECONDS):
            try:
                act()
                return
            except Refused as exc:
                if exc.status != 409:
                    raise
        act()


class NodeVolume:
    """The volume *name* on one node. It need not exist."""

    def __init__(self, operation: Operation, node: str, hostname: str, name: str) -> None:
        self._operation, self._client = operation, operation.client
        self.node, self.hostname, self.name = node, hostname, name
        self.path = f"/swarmlet/nodes/{node}/volumes/{name}"

    def beside(self, name: str) -> NodeVolume:
        return NodeVolume(self._operation, self.node, self.hostname, name)

    def create(self, labels: Any = None, options: Any = None) -> None:
        document = {"Name": self.name, "Labels": labels, "DriverOpts": options}
        self._client.post(f"/swarmlet/nodes/{self.node}/volumes", document)

    def remove(self) -> None:
        self._operation.when_released(lambda: self._client.delete(self.path, force=True))

    def contents(self) -> Any:
        # As a stream it has no time limit: a volume may have millions of files.
        return json.loads(b"".join(self._client.stream("GET", f"{self.path}/contents")))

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
        body, path = self._operation.count(pieces, size), f"{target.path}/archive"
        for _ in self._client.stream("PUT", path, body=body, query={"base": base}):
            pass

    def rename(self, name: str, mark: str) -> None:
        self._client.post(f"{self.beside(name).path}/adopt", copy=self.name, mark=mark)
