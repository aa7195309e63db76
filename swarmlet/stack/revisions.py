"""Records a deployment as a revision of its stack, and waits for a rollback.

The leader takes the revision's content from its own state (manager/stacks.py). A deployer only says
when it begins and how it has ended.
"""

from __future__ import annotations

import threading
from typing import Any

from swarmlet.client.sync import Client, ClientError, Refused
from swarmlet.model.stacks import HEARTBEAT_SECONDS
from swarmlet.stack.checks import DeployError
from swarmlet.stack.waiting import Retries

PATH = "/swarmlet/stacks"


class Recording:
    """The revision of one deployment. Its *number* is 0 until it has begun."""

    def __init__(self, client: Client, stack: str, number: int = 0) -> None:
        self._client = client
        self._path = f"{PATH}/{stack}/revisions"
        self._ended = threading.Event()
        self._lost = ""
        self.number = number
        #: A leader that runs 1.0.0 takes a deployment without them to be interrupted.
        self.sends_heartbeats = False
        #: After a failure: the revision that rolls the stack back; 0 if there is none.
        self.rollback = 0

    def begin(self, body: dict[str, Any]) -> None:
        """Begin the revision, unless that is done or none is needed. Raises ClientError."""
        if not self.number:
            self.number = self._client.post(self._path, body)["Number"]
            if self.number and self.sends_heartbeats:
                threading.Thread(target=self._send_heartbeats, daemon=True).start()

    def check(self) -> None:
        """Raise DeployError if the revision was given up: its rollback may be under way."""
        if self._lost:
            raise DeployError(self._lost)

    def finish(self, body: dict[str, Any]) -> None:
        """Raises ClientError."""
        if self.number:
            answer = self._client.post(f"{self._path}/{self.number}/finish", body)
            self.rollback = 0 if body["State"] == "deployed" else answer["Number"]

    def close(self) -> None:
        self._ended.set()

    def _send_heartbeats(self) -> None:
        while not self._ended.wait(HEARTBEAT_SECONDS):
            try:
                self._client.post(f"{self._path}/{self.number}/heartbeat")
            except ClientError as exc:
                if isinstance(exc, Refused) and exc.status in (404, 409):
                    self._lost = str(exc)
                    return


def wait_for_revision(client: Client, stack: str, number: int) -> dict[str, Any]:
    """Return a revision when it has ended, or has been interrupted. Raises ClientError."""
    retries = Retries(client, kinds=("stack_revision",))
    while True:
        row: dict[str, Any] | None = retries.ask(lambda: find_revision(client, stack, number))
        if row is not None and row["State"] != "deploying":
            return row
        retries.pause()


def find_revision(client: Client, stack: str, number: int) -> dict[str, Any]:
    """Without its content. Raises ClientError."""
    rows: list[dict[str, Any]] = client.get(f"{PATH}/{stack}")["Revisions"]
    for row in rows:
        if row["Number"] == number:
            return row
    raise DeployError(f"stack {stack} no longer has revision {number}")
