"""Records how to undo each step of an adoption, and undoes them in the opposite order.

The journal is the file `adopted.json` in swarmlet's state directory. A step is a name of Undo's
methods with its arguments. Each may be repeated, also if what it undoes never happened.
"""

from __future__ import annotations

import fcntl
import json
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from swarmlet.adopt.health import wait_until
from swarmlet.adopt.inventory import AdoptError, Document
from swarmlet.client.sync import Client, ClientError, Refused
from swarmlet.client.updates import change
from swarmlet.files.durable import write_atomically

FILE = "adopted.json"
FORMAT = 1
#: Seconds for the tasks of a removed service to stop, and for their volumes to be released.
STOP_SECONDS, RELEASE_SECONDS = 900.0, 15.0


class Journal:
    """*projects* has, by name: `Names`, `Steps`, and whether it `HasRun` here and `IsDone`."""

    def __init__(self, state_dir: Path) -> None:
        self._path = state_dir / FILE
        self.projects: dict[str, Document] = {}
        with suppress(FileNotFoundError):
            try:
                stored = json.loads(self._path.read_bytes())
            except ValueError as exc:
                raise AdoptError(f"{self._path} is damaged ({exc}): move it away") from None
            if stored["Format"] > FORMAT:
                raise AdoptError(f"{self._path} was written by a newer swarmlet: use that one")
            self.projects = stored["Projects"]

    def save(self) -> None:
        text = json.dumps({"Format": FORMAT, "Projects": self.projects})
        write_atomically(self._path, text.encode())


@contextmanager
def locked_journal(state_dir: Path) -> Iterator[Journal]:
    lock = os.open(state_dir / f"{FILE}.lock", os.O_CREAT | os.O_RDONLY, 0o600)
    try:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise AdoptError("another `swarmlet adopt` is running: wait for its end") from None
        yield Journal(state_dir)
    finally:
        os.close(lock)


def update_spec(
    client: Client, path: str, changed: Callable[[Document], Document], **query: str
) -> None:
    """Change the node or service at *path*."""

    def send(row: Document) -> None:
        client.post(
            f"{path}/update", changed(row["Spec"]), version=row["Version"]["Index"], **query
        )

    change(client, path, send)


class Undo:
    """Gives the project *name* of the *journal* back to Docker."""

    def __init__(
        self,
        journal: Journal,
        name: str,
        docker: Client,
        swarmlet: Client,
        say: Callable[[str], None],
    ) -> None:
        self._journal, self._name = journal, name
        self._docker, self._swarmlet, self._say = docker, swarmlet, say
        self._entry = journal.projects[name]

    def run(self) -> None:
        """Raises ClientError. What is not undone then stays in the journal."""
        self._entry["IsDone"] = False
        steps: list[list[Any]] = self._entry["Steps"]
        while steps:
            action, *arguments = steps[-1]
            try:
                getattr(self, f"_{action}")(*arguments)
            except Refused as exc:
                # Docker's containers must not start while swarmlet's may be running.
                if exc.status != 404 and action in ("remove_container", "remove_service"):
                    raise
                if exc.status != 404:
                    self._say(f"not undone: {exc}")
            steps.pop()
            with suppress(OSError):  # a full disk must not keep Docker's containers stopped
                self._journal.save()
        del self._journal.projects[self._name]
        self._journal.save()

    # In swarmlet.

    def _remove_container(self, name: str) -> None:
        self._swarmlet.post(f"/containers/{name}/stop")
        self._swarmlet.delete(f"/containers/{name}", force=True)

    def _remove_service(self, name: str) -> None:
        with suppress(Refused):
            self._swarmlet.delete(f"/services/{name}")
        self._wait_for_tasks(name)

    def _restore_service(self, name: str, mode: Document, placement: Document) -> None:
        def as_before(spec: Document) -> Document:
            template = {**spec["TaskTemplate"], "Placement": placement}
            return {**spec, "Mode": mode, "TaskTemplate": template}

        update_spec(self._swarmlet, f"/services/{name}", as_before, checkData="false")

    def _wait_for_tasks(self, service: str) -> None:
        filters = {"label": [f"com.docker.swarm.service.name={service}"]}

        def still_runs() -> str:
            running = self._swarmlet.get("/containers/json", filters=filters)
            return f"service {service} still runs in swarmlet" if running else ""

        wait_until(still_runs, STOP_SECONDS)

    def _restore_labels(self, node: str, labels: Document) -> None:
        update_spec(self._swarmlet, f"/nodes/{node}", lambda spec: {**spec, "Labels": labels})

    def _remove(self, path: str) -> None:
        self._swarmlet.delete(path)

    def _remove_volume(self, name: str, was_copied: bool) -> None:
        self._swarmlet.get(f"/volumes/{name}")
        kept = f"{name}.undone-{time.strftime('%Y%m%d-%H%M%S')}"

        def try_once() -> str:
            try:
                if was_copied and self._entry["HasRun"]:
                    self._swarmlet.post(f"/swarmlet/volumes/{kept}/adopt", copy=name)
                    self._say(f"swarmlet keeps its copy of volume {name} as {kept}")
                else:
                    self._swarmlet.delete(f"/volumes/{name}")
            except Refused as exc:
                return str(exc)
            return ""

        try:
            wait_until(try_once, RELEASE_SECONDS)
        except ClientError as exc:
            self._say(f"volume {name} stays in swarmlet: {exc}")

    # In Docker.

    def _restore_policy(self, id_: str, policy: Document) -> None:
        self._docker.post(f"/containers/{id_}/update", {"RestartPolicy": policy})

    def _start(self, id_: str) -> None:
        self._docker.post(f"/containers/{id_}/start")

    def _restore_availability(self, node: str, availability: str) -> None:
        path = f"/nodes/{node}"
        update_spec(self._docker, path, lambda spec: {**spec, "Availability": availability})
