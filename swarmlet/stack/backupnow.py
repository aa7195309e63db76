"""Has the swarm make a scheduled backup now, and waits for it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from swarmlet.client.sync import Client, ClientError
from swarmlet.client.waiting import looks
from swarmlet.model.backups import REPAIRED

PATH = "/swarmlet/backup/schedule"


def check_schedule(found: Mapping[str, Any], last: Mapping[str, Any] | None) -> str:
    """Raise ClientError if no backups are made, or the *last* is not complete. Return a warning."""
    if not found["NodeAvailable"]:
        raise ClientError(
            f"no backups are made: the directory is on {found['Node']}, which is down or no "
            "manager; bring it back, or run `swarmlet backup schedule` on another manager"
        )
    if not last or (last["Outcome"] == "complete" and not last["Message"]):
        return ""
    text = f"backup {last['ID']}: {last['Outcome']}: {last['Message']}"
    if last["Outcome"] != "complete" or not last["Message"].endswith(REPAIRED):
        raise ClientError(text)
    return text


def back_up_now(client: Client, meanwhile: Callable[[], None] = lambda: None) -> dict[str, Any]:
    """Return the complete backup's `ID`, and a `Warning` or "". Raises ClientError."""
    check_schedule(client.get(PATH), None)
    request = client.post(f"{PATH}/run")["Request"]
    for _ in looks(client, "backup_schedule", every=1.0):
        if (last := (found := client.get(PATH))["Last"]) and last["Request"] >= request:
            break
        check_schedule(found, None)
        meanwhile()
    return {"ID": last["ID"], "Warning": check_schedule(found, last)}
