"""Records a deployment as a revision of its stack, and waits for a rollback.

The leader takes the revision's content from its own state (manager/stacks.py). A deployer only says
when it begins, that it is still there, and how it has ended.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from swarmlet.client.sync import Client, ClientError, Refused
from swarmlet.model.stacks import HEARTBEAT_SECONDS
from swarmlet.stack.checks import UNKNOWN_CALL, DeployError
from swarmlet.stack.waiting import Retries, is_temporary
from swarmlet.util.records import dataclass

PATH = "/swarmlet/stacks"


@dataclass(frozen=True, kw_only=True)
class Intent:
    """What a revision says of its deployment from the start."""

    #: If it fails or is interrupted, the leader rolls the stack back.
    atomic: bool = False
    #: The ID of the commit, or of whatever else is deployed.
    source: str = ""
    #: Of a followed stack: the generation of the settings that *source* was read with.
    generation: int | None = None


class Recording:
    """The revision of one deployment. Its *number* is 0 until it has begun."""

    def __init__(
        self, client: Client, stack: str, intent: Intent | None = None, number: int = 0
    ) -> None:
        """With a *number* it continues a revision that the leader has begun."""
        self._client = client
        self._path = f"{PATH}/{stack}/revisions"
        self._intent = intent or Intent()
        self._ended = threading.Event()
        self._lost = ""
        self.number = number
        #: After a failure: the revision that rolls the stack back; 0 if there is none.
        self.rollback = 0
        if number:
            self._start_heartbeats()

    def begin(self, *, will_change: bool = True) -> None:
        """Begin the revision, unless that is done. Raises ClientError.

        A deployment that changes nothing is recorded only if it completes an unfinished one, or
        if a followed stack has another commit by it.
        """
        if self.number:
            return
        intent, is_followed = self._intent, self._intent.generation is not None
        body = {"Atomic": intent.atomic, "Source": intent.source, "Followed": is_followed}
        body |= {"Generation": intent.generation, "IfUnfinished": not (will_change or is_followed)}
        try:
            self.number = self._client.post(self._path, body)["Number"]
        except Refused as exc:
            if UNKNOWN_CALL not in str(exc):
                raise
            if intent.atomic:
                raise DeployError(
                    "the leader's release cannot roll a stack back; upgrade it"
                ) from None
        if self.number:
            self._start_heartbeats()

    def check(self) -> None:
        """Raise DeployError if the revision was given up: its rollback may be under way."""
        if self._lost:
            raise DeployError(self._lost)

    def succeed(self, waits: Mapping[str, Mapping[str, str]], *, has_changed: bool) -> None:
        lists = {name: dict(one) for name, one in waits.items()}
        self.number = self._finish({"State": "deployed", "Waits": lists, "Changed": has_changed})

    def fail(self, error: BaseException) -> None:
        """If the leader cannot be told, it finds by the missing heartbeats that this has ended."""
        is_failure = isinstance(error, Exception) and not is_temporary(error)
        body = {"State": "failed" if is_failure else "interrupted", "Message": str(error)}
        with suppress(ClientError):
            self.rollback = self._finish(body)

    def close(self) -> None:
        """End the heartbeats."""
        self._ended.set()

    def _finish(self, body: dict[str, Any]) -> int:
        try:
            path = f"{self._path}/{self.number}/finish"
            return int(self._client.post(path, body)["Number"]) if self.number else 0
        finally:
            self.close()

    def _start_heartbeats(self) -> None:
        threading.Thread(target=self._send_heartbeats, args=(self.number,), daemon=True).start()

    def _send_heartbeats(self, number: int) -> None:
        while not self._ended.is_set():
            try:
                self._client.post(f"{self._path}/{number}/heartbeat")
            except ClientError as exc:
                if isinstance(exc, Refused) and exc.status in (404, 409):
                    self._lost = str(exc)
                    return
            self._ended.wait(HEARTBEAT_SECONDS)


def wait_for_revision(client: Client, stack: str, number: int) -> dict[str, Any]:
    """Return a revision when it has ended, or has been interrupted. Raises ClientError."""
    retries = Retries(client)
    while True:
        row: dict[str, Any] | None = retries.ask(lambda: find_revision(client, stack, number))
        if row is not None and row["State"] != "deploying":
            return row
        time.sleep(0.3)  # noqa: TID251 (these calls block)


def find_revision(client: Client, stack: str, number: int) -> dict[str, Any]:
    """Without its content. Raises ClientError."""
    rows: list[dict[str, Any]] = client.get(f"{PATH}/{stack}")["Revisions"]
    for row in rows:
        if row["Number"] == number:
            return row
    raise DeployError(f"stack {stack} no longer has revision {number}")
