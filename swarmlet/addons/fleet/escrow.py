"""On a site: has the hub keep the recovery key of its managers, and what opens its backups."""

from __future__ import annotations

from contextlib import suppress

import trio

from swarmlet.addons.fleet import greeting
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError
from swarmlet.util.backoff import Backoff

PATH = "/swarmlet/recovery-key"
#: The pause after a failure doubles from the first figure to the second. A hub of 1.0.0 refuses.
BACKOFF_MIN, BACKOFF_MAX = 2.0, 900.0


async def escrow_key(daemon: Daemon, dialer: greeting.Dialer) -> None:
    """Runs while a link lasts. Each link sends the key again, since a restored hub may lack it."""
    sent, cursor, backoff = "", "", Backoff(BACKOFF_MIN, BACKOFF_MAX)
    while True:
        try:
            watched = await daemon.ask("GET", "/swarmlet/watch", kind="cluster", since=cursor)
            found = await daemon.ask("GET", PATH)
            if key := found["Key"]:
                if not found["Holder"]:  # stored first, so that every manager sends the same key
                    await daemon.ask("PUT", PATH, {"Key": key})
                if key != sent:
                    stream, _ = await dialer.greet({"Action": "escrow", "Key": key})
                    await trio.aclose_forcefully(stream)
                    sent = key
                if not found["Holder"]:
                    await daemon.ask("PUT", PATH, {"Key": key, "Holder": "hub"})
            cursor = watched["Cursor"]
            backoff.reset()
        except ClientError, greeting.Unreached, greeting.Rejected:
            await backoff.sleep()


async def escrow_backup_access(daemon: Daemon, dialer: greeting.Dialer) -> None:
    """Runs while a link lasts. A schedule that is not shared makes the hub forget the one before.

    Without any schedule the hub keeps what it has, since the backups are still there.
    """
    sent: object = ...
    cursor, backoff = "", Backoff(BACKOFF_MIN, BACKOFF_MAX)
    while True:
        try:
            watched = await daemon.ask(
                "GET", "/swarmlet/watch", kind="backup_schedule", since=cursor
            )
            found = await daemon.ask("GET", "/swarmlet/fleet/backup-access")
            if found["Scheduled"] and found["Access"] != sent:
                stream, _ = await dialer.greet({"Action": "escrow", "Access": found["Access"]})
                await trio.aclose_forcefully(stream)
                sent = found["Access"]
            cursor = watched["Cursor"]
            backoff.reset()
        except ClientError, greeting.Unreached, greeting.Rejected:
            await backoff.sleep()


async def forget_hub(daemon: Daemon) -> None:
    """The hub has removed this site, and its key with it."""
    with suppress(ClientError):  # the next refusal tries again
        await daemon.ask("DELETE", PATH)
