"""Has the leader move or convert a volume, and shows how far it is."""

from __future__ import annotations

import sys
import time

from swarmlet.cli.app import Failure, complain
from swarmlet.cli.terminal import Meter, can_redraw
from swarmlet.client.sync import ClientError, Refused
from swarmlet.client.volumes import OPERATIONS
from swarmlet.client.waiting import looks
from swarmlet.docker.units import human_size
from swarmlet.util import errorcodes
lazy from swarmlet.addons.volumes.__main__ import ACTIONS
lazy from swarmlet.addons.volumes.copying import Operation

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from swarmlet.client.sync import Client

#: Seconds between two lines of progress without a terminal, and for which no leader may answer.
LINE_EVERY, SILENCE_SECONDS = 10.0, 60.0


def carry_out(client: Client, action: str, volume: str, **arguments: Any) -> None:
    """Raises Failure, ClientError; and KeyboardInterrupt when the operation has been cancelled."""
    given = {name: value for name, value in arguments.items() if value is not None}
    with Meter(volume) as meter:
        display = Display(meter)
        try:
            id_ = client.post(OPERATIONS, {"Action": action, "Volume": volume, **given})["ID"]
        except Refused as exc:
            if exc.code not in (errorcodes.UNKNOWN_ROUTE, errorcodes.UPGRADE_UNFINISHED):
                raise
            texts = {name: str(value) for name, value in given.items()}
            document = {"Action": action, "Volume": volume, "Arguments": texts}
            return _carry_out_here(client, document, display)
        try:
            ended = _follow(client, id_, display)
        except KeyboardInterrupt:
            client.close()  # a connection may be in the middle of a call
            client.post(f"{OPERATIONS}/{id_}/cancel")
            if _follow(client, id_, display)["State"] == "done":
                display.tell({"Note": "it was too late to cancel, so it was completed"})
            raise
    if ended["State"] == "failed":
        raise Failure(ended["Error"])
    if ended["State"] != ("cancelled" if action == "cancel-move" else "done"):
        is_done = ended["State"] == "done"
        raise Failure("it is too late: the volume has moved" if is_done else "it was cancelled")


class Display:
    def __init__(self, meter: Meter) -> None:
        self._meter, self._told_at = meter, time.monotonic()
        self._shown = {"Note": 0, "Warning": 0}

    def tell(self, news: dict[str, Any]) -> None:
        for kind, prefix in ("Note", ""), ("Warning", "swarmlet: "):
            if kind in news:
                self._meter.clear()
                complain(prefix + news[kind])
        if not news.get("Size"):
            self._told_at = time.monotonic()
        elif can_redraw(sys.stderr):
            self._meter.show(news["Copied"], news["Size"])
        elif time.monotonic() > self._told_at + LINE_EVERY:
            self._told_at = time.monotonic()
            complain(f"copied {human_size(news['Copied'])} of {human_size(news['Size'])}")

    def show(self, operation: dict[str, Any]) -> None:
        for kind, count in self._shown.items():
            for text in operation[f"{kind}s"][count:]:
                self.tell({kind: text})
                self._shown[kind] += 1
        self.tell(operation)


def _follow(client: Client, id_: str, display: Display) -> dict[str, Any]:
    answered = time.monotonic()
    for _ in looks(client, "volume_operation", every=2.0):
        try:
            operation: dict[str, Any] = client.get(f"{OPERATIONS}/{id_}")
        except ClientError as exc:
            if isinstance(exc, Refused) and exc.status < 500:
                raise
            if time.monotonic() > answered + SILENCE_SECONDS:
                raise Failure(
                    f"{exc}\nThe swarm goes on; repeat the command to follow it."
                ) from None
            continue
        answered = time.monotonic()
        display.show(operation)
        if operation["State"] not in ("running", "cancelling"):
            break
    return operation


def _carry_out_here(client: Client, document: dict[str, Any], display: Display) -> None:
    """Until the upgrade from release 1.0.0 is finalized, the managers cannot store an operation."""
    work = ACTIONS[document["Action"]](Operation(client, document, display.tell))
    if document["Action"] == "cancel-move":
        work.undo()
        return
    complain("the swarm's upgrade is not finalized, so this command does the work: keep it running")
    try:
        work.run()
    except BaseException:
        client.close()
        try:
            work.undo()
        except ClientError as exc:
            complain(f"swarmlet: it may be unfinished ({exc}); see `swarmlet service ls`")
        raise
